"""Tracks which Kubernetes cluster each host belongs to.

A host declares its cluster in its record, but the claim may be false. This host can confirm the claim only for the
nodes of its own cluster, where each Node object names the peer that runs on the node. If this host's cluster has a
name, the confirmed peers are saved to disk. Policies then match the same pods even if the agent restarts while the API
server is unreachable.
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from gossip import Mesh, PeerName
from weavemesh.base import state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.formatting import abridged, display_name, printable
from weavemesh.base.grace import Condition, Finding
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.mesh.directory import codes
from weavemesh.mesh.directory.model import CLUSTER_LABEL, Entry
from weavemesh.mesh.directory.nodes import NodeTable
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.mesh.peers.table import PeerTable

LISTED_MAX: Final = 4
"""Maximum number of clusters or hosts that are listed in a status line or a problem."""
_SHORT_ID_CHARACTERS: Final = 8


class Cluster(NamedTuple):
    """The ID of a Kubernetes cluster, and its name if it has been given one."""

    id: str
    name: str | None

    @property
    def display_name(self) -> str:
        """The display name of the cluster: its name, or a prefix of its ID if it has no name."""
        return self.name or printable(self.id[:_SHORT_ID_CHARACTERS])


def cluster_of(node: str | None, name: str | None) -> Cluster | None:
    """Return the Kubernetes cluster of `node`, which has the form "cluster-id/node-name", or None if `node` is None.

    `name` is the name that the cluster has been given, if any.
    """
    return None if node is None else Cluster(node.partition("/")[0], name)


class Clusters(Service):
    """Determines the cluster of each host that owns addresses, from its record and this cluster's Node objects."""

    def __init__(
        self, mesh: Mesh, peers: PeerTable, nodes: NodeTable, folder: StateDirectory, *, own: Cluster | None
    ) -> None:
        """Load the saved list of this Kubernetes cluster's nodes, and start watching for changes to peers and nodes.

        `own` is this host's cluster, or None outside Kubernetes. Raises UserError if the state file cannot be read or
        decoded.
        """
        self._mesh, self._peers, self._nodes, self._folder = mesh, peers, nodes, folder
        self.own = own
        self.own_name = own and own.name
        self._sets_label = own is None or own.name is not None
        self.exist = own is not None
        self.are_several = False
        """True if the hosts that own addresses belong to more than one cluster."""
        self.changed = Notifier[PeerName]("a change of a cluster")
        """Notifies watchers with each peer whose Kubernetes cluster, as network policies see it, may have changed."""
        self._claims: dict[PeerName, Cluster | None] = {}
        """Maps each host to the Kubernetes cluster that its record last named, or to None if the host is not a node.

        The value is kept while the host's agent restarts and its record is temporarily incomplete.
        """
        self._node_peers: Mapping[str, PeerName] | None = None
        """The peer of each node of this cluster, by node name. None until the API server has listed the nodes once."""
        if self.own_name:
            self._node_peers = folder.load(state_files.CLUSTER_NODES, dict[str, PeerName])
            if self._node_peers is None and folder.lost(state_files.CLUSTER_NODES):
                # Believing each host's claim would admit the hosts that the lost list had left out.
                self._node_peers = {}
        self._confirmed = frozenset((self._node_peers or {}).values())
        self._owners: set[PeerName] = set()
        self._stale: set[PeerName] = set()
        self._unannounced: set[PeerName] = set()
        self._unconfirmed_since: dict[PeerName, float] = {}
        self._file = Autosave(
            lambda: state_files.CLUSTER_NODES.encode(self._node_peers),
            lambda saved: folder.write(state_files.CLUSTER_NODES, saved),
        )
        self._file.mark_loaded()
        peers.watch_each(self._stale.add)
        peers.watch(self._on_peers_changed)
        nodes.changed.watch(self._on_nodes_changed)
        self._on_peers_changed()

    def of(self, peer: PeerName) -> Cluster | None:
        """Return the Kubernetes cluster that a host belongs to or claims to belong to, or None if it is not a node."""
        if peer == self._peers.own_name or peer in self._confirmed:
            return self.own
        claim = self._claim(peer)
        return self.own if claim and self.own and claim.id == self.own.id else claim

    def is_foreign(self, peer: PeerName) -> bool:
        """Return whether this host and `peer` are nodes of different Kubernetes clusters."""
        return self.own is not None and self.of(peer) not in (None, self.own)

    def shown(self, peer: PeerName) -> str | None:
        """Return the display name of a host's Kubernetes cluster if the mesh spans several clusters, or else None."""
        cluster = self.of(peer) if self.are_several else None
        return None if cluster is None else cluster.display_name

    def name_of(self, peer: PeerName) -> str | None:
        """Return the name of a host's cluster, or None if it has none."""
        cluster = self.of(peer)
        return cluster and cluster.name

    def unknown(self, names: set[str]) -> set[str]:
        """Return the values of CLUSTER_LABEL that this host gives to no pod, because no cluster has that name."""
        return (
            names.difference([self.own_name], map(self.name_of, self._owners)) if names and self._sets_label else set()
        )

    def is_unconfirmed(self, peer: PeerName) -> bool:
        """Return whether a host may belong to this host's cluster although no Node object confirms that it does.

        The result is always False if this host's cluster has no name.
        """
        if self.own is None or self.own_name is None or peer == self._peers.own_name or peer in self._confirmed:
            return False
        if (claim := self._claim(peer)) is None:
            return peer not in self._claims
        if claim.id == self.own.id:
            # Until the API server has listed the nodes, believe a host that says it is in this cluster. Otherwise a
            # cluster that has just been given a name would cut off the pods on its own nodes.
            return self._node_peers is not None
        return claim.name == self.own_name

    def for_policies(self, peer: PeerName, entries: Iterable[Entry]) -> Iterator[Entry]:
        """Yield a host's entries as the network policies of this host see them.

        Each pod's CLUSTER_LABEL is set to the name of the pod's cluster, or removed if that cluster has no name. Any
        value that the pod declares itself is ignored. The pods of a host whose cluster is unconfirmed or unknown are
        treated as if their labels were unknown.

        The label is an ordinary one in a cluster without a name, and for the containers that a plain host sees.
        """
        if not self._sets_label:
            yield from entries
            return
        cluster = self.of(peer)
        is_known = not self.is_unconfirmed(peer) if self.own else peer in self._claims or peer == self._peers.own_name
        added = {CLUSTER_LABEL: cluster.name} if cluster and cluster.name and is_known else {}
        for entry in entries:
            if entry.kind in ("pod", "container") and (self.own or entry.namespace):
                labels = {key: value for key, value in entry.labels.items() if key != CLUSTER_LABEL} | added
                yield replace(entry, labels=labels, is_described=entry.is_described and is_known)
            else:
                yield entry

    async def open(self) -> None:
        if self.own and not self.own_name:
            # Delete the file that lists this cluster's nodes. It is not updated while the cluster has no name, so it
            # would be stale if the cluster were named again later.
            self._folder.remove(state_files.CLUSTER_NODES)

    async def run(self) -> None:
        try:
            await self._file.run()
        finally:
            await self._file.save_now()

    def status_lines(self) -> Iterator[tuple[str, str]]:
        reachable = self._mesh.reachable() if self.exist else ()
        nodes = Counter(filter(None, map(self.of, self._owners.intersection((self._peers.own_name, *reachable)))))
        if len({cluster.id for cluster in nodes}) < (2 if self.own else 1):
            return
        counted = [
            f"{cluster.display_name} ({'this one, ' * (cluster == self.own)}{count} "
            f"{'node' if count == 1 else 'nodes'})"
            for cluster, count in sorted(nodes.items(), key=lambda pair: (pair[0] != self.own, pair[0].display_name))
        ]
        yield "Clusters", abridged(counted, at_most=LISTED_MAX)
        if self.own and not self.own_name:
            effect = "so the selectors of its network policies also admit the pods of the other clusters"
            yield "Selectors", f"this cluster has no name, {effect}; --cluster-name keeps them to this one"

    async def problems(self) -> Iterable[Finding]:
        now, since = time.monotonic(), self._unconfirmed_since
        reachable = self._peers.lineages.answered.intersection(self._mesh.reachable()) if since else set()
        durations_s = {peer: now - since[peer] for peer in sorted(reachable & since.keys())}
        unconfirmed = Condition(code=codes.CLUSTER_UNCONFIRMED, durations_s=durations_s, describe=self._unconfirmed)
        return unconfirmed, *self._file.unstored("the list of nodes")

    def _unconfirmed(self, peers: list[PeerName]) -> Problem:
        return codes.CLUSTER_UNCONFIRMED(
            f"no Node object confirms that these hosts belong to the cluster {self.own_name}, so no selector allows "
            f"their pods: {abridged([self._display_name(peer) for peer in peers], at_most=LISTED_MAX)}",
            remedy="if they belong to another cluster, give that one another name; otherwise check that `kubectl get "
            "nodes` lists them, and that their agents and this one reach the API server",
            peers=peers[:LISTED_MAX],
        )

    def _display_name(self, peer: PeerName) -> str:
        view = self._mesh.peer(peer)
        summary = view and summary_of(view)
        return display_name(nickname=summary.nickname if summary else None, name=peer)

    def _claim(self, peer: PeerName) -> Cluster | None:
        """Return the Kubernetes cluster that a host names in its record.

        If the record has changed, it is read again here, because the callback for changed peers runs only after a short
        delay.
        """
        if peer in self._stale or peer not in self._claims:
            view = self._mesh.peer(peer)
            if view and (summary := summary_of(view)):
                claim = cluster_of(summary.node, summary.cluster)
                if peer not in self._claims or self._claims[peer] != claim:
                    self._claims[peer] = claim
                    self._unannounced.add(peer)
        return self._claims.get(peer)

    def _on_peers_changed(self) -> None:
        owners = set(self._peers.ranges)
        for peer in (self._stale & owners) | (owners - self._owners):
            self._claim(peer)
        self._stale.clear()
        for peer in self._claims.keys() - owners:
            del self._claims[peer]
        changed, self._unannounced = (self._unannounced & owners) | (owners ^ self._owners), set()
        self._owners = owners
        self._announce(changed)

    def _on_nodes_changed(self) -> None:
        before = self._node_peers
        # If the annotation that names a node's peer is missing, keep the previous peer, because the node's agent will
        # restore the annotation right away.
        named = ((name, node.peer or (before or {}).get(name)) for name, node in (self._nodes.nodes or {}).items())
        self._node_peers = {name: PeerName(peer) for name, peer in named if peer}
        if self._node_peers == before:
            return
        earlier, self._confirmed = self._confirmed, frozenset(self._node_peers.values())
        if self.own_name:
            self._file.changed(is_urgent=True)
        self._announce(set(self._owners) if before is None else set(earlier ^ self._confirmed))

    def _announce(self, peers: set[PeerName]) -> None:
        if not peers:
            return
        ids = {cluster.id for cluster in (self.own, *map(self.of, self._owners)) if cluster}
        self.exist, self.are_several = bool(ids), len(ids) > 1
        for peer in peers if self._sets_label else ():
            if peer in self._owners and self.is_unconfirmed(peer):
                self._unconfirmed_since.setdefault(peer, time.monotonic())
            else:
                self._unconfirmed_since.pop(peer, None)
            self.changed.notify(peer)
