"""Elects the founder, the peer that creates this cluster's mesh. All other peers join that mesh.

Only peers that are not in a mesh take part. The first peer to write the founder record wins
(`weavemesh.kube.founder_record`). `weavemesh.kube.decisions` decides when a founder is considered lost.
"""

import time
from collections.abc import Callable, Collection
from typing import Final

from msgspec import Struct

from weavemesh.base.doubling_delay import DoublingDelay
from weavemesh.kube.cluster_api import Cluster, ClusterError, Conflict, jittered
from weavemesh.kube.decisions import choose_founder, founder_is_lost
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import PEER, RING, Node

RETRY_S: Final = 0.5
RETRY_S_MAX: Final = 10.0
"""Upper bound of the exponential backoff between requests to the API server, which starts at RETRY_S."""
OUTSIDE: Final = "outside"
"""Stands in for the name of the peer that creates the mesh, when a cluster only joins a mesh that exists outside it."""
LOST_S: Final = 30.0
"""How long the founder, the peer elected to create the mesh, must appear to be gone before another peer takes over.

The founder may already have created a mesh. The delay gives any peers that joined that mesh time to say so in their
node annotations.
"""


class Election(Struct, frozen=True):
    """The result of electing the peer that creates the cluster's mesh, along with the cluster's nodes at that time."""

    record: FounderRecord
    nodes: tuple[Node, ...]


def elect_founder(
    cluster: Cluster,
    *,
    peer: str,
    node: str,
    namespace: str,
    observer: bool,
    say: Callable[[str], None],
    check_new_mesh: Callable[[tuple[Node, ...]], None] = lambda _: None,
    on_failure: Callable[[ClusterError], None] = lambda _: None,
    sleep: Callable[[float], None] = time.sleep,
) -> Election:
    """Find the founder, or become the founder if there is none. If `observer` is true, never become the founder.

    Requests are retried until the API server responds, and the reason for the wait is passed to `say`. If no node is in
    a mesh yet, `check_new_mesh` is first called with the nodes. It may raise UserError to abort, or ClusterError to
    retry. `on_failure` is called before each retry, and may raise UserError to end the wait.
    """
    backoff = DoublingDelay(first_s=RETRY_S, longest_s=RETRY_S_MAX)
    last_reason = ""
    while True:
        try:
            nodes = cluster.nodes()
            # Wait until this node's Node object exists. Otherwise, the other peers would consider the node deleted and
            # remove its peer from the mesh.
            if all(listed.name != node for listed in nodes):
                raise ClusterError(f"there is no node {node} yet", remedy="restart the kubelet, which registers it")
            if any(_has_former_peer(listed, peer) for listed in nodes if listed.name == node):
                # This node's annotation still says that it is in a mesh, but a former peer wrote it. Clear it, or else
                # after a reset of all nodes, each node would wait to join a mesh that no longer exists.
                cluster.publish(node, {RING: ""})
                nodes = cluster.nodes()
            if not any(listed.annotation(RING) for listed in nodes):
                check_new_mesh(nodes)
            return Election(_founder_record(cluster, nodes, "" if observer else peer, node, namespace), nodes)
        except ClusterError as error:
            if str(error) != last_reason:
                last_reason = str(error)
                say(f"waiting for the API server: {last_reason}")
            on_failure(error)
        sleep(jittered(backoff.take()))


def _has_former_peer(node: Node, peer: str) -> bool:
    return node.annotation(RING) is not None and node.annotation(PEER) != peer


def _founder_record(cluster: Cluster, nodes: tuple[Node, ...], peer: str, node: str, namespace: str) -> FounderRecord:
    record = cluster.founder_record(namespace)
    if record is not None:
        return record
    founder, founder_node = choose_founder(nodes, own=node, peer=peer)
    try:
        return cluster.create_founder_record(founder=founder or OUTSIDE, node=founder_node, namespace=namespace)
    except Conflict:
        # Another peer won the race, or the ConfigMap exists but is empty.
        record = cluster.founder_record(namespace)
    if record is None:
        raise ClusterError(
            "the ConfigMap weavemesh names no founder", remedy="delete it if this cluster has no mesh yet"
        )
    return record


class FounderWatch:
    """Lets a peer that is waiting to join the cluster's mesh create the mesh itself if the peer elected to do so is
    gone.
    """

    def __init__(self, record: FounderRecord, *, peer: str, node: str, namespace: str) -> None:
        self._record, self._peer, self._node, self._namespace = record, peer, node, namespace
        self._lost_since: float | None = None

    def is_founder(self, cluster: Cluster, now: float, *, nodes: Collection[Node]) -> bool:
        """Return whether this peer must now create the mesh, taking over if the elected peer has been gone long enough.

        `now` is a monotonic time in seconds. `nodes` is the watch's copy of the nodes, because all agents of a new
        cluster wait at once, and their lists would overload the API server. Raises ClusterError if a request fails.
        """
        record = cluster.founder_record(self._namespace)
        if record is None or record != self._record:
            self._lost_since = None
            self._record = record or self._record
            return record is not None and record.founder == self._peer
        if record.founder == self._peer or not founder_is_lost(record, self._node, nodes):
            self._lost_since = None
            return False
        self._lost_since = now if self._lost_since is None else self._lost_since
        if now - self._lost_since < LOST_S:
            return False
        # The watch may have fallen behind, and a takeover by mistake would create a second mesh.
        if not founder_is_lost(record, self._node, cluster.nodes()):
            self._lost_since = None
            return False
        try:
            cluster.replace_founder_record(record, founder=self._peer, node=self._node, namespace=self._namespace)
        except Conflict:
            return False
        return True
