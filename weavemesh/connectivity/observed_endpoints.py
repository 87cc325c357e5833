"""Collects the endpoints from which other peers see our packets come, as a STUN server would report them. Pure."""

from collections import Counter
from collections.abc import Mapping

from gossip import PeerName
from weavemesh.base.types import Endpoint

ANNOUNCED_MAX = 4
"""A NAT that uses another port for each destination shows each peer another endpoint, and none helps the others."""


class ObservedEndpoints:
    """The last observation of each peer."""

    def __init__(self) -> None:
        self._by_peer: dict[PeerName, Endpoint] = {}
        self._announced: tuple[Endpoint, ...] = ()

    def observe(self, peer: PeerName, endpoint: Endpoint, *, at_relay: bool) -> bool:
        """Store an observation; True if `endpoints` has changed.

        An observation from a port of a relay is ignored: checks never go there.
        """
        if at_relay or self._by_peer.get(peer) == endpoint:
            return False
        self._by_peer[peer] = endpoint
        before, self._announced = self._announced, self._most_frequent()
        return set(before) != set(self._announced)

    def forget(self, peer: PeerName) -> None:
        """This peer has left. From the next observation on, what it saw does not count any more."""
        self._by_peer.pop(peer, None)

    def clear(self) -> None:
        """Forget all observations, because the addresses of this host have changed."""
        self._by_peer.clear()
        self._announced = ()

    def endpoints(self) -> tuple[Endpoint, ...]:
        """The most frequent first."""
        return self._announced

    def by_peer(self) -> Mapping[PeerName, Endpoint]:
        """The last observation of each peer."""
        return dict(self._by_peer)

    def _most_frequent(self) -> tuple[Endpoint, ...]:
        counts = Counter(self._by_peer.values())
        return tuple(endpoint for endpoint, _ in counts.most_common(ANNOUNCED_MAX))
