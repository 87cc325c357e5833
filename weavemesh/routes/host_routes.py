"""What the routes of other programs say about a network: whether this host is in it, and whether it reaches it."""

import socket
from pathlib import Path
from typing import Self

from msgspec import Struct

from weavemesh.base.types import IPNetwork, overlap
from weavemesh.linux.host import LOCAL_BRIDGES, SHORTEST_SPECIFIC
from weavemesh.linux.netlink.rtnetlink import KernelRoute, RouteSocket


class HostRoutes(Struct, frozen=True):
    """A snapshot of all routing tables."""

    routes: tuple[tuple[KernelRoute, str], ...] = ()
    """With the names of their interfaces. The host's addresses are among them, as local routes."""
    without_carrier: frozenset[str] = frozenset()

    @classmethod
    def read(cls) -> Self:
        """Blocks. Raises OSError."""
        names = dict(socket.if_nameindex())
        with RouteSocket() as netlink:
            routes = tuple(
                (route, names[route.index])
                for route in netlink.others_routes()
                if route.kind in ("unicast", "local") and route.index in names
            )
        return cls(routes, frozenset(name for name in {name for _, name in routes} if not _has_carrier(name)))

    def conflict(self, network: IPNetwork) -> str | None:
        """Why this host must leave the network to its own routes. None if it need not."""
        for route, interface in self._specific(network):
            if route.kind == "local":
                return f"it has the address {route.destination.network_address} on {interface}"
            return f"it has its own route to {route.destination} on {interface}"
        routers = (route.gateway for route, _ in self.routes if route.gateway and route.gateway in network)
        return next((f"it uses the router {router}" for router in routers), None)

    def interfaces(self, network: IPNetwork) -> tuple[str, ...]:
        """Those through which routes other than the default route lead into the network."""
        names = {interface for route, interface in self._specific(network) if route.kind == "unicast"}
        return tuple(sorted(name for name in names if not LOCAL_BRIDGES.fullmatch(name)))

    def outage(self, network: IPNetwork, *, needs_own_route: bool) -> str | None:
        """Why this host cannot be a gateway to the network now. None if it can."""
        interfaces = self.interfaces(network)
        if not interfaces and not needs_own_route:
            interfaces = tuple(interface for route, interface in self.routes if overlap(route.destination, network))
        if not interfaces:
            return "it has no route to the network"
        return f"{interfaces[0]} has no carrier" if self.without_carrier.issuperset(interfaces) else None

    def _specific(self, network: IPNetwork) -> list[tuple[KernelRoute, str]]:
        return [
            (route, interface)
            for route, interface in self.routes
            if route.destination.prefixlen >= SHORTEST_SPECIFIC and overlap(route.destination, network)
        ]


def _has_carrier(interface: str) -> bool:
    try:
        return Path("/sys/class/net", interface, "carrier").read_text().strip() == "1"
    except FileNotFoundError:
        return True  # this sysfs is that of another network namespace
    except OSError:
        return False
