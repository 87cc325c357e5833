"""Sums up the tunnels between each pair of places, for `weavemesh status places`. This module does no I/O.

Both ends of a tunnel report it, and they can disagree. It counts once: as live if no end says otherwise, and as relayed
if either says so. Each direction has the larger of its two byte counters, because a boot resets those of one end.
"""

import sys
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations_with_replacement
from math import comb
from statistics import fmean, median
from typing import Final

from msgspec import Struct

from weavemesh.base.formatting import round_trip, size
from weavemesh.base.problem import Problem
from weavemesh.base.table import Cell, Column, Cut, Drop, Table
from weavemesh.base.terminal import Styled
from weavemesh.mesh.directory.place_names import abbreviated
from weavemesh.operations.status.report import StatusReport

ROWS_MAX: Final = 21
"""Maximum number of rows in the table. Six places have that many pairs, which fit a 24-line terminal."""


class PlacePair(Struct, kw_only=True, gc=False):
    """The tunnels between two places, or within one."""

    first: str
    second: str
    """The other place, or the same."""
    tunnels: int = 0
    """The number of pairs of hosts, of which at least one has answered."""
    live: int = 0
    """How many of the `tunnels` answer."""
    relayed: int = 0
    """How many live tunnels pass a relay."""
    lossy: int = 0
    """How many live tunnels have heavy and lasting loss."""
    unknown: int = 0
    """With `--on all`, the number of further pairs of hosts, of which neither has answered."""
    rtt_ms: float | None = None
    """The median round-trip time of the live tunnels."""
    loss: float | None = None
    """The mean fraction of recent probes that the live tunnels have lost, from 0 to 1."""
    total_bytes: int = 0
    """The traffic in both directions since the tunnels were created, including probes and WireGuard's headers."""
    sent_bytes: int | None = None
    """The part of it from `first` to `second`. None within one place."""
    received_bytes: int | None = None
    """The part of it from `second` to `first`. None within one place."""


class PlacesStatus(Struct, frozen=True, kw_only=True):
    """The tunnels of the hosts that were asked, by place."""

    hosts: Mapping[str, int]
    """The number of hosts in each place."""
    pairs: Sequence[PlacePair]
    unanswered: Mapping[str, Problem]
    """Why a host could not be asked, by its name."""


class TunnelEnd(Struct, frozen=True, gc=False):
    """What one host reports of a tunnel. A mesh of 1,000 hosts has a million of these."""

    is_live: bool = False
    is_relayed: bool = False
    is_lossy: bool = False
    rtt_ms: float | None = None
    loss: float | None = None
    tx_bytes: int = 0
    rx_bytes: int = 0


_MISSING: Final = TunnelEnd()
"""The report of a host that does not even know the other."""
_NOT_ASKED: Final = TunnelEnd(is_live=True)
"""Stands for the report of a host that was not asked, and contradicts nothing that the other end says."""


def tunnel_ends(report: StatusReport) -> dict[str, TunnelEnd]:
    """Return what a host reports of its tunnels, by the ID of the peer."""
    return {
        sys.intern(peer.name): TunnelEnd(
            peer.tunnel == "live",
            peer.via not in (None, "direct"),
            peer.is_lossy,
            peer.rtt_ms,
            peer.loss,
            peer.tx_bytes,
            peer.rx_bytes,
        )
        for peer in report.peers
    }


def place_pairs(
    places: Mapping[str, str], answers: Mapping[str, Mapping[str, TunnelEnd]], *, is_all: bool
) -> list[PlacePair]:
    """Return the pairs of places. Those places in which a host has answered come first, and then the names decide.

    `places` has the place of each host, and `answers` the tunnels of those that have answered, both by ID. The tunnels
    between the other hosts count as unknown with `is_all`, and are otherwise left out.
    """
    hosts = defaultdict[str, list[str]](list)
    for peer, place in places.items():
        hosts[place].append(peer)
    silent = Counter(place for peer, place in places.items() if peer not in answers)
    ordered = sorted(hosts, key=lambda place: (silent[place] == len(hosts[place]), place))
    pairs = []
    for first, second in combinations_with_replacement(ordered, 2):
        if not is_all and silent[first] == len(hosts[first]):
            break
        pair = _summed(first, second, _tunnels(hosts[first], hosts[second], answers))
        if is_all:
            pair.unknown = comb(silent[first], 2) if first == second else silent[first] * silent[second]
        if pair.tunnels or pair.unknown:
            pairs.append(pair)
    return pairs


