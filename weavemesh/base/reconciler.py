"""A reconcile loop that drives the kernel towards a desired state, like a Kubernetes controller."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from weavemesh.base import codes
from weavemesh.base.debounce import interval_after
from weavemesh.base.doubling_delay import DoublingDelay
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem

RETRY_S: Final = 0.05
"""Initial backoff after a failed pass. It doubles with each consecutive failure."""
RETRY_S_MAX: Final = 2.0
_CRASHED: Final = codes.INTERNAL_ERROR("the agent had an internal error, and tries again", remedy="see its log")


class Reconciler:
    """Runs a `reconcile` pass after each `wake`. Wake-ups that arrive before a pass begins are coalesced.

    `reconcile` applies the desired state and returns any problems. A pass that returns problems is retried with
    backoff. Passes never overlap.

    `interval_s` is the minimum time between the starts of two passes. The interval is extended if passes are slow, and
    skipped if a caller is waiting for a pass. `pause_s_max` limits the pause that this causes after a pass. `delay` is
    awaited before each pass, for example to let a burst of changes settle.
    """

    def __init__(
        self,
        reconcile: Callable[[], Awaitable[Iterable[Problem] | None]],
        *,
        interval_s: float | None = None,
        pause_s_max: float | None = None,
        delay: Callable[[], Awaitable[None]] | None = None,
        resync_s: float | None = None,
    ) -> None:
        self._reconcile, self._delay = reconcile, delay
        self._pause_s_max = pause_s_max
        self.interval_s = interval_s
        """Minimum start-to-start interval between calls of `reconcile`, or None for no minimum. `reconcile` may change
        this value.
        """
        self.resync_s = resync_s
        """How long to wait before calling `reconcile` again if no change is signalled, or None to wait indefinitely.
        `reconcile` may change this value.
        """
        self.problems: tuple[Problem, ...] = ()
        """The problems that the last call of `reconcile` returned."""
        self.passes: Notifier[()] = Notifier("the end of a reconcile pass")
        self._woken, self._hurried = asyncio.Event(), asyncio.Event()
        # `_generation` counts the calls of `wake`. `_attempted` is the count at which the last finished reconciliation
        # began, and `_applied` is the count at which the last successful one began.
        self._generation = self._attempted = self._applied = 0

    def wake(self) -> None:
        """Schedule a call of `reconcile`, because the desired or the actual state has changed."""
        self._generation += 1
        self._woken.set()

    def hurry(self) -> None:
        """Let the next pass begin without waiting for `interval_s` to elapse."""
        self._hurried.set()

    async def wait_applied(self) -> None:
        """Wait until all changes that have been signalled so far are reconciled successfully."""
        wanted = self._awaited_generation()
        await self.passes.wait_until(lambda: self._applied >= wanted)

    async def wait_attempted(self) -> tuple[Problem, ...]:
        """Wait until `reconcile` has tried to apply all changes that have been signalled so far, and return its
        problems.
        """
        wanted = self._awaited_generation()
        await self.passes.wait_until(lambda: self._attempted >= wanted)
        return self.problems

    async def run(self) -> None:
        """Reconcile until cancelled. If `reconcile` raises an exception, the next `run` repeats the pass."""
        clock = asyncio.get_running_loop().time
        backoff = DoublingDelay(first_s=RETRY_S, longest_s=RETRY_S_MAX)
        retry_s: float | None = None
        while True:
            await _wait(self._woken, timeout_s=retry_s or self.resync_s)
            if self._delay is not None:
                await self._delay()
            began = clock()
            await self._pass()
            if self.problems:
                retry_s = backoff.take()
            else:
                retry_s = None
                backoff.reset()
            if self.interval_s is not None:
                took_s = clock() - began
                pause_s = interval_after(took_s, at_least_s=self.interval_s) - took_s
                if self._pause_s_max is not None:
                    pause_s = min(pause_s, self._pause_s_max)
                await _wait(self._hurried, timeout_s=pause_s)

    async def _pass(self) -> None:
        generation = self._generation
        self._woken.clear()
        self._hurried.clear()
        try:
            problems = tuple(await self._reconcile() or ())
        except BaseException as error:
            self._woken.set()
            # Record the attempt as failed, so that waiting callers do not hang while `reconcile` keeps raising
            # exceptions.
            if isinstance(error, Exception):
                self._end(generation, (_CRASHED,))
            raise
        self._end(generation, problems)

    def _end(self, generation: int, problems: tuple[Problem, ...]) -> None:
        self.problems, self._attempted = problems, generation
        if not self.problems:
            self._applied = generation
        self.passes.notify()

    def _awaited_generation(self) -> int:
        if self._woken.is_set():
            self.hurry()
        return self._generation


async def _wait(event: asyncio.Event, *, timeout_s: float | None) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()
