"""Tells which silent hosts no longer count for names: those that were removed, and ephemeral ones."""

import asyncio
from typing import Final

from gossip import PeerName
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.presence import Presence

CACHE_TTL_S: Final = 1.0
"""How long the result is reused. A host can also join it as time passes, which no event announces."""


class RemovedHosts:
    """Caches the removed hosts, because finding them takes a pass over the ring, and DNS queries need them."""

    def __init__(self, pool: AddressPool, presence: Presence) -> None:
        self._pool = pool
        self._presence = presence
        self._clock = asyncio.get_running_loop().time
        self._cached: frozenset[PeerName] | None = None
        self._cached_at = self._clock()
        pool.changed.watch(self._clear_cache)
        presence.changed.watch(self._clear_cache)

    def current(self) -> frozenset[PeerName]:
        """Return the hosts that are silent, and removed or ephemeral.

        Any member can remove a host, which must not cost it its name while its agent merely restarts.
        """
        now = self._clock()
        if self._cached is None or now >= self._cached_at + CACHE_TTL_S:
            # The allocator's `status()` would call this method again, because its sentences name hosts.
            allocator = self._pool.allocator
            ephemeral = filter(allocator.is_ephemeral, allocator.owners())
            removed = map(PeerName, {*ephemeral, *allocator.gone()})
            self._cached = frozenset(filter(self._presence.is_silent, removed))
            self._cached_at = now
        return self._cached

    def _clear_cache(self) -> None:
        self._cached = None
