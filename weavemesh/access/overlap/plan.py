"""Decides which of the host's own packets stay outside the tunnel. This module does no I/O.

`routing` leads these packets past the mesh's routes, and `weavemesh.mesh.guard.bypass` lets them pass.
"""

import socket
from collections.abc import Collection, Iterable, Iterator, Mapping
from functools import partial
from ipaddress import IPv4Network, ip_address, ip_network
from typing import Final

from msgspec import Struct

from weavemesh.access.overlap import routing
from weavemesh.access.overlap.routing import Selection
from weavemesh.access.overlap.surroundings import Surroundings
from weavemesh.access.routes.decision import HostNetworks, HostRoute
from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPAddress, IPNetwork, overlap, within
from weavemesh.linux import claims
from weavemesh.linux.host_view import role_of
from weavemesh.linux.netlink.routing_rules import RoutingRule, selectors
from weavemesh.linux.netlink.rtnetlink import KernelRoute
from weavemesh.mesh.guard.bypass import Bypass, Server
from weavemesh.mesh.guard.exits import Exits
from weavemesh.mesh.guard.table import DHCP_PORTS
from weavemesh.mesh.peers.routes import RoutedNetwork

ITEMS_MAX: Final = 16
"""Maximum number of addresses per family, of routers and of networks that get rules. Every packet is tested by each."""
_DNS_OVER_TLS_PORT: Final = 853
_DHCP_CLIENT_PORT, _DHCP_SERVER_PORT = DHCP_PORTS[0]
_PROTOCOLS: Final = {None: 0, "tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP}
_UNBOUND: Final = IPv4Network("0.0.0.0/32")
"""The source with which the kernel looks up a route for a socket that has no address yet."""
_unmarked: Final = partial(selectors, without_mark=claims.MESH_MARK.mask)


class Needs(Struct, frozen=True, kw_only=True):
    """What the host needs, apart from its own networks."""

    ranges: tuple[IPNetwork, ...]
    """The mesh's IPv4 range, and its IPv6 range if that is known."""
    routed: tuple[RoutedNetwork, ...] = ()
    resolvers: tuple[IPAddress, ...] = ()
    """The resolvers in the range that are outside the mesh."""
    servers: tuple[Server, ...] = ()
    """What else the agent must reach in the range."""
    ssh_ports: tuple[int, ...] = ()
    is_node: bool = False
    node_networks: tuple[IPNetwork, ...] = ()
    can_track: bool = True
    """True if the kernel can mark connections. Without that, it cannot tell where a reply belongs."""


class Plan(Struct, frozen=True, kw_only=True):
    bypass: Bypass = Bypass()
    routes: tuple[KernelRoute, ...] = ()
    rules: tuple[RoutingRule, ...] = ()
    overlapping: tuple[KernelRoute, ...] = ()
    """The host's own routes that overlap the ranges."""
    shadowed: tuple[IPNetwork, ...] = ()
    """The destinations of those among them that could be more specific than a peer's block."""
    colliding: Mapping[IPAddress, str] = {}
    """The addresses in the range that this host cannot use in the mesh, each with what it is."""

    @property
    def has_overlap(self) -> bool:
        return bool(self.overlapping or self.colliding)


def plan(needs: Needs, host: Surroundings) -> Plan:
    """Return the rules and routes for a host with these needs and networks."""
    ipv4_range = needs.ranges[0]
    overlapping = [route for route in host.routes if any(overlap(route.destination, mesh) for mesh in needs.ranges)]
    destinations = dict.fromkeys(route.destination for route in overlapping)
    shadowed = [network for network in destinations if any(within(network, mesh) for mesh in needs.ranges)]
    routers = [router for router in host.routers if router in ipv4_range][:ITEMS_MAX]
    colliding = {
        **dict.fromkeys(needs.resolvers, "a resolver of this host"),
        **dict.fromkeys(routers, "a router of this host"),
        **{own: f"this host's address on {name}" for own, name in host.addresses.items() if own in ipv4_range},
    }
    own_networks = [network for network in shadowed if network.version == 4][:ITEMS_MAX]
    used = [route for route in needs.routed if route.role == "client"]
    routed = [route.network for route in used]
    local_networks = [part.prefix for route in used for part in route.exceptions if part.interface]
    local_networks += (route.network for route in used if route.has_lost_route)
    client_networks = *own_networks, *routed
    dhcp = Server(str(ipv4_range), "udp", _DHCP_SERVER_PORT, source_port=_DHCP_CLIENT_PORT)
    bypass = Bypass(
        addresses=tuple(map(str, _addresses(host, ipv4_range))),
        servers=(*(Server(str(router)) for router in routers), *_dns_servers(needs.resolvers), dhcp, *needs.servers),
        ssh_ports=needs.ssh_ports if needs.can_track else (),
        client_networks=tuple(map(str, client_networks)) if needs.can_track else (),
        local_networks=tuple(map(str, dict.fromkeys(local_networks))),
        links={str(network): names for network in routed if (names := _interfaces_in(network, host))},
        exits=_exits(host, ipv4_range) if routers or needs.resolvers or needs.servers else None,
    )
    has_overlap = bool(overlapping or colliding)
    selections = list(_selections(bypass, needs, has_overlap=has_overlap))
    copies_rules = has_overlap or bool(needs.servers)
    rules = routing.rules(selections, host, ranges=needs.ranges, routed=routed, has_overlap=copies_rules)
    to_nodes = routing.to_nodes({network.version for network in needs.node_networks}, host, ranges=needs.ranges)
    return Plan(
        bypass=bypass,
        routes=tuple(routing.routes(selections, host, colliding=set(map(ip_network, colliding)))),
        rules=(*rules, *to_nodes),
        overlapping=tuple(overlapping),
        shadowed=tuple(shadowed),
        colliding=colliding,
    )


def _addresses(host: Surroundings, ipv4_range: IPNetwork) -> Iterator[IPAddress]:
    """Yield the host's addresses at which other machines reach it, and all that lie in the range.

    Links that are down are left out, or their connections to a routed network would follow the default route.
    """
    yield from (own for own in host.addresses if own in ipv4_range)
    reached = (own for own, name in host.addresses.items() if name not in host.down and role_of(name) != "containers")
    others = [own for own in reached if own not in ipv4_range]
    for version in (4, 6):
        yield from [own for own in others if own.version == version][:ITEMS_MAX]


def _interfaces_in(network: IPNetwork, host: Surroundings) -> tuple[str, ...]:
    """Return the interfaces with an address in `network`. The loopback interface leads nowhere, so it is left out."""
    return tuple(sorted({name for own, name in host.addresses.items() if own in network and name != "lo"}))


def _exits(host: Surroundings, ipv4_range: IPNetwork) -> Exits | None:
    routes = *host.routes, *host.defaults
    own = (
        HostRoute(route.destination, host.names[route.index or 0], route.gateway, table=route.table) for route in routes
    )
    multipath = (route.destination for route in routes if route.is_multipath)
    return HostNetworks(tuple(own), multipath=tuple(multipath)).exits(ipv4_range)


def _dns_servers(resolvers: Iterable[IPAddress]) -> Iterator[Server]:
    for resolver in map(str, resolvers):
        yield Server(resolver, "udp", DNS_PORT)
        yield Server(resolver, "tcp", DNS_PORT)
        yield Server(resolver, "tcp", _DNS_OVER_TLS_PORT)


def _selections(bypass: Bypass, needs: Needs, *, has_overlap: bool) -> Iterator[Selection]:
    """Select the packets that `bypass` lets pass, and those by which reverse path filters check their counterparts.

    A firewall's reverse path filter knows no ports, so a selection without any works best. But it also catches the
    replies to members, which then stay encrypted only by the guard's mark. So it is used only after an overlap, and not
    for an address that members reach.
    """
    ipv4_range = needs.ranges[0]
    everything = _unmarked()
    served = [route.network for route in needs.routed if route.role == "gateway"]
    yield from _to_servers(_UNBOUND, bypass.servers)
    for own in map(ip_address, bypass.addresses):
        source = ip_network(own)
        is_reached = needs.is_node or any(own in network for network in served)
        networks = [network for network in map(ip_network, bypass.client_networks) if network.version == own.version]
        if own.version == 4 and has_overlap and not is_reached:
            networks = [ipv4_range, *(network for network in networks if not within(network, ipv4_range))]
        yield from (Selection(source, network, everything) for network in networks)
        if own.version == 6 or ipv4_range in networks:
            continue
        yield from _to_servers(source, bypass.servers)
        for port in bypass.ssh_ports:
            replies = _unmarked(protocol=socket.IPPROTO_TCP, source_port=port)
            yield Selection(source, ipv4_range, replies)
        # Routers on the way to the internet can have addresses in the range, and report a smaller MTU from there.
        if not is_reached:
            yield Selection(source, ipv4_range, _unmarked(protocol=socket.IPPROTO_ICMP))


def _to_servers(source: IPNetwork, servers: Collection[Server]) -> Iterator[Selection]:
    for server in servers:
        protocol = _PROTOCOLS[server.protocol]
        chosen = _unmarked(protocol=protocol, source_port=server.source_port, port=server.port)
        yield Selection(source, ip_network(server.address), chosen)
