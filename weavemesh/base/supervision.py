"""Keeps an unexpected exception from ending the agent: it is logged, counted, and ends only the work that raised it.

`contained` is for one link, request, pod or event. `supervise` is for the loops of services, which it starts again.
Errors that are known to happen are handled where they arise, with a remedy of their own.
"""

import asyncio
import time
import traceback
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager
from logging import ERROR
from math import inf
from typing import Any, Final

from weavemesh.base import codes
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem

RESTART_S: Final = 0.1
"""The pause before a loop is started again. It doubles while the loop keeps failing."""
RESTART_S_MAX: Final = 10.0
LOG_INTERVAL_S: Final = 10.0
"""Between two lines about one part, because each packet of another host may raise the same exception."""
SHOWN_S: Final = 60.0
"""How long an error is a problem in the status. A loop that keeps failing is shown all the time."""
FRAMES_MAX: Final = 6
"""Of a traceback, the innermost ones. More do not fit into a line of the log."""

Loop = Callable[[], Awaitable[object]]


class InternalErrors:
    """The unexpected exceptions of this process. `part` is always a text of ours, such as "a control link"."""

    def __init__(self) -> None:
        self.count = 0
        self._latest: dict[str, tuple[float, Problem]] = {}
        self._logged_at: dict[str, float] = {}

    def add(self, part: str, error: BaseException) -> None:
        """Count and log an exception. Any thread may call this."""
        error, now = _first(error), time.monotonic()
        self.count += 1
        self._latest[part] = now, _problem(part, error)
        if now - self._logged_at.get(part, -inf) >= LOG_INTERVAL_S:
            self._logged_at[part] = now
            lines = traceback.format_exception(error, limit=-FRAMES_MAX, chain=False)
            log(ERROR, Event.INTERNAL_ERROR, part=part, error=type(error).__name__, traceback="".join(lines))

    def add_of_callback(self, _: asyncio.AbstractEventLoop, context: Mapping[str, Any]) -> None:
        """The exception handler of an event loop."""
        self.add("a callback", context.get("exception") or RuntimeError(context["message"]))

    def problems(self) -> tuple[Problem, ...]:
        """The latest error of each part that has failed lately."""
        now = time.monotonic()
        return tuple(problem for at, problem in tuple(self._latest.values()) if now - at < SHOWN_S)


errors = InternalErrors()


@contextmanager
def contained(part: str) -> Iterator[None]:
    """An exception ends this block and nothing else."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - the purpose of this module
        errors.add(part, error)


async def supervise(*loops: Loop, is_starting: Callable[[], bool] = lambda: False) -> None:
    """Run these functions until all have returned. One that raises an exception is called again after a pause.

    While `is_starting`, a UserError ends all of them and is raised in a group: it says why the agent cannot start.
    """
    async with asyncio.TaskGroup() as group:
        for loop in loops:
            group.create_task(_keep_running(loop, is_starting))


async def _keep_running(loop: Loop, is_starting: Callable[[], bool]) -> None:
    clock = asyncio.get_running_loop().time
    pause_s = RESTART_S
    while True:
        began = clock()
        # In a task of its own, so that an exception during a cancellation does not undo the cancellation.
        async with asyncio.TaskGroup() as group:
            attempt = group.create_task(_attempt(loop, is_starting))
        if not attempt.cancelled() and attempt.result():
            return
        if clock() - began > RESTART_S_MAX:
            pause_s = RESTART_S
        await asyncio.sleep(pause_s)
        pause_s = min(2 * pause_s, RESTART_S_MAX)


async def _attempt(loop: Loop, is_starting: Callable[[], bool]) -> bool:
    """Whether the function has returned."""
    try:
        await loop()
    except Exception as error:
        if is_starting() and isinstance(_first(error), UserError):
            raise
        # `func` is the function of a `partial`.
        errors.add(getattr(loop, "func", loop).__qualname__, error)
        return False
    return True


def _first(error: BaseException) -> BaseException:
    """The exception that has ended a TaskGroup."""
    return _first(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


def _problem(part: str, error: BaseException) -> Problem:
    """The text of an unknown exception stays in the log, because other hosts can ask for our problems."""
    if isinstance(error, UserError):
        return error.problem
    cause = error.strerror if isinstance(error, OSError) and error.strerror else type(error).__name__
    return codes.INTERNAL_ERROR(
        f"the agent had an internal error in {part} ({cause}), and continues",
        subject=part,
        remedy=f"report it with the lines `event={Event.INTERNAL_ERROR}` of the agent's log",
    )
