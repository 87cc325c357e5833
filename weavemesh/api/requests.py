"""API requests for following the agent's startup, stopping the agent, and resetting it."""

from typing import Final

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed, Nothing, Poll, Request

BUILD_HEADER: Final = "Weavemesh-Build"
"""Response header with the agent's version."""
WORK_HEADER: Final = "Weavemesh-Work"
"""Response header with the CPU time that the agent spent on the request, in microseconds."""


class Readiness(Struct, frozen=True, kw_only=True):
    """The agent's startup progress."""

    ready: bool
    steps: tuple[str, ...]
    """One message for each new startup step. The request's `known` field says how many steps the client has already
    seen.
    """
    known: int
    """Number of startup steps that the agent has reported so far. Pass it as `known` in the next request."""
    refusal: Problem | None = None
    """The reason why the agent will never be ready, or is no longer ready."""
    failures: tuple[Problem, ...] = ()
    """The steps of startup that have failed and are being retried, although the agent is ready."""
    is_unobstructed: bool = False
    """True if the agent is starting and only needs time: it waits for no other host, and no step has failed."""


class FailureAnswer(Struct, frozen=True, kw_only=True):
    """The body of every error response."""

    error: Problem


READY = Request("GET", "/v1/ready", Poll, Readiness)
STOP = Request("POST", "/v1/stop", Nothing, Changed, ends_agent=True)
"""Request to stop the agent. Tunnels and pods stay connected."""
RESET = Request("POST", "/v1/reset", Nothing, Changed, ends_agent=True)
"""Request that makes an agent on Kubernetes move its state files aside and restart with a new identity."""
