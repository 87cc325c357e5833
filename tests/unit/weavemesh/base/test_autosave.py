"""Tests that a burst of changes causes one write, and that a failed write is reported and retried."""

import asyncio

import pytest

from tests.toolkit.waiting import DEADLINE_S
from weavemesh.base import autosave as autosave_module
from weavemesh.base.autosave import Autosave
from weavemesh.base.codes import DISK_FULL
from weavemesh.base.errors import UserError


async def test_burst_of_changes_writes_only_the_newest_state(monkeypatch):
    monkeypatch.setattr(autosave_module, "DELAY_S", 0.01)
    states, written, done = list[bytes](), list[bytes](), asyncio.Event()
    loop = asyncio.get_running_loop()

    def write(snapshot):
        written.append(snapshot)
        loop.call_soon_threadsafe(done.set)

    autosave = Autosave(lambda: states[-1], write)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(autosave.run())
        for state in (b"one", b"two", b"three"):
            states.append(state)
            autosave.changed()
        async with asyncio.timeout(DEADLINE_S):
            await done.wait()
        task.cancel()
    assert written == [b"three"]


async def test_urgent_change_does_not_wait_for_the_delay(monkeypatch):
    monkeypatch.setattr(autosave_module, "DELAY_S", 10 * DEADLINE_S)
    done, loop = asyncio.Event(), asyncio.get_running_loop()
    autosave = Autosave(bytes, lambda _: loop.call_soon_threadsafe(done.set))
    async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
        task = group.create_task(autosave.run())
        autosave.changed()
        await asyncio.sleep(0)
        autosave.changed(is_urgent=True)
        await done.wait()
        task.cancel()


async def test_nothing_is_written_without_a_change():
    written = []
    await Autosave(lambda: b"", written.append).save_now()
    assert written == []


async def test_failed_write_is_reported_and_tried_again():
    attempts = []

    def write(snapshot):
        attempts.append(snapshot)
        if len(attempts) == 1:
            raise UserError("the disk is full", remedy="make room")

    autosave = Autosave(lambda: b"state", write)
    autosave.changed()
    await autosave.save_now()
    assert str(autosave.problem) == "the disk is full; make room"
    await autosave.save_now()
    assert autosave.problem is None
    assert attempts == [b"state", b"state"]


class FullDisk:
    """A fake store whose state was loaded as b"old" and whose writes fail."""

    def __init__(self):
        self.state = b"old"
        self.autosave = Autosave(lambda: self.state, self.write)
        self.autosave.mark_loaded()

    def write(self, _):
        raise UserError("the disk is full", remedy="make room", code=DISK_FULL)

    def set(self, state):
        self.state = state
        self.autosave.changed()


async def test_only_a_state_that_differs_from_the_file_is_reported_as_not_stored():
    disk, reported = FullDisk(), []
    for state in (b"old", b"new", b"old"):
        disk.set(state)
        await disk.autosave.save_now()
        reported.append([(problem.code, problem.subject) for problem in disk.autosave.unstored("the names")])
    assert reported == [[], [("disk-full", "the names")], []]


@pytest.mark.parametrize("before", [b"old", b"revoked"])
async def test_a_refused_change_is_undone_and_an_earlier_one_stays_pending(before):
    disk = FullDisk()
    disk.set(b"granted")
    with pytest.raises(UserError, match="the disk is full"):
        await disk.autosave.save_or_undo(lambda: disk.set(before))
    assert disk.state == before
    assert bool(disk.autosave.unstored("the names")) == (before != b"old")
