"""Checks what pods need from this host besides tunnels: disk space, kernel settings and routes.

The checks are read-only. When another process changes a setting or route, the agent normally restores it
(`weavemesh.mesh.tunnel.apply`). These checks also reveal the changes that it cannot undo.
"""

import asyncio
import socket
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base import private_file
from weavemesh.base.formatting import and_more
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, IPNetwork, overlap
from weavemesh.linux import claims
from weavemesh.linux.host_view import inside
from weavemesh.linux.interface_names import POD_LINK
from weavemesh.linux.netlink.host_monitor import index_of
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, RouteSocket
from weavemesh.linux.sysctl import FORWARDING, Settings
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.operations.status import codes

SETTLE_S: Final = 0.3

_NEIGHBOURS: Final = {4: ("arp_cache", "net/ipv4/neigh"), 6: ("ndisc_cache", "net/ipv6/neigh")}
_PROC_NET_STAT: Final = Path("/proc/net/stat")


async def unmet(
    mesh: Collection[IPNetwork], routes: Mapping[IPNetwork, str], routed: Collection[RoutedNetwork] = ()
) -> list[Problem]:
    """Return the problems with kernel settings and routes. `routes` maps each expected destination to its interface."""
    return await asyncio.to_thread(
        lambda: [*unmet_settings(Settings(), interfaces=set(routes.values())), *_unmet_routes(mesh, routes, routed)]
    )


async def full_disk(folder: Path) -> Problem | None:
    """Return a problem if the disk has no space left for the agent's state, or else None."""
    return await asyncio.to_thread(private_file.full_disk, folder)


def unmet_settings(
    settings: Settings, *, interfaces: Collection[str] = (), stat: Path = _PROC_NET_STAT
) -> Iterator[Problem]:
    """Yield the problems with sysctl settings. The subject of each problem is the name of the setting."""
    for version, key in FORWARDING.items():
        if settings.read(key) == "0":
            name = key.replace("/", ".")
            yield codes.FORWARDING_OFF(
                f"{name} is 0, so this host does not forward IPv{version} packets from {WORKLOAD}s",
                remedy=f"run `sysctl -w {name}=1` on the host",
                subject=name,
            )
    if settings.read(FORWARDING[4]) != "0":
        keys = (
            f"net/ipv4/conf/{interface}/forwarding" for interface in sorted(interfaces) if POD_LINK.fullmatch(interface)
        )
        if names := [key.replace("/", ".") for key in keys if settings.read(key) == "0"]:
            more = and_more(len(names) - 1)
            yield codes.FORWARDING_OFF(
                f"{names[0]} is 0, so this host does not forward the IPv4 packets of that {WORKLOAD}{more}",
                remedy=f"run `sysctl -w {names[0]}=1` on the host",
                subject=names[0],
            )
    for version, (table, folder) in _NEIGHBOURS.items():
        key = f"{folder}/default/gc_thresh3"
        limit = settings.read(key)
        if limit and _overflows(stat / table, int(limit)):
            name = key.replace("/", ".")
            yield codes.NEIGHBOURS_FULL(
                f"the kernel's IPv{version} neighbour table is full, so this host cannot reach others",
                remedy=f"run `sysctl -w {name}={4 * int(limit)}` on the host",
                subject=name,
            )


def _unmet_routes(
    mesh: Collection[IPNetwork], routes: Mapping[IPNetwork, str], routed: Collection[RoutedNetwork]
) -> Iterator[Problem]:
    if not routes and not routed:
        return
    # Do not look for missing routes to routed networks. Such a network may be split into several smaller kernel routes,
    # and the tunnel service restores those itself.
    elsewhere = {route.network for route in routed}
    to_pods = {network: name for network, name in routes.items() if network not in elsewhere}
    missing = _missing(to_pods)
    # The agent may be adding the missing routes at this moment, so they are checked again after a pause.
    if missing:
        time.sleep(SETTLE_S)
        missing = _missing(to_pods)
    if missing:
        more = f" and {len(missing) - 1} more networks" if len(missing) > 1 else ""
        yield codes.ROUTE_MISSING(
            f"this host has no route to {missing[0]}{more}, so it drops packets to {WORKLOAD}s there",
            remedy="the agent adds it by itself; if this persists, see its log",
        )
    elif overriding_route := _overriding_route(mesh, to_pods):
        yield overriding_route
    elif overriding_rule := _overriding_rule(mesh, routes, routed):
        yield overriding_rule


def _missing(wanted: Mapping[IPNetwork, str]) -> list[IPNetwork]:
    """Return the networks whose expected route is missing, or an empty list if the routes cannot be read.

    `wanted` maps each network to the interface through which it should be routed.
    """
    indexes = {name: index for index, name in socket.if_nameindex()}
    try:
        with RouteSocket() as netlink:
            routes = netlink.own_routes_to(wanted)
    except OSError:
        return []
    held = {(route.destination, route.index) for route in routes if route.table == MAIN_TABLE}
    # An interface that has been deleted in the meantime needs no route.
    return [network for network, name in wanted.items() if name in indexes and (network, indexes[name]) not in held]


