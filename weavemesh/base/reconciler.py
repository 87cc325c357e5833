"""The loop that brings the kernel to a desired state, in the manner of a Kubernetes controller."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

from weavemesh.base import codes
from weavemesh.base.debounce import interval_after
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem

RETRY_S: Final = 0.05
"""The back-off after a failed pass. It doubles with each further failure."""
RETRY_S_MAX: Final = 2.0
_CRASHED: Final = codes.INTERNAL_ERROR("the agent had an internal error, and tries again", remedy="see its log")


class Reconciler:
    """Calls `reconcile` after `wake`. Wake-ups that arrive before a pass begins share that pass.

    `reconcile` reads the desired state, applies it, and returns the problems that kept it from doing so. It is retried
    with a back-off until there are none. Passes never overlap.

    With `interval_s`, passes begin at least that far apart, and further if they are slow, unless somebody waits for
    one. `delay` is awaited before each pass, for example to let a burst of changes end.
    """

    def __init__(
        self,
        reconcile: Callable[[], Awaitable[Iterable[Problem] | None]],
        *,
        interval_s: float | None = None,
        delay: Callable[[], Awaitable[None]] | None = None,
        resync_s: float | None = None,
    ) -> None:
        self._reconcile, self._delay = reconcile, delay
        self.interval_s = interval_s
        """`reconcile` may change it."""
        self.resync_s = resync_s
        """A pass begins this long after the last one even without a wake-up. None: never. `reconcile` may change it."""
        self.problems: tuple[Problem, ...] = ()
        """Of the last pass."""
        self.passes: Notifier[()] = Notifier("the end of a reconcile pass")
        self._woken, self._hurried = asyncio.Event(), asyncio.Event()
        # The number of wake-ups so far, and how many of them the last pass and the last successful pass covered.
        self._generation = self._attempted = self._applied = 0

    def wake(self) -> None:
        """Schedule a pass, because the desired or the actual state has changed."""
        self._generation += 1
        self._woken.set()

    def hurry(self) -> None:
        """Let the next pass begin without regard to `interval_s`."""
        self._hurried.set()

    async def wait_applied(self) -> None:
        """Return when a pass that began after the latest `wake` has succeeded."""
        wanted = self._awaited_generation()
        await self.passes.wait_until(lambda: self._applied >= wanted)

    async def wait_attempted(self) -> tuple[Problem, ...]:
        """Return when a pass that began after the latest `wake` has ended, with its problems."""
        wanted = self._awaited_generation()
        await self.passes.wait_until(lambda: self._attempted >= wanted)
        return self.problems

    async def run(self) -> None:
        """Reconcile until cancelled. If `reconcile` raises an exception, the next `run` repeats the pass."""
        clock = asyncio.get_running_loop().time
        retry_s = 0.0
        while True:
            await _wait(self._woken, timeout_s=retry_s or self.resync_s)
            if self._delay is not None:
                await self._delay()
            began = clock()
            await self._pass()
            retry_s = min(max(2 * retry_s, RETRY_S), RETRY_S_MAX) if self.problems else 0.0
            if self.interval_s is not None:
                took_s = clock() - began
                await _wait(self._hurried, timeout_s=interval_after(took_s, at_least_s=self.interval_s) - took_s)

    async def _pass(self) -> None:
        generation = self._generation
        self._woken.clear()
        self._hurried.clear()
        try:
            problems = tuple(await self._reconcile() or ())
        except BaseException as error:
            self._woken.set()
            if isinstance(error, Exception):  # those who wait must not hang while it keeps failing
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
