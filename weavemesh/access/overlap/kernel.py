"""Writes the routing rules and routes of a plan to the kernel. All functions block."""

import errno
import socket
from contextlib import suppress

from msgspec.structs import replace

from weavemesh.access.overlap.plan import Plan
from weavemesh.base.types import IPAddress
from weavemesh.linux import claims
from weavemesh.linux.interface_names import POD_LINK
from weavemesh.linux.netlink import routing_rules, rtnetlink
from weavemesh.linux.netlink.rtnetlink import KernelRoute, RouteSocket

_VANISHED = (errno.ESRCH, errno.ENODEV)


def apply(netlink: RouteSocket, plan: Plan) -> None:
    """Apply what differs. Raises KernelError for the first change that failed, after trying all others."""
    held = netlink.own_routes_in((claims.OWN_TABLE.value, claims.CONTAINER_TABLE.value))
    wanted = {(route.table, route.destination, route.metric): route for route in reversed(plan.routes)}
    missing = set(wanted.values()).difference(held)
    unwanted = (route for route in held if (route.table, route.destination, route.metric) not in wanted)
    stale = [route for route in unwanted if not _may_be_newer(route, plan)]
    # A route through a router needs the route to that router.
    ordered = sorted(missing, key=lambda route: route.gateway is not None)
    failures = netlink.attempt([rtnetlink.add_route(route, replace=True) for route in ordered])
    routing_rules.change(netlink, wanted=plan.rules)
    failures += netlink.attempt([rtnetlink.remove_route(route) for route in stale])
    for failure in failures:
        if failure is not None and failure.errno not in _VANISHED:
            raise failure


def _may_be_newer(route: KernelRoute, plan: Plan) -> bool:
    """Return whether the route leads to a pod, which may be newer than the plan. It vanishes with that pod."""
    with suppress(OSError):
        is_to_pod = POD_LINK.fullmatch(socket.if_indextoname(route.index or 0)) is not None
        return is_to_pod and route.destination[0] not in plan.colliding
    return False


def add_container(netlink: RouteSocket, *, address: IPAddress, interface: str) -> None:
    """Copy the route to a new container ahead of the next plan. Raises OSError if that fails."""
    route = replace(rtnetlink.host_route(address, socket.if_nametoindex(interface)), table=claims.CONTAINER_TABLE.value)
    netlink.perform(rtnetlink.add_route(route, replace=True))


def remove_rules(netlink: RouteSocket) -> None:
    routing_rules.change(netlink, wanted=())
