"""Builds the nftables table that drops packets for protected destinations outside the tunnel. This module does no I/O.

`leaving` sends the packets for these destinations to `protected`, which decides. One transaction replaces both chains.
A destination that is protected before and after a change is therefore protected during it, in whatever order the routes
change. `bypass` exempts some of the host's own traffic, and `exits` keeps the exceptions from following a host that
moves.

The boot form may meet another kernel than the agent did. It therefore uses nothing that needs a further module, such as
conntrack or `fib`, except in `node_rules`. It may also meet the tunnels and routes of a stopped agent, when it is
loaded again after a flush.
"""

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.interface_names import DEVICES_INTERFACE, HOST_PREFIX
from weavemesh.linux.nftables import rules as nft
from weavemesh.mesh.guard.bypass import CHAIN, Bypass, client_sets, clients_chain, from_own
from weavemesh.mesh.guard.exits import Exits, exception_rules, hop_sets, is_on_link
from weavemesh.mesh.guard.node_rules import NodeRules
from weavemesh.mesh.peers.routes import RoutedNetwork

NEIGHBOR_DISCOVERY: Final = nft.match("icmpv6 type", range(133, 138)), nft.match("ip6 hoplimit", 255)
DHCP_PORTS: Final = (68, 67), (546, 547)
"""The ports of the client and the server, for DHCP and DHCPv6."""
_KNOWN_SOURCE: Final = "known_source"
_PROTECTED: Final = "protected"


class Protected(Struct, frozen=True):
    """A network whose packets must not leave unencrypted."""

    network: str
    exceptions: tuple[tuple[str, str | None], ...] = ()
    """The prefixes that stay local, each with its interface, or with None for any interface."""
    is_local: bool = False
    """True if the host has its own route to the network. Only its own and its containers' packets are dropped."""


def of_routes(routes: Iterable[RoutedNetwork]) -> Iterator[Protected]:
    """Yield the destinations that the routed networks add."""
    for route in routes:
        if route.role == "client" or (route.role == "skipped" and route.exceptions):
            yield Protected(str(route.network), tuple((str(part.prefix), part.interface) for part in route.exceptions))
        # If the host's own link to the network goes down, packets must not follow the default route.
        interfaces = dict.fromkeys(part.interface for part in (*route.paths, *route.exceptions))
        prefixes = dict.fromkeys(str(path.prefix) for path in route.paths)
        for prefix in prefixes:
            yield Protected(prefix, tuple((prefix, name) for name in interfaces), is_local=True)
        # The rest of the network follows the default route, but only for as long as the host stays there.
        whole = str(route.network)
        if whole not in prefixes and (route.role == "inside" or (route.role == "gateway" and prefixes)):
            yield Protected(whole, ((whole, None),), is_local=True)


