"""Tests that the inbox preserves order, pauses the connection when full, and delivers or discards frames at the end."""

import asyncio

import pytest

from weavemesh.mesh.control.transport.interface import FRAMES_PER_TURN, INBOX_BYTES_MAX, INBOX_FRAMES_MAX, Inbox


class Sender:
    def __init__(self):
        self.calls = []
        self.inbox = Inbox(hold=lambda: self.calls.append("hold"), release=lambda: self.calls.append("release"))


async def rest(inbox):
    frames = []
    await inbox.read(frames.append)
    return frames


async def test_all_frames_are_read_in_order_before_the_end():
    inbox = Sender().inbox
    frames = [b"%d" % number for number in range(500)]
    for frame in frames:
        inbox.put(frame)
    inbox.end(discard=False)
    inbox.put(b"late")
    assert await rest(inbox) == frames
    assert await rest(inbox) == []


async def test_discarded_inbox_is_empty():
    inbox = Sender().inbox
    inbox.put(b"one")
    inbox.end(discard=True)
    assert await rest(inbox) == []


@pytest.mark.parametrize(
    ("size", "count"), [(1024 * 1024, INBOX_BYTES_MAX // 1024 // 1024 + 1), (0, INBOX_FRAMES_MAX + 1)]
)
async def test_full_inbox_stops_the_sender_until_half_is_read(size, count):
    sender = Sender()
    for _ in range(count - 1):
        sender.inbox.put(bytes(size))
    assert sender.calls == []
    sender.inbox.put(bytes(size))
    sender.inbox.put(bytes(size))
    assert sender.calls == ["hold"]
    left = count + 1

    def on_frame(_):
        nonlocal left
        left -= 1
        assert sender.calls == ["hold"] or left < count // 2 + 1
        if not left:
            asyncio.get_running_loop().call_soon(lambda: sender.inbox.end(discard=False))

    await sender.inbox.read(on_frame)
    assert sender.calls == ["hold", "release"]


async def test_waiting_reader_gets_a_frame_at_once():
    inbox = Sender().inbox
    frames = []
    async with asyncio.TaskGroup() as group:
        group.create_task(inbox.read(frames.append))
        await asyncio.sleep(0)
        inbox.put(b"one")
        inbox.deliver()
        assert frames == [b"one"]
        inbox.end(discard=False)


async def test_each_batch_of_frames_takes_its_own_turn():
    inbox = Sender().inbox
    frames = []
    async with asyncio.TaskGroup() as group:
        group.create_task(inbox.read(frames.append))
        await asyncio.sleep(0)
        sent = [b"%d" % number for number in range(3 * FRAMES_PER_TURN)]
        for frame in sent:
            inbox.put(frame)
        inbox.deliver()
        inbox.put(b"last")
        inbox.deliver()
        assert frames == sent[:FRAMES_PER_TURN]
        await asyncio.sleep(0)
        assert frames == sent[: 2 * FRAMES_PER_TURN]
        inbox.end(discard=False)
    assert frames == [*sent, b"last"]


async def test_reader_that_closes_the_link_gets_no_more_of_the_batch():
    inbox, frames = Sender().inbox, []

    def on_frame(frame):
        frames.append(frame)
        inbox.end(discard=True)

    inbox.put(b"one")
    inbox.put(b"two")
    await inbox.read(on_frame)
    assert frames == [b"one"]


async def test_error_of_a_reader_ends_reading_and_loses_no_other_frame():
    inbox = Sender().inbox
    for frame in (b"one", b"two"):
        inbox.put(frame)
    inbox.end(discard=False)

    def on_frame(frame):
        raise ValueError(frame)

    with pytest.raises(ValueError, match="one"):
        await inbox.read(on_frame)
    assert await rest(inbox) == [b"two"]


async def test_reading_a_full_inbox_does_not_block_other_tasks():
    inbox = Sender().inbox
    for _ in range(1000):
        inbox.put(b"")
    inbox.end(discard=False)
    turns = 0

    async def other():
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    async with asyncio.TaskGroup() as group:
        task = group.create_task(other())
        assert len(await rest(inbox)) == 1000
        task.cancel()
    assert turns >= 10
