"""Saves state some time after it has changed, so that a burst of changes is one write.

State that others rely on is saved before they do: await `save_now`, and see `problem`.
A change that takes access away must not depend on the disk. It applies from memory, its command returns the
`warnings` for `unstored`, and the status reports the same problems until a retry succeeds.
"""

import asyncio
from collections.abc import Callable, Iterable
from logging import ERROR

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem

DELAY_S = 1.0
BYTES_PER_S = 256 * 1024
"""Larger state waits longer, so that other hosts cannot keep the disk busy."""


def not_stored(subject: str, *, cause: Problem, effect: str = "undo it") -> Problem:
    """Return the problem of a change that applies only from memory. It keeps the code of the failed write.

    `subject` names the state, as in "the mirrors". `effect` says what a restart would do.
    """
    return replace(
        cause,
        subject=subject,
        sentence=f"the last change of {subject} is not stored yet, so a restart would {effect}: {cause.sentence}",
        remedy=f"{cause.remedy}; the agent then stores it by itself",
    )


def warnings(problems: Iterable[Problem]) -> tuple[str, ...]:
    """Return the sentences that a successful command prints for these problems."""
    return tuple(f"warning: {problem}" for problem in problems)


class Autosave:
    """Writes in a thread after `changed`. A failed write is logged once and tried again."""

    def __init__(self, snapshot: Callable[[], bytes], write: Callable[[bytes], None]) -> None:
        """`snapshot` runs on the event loop. `write` blocks, and raises UserError if it fails."""
        self._snapshot = snapshot
        self._write = write
        self._size_bytes = 0
        self._stored_hash: int | None = None
        """The hash of the content that a restart would load. None if it is unknown."""
        self._changed = asyncio.Event()
        self._writing = asyncio.Lock()
        self.problem: UserError | None = None
        """Why the last write failed; None if it succeeded, or if the file has that content anyway."""

    def mark_loaded(self) -> None:
        """Record that the present state is what a restart would load, so that failing to rewrite it is no problem."""
        self._stored_hash = hash(self._snapshot())

    def unstored(self, subject: str) -> tuple[Problem, ...]:
        """Return the `not_stored` problem while the file is outdated because writes fail."""
        return () if self.problem is None else (not_stored(subject, cause=self.problem.problem),)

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

    async def save_or_undo(self, undo: Callable[[], None]) -> None:
        """Save a change that gives access. If the write fails, call `undo` and raise its UserError."""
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
