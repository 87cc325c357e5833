"""What all peers share of this peer: processor time, and memory for their records and documents.

There is one limit for the work that peers cause, and one `Room` each for records and documents. They are sized for
UNPROVEN_MAX usual peers, and grow with each peer that has shown that it exists. If one is full, the largest user loses
(`fair_share.py`). What was refused comes again later, because state hashes repair it.

This package reads no clock. So work is counted in estimated microseconds, which include what the caller does with a
record or a document. `tests/bench/flooding_member.py` shows the real time.
"""

from __future__ import annotations

from collections.abc import Mapping

from gossip.events import Excess
from gossip.fair_share import NO_ADDRESSES, UNPROVEN, UNPROVEN_MAX, FairBucket, FairShare, Lineage
from gossip.link import Link, LinkTable, network_of
from gossip.record import RANK_NONE, Rank
from gossip.types import PeerName

WORK_BURST_US = 3_500_000
"""At once: a new peer takes the records and documents of a thousand others."""

WORK_US_PER_SECOND = 20_000
"""After the burst."""

PROVEN_GROWTH = 4
"""For proven peers, the limit for work grows so many times as fast with their number, unless one member causes most of
the work. If a thousand peers restart together, each of them causes 10 ms.
"""

DOCUMENTS_PART, DOCUMENT_FRAMES = 0.8, 14
"""Documents may use this part of the limit, each with the frames that announce and bring it. Beyond that they wait, and
no frame is lost because of them.
"""

FRAME_US, ENTRY_US, BYTE_US = 60, 3, 0.01
"""To handle a frame; for each rank or record in it or in its answer; for each byte of the answer."""

SIGNED_US = 400
"""To check a signature, and to pass on what was signed."""

NEW_PEER_US = 500
"""To set up all that the caller needs for a new owner of addresses."""

IGNORED_US = 10
"""To find out that a record is not wanted. It counts for the link that has brought it."""

FORWARDED = "forwarded"
"""The outermost group of unicasts of proven peers that are only passed on. No peer is reported for them."""

SCALE_MAX = 4.0
"""Until the owners are known, the limits are those of the largest mesh."""

EXCESS_REVIEWS, GENERAL_EXCESS_REVIEWS = 2, 10
"""A peer is reported if its work was refused before so many reviews in a row. It takes longer if all peers together are
too much, as they are for some seconds when hundreds start at once.
"""


class Shares:
    """The lineages of all peers, and the limit for their work."""

    def __init__(self, links: LinkTable) -> None:
        self._links = links
        self.owners: Mapping[PeerName, Lineage] = {}
        """Empty until they are known."""
        self.guests: dict[PeerName, PeerName] = {}
        """Peers without addresses that a proven owner names as its neighbours, with that owner."""
        self.scale = SCALE_MAX
        """The factor for all limits."""
        self._work = FairBucket(burst=WORK_BURST_US, per_second=WORK_US_PER_SECOND)
        self._document_work = FairBucket(
            burst=DOCUMENTS_PART * WORK_BURST_US, per_second=DOCUMENTS_PART * WORK_US_PER_SECOND
        )
        self._proven_scale = SCALE_MAX
        self._heavy: Lineage = ()
        """The member that has caused most of the work, with its group; empty if there is none."""
        self._is_refusing = False
        self._refusing_reviews = 0
        self._hurried: dict[PeerName, int] = {}
        """The peers that are beyond a limit of their own, and at which review they were last."""
        self._reviews = 0
        self._excess: dict[str, Lineage] = {}

    def name_owners(self, owners: Mapping[PeerName, Lineage]) -> list[PeerName]:
        """Set the owners of addresses. Return the peers whose lineage has changed."""
        if owners == self.owners:
            return []
        before, self.owners = self.owners, owners
        proven = sum(lineage[0] != UNPROVEN for lineage in owners.values())
        self.scale = 1 + proven / UNPROVEN_MAX if owners else SCALE_MAX
        self._proven_scale = 1 + PROVEN_GROWTH * proven / UNPROVEN_MAX
        gone = [peer for peer in before if peer not in owners]
        return gone + [peer for peer, lineage in owners.items() if before.get(peer) != lineage]

    def of(self, peer: PeerName) -> Lineage:
        """Return the lineage of any peer. One without addresses counts with its network, or with its neighbour."""
        if (lineage := self.owners.get(peer)) is not None:
            return lineage
        if (link := self._links.current(peer)) is not None:
            return self.of_link(link)
        return (UNPROVEN, NO_ADDRESSES, self.guests.get(peer, ""))

    def of_link(self, link: Link) -> Lineage:
        """Return the lineage of the other end of a link."""
        return self.owners.get(link.peer) or (UNPROVEN, NO_ADDRESSES, network_of(link.address), link.peer)

    def is_unproven(self, peer: PeerName) -> bool:
        """Return whether `peer` may be invented. No peer is before the owners are known."""
        lineage = self.owners.get(peer)
        return bool(self.owners) and (lineage is None or lineage[0] == UNPROVEN)

    def has_time(self, user: Lineage, now: float, *, work_us: float = 0) -> bool:
        """Return whether this user may cause so much work now."""
        has_time = self._work.ready_at(user, now, count=self._tokens(user, work_us)) <= now
        self._is_refusing |= not has_time
        return has_time

    def spend(self, user: Lineage, now: float, *, work_us: float) -> None:
        """Count work that was done for this user."""
        self._work.spend(user, now, count=self._tokens(user, work_us))

    def take(self, user: Lineage, now: float, *, work_us: float) -> bool:
        """Count this work and return True, if this user may cause it now."""
        if has_time := self.has_time(user, now, work_us=work_us):
            self.spend(user, now, work_us=work_us)
        return has_time

    def has_time_for_document(self, user: Lineage, now: float, *, work_us: float, count: int = 1) -> bool:
        """Return whether so many documents of this user may be requested now. `work_us` is that for all of them."""
        tokens = self._tokens(user, work_us + count * DOCUMENT_FRAMES * FRAME_US)
        if self._document_work.ready_at(user, now, count=tokens) > now:
            self._is_refusing |= self._is_heavy(user)
            return False
        return self.has_time(user, now, work_us=work_us)

    def count_document(self, user: Lineage, now: float, *, work_us: float) -> None:
        """A document was accepted. Its work is already counted in the limit for all work."""
        self._document_work.spend(user, now, count=self._tokens(user, work_us + DOCUMENT_FRAMES * FRAME_US))

    @property
    def is_overloaded(self) -> bool:
        """Whether work is refused although no member causes most of it. Then many records here are out of date."""
        return self._refusing_reviews > 0 and not self._heavy

    def note_hurried(self, peer: PeerName) -> None:
        """A peer publishes more often than a single peer may."""
        if self._hurried.get(peer) == self._reviews - 1:
            self.note_excess(self.of(peer), "changes")
        self._hurried[peer] = self._reviews

    def note_excess(self, largest: Lineage, what: str) -> None:
        """A limit has refused something."""
        self._excess[what] = largest

    def review(self) -> list[Excess]:
        """Return who has sent too much since the last call. Call it every few seconds."""
        self._refusing_reviews = self._refusing_reviews + 1 if self._is_refusing else 0
        largest = self._work.largest()
        self._heavy = largest if len(largest) > 1 + (UNPROVEN in largest or FORWARDED in largest) else ()
        if self._refusing_reviews >= (EXCESS_REVIEWS if self._heavy else GENERAL_EXCESS_REVIEWS):
            self.note_excess(() if FORWARDED in largest else largest, "messages")
        self._hurried = {peer: review for peer, review in self._hurried.items() if review == self._reviews}
        self._is_refusing, self._reviews = False, self._reviews + 1
        excess, self._excess = self._excess, {}
        return [Excess(largest, what) for what, largest in excess.items()]

    def _is_heavy(self, user: Lineage) -> bool:
        return bool(self._heavy) and user[: len(self._heavy)] == self._heavy

    def _tokens(self, user: Lineage, work_us: float) -> float:
        return work_us / (self.scale if UNPROVEN in user[:1] or self._is_heavy(user) else self._proven_scale)


