"""Tracks the documents that neighbours have announced, and decides when to request each from which neighbour.

Any neighbour can announce documents that it never sends. A document is therefore requested from the most reliable
neighbour that has it, and announcements about peers without addresses are limited per link.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Container, Iterable
from math import inf

from msgspec import Struct, field

from gossip.link import Link, LinkTable
from gossip.record import RANK_NONE, Rank
from gossip.shares import Shares
from gossip.types import LinkId, PeerName
from gossip.wire import RECORDS_MAX

REQUEST_INTERVAL_S = 0.1
"""Minimum interval between two batches of document requests. The first request after a pause is sent at once.

In a busy mesh, this interval sets the pace of all that follows: the documents of a batch arrive together, are applied
together, and are announced in one frame per link. Each hop delays a change by half the interval on average.
"""

REVIEW_S_PER_DOCUMENT = 0.001
"""Delay per missing document between two passes that retry the requests for all missing documents. Between passes, only
newly announced documents are requested.
"""

REQUEST_TIMEOUT_S = 1.0
"""Time after which an unanswered document request is retried, with another neighbour if possible."""

TIMEOUT_FACTOR_MAX = 16
"""Maximum factor by which the request timeout grows. The timeout doubles each time the same neighbour is asked again,
because a busy neighbour responds late and repeated requests would only add to its load.
"""

REQUESTS_MAX = 64
"""Maximum number of outstanding document requests per neighbour, so that the responses do not delay heartbeats.
Documents of unproven peers have a separate limit of the same size.
"""

WANTED_S = 30.0
"""Time after which we stop trying to fetch a document, counted from its last announcement."""

UNRELIABLE_S = 30.0
"""How long we prefer to fetch documents from other neighbours after a neighbour has failed to answer a request. A
neighbour is not penalised if the document belongs to an unproven peer.
"""

SOURCES_MAX = 4
"""Maximum number of neighbours that are remembered as sources of a document. The most reliable are kept."""

EARLY_MAX = 256
"""Maximum number of announced documents that are remembered per link while their origins are not known to own
addresses. Anti-entropy later recovers any announcements that were dropped.
"""


class Wanted(Struct):
    """A document that neighbours have announced and that we have yet to fetch."""

    heard_at: float
    work_us: float
    """Estimated CPU time for processing the document, in microseconds."""
    ranks: dict[LinkId, Rank] = field(default_factory=dict)
    """Maps each link on which the document was announced to the announced rank. We request the document from the most
    reliable neighbour, and break ties in favour of the last entry.
    """
    requested_from: LinkId | None = None
    timeout_factors: dict[LinkId, int] = field(default_factory=dict)
    """Maps each link on which we have already requested the document to the factor by which the timeout of the next
    request on that link is multiplied.
    """

    def ask(self, source: LinkId) -> int:
        """Record that the document is being requested on the link `source`. Return the factor by which to multiply the
        timeout of this request.
        """
        factor = self.timeout_factors.get(source, 1)
        self.timeout_factors = {link: known for link, known in self.timeout_factors.items() if link in self.ranks}
        self.requested_from, self.timeout_factors[source] = source, min(2 * factor, TIMEOUT_FACTOR_MAX)
        return factor


class WantedDocuments:
    """Tracks the documents that neighbours have announced and that we have yet to fetch, at most one per peer."""

    def __init__(self, links: LinkTable, shares: Shares, *, ready_at: Callable[[PeerName, float], float]) -> None:
        """Start with no documents to fetch.

        `links` holds the neighbours that can be asked, and `shares` limits the CPU time spent on documents. `ready_at`
        returns the earliest time at which a peer's document may be requested.
        """
        self._links, self._shares, self._ready_at = links, shares, ready_at
        self._wanted: dict[PeerName, Wanted] = {}
        self._new: dict[PeerName, None] = {}
        self._requested: dict[PeerName, float] = {}
        """Maps the origin of each document that we have requested to the time at which the request times out."""
        self._review_at = inf
        self._hit_request_limit = False
        """True if we held back some document requests because the neighbour to be asked already had the maximum number
        of unanswered requests.
        """
        self._no_batch_before = -inf

    @property
    def is_empty(self) -> bool:
        """Whether no announced document remains to be fetched."""
        return not self._wanted

    def announced(self, link: Link, origin: PeerName, rank: Rank, now: float, *, work_us: float) -> None:
        """Record that the neighbour on `link` has a document that we lack."""
        if origin not in self._shares.owners:
            link.early_documents[origin] = rank
            if len(link.early_documents) > (EARLY_MAX if self._shares.owners else RECORDS_MAX):
                link.early_documents = dict([*link.early_documents.items()][-EARLY_MAX // 2 :])
            return
        wanted = self._wanted.get(origin)
        if wanted is None:
            wanted = self._wanted[origin] = Wanted(now, work_us)
        wanted.heard_at = now
        if rank > wanted.ranks.get(link.ident, RANK_NONE) and self._is_better(link, origin, wanted, now):
            self._requested.pop(origin, None)
            self._new[origin] = None
        wanted.ranks[link.ident] = rank
        if len(wanted.ranks) > SOURCES_MAX:
            del wanted.ranks[min(wanted.ranks, key=lambda ident: self._reliability(self._links.get(ident), now))]

    def requested(self, origin: PeerName) -> Wanted | None:
        """Return the fetch state of the document of `origin`, or None if it has not been requested."""
        wanted = self._wanted.get(origin)
        return None if wanted is None or wanted.requested_from is None else wanted

    def received(self, origin: PeerName, rank: Rank) -> None:
        """Record that a requested document has arrived. If a neighbour has announced an even newer version, fetch that
        one next.
        """
        self._requested.pop(origin, None)
        wanted = self._wanted[origin]
        wanted.timeout_factors.clear()
        wanted.ranks = {ident: newer for ident, newer in wanted.ranks.items() if newer > rank}
        if wanted.ranks:
            self._new[origin] = None
        else:
            del self._wanted[origin]
        if not self._requested and self._hit_request_limit:
            self._review_at = -inf

    def postpone(self, origin: PeerName, *, work_us: float) -> None:
        """Arrange to request a document again later. We dropped it because its origin had used up its share of our CPU
        time.
        """
        self._requested.pop(origin, None)
        self._wanted[origin].work_us = work_us
        self._wanted[origin].timeout_factors.clear()

    def deadline(self) -> float:
        """Return when documents should next be requested from neighbours, or infinity if none are missing."""
        return max(self._no_batch_before, -inf if self._new else self._review_at)

    def take_requests(self, now: float, *, slowdown_s: float = 0.0) -> dict[LinkId, list[PeerName]]:
        """Return the document requests to send now, as a mapping from each link to the origins of the documents to
        request on it.

        A busy host waits an extra `slowdown_s` before it sends further requests.
        """
        if now < self.deadline():
            return {}
        self._no_batch_before = now + REQUEST_INTERVAL_S + slowdown_s
        new, self._new = self._new, {}
        is_review = now >= self._review_at
        if is_review:
            self._review_at, self._hit_request_limit = inf, False
            self._expire(now)
        requests = self._request([*self._wanted] if is_review else new, now, slowdown_s)
        if self._wanted:
            self._review_at = min(self._review_at, now + len(self._wanted) * REVIEW_S_PER_DOCUMENT)
        return requests

    def _expire(self, now: float) -> None:
        for origin in [origin for origin, at in self._requested.items() if now >= at]:
            del self._requested[origin]
            # A timeout marks the neighbour as unreliable, unless the document's origin is unproven. The neighbour may
            # simply have evicted such a document.
            ident = None if self._shares.is_unproven(origin) else self._wanted[origin].requested_from
            if ident is not None and (link := self._links.get(ident)) is not None:
                link.request_timed_out_at = now
        self._wanted = {
            origin: wanted
            for origin, wanted in self._wanted.items()
            if origin in self._requested or (now < wanted.heard_at + WANTED_S and origin in self._shares.owners)
        }

    def _request(self, origins: Iterable[PeerName], now: float, slowdown_s: float) -> dict[LinkId, list[PeerName]]:
        """Choose a neighbour to ask for the document of each peer in `origins`. Postpone a request if processing the
        document would exceed our limit on CPU time.
        """
        counts, work_us = Counter[tuple[LinkId | None, bool]](), Counter[tuple[LinkId | None, bool]]()
        for origin in self._requested:
            queue = self._wanted[origin].requested_from, self._shares.is_unproven(origin)
            counts[queue] += 1
            work_us[queue] += int(self._wanted[origin].work_us)
        requests: dict[LinkId, list[PeerName]] = {}
        for origin in origins:
            wanted, lineage = self._wanted.get(origin), self._shares.of(origin)
            if wanted is None or origin in self._requested:
                continue
            source = self._source(wanted, now, asked=requests)
            if source is None or self._ready_at(origin, now) > now:
                continue
            queue = source, self._shares.is_unproven(origin)
            needed_us, count = wanted.work_us, 1
            if self._shares.is_unproven(origin):
                needed_us, count = needed_us + work_us[queue], count + counts[queue]
            if counts[queue] >= REQUESTS_MAX:
                self._hit_request_limit = True
            elif self._shares.has_budget_for_document(lineage, now, work_us=needed_us, count=count):
                counts[queue] += 1
                work_us[queue] += int(wanted.work_us)
                self._requested[origin] = now + wanted.ask(source) * (REQUEST_TIMEOUT_S + 2 * slowdown_s)
                # The links that offer this document are tried from last to first. Move the link that we just asked to
                # the front, so that a retry prefers the other links.
                wanted.ranks = {source: wanted.ranks[source], **wanted.ranks}
                requests.setdefault(source, []).append(origin)
        return requests

    def _source(self, wanted: Wanted, now: float, *, asked: Container[LinkId]) -> LinkId | None:
        """Choose the link on which to request a document. `asked` holds the links that this batch already uses."""
        links = [link for ident in reversed(wanted.ranks) if (link := self._links.get(ident)) and not link.is_blocked]
        if wanted.requested_from is None:
            # Each further link costs both ends a request and a response. A retry still goes to another link.
            links.sort(key=lambda link: link.ident not in asked)
        if len(links) > 1:
            return max(links, key=lambda link: self._reliability(link, now)).ident
        return links[0].ident if links else None

    def _is_better(self, link: Link, origin: PeerName, wanted: Wanted, now: float) -> bool:
        """Return whether to request the document of `origin` from the neighbour on `link` now. If the document has
        already been requested, this neighbour must be more reliable than the one that was asked.
        """
        if origin not in self._requested or wanted.requested_from is None:
            return True
        return self._reliability(link, now) > self._reliability(self._links.get(wanted.requested_from), now)

    def _reliability(self, link: Link | None, now: float) -> int:
        if link is None:
            return -1
        return 2 * (now >= link.request_timed_out_at + UNRELIABLE_S) + (not self._shares.is_unproven(link.peer))
