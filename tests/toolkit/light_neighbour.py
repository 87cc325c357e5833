"""Plays one neighbour of a real agent in a large mesh, as far as documents are concerned.

A real `gossip.Mesh` for each neighbour would take the CPU from the agent that is measured. So this class follows the
rules of `gossip/document_sync.py`, with documents that are already signed and that need no verification.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from functools import reduce
from itertools import count
from operator import xor
from random import Random

from gossip import wire
from gossip.document_sync import DIGEST_INTERVAL_S
from gossip.heartbeat import SHORT_HEARTBEAT
from gossip.mesh import REPAIR_INTERVAL_S
from gossip.record import RANK_NONE
from gossip.record_store import FINGERPRINT_BYTES, rank_hash
from gossip.record_sync import FORWARD_DELAY_S

ROUND_TRIP_S = 0.002
"""Between two hosts other than the agent's."""


@dataclass
class Neighbourhood:
    """What all neighbours of the agent share."""

    links: int
    request_interval_s: float
    rng: Random
    counts: Counter = field(default_factory=Counter)
    first_announced_at: dict = field(default_factory=dict)
    """When the agent was first told of each (origin, version)."""
    agent_hash: wire.StateHash | None = None
    digest_at: float = 0.0
    """When a neighbour last listed all its documents for the agent."""


class LightNeighbour:
    def __init__(self, send, neighbourhood):
        self._send = send
        self._all = neighbourhood
        self._loop = asyncio.get_running_loop()
        self._documents = {}
        self._agent_has = {}
        """The highest rank of each origin's document that the agent has announced on this link."""
        self._wanted = {}
        """Maps an origin to the document that another host has announced last, or to None if the agent did."""
        self._unannounced = {}
        self._requested_at = 0.0

    def load(self, documents):
        """Take the first documents of all hosts, and list them for the agent."""
        self._documents |= {document.origin: document for document in documents}
        self._announce(self._documents, is_complete=True)

    def publish(self, document):
        """Announce a new document of this neighbour itself."""
        self._documents[document.origin] = document
        self._announce([document.origin])

    def announced_elsewhere(self, document):
        """Hear of a document from a host other than the agent."""
        if document.rank > self._rank(document.origin):
            self._want(document.origin, document)

    def fingerprint(self):
        parts = (rank_hash(origin, document.rank) for origin, document in self._documents.items())
        return reduce(xor, parts, 0).to_bytes(FINGERPRINT_BYTES, "big")

    async def send_heartbeats(self):
        for number in count(1):
            await asyncio.sleep(SHORT_HEARTBEAT.interval_s)
            self._send(wire.Ping(number))

    async def send_state_hashes(self):
        """A host sends each hash to one of its neighbours at random. Its records are the same as the agent's."""
        while True:
            await asyncio.sleep(REPAIR_INTERVAL_S * self._all.rng.uniform(0.8, 1.2))
            known = self._all.agent_hash
            if known is not None and self._all.rng.randrange(self._all.links) == 0:
                self._send(wire.StateHash(known.fingerprint, known.channels, self.fingerprint()))

    def hear(self, frame):
        """Handle a frame from the agent."""
        self._all.counts["frames from the agent"] += 1
        match frame:
            case wire.Ping(number):
                self._send(wire.Pong(number))
            case wire.StateHash():
                self._compare(frame)
            case wire.DocumentDigest():
                self._hear_digest(frame)
            case wire.DocumentRequest(origins):
                documents = tuple(self._documents[origin] for origin in origins if origin in self._documents)
                self._all.counts["documents fetched"] += len(documents)
                self._send(wire.Documents(documents))
            case wire.Documents(documents):
                self._all.counts["documents served"] += len(documents)
                self._store(documents)

    def _compare(self, state_hash):
        self._all.agent_hash = state_hash
        now = self._loop.time()
        if now >= self._all.digest_at + DIGEST_INTERVAL_S and state_hash.documents != self.fingerprint():
            self._all.digest_at = now
            self._announce(self._documents, is_complete=True)

    def _hear_digest(self, digest):
        for entry in digest.entries:
            self._agent_has[entry.origin] = entry.rank
            if entry.rank > self._rank(entry.origin):
                self._want(entry.origin, None)
        if digest.is_complete:
            self._announce_news(self._documents)

    def _want(self, origin, document):
        if not self._wanted:
            self._loop.call_at(self._requested_at + self._all.request_interval_s, self._request)
        self._wanted[origin] = document

    def _request(self):
        self._requested_at = self._loop.time()
        wanted, self._wanted = self._wanted, {}
        if from_agent := tuple(origin for origin, document in wanted.items() if document is None):
            self._send(wire.DocumentRequest(from_agent))
        self._loop.call_later(ROUND_TRIP_S, self._store, [document for document in wanted.values() if document])

    def _store(self, documents):
        for document in documents:
            if document.rank <= self._rank(document.origin):
                continue
            self._documents[document.origin] = document
            if not self._unannounced:
                self._loop.call_later(FORWARD_DELAY_S, self._forward)
            self._unannounced[document.origin] = None

    def _forward(self):
        origins, self._unannounced = self._unannounced, {}
        self._announce_news(origins)

    def _announce_news(self, origins):
        if news := [origin for origin in origins if self._rank(origin) > self._agent_has.get(origin, RANK_NONE)]:
            self._announce(news)

    def _announce(self, origins, *, is_complete=False):
        entries = tuple(wire.DigestEntry(origin, *self._rank(origin)) for origin in origins)
        for entry in entries:
            self._all.first_announced_at.setdefault((entry.origin, entry.version), self._loop.time())
        self._send(wire.DocumentDigest(entries, is_complete))

    def _rank(self, origin):
        document = self._documents.get(origin)
        return RANK_NONE if document is None else document.rank
