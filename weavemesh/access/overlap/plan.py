"""Decides which of the host's own packets stay outside the tunnel, and how they are routed. This module does no I/O.

The mesh's routes stay in the main table. Rules lead past them, or past the host's own routes:

- OWN_RANGE_TABLE has the host's own routes into the mesh's range. Rules select it for the host's routers, for DNS and
  DHCP, for the replies of its ssh server, and for what its addresses send to its own networks in the range.
- OWN_ROUTED_TABLE does the same for the replies to clients in routed networks.
- If the host has its own routes into the range, further rules give the mesh's routes precedence for all other packets.

`weavemesh.mesh.guard.bypass` has the nftables rules that decide which of these packets pass.
"""

import socket
from collections.abc import Collection, Iterable, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.access.overlap.surroundings import Surroundings
from weavemesh.base.types import IPAddress, IPNetwork, overlap, within
from weavemesh.linux.host import LOCAL_BRIDGES
from weavemesh.linux.netlink.routing_rules import RoutingRule
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, PROTOCOL, KernelRoute
from weavemesh.linux.resolv_conf import PORT as DNS_PORT
from weavemesh.mesh.guard.bypass import MESH_MARK, Bypass, Server
from weavemesh.mesh.guard.table import DHCP_PORTS
from weavemesh.mesh.peers.routes import NODE_TABLE, RoutedNetwork

OWN_RANGE_TABLE, OWN_ROUTED_TABLE = 6784, 6785
TABLES: Final = (OWN_RANGE_TABLE, OWN_ROUTED_TABLE)
_LATE: Final = 32_763
"""The priority of the first of three groups of rules. They come right before the main table's rule, because a rule that
another program adds without a priority goes before all others."""
_EARLY: Final = 101
"""The priority instead of _LATE if other programs' rules, such as a VPN's, would decide first."""
PRIORITIES: Final = (*range(_EARLY, _EARLY + 3), *range(_LATE, _LATE + 3))

