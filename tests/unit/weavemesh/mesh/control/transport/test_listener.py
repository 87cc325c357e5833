"""Tests that the listener refuses and logs outsiders promptly and cheaply, and that they cannot lock out members."""

import asyncio
import logging
import socket
from contextlib import suppress

import pytest

from tests.toolkit.waiting import DEADLINE_S, until
from tests.unit.weavemesh.mesh.control.transport.members import THEIRS, issuer, link_to, listening, raw
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event
from weavemesh.mesh.control.transport import connection as connection_module
from weavemesh.mesh.control.transport import listener as limits
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.control.transport.listener import ControlListener, RefusalLog


def refusals_logged(caplog):
    return [record for record in caplog.records if record.getMessage() == Event.LINK_REFUSED]


@pytest.mark.parametrize(
    "garbage",
    [b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"SSH-2.0-OpenSSH_9.2\r\n", b"\x00" * 5000, b"\x16\x03\x01\x00\x05xxxxx"],
)
async def test_garbage_is_refused_at_once_and_logged_once(garbage, caplog):
    caplog.set_level(logging.INFO)
    async with listening() as listener:
        for _ in range(5):
            async with raw(listener.port) as (reader, writer), asyncio.timeout(DEADLINE_S):
                writer.write(garbage)
                with suppress(ConnectionError):
                    await reader.read()
        await until(lambda: listener.half_open == 0)
        [refusal] = listener.refusals()
        assert (refusal.host, refusal.code, refusal.times) == ("127.0.0.1", Failure.NOT_WEAVEMESH, 5)
        # A member can still connect.
        async with link_to(listener) as far:
            assert far.ending is None
    assert len(refusals_logged(caplog)) == 1
    assert not [record for record in caplog.records if record.exc_info]


async def test_error_before_the_handshake_is_reported(internal_errors):
    broken = issuer()
    async with listening(broken) as listener:
        del broken.identity
        with pytest.raises(LinkFailed):
            await TlsTransport(issuer()).dial("127.0.0.1", listener.port)
    [problem] = internal_errors.problems()
    assert "a control link (AttributeError)" in problem.sentence


async def test_silent_connection_is_closed_in_time(monkeypatch):
    monkeypatch.setattr(connection_module, "HANDSHAKE_S", 0.2)
    async with listening() as listener, raw(listener.port) as (reader, _), asyncio.timeout(DEADLINE_S):
        with pytest.raises(ConnectionError):
            if await reader.read() == b"":
                raise ConnectionError
        assert listener.refusals()[0].code is Failure.TIMEOUT


async def test_slow_handshake_is_closed_in_time(monkeypatch):
    monkeypatch.setattr(connection_module, "HANDSHAKE_S", 0.3)
    async with listening() as listener, raw(listener.port) as (_, writer):
        for byte in b"\x16\x03\x01\x02\x00\x01\x00":
            writer.write(bytes([byte]))
            await writer.drain()
        await until(lambda: bool(listener.refusals()))
        assert listener.refusals()[0].code is Failure.TIMEOUT


async def test_listener_records_a_wrong_secret():
    async with listening() as listener:
        for _ in range(3):
            with pytest.raises(LinkFailed, match="a different cluster secret"):
                await TlsTransport(issuer(THEIRS)).dial("127.0.0.1", listener.port)
        await until(lambda: bool(listener.refusals()) and listener.refusals()[0].times == 3)
        assert listener.refusals()[0].code is Failure.WRONG_SECRET
        assert "a different cluster secret" in listener.refusals()[0].reason


async def test_flood_of_silent_connections_does_not_keep_members_out():
    async with listening() as listener:
        silent = []
        for _ in range(limits.HALF_OPEN_MAX * 3):
            silent.append(await asyncio.open_connection("127.0.0.1", listener.port))
            assert listener.half_open <= limits.HALF_OPEN_MAX
        async with link_to(listener):
            assert listener.half_open <= limits.HALF_OPEN_MAX
            assert listener.refusals()[0].code is Failure.BUSY
            for _, writer in silent:
                writer.transport.abort()


async def crowd(port, count, *, said=b""):
    """Open `count` connections, each from a different source address."""
    writers = []
    for number in range(count):
        address = f"127.1.{number // 250}.{number % 250 + 1}"
        _, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(address, 0))
        writer.write(said)
        await writer.drain()
        writers.append(writer)
    return writers


