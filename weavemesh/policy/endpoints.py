"""Collects what this host knows about the endpoints of connections."""

from collections.abc import Callable
from ipaddress import IPv4Address, ip_address, ip_network
from typing import Final

from msgspec.structs import replace

from gossip import Lineage, PeerName
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT, IPAddress, IPNetwork
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.index import Owners
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.mesh.directory.service import Directory, Found
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.mesh.peers.routes import WORKING_ROUTES
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.policy.domains.node_dns_cache import cache_addresses
from weavemesh.policy.domains.service import DomainService
from weavemesh.policy.endpoint import Endpoint as Endpoint

OUTSIDE: Final = ("outside",)
"""The lineage used for addresses that no host owns, so that all such senders share one part of each shared limit."""


class Endpoints:
    """Looks up the pod, DNS names and routes that belong to an IP address."""

    def __init__(
        self, directory: Directory, peers: PeerTable, pool: AddressPool, domains: DomainService, *, nodes: NodeTable
    ) -> None:
        self._directory, self._peers, self._pool, self._domains = directory, peers, pool, domains
        self._owners = Owners({})
        self._nodes = nodes
        self._node_names: dict[IPAddress, str] = {}
        nodes.changed.watch(self._on_nodes_changed)

    def _on_nodes_changed(self) -> None:
        nodes = (self._nodes.nodes or {}).items()
        self._node_names = {ip_address(address): name for name, node in nodes for address in node.addresses}

    def at(self, address: IPAddress) -> Endpoint:
        """Return the endpoint that currently has this address."""
        user = self._directory.user(address) or self._lost_container(address)
        is_mesh = any(address in network for network in self.networks())
        names, is_resolver = self._domains.sets.learned.names_at(address.packed), address in self._domains.resolvers
        node = None if is_mesh else self._node_names.get(address)
        clusters = self._directory.clusters
        if user is not None and user[1].kind == "host" and clusters.own and clusters.of(user[0]) == clusters.own:
            node = user[1].name
        entry = None if user is None else user[1]
        both: tuple[IPAddress, ...] = ()
        if is_mesh and entry is not None and entry.has_ipv6 and self._pool.ula is not None:
            both = entry.address, self.of_version(6, entry.address)
        owner = None if user is None else user[0]
        has_unique_name = False
        if entry is not None and entry.kind == "host":
            has_unique_name = self._directory.host_names.find(entry.name.lower()).keys() == {owner}
        return Endpoint(
            address,
            entry,
            is_mesh,
            names,
            is_resolver,
            node,
            mesh_addresses=both,
            owner=owner,
            has_unique_name=has_unique_name,
            is_node=owner is not None and clusters.of(owner) is not None,
        )

    def own_host_at(self, address: IPAddress) -> Endpoint:
        """Return this host as the endpoint at any of its addresses, such as those on its LAN and on its bridges."""
        own = self.at(self._pool.address_of(HOST_IDENT) or IPv4Address(0))
        return replace(self.at(address), entry=own.entry, owner=own.owner, has_unique_name=own.has_unique_name)

    def exposed_address(self, version: int) -> IPAddress | None:
        """Return the address that `weavemesh expose` has added on this host, if any."""
        address = self._pool.address_of(EXPOSED_IDENT)
        return address and self.of_version(version, address)

    def _lost_container(self, address: IPAddress) -> Found | None:
        """Return the container at this Docker bridge address, if it has lost the mesh address that `in_mesh` needs."""
        running = self._directory.pods_and_lost()
        lost = (running[ident] for ident in self._directory.lost & running.keys())
        entry = next((entry for entry in lost if any(interface.ip == address for interface in entry.bridged)), None)
        return None if entry is None else (self._directory.own_name, entry)

    def in_mesh(self, address: IPAddress) -> IPAddress:
        """Translate a local container's Docker bridge address to its mesh address. Return other addresses unchanged."""
        container = self._directory.bridged().get(address)
        return address if container is None else self.of_version(address.version, container.address)

    def is_routed(self, address: IPAddress) -> bool:
        """Return whether this external address is in any routed network, even one that this host does not use."""
        return any(address in route.network for route in self._peers.routes)

    def is_tunnelled(self, address: IPAddress) -> bool:
        """Return whether this host leaves the packets for an external address to a gateway."""
        return self._peers.routes.tunnelled(address) is not None

    def leads_to_network(self, address: IPAddress) -> bool:
        """Return whether this host sends packets for the address to a routed network rather than to a local network."""
        return any(route.leads_to(address) for route in self._peers.routes)

    def is_routed_on(self, host: PeerName, address: IPAddress) -> bool:
        """Return whether another host states that it reaches the routed network with this address."""
        working = self._directory.attachment(host, WORKING_ROUTES).split()
        return any(address in route.network and str(route.network).encode() in working for route in self._peers.routes)

    def gateway(self, address: IPAddress) -> str | None:
        """Return the name of the gateway host through which this host currently reaches an external address, if any."""
        peer = self.gateway_peer(address)
        return peer and (self._directory.nickname(peer) or peer)

    def gateway_peer(self, address: IPAddress) -> PeerName | None:
        """Like `gateway`, but return the host's ID."""
        route = None if address in self._peers.routes.nodes else self._peers.routes.tunnelled(address)
        return route.gateway if route else None

    def is_gateway_for(self, address: IPAddress) -> bool:
        """Return whether other hosts may tunnel their packets for an external address to this host."""
        return any(route.role == "gateway" and address in route.network for route in self._peers.routes)

    def node_route(self, address: IPAddress) -> str | None:
        """Return a sentence about this host's packets to a node in another cloud, or None for any other address."""
        if address not in self._peers.routes.nodes:
            return None
        if (peer := self._peers.routes.nodes[address]) is None:
            return f"no tunnel leads to the node with the address {address}, so packets do not arrive"
        return f"packets to {address} go through the tunnel to {self._directory.display_name(peer)}"

    def has_node_routes(self) -> bool:
        """Return whether this host reaches any node through a tunnel, so that the cluster uses `--node-network`."""
        return bool(self._peers.routes.nodes)

    def is_api_server(self, address: IPAddress, port: int | None) -> bool:
        """Return whether an API server of this node's cluster listens at this address and port."""
        return str(address) in self._nodes.api_servers and port == self._nodes.api_port

    def is_service(self, address: IPAddress) -> bool:
        """Return whether only kube-proxy's NAT can deliver this host's packets for an address.

        That holds in the Service ranges, which Kubernetes reports from version 1.33 on.
        """
        is_in_range = any(address in ip_network(network) for network in self._nodes.service_ranges)
        return is_in_range and not self.is_tunnelled(address) and address not in cache_addresses()

    def name_asked(self, pod: IPAddress, address: IPAddress) -> str | None:
        """Return the domain name that a local pod recently resolved to `address`, even a name that is in no policy."""
        return self._domains.name_asked(pod, address)

    def networks(self) -> tuple[IPNetwork, ...]:
        """Return the mesh's IPv4 network and, if IPv6 is enabled, the IPv6 network that embeds it."""
        return self._pool.networks()

    def of_version(self, version: int, address: IPv4Address) -> IPAddress:
        """Convert an IPv4 mesh address to the given IP version. If the mesh has no IPv6 network, return the IPv4
        address.
        """
        return address if version == 4 or self._pool.ula is None else embedded_address(self._pool.ula, address)

    def senders(self) -> Callable[[IPAddress], Lineage]:
        """Return a thread-safe function that maps an IP address to the lineage of the host that currently owns it.

        Shared limits use the lineage to decide whose share a packet counts against. All addresses that no host owns map
        to one placeholder lineage, OUTSIDE.
        """
        if self._owners.ranges is not self._peers.ranges:
            self._owners = Owners(self._peers.ranges)
        owners, networks = self._owners, self.networks()

        def lineage(address: IPAddress) -> Lineage:
            is_mesh = any(address in network for network in networks)
            owner = owners.of(IPv4Address(address.packed[-4:])) if is_mesh else None
            return OUTSIDE if owner is None else self._peers.lineages.of(owner)

        return lineage
