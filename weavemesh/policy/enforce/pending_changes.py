"""Collects the changes of each host's pods until the rules are next updated. This module does no I/O."""

from collections.abc import KeysView
from typing import Final

from gossip import PeerName
from weavemesh.mesh.directory.model import Entry, UsersChange

SIZE_MAX: Final = 20_000
"""Maximum number of pods, labels and ports in all collected changes: about 2,000 ordinary pods, or 15 MiB at worst."""

ChangedPods = dict[int, Entry | None]
"""Maps each changed address, as an integer, to its pod. None means that it has no pod with known labels."""


class PendingChanges:
    """The hosts whose pods have changed, and how.

    If the changes exceed their limit, the host with the most is read again as a whole. That costs the host nothing.
    """

    def __init__(self) -> None:
        self._changes: dict[PeerName, ChangedPods | None] = {}
        self._sizes: dict[PeerName, int] = {}
        self._total_size = 0

    @property
    def hosts(self) -> KeysView[PeerName]:
        """The hosts whose pods may have changed."""
        return self._changes.keys()

    def add(self, peer: PeerName, change: UsersChange | None) -> None:
        """Merge a change into the host's earlier ones. None means that any of its pods may have changed."""
        pods = self._changes.setdefault(peer, {})
        if pods is None or change is None:
            self._forget_details(peer)
            return
        size = len(change.removed)
        for pod in change.removed:
            pods[int(pod.address)] = None
        for pod in change.added:
            if pod.is_described:
                pods[int(pod.address)] = pod
                size += 1 + len(pod.labels) + len(pod.ports)
        self._sizes[peer] = self._sizes.get(peer, 0) + size
        self._total_size += size
        while self._total_size > SIZE_MAX:
            self._forget_details(max(self._sizes, key=self._sizes.__getitem__))

    def pop(self, peer: PeerName) -> ChangedPods | None:
        """Remove and return a host's changes. Return None if any of its pods may have changed."""
        self._total_size -= self._sizes.pop(peer, 0)
        return self._changes.pop(peer, {})

    def _forget_details(self, peer: PeerName) -> None:
        self.pop(peer)
        self._changes[peer] = None
