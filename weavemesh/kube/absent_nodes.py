"""Finds the nodes that have no agent in the mesh, and whether the DaemonSet wants one there.

The DaemonSet's controller has already evaluated the node selector, the affinity and the tolerations. So a node counts
as excluded if the DaemonSet has no pod for it. This needs only the permission to list pods.
"""

from collections.abc import Collection, Iterator
from math import inf
from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.base import grace
from weavemesh.kube.cluster_api import Cluster, ClusterError, Resource
from weavemesh.kube.node import PEER, Node
from weavemesh.kube.objects import Meta
from weavemesh.operations.remote.kubectl import AGENTS
from weavemesh.operations.status.absent_nodes import AbsentNode, NodesWithoutAgent
from weavemesh.operations.status.codes import NODE_WITHOUT_AGENT
from weavemesh.operations.status.diagnose import removed_peers
from weavemesh.operations.status.report import StatusReport

REQUESTS_MAX: Final = 8
"""Maximum number of nodes whose pods are listed one by one. For more nodes, the pods of all agents are listed."""
REFRESH_S: Final = 50.0
REFRESH_S_PER_NODE: Final = 2.0
"""Each agent lists the pods, so a large cluster does it less often. This keeps the API server's request rate level."""


class _Requirement(Struct):
    values: tuple[str, ...] = ()


class _Term(Struct, rename="camel"):
    match_fields: tuple[_Requirement, ...] = ()


class _NodeSelector(Struct, frozen=True, rename="camel"):
    node_selector_terms: tuple[_Term, ...] = ()


class _NodeAffinity(Struct, frozen=True, rename="camel"):
    required_during_scheduling_ignored_during_execution: _NodeSelector = _NodeSelector()


class _Affinity(Struct, frozen=True, rename="camel"):
    node_affinity: _NodeAffinity = _NodeAffinity()


class _PodSpec(Struct, rename="camel"):
    node_name: str = ""
    affinity: _Affinity = _Affinity()


class _Pod(Struct):
    metadata: Meta
    spec: _PodSpec

    @property
    def node(self) -> str:
        """The pod's node. Until the pod is scheduled, only the affinity that the DaemonSet has given it names that."""
        terms = self.spec.affinity.node_affinity.required_during_scheduling_ignored_during_execution.node_selector_terms
        named = (name for term in terms for field in term.match_fields for name in field.values)
        return self.spec.node_name or next(named, "")


def agent_pods(namespace: str, *, node: str | None = None) -> Resource:
    """Return the resource for the agents' pods: all of them, those on `node`, or for "" the unscheduled ones."""
    selector = "" if node is None else f"spec.nodeName={node}"
    return Resource(f"/api/v1/namespaces/{namespace}/pods", selector, labels=AGENTS)


class AbsentNodes:
    """Tracks since when each node has had no agent in the mesh, and which pod should run that agent."""

    def __init__(self, *, own: str, namespace: str, port: int) -> None:
        """`own` is the name of this node, and `port` the default port of control links."""
        self._own, self._namespace, self._port = own, namespace, port
        self._present: Collection[str] = ()
        """The names of the nodes whose agents the status reports on, whether or not they are reachable."""
        self._since: dict[str, float] = {}
        self._pods: dict[str, str | None] = {}
        """The agent's pod for each overdue node that has been looked up, or None if the DaemonSet has none."""
        self._refreshed_at = -inf

    def observe(self, status: StatusReport, nodes: Collection[Node], now: float) -> None:
        """Note which nodes the agent knows."""
        known = {peer.name for peer in status.peers} | {entry.peer for entry in status.ipam.entries}
        known -= removed_peers(status.peers, status.ipam)
        self._present = {self._own, *(node.name for node in nodes if node.annotation(PEER) in known)}
        self._since = {node.name: self._since.get(node.name, now) for node in nodes if node.name not in self._present}
        self._pods = {name: pod for name, pod in self._pods.items() if name in self._since}

    def look_up_pods(self, cluster: Cluster, nodes: Collection[Node], now: float) -> None:
        """Find the pods of the nodes whose agents are overdue. Raises ClusterError if a request fails."""
        absent = (node.name for node in nodes if node.is_linux and node.name in self._since)
        overdue = set(grace.overdue(NODE_WITHOUT_AGENT, {name: now - self._since[name] for name in absent}))
        is_stale = now - self._refreshed_at >= max(REFRESH_S, REFRESH_S_PER_NODE * len(nodes))
        if wanted := overdue if is_stale else overdue - self._pods.keys():
            pods = {pod.node: pod.metadata.name for pod in self._list_pods(cluster, wanted)}
            self._pods |= {name: pods.get(name) for name in wanted}
            self._refreshed_at = now if is_stale else self._refreshed_at

    def summary(self, nodes: Collection[Node]) -> NodesWithoutAgent:
        """Return what the agent needs to report these nodes."""
        absent = (node for node in nodes if node.name not in self._present and node.name != self._own)
        return NodesWithoutAgent(nodes=tuple(map(self._describe, absent)), namespace=self._namespace)

    def _describe(self, node: Node) -> AbsentNode:
        pod = self._pods.get(node.name)
        return AbsentNode(
            name=node.name,
            targets=node.targets(self._port),
            pod=pod,
            is_excluded=not node.is_linux or (pod is None and node.name in self._pods),
        )

    def _list_pods(self, cluster: Cluster, names: Collection[str]) -> Iterator[_Pod]:
        # The unscheduled pods come first, so that a pod that is scheduled between two requests is not missed.
        for node in ("", *names) if len(names) <= REQUESTS_MAX else (None,):
            # The version 0 lets the API server answer from its cache.
            for content in cluster.list(agent_pods(self._namespace, node=node), not_older_than="0").items:
                try:
                    yield msgspec.json.decode(content, type=_Pod)
                except msgspec.DecodeError as error:
                    raise ClusterError(f"invalid answer from {cluster.address} ({error})") from error
