"""Tests for open links over real sockets: frame order, goodbyes, slow readers, and protocol violations."""

import asyncio
import os
import socket
import ssl
from contextlib import suppress
from math import inf

import pytest

from tests.toolkit.waiting import until
from tests.unit.weavemesh.mesh.control.transport.members import issuer, linked, listening, received
from weavemesh.mesh.control.transport import connection as module
from weavemesh.mesh.control.transport.failure import Failure
from weavemesh.mesh.control.transport.framing import FRAME_BYTES_MAX, Goodbye, Hello, encode_frame, encode_message
from weavemesh.mesh.limits import link_budget
from weavemesh.mesh.limits.link_budget import BUFFERED_BYTES_MAX


def ending(connection):
    assert connection.ending is not None
    return connection.ending.kind, connection.ending.reason.sentence


async def test_both_ends_know_name_and_address_of_the_other():
    dialer, acceptor = issuer(), issuer()
    async with linked(dialer, acceptor) as (near, far):
        link = near
        assert (link.peer, far.peer) == (acceptor.identity.name, dialer.identity.name)
        assert (near.remote_address, near.local_address) == (far.local_address, far.remote_address)
        assert near.remote_address.startswith("127.0.0.1:")
        assert near.ending is None
        assert far.features == frozenset()


async def test_link_knows_whether_it_leads_to_the_dialled_address():
    async with linked() as (near, _):
        port = int(near.remote_address.rpartition(":")[2])
        assert near.is_connected_to("127.0.0.1", port) and near.is_connected_to("localhost", port)
        assert not near.is_connected_to("192.0.2.1", port)
        assert not near.is_connected_to("localhost", port + 1)


async def test_tcp_acknowledges_a_frame_that_gets_no_response():
    clock = asyncio.get_running_loop().time
    async with linked() as (near, _):
        await until(lambda: 0.3 < near.tcp_silence_s() < inf)
        sent_at = clock()
        near.send(b"ping")
        await until(lambda: near.tcp_silence_s() < clock() - sent_at + 0.1)
        near.abort()
        await near.wait_closed()
        assert near.tcp_silence_s() == inf


async def test_frames_of_any_size_arrive_in_order():
    frames = [bytes([n % 256]) * size for n, size in enumerate((0, 1, 16_384, 65_537, FRAME_BYTES_MAX, 3) * 3)]
    async with linked() as (near, far):
        for frame in frames:
            near.send(frame)
            far.send(frame)
            await until(lambda: near.queued_bytes + far.queued_bytes < BUFFERED_BYTES_MAX // 4)
        assert await received(far, len(frames)) == frames
        assert await received(near, len(frames)) == frames


async def test_closed_link_still_delivers_frames_and_the_reason():
    async with linked() as (near, far):
        for number in range(100):
            near.send(b"%d" % number * 1000)
        near.close("duplicate link")
        near.close("again")
        near.send(b"too late")
        assert await received(far) == [b"%d" % number * 1000 for number in range(100)]
        assert ending(far) == (Failure.CLOSED_BY_PEER, "it closed the link: duplicate link")
        assert await received(near) == []
        assert ending(near) == (Failure.CLOSED, "duplicate link")
        await near.wait_closed()
        await far.wait_closed()


async def test_both_ends_can_close_at_once():
    async with linked() as (near, far):
        near.close("one")
        far.close("other")
        await near.wait_closed()
        await far.wait_closed()
        assert (ending(near)[0], ending(far)[0]) == (Failure.CLOSED, Failure.CLOSED)


async def test_link_that_breaks_without_goodbye_is_lost():
    async with linked() as (near, far):
        near.abort()
        assert await received(far) == []
        assert ending(far)[0] is Failure.LOST


async def test_sending_on_a_broken_link_logs_nothing(caplog):
    async with linked() as (near, _):
        near.abort()
        for _ in range(20):
            near.send(b"frame")
    assert caplog.records == []


async def test_link_to_a_peer_that_does_not_read_is_closed():
    async with linked() as (near, far):
        frame = bytes(512 * 1024)
        for _ in range(200):
            near.send(frame)
            await asyncio.sleep(0)
        assert ending(near)[0] is Failure.OVERFLOW
        await near.wait_closed()
        assert near.queued_bytes <= BUFFERED_BYTES_MAX + 2 * len(frame)
        assert 0 < len(await received(far)) < 60


@pytest.mark.long
@pytest.mark.slow
async def test_slow_reader_slows_the_sender_and_loses_nothing():
    async with linked() as (near, far):
        frame = bytes(256 * 1024)
        taken = 0
        for _ in range(120):
            near.send(frame)
            if near.queued_bytes > BUFFERED_BYTES_MAX // 2:
                taken += len(await received(far, 1))
        assert near.ending is None
        assert len(await received(far, 120 - taken)) == 120 - taken


async def malicious_member(listener, *parts):
    """Complete a valid TLS handshake and send `parts`. Return the accepted link, if any, and the response."""
    context = issuer().contexts().dial
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port, ssl=context, server_hostname="")
    try:
        for part in parts:
            writer.write(part)
        accepted = await listener.accept() if encode_message(Hello()) in parts else None
        answer = b""
        with suppress(ConnectionError, ssl.SSLError):
            answer = await reader.read()
        return accepted, answer
    finally:
        writer.transport.abort()


