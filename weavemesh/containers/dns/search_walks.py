"""Recognises the queries that a resolver makes on its way through its search list. This module does no I/O.

With `search mesh.internal home.example.com` and `ndots:2`, a container looks up `example.org` as
`example.org.mesh.internal`, then as `example.org.home.example.com`, and only then as it is. A wildcard for
`home.example.com` must not answer the second query. Its name alone does not tell it from `api.test.home.example.com`,
which the wildcard must answer, but the query before it does.
"""

from collections.abc import Iterator
from math import inf
from typing import Final

from weavemesh.base.types import IPAddress

WINDOW_S: Final = 30.0
"""How long a query counts. This exceeds the time for which the short path repeats a response without telling us."""
NAMES_MAX: Final = 512
"""Maximum number of names per client. A client that asks for more loses its oldest."""


class SearchWalks:
    """The names that each client has recently tried as they are, or in the mesh's domain."""

    def __init__(self) -> None:
        self._tried: dict[IPAddress, dict[str, float]] = {}
        """When each client last tried each name. Both levels have the least recent key first."""

    def note(self, client: IPAddress, name: str, now: float) -> None:
        names = self._tried[client] = self._tried.pop(client, {})
        names.pop(name, None)
        names[name] = now
        if len(names) > NAMES_MAX:
            del names[next(iter(names))]
        idlest = next(iter(self._tried))
        if next(reversed(self._tried[idlest].values())) < now - WINDOW_S:
            del self._tried[idlest]

    def has_tried(self, client: IPAddress, name: str, now: float) -> bool:
        return self._tried.get(client, {}).get(name, -inf) >= now - WINDOW_S


def splits(name: str, *, domain: str) -> Iterator[tuple[str, str]]:
    """Yield each way to read a name as a shorter one and a search domain at or below `domain`.

    >>> list(splits("a.b.example.com", domain="example.com"))
    [('a', 'b.example.com'), ('a.b', 'example.com')]
    """
    labels = name.split(".")
    for count in range(1, len(labels) - domain.count(".")):
        yield ".".join(labels[:count]), ".".join(labels[count:])
