"""The table of routed networks, written by `access.routes` and read by the tunnels, the packet filter and others."""

from collections.abc import Iterator, Mapping
from typing import Final, Literal

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import IPAddress, IPNetwork

WORKING_ROUTES: Final = "working-routes"
"""Name of the document attachment that lists the routed networks which a host reaches without any exception."""

Role = Literal["client", "gateway", "inside", "skipped"]
"""A host's role for a routed network, which is a network outside the mesh that is reached through a gateway peer.

A client sends packets for the network into a tunnel. A gateway, or a host inside the network, reaches the network
through its own routes. A host with the role `skipped` does not use the route at all.
"""


class LocalPrefix(Struct, frozen=True):
    """A part of a routed network for which this host has its own route."""

    prefix: IPNetwork
    interface: str | None
    """The interface through which packets for `prefix` leave this host. None means any interface outside the mesh."""


class RoutedNetwork(Struct, frozen=True):
    """How this host handles packets for one network outside the mesh."""

    network: IPNetwork
    role: Role
    gateway: PeerName | None = None
    """The gateway to which this host tunnels packets for the routed network. Used only in the role `client`, in which
    None means that the packets are dropped.
    """
    prefixes: tuple[IPNetwork, ...] = ()
    """The destinations for which this host installs kernel routes if it reaches the routed network through a gateway.
    They cover the network except for the prefixes in `exceptions`.
    """
    paths: tuple[LocalPrefix, ...] = ()
    """The routes by which this host reaches the routed network without a tunnel, if the host is a gateway, is inside
    that network or has a container bridge with its prefix. Empty if it uses its default route.
    """
    exceptions: tuple[LocalPrefix, ...] = ()
    """Prefixes within the network that are excluded because they belong to this host's own networks or containers."""
    has_lost_route: bool = False
    """True if this host is a gateway that has lost its own route into the network, or the link of that route."""

    @property
    def interfaces(self) -> tuple[str, ...]:
        """The sorted names of the interfaces through which this host reaches the routed network without a tunnel."""
        return tuple(sorted({path.interface for path in self.paths if path.interface}))

    def leads_to(self, address: IPAddress) -> bool:
        """Return whether this host uses the route for `address`.

        It does if the route is not skipped, and the address is in the routed network but in none of its excluded
        prefixes.
        """
        is_excepted = any(address in exception.prefix for exception in self.exceptions)
        return address in self.network and self.role != "skipped" and not is_excepted


class RouteTable:
    """The routed networks known to this host. They never overlap."""

    def __init__(self) -> None:
        self._routes: tuple[RoutedNetwork, ...] = ()
        self.changed = Notifier[()]("a change of the routes")
        self.nodes: Mapping[IPAddress, PeerName | None] = {}
        """The addresses of the Kubernetes nodes in other clouds, each with the peer that it leads to. None means that
        the packets are dropped. `access.nodes` writes them.
        """
        self.nodes_changed = Notifier[()]("a change of the nodes' addresses")
        self.shadowed: tuple[IPNetwork, ...] = ()
        """The parts of the mesh's ranges to which the host has routes of its own. `access.overlap` writes them."""
        self.shadowed_changed = Notifier[()]("a change of the host's routes into the range")

    def __iter__(self) -> Iterator[RoutedNetwork]:
        return iter(self._routes)

    def set(self, routes: tuple[RoutedNetwork, ...]) -> None:
        """Replace all routes, and notify watchers if anything has changed."""
        if routes != self._routes:
            self._routes = routes
            self.changed.notify()

    def set_nodes(self, nodes: Mapping[IPAddress, PeerName | None]) -> None:
        """Replace the nodes' addresses, and notify watchers if anything has changed."""
        if nodes != self.nodes:
            self.nodes = nodes
            self.nodes_changed.notify()

    def set_shadowed(self, networks: tuple[IPNetwork, ...]) -> None:
        if networks != self.shadowed:
            self.shadowed = networks
            self.shadowed_changed.notify()

    def tunnelled(self, address: IPAddress) -> RoutedNetwork | None:
        """Return the routed network that contains `address` if this host reaches it through a tunnel, or else None."""
        return next((route for route in self._routes if route.role == "client" and route.leads_to(address)), None)
