"""Decides how a host handles a single route. This module does no I/O.

If the routed network overlaps one of the host's on-link networks, the longer prefix wins, and the on-link network wins
a tie. The host's on-link routers, its containers and the addresses that it depends on always stay reachable. All other
packets for the routed network go to a gateway or are dropped. The host's other routes count only on a gateway, because
a DHCP server can push any route.
"""

from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_network

from msgspec import Struct
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.types import SPECIFIC_PREFIX_LENGTH_MIN, IPAddress, IPNetwork, overlap, within, without
from weavemesh.mesh.guard.exits import Exits
from weavemesh.mesh.peers.routes import LocalPrefix, Role, RoutedNetwork


class HostRoute(Struct, frozen=True):
    """A unicast route on this host that weavemesh did not install."""

    destination: IPNetwork
    interface: str
    router: IPAddress | None = None
    has_carrier: bool = True
    is_container_bridge: bool = False
    """True if a container engine created the interface. Such a bridge never leads to a routed network."""
    containers: tuple[IPAddress, ...] = ()
    """The addresses of the containers attached to the interface through veth pairs, if it is a bridge."""
    table: int = 0
    has_address: bool = True
    """True if the destination is the subnet of one of the interface's addresses."""

    @property
    def is_on_link(self) -> bool:
        """True if the host's own address makes the destination a neighbour. Any route can claim that."""
        return self.router is None and self.has_address

    @property
    def is_specific(self) -> bool:
        return self.destination.prefixlen >= SPECIFIC_PREFIX_LENGTH_MIN

    @property
    def is_live(self) -> bool:
        """True if the link has a carrier or is a container bridge.

        An empty container bridge has no carrier, but a container can start on it at any time.
        """
        return self.has_carrier or self.is_container_bridge


class HostNetworks(Struct, frozen=True):
    """The routes and addresses that a host has independently of the mesh."""

    routes: tuple[HostRoute, ...] = ()
    addresses: Mapping[IPAddress, str] = {}
    """The host's own addresses that lie in a routed network, each with the name of its interface."""
    down: frozenset[str] = frozenset()
    """The interfaces in `addresses` that are down or have no carrier."""
    multipath: tuple[IPNetwork, ...] = ()
    """The destinations of the routes whose next hops are not all known."""

    def overlapping(self, network: IPNetwork) -> list[HostRoute]:
        """Return the routes that overlap the network, other than default routes."""
        return [route for route in self.routes if route.is_specific and overlap(route.destination, network)]

    def routers(self, network: IPNetwork) -> dict[IPAddress, str]:
        """Return the host's on-link routers that lie in the network, each with the name of its interface."""
        links = [route for route in self.overlapping(network) if route.is_live and route.is_on_link]
        return {
            route.router: route.interface
            for route in self.routes
            if route.router and route.router in network
            if any(link.interface == route.interface and route.router in link.destination for link in links)
        }

    def touches(self, network: IPNetwork) -> bool:
        """Return whether `network` overlaps one of the host's non-default routes, or contains one of the host's
        addresses or next-hop routers.
        """
        return bool(self.overlapping(network) or self.routers(network) or any(own in network for own in self.addresses))

    def paths(self, network: IPNetwork) -> list[HostRoute]:
        """Return the host's own routes that overlap `network`, except for default routes and routes to container
        bridges.
        """
        return [route for route in self.overlapping(network) if not route.is_container_bridge]

    def defaults(self, network: IPNetwork) -> list[HostRoute]:
        """Return the default routes that cover the network."""
        return [route for route in self.routes if not route.is_specific and overlap(route.destination, network)]

    def keeps(self, address: IPAddress, *, against: IPNetwork) -> bool:
        """Return whether traffic to `address` would still bypass the mesh after the network `against` is routed through
        the mesh.

        This is true for the host's own addresses, for its next-hop routers, and for addresses covered by a local route
        that takes precedence.
        """
        is_in_prefix = any(address in route.destination for route in self.winning(against))
        return is_in_prefix or address in self.addresses or address in self.routers(against)

    def winning(self, network: IPNetwork) -> list[HostRoute]:
        """Return the host's own routes that take precedence over a route to `network` through the mesh.

        These are its on-link networks in `network`, followed by its other routes into those.
        """
        routes = self._within(network)
        links = [route for route in routes if route.is_on_link]
        others = (route for route in routes if not route.is_on_link)
        return links + [route for route in others if any(within(route.destination, on.destination) for on in links)]

    def overridden(self, network: IPNetwork) -> list[HostRoute]:
        """Return the host's own routes to all or part of `network` that lose against a route through the mesh."""
        winning = set(self.winning(network))
        return [route for route in self._within(network) if route not in winning]

    def _within(self, network: IPNetwork) -> list[HostRoute]:
        return [route for route in self.overlapping(network) if route.is_live and within(route.destination, network)]

    def exits(self, network: IPNetwork) -> Exits | None:
        """Return the ways in which the host's own routes lead to `network`, or None if they are not all known."""
        if any(overlap(destination, network) for destination in self.multipath):
            return None
        carrying = self._carrying(network)
        connected = self._connected(carrying)
        routers = set()
        for route in carrying:
            if route.router is not None:
                subnets = [subnet for subnet in connected if route.router in subnet]
                routers.add(max(subnets, key=lambda subnet: subnet.prefixlen, default=ip_network(route.router)))
        return Exits(
            interfaces=tuple(sorted({route.interface for route in carrying})),
            subnets=tuple(sorted(map(str, connected))),
            routers=tuple(sorted(map(str, routers))),
        )

    def subnets(self, network: IPNetwork) -> set[IPNetwork]:
        """Return the connected networks of the interfaces that lead to `network`. They tell where the host is."""
        return self._connected(self._carrying(network))

    def _carrying(self, network: IPNetwork) -> list[HostRoute]:
        """Return the routes that a packet for `network` can take, whichever table and interface it is bound to."""
        routes = [route for route in self.routes if overlap(route.destination, network)]
        longest: dict[tuple[int, str], int] = {}
        for route in routes:
            if within(network, route.destination):
                key = route.table, route.interface
                longest[key] = max(longest.get(key, 0), route.destination.prefixlen)
        return [
            route for route in routes if route.destination.prefixlen >= longest.get((route.table, route.interface), 0)
        ]

    def _connected(self, routes: Iterable[HostRoute]) -> set[IPNetwork]:
        links = {(route.interface, route.destination.version) for route in routes if not route.is_container_bridge}
        direct = (route for route in self.routes if route.router is None and route.is_specific)
        subnets = (route.destination for route in direct if (route.interface, route.destination.version) in links)
        # Every link has the same link-local network.
        return {subnet for subnet in subnets if not (subnet.is_link_local or subnet.is_multicast)}