def _tunnels(
    firsts: list[str], seconds: list[str], answers: Mapping[str, Mapping[str, TunnelEnd]]
) -> Iterator[tuple[TunnelEnd, TunnelEnd]]:
    """Yield both ends of each tunnel between the hosts of two places, unless neither host has answered."""
    others = [(peer, answers.get(peer)) for peer in seconds]
    answered = [other for other in others if other[1] is not None]
    for first in firsts:
        own = answers.get(first)
        for second, theirs in answered if own is None else others:
            if firsts is not seconds or first < second:
                yield (
                    _NOT_ASKED if own is None else own.get(second, _MISSING),
                    _NOT_ASKED if theirs is None else theirs.get(first, _MISSING),
                )


def _summed(first: str, second: str, tunnels: Iterator[tuple[TunnelEnd, TunnelEnd]]) -> PlacePair:
    pair, sent, received = PlacePair(first=first, second=second), 0, 0
    live: list[TunnelEnd] = []
    for one, other in tunnels:
        pair.tunnels += 1
        sent += max(one.tx_bytes, other.rx_bytes)
        received += max(one.rx_bytes, other.tx_bytes)
        if one.is_live and other.is_live:
            pair.live += 1
            pair.relayed += one.is_relayed or other.is_relayed
            pair.lossy += one.is_lossy or other.is_lossy
            live += one, other
    pair.total_bytes = sent + received
    if first != second:
        pair.sent_bytes, pair.received_bytes = sent, received
    if times := [end.rtt_ms for end in live if end.rtt_ms is not None]:
        pair.rtt_ms = median(times)
    if losses := [end.loss for end in live if end.loss is not None]:
        pair.loss = fmean(losses)
    return pair


def pairs_table(pairs: Sequence[PlacePair], *, rows_max: int = ROWS_MAX) -> Table:
    """Return a table with a row for each pair.

    If they are too many, those with dead tunnels come first, and then those with the most traffic. The last row sums up
    the rest.
    """
    if len(pairs) > rows_max:
        pairs = sorted(pairs, key=_urgency)
        pairs = [*pairs[: rows_max - 1], _rest(pairs[rows_max - 1 :])]
    has_unknown = any(pair.unknown for pair in pairs)
    columns = (
        *(Column(header, Cut(2, to=10, tail=5)) for header in ("BETWEEN", "AND")),
        Column("TUNNELS", right=True),
        *[Column("UNKNOWN", right=True)] * has_unknown,
        *(Column(header, right=True) for header in ("RELAYED", "RTT", "LOSS", "TRAFFIC")),
        Column("SENT / RECEIVED", Drop(1), right=True),
    )
    return Table(columns, [_row(pair, has_unknown=has_unknown) for pair in pairs])


def _urgency(pair: PlacePair) -> tuple[float, bool, int]:
    return pair.live / pair.tunnels if pair.tunnels else 0.0, not pair.lossy, -pair.total_bytes


def _rest(pairs: Sequence[PlacePair]) -> PlacePair:
    counts = ("tunnels", "live", "relayed", "lossy", "unknown", "total_bytes")
    rest = PlacePair(first=f"{len(pairs)} more", second="pairs")
    for field in counts:
        setattr(rest, field, sum(getattr(pair, field) for pair in pairs))
    return rest


def _row(pair: PlacePair, *, has_unknown: bool) -> list[Cell]:
    if not pair.tunnels:
        return [abbreviated(pair.first), abbreviated(pair.second), "-", Styled(str(pair.unknown), "warning"), *"-----"]
    sent, received = pair.sent_bytes, pair.received_bytes
    return [
        abbreviated(pair.first),
        abbreviated(pair.second),
        Styled(f"{pair.live} of {pair.tunnels}", None if pair.live == pair.tunnels else "bad"),
        *[Styled(str(pair.unknown), "warning" if pair.unknown else None)] * has_unknown,
        pair.relayed,
        "-" if pair.rtt_ms is None else round_trip(pair.rtt_ms),
        "-" if pair.loss is None else Styled(_percent(pair.loss), "warning" if pair.lossy else None),
        size(pair.total_bytes),
        "-" if sent is None or received is None else f"{size(sent)} / {size(received)}",
    ]


def _percent(fraction: float) -> str:
    """Format a loss so that a small one does not look like none.

    >>> _percent(0), _percent(0.0004), _percent(0.126)
    ('0 %', '<1 %', '13 %')
    """
    return "<1 %" if 0 < fraction < 0.01 else f"{100 * fraction:.0f} %"
