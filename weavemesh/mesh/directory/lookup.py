"""Resolves names to addresses for DNS: `NAME` across all hosts, and `NAME.HOST` on a single host.

A host is trusted only for the addresses that it owns. A name that points outside the mesh resolves only if nothing
inside the mesh has that name. Lookups never read a document, so their cost does not depend on document sizes.
"""

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from ipaddress import IPv4Address
from itertools import chain, islice
from typing import Final, NamedTuple

from gossip import Lineage, PeerName
from weavemesh.mesh.directory.clusters import Clusters
from weavemesh.mesh.directory.document import PROJECT_KIND, SERVICE_KINDS
from weavemesh.mesh.directory.host_names import HostNames
from weavemesh.mesh.directory.index import HostIndex, NameIndex, export_key, key_of, parent_key, service_key
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.names import Source, is_dns_name, is_export, lookup_order
from weavemesh.mesh.directory.presence import Presence
from weavemesh.mesh.peers.table import PeerTable

ADDRESSES_MAX: Final = 100
"""Maximum number of addresses in one response. More would not help a client, and each one takes CPU time."""
UNPROVEN_ADDRESSES_MAX: Final = 4
"""Maximum number of addresses from unproven hosts in a response that also has addresses from proven hosts.

An unproven host may be new, or it may be a Sybil host.
"""
UNCACHED_HOSTS_MAX: Final = 32
"""Maximum number of hosts that may publish the same DNS name before lookups of that name are cached.

Selecting addresses from 1,000 hosts takes 1 ms.
"""
CACHE_TTL_S: Final = 1.0

_Address = tuple[int, bool]
"""An IPv4 address, and whether its entry also has an IPv6 address."""


class _Match(NamedTuple):
    addresses: list[_Address]
    holder: PeerName | None
    """One of the hosts that publish the name, or None. Stopped containers and hosts that are down count too."""