class Facts(Struct, frozen=True, kw_only=True):
    """What is known about a routed network when a host decides whether to be its gateway, use a gateway, or ignore it.
    The host's own routes and addresses are passed separately.
    """

    network: IPNetwork
    is_gateway: bool = False
    """True if the operator has listed this host as a gateway."""
    is_node: bool = False
    had_own_route: bool = False
    """True if this host, as a gateway, has ever reached the routed network through a route other than its default
    route.
    """
    needed: tuple[IPAddress, ...] = ()
    """The addresses that the host depends on, such as its DNS servers, and that it would lose if the whole routed
    network went through the mesh.
    """
    services: tuple[IPNetwork, ...] = ()
    """The Service ranges of this node's cluster that the route must leave out."""
    conflict: str | None = None
    """The reason why the route conflicts with the mesh or the cluster. None if there is no conflict."""


class Decision(Struct, frozen=True):
    """How the host handles a route, and why. If the host needs a gateway, `choose_gateway` picks it separately."""

    routed: RoutedNetwork
    reason: str = ""
    """Explains why this host, although not a gateway, does not send packets for the routed network through the mesh."""
    outage: str | None = None
    """The reason why the host cannot serve the network although it is listed as a gateway."""
    collision: HostRoute | None = None
    """A local network that overlaps the route, so that one of the two is partly unreachable."""
    overridden: tuple[LocalPrefix, ...] = ()
    """The host's own routes that the route through the mesh replaces."""


def decide(facts: Facts, host: HostNetworks) -> Decision:
    """Decide whether the host is a gateway to a routed network, sends packets for it to a gateway, or does neither.
    Also decide which parts of that network bypass the mesh.
    """
    network = facts.network
    outage = _outage(facts, host) if facts.is_gateway else None
    if facts.is_gateway and outage is None:
        return Decision(_direct(RoutedNetwork(network, "gateway"), host))
    decision = _without_serving(facts, host)
    routed = replace(decision.routed, has_lost_route=facts.is_gateway and facts.had_own_route)
    return replace(decision, routed=routed, outage=outage)


def choose_gateway(
    active: PeerName | None, *, named: Sequence[PeerName], usable: Sequence[PeerName]
) -> PeerName | None:
    """Return the gateway to use.

    Switching resets connections, so the active gateway is kept until it fails and another gateway is usable.
    """
    if active in usable or (not usable and active in named):
        return active
    return next(iter(usable), None)