async def test_silent_connections_are_closed_before_a_started_handshake():
    async with listening() as listener, raw(listener.port) as (reader, writer):
        # This is the first byte of a TLS handshake.
        writer.write(b"\x16")
        await writer.drain()
        silent = await crowd(listener.port, limits.HALF_OPEN_MAX * 2)
        await until(lambda: len(listener.refusals()) > limits.HALF_OPEN_MAX)
        assert "127.0.0.1" not in {refusal.host for refusal in listener.refusals()}
        writer.write(b"no handshake")
        async with asyncio.timeout(DEADLINE_S):
            with suppress(ConnectionError):
                await reader.read()
        assert listener.refusals()[-1].code is Failure.NOT_WEAVEMESH, "the connection was open until then"
        for one in silent:
            one.transport.abort()


async def test_stuck_handshakes_leave_room_for_new_connections():
    async with listening() as listener:
        stuck = await crowd(listener.port, limits.HALF_OPEN_MAX, said=b"\x16")
        await until(lambda: listener.half_open == limits.HALF_OPEN_MAX)
        async with raw(listener.port):
            stuck += await crowd(listener.port, limits.SILENT_MIN // 2)
            await until(lambda: len(listener.refusals()) > limits.SILENT_MIN // 2)
            assert "127.0.0.1" not in {refusal.host for refusal in listener.refusals()}
        for one in stuck:
            one.transport.abort()


async def test_ipv4_and_ipv6_use_one_port():
    if not socket.has_dualstack_ipv6():
        pytest.skip("this host has no IPv6")
    async with listening(host=None) as listener:
        for host in ("127.0.0.1", "::1"):
            async with link_to(listener, host=host) as far:
                assert far.remote_address.startswith("127.0.0.1:" if host == "127.0.0.1" else "[::1]:")


@pytest.mark.parametrize("taken_on", ["0.0.0.0", "127.0.0.1"])
async def test_taken_port_is_reported_with_a_remedy(taken_on):
    with socket.create_server((taken_on, 0)) as other:
        port = other.getsockname()[1]
        with pytest.raises(UserError, match=f"TCP port {port} is taken by another process; .*--port"):
            await ControlListener.open(port, issuer=issuer())


async def test_second_listener_on_the_port_is_refused():
    async with listening(host=None) as listener:
        with pytest.raises(UserError, match="is taken"):
            await ControlListener.open(listener.port, issuer=issuer())
        async with link_to(listener) as far:
            assert far.ending is None


async def test_address_of_another_host_is_refused():
    with pytest.raises(UserError, match=r"192\.0\.2\.1 is not an address of this host"):
        await ControlListener.open(0, issuer=issuer(), host="192.0.2.1")


async def test_connections_cost_nothing_until_the_agent_accepts_links():
    listener = await ControlListener.open(0, issuer=issuer(), host="127.0.0.1")
    async with raw(listener.port) as (_, _):
        # A whole handshake elsewhere takes many turns of the event loop.
        async with listening() as other, link_to(other):
            assert listener.half_open == 0
        far, near = await asyncio.gather(listener.accept(), TlsTransport(issuer()).dial("127.0.0.1", listener.port))
        assert listener.half_open == 1
        near.close("done")
        await far.wait_closed()
        await near.wait_closed()
        listener.close()


async def test_closed_listener_closes_links_that_were_not_accepted():
    listener = await ControlListener.open(0, issuer=issuer(), host="127.0.0.1")
    await listener.start()
    near = await TlsTransport(issuer()).dial("127.0.0.1", listener.port)
    await until(lambda: listener.half_open == 0)
    async with raw(listener.port) as (_, _):
        await until(lambda: listener.half_open == 1)
        listener.close()
        listener.close()
        await near.wait_closed()
        assert "the agent stops" in str(near.ending)
        await until(lambda: listener.half_open == 0)
    assert listener.refusals() == ()
    with pytest.raises(LinkFailed) as failure:
        await TlsTransport(issuer()).dial("127.0.0.1", listener.port)
    assert failure.value.kind is Failure.REFUSED


def test_refusals_and_their_log_entries_are_limited(caplog):
    refusals = RefusalLog()
    with caplog.at_level(logging.INFO):
        for number in range(limits.REFUSALS_MAX * 2):
            for _ in range(2):
                refusals.add(f"2001:db8::{number:x}", LinkFailed("garbage", Failure.NOT_WEAVEMESH))
    assert len(refusals.all()) == limits.REFUSALS_MAX
    assert refusals.all()[-1].host == f"2001:db8::{limits.REFUSALS_MAX * 2 - 1:x}"
    assert refusals.all()[-1].times == 2
    assert len(refusals_logged(caplog)) == limits.LOG_LINES_MAX