ITEMS_MAX: Final = 16
"""Maximum number of addresses per family, of routers and of networks that get rules. Every packet is tested by each."""
_DNS_OVER_TLS_PORT: Final = 853
_DHCP_CLIENT_PORT, _DHCP_SERVER_PORT = DHCP_PORTS[0]
_PROTOCOLS: Final = {None: 0, "tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP}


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
    local: Collection[IPAddress] = ()
    """The mesh addresses that are in use on this host."""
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


def plan(needs: Needs, host: Surroundings) -> Plan:
    """Return the rules and routes for a host with these needs and networks."""
    ipv4_range = needs.ranges[0]
    overlapping = tuple(
        route for route in host.routes if any(overlap(route.destination, mesh) for mesh in needs.ranges)
    )
    inside = {route.destination: route for route in overlapping if _is_in(route.destination, needs.ranges)}
    routers = [router for router in host.routers if router in ipv4_range][:ITEMS_MAX]
    colliding = {
        **dict.fromkeys(needs.resolvers, "a resolver of this host"),
        **dict.fromkeys(routers, "a router of this host"),
        **{own: f"this host's address on {name}" for own, name in host.addresses.items() if own in ipv4_range},
    }
    own_networks = [network for network in inside if network.version == 4][:ITEMS_MAX] if needs.can_track else []
    routed = [route for route in needs.routed if route.role == "client"] if needs.can_track else []
    dhcp = Server(str(ipv4_range), "udp", _DHCP_SERVER_PORT, source_port=_DHCP_CLIENT_PORT)
    bypass = Bypass(
        addresses=tuple(map(str, _addresses(host, ipv4_range))),
        servers=(*(Server(str(router)) for router in routers), *_dns_servers(needs.resolvers), dhcp, *needs.servers),
        ssh_ports=needs.ssh_ports if needs.can_track else (),
        client_networks=tuple(map(str, (*own_networks, *(route.network for route in routed)))),
    )
    routes = list(_own_routes([ipv4_range], host, table=OWN_RANGE_TABLE))
    # The reverse path filter must still find a local container behind its own interface.
    local = {ip_network(address) for address in needs.local if address not in colliding}
    routes = [route for route in routes if route.destination not in local]
    routes += (KernelRoute(network, "throw", OWN_RANGE_TABLE, None, None, 0, PROTOCOL) for network in local)
    routes += _own_routes([prefix for route in routed for prefix in route.prefixes], host, table=OWN_ROUTED_TABLE)

    has_other_tables = any(route.table != MAIN_TABLE for route in (*overlapping, *host.defaults))
    priority = _EARLY if has_other_tables else _LATE
    rules = list(_bypass_rules(bypass, ipv4_range, own_networks=own_networks, routed=routed, priority=priority))
    for mesh in needs.ranges:
        to_mesh = RoutingRule(version=mesh.version, priority=priority + 1, table=NODE_TABLE, destination=mesh)
        if any(network.version == mesh.version for network in inside):
            rules.append(to_mesh)
        if any(route.table != MAIN_TABLE and overlap(route.destination, mesh) for route in overlapping):
            rules.append(replace(to_mesh, priority=priority + 2, table=MAIN_TABLE))
    return Plan(
        bypass=bypass,
        routes=tuple(routes),
        rules=tuple(dict.fromkeys(rules)),
        overlapping=overlapping,
        shadowed=tuple(inside),
        colliding=colliding,
    )


def _is_in(network: IPNetwork, ranges: Iterable[IPNetwork]) -> bool:
    return any(within(network, mesh) for mesh in ranges)


def _addresses(host: Surroundings, ipv4_range: IPNetwork) -> Iterator[IPAddress]:
    """Yield the host's addresses at which other machines reach it, and all that lie in the range."""
    yield from (own for own in host.addresses if own in ipv4_range)
    others = [
        own for own, name in host.addresses.items() if own not in ipv4_range and not LOCAL_BRIDGES.fullmatch(name)
    ]
    for version in (4, 6):
        yield from [own for own in others if own.version == version][:ITEMS_MAX]


def _dns_servers(resolvers: Iterable[IPAddress]) -> Iterator[Server]:
    for resolver in map(str, resolvers):
        yield Server(resolver, "udp", DNS_PORT)
        yield Server(resolver, "tcp", DNS_PORT)
        yield Server(resolver, "tcp", _DNS_OVER_TLS_PORT)


def _own_routes(networks: Iterable[IPNetwork], host: Surroundings, *, table: int) -> Iterable[KernelRoute]:
    """Return copies of the routes that the host would use for these networks without the mesh."""
    # Of several routes to one destination, the last one stays.
    ranked = sorted(host.routes, key=lambda own: (own.destination.prefixlen, own.table != MAIN_TABLE, -own.metric))
    copies: dict[IPNetwork, KernelRoute] = {}
    for network in networks:
        defaults = (route for route in host.defaults if route.destination.version == network.version)
        copies.update((network, route) for route in defaults)
        for route in ranked:
            if overlap(route.destination, network):
                copies[route.destination if within(route.destination, network) else network] = route
    return [
        replace(route, destination=destination, table=table, metric=0, protocol=PROTOCOL)
        for destination, route in copies.items()
    ]


def _bypass_rules(
    bypass: Bypass,
    ipv4_range: IPNetwork,
    *,
    own_networks: Collection[IPNetwork],
    routed: Collection[RoutedNetwork],
    priority: int,
) -> Iterator[RoutingRule]:
    base = RoutingRule(version=4, priority=priority, table=OWN_RANGE_TABLE, is_from_host=True, without_mark=MESH_MARK)
    for server in bypass.servers:
        to_server = replace(base, destination=ip_network(server.address), protocol=_PROTOCOLS[server.protocol])
        yield replace(to_server, port=server.port, source_port=server.source_port)
    for own in map(ip_address, bypass.addresses):
        # The reverse path filter reads the ports of a packet only while some rule for a port lacks `iif lo`.
        from_own = replace(base, version=own.version, source=ip_network(own), is_from_host=False)
        if own.version == 4:
            for port in bypass.ssh_ports:
                yield replace(from_own, destination=ipv4_range, protocol=socket.IPPROTO_TCP, source_port=port)
            for network in own_networks:
                yield replace(from_own, destination=network)
        if any(route.network.version == own.version for route in routed):
            yield replace(from_own, table=OWN_ROUTED_TABLE)