class Destinations(Struct, frozen=True, kw_only=True):
    """All that the guard protects."""

    tunnel: str
    ranges: tuple[Protected, ...] = ()
    routed: tuple[Protected, ...] = ()
    bypass: Bypass = Bypass()
    spares_bridged: bool = False
    """True if the kernel can tell the frames that a bridge passes on from the packets that this host routes."""
    exits: dict[str, Exits] = {}
    """The exits of the routed networks' exceptions, by prefix. An exception without any holds everywhere."""
    node: NodeRules | None = None
    """None if this host is not a Kubernetes node."""

    def table(self, *, at_boot: bool = False, with_nodes: bool = False) -> nft.Table:
        """Build the table. `at_boot` also lets connected networks pass, because the host may have moved.

        `with_nodes` keeps the boot form's rules for other nodes, which have their own table only later.
        """
        if at_boot:
            return self._boot_table()
        to_far = tuple(self.node.to_far()) if self.node and with_nodes else ()
        rules = (*self._unprotected(), *self._bridged(), (nft.jump(CHAIN),), *to_far, *self._ranges(), *self._routed())
        ranges = _networks(self.ranges)
        bypass = self.bypass.chains(ranges=ranges, local=self._local(), mesh_interfaces=self.mesh_interfaces())
        leaving = nft.base_chain(claims.LEAVING, self._leaving(has_far=bool(to_far)))
        chains = leaving, nft.Chain(_PROTECTED, rules), *bypass
        return self._table(chains, (*hop_sets(), *self.bypass.sets()), has_node_rules=bool(to_far))

    def _leaving(self, *, has_far: bool) -> Iterator[nft.Rule]:
        decide = nft.goto(_PROTECTED)
        for network in dict.fromkeys(_networks((*self.ranges, *self.routed))):
            yield nft.daddr(network), decide
        # The addresses of other nodes lie anywhere.
        if has_far:
            yield (decide,)

    def _boot_table(self) -> nft.Table:
        served = _networks(protected for protected in self.routed if protected.is_local)
        of_node = tuple(self._node_at_boot(self.node)) if self.node else ()
        rules = (
            *self._unprotected(),
            *self._bridged_at_boot(),
            *self.bypass.at_boot(served=served, known_source=nft.jump(_KNOWN_SOURCE)),
            *of_node,
            *self._ranges_at_boot(),
            *self._routed(at_boot=True),
        )
        protected = _networks((*self.ranges, *self.routed))
        clients = clients_chain(protected=protected, local=self._local(), mesh_interfaces=self.mesh_interfaces())
        chains = nft.base_chain(claims.LEAVING, rules), nft.Chain(_KNOWN_SOURCE, tuple(self._known_source())), clients
        return self._table(chains, (*hop_sets(), *self.bypass.sets(), *client_sets()), has_node_rules=bool(of_node))

    def _table(self, chains: tuple[nft.Chain, ...], sets: tuple[nft.Map, ...], *, has_node_rules: bool) -> nft.Table:
        if self.node and has_node_rules:
            chains += tuple(self.node.chains(is_own=self._is_own()))
            sets += tuple(self.node.sets())
        return nft.Table(claims.GUARD.name, chains, sets)

    def _is_own(self) -> nft.Part:
        """Match the host's own packets. The test for old kernels misses the last ones of a closed socket."""
        return nft.NOT_FORWARDED if self.spares_bridged else nft.FROM_OWN_SOCKET

    def _node_at_boot(self, node: NodeRules) -> Iterator[nft.Rule]:
        yield from node.to_far()
        yield from map(node.to_servers, dict.fromkeys(_networks(self.routed)))
        # Only a node whose router or resolver was in the range can expect a new resolver there.
        if self.bypass.exits is not None:
            yield from (node.to_resolvers(network, is_own=self._is_own()) for network in _networks(self.ranges[:1]))

    def mesh_interfaces(self) -> tuple[str, ...]:
        """Return the interfaces behind which mesh addresses are. A trailing `*` is a wildcard."""
        bridges = (name for protected in self.ranges for _, name in protected.exceptions if name)
        return *self._own_interfaces(), *dict.fromkeys(bridges)

    def _local(self) -> list[IPNetwork]:
        return [ip_network(prefix) for protected in self.routed for prefix, _ in protected.exceptions]

    def _own_interfaces(self) -> tuple[str, ...]:
        return self.tunnel, f"{HOST_PREFIX}*", DEVICES_INTERFACE

    def _unprotected(self) -> Iterator[nft.Rule]:
        for name in (*self._own_interfaces(), "lo"):
            yield nft.oifname(name), nft.ACCEPT
        # A packet in a VRF passes this chain again, with its real interface.
        yield nft.OIFKIND_VRF, nft.ACCEPT
        yield *NEIGHBOR_DISCOVERY, nft.ACCEPT
        for client, server in DHCP_PORTS:
            yield nft.match("udp sport", client), nft.match("udp dport", server), nft.FROM_OWN_SOCKET, nft.ACCEPT

    def _bridged(self) -> Iterator[nft.Rule]:
        if self.spares_bridged:
            yield nft.BRIDGED, nft.ACCEPT

    def _bridged_at_boot(self) -> Iterator[nft.Rule]:
        """Spare bridged frames without `fib`. They have a link header, but no input interface."""
        if self.spares_bridged:
            is_bridged = nft.OIFKIND_BRIDGE, nft.NOT_FORWARDED, nft.HAS_LINK_HEADER
            for network in _networks((*self.ranges, *self.routed)):
                # Before Linux 5.5, routed packets differ only in their router, and only in IPv4.
                on_link = is_on_link(network) if network.version == 4 else ()
                yield nft.daddr(network), *is_bridged, *on_link, nft.ACCEPT

    def _ranges(self) -> Iterator[nft.Rule]:
        for protected in self.ranges:
            for prefix, bridge in protected.exceptions:
                yield nft.daddr(ip_network(prefix)), _through(bridge), nft.ACCEPT
            yield nft.daddr(ip_network(protected.network)), nft.DROP

    def _ranges_at_boot(self) -> Iterator[nft.Rule]:
        for protected in self.ranges:
            network = ip_network(protected.network)
            on_link = is_on_link(network)
            # Another plugin's bridge may have become the uplink.
            for _, bridge in protected.exceptions:
                yield nft.daddr(network), _through(bridge), *on_link, nft.ACCEPT
            for name in self.mesh_interfaces():
                yield nft.daddr(network), nft.iifname(name), nft.DROP
            # Without a router, or with an IPv6 one, any IPv4 route makes the destination look like a neighbour.
            yield nft.daddr(network), nft.saddr(network), *on_link, nft.ACCEPT
            yield nft.daddr(network), nft.DROP

    def _routed(self, *, at_boot: bool = False) -> Iterator[nft.Rule]:
        for protected in self.routed:
            for prefix, interface in protected.exceptions:
                yield from self._exception(prefix, interface=interface, at_boot=at_boot)
            network = ip_network(protected.network)
            if at_boot or protected.is_local:
                # A route wins against a larger connected network, in which the host usually has an address elsewhere.
                yield nft.daddr(network), nft.saddr(network), *is_on_link(network), nft.ACCEPT
            pods = (nft.saddr(mesh) for mesh in _networks(self.ranges) if mesh.version == network.version)
            for source in (nft.FROM_OWN_SOCKET, nft.IIFKIND_BRIDGE, *pods) if protected.is_local else [()]:
                yield nft.daddr(network), source, nft.DROP

    def _exception(self, prefix: str, *, interface: str | None, at_boot: bool) -> Iterator[nft.Rule]:
        network = ip_network(prefix)
        verdict = nft.jump(_KNOWN_SOURCE) if at_boot else nft.ACCEPT
        match = nft.daddr(network), _through(interface)
        return exception_rules(match, network=network, exits=self.exits.get(prefix), verdict=verdict)

    def _known_source(self) -> Iterator[nft.Rule]:
        """Refuse an exception to a socket with an address from another network, such as a larger connected one."""
        known = filter(None, (*self.exits.values(), self.bypass.exits))
        subnets = dict.fromkeys(ip_network(subnet) for known_exits in known for subnet in known_exits.subnets)
        for network in (*subnets, *_networks(self.ranges)):
            yield nft.saddr(network), nft.ACCEPT
        for version in nft.ADDRESS_TYPES:
            yield from_own(version), nft.ACCEPT
        yield nft.FROM_OWN_SOCKET, nft.RETURN
        yield (nft.ACCEPT,)


def _networks(destinations: Iterable[Protected]) -> list[IPNetwork]:
    return [ip_network(protected.network) for protected in destinations]


def _through(interface: str | None) -> nft.Part:
    return nft.oifname(interface) if interface else ()