class Lookup:
    """Resolves the DNS names of the mesh's hosts, pods, containers and services to addresses."""

    def __init__(
        self,
        index: NameIndex,
        hosts: HostNames,
        presence: Presence,
        peers: PeerTable,
        *,
        clusters: Clusters,
        domain: str | None,
    ) -> None:
        self._clusters = clusters
        self._index, self._hosts, self._presence, self._peers = index, hosts, presence, peers
        self._domain = (domain or "").lower().rstrip(".")
        self._cache: dict[int, _Match] = {}
        """Maps the hash of a DNS name to its lookup result. Only names that many hosts publish are cached."""

    def resolve(self, name: str) -> list[Entry]:
        """Resolve a lower-case DNS name from which the mesh's domain has been stripped.

        The returned entries only carry addresses. Their other fields are placeholders.
        """
        return next(filter(None, (self.resolve_as(source, name) for source in self.order(name))), [])

    def order(self, name: str) -> tuple[Source, ...]:
        """Return the `lookup_order` of a name, given the current hosts."""
        rest, _, last = name.rpartition(".")
        hosts = self._hosts_called(last)
        return lookup_order(
            name, is_host_id=name in hosts, ends_with_host=bool(rest and hosts), has_clusters=self._clusters.exist
        )

    def resolve_as(self, source: Source, name: str) -> list[Entry]:
        """Resolve one kind of name. The result is empty for the mesh file and for kinds that depend on the client."""
        match source:
            case "export":
                name = self.indexed_name(name)
                addresses = self._match(export_key(name), needs_agent=True).addresses
                if not addresses and self._may_name_pod(name):
                    addresses = self._match(export_key(name, is_pod=True), needs_agent=True).addresses
                return _entries(name, addresses)
            case "host ID":
                return _entries(name, self._of_host(name))
            case "on host":
                return _entries(name, islice(self._on_host(name), ADDRESSES_MAX))
            case "inside":
                return _entries(name, [*self._of_host(name), *self._find(name).addresses][:ADDRESSES_MAX])
            case "outside" if (addresses := self._find(name, is_outside=True).addresses) and self._is_free(name):
                return _entries(name, addresses)
        return []

    def may_export(self, peer: PeerName, name: str, *, is_pod: bool = False) -> bool:
        """Return whether responses include an exported name that this host publishes."""
        if is_pod and not self._may_name_pod(name):
            return False
        return not self._presence.has_lost_agent(peer) or peer in self._exporters(export_key(name, is_pod=is_pod))

    def indexed_name(self, name: str) -> str:
        """Return the pod name that an `alias` stands for. Any other name is returned unchanged.

        An alias has as many labels as POD.SERVICE.NAMESPACE.CLUSTER.svc. That reading wins whenever the cluster exists,
        even without a ready pod, so that a pod in one namespace never answers for a pod in another.
        """
        match name.split("."):
            case [pod, cluster, service, namespace, "svc"] if self._has_alias(cluster, namespace=namespace):
                return f"{pod}.{service}.{namespace}.{cluster}.svc"
        return name

    def alias(self, name: str) -> str | None:
        """Return POD.CLUSTER.SERVICE.NAMESPACE.svc for POD.SERVICE.NAMESPACE.CLUSTER.svc, or None if it has no alias.

        The alias lies below the Service's name in all clusters, as in the Multi-Cluster Services API.
        """
        match name.split("."):
            case [pod, service, namespace, cluster, "svc"] if self._has_alias(cluster, namespace=namespace):
                return f"{pod}.{cluster}.{service}.{namespace}.svc"
        return None

    def _has_alias(self, cluster: str, *, namespace: str) -> bool:
        return self._hosts.is_cluster(cluster) and not self._hosts.is_cluster(namespace)

    def _may_name_pod(self, name: str) -> bool:
        """SERVICE.NAMESPACE.CLUSTER.svc is never read as POD.SERVICE.NAMESPACE.svc, even without a ready pod."""
        labels = name.split(".")
        return len(labels) != 4 or not self._hosts.is_cluster(labels[2])

    def _exporters(self, key: int) -> list[PeerName]:
        """Return the hosts that answer for an exported name. Those with a silent agent are the last resort."""
        presence, hosts = self._presence, self._index.candidates(key)
        current = [peer for peer in hosts if not presence.has_lost_agent(peer)]
        if any(presence.is_up(peer) and self._has(peer, key) for peer in current):
            return current
        return [peer for peer in hosts if not presence.is_agent_gone(peer)]

    def resolve_service(self, name: str, *, project: str | None, host: PeerName | None) -> list[Entry]:
        """Return the healthy containers with this service name, or the unhealthy ones if none is healthy.

        If `project` or `host` is None, any project or host matches.
        """
        rest, _, last = name.rpartition(".")
        if (hosts := self._hosts_called(last)) and not (project and self.is_name_of(name, project=project)):
            if not rest or len(hosts) > 1:
                return []
            name, (host,) = rest, hosts
        for kind in SERVICE_KINDS:
            key = service_key(name, kind=kind, project=project)
            addresses = [*islice(self._addresses_on(host, key), ADDRESSES_MAX)] if host else self._match(key).addresses
            if addresses:
                return _entries(name, addresses)
        return []

    def hosts_of_service(self, name: str, *, project: str) -> set[PeerName]:
        """Return the hosts that may have a container of this Compose service, healthy or not."""
        keys = (service_key(name, kind=kind, project=project) for kind in SERVICE_KINDS)
        return {peer for key in keys for peer in self._index.candidates(key)}

    def is_name_of(self, name: str, *, project: str) -> bool:
        """Return whether any host, even one that is down, lists `name` as a service of this Compose project.

        For a name of the form `NAME.HOST`, only this host is trusted, so that no peer can answer for another.
        """
        keys = (service_key(name, kind=kind, project=project) for kind in (PROJECT_KIND, *SERVICE_KINDS))
        own = [self._peers.own_name] if "." in name and "on host" in self.order(name) else []
        return any(self._has(peer, key) for key in keys for peer in own or self._index.candidates(key))

    def is_parent(self, name: str) -> bool:
        """Return whether there are names below `name`."""
        rest, _, last = name.rpartition(".")
        if any(not rest or self._has(peer, parent_key(rest)) for peer in self._hosts_called(last)):
            return True
        key = parent_key(name)
        match name.split("."):
            case [cluster, service, namespace, "svc"] if self._has_alias(cluster, namespace=namespace):
                key = export_key(f"{service}.{namespace}.{cluster}.svc")
        return any(self._has(peer, key) for peer in self._index.candidates(key)) or self._hosts.is_cluster(name)

    def _has(self, peer: PeerName, key: int) -> bool:
        return (index := self.host(peer)) is not None and index.has(key)

    def _on_host(self, name: str) -> Iterator[_Address]:
        rest, _, last = name.rpartition(".")
        hosts = self._hosts_called(last)
        for peer in hosts if len(hosts) == 1 else ():
            yield from self._addresses_on(peer, key_of(rest))
            if self._is_free(rest) and self._find(name).holder is None:
                yield from self._addresses_on(peer, key_of(rest, is_outside=True))

    def _of_host(self, name: str) -> Iterator[_Address]:
        """Yield the address of the host with this ID, short name or `NODE.CLUSTER`. Full nicknames are in the index."""
        hosts = self._hosts_called(name)
        for peer, nickname in hosts.items():
            if len(hosts) == 1 and (peer == name or nickname.lower() != name):
                yield from islice(self._addresses_on(peer, key_of(nickname)), 1)

    def is_host(self, name: str) -> bool:
        """Return whether a host of the mesh has this lower-case name."""
        return bool(self._hosts_called(name))

    def _hosts_called(self, name: str) -> dict[PeerName, str]:
        return {peer: nickname for peer, nickname in self._hosts.find(name).items() if self._presence.keeps_names(peer)}

    def _is_free(self, name: str) -> bool:
        return self.conflict(name) is None

    def conflict(self, name: str) -> str | None:
        """Return why `name` may not resolve to an address outside the mesh, or None if nothing prevents that.

        For example, a host or container in the mesh may already have the name.
        """
        name = name.lower()
        if not is_dns_name(name):
            return "it is not a DNS name"
        if self._clusters.exist and is_export(name):
            return "names of this form are reserved for exported Services"
        labels = name.split(".")
        endings = [".".join(labels[start:]) for start in range(len(labels))]
        # Names for addresses outside the mesh may end neither in `localhost` nor in the mesh's domain, which clients
        # append to their queries as a search domain.
        if reserved := next((ending for ending in endings if ending in ("localhost", self._domain)), None):
            return f"names that end with {reserved} are reserved"
        for ending in endings:
            if host := next(filter(self._presence.keeps_names, self._hosts.find(ending)), None):
                return f"{'it' if ending == name else ending} is a name of the host {self._display_name(host)}"
        holder = self._find(name).holder
        return None if holder is None else f"a container or an address on {self._display_name(holder)} has this name"

    def _display_name(self, peer: PeerName) -> str:
        return self._hosts.nickname(peer) or peer

    def clear_cache(self) -> None:
        """Clear the cache of lookup results."""
        self._cache = {}

    def host(self, peer: PeerName) -> HostIndex | None:
        """Return the lookup table for the names that a host publishes, or None if it publishes none.

        The table is first updated with the blocks that the host currently owns.
        """
        index, blocks = self._index.hosts.get(peer), self._peers.owned(peer)
        if index is not None and index.blocks is not blocks:
            index.set_blocks(blocks)
        return index

    def _find(self, name: str, *, is_outside: bool = False) -> _Match:
        return self._match(key_of(name, is_outside=is_outside), name)

    def _match(self, key: int, name: str = "", *, needs_agent: bool = False) -> _Match:
        """Look up a key across all hosts, and return the selected addresses and one host that publishes the key.

        Hosts that share the nickname `name` with another host are skipped. With `needs_agent`, only `_exporters` count.
        """
        if (match := self._cache.get(key)) is not None:
            return match
        hosts, lineages = self._index.candidates(key), self._peers.lineages
        if not hosts:
            return _Match([], None)
        namesakes = self._hosts.namesakes(name) if name else ()
        hosts = self._exporters(key) if needs_agent else hosts

        def addresses(hosts: Iterable[PeerName]) -> Iterator[_Address]:
            trusted = [(lineages.of(peer), peer) for peer in hosts if peer not in namesakes]
            return _round_robin(trusted, lambda peer: self._addresses_on(peer, key))

        answered = lineages.answered.intersection(hosts)
        chosen = [*islice(addresses(answered), ADDRESSES_MAX)]
        unproven_max = UNPROVEN_ADDRESSES_MAX if chosen else ADDRESSES_MAX
        unproven = [*islice(addresses(peer for peer in hosts if peer not in answered), unproven_max)]
        chosen[ADDRESSES_MAX - len(unproven) :] = unproven
        holders = (peer for peer in chain(answered, hosts) if self._presence.keeps_names(peer) and self._has(peer, key))
        match = _Match(chosen, next(holders, None))
        if len(hosts) > UNCACHED_HOSTS_MAX:
            if not self._cache:
                asyncio.get_running_loop().call_later(CACHE_TTL_S, self.clear_cache)
            self._cache[key] = match
        return match

    def _addresses_on(self, peer: PeerName, key: int) -> Iterator[_Address]:
        """Yield the addresses that one host publishes for the name whose hash is `key`.

        The first address is chosen at random, so that repeated lookups do not always favour the same one.
        """
        if self._presence.is_up(peer) and (index := self.host(peer)) and (rows := index.rows(key)):
            start = random.randrange(len(rows))
            yield from map(index.address, chain(rows[start:], rows[:start]))


def _entries(name: str, addresses: Iterable[_Address]) -> list[Entry]:
    return [Entry(IPv4Address(address), name, "container", has_ipv6=has_ipv6) for address, has_ipv6 in addresses]


def _round_robin(
    hosts: list[tuple[Lineage, PeerName]], addresses: Callable[[PeerName], Iterator[_Address]], depth: int = 0
) -> Iterator[_Address]:
    """Lazily yield the addresses of these hosts in round-robin order, grouping the hosts by lineage.

    The top-level groups take turns, as do the subgroups and hosts within each group. A caller that stops early
    therefore gets a fair selection: the group with the most addresses loses the most.
    """
    groups: dict[str, list[tuple[Lineage, PeerName]]] = {}
    turns: list[Iterator[_Address]] = []
    for lineage, peer in hosts:
        if len(lineage) > depth and len(hosts) > 1:
            groups.setdefault(lineage[depth], []).append((lineage, peer))
        else:
            turns.append(addresses(peer))
    turns += (_round_robin(group, addresses, depth + 1) for group in groups.values())
    random.shuffle(turns)
    waiting = deque(turns)
    while waiting:
        if (address := next(waiting[0], None)) is None:
            waiting.popleft()
        else:
            yield address
            waiting.rotate(-1)
