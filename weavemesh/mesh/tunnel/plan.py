"""Computes the desired state of the tunnel device and its routes from the peers and their address blocks.

The blocks that a peer owns become its allowed IPs, and each gets a route into the tunnel device. If the mesh has an
IPv6 prefix, the IPv6 counterpart of each block is added too, as are the routed networks for which the peer is the
gateway, and the addresses of its Kubernetes node in another cloud.
"""

from collections.abc import Container, Iterable, Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network, ip_network
from typing import Final

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import (
    Endpoint,
    IPAddress,
    IPInterface,
    IPNetwork,
    PresharedKey,
    PrivateKey,
    PublicKey,
    overlap,
)
from weavemesh.linux import claims
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE
from weavemesh.mesh.peers.ipv6 import embedded_address, embedded_network
from weavemesh.mesh.peers.peer import PlannedPeer
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.mesh.tunnel.state import DesiredState, Route, WireGuardPeer

Tunnels = dict[PeerName, tuple[object, WireGuardPeer, tuple[Route, ...]]]
"""A cache that maps each peer to a tuple: the inputs for its tunnel, and the WireGuard configuration and routes that
were computed from those inputs.
"""

_NODE_TABLE: Final = claims.NODE_TABLE.value
_ROUTED_TABLES: Final = claims.ROUTED_TABLE.value, MAIN_TABLE
"""No route of another program competes in the first table. The second serves while our routing rules are missing."""

_address6 = lru_cache(maxsize=1)(embedded_address)
"""Returns this host's IPv6 address for its IPv4 address. The result is cached, because successive tunnel configurations
compare faster if they contain the same object.
"""


class PlanInput(Struct, frozen=True, kw_only=True):
    """All inputs from which the desired state of the tunnel device is computed."""

    interface: str
    mtu: int
    """The MTU of the device in bytes."""
    listen_port: int
    name: PeerName
    private_key: PrivateKey
    public_key: PublicKey
    address: IPv4Address | None
    """This host's mesh address, or None if it has no address yet."""
    universe: IPv4Network
    ula_prefix: IPv6Network | None
    """The mesh's /96 IPv6 prefix, or None if pods do not use IPv6."""
    ranges: Mapping[PeerName, tuple[IPv4Network, ...]]
    """The blocks that each peer owns."""
    peers: tuple[PlannedPeer, ...]
    mtus: Mapping[PeerName, int] = {}
    """Path MTU in bytes for each peer. Peers that are not listed use the device's MTU."""
    unproven: Container[PeerName] = frozenset()
    """The peers that have never answered a probe through their tunnel."""
    routed: tuple[RoutedNetwork, ...] = ()
    """Networks outside the mesh whose packets are sent to a gateway peer, or dropped if there is no gateway."""
    nodes: Mapping[IPAddress, PeerName | None] = {}
    """The addresses of Kubernetes nodes in other clouds, each with its peer if it has one."""
    shadowed: tuple[IPNetwork, ...] = ()
    """The parts of the mesh's ranges to which the host has routes of its own."""


def plan(inputs: PlanInput, tunnels: Tunnels | None = None) -> DesiredState:
    """Return the desired state of the tunnel device and its routes.

    `tunnels` is a cache that the caller keeps between calls. It ensures that successive plans reuse the same object for
    an unchanged peer, so that `incremental_diff` can skip it. With 1,000 peers this cuts the cost of a change from 33
    ms to 2 ms, and there can be five changes per second.
    """
    tunnels = {} if tunnels is None else tunnels
    before = dict(tunnels)
    tunnels.clear()
    address6 = _address6(inputs.ula_prefix, inputs.address) if inputs.ula_prefix and inputs.address else None
    addresses: list[IPInterface] = []
    if inputs.address:
        addresses.append(IPv4Interface(inputs.address))
    if address6:
        addresses.append(IPv6Interface(address6))
    # WireGuard allows only one peer per public key, so skip duplicates. Peers must prove that they own their key, so a
    # host that uses one key under two names harms only itself.
    keys = {inputs.public_key}
    peers: list[WireGuardPeer] = []
    routes: list[Route] = []
    routed_by_gateway: dict[PeerName | None, tuple[RoutedNetwork, ...]] = {}
    for routed in inputs.routed:
        routed_by_gateway[routed.gateway] = (*routed_by_gateway.get(routed.gateway, ()), routed)
    nodes_by_peer: dict[PeerName | None, tuple[IPAddress, ...]] = {}
    for address, name in inputs.nodes.items():
        nodes_by_peer[name] = (*nodes_by_peer.get(name, ()), address)
    for peer in sorted(inputs.peers, key=lambda peer: peer.name):
        if peer.name == inputs.name or peer.public_key in keys:
            continue
        keys.add(peer.public_key)
        mtu = inputs.mtus.get(peer.name, inputs.mtu)
        peer_inputs = (
            (peer.public_key, peer.preshared_key, peer.endpoints[0] if peer.endpoints else None),
            inputs.ranges.get(peer.name, ()),
            routed_by_gateway.get(peer.name, ()),
            nodes_by_peer.get(peer.name, ()),
            inputs.shadowed,
            inputs.ula_prefix,
            (inputs.address, address6),
            mtu if mtu < inputs.mtu else None,
            peer.name in inputs.unproven,
        )
        cached = before.get(peer.name)
        tunnels[peer.name] = cached = (
            cached if cached and cached[0] == peer_inputs else (peer_inputs, *_tunnel(*peer_inputs))
        )
        peers.append(cached[1])
        routes += cached[2]
    routes += unreachable_routes(inputs.universe, ula_prefix=inputs.ula_prefix, routed=inputs.routed)
    if address6:
        routes += _dead_ends((routed for routed in inputs.routed if routed.gateway not in tunnels), source=address6)
    without_tunnel = (ip_network(address) for address, name in inputs.nodes.items() if name not in tunnels)
    routes += (Route(network, "unreachable", None, table=_NODE_TABLE) for network in without_tunnel)
    return DesiredState(
        interface=inputs.interface,
        mtu=inputs.mtu,
        private_key=inputs.private_key,
        listen_port=inputs.listen_port,
        addresses=tuple(addresses),
        peers=tuple(peers),
        routes=tuple(routes),
    )