class Room:
    """Memory for one thing of each peer: its record, or its document. It remembers what it has refused."""

    def __init__(self, shares: Shares, *, what: str, usual_bytes: int) -> None:
        """`what` names the things for people. A mesh in which each has `usual_bytes` meets no limit."""
        self._shares, self._what, self._usual_bytes = shares, what, usual_bytes
        self._room = FairShare[PeerName](limit=0)
        self._things: dict[PeerName, tuple[Rank, int]] = {}
        self.refused: dict[PeerName, tuple[Rank, int]] = {}
        """The rank and the weight of what had no room, by its origin. Only for owners of addresses."""

    def put(self, origin: PeerName, rank: Rank, weight: int) -> list[PeerName]:
        """Add or replace the thing of `origin`. Return the peers that lose theirs; `origin` may be among them."""
        self._room.limit = self._limit()
        self.refused.pop(origin, None)
        self._things[origin] = rank, weight
        lineage = self._shares.of(origin)
        lost = self._room.put(origin, lineage[:-1] if lineage[-1] == origin else lineage, weight)
        for peer in lost:
            self.refuse(peer)
        if lost:
            self.note_excess()
        return lost

    def regroup(self, peers: list[PeerName]) -> list[PeerName]:
        """These peers have another lineage now. Return the peers that lose their things."""
        lost: list[PeerName] = []
        for peer in peers:
            self.refused.pop(peer, None)
            if peer in self._things:
                lost += self.put(peer, *self._things[peer])
        return lost

    def refuse(self, origin: PeerName) -> None:
        """Remove the thing of `origin`, and remember it as refused."""
        if origin in self._shares.owners:
            self.refused[origin] = self._things[origin]
        self.remove(origin)

    def remove(self, origin: PeerName) -> None:
        """Remove the thing of `origin`, if there is one."""
        self._room.remove(origin)
        self._things.pop(origin, None)

    def refused_rank(self, origin: PeerName) -> Rank:
        """Return the rank of the refused thing of `origin`; RANK_NONE if there is none, or if it would fit now."""
        if origin not in self.refused:
            return RANK_NONE
        rank, weight = self.refused[origin]
        return rank if self._room.used + weight > self._limit() else RANK_NONE

    @property
    def is_short(self) -> bool:
        """Whether more than half of it is used, or something was refused."""
        return 2 * self._room.used > self._limit() or bool(self.refused)

    def note_excess(self) -> None:
        """Report the largest user."""
        self._shares.note_excess(self._room.largest(), self._what)

    def _limit(self) -> int:
        return int(UNPROVEN_MAX * self._usual_bytes * self._shares.scale)
