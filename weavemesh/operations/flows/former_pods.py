"""Remembers which pods previously held each address.

Conntrack entries outlive their pod by minutes or days, and by then the address may belong to a new pod.
"""

import heapq
import time
from collections import deque
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address
from typing import Final

from gossip import PeerName
from weavemesh.mesh.directory.document import Group
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.directory.versions import Change

KEPT_MAX: Final = 2000
"""Maximum number of removed pods to remember, for a total of about 400 KiB. At the limit, the host with the most
entries loses its oldest entry.
"""
TRIMMED_SHARE: Final = 0.05
"""Share of them that is forgotten at once."""

_DisplayNames = Mapping[int, str]
"""The display names of pods, keyed by IPv4 address."""
Departures = Mapping[int, list[tuple[float, str]]]
"""The pods that previously held each IPv4 address, as pairs of Unix removal time and display name, oldest first."""


class FormerPods:
    """Remembers the pods and containers that have been removed from any host since the agent started."""

    def __init__(self, directory: Directory, own_name: PeerName) -> None:
        self._directory = directory
        self._own_name = own_name
        self._own = self._own_display_names()
        self._gone: dict[PeerName, deque[tuple[float, int, str]]] = {}
        self._count = 0
        self._departures: dict[int, list[tuple[float, str]]] | None = None
        """Maps each IPv4 address to the removal times and names of the pods that once held it. None if this cache must
        be rebuilt.
        """

    def departures(self) -> Departures:
        """Return a mapping from each IPv4 address to the pods that used to have it, as (removal time, name) pairs.

        The mapping is never modified, so any thread may read it.
        """
        if self._departures is None:
            self._departures = {}
            for at, address, display_name in sorted(pod for pods in self._gone.values() for pod in pods):
                self._departures.setdefault(address, []).append((at, display_name))
        return self._departures

    def note_own(self) -> None:
        """Record the pods that have been removed from this host since the last call."""
        before, self._own = self._own, self._own_display_names()
        self._compare(self._own_name, before, self._own)

    def note_document(self, peer: PeerName, change: Change) -> None:
        """Record the pods that have disappeared from the document of another host."""
        self._compare(peer, _display_names(change.removed), _display_names(change.added))

    def _own_display_names(self) -> _DisplayNames:
        return {int(pod.address): pod.display_name for pod in self._directory.pods().values() if pod.is_described}

    def _compare(self, peer: PeerName, before: _DisplayNames, after: _DisplayNames) -> None:
        now = time.time()
        for address, display_name in before.items():
            if after.get(address) != display_name and self._directory.owner(IPv4Address(address)) == peer:
                self._gone.setdefault(peer, deque()).append((now, address, display_name))
                self._count += 1
                self._departures = None
        if self._count > KEPT_MAX:
            self._trim()

    def _trim(self) -> None:
        """Forget the oldest pods of the hosts that have the most. It makes room for many, since it reads all hosts."""
        largest_first = [(-len(pods), host) for host, pods in self._gone.items()]
        heapq.heapify(largest_first)
        while self._count > KEPT_MAX - int(TRIMMED_SHARE * KEPT_MAX):
            _, host = heapq.heappop(largest_first)
            pods = self._gone[host]
            pods.popleft()
            self._count -= 1
            if pods:
                heapq.heappush(largest_first, (-len(pods), host))
            else:
                del self._gone[host]


def _display_names(groups: Iterable[Group]) -> _DisplayNames:
    """Return the display names of the pods in these groups.

    A pod whose labels are not known yet is omitted, because its name may still change when its details arrive.
    """
    return {
        address: f"{group.namespace}/{name}" if group.namespace else name
        for group in groups
        if group.kind in ("pod", "container") and group.is_described
        for address, name in group.members
    }