async def test_too_large_frame_ends_the_link_with_a_reason():
    async with listening() as listener:
        hello, head = encode_message(Hello()), (FRAME_BYTES_MAX + 1).to_bytes(4, "big")
        accepted, answer = await malicious_member(listener, hello, encode_frame(b"one"), head)
        assert accepted is not None
        assert await received(accepted) == [b"one"]
        assert ending(accepted)[0] is Failure.VIOLATION
        assert b"violated the protocol" in answer


async def test_frame_before_the_hello_ends_the_handshake():
    async with listening() as listener:
        _, answer = await malicious_member(listener, encode_frame(b"one"))
        assert b"before its hello" in answer
        await until(lambda: bool(listener.refusals()))
        assert listener.refusals()[0].code is Failure.VIOLATION


async def test_unknown_messages_and_a_second_hello_are_ignored():
    async with listening() as listener:
        unknown = b"\x80\x00\x00\x05\x81\xa1a\xa1b"
        parts = (unknown, encode_message(Hello(("x",))), encode_message(Hello()), unknown, encode_frame(b"one"))
        messages = (*parts, encode_message(Hello()), encode_message(Goodbye("enough")))
        accepted, _ = await malicious_member(listener, *messages)
        assert accepted is not None
        assert accepted.features == {"x"}
        assert await received(accepted) == [b"one"]
        assert ending(accepted) == (Failure.CLOSED_BY_PEER, "it closed the link: enough")


async def test_member_that_sends_no_hello_is_refused(monkeypatch):
    monkeypatch.setattr(module, "HANDSHAKE_S", 0.2)
    async with listening() as listener:
        # On a busy machine, the time can run out during the TLS handshake.
        with suppress(ConnectionError, ssl.SSLError):
            await malicious_member(listener)
        await until(lambda: bool(listener.refusals()))
        assert listener.refusals()[0].code is Failure.TIMEOUT


async def test_peer_that_sends_too_much_is_read_more_slowly(monkeypatch):
    monkeypatch.setattr(link_budget, "COST_BURST", 64 * 1024)
    monkeypatch.setattr(link_budget, "COST_PER_S", 1024 * 1024)
    async with linked() as (near, far):
        reading = asyncio.gather(received(far, 300))
        for _ in range(300):
            near.send(bytes(1000))
        await until(lambda: "rate limit" in far._paused_by)
        assert len((await reading)[0]) == 300


async def test_start_and_end_of_congestion_are_reported():
    reported = []
    async with linked() as (near, far):
        near.watch_congestion(reported.append)
        for _ in range(12):
            near.send(bytes(512 * 1024))
        assert reported == [], "never from within `send`"
        await until(lambda: reported[:1] == [True])
        assert len(await received(far, 12)) == 12
        await until(lambda: reported[-1] is False)
        assert reported == [True, False] * (len(reported) // 2)


async def test_reading_can_be_cancelled_and_continued():
    async with linked() as (near, far):
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.01):
                await received(far)
        near.send(b"one")
        assert await received(far, 1) == [b"one"]


async def test_link_can_be_closed_after_the_other_end_has_closed_its_socket():
    async with linked() as (near, far):
        assert far._transport is not None
        with socket.socket() as unused:
            # Close the socket synchronously, so that the event loop cannot notify `near` before it writes.
            far._transport.pause_reading()
            os.dup2(unused.fileno(), far._transport.get_extra_info("socket").fileno())
        far.abort()
        near.close("no room")
        await near.wait_closed()
        assert ending(near) == (Failure.CLOSED, "no room")
