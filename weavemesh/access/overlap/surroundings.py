"""Reads the addresses and routes that this host has apart from the mesh."""

import socket
from collections.abc import Collection, Mapping
from ipaddress import ip_address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.types import SPECIFIC_PREFIX_LENGTH_MIN, IPAddress, IPNetwork
from weavemesh.linux import host
from weavemesh.linux.interface_names import DEVICES_INTERFACE, POD_LINK
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, KernelRoute, RawAddress, RouteSocket

_ELSEWHERE: Final = (ip_address("192.88.99.1"), ip_address("2001:db8:ffff::1"))
"""Addresses that nobody uses (RFC 7526, RFC 3849). No packet is sent to them."""


class Surroundings(Struct, frozen=True, kw_only=True):
    """The host's own networks."""

    addresses: Mapping[IPAddress, str] = {}
    """The host's addresses with their interfaces. Those of interfaces with a default route come first."""
    routes: tuple[KernelRoute, ...] = ()
    """The unicast routes of all tables, except for default routes."""
    defaults: tuple[KernelRoute, ...] = ()
    """The route that the host's own packets take to other networks, for each address family that has one."""
    routers: tuple[IPAddress, ...] = ()
    names: Mapping[int, str] = {}
    """The name of each interface that is not part of the mesh, by index."""
    bridges: frozenset[str] = frozenset()
    """The bridges that have an address in the mesh's ranges and no default route, like those of virtual machines."""

    def describe(self, route: KernelRoute) -> str:
        return f"{route.destination} on {self.names[route.index or 0]}"


def read(
    netlink: RouteSocket, *, tunnel: str, ranges: Collection[IPNetwork], gateways: Collection[bytes]
) -> Surroundings:
    """Read the surroundings. `gateways` identifies the bridges of other CNI plugins, which are part of the mesh.

    This function blocks. Raises OSError if a netlink request fails.
    """
    of_mesh = {tunnel, DEVICES_INTERFACE, host.IPVS, *host.bridges(netlink, tunnel, ranges, gateways=gateways)}
    names = {index: name for index, name in socket.if_nameindex() if not (name in of_mesh or POD_LINK.fullmatch(name))}

    def is_own(raw: RawAddress) -> bool:
        return raw.index in names and raw.scope == host.GLOBAL_SCOPE and not raw.is_transient

    routes = netlink.unicast_routes_on(names)
    uplinks = {route.index for route in routes if route.destination.prefixlen < SPECIFIC_PREFIX_LENGTH_MIN}
    entries = sorted(netlink.addresses(wanted=is_own), key=lambda entry: entry.index not in uplinks)
    addresses = {entry.address.ip: names[entry.index] for entry in entries if not entry.address.is_link_local}
    in_range = {entry.index for entry in entries if any(entry.address.ip in network for network in ranges)}
    links = (netlink.link(names[index]) for index in in_range - uplinks)
    defaults = (_default_route(netlink, address, routes) for address in _ELSEWHERE)
    return Surroundings(
        addresses=addresses,
        routes=tuple(route for route in routes if route.destination.prefixlen >= SPECIFIC_PREFIX_LENGTH_MIN),
        defaults=tuple(route for route in defaults if route is not None and route.index in names),
        routers=tuple(dict.fromkeys(route.gateway for route in routes if route.gateway is not None)),
        names=names,
        bridges=frozenset(link.name for link in links if link is not None and link.kind == "bridge"),
    )


def _default_route(netlink: RouteSocket, elsewhere: IPAddress, routes: Collection[KernelRoute]) -> KernelRoute | None:
    """Return the default route that applies. The kernel is asked, because a VPN's rule may select another table."""
    matching = [route for route in routes if elsewhere in route.destination]
    if any(route.destination.prefixlen >= SPECIFIC_PREFIX_LENGTH_MIN for route in matching):
        in_main = (route for route in matching if route.table == MAIN_TABLE and not route.destination.prefixlen)
        return min(in_main, key=lambda route: route.metric, default=None)
    route = netlink.route_towards(elsewhere)
    # The kernel's answer includes the source address and the path MTU for that one destination.
    return None if route is None else replace(route, source=None, mtu=None)
