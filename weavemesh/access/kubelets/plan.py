"""Decides which kubelets are reached through the mesh. This module does no I/O.

Connections to a kubelet are forwarded only if the tunnel to its node works and the tunnel's endpoint is not one of the
node's InternalIP addresses. If the endpoint is an InternalIP, the node is directly reachable. Its connections then
bypass the mesh, so that `kubectl exec` on that node keeps working during a mesh outage.

An address that `--node-network` carries at all ports is left alone, so that policies see the same address at each port.

A node can write any address into its Node object. If several nodes claim an address, the address is forwarded to the
node that claimed it first. If the first claimant is unknown, the address is not forwarded at all.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from ipaddress import ip_address

from msgspec import Struct

from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.mesh.directory.model import NodeAddresses


class Tunnel(Struct, frozen=True, kw_only=True):
    """A working tunnel to a node."""

    endpoint: IPAddress
    """The address to which WireGuard sends the tunnel's packets: the node itself, its NAT or a relay."""
    mesh_addresses: tuple[IPAddress, ...]
    """The node's own addresses in the mesh."""


class Plan(Struct, frozen=True, kw_only=True):
    """The kubelets that this host reaches through the mesh rather than directly, and the kubelet addresses that several
    nodes claim.
    """

    forwarded: tuple[ForwardedKubelet, ...] = ()
    holders: Mapping[IPAddress, str] = {}
    """For each node address, the name of the node that claimed it first."""
    shared: Mapping[IPAddress, tuple[str, ...]] = {}
    """Kubelet addresses that are claimed by several nodes, each with the names of those nodes."""


def plan(
    nodes: Mapping[str, NodeAddresses],
    *,
    tunnels: Mapping[str, Tunnel],
    direct: Collection[IPAddress],
    mesh: Collection[IPNetwork],
    before: Plan,
    refused: Collection[IPAddress] = (),
) -> Plan:
    """Decide which kubelet addresses to forward through the mesh.

    `tunnels` is keyed by node name. `direct` lists the addresses that are never forwarded, such as this host's own.
    `refused` lists those that `weavemesh.access.nodes` sends into the tunnel although their node drops the packets, as
    during the rolling update that adds `--node-network`. They cannot be reached directly, wherever the tunnel ends.
    """
    claims: dict[IPAddress, list[str]] = {}
    for name, node in sorted(nodes.items()):
        for address in map(ip_address, node.addresses):
            claims.setdefault(address, []).append(name)
    holders = first_claimants(claims, before=before.holders)
    reached = {*direct, *(tunnel.endpoint for tunnel in tunnels.values() if tunnel.endpoint not in refused)}
    forwarded = (
        ForwardedKubelet(node=name, address=str(address), mesh_address=str(target))
        for name, tunnel in sorted(tunnels.items())
        for address, target in _address_pairs(nodes[name], tunnel, refused=refused)
        if holders.get(address) == name and address not in reached and not any(address in network for network in mesh)
    )
    dialled = (address for node in nodes.values() for address in kubelet_addresses(node))
    shared = {address: tuple(names) for address in dialled if len(names := claims.get(address, ())) > 1}
    return Plan(forwarded=tuple(forwarded), holders=holders, shared=shared)


def first_claimants(
    claims: Mapping[IPAddress, Sequence[str]], *, before: Mapping[IPAddress, str]
) -> dict[IPAddress, str]:
    """Return the node that claimed each address first, if that is known. `before` is the previous result."""
    holders = {address: name for address, name in before.items() if name in claims.get(address, ())}
    return holders | {address: names[0] for address, names in claims.items() if len(names) == 1}


def kubelet_addresses(node: NodeAddresses) -> list[IPAddress]:
    """Return the node's first usable InternalIP of each address family. Kubelet clients ignore the others."""
    first: dict[int, IPAddress] = {}
    for address in map(ip_address, node.internal):
        if not (address.is_loopback or address.is_link_local or address.is_multicast or address.is_unspecified):
            first.setdefault(address.version, address)
    return list(first.values())


def _address_pairs(
    node: NodeAddresses, tunnel: Tunnel, *, refused: Collection[IPAddress]
) -> Iterator[tuple[IPAddress, IPAddress]]:
    """Yield each address of a node's kubelet with the mesh address to which connections to it are redirected.

    Yield nothing if this host can reach the node's own addresses without the mesh.
    """
    is_direct = tunnel.endpoint in map(ip_address, node.internal)
    for address in kubelet_addresses(node):
        if address in refused or not is_direct:
            yield from ((address, target) for target in tunnel.mesh_addresses if target.version == address.version)
