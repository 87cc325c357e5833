"""Suggests a value for `--node-network` from the addresses of the nodes. This module does no I/O."""

from collections.abc import Collection, Mapping
from ipaddress import ip_network
from typing import Final

from weavemesh.access.kubelets.plan import kubelet_addresses
from weavemesh.base.types import IPAddress, IPNetwork, overlap
from weavemesh.mesh.directory.model import NodeAddresses

_PRIVATE: Final = tuple(map(ip_network, ("10.0.0.0/8", "100.64.0.0/10", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7")))
_PREFIX_LENGTHS: Final = {4: (16, 20, 24), 6: (48, 56, 64)}
"""The usual sizes of a cloud's private network by address family, largest first."""


def suggested_networks(
    nodes: Mapping[str, NodeAddresses],
    *,
    own: str = "",
    apart: Collection[str] = (),
    avoid: Collection[IPNetwork] = (),
    subnets: Collection[IPNetwork] = (),
) -> list[IPNetwork]:
    """Guess the clouds' private networks. Return an empty list if the addresses do not tell the clouds apart.

    A Node object has no prefix length. The guess is the largest usual size that separates the node `own` from the nodes
    in `apart`, which it cannot reach, and that overlaps no network in `avoid`. It must not divide the nodes in the
    `subnets` of `own`, because addresses in a node's own subnet never go into the tunnel.
    """
    networks: list[IPNetwork] = []
    for version, lengths in _PREFIX_LENGTHS.items():
        addresses = {
            name: address
            for name, node in nodes.items()
            for address in kubelet_addresses(node)
            if address.version == version
        }
        on_link = [name for name, address in addresses.items() if any(address in subnet for subnet in subnets)]
        for length in lengths:
            network_of = {name: _private_network(address, length) for name, address in addresses.items()}
            candidates = {network for network in network_of.values() if network is not None}
            is_divided = len(set(network_of.values())) > 1
            is_separated = all(network_of.get(name) not in (None, network_of.get(own)) for name in apart)
            is_free = not any(overlap(network, other) for network in candidates for other in avoid)
            keeps_subnets = all(network_of[name] == network_of.get(own) for name in on_link)
            if is_divided and is_separated and is_free and keeps_subnets:
                networks += sorted(candidates, key=lambda network: network.network_address.packed)
                break
    return networks


def _private_network(address: IPAddress, length: int) -> IPNetwork | None:
    is_private = any(address in network for network in _PRIVATE)
    return ip_network((address.packed, length), strict=False) if is_private else None
