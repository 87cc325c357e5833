"""Reads the routes and addresses that this host has independently of the mesh."""

import socket
from collections.abc import Collection, Iterator
from pathlib import Path

from weavemesh.access.routes.decision import HostNetworks, HostRoute
from weavemesh.base.types import IPAddress, IPNetwork, overlap
from weavemesh.linux.host import LOCAL_BRIDGES, inside
from weavemesh.linux.interface_names import POD_LINK
from weavemesh.linux.netlink.rtnetlink import RouteSocket


def read(networks: Collection[IPNetwork], *, tunnel: str) -> HostNetworks:
    """Read the routes of all tables, and the host and container addresses, that are relevant to `networks`.

    This function blocks. Raises OSError if a netlink request fails.
    """
    # Ignore routes that others have added through the tunnel device, because they do not lead to a local network.
    names, is_routed = {index: name for index, name in socket.if_nameindex() if name != tunnel}, inside(networks)
    with RouteSocket() as netlink:
        held = [route for route in netlink.others_routes(networks) if route.kind == "unicast"]
        unicast = [(route, names[route.index]) for route in held if route.index in names]
        own = netlink.addresses(wanted=lambda raw: is_routed(raw.packed))
        addresses = {entry.address.ip: names[entry.index] for entry in own if entry.index in names}
        carriers = {name: _has_carrier(name) for name in {*addresses.values(), *(name for _, name in unicast)}}
        enclosing = {
            name
            for route, name in unicast
            for network in networks
            if 0 < route.destination.prefixlen < network.prefixlen and overlap(route.destination, network)
        }
        containers = {name: tuple(_containers_on(netlink, name)) for name in enclosing}
    routes = tuple(
        HostRoute(
            route.destination,
            name,
            router=route.gateway,
            has_carrier=carriers[name],
            is_container_bridge=bool(LOCAL_BRIDGES.fullmatch(name)),
            containers=containers.get(name, ()),
            table=route.table,
        )
        for route, name in unicast
    )
    down = (name for name in addresses.values() if not carriers[name] and not LOCAL_BRIDGES.fullmatch(name))
    multipath = (route.destination for route in held if route.is_multipath or route.index is None)
    return HostNetworks(routes, addresses, frozenset(down), tuple(multipath))


def _containers_on(netlink: RouteSocket, interface: str) -> Iterator[IPAddress]:
    """Yield the addresses of the containers attached to a bridge. Asking the kernel works for any container engine."""
    bridge = netlink.link(interface)
    if bridge is None or bridge.kind != "bridge":
        return
    for link in (netlink.link(name) for _, name in socket.if_nameindex() if not POD_LINK.fullmatch(name)):
        if link is not None and link.kind == "veth" and link.master == bridge.index:
            yield from netlink.peer_addresses(link) or ()


def _has_carrier(interface: str) -> bool:
    try:
        return Path("/sys/class/net", interface, "carrier").read_text().strip() == "1"
    except FileNotFoundError:
        # The mounted sysfs belongs to another network namespace, so assume that the link is up.
        return True
    except OSError:
        return False
