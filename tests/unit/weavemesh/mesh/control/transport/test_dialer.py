"""Tests that each dial failure has its own code and a useful reason, and leaves no socket open."""

import asyncio
import os
import socket
import ssl
from ipaddress import ip_network

import pytest

from tests.toolkit.fake_names import fake_names
from tests.toolkit.waiting import DEADLINE_S, until
from tests.unit.weavemesh.mesh.control.transport.members import MONTH_S, OURS, THEIRS, issuer, link_to, listening
from weavemesh.mesh.control.transport import connection as connection_module
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.peers.routes import RoutedNetwork, RouteTable


async def failure_of(port, *, host="127.0.0.1", timeout_s=DEADLINE_S, peer=None):
    with pytest.raises(LinkFailed) as failure:
        await (peer or TlsTransport(issuer())).dial(host, port, timeout_s=timeout_s)
    return failure.value


async def test_dialer_learns_of_a_wrong_secret():
    async with listening(issuer(THEIRS)) as listener:
        failure = await failure_of(listener.port)
        assert failure.kind is Failure.WRONG_SECRET
        assert "a different cluster secret" in failure.reason.sentence


async def test_dialer_that_checks_nothing_still_learns_of_a_wrong_secret():
    peer = issuer(THEIRS)
    peer.contexts().dial.verify_mode = ssl.CERT_NONE
    async with listening() as listener:
        failure = await failure_of(listener.port, peer=TlsTransport(peer))
        assert failure.kind is Failure.WRONG_SECRET
        await until(lambda: bool(listener.refusals()))
        assert listener.refusals()[0].code is Failure.WRONG_SECRET


async def test_dialer_learns_of_a_wrong_clock():
    async with listening(issuer(OURS, clock_off_s=-MONTH_S)) as listener:
        failure = await failure_of(listener.port)
        assert failure.reason.code == "wrong-clock"


@pytest.mark.parametrize("banner", [b"SSH-2.0-OpenSSH_9.2\r\n", b"HTTP/1.1 400 Bad Request\r\n\r\n", b"\x00\x01"])
async def test_other_program_at_the_port_is_detected(banner):
    async def serve(_, writer):
        writer.write(banner)
        await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        failure = await failure_of(server.sockets[0].getsockname()[1])
    assert failure.kind is Failure.NOT_WEAVEMESH


async def test_closed_port_is_reported():
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
    failure = await failure_of(port)
    assert failure.kind is Failure.REFUSED
    assert "no weavemesh listens" in failure.reason.sentence


async def test_silent_port_is_given_up_in_time(monkeypatch):
    monkeypatch.setattr(connection_module, "DIALLED_HANDSHAKE_S", 0.2)
    with socket.create_server(("127.0.0.1", 0)) as other:
        failure = await failure_of(other.getsockname()[1])
        assert failure.kind is Failure.TIMEOUT


async def test_handshake_has_its_own_limit(monkeypatch):
    monkeypatch.setattr(connection_module, "DIALLED_HANDSHAKE_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as other:
        failure = await failure_of(other.getsockname()[1], timeout_s=DEADLINE_S)
        assert (failure.kind, failure.reason.sentence) == (Failure.TIMEOUT, "no handshake within 0 s")


async def test_connection_closed_in_the_handshake_is_lost():
    async def serve(reader, writer):
        await reader.read(1000)
        writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    async with server:
        failure = await failure_of(server.sockets[0].getsockname()[1])
    assert (failure.kind, "during the handshake" in failure.reason.sentence) == (Failure.LOST, True)


async def test_unknown_host_name_is_reported():
    for host in ("nowhere.invalid", "x" * 70 + ".invalid", "a..b"):
        failure = await failure_of(6783, host=host)
        assert failure.kind is Failure.DNS, host


async def test_address_without_a_route_is_unreachable():
    failure = await failure_of(6783, host="255.255.255.255")
    assert failure.kind is Failure.UNREACHABLE


async def test_second_address_is_dialled_if_the_first_fails(monkeypatch):
    fake_names(monkeypatch).records["two.example"] = ["127.0.0.9", "127.0.0.1"]
    async with listening() as listener, link_to(listener, host="two.example") as far:
        assert far.ending is None


async def test_last_known_address_is_dialled_while_no_name_server_answers(monkeypatch):
    names = fake_names(monkeypatch)
    async with listening() as listener:
        for records in (["127.0.0.1"], socket.EAI_AGAIN):
            names.records["hub"] = records
            async with link_to(listener, host="hub") as far:
                assert far.ending is None
        names.records["hub"] = socket.EAI_NONAME
        assert "unknown" in (await failure_of(listener.port, host="hub")).reason.sentence


@pytest.mark.parametrize(("servers", "is_blamed"), [(["172.20.0.53"], True), (["172.20.0.53", "192.0.2.53"], False)])
async def test_route_is_blamed_if_it_has_all_name_servers(monkeypatch, tmp_path, servers, is_blamed):
    fake_names(monkeypatch).records["hub"] = socket.EAI_AGAIN
    (tmp_path / "stub").write_text("nameserver 127.0.0.53\n")
    (tmp_path / "behind").write_text("".join(f"nameserver {server}\n" for server in servers))
    monkeypatch.setattr("weavemesh.linux.resolv_conf.PATH", str(tmp_path / "stub"))
    monkeypatch.setattr("weavemesh.linux.resolv_conf.RESOLVED_PATH", str(tmp_path / "behind"))
    routes = RouteTable()
    routes.set((RoutedNetwork(ip_network("172.20.0.0/24"), "client"),))
    failure = await failure_of(6783, host="hub", peer=TlsTransport(issuer(), routes=routes), timeout_s=60)
    assert failure.kind is Failure.DNS and ("route to 172.20.0.0/24" in failure.reason.sentence) == is_blamed


async def test_name_of_this_host_is_resolved():
    async with listening() as listener, link_to(listener, host="localhost") as far:
        assert far.ending is None


async def test_cancelled_dial_leaves_nothing_open():
    async with listening() as listener:
        before = len(os.listdir("/proc/self/fd"))
        for turns in range(12):
            async with asyncio.TaskGroup() as group:
                dial = group.create_task(TlsTransport(issuer()).dial("127.0.0.1", listener.port))
                for _ in range(turns):
                    await asyncio.sleep(0)
                if not dial.done():
                    dial.cancel()
            if dial.done() and not dial.cancelled():
                dial.result().abort()
        await until(lambda: listener.half_open == 0)
        listener.close()
        await until(lambda: len(os.listdir("/proc/self/fd")) < before)
