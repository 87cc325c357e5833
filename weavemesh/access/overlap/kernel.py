"""Writes the routing rules and routes of a plan to the kernel. All functions block."""

import errno
from collections.abc import Collection

from msgspec.structs import replace

from weavemesh.access.overlap.plan import PRIORITIES, TABLES, Plan
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.routing_rules import replace_rules
from weavemesh.linux.netlink.rtnetlink import KernelRoute, RouteSocket


def apply(netlink: RouteSocket, plan: Plan) -> None:
    """Apply what differs. Raises KernelError for the first change that failed, after trying all others."""
    held = _comparable(netlink.own_routes_in(TABLES))
    wanted = {(route.table, route.destination) for route in plan.routes}
    # A route through a router needs the route to that router.
    missing = sorted((route for route in plan.routes if route not in held), key=lambda route: bool(route.gateway))
    additions = [rtnetlink.add_route(route, replace=True) for route in missing]
    removals = [rtnetlink.remove_route(route) for route in held if (route.table, route.destination) not in wanted]
    failures = netlink.attempt(additions)
    replace_rules(netlink, plan.rules, priorities=PRIORITIES)
    failures += netlink.attempt(removals)
    for failure in failures:
        if failure is not None and failure.errno != errno.ESRCH:
            raise failure


def remove_rules(netlink: RouteSocket) -> None:
    replace_rules(netlink, (), priorities=PRIORITIES)


def _comparable(routes: Collection[KernelRoute]) -> set[KernelRoute]:
    """Return the routes without their metric, because IPv6 replaces 0 with 1024."""
    return {replace(route, metric=0) for route in routes}
