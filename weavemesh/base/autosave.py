"""Saves state shortly after it changes, so that a burst of changes causes a single write.

Before acknowledging a change that must survive a restart, await `save_now` and then check `problem`.

A change that may revoke access never waits for the delay, or a crash would bring the access back. If no caller awaits
`save_now` for it, mark it as urgent. It must not depend on the disk either, so it takes effect in memory even if the
write fails. The command that made the change then prints a warning (see `warnings`), and the status reports the failure
(see `unstored`) until a retry succeeds.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from logging import ERROR

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem

DELAY_S = 1.0
BYTES_PER_S = 256 * 1024
"""Limit on the average write rate. The larger the state, the less often it is saved, so that changes caused by other
hosts cannot keep the disk busy.
"""


def not_stored(subject: str, *, cause: Problem, effect: str = "undo it") -> Problem:
    """Return the problem to report for a change that is in effect but not on disk.

    `cause` is the write error, whose problem code is reused. `subject` names what was changed, for example "the
    mirrors". `effect` describes what a restart would do.
    """
    return replace(
        cause,
        subject=subject,
        sentence=f"the last change of {subject} is not stored yet, so a restart would {effect}: {cause.sentence}",
        remedy=f"{cause.remedy}; the agent then stores it by itself",
    )


def warnings(problems: Iterable[Problem]) -> tuple[str, ...]:
    """Format problems as warnings for a command that has otherwise succeeded."""
    return tuple(f"warning: {problem}" for problem in problems)


class Autosave:
    """Saves state in a thread after each call of `changed`. A failed write is logged once and retried."""

    def __init__(self, snapshot: Callable[[], bytes], write: Callable[[bytes], None]) -> None:
        """Create a saver that passes the result of `snapshot` to `write`.

        `snapshot` runs on the event loop. `write` runs in a thread, and must raise UserError if it fails.
        """
        self._snapshot = snapshot
        self._write = write
        self._size_bytes = 0
        self._stored_hash: int | None = None
        """Hash of the content that a restart would load, or None if we do not know what the file contains."""
        self._changed = asyncio.Event()
        self._is_urgent = asyncio.Event()
        self._writing = asyncio.Lock()
        self.problem: UserError | None = None
        """The error of the last write, or None if the write succeeded or the file already has the current content."""

    def mark_loaded(self) -> None:
        """Record that the state in memory was just loaded from disk.

        As long as the state is unchanged, a failed write loses nothing and is not reported as a problem.
        """
        self._stored_hash = hash(self._snapshot())

    def unstored(self, subject: str) -> tuple[Problem, ...]:
        """Return a problem if failed writes have left the file out of date, and otherwise an empty tuple."""
        return () if self.problem is None else (not_stored(subject, cause=self.problem.problem),)

    def changed(self, *, is_urgent: bool = False) -> None:
        """Mark the state as changed, which schedules a write. An urgent one begins without delay."""
        self._changed.set()
        if is_urgent:
            self._is_urgent.set()

    async def run(self) -> None:
        """Write the state after each burst of changes, until cancelled."""
        while True:
            await self._changed.wait()
            with suppress(TimeoutError):
                async with asyncio.timeout(max(DELAY_S, self._size_bytes / BYTES_PER_S)):
                    await self._is_urgent.wait()
            await self.save_now()

    async def save_now(self) -> None:
        """Write pending changes and wait until they are on disk. A failure is stored in `problem`, not raised."""
        # Cancellation must not release the lock during a write, or an older write could finish after a newer one.
        await asyncio.shield(self._save())

    async def save_or_undo(self, undo: Callable[[], None]) -> None:
        """Save a change that grants access. If the write fails, call `undo` and raise the write's UserError."""
        await self.save_now()
        if (error := self.problem) is not None:
            undo()
            self.changed()
            await self.save_now()
            raise error

    async def _save(self) -> None:
        async with self._writing:
            if not self._changed.is_set():
                return
            self._changed.clear()
            self._is_urgent.clear()
            content = b""
            try:
                content = self._snapshot()
                self._size_bytes = len(content)
                await asyncio.to_thread(self._write, content)
            except UserError as error:
                is_outdated = hash(content) != self._stored_hash
                if is_outdated and self.problem is None:
                    log(ERROR, Event.STATE_WRITE_FAILED, reason=error)
                self.problem = error if is_outdated else None
                self._changed.set()
            except Exception:
                self._changed.set()
                raise
            else:
                self.problem, self._stored_hash = None, hash(content)
