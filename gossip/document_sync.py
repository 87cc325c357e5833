"""Replicates the newest document of each peer to all other peers. Only peers that own addresses have a document.

Documents are larger than records and change more often, so a peer does not push a new document to all its neighbours.
The peer only announces the document's rank (its version), and each neighbour requests the document from the first peer
that announces it:

    DocumentDigest (new ranks) ->
                               <- DocumentRequest
    Documents ->

If 300 peers together publish ten 700-byte documents per second, each peer sends 19 KiB/s, compared with 57 KiB/s if
documents were pushed.

Missed updates are repaired by anti-entropy, as for records (`record_sync.py`):

    StateHash ->                                (the hash of the documents differs)
              <- DocumentDigest                 (all ranks)
    DocumentRequest (what we lack), DocumentDigest (what the neighbour lacks) ->

A joining peer may announce its document before we know that the peer owns addresses. We remember the announcement, and
request the document once the peer is known to be an owner.

`wanted_documents.py` decides when to ask which neighbour. All documents share a single memory limit (`shares.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import assert_never

from msgspec import Struct

from gossip import wire
from gossip.context import Context
from gossip.document import DOCUMENT_BYTES_MAX, Document, is_authentic, write_document
from gossip.errors import LocalMisuse, RemoteViolation
from gossip.events import DocumentChanged
from gossip.link import Link
from gossip.own_record import OVERTAKEN_INTERVAL_S
from gossip.record import RANK_NONE, Rank
from gossip.record_store import FINGERPRINT_BYTES, rank_hash
from gossip.record_sync import FORGED_MAX, FORWARD_DELAY_S, FRESH_S, PENDING_MAX, RECORDS_FRAME_BYTES
from gossip.shares import BYTE_US, ENTRY_US, SIGNED_US, MemoryLimit
from gossip.token_bucket import TokenBucket
from gossip.types import LinkId, PeerName
from gossip.wanted_documents import WantedDocuments

WRITE_INTERVAL_S = 0.05
"""Minimum interval between publishing two versions of our document, so that pods that start together are published in a
single version.
"""

WRITE_BYTES_BURST = 1024 * 1024
"""Burst size of the rate limit on publishing our document, in bytes. A version is measured by its estimated memory use.
A version with 250 containers that have four unique labels each counts as 60 KiB.
"""

WRITE_BYTES_PER_SECOND = 256 * 1024
"""Sustained rate at which we may publish versions of our document, in bytes per second. It is limited because every
peer must receive each version. A host with those 250 containers can publish two starts and two stops per second.
"""

ACCEPT_FACTOR = 2
"""Factor by which the rate limit on accepting a peer's documents exceeds the limit on writing them. The margin is
needed because documents that were delayed in transit arrive in a burst.
"""

DOCUMENT_OVERHEAD_BYTES = 512
"""Number of bytes that rate limits add to the size of each document, to account for verifying its signature."""

USUAL_BYTES = 5 * 1024
"""Memory that a typical document uses, measured for a host with 110 pods. The memory limit for all documents is a
multiple of this size.
"""

WEIGHT_US = 0.15
"""Estimated CPU time for processing a document, in microseconds per byte of memory that the document uses."""

ABSENT_S = 30.0
"""How long an unproven peer must be unreachable before its document is evicted, when memory for storing documents runs
low.
"""

DIGEST_INTERVAL_S = 10.0
"""Minimum interval between digests (lists of the ranks of all our documents) while new documents keep arriving.

