"""Builds the packet filter rules for routed networks. This module does no I/O.

A routed network is a network outside the mesh that pods reach through a gateway host. Its rules are part of the
nftables table for pods.
"""

from collections.abc import Collection, Iterator

from weavemesh.base.types import IPNetwork
from weavemesh.linux.nftables import rules as nft
from weavemesh.mesh.guard.table import DHCP_PORTS, NEIGHBOR_DISCOVERY
from weavemesh.mesh.peers.routes import RoutedNetwork

_Rules = Iterator[tuple[str, nft.Rule]]


def rules(routes: Collection[RoutedNetwork], *, mesh: tuple[IPNetwork, ...], tunnel: str, port: int) -> _Rules:
    """Yield the nftables rules that filter and masquerade the traffic of routed networks, as (chain name, rule) pairs.

    Each rule belongs at the start of its chain. `port` is the tunnel's UDP port.
    """
    ranges = {network.version: network for network in mesh}
    if any(route.role == "client" for route in routes):
        yield "outsiders", (nft.jump("from_routed"),)
        yield "from_routed", (*NEIGHBOR_DISCOVERY, nft.RETURN)
        for client, server in DHCP_PORTS:
            yield "from_routed", (nft.match("udp sport", server), nft.match("udp dport", client), nft.RETURN)
    for route in routes:
        if route.role == "client":
            yield from _client_rules(route, tunnel=tunnel, port=port)
        elif route.role == "gateway" and route.network.version in ranges:
            yield from _gateway_rules(route, mesh=ranges[route.network.version], tunnel=tunnel)


def _client_rules(route: RoutedNetwork, *, tunnel: str, port: int) -> _Rules:
    network = route.network
    for exception in route.exceptions:
        prefix, interface = exception.prefix, exception.interface
        yield "from_routed", (nft.saddr(prefix), *([nft.iifname(interface)] if interface else []), nft.RETURN)
        yield "from_tunnel", (nft.saddr(prefix), nft.DROP)
    yield "from_routed", (nft.saddr(network), nft.DROP)
    # The gateway host can forge any source address in the routed network, so accept only replies to connections that
    # this host or its pods have opened.
    for state in (nft.CT_FROM_CLIENT, nft.CT_STATE_INVALID_OR_UNTRACKED):
        yield "from_gateways", (nft.saddr(network), state, nft.DROP)
    # The gateway host's tunnel endpoint may lie in the routed network. Drop the tunnel's own packets to that network,
    # so that the tunnel is never routed through itself.
    yield "output", (nft.oifname(tunnel), nft.daddr(network), nft.match("udp sport", port), nft.DROP)


def _gateway_rules(route: RoutedNetwork, *, mesh: IPNetwork, tunnel: str) -> _Rules:
    from_member = nft.iifname(tunnel), nft.saddr(mesh)
    to_network = nft.daddr(route.network)
    for exception in route.exceptions:
        yield "from_tunnel", (nft.daddr(exception.prefix), nft.DROP)
    yield "from_tunnel", (nft.saddr(mesh), to_network, nft.ACCEPT)
    if route.interfaces:
        yield "forward", (*from_member, to_network, *(nft.no(nft.oifname(name)) for name in route.interfaces), nft.DROP)
    yield "postrouting", (*from_member, to_network, nft.goto("outwards"))
    # If the routed network is a Kubernetes Service range, destination NAT can send a packet back into the mesh.
    # Masquerade it so that replies return through this host.
    yield "postrouting", (*from_member, nft.oifname(tunnel), nft.CT_STATUS_DNAT, nft.MASQUERADE_FULLY_RANDOM)
