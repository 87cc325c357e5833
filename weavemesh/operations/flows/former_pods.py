"""Remembers which pods previously held each address.

Conntrack entries outlive their pod by minutes or days, and by then the address may belong to a new pod.
"""

import heapq
import time
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import IPv4Address
from operator import attrgetter
from typing import Final, NamedTuple

from gossip import PeerName
from weavemesh.mesh.directory.document import STOPPED, Group
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.directory.versions import Change

KEPT_MAX: Final = 2000
"""Maximum number of removed pods to remember, for a total of about 400 KiB. At the limit, the host with the most
entries loses its oldest entry.
"""
TRIMMED_SHARE: Final = 0.05
"""Share of them that is forgotten at once."""
HANDOVER_S: Final = 1.0
"""How long a pod on another host may have used an address before this host hears that it has replaced another pod."""


class FormerPod(NamedTuple):
    """A pod that had an address during some period. The times are Unix times."""

    address: int
    """The IPv4 address in the mesh, or an address on a Docker bridge of this host."""
    display_name: str | None
    """None if it is not known which pod had the address."""
    until: float
    since: float = 0.0
    """The start of the period, or 0 if it began when the previous pod left."""


Departures = Mapping[int, Sequence[FormerPod]]
"""The pods that previously held each address, oldest first."""


def holder_at(departures: Departures, address: int, at: float) -> FormerPod | None:
    """Return the pod that had an address at a Unix time, or None if no pod has left the address since."""
    return next((pod for pod in departures.get(address, ()) if pod.since <= at < pod.until), None)


class FormerPods:
    """Remembers the pods and containers that have been removed from any host since the agent started."""

    def __init__(self, directory: Directory, own_name: PeerName) -> None:
        self._directory = directory
        self._own_name = own_name
        self._own: Mapping[str, Entry] = {}
        self._gone: dict[PeerName, deque[FormerPod]] = {}
        self._count = 0
        self._departures: Departures | None = None
        """The result of `departures`, or None if it must be rebuilt."""
        self.note_own()

    def departures(self) -> Departures:
        """Return the pods that used to have each address. The result is never modified, so any thread may read it."""
        if self._departures is None:
            by_address: dict[int, list[FormerPod]] = {}
            for pod in sorted((pod for pods in self._gone.values() for pod in pods), key=attrgetter("until")):
                by_address.setdefault(pod.address, []).append(pod)
            self._departures = by_address
        return self._departures

    def note_own(self) -> None:
        """Record the addresses that the pods of this host have given up since the last call."""
        now = time.time()
        before = self._own
        self._own = dict(self._directory.pods())
        for ident, pod in before.items():
            if (current := self._own.get(ident)) is not pod:
                self._note_own_change(pod, current, now=now)
        for ident, pod in self._own.items():
            # Only a container from the state directory appears with its time of joining. Its predecessors are unknown.
            if ident not in before and pod.description and pod.description.joined_at:
                self._add(self._own_name, FormerPod(int(pod.address), None, until=pod.description.joined_at))

    def _note_own_change(self, pod: Entry, current: Entry | None, *, now: float) -> None:
        # A Docker container gets its name together with its labels, so that change of name is no departure.
        is_replaced = current is not None and pod.is_described and current.display_name != pod.display_name
        if current is None or current.address != pod.address or is_replaced:
            self._add(self._own_name, FormerPod(int(pod.address), pod.display_name, until=now))
        if pod.description and (current is None or current.description != pod.description):
            # Containers outside the mesh use the same bridges, so the period needs a start.
            for interface in set(pod.bridged).difference(current.bridged if current else ()):
                former = FormerPod(int(interface.ip), pod.display_name, until=now, since=pod.description.joined_at)
                self._add(self._own_name, former)

    def note_document(self, peer: PeerName, change: Change) -> None:
        """Record the pods that have disappeared from the document of another host."""
        now = time.time()
        described = _display_names(filter(_is_described, change.added))
        for address, display_name in _display_names(filter(_is_described, change.removed)).items():
            if address not in described:
                self._add_remote(peer, FormerPod(address, display_name, until=now))
            elif described[address] != display_name:
                self._add_remote(peer, FormerPod(address, display_name, until=now - HANDOVER_S))
                self._add_remote(peer, FormerPod(address, None, until=now))
        # A short-lived container can connect and exit before its labels are published.
        listed = _display_names(change.added)
        for address, display_name in _display_names(group for group in change.removed if group.kind == STOPPED).items():
            if address not in described and listed.get(address) != display_name:
                self._add_remote(peer, FormerPod(address, display_name, until=now))

    def _add_remote(self, peer: PeerName, pod: FormerPod) -> None:
        if self._directory.owner(IPv4Address(pod.address)) == peer:
            self._add(peer, pod)

    def _add(self, peer: PeerName, pod: FormerPod) -> None:
        self._gone.setdefault(peer, deque()).append(pod)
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


def _is_described(group: Group) -> bool:
    return group.kind in ("pod", "container") and group.is_described


def _display_names(groups: Iterable[Group]) -> dict[int, str]:
    """Return the display names of the pods in these groups, by IPv4 address."""
    return {
        address: f"{group.namespace}/{name}" if group.namespace else name
        for group in groups
        if group.kind in ("pod", "container", STOPPED)
        for address, name in group.members
    }