def _without_serving(facts: Facts, host: HostNetworks) -> Decision:
    network = facts.network
    if facts.conflict:
        return Decision(RoutedNetwork(network, "skipped"), facts.conflict)
    equal = [route for route in host.winning(network) if route.destination == network]
    for route in equal:
        reason = f"it has its own route to {network} on {route.interface}"
        if route.is_container_bridge:
            paths = tuple(LocalPrefix(network, own.interface) for own in host.winning(network))
            return Decision(RoutedNetwork(network, "skipped", paths=paths), reason, collision=route)
        return Decision(_direct(RoutedNetwork(network, "inside"), host), reason)
    if network.num_addresses == 1 and network[0] in host.addresses:
        return Decision(RoutedNetwork(network, "inside"), f"it has this address on {host.addresses[network[0]]}")
    # A node in one subnet of a VPC is inside all of it if it depends on another subnet. As a client, it would lose its
    # load balancers there, and unlike a plain host it has no lasting name by which to make it a gateway.
    bridges = {route.interface for route in host.routes if route.is_container_bridge}
    for own, interface in host.addresses.items() if facts.is_node and facts.needed else ():
        if own in network and interface not in bridges and interface not in host.down:
            reason = f"it has the address {own} on {interface}, and depends on {facts.needed[0]}"
            return Decision(_direct(RoutedNetwork(network, "inside"), host), reason)
    return _client(network, host, needed=facts.needed, services=facts.services)


def _client(
    network: IPNetwork, host: HostNetworks, *, needed: Iterable[IPAddress], services: Iterable[IPNetwork]
) -> Decision:
    exceptions = [LocalPrefix(route.destination, route.interface) for route in host.winning(network)]
    exceptions += (LocalPrefix(prefix, None) for prefix in services)
    losing = [route for route in host.overlapping(network) if route.is_live and not within(route.destination, network)]
    kept: dict[IPAddress, str | None] = {**dict.fromkeys(needed), **host.routers(network)}
    kept |= {address: route.interface for route in losing for address in route.containers if address in network}
    for address, interface in kept.items():
        if not any(address in exception.prefix for exception in exceptions):
            exceptions.append(LocalPrefix(ip_network(address), interface))
    kept_prefixes = [exception.prefix for exception in exceptions]
    prefixes = without(network, kept_prefixes)
    # The kernel matches the host's own addresses before any route, so they are listed as exceptions but need not be cut
    # out of the routes into the tunnel.
    for address, interface in host.addresses.items():
        if address in network and not any(address in exception.prefix for exception in exceptions):
            exceptions.append(LocalPrefix(ip_network(address), interface))
    role: Role = "client" if prefixes else "skipped"
    routed = RoutedNetwork(network, role, None, tuple(prefixes), exceptions=tuple(exceptions))
    own = {interface for address, interface in host.addresses.items() if address in network}
    colliding = (route for route in losing if route.is_container_bridge or route.containers or route.interface in own)
    replaced = (route for route in host.overridden(network) if without(route.destination, kept_prefixes))
    overridden = dict.fromkeys(LocalPrefix(route.destination, route.interface) for route in replaced)
    return Decision(routed, collision=next(colliding, None), overridden=tuple(overridden))


def _direct(routed: RoutedNetwork, host: HostNetworks) -> RoutedNetwork:
    """Complete `routed` for a host that reaches the routed network without a tunnel.

    `paths` is set to the host's own routes to that network, and `exceptions` to the subnets in it that belong to local
    container bridges.
    """
    network = routed.network
    paths = (
        LocalPrefix(route.destination if within(route.destination, network) else network, route.interface)
        for route in host.paths(network)
    )
    bridges = (route for route in host.winning(network) if route.is_container_bridge)
    exceptions = (LocalPrefix(route.destination, route.interface) for route in bridges)
    return replace(routed, paths=tuple(dict.fromkeys(paths)), exceptions=tuple(exceptions))


def _outage(facts: Facts, host: HostNetworks) -> str | None:
    network = facts.network
    paths = host.paths(network)
    if not paths and not facts.had_own_route:
        # An interface that is down has no routes. If it has an address in the network, assume that it is the interface
        # that normally leads there.
        for address, interface in host.addresses.items():
            if address in network and interface in host.down:
                return f"{interface} is down"
        for route in host.overlapping(network):
            if within(network, route.destination):
                return f"the container bridge {route.interface} has the network {route.destination}"
        if network.num_addresses == 1 and network[0] in host.addresses:
            return None
        paths = host.defaults(network)
    if not paths:
        return "it has no route to the network"
    return None if any(route.has_carrier for route in paths) else f"{paths[0].interface} has no carrier"
