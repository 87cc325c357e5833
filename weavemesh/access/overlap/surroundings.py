"""Reads the addresses and routes that this host has apart from the mesh."""

import socket
from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct

from weavemesh.base.types import SPECIFIC_PREFIX_LENGTH_MIN, IPAddress, IPNetwork, within
from weavemesh.linux import host
from weavemesh.linux.interface_names import DEVICES_INTERFACE, POD_LINK
from weavemesh.linux.netlink import routing_rules
from weavemesh.linux.netlink.routing_rules import RoutingRule
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, PROTOCOL, KernelRoute, RawAddress, RouteSocket


class Surroundings(Struct, frozen=True, kw_only=True):
    """The host's own networks."""

    addresses: Mapping[IPAddress, str] = {}
    """The host's addresses with their interfaces. Those of interfaces with a default route come first."""
    routes: tuple[KernelRoute, ...] = ()
    """The unicast routes of all tables, except for default routes."""
    defaults: tuple[KernelRoute, ...] = ()
    rules: tuple[RoutingRule, ...] = ()
    to_containers: tuple[KernelRoute, ...] = ()
    """The IPv4 routes of the main table to this host's containers, and to the bridges of other CNI plugins."""
    routers: tuple[IPAddress, ...] = ()
    names: Mapping[int, str] = {}
    """The name of each interface that is not part of the mesh, by index."""
    bridges: Mapping[str, IPAddress] = {}
    """The bridges without a default route, like those of virtual machines, each with its address in a mesh range."""

    def describe(self, route: KernelRoute) -> str:
        return f"{route.destination} on {self.names[route.index or 0]}"


def read(
    netlink: RouteSocket,
    *,
    tunnel: str,
    ranges: Sequence[IPNetwork],
    gateways: Collection[bytes],
    routed: Collection[IPNetwork] | None = None,
) -> Surroundings:
    """Read the surroundings. `gateways` identifies the bridges of other CNI plugins, which are part of the mesh.

    If the `routed` networks are given, routes that bear neither on them nor on `ranges` are left out.
    This function blocks. Raises OSError if a netlink request fails.
    """
    bridges = host.bridges(netlink, tunnel, ranges, gateways=gateways)
    interfaces = dict(socket.if_nameindex())
    local = {index for index, name in interfaces.items() if name in bridges or POD_LINK.fullmatch(name)}
    ignored = tunnel, DEVICES_INTERFACE, host.IPVS
    names = {index: name for index, name in interfaces.items() if index not in local and name not in ignored}

    def is_own(raw: RawAddress) -> bool:
        return raw.index in names and raw.scope == host.GLOBAL_SCOPE and not raw.is_transient

    unicast = netlink.unicast_routes_on({*names, *local}, networks=None if routed is None else (*ranges, *routed))
    entries = list(netlink.addresses(wanted=is_own))
    # A CNI plugin may have given a new bridge or veth the host's mesh address since the bridges were listed. The host
    # would take that for a collision, and give up the address.
    bridges = host.bridges(netlink, tunnel, ranges, gateways=gateways)
    local |= {index for index, name in names.items() if name in bridges}
    names = {index: name for index, name in names.items() if index not in local}
    routes = [route for route in unicast if route.index in names and route.protocol != PROTOCOL]
    defaults = [route for route in routes if route.destination.prefixlen < SPECIFIC_PREFIX_LENGTH_MIN]
    to_containers = (route for route in unicast if route.index in local and within(route.destination, ranges[0]))
    uplinks = {route.index for route in defaults}
    entries = sorted((entry for entry in entries if entry.index in names), key=lambda entry: entry.index not in uplinks)
    addresses = {entry.address.ip: names[entry.index] for entry in entries if not entry.address.is_link_local}
    in_range = {entry.index: entry.address.ip for entry in entries if any(entry.address.ip in mesh for mesh in ranges)}
    links = {index: netlink.link(names[index]) for index in in_range.keys() - uplinks}
    return Surroundings(
        addresses=addresses,
        routes=tuple(route for route in routes if route.destination.prefixlen >= SPECIFIC_PREFIX_LENGTH_MIN),
        defaults=tuple(defaults),
        rules=tuple(rule for rule in routing_rules.read(netlink) if not rule.is_ours),
        to_containers=tuple(route for route in to_containers if route.table == MAIN_TABLE),
        routers=tuple(dict.fromkeys(route.gateway for route in routes if route.gateway is not None)),
        names=names,
        bridges={link.name: in_range[index] for index, link in links.items() if link and link.kind == "bridge"},
    )
