"""The one kind of service that the agent runs."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from weavemesh.base.problem import Problem
from weavemesh.base.request import Request

Answers = Mapping[Request[Any, Any], Callable[[Any], Awaitable[object]]]
"""Each function gets the content of its request. It may raise UserError, which the client raises again."""


class Service:
    """A part of the agent. It overrides what it has. Its constructor changes nothing, and may raise UserError."""

    async def open(self) -> None:
        """Take what another program may have, such as a port. All are opened before the first runs. UserError."""

    async def run(self) -> None:
        """Work until cancelled. After an exception it is called again."""

    async def ready(self) -> None:
        """Return when the services after this one may run."""

    async def serving(self) -> None:
        """Return when pods can use it, now that this host has its address. `weavemesh up` waits for that."""

    async def close(self) -> None:
        """Give back what `open` has taken."""

    def answers(self) -> Answers:
        """The requests of the local API that it answers."""
        return {}

    async def status(self) -> Mapping[str, object]:
        """Its fields in `weavemesh status --json`."""
        return {}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        """Its lines in `weavemesh status`, each a label and a text."""
        return ()

    async def problems(self) -> Iterable[Problem]:
        """What is wrong now."""
        return ()
