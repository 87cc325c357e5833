"""Finds the control plane nodes whose etcd traffic depends on the mesh. This module does no I/O.

A boot can lock such a cluster out: etcd waits for the mesh, and the kubelet needs etcd to start the agent.
"""

from collections.abc import Collection
from ipaddress import ip_address
from itertools import permutations
from typing import Final

from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.kube.node import WatchedNode
from weavemesh.mesh.peers.routes import RouteTable
from weavemesh.operations.status.codes import ETCD_NEEDS_MESH

ROLES: Final = (("etcd",), ("control-plane", "master"))
"""The roles of the nodes that run etcd. Only k3s and RKE2 have the first, and their other servers run no member."""
LISTED_MAX: Final = 5


def etcd_problem(
    nodes: Collection[WatchedNode], *, own: str, networks: Collection[IPNetwork], routes: RouteTable
) -> Problem | None:
    """Return a problem if one member reaches another through the mesh.

    All nodes have the same `networks` of `--node-network`. Only a member knows what its own `routes` do.
    """
    members = _members(nodes)
    network_of = {name: next((net for net in networks if at in net), None) for name, at in members.items()}
    affected: set[str] = set()
    for client, server in permutations(members, 2):
        is_far = network_of[server] not in (None, network_of[client])
        if is_far or (client == own and routes.tunnelled(members[server])):
            affected |= {client, server}
    if not affected:
        return None
    return ETCD_NEEDS_MESH(
        f"the etcd traffic between the control plane nodes {abridged(sorted(affected), at_most=LISTED_MAX)} depends on "
        "the mesh, so a reboot can stop the cluster until you recover it by hand",
        remedy="keep all control plane nodes in one private network, and save a copy of the cluster secret",
    )


def _members(nodes: Collection[WatchedNode]) -> dict[str, IPAddress]:
    """Return the first InternalIP of each node that runs etcd, which is where the installers let it listen."""
    for roles in ROLES:
        keys = [f'"node-role.kubernetes.io/{role}":'.encode() for role in roles]
        if members := [entry for entry in nodes if any(key in entry.labels for key in keys)]:
            return {entry.node.name: ip_address(at) for entry in members for at in entry.addresses.internal[:1]}
    return {}
