"""The UDP socket for probes: datagrams have a source, errors are counted, and closing ends the reader."""

import asyncio
import socket

import pytest

from weavemesh.base.errors import UserError
from weavemesh.mesh.connectivity.datagrams.udp_socket import DatagramSocket, refuse_taken_port


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
async def test_a_datagram_arrives_with_its_source(host):
    sock, other = await DatagramSocket.bind(host, 0), await DatagramSocket.bind(host, 0)
    await sock.send(b"hello", (host, other.port))
    async for content, source in other:
        assert (content, source) == (b"hello", (host, sock.port))
        break
    sock.close()
    other.close()
    other.close()


async def test_a_port_that_cannot_be_used_is_an_error():
    sock = await DatagramSocket.bind("127.0.0.1", 0)
    with pytest.raises(UserError, match=f"UDP port {sock.port} of 127.0.0.1 is taken"):
        await DatagramSocket.bind("127.0.0.1", sock.port)
    with pytest.raises(UserError, match="cannot be used"):
        await DatagramSocket.bind("192.0.2.1", 0)
    with pytest.raises(UserError, match="cannot be used"):
        await DatagramSocket.bind("127.0.0.1", 0, interface="wmnone")
    sock.close()


async def test_a_refused_datagram_counts_as_lost():
    sock = await DatagramSocket.bind("127.0.0.1", 0)
    for _ in range(3):
        await sock.send(b"x", ("255.255.255.255", 9))
    await sock.send(b"x", ("127.0.0.1", sock.port))
    async for content, _ in sock:
        assert content == b"x"
        break
    assert sock.lost == 3
    sock.close()
    await sock.send(b"x", ("127.0.0.1", 9))


async def test_closing_ends_the_reader():
    sock = await DatagramSocket.bind("127.0.0.1", 0)

    async def read():
        return sum([1 async for _ in sock])

    async with asyncio.TaskGroup() as group:
        reader = group.create_task(read())
        await asyncio.sleep(0)
        sock.close()
    assert reader.result() == 0


@pytest.mark.parametrize(("family", "address"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_a_port_of_another_program_is_refused(family, address):
    with socket.socket(family, socket.SOCK_DGRAM) as taken:
        taken.bind((address, 0))
        port = taken.getsockname()[1]
        with pytest.raises(UserError, match=f"UDP port {port} is taken"):
            refuse_taken_port(port)
    refuse_taken_port(port)
