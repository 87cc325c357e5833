"""The nodes of Kubernetes as policies see them: what the API server says, and their addresses in the mesh.

Neither source is trusted alone with such an address. A node can write any address into its annotations, and any peer
can claim to be a node. So the node must name the peer, the peer must name the node, and it must own the address.
"""

from collections.abc import Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from typing import Final

from msgspec import Struct

from gossip import Mesh, PeerName
from weavemesh.control.address_pool import AddressPool
from weavemesh.peers.ipv6 import embedded_address
from weavemesh.peers.summary import summary_of
from weavemesh.peers.table import PeerTable
from weavemesh.policy.model import Node
from weavemesh.policy.requests import NodeDetails

NODES_MAX: Final = 5000
"""As many as Kubernetes supports. More only take longer."""


class NodePeer(Struct, frozen=True):
    """The peer of a node, and its own addresses in the mesh."""

    name: str
    ipv4: str
    ipv6: str | None


class NodePeers:
    """Finds the peers of nodes."""

    def __init__(self, mesh: Mesh, peers: PeerTable, pool: AddressPool, *, own_node: str | None) -> None:
        """`own_node` is "cluster/name"."""
        self._mesh, self._peers, self._pool = mesh, peers, pool
        self._cluster = (own_node or "").partition("/")[0]

    def confirmed(self, annotated: Mapping[str, str], before: Mapping[str, NodePeer]) -> dict[str, NodePeer]:
        """The confirmed peers by the names of their nodes. `annotated` has the peer that each node names.

        A peer of `before` stays until another one is confirmed, or it contradicts. So a rule that denies a node has no
        gap while an agent restarts, or while an annotation is wrong.
        """
        confirmed = {}
        for name, claimed in annotated.items():
            earlier = before.get(name)
            peer = self._confirm(name, PeerName(claimed), None)
            if peer is None and earlier is not None:
                peer = self._confirm(name, PeerName(earlier.name), earlier.ipv4) if self._peers.ranges else earlier
            if peer is not None:
                confirmed[name] = peer
        return confirmed

    def _confirm(self, node: str, peer: PeerName, address: str | None) -> NodePeer | None:
        """The peer, if it is on this node and owns its address. `address` is taken while it tells none."""
        view = self._mesh.peer(peer)
        summary = None if view is None else summary_of(view)
        if summary is not None:
            if summary.node != f"{self._cluster}/{node}":
                return None
            address = summary.overlay_ipv4 or address
        return None if address is None else _if_owned(peer, address, self._peers.owned(peer), self._pool.ula)


def with_mesh_addresses(nodes: Mapping[str, NodeDetails], peers: Mapping[str, NodePeer]) -> tuple[Node, ...]:
    """The nodes for the model."""
    in_mesh = {name: tuple(filter(None, (peer.ipv4, peer.ipv6))) for name, peer in peers.items()}
    return tuple(
        Node(name, node.labels, tuple(dict.fromkeys((*node.addresses, *in_mesh.get(name, ())))))
        for name, node in sorted(nodes.items())
    )


@lru_cache(maxsize=NODES_MAX)
def _if_owned(peer: str, text: str, blocks: tuple[IPv4Network, ...], prefix: IPv6Network | None) -> NodePeer | None:
    """Cached, because all nodes are checked at each change of any peer."""
    address = IPv4Address(text)
    if not any(address in block for block in blocks):
        return None
    return NodePeer(peer, str(address), None if prefix is None else str(embedded_address(prefix, address)))