def _overriding_route(mesh: Collection[IPNetwork], wanted: Mapping[IPNetwork, str]) -> Problem | None:
    """Return a problem if a route from another process takes precedence over a mesh route, or else None."""
    # The `ptp` plugin adds a route for each pod, and these are too many to compare with the routes to all peers.
    lengths = {network.prefixlen for network in wanted}
    with suppress(OSError), RouteSocket() as netlink:
        for foreign in (route.destination for route in netlink.foreign_routes(inside(mesh))):
            for network in (foreign.supernet(new_prefix=length) for length in lengths if length <= foreign.prefixlen):
                name = wanted.get(network)
                if name and (effect := _effect(netlink, foreign, {name})) and not _missing({network: name}):
                    return codes.ROUTE_OVERRIDDEN(
                        f"another route on this host {effect}, so they do not reach the {WORKLOAD}s",
                        remedy="remove that route, or use addresses outside the mesh behind it",
                    )
    return None


def _overriding_rule(
    mesh: Collection[IPNetwork], wanted: Mapping[IPNetwork, str], routed: Collection[RoutedNetwork]
) -> Problem | None:
    """Return a problem if an `ip rule` diverts packets for the mesh or for routed networks from the main routing table.

    `wanted` maps each destination to the interface through which it should be routed.
    """
    effects: dict[IPNetwork, str] = {}
    with suppress(OSError), RouteSocket() as netlink:
        # A routing rule covers whole networks, so it is enough to test one route in each network.
        for whole in mesh:
            for network, name in [pair for pair in wanted.items() if overlap(pair[0], whole)][-1:]:
                # Blame an `ip rule` only if the agent's own route still exists. A route that has just been removed
                # would misdirect packets in the same way.
                if (effect := _effect(netlink, network, {name})) and not _missing({network: name}):
                    effects[whole] = effect
        for route in routed:
            for path in route.paths[:1]:
                bridges = filter(None, (exception.interface for exception in route.exceptions))
                effects[route.network] = _effect(netlink, path.prefix, (*route.interfaces, *bridges))
        clients = [route for route in routed if route.prefixes and route.network in wanted]
        # A rule may lead to a table that has only a part of the network.
        foreign = netlink.foreign_routes(inside([route.network for route in clients])) if clients else ()
        for route in clients:
            tunnel, last = wanted[route.network], route.prefixes[-1]
            parts = (other.destination for other in foreign if route.leads_to(_sample(other.destination)))
            if not _missing({last: tunnel}):
                effects[route.network] = next(
                    filter(None, (_effect(netlink, it, {tunnel}) for it in (last, *parts))), ""
                )
    effects = {network: effect for network, effect in effects.items() if effect}
    if not effects:
        return None
    tables = {route.network: claims.ROUTED_TABLE.value for route in routed if route.prefixes}
    commands = (f"ip {'-6 ' * (it.version == 6)}rule add to {it} lookup {tables.get(it, 'main')}" for it in effects)
    first, effect = next(iter(effects.items()))
    return codes.ROUTE_OVERRIDDEN(
        f"a routing rule on this host {effect}, so they do not reach {'the mesh' if first in mesh else 'that network'}",
        remedy=f"run `{'; '.join(commands)}`",
    )


def _effect(netlink: RouteSocket, network: IPNetwork, interfaces: Collection[str]) -> str:
    """Describe where the kernel sends packets for a network, or return "" if it uses one of the expected interfaces."""
    index = netlink.index_towards(_sample(network), mark=claims.MESH_MARK.mask)
    if any(index == index_of(name) for name in interfaces):
        return ""
    # Only a wrong route is worth listing all interfaces.
    names = dict(socket.if_nameindex())
    actual = None if index is None else names.get(index, "lo")
    if actual in ("lo", *interfaces) or not any(name in names.values() for name in interfaces):
        return ""
    return f"sends packets for {network} to {actual}" if actual else f"drops packets for {network}"


def _sample(network: IPNetwork) -> IPAddress:
    """Return an address to test. The first and last addresses of a network can have their own routes."""
    return network[-2 if network.num_addresses > 2 else 0]


def _overflows(statistics: Path, limit: int) -> bool:
    """Return whether a neighbour table is currently full and has caused packet drops since boot."""
    try:
        head, *processors = (line.split() for line in statistics.read_text(encoding="ascii").splitlines())
        columns = [dict(zip(head, (int(word, 16) for word in line), strict=True)) for line in processors]
        return columns[0]["entries"] >= limit and any(column["table_fulls"] for column in columns)
    # Some kernels do not provide these statistics.
    except (OSError, ValueError, LookupError):
        return False
