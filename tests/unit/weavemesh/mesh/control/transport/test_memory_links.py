"""Tests that in-memory links behave like real links."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from gossip import PeerName
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.mesh.control.transport.members import received
from weavemesh.base.errors import UserError
from weavemesh.mesh.control.transport.connection import CONGESTED_BYTES
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.limits.link_budget import BUFFERED_BYTES_MAX

ONE, OTHER = PeerName("a" * 16), PeerName("b" * 16)


@asynccontextmanager
async def linked(network):
    listener = await network.transport("10.0.0.2", peer=OTHER).listen(6783)
    near = await network.transport("10.0.0.1", peer=ONE).dial("10.0.0.2", 6783)
    yield near, await listener.accept()


async def test_both_ends_know_name_and_address_of_the_other():
    async with linked(MemoryNetwork()) as (near, far):
        assert (near.peer, far.peer) == (OTHER, ONE)
        assert (near.remote_address, far.local_address) == ("10.0.0.2:6783", "10.0.0.2:6783")
        assert near.local_address == far.remote_address


async def test_frames_keep_their_order_with_any_delay():
    delays = iter([0.0] * 3 + [0.02, 0.001, 0.01, 0.0, 0.005])
    async with linked(MemoryNetwork(delay=lambda _source, _to: next(delays, 0.0))) as (near, far):
        for number in range(6):
            near.send(b"%d" % number)
        assert await received(far, 6) == [b"%d" % number for number in range(6)]


async def test_closing_delivers_frames_and_the_reason():
    async with linked(MemoryNetwork()) as (near, far):
        near.send(b"one")
        near.close("enough")
        near.close("again")
        near.send(b"two")
        assert await received(far) == [b"one"]
        assert str(far.ending) == "it closed the link: enough"
        assert near.ending is not None
        assert near.ending.kind is Failure.CLOSED
        assert await received(near) == []
        await near.wait_closed()


async def test_frames_wait_until_a_cut_is_healed():
    network = MemoryNetwork()
    async with linked(network) as (near, far):
        network.cut("10.0.0.1", "10.0.0.2")
        near.send(b"one")
        far.send(b"the other way")
        assert await received(near, 1) == [b"the other way"]
        with pytest.raises(LinkFailed) as failure:
            await network.transport("10.0.0.1", peer=ONE).dial("10.0.0.2", 6783, timeout_s=0.01)
        assert failure.value.kind is Failure.TIMEOUT
        network.heal("10.0.0.1", "10.0.0.2")
        assert await received(far, 1) == [b"one"]


async def test_link_ends_if_the_other_end_does_not_read():
    async with linked(MemoryNetwork()) as (near, far):
        frame = bytes(1024 * 1024)
        for _ in range(8):
            near.send(frame)
        assert len(await received(far, 8)) == 8
        for _ in range(BUFFERED_BYTES_MAX // len(frame) + 1):
            near.send(frame)
        assert near.ending is not None
        assert near.ending.kind is Failure.OVERFLOW


async def test_failed_dials_have_a_reason():
    network = MemoryNetwork()
    dialer = network.transport("10.0.0.1", peer=ONE)
    listener = await network.transport("10.0.0.2", peer=OTHER, secret="another").listen(0)
    for port, code in ((listener.port, Failure.WRONG_SECRET), (listener.port + 99, Failure.REFUSED)):
        with pytest.raises(LinkFailed) as failure:
            await dialer.dial("10.0.0.2", port)
        assert failure.value.kind is code
    listener.close()
    with pytest.raises(LinkFailed) as failure:
        await dialer.dial("10.0.0.2", listener.port)
    assert failure.value.kind is Failure.REFUSED
    await dialer.listen(6783)
    with pytest.raises(UserError, match="TCP port 6783 is taken"):
        await dialer.listen(6783)


async def test_start_and_end_of_congestion_are_reported():
    reported = []
    network = MemoryNetwork()
    async with linked(network) as (near, far):
        near.watch_congestion(reported.append)
        for _ in range(3):
            near.send(bytes(CONGESTED_BYTES // 2))
        assert reported == []
        await asyncio.sleep(0)
        assert reported == [True]
        assert len(await received(far, 3)) == 3
        await asyncio.sleep(0)
        assert reported == [True, False]
