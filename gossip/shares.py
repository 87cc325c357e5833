"""Limits the resources that all other peers share on this host: CPU time, and memory for records and documents.

There is a single CPU budget for the work that peers cause, and a `MemoryLimit` each for records and for documents. The
limits are sized for UNPROVEN_MAX typical peers, and grow with each proven peer. When a limit is reached, its heaviest
consumer is penalised first (`fair_share.py`). Anti-entropy delivers the dropped data again later.

This package reads no clock, so work is measured in estimated microseconds. The estimates include the caller's
processing of a record or document. `tests/bench/flooding_member.py` measures the real CPU time.
"""

from __future__ import annotations

from collections.abc import Mapping

from gossip.events import Excess
from gossip.fair_share import NO_ADDRESSES, UNPROVEN, UNPROVEN_MAX, FairBucket, FairShare, Lineage
from gossip.link import Link, LinkTable, network_of
from gossip.record import RANK_NONE, Rank
from gossip.types import PeerName

WORK_BURST_US = 3_500_000
"""CPU time that this host may spend on gossip from other peers in one burst, in microseconds. That is enough for a
joining peer to load the records and documents of a thousand peers.
"""

WORK_US_PER_SECOND = 60_000
"""CPU time that this host may spend on gossip from other peers in the long run, in microseconds per second. It covers
one peer that publishes large documents at its full rate.
"""

PROVEN_SCALE_MAX = 5
"""Largest factor by which proven peers enlarge the CPU budget.

That budget covers 100 changed documents per second, or a thousand peers that restart together, each causing 10 ms of
work. Unproven peers cannot use the extra budget, nor can a lineage that is to blame for most of the work.
"""

PROVEN_PER_BUDGET = 50
"""Number of proven peers for which the CPU budget grows by its base size. It is complete at 200 peers."""

DOCUMENTS_PART = 0.8
"""The fraction of the budget that documents may use. Further requests for documents are postponed, so that documents
never cause other frames to be dropped.
"""

DOCUMENT_FRAMES_US = 900
"""Estimated CPU time in microseconds for the frames that announce, request and deliver one document.

A busy mesh needs about two incoming frames per document. They cost far more than FRAME_US, because each wakes the
process. `tests/bench/busy_cluster.py` counts them.
"""

FETCHED_BYTES_BURST = 5 * 1024 * 1024
FETCHED_BYTES_PER_SECOND = 400 * 1024
"""Rate limit on the documents that this host fetches from all neighbours together.

It stays below what the agent accepts on a single control link. Otherwise a neighbour would be throttled and blamed for
sending what this host has requested.
"""

FRAME_US, ENTRY_US, BYTE_US = 100, 3, 0.01
"""Estimated CPU times in microseconds, which are charged to a neighbour to limit the work that it can cause.

- FRAME_US: handling one of several frames that arrive together.
- ENTRY_US: one record or digest entry that is received, or sent in a response.
- BYTE_US: one byte of a response.
"""

SIGNED_US = 400
"""Estimated CPU time in microseconds for verifying a signature and forwarding the signed data."""

NEW_PEER_US = 500
"""Estimated CPU time in microseconds that the agent needs to set up a newly discovered peer that owns addresses."""

IGNORED_US = 10
"""Estimated CPU time in microseconds for rejecting a record. It is deducted from the share of our CPU time that the
sending neighbour may use.
"""

FORWARDED = "forwarded"
"""The first element of the lineage that is charged for the CPU time when we forward a proven peer's message. If
forwarding exhausts the CPU limit, no individual peer is blamed.
"""

SCALE_MAX = 4.0
"""Factor by which the CPU and memory limits for gossip are multiplied until we learn which peers own addresses, and
thus how large the mesh is. It allows for the largest possible mesh.
"""

