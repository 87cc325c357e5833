"""Decides how long `weavemesh up` waits for the agent.

Scripts take exit status 0 to mean that the agent is ready, so the command cannot just succeed early on a slow host. One
long timeout does not work either: whoever mistypes the host to join would wait minutes for the error. So the default
wait is short for an agent that names an obstacle, and long for one that only needs time.
"""

import time
from collections.abc import Callable
from typing import Final

from weavemesh.api.start_progress import StartProgress

DEFAULT_WAIT_S: Final = 30.0
SLOW_START_S_MAX: Final = 300.0
"""Maximum wait for an agent that names no obstacle. Some start so slowly on an emulated or overloaded host."""


class StartDeadline:
    """The end of one wait for the agent. The time counts from the creation of this object."""

    def __init__(
        self,
        wait_s: float | None,
        *,
        answer_s: float = 0.0,
        on_extension: Callable[[], None] = lambda: None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`wait_s` is the value of --wait, or None for the default.

        An agent gets at least `answer_s` to answer at all. `on_extension` is called once if the wait outlasts the
        default.
        """
        self._wait_s = wait_s
        self._answer_s = answer_s
        self._on_extension = on_extension
        self._clock = clock
        self._began_at = clock()
        self._answered_at: float | None = None
        self._is_extended = False

    @property
    def waited_s(self) -> float:
        return self._clock() - self._began_at

    def has_passed(self, progress: StartProgress) -> bool:
        """Return whether to give up. Call this after each poll."""
        if self._wait_s is not None:
            limit_s = self._wait_s if progress.has_answered else max(self._wait_s, self._answer_s)
            return self.waited_s >= limit_s
        if self.waited_s >= SLOW_START_S_MAX:
            return True
        if not progress.has_answered:
            self._note_extension()
            return False
        # A slow start must not use up the time in which the agent reaches other hosts.
        if self._answered_at is None:
            self._answered_at = self._clock()
        if progress.is_unobstructed:
            self._note_extension()
            return False
        return self._clock() - self._answered_at >= DEFAULT_WAIT_S

    def _note_extension(self) -> None:
        if self.waited_s >= DEFAULT_WAIT_S and not self._is_extended:
            self._is_extended = True
            self._on_extension()