While updates are in flight, two neighbours rarely hold the same documents, so almost every comparison would trigger a
digest. In a mesh of a thousand peers, each digest takes 40 KiB.
"""


class StoredDocument(Struct):
    """A stored document with its cached rank, hash and estimated memory use."""

    document: Document
    rank: Rank
    hash_part: int
    """A hash of the document's origin and rank. The hashes of all documents are XORed into one value, which neighbours
    compare to find out whether they hold the same documents.
    """
    weight: int


class DocumentSync:
    """Stores and replicates the documents of all peers, and writes our own."""

    def __init__(self, context: Context) -> None:
        self._signer = context.signer
        self._me = context.me
        self._verify = context.verify
        self._links = context.links
        self._outbox = context.outbox
        self._counters = context.counters
        self._weigh = context.options.document_weight
        self._assess = context.options.assess_document or self._assess_by_weight
        self._shares = context.shares
        self._memory = MemoryLimit(context.shares, what="names", usual_bytes=USUAL_BYTES)
        self._absent: set[PeerName] = set()
        """The unreachable peers whose documents we do not fetch, because memory for storing documents is running low.
        """
        self._buckets: dict[PeerName, TokenBucket] = {}
        """Maps each peer to the token bucket that limits how fast we fetch its documents. A token stands for one byte
        of estimated memory use.
        """
        self._known: dict[PeerName, StoredDocument] = {}
        self._fingerprint = 0
        self._content: bytes | None = None
        """The desired content of our document, or None if nothing has been published in this run."""
        self._last_version = (context.own_record.epoch, 0)
        """The highest (epoch, version) that we have seen for our own document."""
        self._written = TokenBucket(capacity=WRITE_BYTES_BURST, per_second=WRITE_BYTES_PER_SECOND)
        self._not_before = -inf
        self._wanted = WantedDocuments(context.links, context.shares, ready_at=self._ready_at)
        self._unannounced: dict[PeerName, dict[PeerName, None]] = {}
        """For each neighbour, the origins of the documents that have yet to be announced to it."""
        self._has_compared = False
        """True once we have compared documents with a neighbour in this run: it has either listed all its documents or
        sent a hash which shows that they match ours.
        """
        self._last_update_at = -inf
        self._digest_at = self._quiet_until = -inf
        self._write_at = self._announce_at = inf

    # -- this peer -----------------------------------------------------------------------------------------------------

    def publish(self, content: bytes) -> None:
        """Set the content of our document. Raises LocalMisuse if it exceeds DOCUMENT_BYTES_MAX."""
        if len(content) > DOCUMENT_BYTES_MAX:
            raise LocalMisuse(f"a document of {len(content)} bytes exceeds {DOCUMENT_BYTES_MAX}")
        self._content = content
        self._write_at = -inf

    def owners_changed(self, changed: list[PeerName], now: float) -> None:
        """Evict the documents of peers that no longer own addresses, and request the documents of new address owners.

        `changed` lists the peers whose lineage has changed.
        """
        if not (owners := self._shares.owners):
            return
        for origin in [origin for origin in (*self._known, *self._buckets) if origin not in owners]:
            self._memory.remove(origin)
            self._buckets.pop(origin, None)
            self._forget(origin)
        for origin in self._memory.regroup(changed):
            self._forget(origin)
        for link in self._links:
            for origin in [origin for origin in link.early_documents if origin in owners]:
                self._announced(link, origin, link.early_documents.pop(origin), now)
        self._write_at = -inf

    def review(self, absent_s: Callable[[PeerName], float]) -> None:
        """Evict the documents of unreachable unproven peers if memory is scarce. Call this every few seconds."""
        if not self.is_memory_scarce:
            self._absent.clear()
            return
        unproven = (origin for origin in (*self._known, *self._memory.refused) if self._shares.is_unproven(origin))
        self._absent = {origin for origin in unproven if absent_s(origin) >= ABSENT_S}
        for origin in [origin for origin in self._known if origin in self._absent and origin != self._me]:
            self._memory.refuse(origin)
            self._forget(origin)
        if any(
            not absent_s(origin) and self._memory.refused_rank(origin) > RANK_NONE for origin in self._memory.refused
        ):
            self._memory.note_excess()

    @property
    def is_memory_scarce(self) -> bool:
        """Whether memory for storing documents is running low. If so, the caller must periodically call `review` to
        evict documents.
        """
        return self._memory.is_scarce

    @property
    def is_current(self) -> bool:
        """Whether we have compared documents with a neighbour in this run and fetched all that were missing."""
        return self._has_compared and self._wanted.is_empty

    def content(self, origin: PeerName) -> bytes | None:
        """Return the content of the document of `origin`, or None if we have no document for it."""
        known = self._known.get(origin)
        return None if known is None else known.document.content

    def document(self, origin: PeerName) -> Document | None:
        """Return the signed document of `origin`, or None if we have none."""
        known = self._known.get(origin)
        return None if known is None else known.document

    def documents(self) -> tuple[Document, ...]:
        """Return the documents to persist. Those of unproven peers are omitted, and fetched again after a restart."""
        return tuple(known.document for origin, known in self._known.items() if not self._shares.is_unproven(origin))

    def restore(self, documents: Iterable[Document]) -> None:
        """Load the documents that an earlier run saved to disk.

        Documents of peers that turn out to own no addresses are evicted later.
        """
        for document in documents:
            self._store(document, self._weigh(document.content))

    # -- other peers ---------------------------------------------------------------------------------------------------

    def fingerprint(self) -> bytes:
        """Return a hash of the ranks of all documents. Peers with the same documents have the same hash."""
        return self._fingerprint.to_bytes(FINGERPRINT_BYTES, "big")

    def hash_received(self, link: Link, fingerprint: bytes, now: float) -> None:
        """Compare the hash of a neighbour's documents with ours. If they differ, send the neighbour the ranks of all
        our documents, subject to rate limits.
        """
        self._has_compared |= fingerprint == self.fingerprint()
        if fingerprint == self.fingerprint() or not self._is_open(link.ident):
            return
        is_first = "document hash" not in link.answered_at
        is_busy = now < self._last_update_at + FRESH_S and now < self._digest_at + DIGEST_INTERVAL_S
        if (is_first or not is_busy) and link.may_repair("document hash", fingerprint + self.fingerprint(), now):
            self._digest_at = now
            self._send_digest(link, [*self._known], now, is_complete=True)

    def frame_received(self, link: Link, frame: wire.DocumentFrame, now: float) -> None:
        """Dispatch a document digest, a document request or a batch of documents."""
        match frame:
            case wire.DocumentDigest():
                self._digest_received(link, frame, now)
            case wire.DocumentRequest():
                self._request_received(link, frame, now)
            case wire.Documents():
                self._documents_received(link, frame, now)
            case _:
                assert_never(frame)

    def _digest_received(self, link: Link, frame: wire.DocumentDigest, now: float) -> None:
        """Handle a neighbour's list of documents by scheduling a fetch of those that we lack.

        If the list covers all the neighbour's documents, reply by announcing the documents that the neighbour lacks.
        """
        self._shares.spend(self._shares.of_link(link), now, work_us=ENTRY_US * len(frame.entries))
        for entry in frame.entries:
            self._announced(link, entry.origin, entry.rank, now)
        self._has_compared |= frame.is_complete
        if frame.is_complete and self._is_open(link.ident) and link.may_answer("document digest", now):
            theirs = {entry.origin: entry.rank for entry in frame.entries}
            newer = [origin for origin, known in self._known.items() if known.rank > theirs.get(origin, RANK_NONE)]
            if newer:
                self._send_digest(link, newer, now, is_complete=False)

    def _request_received(self, link: Link, frame: wire.DocumentRequest, now: float) -> None:
        """Send the requested documents, as far as the link's rate limit allows."""
        batch: list[Document] = []
        batch_bytes, work_us = 0, float(ENTRY_US * len(frame.origins))
        for origin in dict.fromkeys(frame.origins):
            known = self._known.get(origin)
            if known is None or link.is_blocked or link.document_bytes.ready_at(now, count=0) > now:
                continue
            cost = len(known.document.content) + DOCUMENT_OVERHEAD_BYTES
            work_us += BYTE_US * cost
            link.document_bytes.spend(now, count=cost)
            batch.append(known.document)
            batch_bytes += cost
            if batch_bytes >= RECORDS_FRAME_BYTES:
                self._outbox.send(link.ident, wire.Documents(tuple(batch)))
                batch, batch_bytes = [], 0
        if batch:
            self._outbox.send(link.ident, wire.Documents(tuple(batch)))
        self._shares.spend(self._shares.of_link(link), now, work_us=work_us)

    def _documents_received(self, link: Link, frame: wire.Documents, now: float) -> None:
        """Verify and store requested documents, postponing any whose origin has used up its CPU budget.

        Raises RemoteViolation if the link has delivered too many forgeries.
        """
        self._shares.spend(self._shares.of_link(link), now, work_us=ENTRY_US * len(frame.documents))
        for document in frame.documents:
            origin, lineage = document.origin, self._shares.of(document.origin)
            wanted = self._wanted.requested(origin)
            if wanted is None or origin not in self._shares.owners or document.rank <= self._rank(origin):
                continue
            if not self._shares.has_budget(lineage, now, work_us=wanted.work_us):
                self._wanted.postpone(origin, work_us=wanted.work_us)
                continue
            if not is_authentic(document, self._verify):
                self._counters.forged += 1
                link.forged += 1
                if link.forged >= FORGED_MAX:
                    raise RemoteViolation("forged documents", f"{link.forged} of them")
                continue
            weight, callers_us = self._assess(origin, document.content)
            work_us = SIGNED_US + callers_us
            if self._shares.take(lineage, now, work_us=work_us):
                self._shares.count_document(lineage, now, work_us=work_us, size_bytes=len(document.content))
                self._accept(document, weight, now, known_on=wanted.ranks)
            else:
                self._shares.spend(lineage, now, work_us=SIGNED_US)
                self._wanted.postpone(origin, work_us=work_us)

    def _assess_by_weight(self, _origin: PeerName, content: bytes) -> tuple[int, float]:
        weight = self._weigh(content)
        return weight, WEIGHT_US * weight

    def _accept(self, document: Document, weight: int, now: float, *, known_on: Mapping[LinkId, Rank]) -> None:
        origin = document.origin
        self._wanted.received(origin, document.rank)
        if origin not in self._buckets:
            self._buckets[origin] = TokenBucket(
                capacity=ACCEPT_FACTOR * WRITE_BYTES_BURST, per_second=ACCEPT_FACTOR * WRITE_BYTES_PER_SECOND
            )
        self._buckets[origin].spend(now, count=weight + DOCUMENT_OVERHEAD_BYTES)
        self._store(document, weight)
        if origin in self._known:
            self._last_update_at = now
            self._announce(origin, now + FORWARD_DELAY_S, known_on=known_on)
        if origin == self._me:
            # This document is in our name, but was written by an earlier run or by another machine with our identity.
            # Publish a new version soon to replace it.
            self._not_before = self._write_at = now + OVERTAKEN_INTERVAL_S

    # -- what is due ---------------------------------------------------------------------------------------------------

    def deadline(self) -> float:
        """Return when we next need to publish, request or announce a document, or infinity if nothing is pending."""
        return min(self._write_at, self._wanted.deadline(), self._announce_at)

    def settle(self, now: float, *, slowdown_s: float = 0.0) -> None:
        """Do the work that is due: write our document, request missing documents and announce new documents.

        A busy host pauses for `slowdown_s` after each batch, so that it sends fewer and larger frames.
        """
        if now >= self._write_at:
            self._write_at = inf
            self._write(now)
        for ident, origins in self._wanted.take_requests(now, slowdown_s=slowdown_s).items():
            self._outbox.send(ident, wire.DocumentRequest(tuple(origins)))
        if now >= self._announce_at:
            self._announce_at, self._quiet_until = inf, now + slowdown_s
            self._send_announcements()

    def unblock(self) -> None:
        """Schedule the announcements that were held back while a link was blocked."""
        if self._unannounced:
            self._announce_at = -inf

    def _write(self, now: float) -> None:
        if self._content is None or self._me not in self._shares.owners or self._content == self.content(self._me):
            return
        due_at = max(self._not_before, self._written.ready_at(now, count=0))
        if due_at > now:
            self._write_at = due_at
            return
        self._not_before = now + WRITE_INTERVAL_S
        epoch, version = self._last_version
        document = write_document(self._signer, epoch, version + 1, self._content)
        weight = self._weigh(document.content)
        self._written.spend(now, count=weight + DOCUMENT_OVERHEAD_BYTES)
        self._store(document, weight)
        self._announce(self._me, now, known_on={})

    def _ready_at(self, origin: PeerName, now: float) -> float:
        """Return when the rate limit of `origin` allows its next document to be requested."""
        ready_at = self._buckets[origin].ready_at(now, count=0) if origin in self._buckets else now
        if ready_at > now:
            self._shares.note_rate_limited(origin)
        return ready_at

    def _send_announcements(self) -> None:
        encoded: dict[tuple[PeerName, ...], bytes] = {}
        for peer, origins in [*self._unannounced.items()]:
            link = self._links.current(peer)
            if link is not None and link.is_blocked and len(origins) <= PENDING_MAX:
                continue
            del self._unannounced[peer]
            if link is None or link.is_blocked or not origins:
                continue
            key = tuple(origins)
            if key not in encoded:
                encoded[key] = wire.encode(wire.DocumentDigest(self._entries(key), is_complete=False))
            self._outbox.send_encoded(link.ident, encoded[key])

    # -- parts ---------------------------------------------------------------------------------------------------------

    def _announced(self, link: Link, origin: PeerName, rank: Rank, now: float) -> None:
        """Handle the announcement that the neighbour on `link` has the document of `origin` with this rank."""
        known_rank = self._rank(origin)
        if rank >= known_rank:
            self._unannounced.get(link.peer, {}).pop(origin, None)
        if rank > known_rank and origin not in self._absent:
            known = self._known.get(origin)
            weight = known.weight if known else self._memory.refused.get(origin, (RANK_NONE, USUAL_BYTES))[1]
            self._wanted.announced(link, origin, rank, now, work_us=_work_us(weight))

    def _announce(self, origin: PeerName, when: float, *, known_on: Mapping[LinkId, Rank]) -> None:
        """Queue an announcement of a new document for all neighbours that are not known to have it."""
        rank = self._rank(origin)
        for link in self._links.currents():
            has_it = link.peer == origin or known_on.get(link.ident, RANK_NONE) >= rank
            if not has_it:
                self._unannounced.setdefault(link.peer, {})[origin] = None
        self._announce_at = min(self._announce_at, max(when, self._quiet_until))

    def _store(self, document: Document, weight: int) -> None:
        """Store a document if it fits within the memory limit. Our own document is exempt from the limit."""
        origin = document.origin
        evicted = [] if origin == self._me else self._memory.put(origin, document.rank, weight)
        for evicted_origin in evicted:
            self._forget(evicted_origin)
        if origin in evicted:
            return
        if (before := self._known.get(origin)) is not None:
            self._fingerprint ^= before.hash_part
        elif not self._shares.is_unproven(origin):
            # Later versions are too frequent for a snapshot each. The caller learns of them from DocumentChanged.
            self._outbox.persist()
        known = self._known[origin] = StoredDocument(document, document.rank, rank_hash(origin, document.rank), weight)
        self._fingerprint ^= known.hash_part
        if origin == self._me:
            self._last_version = max(self._last_version, (document.epoch, document.version))
        self._outbox.deliver(DocumentChanged(origin))

    def _forget(self, origin: PeerName) -> None:
        if (known := self._known.pop(origin, None)) is not None:
            self._fingerprint ^= known.hash_part
            self._outbox.deliver(DocumentChanged(origin))

    def _is_open(self, ident: LinkId) -> bool:
        link = self._links.get(ident)
        return link is not None and not link.is_blocked

    def _rank(self, origin: PeerName) -> Rank:
        known = self._known.get(origin)
        return self._memory.refused_rank(origin) if known is None else known.rank

    def _entries(self, origins: Iterable[PeerName]) -> tuple[wire.DigestEntry, ...]:
        return tuple(wire.DigestEntry(origin, *self._known[origin].rank) for origin in origins if origin in self._known)

    def _send_digest(self, link: Link, origins: list[PeerName], now: float, *, is_complete: bool) -> None:
        self._shares.spend(self._shares.of_link(link), now, work_us=ENTRY_US * len(self._known))
        self._outbox.send(link.ident, wire.DocumentDigest(self._entries(origins), is_complete))


def _work_us(weight: int) -> float:
    """Estimate the CPU time for a version that has not arrived yet, assuming that all of it has changed.

    The estimate only decides whether the version is requested now. The charge follows from what has really changed.
    """
    return SIGNED_US + WEIGHT_US * weight
