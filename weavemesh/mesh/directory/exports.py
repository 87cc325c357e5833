"""Finds the pod names and ports of exported Services, for SRV records, reverse names and commands.

The index has only addresses, so this module reads the documents of the hosts that a lookup has selected.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from ipaddress import IPv4Address
from typing import NamedTuple

from gossip import PeerName
from weavemesh.mesh.directory.document import ExportedPod, Group
from weavemesh.mesh.directory.lookup import CACHE_TTL_S, Lookup
from weavemesh.mesh.directory.model import Ports


class _Target(NamedTuple):
    name: str
    is_pod: bool
    """False if the name is that of the Service in the pod's cluster."""
    ports: Ports

    def port(self, name: str | None, protocol: str | None) -> int | None:
        if protocol is None:
            return self.ports[0].number if self.ports else None
        named = (port for port in self.ports if port.name and name in (None, port.name))
        return next((port.number for port in named if port.protocol.lower() == protocol), None)


class Exports:
    """Answers questions about the ready pods of exported Services. Names lack the mesh's domain."""

    def __init__(
        self,
        lookup: Lookup,
        *,
        groups: Callable[[PeerName], Sequence[Group]],
        owner: Callable[[IPv4Address], PeerName | None],
    ) -> None:
        self._lookup, self._groups, self._owner = lookup, groups, owner
        self._targets: dict[str, list[_Target]] = {}

    def on(self, peer: PeerName) -> dict[int, list[ExportedPod]]:
        """Map the address of each pod on a host to its exports, with only the names that lead to it now."""
        by_address: dict[int, list[ExportedPod]] = {}
        for pod in self._published(peer):
            services = [name for name in pod.services if self._lookup.may_export(peer, name)]
            names = [name for name in pod.names if self._lookup.may_export(peer, name, is_pod=True)]
            names += [*filter(None, map(self._lookup.alias, names))]
            by_address.setdefault(pod.address, []).append(pod._replace(services=services, names=names))
        return by_address

    def reverse_name(self, peer: PeerName, address: IPv4Address) -> str | None:
        """Return a pod's name in a headless Service, if it has one. A hostname wins over a name from the address."""
        pods = (pod for pod in self._published(peer) if pod.address == int(address) and pod.names)
        names = (pod.names[-1] for pod in sorted(pods, key=lambda pod: (not pod.hostname, pod.names)))
        return next((name for name in names if self._lookup.may_export(peer, name, is_pod=True)), None)

    def targets(self, service: str, *, port_name: str | None, protocol: str | None) -> set[tuple[str, int]]:
        """Return the SRV targets of a Service with their ports. Without `protocol`, each pod's first port counts.

        Where possible, a target is the queried Service or lies below it, because clients such as MongoDB's drivers
        refuse targets in other domains.
        """
        ports = [(target, target.port(port_name, protocol)) for target in self._targets_of(service)]
        # The Service's name leads to all of its pods, so it can stand for them only if they have the same port.
        is_uniform = len({number for _, number in ports}) == 1
        return {
            (service if is_uniform and not target.is_pod else target.name, number)
            for target, number in ports
            if number is not None
        }

    def _targets_of(self, service: str) -> list[_Target]:
        """Return the name and the ports of each pod of a Service. Results are cached for a moment."""
        if service not in self._targets and (entries := self._lookup.resolve_as("export", service)):
            peers = filter(None, {self._owner(entry.address) for entry in entries})
            pods = {pod.address: pod for peer in peers for pod in self._published(peer) if service in pod.services}
            targets = []
            for pod in filter(None, (pods.get(int(entry.address)) for entry in entries)):
                name = (pod.names or pod.services)[-1]
                if pod.names and not name.endswith(f".{service}"):
                    name = self._lookup.alias(name) or name
                targets.append(_Target(name, bool(pod.names), pod.ports))
            self._targets[service] = targets
            asyncio.get_running_loop().call_later(CACHE_TTL_S, self._targets.pop, service)
        return self._targets.get(service, [])

    def _published(self, peer: PeerName) -> Iterator[ExportedPod]:
        if (index := self._lookup.host(peer)) and index.has_exports:
            yield from (pod for group in self._groups(peer) for pod in group.exported() if index.owns(pod.address))
