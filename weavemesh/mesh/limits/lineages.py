"""Assigns each peer its lineage for `gossip.fair_share`, and limits the number of unproven address owners.

A peer's usage also counts against the peers through which it obtained its addresses. Peers whose tunnel has never
answered are placed in an additional outer group, because most Sybil hosts have no tunnel:

    (first, anne)                           anne's tunnel has answered
    (UNPROVEN, first, bert)                 bert has just joined
    (UNPROVEN, first, mallory, ghost)       ghost is a Sybil host that mallory created
    (UNPROVEN, NO_ADDRESSES)                all peers that own no addresses share this group

The group UNPROVEN has a limited number of slots. An owner without a slot is treated as if it owned no addresses: it
gets no tunnel, and its names are not stored. This module does no I/O.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Final, TypeVar, cast

from gossip import NO_ADDRESSES, UNPROVEN, UNPROVEN_MAX, FairShare, Lineage, PeerName
from ipam_crdt.shares import divide

Name = TypeVar("Name", bound=str)
LineageOf = Callable[[str], Lineage]

_NON_OWNER: Final = (UNPROVEN, NO_ADDRESSES)


class Lineages:
    """Tracks the lineage of each peer that owns addresses.

    Only a limited number of unproven peers are tracked, because they may be Sybil hosts.
    """

    def __init__(self, answered: Iterable[PeerName] = ()) -> None:
        self.placed: dict[PeerName, Lineage] = {}
        """Maps each peer that owns addresses to its lineage. If there are too many unproven peers, some of them are
        omitted. Callers must not modify the mapping.
        """
        self.answered = set(answered)
        """The proven owners, whose tunnels have answered at least once. Callers must not modify it."""
        self._stored = set(self.answered)
        """The peers that were proven in an earlier run, and have not appeared in the ring during this run."""
        self._donors: Mapping[PeerName, Lineage] = {}
        self._slots = FairShare[PeerName](limit=UNPROVEN_MAX)

    def of(self, peer: str) -> Lineage:
        """Return the peer's lineage, whose last element is normally the peer itself.

        Peers that own no addresses share one placeholder lineage, `(UNPROVEN, NO_ADDRESSES)`. So do the peers that are
        ignored because there are too many unproven peers.
        """
        return self.placed.get(PeerName(peer), _NON_OWNER)

    def group_of(self, peer: str) -> Lineage:
        """Return the lineage of `peer` without its last element, which is the peer's own name.

        Use this for shared limits that count peers, rather than something of which each peer can have many.
        """
        lineage = self.of(peer)
        return lineage if lineage is _NON_OWNER else lineage[:-1]

    def scale(self) -> float:
        """Return the factor by which shared limits are enlarged for the current size of the mesh.

        The factor starts at 1 and grows with the number of proven hosts.
        """
        return 1 + len(self.answered) / UNPROVEN_MAX

    def largest(self) -> Lineage:
        """Return the lineage through which most unproven peers got their addresses."""
        return self._slots.largest()

    def set_donors(self, donors: Mapping[PeerName, Lineage], *, own: PeerName) -> None:
        """Replace the set of peers that own addresses, and update their lineages.

        `donors` maps each of these peers to the chain of peers through which it got its addresses.
        """
        before, self._donors = self._donors, donors
        self.answered = {peer for peer in (*self.answered, *self._stored, own) if peer in donors}
        self._stored -= self.answered
        for peer in before.keys() - donors.keys():
            self.placed.pop(peer, None)
            self._slots.remove(peer)
        self._place(peer for peer, lineage in donors.items() if before.get(peer) != lineage)

    def note_answer(self, peer: PeerName) -> bool:
        """Mark `peer` as proven because its tunnel has answered. Return whether this changed its status."""
        if peer in self.answered or peer not in self._donors:
            return False
        self.answered.add(peer)
        self._place([peer])
        return True

    def _place(self, peers: Iterable[PeerName]) -> None:
        for peer in peers:
            self._put(peer)
        for peer in self._donors if len(self.placed) < len(self._donors) else ():
            if self._slots.used >= UNPROVEN_MAX:
                break
            if peer not in self.placed:
                self._put(peer)

    def _put(self, peer: PeerName) -> None:
        donors, has_answered = self._donors[peer], peer in self.answered
        self.placed[peer] = (*donors, peer) if has_answered else (UNPROVEN, *donors, peer)
        self._slots.remove(peer)
        # A peer that did not get its addresses from another peer is exempt from the limit on unproven peers. It either
        # created the mesh or joined before hosts recorded where their addresses came from.
        for evicted in self._slots.put(peer, (UNPROVEN, *donors)) if donors and not has_answered else ():
            del self.placed[evicted]


def unrelated(peer: str) -> Lineage:
    """Return a lineage that contains only `peer`, so that shared limits count the peer separately from all others."""
    return (peer,)


def is_unproven(lineage: Lineage) -> bool:
    """Return whether `lineage` belongs to a peer whose tunnel has never answered, in this run or an earlier run."""
    return lineage[:1] == (UNPROVEN,)


def shares(peers: Iterable[Name], lineage_of: LineageOf) -> dict[Name, float]:
    """Return the fraction of a resource that each peer gets if every group splits its part equally.

    A group is split among the peers and subgroups that it directly contains.

    >>> shares(["anne", "ghost1", "ghost2"], lambda peer: (peer,) if peer == "anne" else ("mallory", peer))
    {'anne': 0.5, 'ghost1': 0.25, 'ghost2': 0.25}
    """
    return cast("dict[Name, float]", divide((*lineage_of(peer), peer) for peer in peers))


def common_prefix_length(first: Lineage, second: Lineage) -> int:
    """Return the length of the common prefix of two lineages, ignoring whether the peers are proven.

    >>> common_prefix_length(("first", "mallory", "ghost"), (UNPROVEN, "first", "anne"))
    1
    """
    pairs = [*zip(first[is_unproven(first) :], second[is_unproven(second) :], strict=False)]
    return next((index for index, (ours, theirs) in enumerate(pairs) if ours != theirs), len(pairs))
