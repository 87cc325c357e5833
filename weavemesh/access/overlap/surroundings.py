"""Picks from a view the addresses and routes that this host has apart from the mesh. This module does no I/O."""

from collections.abc import Collection, Mapping, Sequence

from msgspec import Struct

from weavemesh.base.types import SPECIFIC_PREFIX_LENGTH_MIN, IPAddress, IPNetwork, within
from weavemesh.linux.host import GLOBAL_SCOPE
from weavemesh.linux.host_view import HostView
from weavemesh.linux.netlink.routing_rules import RoutingRule
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, KernelRoute


class Surroundings(Struct, frozen=True, kw_only=True):
    """The host's own networks."""

    addresses: Mapping[IPAddress, str] = {}
    """The host's addresses with their interfaces. Those of interfaces with a default route come first."""
    down: frozenset[str] = frozenset()
    """The interfaces among those that are down or have no carrier."""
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


def surroundings_in(view: HostView, *, ranges: Sequence[IPNetwork], gateways: Collection[bytes]) -> Surroundings:
    """Return the surroundings. `gateways` identifies the bridges of other CNI plugins, which are part of the mesh."""
    pods = (index for index, role in view.roles.items() if role == "pod")
    local = {*pods, *view.cni_bridges(ranges, gateways=gateways)}
    others = view.names(without=("tunnel", "devices", "services"))
    names = {index: name for index, name in others.items() if index not in local}
    routes = [route for route in view.others_routes() if route.index in names]
    defaults = [route for route in routes if route.destination.prefixlen < SPECIFIC_PREFIX_LENGTH_MIN]
    to_containers = (route for route in view.routes if route.index in local and within(route.destination, ranges[0]))
    uplinks = {route.index for route in defaults}
    lasting = (entry for entry in view.addresses if entry.scope == GLOBAL_SCOPE and not entry.is_transient)
    entries = sorted((entry for entry in lasting if entry.index in names), key=lambda entry: entry.index not in uplinks)
    addresses = [(entry.index, entry.address.ip) for entry in entries]
    in_range = {index: own for index, own in addresses if index not in uplinks and any(own in mesh for mesh in ranges)}
    return Surroundings(
        addresses={own: names[index] for index, own in addresses if not own.is_link_local},
        down=frozenset(names[index] for index, _ in addresses if not view.links[index].has_carrier),
        routes=tuple(route for route in routes if route.destination.prefixlen >= SPECIFIC_PREFIX_LENGTH_MIN),
        defaults=tuple(defaults),
        rules=tuple(view.rules),
        to_containers=tuple(route for route in to_containers if route.table == MAIN_TABLE),
        routers=tuple(dict.fromkeys(route.gateway for route in routes if route.gateway is not None)),
        names=names,
        bridges={names[index]: own for index, own in in_range.items() if view.links[index].kind == "bridge"},
    )
