"""Saves state some time after it has changed, so that a burst of changes is one write.

State that others rely on is saved before they do: await `save_now`, and see `problem`.
"""

import asyncio
from collections.abc import Callable
from logging import ERROR

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log

DELAY_S = 1.0
BYTES_PER_S = 256 * 1024
"""Larger state waits longer, so that other hosts cannot keep the disk busy."""


class Autosave:
    """Writes in a thread after `changed`. A failed write is logged once and tried again."""

    def __init__(self, snapshot: Callable[[], bytes], write: Callable[[bytes], None]) -> None:
        """`snapshot` runs on the event loop. `write` blocks, and raises UserError if it fails."""
        self._snapshot = snapshot
        self._write = write
        self._size_bytes = 0
        self._changed = asyncio.Event()
        self._writing = asyncio.Lock()
        self.problem: UserError | None = None
        """Why the last write failed; None if it succeeded."""

    def changed(self) -> None:
        """The state has changed and needs to be saved."""
        self._changed.set()

    async def run(self) -> None:
        """Save changes until cancelled."""
        while True:
            await self._changed.wait()
            await asyncio.sleep(max(DELAY_S, self._size_bytes / BYTES_PER_S))
            await self.save_now()

    async def save_now(self) -> None:
        """Return when all changes are on disk, or the reason why not is in `problem`."""
        await asyncio.shield(self._save())  # an older write must not end after a newer one

    async def _save(self) -> None:
        async with self._writing:
            if not self._changed.is_set():
                return
            self._changed.clear()
            try:
                content = self._snapshot()
                self._size_bytes = len(content)
                await asyncio.to_thread(self._write, content)
            except UserError as error:
                if self.problem is None:
                    log(ERROR, Event.STATE_WRITE_FAILED, reason=error)
                self.problem = error
                self._changed.set()
            except Exception:
                self._changed.set()
                raise
            else:
                self.problem = None