EXCESS_REVIEWS, GENERAL_EXCESS_REVIEWS = 2, 10
"""Number of consecutive calls of `Shares.review` that must find the CPU budget exhausted before an `Excess` is
reported. EXCESS_REVIEWS applies if a single lineage causes most of the work, and GENERAL_EXCESS_REVIEWS otherwise. The
latter is higher because a few seconds of overload are normal when hundreds of peers start together.
"""


class Shares:
    """Limits the CPU time that other peers can make this host spend on gossip, and divides it fairly among their
    lineages.
    """

    def __init__(self, links: LinkTable) -> None:
        self._links = links
        self.owners: Mapping[PeerName, Lineage] = {}
        """Maps each peer that owns addresses to its lineage. The mapping is empty until the agent tells us which peers
        own addresses.
        """
        self.guests: dict[PeerName, PeerName] = {}
        """Maps each peer that owns no addresses to a proven neighbour of that peer, if it has one. Shared limits count
        the peers with the same proven neighbour together.
        """
        self.scale = SCALE_MAX
        """The factor by which all shared limits are multiplied. It grows with the number of proven peers."""
        self._work = FairBucket(burst=WORK_BURST_US, per_second=WORK_US_PER_SECOND)
        self._document_work = FairBucket(
            burst=DOCUMENTS_PART * WORK_BURST_US, per_second=DOCUMENTS_PART * WORK_US_PER_SECOND
        )
        self._document_bytes = FairBucket(burst=FETCHED_BYTES_BURST, per_second=FETCHED_BYTES_PER_SECOND)
        self._proven_scale = SCALE_MAX
        self._heavy: Lineage = ()
        """The lineage that has recently used most of our CPU time for gossip, or an empty lineage if none is to blame.
        It is denied the extra CPU time that proven peers otherwise get.
        """
        self._is_refusing = False
        self._refusing_reviews = 0
        self._postponed_by: FairBucket | None = None
        """The limit for which a document was last postponed, or None if none was since the last `review`."""
        self._postponing_reviews = 0
        self._rate_limited: dict[PeerName, int] = {}
        """Maps each peer that recently exceeded its own rate limit to the number of the period in which it did so. Each
        call of `review` starts a new period.
        """
        self._reviews = 0
        self._excess: dict[str, Lineage] = {}

    def name_owners(self, owners: Mapping[PeerName, Lineage]) -> list[PeerName]:
        """Set the peers that own addresses, with their lineages, and rescale the CPU and memory limits to the number of
        proven peers. Return the peers whose lineage has changed.
        """
        if owners == self.owners:
            return []
        before, self.owners = self.owners, owners
        proven = sum(lineage[0] != UNPROVEN for lineage in owners.values())
        self.scale = 1 + proven / UNPROVEN_MAX if owners else SCALE_MAX
        self._proven_scale = min(1 + proven / PROVEN_PER_BUDGET, PROVEN_SCALE_MAX)
        gone = [peer for peer in before if peer not in owners]
        return gone + [peer for peer, lineage in owners.items() if before.get(peer) != lineage]

    def of(self, peer: PeerName) -> Lineage:
        """Return the lineage under which shared limits count `peer`.

        A peer that owns no addresses has no real lineage, so it is given an artificial one. Our own neighbours are
        grouped by IP address. Any other such peer is grouped under a proven peer to which it is linked.
        """
        if (lineage := self.owners.get(peer)) is not None:
            return lineage
        if (link := self._links.current(peer)) is not None:
            return self.of_link(link)
        return (UNPROVEN, NO_ADDRESSES, self.guests.get(peer, ""))

    def of_link(self, link: Link) -> Lineage:
        """Return the lineage to charge for the CPU time that we spend on frames from `link`."""
        return self.owners.get(link.peer) or (UNPROVEN, NO_ADDRESSES, network_of(link.address), link.peer)

    def is_unproven(self, peer: PeerName) -> bool:
        """Return whether `peer` is unproven, and so may be a Sybil peer. Return False until we have learned which peers
        own addresses.
        """
        lineage = self.owners.get(peer)
        return bool(self.owners) and (lineage is None or lineage[0] == UNPROVEN)

    def has_budget(self, user: Lineage, now: float, *, work_us: float = 0) -> bool:
        """Return whether the limit on CPU time for gossip lets us spend `work_us` microseconds on a peer now. `user` is
        that peer's lineage.
        """
        has_budget = self._work.ready_at(user, now, count=self._tokens(user, work_us)) <= now
        self._is_refusing |= not has_budget
        return has_budget

    def spend(self, user: Lineage, now: float, *, work_us: float) -> None:
        """Deduct `work_us` microseconds from the CPU budget of the lineage `user`, even if the budget is used up."""
        self._work.spend(user, now, count=self._tokens(user, work_us))

    def take(self, user: Lineage, now: float, *, work_us: float) -> bool:
        """Charge a peer for `work_us` microseconds of our CPU time and return True, or return False if it has used up
        its share for now. `user` is that peer's lineage.
        """
        if has_budget := self.has_budget(user, now, work_us=work_us):
            self.spend(user, now, work_us=work_us)
        return has_budget

    def has_budget_for_document(self, user: Lineage, now: float, *, work_us: float, count: int = 1) -> bool:
        """Return whether we can afford the CPU time to fetch and process `count` documents, which take `work_us`
        microseconds in total. `user` is the lineage to be charged.
        """
        tokens = self._tokens(user, work_us + count * DOCUMENT_FRAMES_US)
        for limit, needed in ((self._document_work, tokens), (self._document_bytes, 0)):
            if limit.ready_at(user, now, count=needed) > now:
                self._is_refusing |= self._is_heavy(user)
                self._postponed_by = limit
                return False
        return self.has_budget(user, now, work_us=work_us)

    def count_document(self, user: Lineage, now: float, *, work_us: float, size_bytes: int = 0) -> None:
        """Count an accepted document against the separate limits on the CPU time and the bytes of documents. `user` is
        the lineage of the document's origin.

        The caller must already have counted `work_us` against the overall CPU limit for gossip.
        """
        self._document_work.spend(user, now, count=self._tokens(user, work_us + DOCUMENT_FRAMES_US))
        self._document_bytes.spend(user, now, count=size_bytes)

    @property
    def is_overloaded(self) -> bool:
        """Whether the CPU budget is exhausted by the mesh as a whole rather than by a single lineage.

        Incoming records are then being dropped, so many stored records are stale.
        """
        return self._refusing_reviews > 0 and not self._heavy

    def note_rate_limited(self, peer: PeerName) -> None:
        """Record that `peer` exceeded its own rate limit.

        If the peer also did so in the previous period, the agent is notified. Each call of `review` starts a new
        period.
        """
        if self._rate_limited.get(peer) == self._reviews - 1:
            self.note_excess(self.of(peer), "changes")
        self._rate_limited[peer] = self._reviews

    def note_excess(self, largest: Lineage, what: str) -> None:
        """Record that the shared limit on the resource `what` was exceeded, so that the next `review` reports it.
        `largest` is the lineage that is to blame, or empty if the mesh as a whole is.
        """
        self._excess[what] = largest

    def review(self) -> list[Excess]:
        """Return the CPU, memory and rate limits that were exceeded since the last call, each with the lineage that
        is to blame.

        Call this every few seconds.
        """
        self._refusing_reviews = self._refusing_reviews + 1 if self._is_refusing else 0
        largest = self._work.culprit(self.owners.values())
        self._heavy = largest if len(largest) > 1 + (UNPROVEN in largest or FORWARDED in largest) else ()
        if self._refusing_reviews >= (EXCESS_REVIEWS if self._heavy else GENERAL_EXCESS_REVIEWS):
            self.note_excess(() if FORWARDED in largest else largest, "messages")
        self._postponing_reviews = self._postponing_reviews + 1 if self._postponed_by else 0
        if self._postponed_by and self._postponing_reviews >= GENERAL_EXCESS_REVIEWS:
            self.note_excess(self._postponed_by.culprit(self.owners.values()), "changes of names")
        self._rate_limited = {peer: review for peer, review in self._rate_limited.items() if review == self._reviews}
        self._is_refusing = False
        self._postponed_by = None
        self._reviews += 1
        excess, self._excess = self._excess, {}
        return [Excess(largest, what) for what, largest in excess.items()]

    def _is_heavy(self, user: Lineage) -> bool:
        return bool(self._heavy) and user[: len(self._heavy)] == self._heavy

    def _tokens(self, user: Lineage, work_us: float) -> float:
        return work_us / (self.scale if UNPROVEN in user[:1] or self._is_heavy(user) else self._proven_scale)


