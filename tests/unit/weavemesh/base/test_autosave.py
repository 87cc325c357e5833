"""A burst of changes is one write. A failed write is reported and tried again."""

import asyncio

from weavemesh.base import autosave as autosave_module
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError


def test_burst_of_changes_writes_only_the_newest_state(monkeypatch):
    monkeypatch.setattr(autosave_module, "DELAY_S", 0.01)

    async def scenario():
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
            async with asyncio.timeout(5):
                await done.wait()
            task.cancel()
        return written

    assert asyncio.run(scenario()) == [b"three"]


def test_nothing_is_written_without_a_change():
    written = []
    asyncio.run(Autosave(lambda: b"", written.append).save_now())
    assert written == []


def test_failed_write_is_reported_and_tried_again():
    attempts = []

    def write(snapshot):
        attempts.append(snapshot)
        if len(attempts) == 1:
            raise UserError("the disk is full", remedy="make room")

    async def scenario():
        autosave = Autosave(lambda: b"state", write)
        autosave.changed()
        await autosave.save_now()
        assert str(autosave.problem) == "the disk is full; make room"
        await autosave.save_now()
        assert autosave.problem is None

    asyncio.run(scenario())
    assert attempts == [b"state", b"state"]