def unreachable_routes(
    universe: IPv4Network, *, ula_prefix: IPv6Network | None, routed: Iterable[RoutedNetwork]
) -> tuple[Route, ...]:
    """Return the routes that reject the packets for which there is no tunnel."""
    prefixes = (prefix for network in routed for prefix in network.prefixes)
    of_routed = (Route(prefix, "unreachable", None, table=table) for prefix in prefixes for table in _ROUTED_TABLES)
    return *_unreachable_ranges(universe, ula_prefix), *of_routed


def _dead_ends(without_gateway: Iterable[RoutedNetwork], *, source: IPv6Address) -> Iterable[Route]:
    """Return routes that lead IPv6 packets into the tunnel device, which drops them because no peer has the prefix.

    After an `unreachable` route, IPv6 picks one of the host's addresses as the source and tries again. With an address
    outside the mesh, the packet would follow the host's own routes, and only the guard's table would stop it.
    """
    parts = (part for routed in without_gateway for part in routed.prefixes if part.version == 6)
    return (Route(part, "device", source, None, part.num_addresses > 1, claims.ROUTED_TABLE.value) for part in parts)


def _tunnel(
    peer: tuple[PublicKey, PresharedKey | None, Endpoint | None],
    ranges: tuple[IPv4Network, ...],
    routed: tuple[RoutedNetwork, ...],
    node_addresses: tuple[IPAddress, ...],
    shadowed: tuple[IPNetwork, ...],
    prefix: IPv6Network | None,
    sources: tuple[IPv4Address | None, IPv6Address | None],
    mtu: int | None,
    is_unproven: bool,  # noqa: FBT001 - unpacked from a tuple
) -> tuple[WireGuardPeer, tuple[Route, ...]]:
    """Return the WireGuard configuration and the routes for one peer."""
    blocks = tuple(_with_ipv6(ranges, prefix))
    routes = []
    for block in blocks:
        source = sources[block.version == 6]
        is_shadowed = any(overlap(block, network) for network in shadowed)
        # The kernel refuses a second route with the same destination and metric.
        routes.append(Route(block, "device", source, mtu, yields=is_shadowed and block.num_addresses > 1))
        if is_shadowed:
            routes.append(Route(block, "device", source, mtu, table=_NODE_TABLE))
    routes += (
        Route(part, "device", sources[part.version == 6], mtu, part.num_addresses > 1, table)
        for route in routed
        for part in route.prefixes
        for table in _ROUTED_TABLES
    )
    of_node = tuple(map(ip_network, node_addresses))
    routes += (Route(network, "device", None, mtu, table=_NODE_TABLE) for network in of_node)
    allowed_ips = tuple(dict.fromkeys((*blocks, *(route.network for route in routed), *of_node)))
    return WireGuardPeer(*peer, allowed_ips, is_unproven), tuple(routes)


@lru_cache(maxsize=1)
def _unreachable_ranges(universe: IPv4Network, prefix: IPv6Network | None) -> tuple[Route, ...]:
    """Return the routes that reject packets to mesh addresses that no peer owns."""
    return tuple(Route(network, "unreachable", None) for network in _with_ipv6((universe,), prefix))


def _with_ipv6(networks: Iterable[IPv4Network], prefix: IPv6Network | None) -> Iterable[IPNetwork]:
    for network in networks:
        yield network
        if prefix:
            yield embedded_network(prefix, network)
