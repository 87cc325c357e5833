"""Decides from the list of nodes which nodes to dial, which peer is the founder, and which peers to remove.

The founder is the peer that creates the mesh of a cluster. This module does no I/O: `weavemesh.kube.node_controller`
and `weavemesh.kube.founder_election` act on its decisions.
"""

import hashlib
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from itertools import islice
from typing import Final

from msgspec import Struct

from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import PEER, RING, Node

TARGETS_MAX: Final = 16
"""Maximum number of nodes that each node dials. The remaining nodes are discovered through gossip.

16 is enough for a mesh of any size: a random graph of N nodes with k links each is partitioned with a probability of
about N·e^-k.
"""
PUBLIC_TARGETS_MIN: Final = 3
"""Number of nodes with a public address that a sample includes, if there are that many. Between private networks, they
are the only targets that answer.
"""


class Member(Struct, frozen=True):
    """A peer of the mesh that runs on a Kubernetes node."""

    peer: str
    node: str
    """The ID of the peer's node, in the format of `node_id`."""
    is_reachable: bool = False
    """True if the peer can be reached over a path of control links."""


def node_id(cluster: str, node: str) -> str:
    """Return the mesh-wide ID of a cluster's node. Each peer publishes the ID of its own node."""
    return f"{cluster}/{node}"


def agreed_cluster(members: Collection[Member], nodes: Collection[Node], *, own: str, cluster: str) -> str:
    """Return the cluster ID that most nodes use. `cluster` is the ID that the node `own` has used so far.

    Nodes can disagree on the ID after the ConfigMap that names the mesh's founder has been deleted and recreated. A
    node votes only if its annotation names a peer, and that peer reports running on the node. A new node has no
    annotation yet, so it does not vote and adopts the ID of the existing nodes.
    """
    annotated = {(node.name, node.annotation(PEER)) for node in nodes}
    if all(node.name != own for node in nodes):
        return cluster
    claims = ((*member.node.partition("/"), member.peer) for member in members)
    votes = Counter(claimed for claimed, _, node, peer in claims if claimed and (node, peer) in annotated)
    return min(votes, key=lambda claimed: (-votes[claimed], claimed), default=cluster)


def nodes_to_dial(own: str, nodes: Collection[Node], *, founder: str | None) -> list[Node]:
    """Return the nodes to dial: all other nodes in a small cluster, or else a random sample.

    The sample always includes `founder`, the node that was elected to create the mesh, and some nodes that have a
    public address.
    """
    others = (node for node in nodes if node.name != own and node.is_linux)
    candidates = sorted(others, key=lambda node: _random_key(own, node.name))
    public = list(islice((node.name for node in candidates if node.advertised()), PUBLIC_TARGETS_MIN))
    chosen = sorted(candidates, key=lambda node: node.name != founder and node.name not in public)[:TARGETS_MAX]
    return sorted(chosen, key=lambda node: node.name)


def targets_of(nodes: Iterable[Node]) -> tuple[str, ...]:
    """Return the endpoints of the given nodes, without duplicates."""
    return tuple(dict.fromkeys(endpoint for node in nodes for endpoint in node.endpoints()))


def choose_founder(nodes: Iterable[Node], *, own: str, peer: str) -> tuple[str, str]:
    """Choose the peer that creates the cluster's mesh, when no ConfigMap names one. Return its peer name and its node.

    Normally the choice is `peer`, which runs on this node (`own`). If another node's peer is already in a mesh, the
    ConfigMap must have been deleted by mistake. That other peer is then chosen, to keep the existing mesh.
    """
    for node in nodes:
        member = node.annotation(PEER)
        if node.name != own and member is not None and node.annotation(RING):
            return member, node.name
    return peer, own


def founder_is_lost(record: FounderRecord, own: str, nodes: Collection[Node]) -> bool:
    """Return whether the founder's node was deleted before any other peer joined the mesh.

    Call this only for a peer that is neither the founder nor in a mesh. A peer that is just joining may not have
    annotated its node yet, so the result must stay true for a while before a new founder is chosen.
    """
    if any(node.annotation(RING) for node in nodes if node.name != own):
        return False
    # If the peer that was elected to create the mesh ran on this node, it is gone, because this peer runs here now.
    return record.node == own or all(node.name != record.node for node in nodes)


def peers_to_remove(members: Collection[Member], nodes: Collection[Node], *, own: str, cluster: str) -> frozenset[str]:
    """Return the unreachable peers whose node was deleted or now runs a different peer.

    Reachable peers are never removed, because anyone who can modify Node objects could otherwise evict working peers
    from the mesh. For the same reason, a node's annotation is trusted only if the annotated peer also reports running
    on that node.
    """
    peers = _peer_by_node(nodes, own=own, cluster=cluster)
    confirmed = {(member.peer, member.node) for member in members}
    return frozenset(
        member.peer
        for member in members
        if _is_deleted(member, peers, cluster)
        or (
            (annotated := peers.get(member.node)) and annotated != member.peer and (annotated, member.node) in confirmed
        )
        if not member.is_reachable
    )


def peers_still_running(
    members: Collection[Member], nodes: Collection[Node], *, own: str, cluster: str
) -> frozenset[str]:
    """Return the peers that are still reachable although their node was deleted."""
    peers = _peer_by_node(nodes, own=own, cluster=cluster)
    return frozenset(member.peer for member in members if _is_deleted(member, peers, cluster) and member.is_reachable)


def _peer_by_node(nodes: Collection[Node], *, own: str, cluster: str) -> Mapping[str, str | None]:
    """Map each node's `node_id` to the peer in its annotation, or to None if it has no annotation.

    The result is empty if `nodes` lacks this node. That happens if `nodes` comes from another cluster or if this node
    was deleted. In both cases, this node must not remove any peers from the mesh.
    """
    peers = {node_id(cluster, node.name): node.annotation(PEER) for node in nodes}
    return peers if node_id(cluster, own) in peers else {}


def _is_deleted(member: Member, peers: Mapping[str, str | None], cluster: str) -> bool:
    """Return whether a peer's node was deleted. This is never true for peers of other clusters."""
    return bool(peers) and member.node.partition("/")[0] == cluster and member.node not in peers


def _random_key(own: str, node: str) -> bytes:
    """Return a sort key that puts the other nodes in a pseudorandom order, which is stable for each `own` node."""
    return hashlib.sha256(f"{own}\0{node}".encode()).digest()
