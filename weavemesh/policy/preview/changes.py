"""Names the ends of the connections that open or close, in a few lines and as JSON. This module does no I/O."""

from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final, NamedTuple

from weavemesh.base.formatting import abridged
from weavemesh.policy.preview import bits
from weavemesh.policy.preview.comparison import Comparison, Difference
from weavemesh.policy.preview.groups import KINDS, Groups, Kind
from weavemesh.policy.preview.requests import AccessChange, Ends
from weavemesh.policy.preview.traffic import OTHER, PortRanges

LINES_MAX: Final = 12
CHANGES_MAX: Final = 2000
"""Maximum number of changes in JSON. A first apply has about two for each policy."""
NAMES_MAX: Final = 100_000
"""Maximum number of names in JSON. Each list gets an equal share."""
_LISTED_MAX: Final = 4
"""Maximum number of ports, or names of one kind, in a line."""
_PLURALS: Final[dict[Kind, str]] = {
    "container": "containers",
    "device": "devices",
    "host": "hosts",
    "outside": "networks and domains",
}


class _Side(NamedTuple):
    """The members of some groups, except for those that run on one host."""

    groups: int
    except_on: str | None = None


class _Change(NamedTuple):
    difference: Difference
    servers: _Side
    clients: _Side


class Changes:
    """All that opens, and then all that closes. Changes of single ports come first, as they are the least obvious."""

    def __init__(self, comparison: Comparison) -> None:
        self._groups, self._ports = comparison.groups, comparison.ports
        self._networks = self._groups.of_parts(lambda part: bool(part.starts))
        changes = filter(None, (_without_fixed(one, self._groups) for one in comparison.differences()))
        self._changes = sorted(changes, key=self._order)

    def _order(self, change: _Change) -> tuple[bool, bool, int]:
        difference = change.difference
        return not difference.is_opened, bool(difference.traffic & self._ports.other), bits.lowest(difference.servers)

    def __len__(self) -> int:
        return len(self._changes)

    def as_json(self) -> tuple[AccessChange, ...]:
        """Return the first CHANGES_MAX changes."""
        changes = _some_of_each(self._changes, at_most=CHANGES_MAX)
        at_most = NAMES_MAX // max(2 * len(changes), 1)
        return tuple(
            AccessChange(
                effect="opens" if difference.is_opened else "closes",
                servers=self._ends(servers, at_most=at_most),
                ports=tuple(self._ports.texts(difference.traffic)),
                family=None if difference.version is None else "IPv4" if difference.version == 4 else "IPv6",
                clients=self._ends(clients, at_most=at_most),
            )
            for difference, servers, clients in changes
        )

    def lines(self) -> Iterator[str]:
        """Yield lines such as `closes db tcp/5432: from api, wiki`, and one that counts the rest."""
        shown = _some_of_each(self._changes, at_most=LINES_MAX)
        for difference, servers, clients in shown:
            effect, ports = "opens" if difference.is_opened else "closes", _ports(difference.traffic, self._ports)
            family = f" over IPv{difference.version}" if difference.version else ""
            # Ports are hard to find behind a name of several words, such as "the internet".
            is_prose = any(" " in name for name in self._of_kind(servers, "outside"))
            names = self._phrase(servers)
            what = f"{ports}{family} to {names}" if is_prose else f"{names} {ports}{family}"
            yield f"{effect} {what}: from {self._phrase(clients)}"
        if more := len(self._changes) - len(shown):
            opened = sum(one.difference.is_opened for one in self._changes) - sum(one[0].is_opened for one in shown)
            counts = {"open": opened, "close": more - opened}
            rest = ", ".join(f"{count} more that {verb}{'s' * (count == 1)}" for verb, count in counts.items() if count)
            yield f"and {rest}; see --json"
        # Only a container's own host knows its published ports.
        kinds = self._groups.of_kind
        ways = (kinds["container"], self._networks), (kinds["host"], kinds["container"] | kinds["host"])
        closed = (change for change in self._changes if not change.difference.is_opened)
        if any(one.servers.groups & to and one.clients.groups & of for one in closed for to, of in ways):
            yield "ports that Docker publishes (-p) stay open, because no policy restricts them"

    def _ends(self, side: _Side, *, at_most: int) -> Ends:
        if side.except_on is None:
            names = tuple(name for name, _ in islice(self._groups.members(side.groups), at_most))
            return Ends(names=names, omitted=self._groups.count(side.groups) - len(names))
        every = [name for name, host in self._groups.members(side.groups) if host != side.except_on]
        return Ends(names=tuple(every[:at_most]), omitted=max(len(every) - at_most, 0))

    def _phrase(self, side: _Side) -> str:
        return ", ".join(part for kind in KINDS for part in self._of_kind(side, kind))

    def _of_kind(self, side: _Side, kind: Kind) -> Iterator[str]:
        groups, plural = side.groups & self._groups.of_kind[kind], _PLURALS[kind]
        if kind == "outside" and groups & self._networks == self._networks:
            yield "addresses outside the mesh"
            # Domains lie within these addresses, but the loss of DNS deserves its own word.
            yield from self._ends(_Side(groups & self._groups.dns), at_most=1).names
            return
        listed = self._ends(side._replace(groups=groups), at_most=_LISTED_MAX)
        lacking = self._ends(_Side(self._groups.of_kind[kind] & ~groups), at_most=2)
        if not listed.omitted:
            yield from dict.fromkeys(listed.names)
        elif lacking.omitted or side.except_on or kind == "outside":
            yield from (*listed.names[:-1], f"{listed.omitted + 1} more {plural}")
        else:
            yield f"all {plural}" + (f" (but {' and '.join(lacking.names)})" if lacking.names else "")


def _some_of_each(changes: Sequence[_Change], *, at_most: int) -> list[_Change]:
    """Return the first changes, so that neither those that open nor those that close crowd out the others."""
    opened = [change for change in changes if change.difference.is_opened]
    closed = changes[len(opened) :]
    shown = opened[: max(at_most // 2, at_most - len(closed))]
    return [*shown, *closed[: at_most - len(shown)]]


def _without_fixed(difference: Difference, groups: Groups) -> _Change | None:
    """Leave out the ends that have only connections which are always open: to themselves, or to a host's containers."""
    servers, clients = difference.servers, difference.clients
    _, first_host = next(groups.members(servers))
    if first_host in groups.of_host and all(host == first_host for _, host in groups.members(servers)):
        clients &= ~groups.of_host[first_host]
    if groups.is_single(servers):
        clients &= ~servers
    if not groups.is_single(clients):
        return _Change(difference, _Side(servers), _Side(clients)) if clients else None
    if clients & groups.of_kind["host"]:
        return _Change(difference, _Side(servers, except_on=next(groups.members(clients))[1]), _Side(clients))
    return _Change(difference, _Side(servers & ~clients), _Side(clients))


def _ports(traffic: int, ranges: PortRanges) -> str:
    if traffic == ranges.all:
        return "all ports"
    if traffic == ranges.other:
        return f"{OTHER} protocols"
    # Ports are written into rules, so whatever includes the other protocols is the rest of such a list.
    is_rest = bool(traffic & ranges.other)
    texts = ranges.texts(ranges.all & ~traffic if is_rest else traffic)
    return "all but " * is_rest + abridged(texts, at_most=_LISTED_MAX)