class MemoryLimit:
    """A memory limit that all peers share for one kind of item: either their records or their documents.

    Evicted items are remembered, so that they are not fetched again while memory is full.
    """

    def __init__(self, shares: Shares, *, what: str, usual_bytes: int) -> None:
        """Create a memory limit that is large enough to store one record or document of `usual_bytes` for every peer.

        `what` is the plural noun that describes the stored data to users if the limit is exceeded.
        """
        self._shares, self._what, self._usual_bytes = shares, what, usual_bytes
        self._capacity = FairShare[PeerName](limit=0)
        self._items: dict[PeerName, tuple[Rank, int]] = {}
        self.refused: dict[PeerName, tuple[Rank, int]] = {}
        """Maps a peer to the rank and size of its record or document, if that was rejected or evicted for lack of
        memory. Only peers that own addresses are tracked.
        """

    def put(self, origin: PeerName, rank: Rank, weight: int) -> list[PeerName]:
        """Reserve `weight` bytes for the record or document of `origin`, replacing its earlier reservation. Return the
        peers whose data was evicted to stay within the memory limit, which may include `origin`.
        """
        self._capacity.limit = self._limit()
        self.refused.pop(origin, None)
        self._items[origin] = rank, weight
        lineage = self._shares.of(origin)
        evicted = self._capacity.put(origin, lineage[:-1] if lineage[-1] == origin else lineage, weight)
        for peer in evicted:
            self.refuse(peer)
        if evicted:
            self.note_excess()
        return evicted

    def regroup(self, peers: list[PeerName]) -> list[PeerName]:
        """Count the stored records or documents of `peers` under their new lineages. Return the peers whose data was
        evicted to stay within the memory limit.
        """
        evicted: list[PeerName] = []
        for peer in peers:
            self.refused.pop(peer, None)
            if peer in self._items:
                evicted += self.put(peer, *self._items[peer])
        return evicted

    def refuse(self, origin: PeerName) -> None:
        """Evict the record or document of `origin`. Remember its rank, so that the same version is not fetched again
        while memory is full.
        """
        if origin in self._shares.owners:
            self.refused[origin] = self._items[origin]
        self.remove(origin)

    def remove(self, origin: PeerName) -> None:
        """Release the memory that is reserved for the record or document of `origin`, if any."""
        self._capacity.remove(origin)
        self._items.pop(origin, None)

    def refused_rank(self, origin: PeerName) -> Rank:
        """If the record or document of `origin` was rejected or evicted for lack of memory, return its rank.

        Return RANK_NONE if it was not, or if it would fit now.
        """
        if origin not in self.refused:
            return RANK_NONE
        rank, weight = self.refused[origin]
        return rank if self._capacity.used + weight > self._limit() else RANK_NONE

    @property
    def is_scarce(self) -> bool:
        """Whether the stored records or documents use more than half of the memory allowed for them, or one of them was
        rejected or evicted to save memory.
        """
        return 2 * self._capacity.used > self._limit() or bool(self.refused)

    def note_excess(self) -> None:
        """Arrange to notify the agent that the stored records or documents exceeded their memory limit, naming the
        lineage that is to blame.
        """
        self._shares.note_excess(self._capacity.culprit(self._shares.owners.values()), self._what)

    def _limit(self) -> int:
        return int(UNPROVEN_MAX * self._usual_bytes * self._shares.scale)
