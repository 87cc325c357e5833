"""Keeps unexpected exceptions from crashing the agent. Each is logged and counted, and aborts only the affected work.

Use `contained` for a single link, request, pod or event, and `supervise` for service loops, which it restarts. A
UserError that ends such a loop is not a bug. It is reported as a problem until the loop runs again.
"""

import asyncio
import time
import traceback
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping
from contextlib import contextmanager
from logging import ERROR, WARNING
from math import inf
from typing import Any, Final

from weavemesh.base import codes
from weavemesh.base.doubling_delay import DoublingDelay
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem

RESTART_S: Final = 0.1
"""Initial delay before a failed loop is restarted. It doubles while the loop keeps failing."""
RESTART_S_MAX: Final = 10.0
RECOVERED_S: Final = 2.0
"""How long a restarted loop must run before the UserError that ended it is no longer reported."""
LOG_INTERVAL_S: Final = 10.0
"""Minimum interval between logged errors of one component. Without it, an error that every received packet triggers
would flood the log.
"""
SHOWN_S: Final = 60.0
"""How long an internal error is shown in the status. A loop that keeps failing is shown continuously."""
FRAMES_MAX: Final = 6
"""Number of innermost traceback frames to log. More would not fit in a log line."""

Loop = Callable[[], Awaitable[object]]


class InternalErrors:
    """Records the unexpected exceptions of this process, by the component that failed, and the work that is retried.

    Components have fixed names, such as "a control link". A name must never come from external input.
    """

    def __init__(self) -> None:
        self.count = 0
        self._latest: dict[str, tuple[float, Problem]] = {}
        self._logged_at: dict[str, float] = {}
        self._retried: dict[Hashable, Problem] = {}

    def failed(self, work: Hashable, problem: Problem) -> None:
        """Report an expected failure of work that is retried, until `recovered` is called. Any thread may call this."""
        if self._retried.get(work) != problem:
            log(WARNING, Event.PROBLEM, code=problem.code, reason=problem)
        self._retried[work] = problem

    def recovered(self, work: Hashable) -> None:
        self._retried.pop(work, None)

    def retried(self) -> tuple[Problem, ...]:
        """Return the expected failures that have not ended yet."""
        return tuple(self._retried.values())

    def add(self, part: str, error: BaseException) -> None:
        """Count and log an exception. Any thread may call this."""
        error, now = _first(error), time.monotonic()
        self.count += 1
        self._latest[part] = now, _problem(part, error)
        if now - self._logged_at.get(part, -inf) >= LOG_INTERVAL_S:
            self._logged_at[part] = now
            lines = traceback.format_exception(error, limit=-FRAMES_MAX, chain=False)
            log(ERROR, Event.INTERNAL_ERROR, part=part, error=type(error).__name__, traceback="".join(lines))

    def handle_loop_exception(self, _: asyncio.AbstractEventLoop, context: Mapping[str, Any]) -> None:
        """Record an exception that a callback raised. Install this method as the event loop's exception handler."""
        self.add("a callback", context.get("exception") or RuntimeError(context["message"]))

    def problems(self) -> tuple[Problem, ...]:
        """Return the latest error of each component that has failed recently, or that still fails."""
        now = time.monotonic()
        recent = (problem for at, problem in tuple(self._latest.values()) if now - at < SHOWN_S)
        return *self.retried(), *recent


errors = InternalErrors()


@contextmanager
def contained(part: str) -> Iterator[None]:
    """Log and suppress any exception that is raised in the `with` block."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - the purpose of this module
        errors.add(part, error)


async def supervise(*loops: Loop, may_refuse: Callable[[], bool] = lambda: False) -> None:
    """Run the functions concurrently until all have returned. A function that raises is restarted after a delay.

    While `may_refuse()` is true, a UserError means that the agent refuses to start. All the functions are then
    cancelled, and the error is raised in an ExceptionGroup.
    """
    async with asyncio.TaskGroup() as group:
        for loop in loops:
            task = group.create_task(_keep_running(loop, may_refuse))
            task.add_done_callback(errors.recovered)


async def _keep_running(loop: Loop, may_refuse: Callable[[], bool]) -> None:
    clock = asyncio.get_running_loop().time
    backoff = DoublingDelay(first_s=RESTART_S, longest_s=RESTART_S_MAX)
    while True:
        began = clock()
        # Each attempt runs in its own task, so that an exception during cancellation cannot swallow the cancellation.
        async with asyncio.TaskGroup() as group:
            attempt = group.create_task(_attempt(loop, may_refuse, work=asyncio.current_task()))
        if not attempt.cancelled() and attempt.result():
            return
        if clock() - began > RESTART_S_MAX:
            backoff.reset()
        await asyncio.sleep(backoff.take())


async def _attempt(loop: Loop, may_refuse: Callable[[], bool], *, work: Hashable) -> bool:
    """Run `loop` once. Return True if it returned normally, and False if it raised an exception."""
    recovery = asyncio.get_running_loop().call_later(RECOVERED_S, errors.recovered, work)
    try:
        await loop()
    except Exception as error:
        if not isinstance(cause := _first(error), UserError):
            # A `functools.partial` has no name of its own, so use the name of the function that it wraps.
            errors.add(getattr(loop, "func", loop).__qualname__, error)
        elif may_refuse():
            raise
        else:
            errors.failed(work, cause.problem)
        return False
    finally:
        recovery.cancel()
    return True


def _first(error: BaseException) -> BaseException:
    """Return the first exception in a possibly nested exception group, or `error` itself if it is not a group."""
    return _first(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error


def _problem(part: str, error: BaseException) -> Problem:
    """Return the problem to report for an exception.

    Other hosts can query this host's problems, so the message of an unexpected exception appears only in the log.
    """
    if isinstance(error, UserError):
        return error.problem
    cause = error.strerror if isinstance(error, OSError) and error.strerror else type(error).__name__
    return codes.INTERNAL_ERROR(
        f"the agent had an internal error in {part} ({cause}), and continues",
        subject=part,
        remedy=f"report it with the lines `event={Event.INTERNAL_ERROR}` of the agent's log",
    )
