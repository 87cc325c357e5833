"""Sets up the routes inside a pod's network namespace, which may have several mesh interfaces.

The host accepts a pod's packet only if the source address belongs to the interface that sent it. Replies must therefore
leave through the interface that has their source address. A pod with a single interface and a default route meets this
requirement automatically. Other pods get source-based routing: for each mesh address, a rule selects a routing table
that contains only that address's interface.

The pod's new connections use the first interface. Later interfaces get the same routes with a higher metric, as a
fallback. A routing rule can outlive its interface. This is harmless, because the table that the rule selects is then
empty.
"""

import errno
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.containers.pods.model import DEFAULT_ROUTES, AttachmentSpec, PodAddress, gateway_of
from weavemesh.linux import claims
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, KernelRoute, RouteSocket

"""Base number of the per-interface routing tables. The interface index is added to it."""
_FALLBACK_METRIC: Final = 2000
"""The routes of a pod's second and later interfaces get this metric plus the interface index. It exceeds the default
IPv6 metric of 1024, so that the first interface is preferred.
"""


def route_pod(
    spec: AttachmentSpec, address: PodAddress, index: int, inside: RouteSocket, *, is_first: bool
) -> tuple[IPNetwork, ...]:
    """Add the pod's default route, and return the destinations of the added routes.

    Only the mesh's ranges are routed if `spec` asks for no default route, or if another network already provides one.
    `is_first` is true if this is the pod's only interface besides `lo`.
    """
    earlier = () if is_first else _other_mesh_routes(index, inside)
    routed = [network for ip in address.all() for network in _route_family(spec, ip.version, index, earlier, inside)]
    if earlier or any(network not in DEFAULT_ROUTES for network in routed):
        _route_by_source(address.all(), index, inside)
        for earlier_index in {route.index for route in earlier if route.index is not None}:
            held = (assigned.address.ip for assigned in inside.addresses(earlier_index))
            _route_by_source([ip for ip in held if not ip.is_link_local], earlier_index, inside)
    return tuple(routed)


def _other_mesh_routes(index: int, inside: RouteSocket) -> tuple[KernelRoute, ...]:
    """Return the routes through the pod's other mesh interfaces."""
    gateways = {gateway_of(4), gateway_of(6)}
    return tuple(
        route
        for route in inside.routes(protocol=None)
        if route.table == MAIN_TABLE and route.gateway in gateways and route.index not in (None, index)
    )


def _route_family(
    spec: AttachmentSpec, family: int, index: int, earlier: tuple[KernelRoute, ...], inside: RouteSocket
) -> list[IPNetwork]:
    everywhere = [network for network in DEFAULT_ROUTES if network.version == family]
    mesh = [network for network in spec.mesh if network.version == family]
    taken = {route.destination for route in earlier}
    if taken.issuperset(everywhere):
        _add(everywhere, index, inside, metric=_FALLBACK_METRIC + index)
        return everywhere
    if spec.is_default and _add(everywhere, index, inside):
        return everywhere
    _add(mesh, index, inside, metric=0 if taken.isdisjoint(mesh) else _FALLBACK_METRIC + index)
    return mesh


def _add(networks: list[IPNetwork], index: int, inside: RouteSocket, *, metric: int = 0) -> bool:
    """Route `networks` through interface `index`, and return False if any of the routes already existed.

    Raises KernelError for any other failure.
    """
    routes = [
        replace(rtnetlink.gateway_route(network, gateway_of(network.version), index), metric=metric)
        for network in networks
    ]
    failures = [failure for failure in inside.attempt([rtnetlink.add_route(route) for route in routes]) if failure]
    for failure in failures:
        if failure.errno != errno.EEXIST:
            raise failure
    return not failures


def _route_by_source(addresses: Iterable[IPAddress], index: int, inside: RouteSocket) -> None:
    """Add policy routing so that packets with these source addresses leave through interface `index`."""
    table = claims.SOURCE_TABLES.value + index
    for address in addresses:
        (network,) = (network for network in DEFAULT_ROUTES if network.version == address.version)
        route = replace(rtnetlink.gateway_route(network, gateway_of(address.version), index), table=table)
        inside.perform(rtnetlink.add_route(route), rtnetlink.add_source_rule(address, table), allowed=(errno.EEXIST,))
