"""The share of each peer in what all peers use together. Where a limit is reached, the smallest share loses first.

A name costs nothing, so peers count in nested groups: each owner with its donors (`ring.py`). A group divides its share
equally among its members and its inner groups. So a member with a thousand invented peers has as much as one with none.
The outermost groups are the peers that have shown that they exist, and all others.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from typing import TypeVar

from ipam_crdt.ring import Donors
from ipam_crdt.state import AllocatorState
from ipam_crdt.types import Owner

Name = TypeVar("Name", bound=str)

_PROVEN, _UNPROVEN = Owner("+"), Owner("-")


class Shares:
    """The shares, computed when one is needed. They lag behind the ring until `expire` is called."""

    def __init__(self, state: AllocatorState) -> None:
        self._state = state
        self._shares: dict[Owner, float] | None = None
        self._basis: tuple[object, object] = (None, None)

    def of(self, peer: Owner) -> float:
        """Return the share of a peer, from 0 to 1. It is 0 for a peer that owns nothing and is not proven."""
        if self._shares is None:
            self._basis = donors, proven = self._present()
            self._shares = divide(
                (_PROVEN if self._state.is_proven(peer) else _UNPROVEN, *donors.get(peer, ()), peer)
                for peer in (*donors, *sorted((proven or frozenset()).difference(donors)))
            )
        return self._shares.get(peer, 0.0)

    def largest_first(self, peers: Iterable[Owner]) -> list[Owner]:
        """Return the peers in the order of their shares."""
        peers = [*peers]
        return sorted(peers, key=self.of, reverse=True) if len(peers) > 1 else peers

    def expire(self) -> None:
        """Use the present ring from now on."""
        if self._shares is not None and self._basis != self._present():
            self._shares = None

    def _present(self) -> tuple[Mapping[Owner, Donors], frozenset[Owner] | None]:
        ring = self._state.ring
        return {} if ring is None else ring.donors_by_owner(), self._state.proven


def divide(paths: Iterable[tuple[Name, ...]]) -> dict[Name, float]:
    """Return the share of each peer. A path names the groups of a peer from the outside in, and then the peer.

    >>> divide([("anne",), ("mallory", "ghost1"), ("mallory", "ghost2")])
    {'anne': 0.5, 'ghost1': 0.25, 'ghost2': 0.25}
    """
    peers = dict.fromkeys(paths)
    groups = {group[:length] for group in {path[:-1] for path in peers} for length in range(len(group) + 1)}
    members = Counter(path[:-1] for path in (*peers, *groups) if path)
    member_share: dict[tuple[Name, ...], float] = {(): 1 / max(1, members[()])}
    for group in sorted(groups - {()}, key=len):
        member_share[group] = member_share[group[:-1]] / members[group]
    return {path[-1]: member_share[path[:-1]] for path in peers}
