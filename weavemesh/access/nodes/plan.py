"""Decides which nodes' addresses this node reaches through the tunnel. This module does no I/O.

A node can write any address into its Node object, so an address counts only in a network that the operator has listed,
and only one for each node and address family. Networks that this node is in are left alone: their nodes never depend on
the mesh to reach each other.
"""

from collections.abc import Collection, Iterable, Mapping
from ipaddress import ip_address

from msgspec import Struct

from weavemesh.access.kubelets.plan import first_claimants
from weavemesh.access.routes.decision import HostNetworks, HostRoute
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.mesh.directory.model import NodeAddresses


class Plan(Struct, frozen=True, kw_only=True):
    """What this node does with the listed addresses of its cluster's nodes."""

    tunnelled: Mapping[IPAddress, str | None] = {}
    """The addresses whose packets go into the tunnel or nowhere, each with the name of its node. None means that
    several nodes claim the address, and that the first claimant is unknown.
    """
    skipped: Mapping[IPAddress, tuple[str, str]] = {}
    """The addresses that stay outside the tunnel, each with the name of its node and the reason."""
    unrouted: tuple[IPAddress, ...] = ()
    """The tunnelled addresses that the host cannot send to: the kernel looks up its own routes before the rules run."""
    own: tuple[IPAddress, ...] = ()
    """This node's addresses at which it accepts packets from the tunnel."""
    holders: Mapping[IPAddress, str] = {}
    """For each address, the name of the node that claimed it first."""


def plan(
    nodes: Mapping[str, NodeAddresses],
    *,
    own_node: str,
    networks: Collection[IPNetwork],
    host: HostNetworks,
    needed: Mapping[IPAddress, str],
    holders: Mapping[IPAddress, str],
) -> Plan:
    """Decide about each node's address.

    `needed` has the addresses of other machines that this node depends on, each with its role. `holders` comes from the
    previous plan.
    """
    claims: dict[IPAddress, list[str]] = {}
    for name, node in sorted(nodes.items()):
        for address in listed_addresses(node, networks):
            claims.setdefault(address, []).append(name)
    holders = first_claimants(claims, before=holders)
    own = [address for address, names in claims.items() if own_node in names]
    inside = {_network_of(address, networks) for address in (*own, *_uplink_addresses(host))}
    far = [network for network in networks if network not in inside]
    tunnelled, skipped = {}, {}
    for address, names in claims.items():
        if _network_of(address, far) is None:
            continue
        if reason := _reason_to_skip(address, host=host, needed=needed):
            skipped[address] = names[0], reason
        else:
            tunnelled[address] = holders.get(address)
    return Plan(
        tunnelled=tunnelled,
        skipped=skipped,
        unrouted=tuple(address for address in tunnelled if not _routes_to(address, host)),
        # An address that is not on an interface belongs to another machine, to which this node must not forward.
        own=tuple(address for address in own if address in host.addresses),
        holders=holders,
    )


def listed_addresses(node: NodeAddresses, networks: Collection[IPNetwork]) -> list[IPAddress]:
    """Return the node's first InternalIP of each address family that lies in one of the networks."""
    first: dict[int, IPAddress] = {}
    for address in map(ip_address, node.internal):
        if _network_of(address, networks) is not None:
            first.setdefault(address.version, address)
    return list(first.values())


def _network_of(address: IPAddress, networks: Iterable[IPNetwork]) -> IPNetwork | None:
    return next((network for network in networks if address in network), None)


def _uplink_addresses(host: HostNetworks) -> list[IPAddress]:
    """Return the host's addresses, except those on a bridge such as docker0."""
    bridges = {route.interface for route in host.routes if route.is_container_bridge}
    return [address for address, interface in host.addresses.items() if interface not in bridges]


def _routes_to(address: IPAddress, host: HostNetworks) -> list[HostRoute]:
    return [route for route in host.routes if address in route.destination]


def _reason_to_skip(address: IPAddress, *, host: HostNetworks, needed: Mapping[IPAddress, str]) -> str | None:
    """Return why the tunnel must not take an address, or None if it may."""
    if address in needed:
        return f"it is {needed[address]}"
    for route in _routes_to(address, host):
        if route.is_specific and route.is_on_link:
            return f"it is in this host's own network {route.destination} on {route.interface}"
    return None
