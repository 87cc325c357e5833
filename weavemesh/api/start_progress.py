"""Follows an agent's startup through its local API, and describes the outcome."""

from collections.abc import Callable
from typing import Self

from msgspec import Struct

from weavemesh.api.client import ApiClient
from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.request import Poll

REPORT_ENV = "WEAVEMESH_REPORT_FD"
"""Environment variable that holds the file descriptor to which the agent writes its `StartReport`."""

NOTIFY_ENV = "NOTIFY_SOCKET"
"""Environment variable that holds the path of systemd's notification socket (sd_notify(3))."""


class StartReport(Struct, frozen=True, kw_only=True):
    """The outcome of the agent's startup, which it passes to a waiting `weavemesh up` through a pipe or a file."""

    sentence: str
    remedy: str | None = None
    """The remedy for the failure, or None if the agent started successfully."""
    code: str = ""
    """The problem code of the failure."""
    exit_status: int = 0

    @classmethod
    def of(cls, error: UserError) -> Self:
        """Return the report for a startup that failed with `error`."""
        return cls(sentence=error.sentence, remedy=error.remedy, code=error.problem.code, exit_status=error.exit_status)

    def error(self) -> UserError:
        """Return the UserError that corresponds to the report of a failed startup."""
        problem = Problem(code=self.code, sentence=self.sentence, remedy=self.remedy or "")
        return UserError.of(problem, exit_status=self.exit_status)


class StartProgress:
    """Tracks the startup progress that an agent reports. `on_step` is called for each step until the agent is ready."""

    def __init__(self, client: ApiClient, on_step: Callable[[str], None] | None = None) -> None:
        self._client, self._on_step = client, on_step
        self._known = 0
        self.has_answered = False
        self.is_ready = False
        self.is_unobstructed = False
        self.refusal: Problem | None = None
        """The problem that keeps the agent from ever becoming ready, or None if the agent has not reported such a
        problem.
        """
        self.last_step = "it has not reported any progress yet"

    def poll(self, *, wait_s: float = 0.0) -> None:
        """Fetch the agent's startup progress, waiting at most `wait_s` for a new startup step.

        Raises UserError if the agent does not answer.
        """
        readiness = self._client.ask(READY, Poll(known=self._known, wait_s=wait_s))
        self.has_answered, self._known = True, readiness.known
        self.is_ready, self.refusal = readiness.ready, readiness.refusal
        self.is_unobstructed = readiness.is_unobstructed
        for step in readiness.steps:
            self.last_step = step
            if self._on_step is not None and not readiness.ready:
                self._on_step(step)
