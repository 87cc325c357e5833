"""Collects this host's server-reflexive endpoints, with peers in the role of STUN servers. This module does no I/O."""

from collections import defaultdict
from collections.abc import Mapping

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.limits.lineages import LineageOf, shares, unrelated

ANNOUNCED_MAX = 4
"""Maximum number of observed endpoints to announce. A symmetric NAT shows every peer a different port, and announcing
all of them would help nobody.
"""
CHANGES_MAX = 128
"""Number of changed observations that are accepted at once before the rate limit applies."""
CHANGES_PER_SECOND = 0.2
"""Rate limit on peers' reports of the endpoint at which they see this host, if a report could change the endpoints that
this host publishes. A report over the limit is dropped, but can be accepted when the peer repeats it.
"""


class ObservedEndpoints:
    """Tracks the endpoint at which each peer last saw this host, and ranks these endpoints by frequency."""

    def __init__(self, lineage_of: LineageOf = unrelated) -> None:
        self._lineage_of = lineage_of
        self._changes = FairBucket(burst=CHANGES_MAX, per_second=CHANGES_PER_SECOND)
        self._by_peer: dict[PeerName, Endpoint] = {}
        self._announced: tuple[Endpoint, ...] = ()

    def observe(self, peer: PeerName, endpoint: Endpoint, *, at_relay: bool, now: float = 0.0) -> bool:
        """Record the endpoint at which a peer saw this host, and return whether the endpoints to publish have changed.

        Observations made at a relay port are ignored, because a NAT may map traffic to that port differently from the
        traffic on a direct path.
        """
        if at_relay or self._by_peer.get(peer) == endpoint:
            return False
        # A new peer that only confirms the leading endpoint costs no token.
        if peer not in self._by_peer and self._announced[:1] == (endpoint,):
            self._by_peer[peer] = endpoint
            return False
        if not self._changes.take(self._lineage_of(peer), now) and self._announced:
            return False
        self._by_peer[peer] = endpoint
        before = self._announced
        self._announced = self._most_frequent()
        return set(before) != set(self._announced)

    def forget(self, peer: PeerName) -> None:
        """Forget the endpoint at which a departed peer saw this host.

        The endpoints that this host publishes are not recomputed until another peer reports a change.
        """
        self._by_peer.pop(peer, None)

    def clear(self) -> None:
        """Forget all endpoints at which peers have seen this host. Call this when the host's addresses have changed."""
        self._by_peer.clear()
        self._announced = ()

    def endpoints(self) -> tuple[Endpoint, ...]:
        """Return the endpoints at which peers see this host, most common first, for publishing in its record."""
        return self._announced

    def by_peer(self) -> Mapping[PeerName, Endpoint]:
        """Return the endpoint at which each peer last saw this host."""
        return dict(self._by_peer)

    def _most_frequent(self) -> tuple[Endpoint, ...]:
        """Return the endpoints at which the most peers see this host, most common first.

        A peer and all the Sybil hosts that it creates count as one peer.
        """
        votes = defaultdict[Endpoint, float](float)
        for peer, share in shares(self._by_peer, self._lineage_of).items():
            votes[self._by_peer[peer]] += share
        return tuple(sorted(votes, key=lambda endpoint: -votes[endpoint])[:ANNOUNCED_MAX])
