"""The table of Kubernetes nodes: what the API server reports about each node, and which peer runs on it.

Neither source alone is trusted for a node's mesh address: a node can write any address into its annotations, and any
peer can claim to be a node. The node and the peer must therefore name each other, and the peer must own the address.
"""

from collections.abc import Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from typing import Final

from msgspec import Struct

from gossip import Mesh, PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.base.service import Service
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.mesh.peers.table import PeerTable

NODES_MAX: Final = 5000
"""Maximum number of nodes whose address checks are cached. It equals the largest cluster that Kubernetes supports.
Larger clusters still work, but more slowly.
"""


class ClusterNodes(Struct, frozen=True, kw_only=True):
    """All nodes of the cluster by name, with the addresses of its Services and API servers."""

    nodes: Mapping[str, NodeAddresses]
    service_ranges: tuple[str, ...] = ()
    """The cluster's Service CIDRs, which Kubernetes reports from version 1.33 on."""
    api_servers: tuple[str, ...] = ()
    """The addresses behind the `kubernetes` Service, if they are known."""
    api_port: int = 0
    """The port at which these addresses serve the API, or 0 if it is unknown."""
    api_service: str = ""
    """The ClusterIP of the `kubernetes` Service, or empty if it is unknown. Its port is always 443."""


class NodePeer(Struct, frozen=True):
    """The peer that runs on a node, with the node's own mesh addresses."""

    name: str
    ipv4: str
    ipv6: str | None


class NodeTable(Service):
    """The nodes of this host's Kubernetes cluster. Other services watch the table. It is empty outside Kubernetes."""

    def __init__(self, mesh: Mesh, peers: PeerTable, pool: AddressPool, *, own_node: str | None) -> None:
        """Create an empty table of Kubernetes nodes.

        `own_node` identifies this host as "cluster-id/node-name", and is None outside Kubernetes.
        """
        self._mesh, self._peers, self._pool = mesh, peers, pool
        self._cluster = (own_node or "").partition("/")[0]
        self.nodes: Mapping[str, NodeAddresses] | None = None
        """The nodes of the cluster by name. None until the API server has listed them."""
        self.service_ranges: tuple[str, ...] = ()
        self.api_servers: tuple[str, ...] = ()
        self.api_port = 0
        self.api_service = ""
        self._confirmed: dict[str, NodePeer] = {}
        self.changed = Notifier[()]("a change of the nodes")

    def restore(self, confirmed: Mapping[str, NodePeer]) -> None:
        """Restore which peer runs on each Kubernetes node, as this agent had verified before it restarted."""
        self._confirmed.update(confirmed)

    def confirmed(self, annotated: Mapping[str, str]) -> dict[str, NodePeer]:
        """Map each Kubernetes node's name to the peer that is confirmed to run on the node.

        `annotated` maps each node's name to the peer named in the node's annotation.

        A peer stays confirmed until another peer is confirmed for the node, the peer stops claiming to be that node, or
        the peer loses its address. A policy rule that denies a node therefore stays in force while the node's agent
        restarts or the annotation is wrong.
        """
        for name, claimed in annotated.items():
            earlier = self._confirmed.pop(name, None)
            peer = self._confirm(name, PeerName(claimed), None)
            if peer is None and earlier is not None:
                peer = self._confirm(name, PeerName(earlier.name), earlier.ipv4) if self._peers.ranges else earlier
            if peer is not None:
                self._confirmed[name] = peer
        return {name: self._confirmed[name] for name in annotated if name in self._confirmed}

    def set_nodes(self, cluster: ClusterNodes) -> None:
        """Replace the table's content with what the API server reports."""
        for name in (self.nodes or {}).keys() - cluster.nodes.keys():
            self._confirmed.pop(name, None)
        self.nodes, self.service_ranges, self.api_servers = cluster.nodes, cluster.service_ranges, cluster.api_servers
        self.api_port, self.api_service = cluster.api_port, cluster.api_service
        self.changed.notify()

    def _confirm(self, node: str, peer: PeerName, address: str | None) -> NodePeer | None:
        """Verify that `peer` claims to run on `node` and owns its published mesh address.

        Return the peer's name with its IPv4 and IPv6 mesh addresses, or None if either check fails. `address` is used
        if the peer does not currently publish an address.
        """
        view = self._mesh.peer(peer)
        summary = None if view is None else summary_of(view)
        if summary is not None:
            if summary.node != f"{self._cluster}/{node}":
                return None
            address = summary.overlay_ipv4 or address
        return None if address is None else _if_owned(peer, address, self._peers.owned(peer), self._pool.ula)


@lru_cache(maxsize=NODES_MAX)
def _if_owned(peer: str, text: str, blocks: tuple[IPv4Network, ...], prefix: IPv6Network | None) -> NodePeer | None:
    """Return the peer's name and mesh addresses if the IPv4 address `text` lies in the peer's `blocks`, or else None.

    The result is cached, because the address of every Kubernetes node is verified again whenever any peer changes.
    """
    address = IPv4Address(text)
    if not any(address in block for block in blocks):
        return None
    return NodePeer(peer, str(address), None if prefix is None else str(embedded_address(prefix, address)))
