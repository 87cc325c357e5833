"""Picks from a view the routes and addresses that this host has independently of the mesh."""

from collections import defaultdict
from collections.abc import Collection
from typing import Final

from weavemesh.access.routes.decision import HostNetworks, HostRoute
from weavemesh.base.types import IPInterface, IPNetwork
from weavemesh.linux.host_view import HostView, HostViewer, inside
from weavemesh.linux.netlink.rtnetlink import KernelRoute

_BY_KERNEL: Final = 2  # RTPROT_KERNEL


def read(viewer: HostViewer, networks: Collection[IPNetwork]) -> HostNetworks:
    """Return `networks_in` a new view. This function blocks. Raises OSError if a netlink request fails."""
    return networks_in(viewer.read(networks, with_containers=True), networks)


def networks_in(view: HostView, networks: Collection[IPNetwork]) -> HostNetworks:
    """Return the routes of all tables, and the host and container addresses, that are relevant to `networks`."""
    # Ignore routes that others have added through the tunnel device, because they do not lead to a local network.
    names = view.names(without=["tunnel"])
    is_routed, held = inside(networks), view.others_routes()
    assigned: dict[int, list[IPInterface]] = defaultdict(list)
    direct = {route.index for route in held if route.gateway is None}
    for entry in view.addresses:
        if entry.index in direct:
            assigned[entry.index].append(entry.address)
    routes = tuple(
        HostRoute(
            route.destination,
            names[route.index],
            router=route.gateway,
            has_carrier=view.links[route.index].has_carrier,
            is_container_bridge=view.roles[route.index] == "containers",
            containers=view.containers.get(route.index, ()),
            table=route.table,
            has_address=_is_subnet(route, assigned[route.index]),
        )
        for route in held
        if route.index in names
    )
    entries = (entry for entry in view.addresses if entry.index in names)
    own = {entry.address.ip: entry.index for entry in entries if is_routed(entry.packed)}
    down = (index for index in own.values() if not view.links[index].has_carrier and view.roles[index] != "containers")
    return HostNetworks(
        routes,
        addresses={address: names[index] for address, index in own.items()},
        down=frozenset(names[index] for index in down),
        multipath=tuple(route.destination for route in held if route.is_multipath or route.index is None),
    )


def _is_subnet(route: KernelRoute, addresses: Collection[IPInterface]) -> bool:
    """Return whether a route leads straight to the subnet of one of these addresses of its interface."""
    if route.gateway is not None or route.is_multipath:
        return False
    destination = route.destination
    # The kernel derives these from the addresses, including the far end of a point-to-point link.
    if destination.version == 4 and route.protocol == _BY_KERNEL:
        return True
    # An address from DHCPv6 has no prefix, so its subnet comes from a router advertisement (RFC 5942).
    return any(own.network == destination or (own.network.prefixlen == 128 and own in destination) for own in addresses)
