"""Tells whether every change of a name is announced, so that the result of a lookup may be kept until then."""

import asyncio
from typing import Final

from gossip import PeerName
from weavemesh.mesh.directory.host_names import HostNames
from weavemesh.mesh.directory.presence import START_GRACE_S, Presence
from weavemesh.mesh.peers.table import PeerTable

SETTLE_S: Final = 2.0
"""Time after a change until the directory's caches have expired. They last a second, and one is built from another."""


class Settling:
    """Knows the times in which names change without a notification, because a cache expires or a silence grows long."""

    def __init__(self, peers: PeerTable, presence: Presence, hosts: HostNames) -> None:
        self._peers, self._presence, self._hosts = peers, presence, hosts
        self._clock = asyncio.get_running_loop().time
        self._is_settled = False
        self._check_at = self._clock() + START_GRACE_S + SETTLE_S

    def note_change(self) -> None:
        self._is_settled = False
        self._check_at = max(self._check_at, self._clock() + SETTLE_S)

    def is_settled(self) -> bool:
        """Return whether all names stay as they are until the next change."""
        if not self._is_settled and (now := self._clock()) >= self._check_at:
            self._check_at = now + SETTLE_S
            self._is_settled = not any(map(self._is_in_doubt, self._presence.unreachable(self._peers.ranges)))
        return self._is_settled

    def _is_in_doubt(self, peer: PeerName) -> bool:
        """Return whether a host that gossip does not reach may yet lose a name: to a time-out, or to a namesake."""
        has_namesake = len(self._hosts.find(self._hosts.nickname(peer).lower().partition(".")[0])) > 1
        return has_namesake or self._presence.is_up(peer)
