"""The base class of all services that the agent runs."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from weavemesh.base.grace import Finding
from weavemesh.base.request import Request

Answers = Mapping[Request[Any, Any], Callable[[Any], Awaitable[object]]]
"""Maps API requests to handlers. A handler receives the request's content; a UserError is re-raised in the client."""


class Service:
    """A component of the agent. Subclasses override only the methods that they need.

    The constructor must have no side effects. Only it and `open` can stop a member of the mesh from starting, so they
    may raise UserError only about the host's identity, secret, options, state, ports or tunnel device. Whatever else
    can fail belongs in `run`.
    """

    async def check_new_host(self) -> None:
        """Raise UserError if `run` would fail. This is called only on a host that is not a member of a mesh yet."""

    async def open(self) -> None:
        """Acquire the resources without which the agent cannot run. Raises UserError if they are unavailable.

        All services are opened before the first service runs.
        """

    async def run(self) -> None:
        """Do the service's work until cancelled.

        If this raises an exception, it is called again. A UserError is reported as a problem until then.
        """

    async def ready(self) -> None:
        """Wait until the agent may start the next service. The agent starts its services one at a time, in order.

        Wait for an attempt, never for its success, which may not come. A service that protects the host or its pods
        waits without a deadline, because the boot continues once all services are ready.
        """

    async def serving(self) -> None:
        """Wait until pods can use the service.

        It is called once this host has its address. `weavemesh up` returns when all services are serving.
        """

    async def close(self) -> None:
        """Release the resources that `open` acquired."""

    def answers(self) -> Answers:
        """Return the service's handlers for local API requests."""
        return {}

    async def status(self) -> Mapping[str, object]:
        """Return the fields that the service contributes to `weavemesh status --json`."""
        return {}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        """Return the lines that the service contributes to `weavemesh status`, as (label, text) pairs."""
        return ()

    async def problems(self) -> Iterable[Finding]:
        """Return the service's current problems, and the conditions that become problems after a grace period."""
        return ()
