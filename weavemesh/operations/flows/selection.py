"""Decides which flows `weavemesh flows` shows. This module does no I/O.

The agent applies the selection before it limits its response, so that a busy pod cannot hide the flows that were asked
for. The command applies it too, because events are the same for all clients.
"""

from collections import Counter
from collections.abc import Hashable, Iterable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple, Self

from weavemesh.operations.flows.requests import Flow, FlowsQuery

_QUERY_CHARACTERS_MAX: Final = 5000
"""Maximum length of the addresses of one name in a query. Two such lists must fit into the head of a request."""


class Called(NamedTuple):
    """The argument of --pod or --to."""

    text: str
    users: Mapping[str, str | None] = {}
    """The addresses that it resolves to, each with the name of its pod, or with None if it is not a pod's."""

    def means(self, address: str, display_name: str | None) -> bool:
        has_display_name = display_name is not None and self.text in (display_name, display_name.rpartition("/")[2])
        # If the pod names differ, the flow belongs to an earlier pod that had the same address.
        has_address = address in self.users and (display_name is None or self.users[address] in (None, display_name))
        return has_display_name or self.text == address or has_address

    def words(self) -> tuple[str, ...]:
        """Return the form for a `FlowsQuery`. It is empty, and so selects all, if there are too many addresses."""
        words = (self.text, *(f"{address}={name or ''}" for address, name in self.users.items()))
        return words if sum(len(word) + 20 for word in words) <= _QUERY_CHARACTERS_MAX else ()

    @classmethod
    def of_words(cls, words: tuple[str, ...]) -> Self | None:
        pairs = (word.partition("=") for word in words[1:])
        return cls(words[0], {address: name or None for address, _, name in pairs}) if words else None


class Selection(NamedTuple):
    """The options of `weavemesh flows` that choose flows. By default, all are chosen."""

    pod: Called | None = None
    to: Called | None = None
    dropped: bool = False

    @classmethod
    def of_query(cls, query: FlowsQuery) -> Self:
        return cls(Called.of_words(query.pod), Called.of_words(query.to), query.dropped)

    def query(self) -> FlowsQuery:
        pod, to = (called.words() if called else () for called in (self.pod, self.to))
        return FlowsQuery(pod=pod, to=to, dropped=self.dropped)

    def has(self, flow: Flow) -> bool:
        pod, to = self.pod, self.to
        if self.dropped and flow.verdict == "allowed" and not is_unanswered(flow):
            return False
        if to is not None:
            is_domain = flow.domain is not None and flow.domain == to.text.lower().removesuffix(".")
            if not (is_domain or to.text == flow.service or to.means(flow.destination, flow.destination_name)):
                return False
        return (
            pod is None
            or pod.means(flow.source, flow.source_name)
            or pod.means(flow.destination, flow.destination_name)
        )


def is_unanswered(flow: Flow) -> bool:
    """Return whether the flow is still waiting for a reply. Always False for multicast, which expects no reply."""
    if flow.state != "unanswered":
        return False
    with suppress(ValueError):
        return not ip_address(flow.destination).is_multicast
    return True


def ranks_within(groups: Iterable[Hashable]) -> list[int]:
    """Return each item's position in its group. A list that is sorted by these and then cut spares the small groups.

    >>> ranks_within("aaba")
    [1, 2, 1, 3]
    """
    counts = Counter[Hashable]()
    ranks = []
    for group in groups:
        counts[group] += 1
        ranks.append(counts[group])
    return ranks
