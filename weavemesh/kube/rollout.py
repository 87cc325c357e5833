"""Serves the closed `RolloutGate` of a node: finds the nodes that run and the override, and posts the reason.

The kubelet's own Event for a failed probe lacks the response. No request is sent unless the gate stays closed.
"""

import asyncio
from collections.abc import Collection
from functools import partial
from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.agent.rollout_gate import RolloutGate
from weavemesh.base.grace import problems_after_grace
from weavemesh.base.logs import Event, FailureLog
from weavemesh.kube.absent_nodes import agent_pods
from weavemesh.kube.cluster_api import NODES, Cluster, ClusterError, Resource
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.objects import Meta, ObjectReference

OVERRIDE: Final = "weavemesh.io/continue-rollout"
"""Annotation of an agent's pod that opens the gates of all pods of its revision, so it ends with that rollout."""
REVISION: Final = "controller-revision-hash"
FIRST_LOOK_S: Final = 10.0
"""How long the gate must be closed before the first request. Control links have shown by then who is reachable."""
INTERVAL_S: Final = 5.0
INTERVAL_S_PER_NODE: Final = 0.1
"""Each look lists all nodes and agents, so a large cluster gets fewer."""
REPEAT_EVENT_S: Final = 1800.0
"""The API server deletes an Event after an hour."""


class _Condition(Struct, frozen=True):
    type: str
    status: str


class _Container(Struct, frozen=True):
    started: bool | None = None


class _Status(Struct, frozen=True, rename="camel"):
    conditions: tuple[_Condition, ...] | None = None
    container_statuses: tuple[_Container, ...] | None = None


class _Spec(Struct, frozen=True, rename="camel"):
    node_name: str = ""


class _Object(Struct, frozen=True):
    """A pod or a node."""

    metadata: Meta
    spec: _Spec = _Spec()
    status: _Status = _Status()

    @property
    def revision(self) -> str | None:
        return (self.metadata.labels or {}).get(REVISION)


class Rollout:
    """Asks and tells the API server while the gate of this node is closed."""

    def __init__(self, gate: RolloutGate, watch: ClusterWatch, *, node: str, namespace: str) -> None:
        self._gate, self._watch, self._node, self._namespace = gate, watch, node, namespace
        self._failures = FailureLog(Event.CLUSTER_FAILED)
        self._next_event_s = 0.0

    async def run(self) -> None:
        """Return when the gate has opened."""
        while not self._gate.is_open:
            if self._gate.closed_s < FIRST_LOOK_S:
                await asyncio.sleep(FIRST_LOOK_S / 10)
                continue
            try:
                await self._look()
            except ClusterError as error:
                self._failures.failed(f"the API server, the rollout: {error}")
            await asyncio.sleep(max(INTERVAL_S, INTERVAL_S_PER_NODE * len(self._watch.nodes.objects or ())))

    async def _look(self) -> None:
        pods = await self._watch.call(partial(_list, agent_pods(self._namespace)))
        own = next((pod for pod in pods if pod.spec.node_name == self._node), None)
        if own and any(_overrides(pod) and pod.revision == own.revision for pod in pods):
            self._gate.override()
            return
        self._gate.set_running_nodes(_running(await self._watch.call(partial(_list, NODES)), pods))
        problem = next(iter(problems_after_grace(await self._gate.problems())), None)
        if own and problem and self._gate.closed_s >= self._next_event_s:
            about = ObjectReference(kind="Pod", name=own.metadata.name, namespace=self._namespace, uid=own.metadata.uid)
            override = f"kubectl -n {self._namespace} annotate pod {about.name} {OVERRIDE}=true"
            message = f"{problem}; to continue anyway, run `{override}`"
            await self._watch.call(
                lambda cluster: cluster.post_event(
                    about, reason="RolloutStopped", message=message, is_warning=True, node=self._node
                )
            )
            self._next_event_s = self._gate.closed_s + REPEAT_EVENT_S


def _overrides(pod: _Object) -> bool:
    return (pod.metadata.annotations or {}).get(OVERRIDE) == "true"


def _running(nodes: Collection[_Object], pods: Collection[_Object]) -> set[str]:
    """Return the ready nodes whose agent has started. A pod's own readiness would leave out those at a closed gate."""
    ready = {node.metadata.name for node in nodes if _Condition("Ready", "True") in (node.status.conditions or ())}
    return ready & {pod.spec.node_name for pod in pods if _Container(True) in (pod.status.container_statuses or ())}


def _list(resource: Resource, cluster: Cluster) -> list[_Object]:
    # The version 0 lets the API server answer from its cache.
    items = cluster.list(resource, not_older_than="0").items
    try:
        return [msgspec.json.decode(content, type=_Object) for content in items]
    except msgspec.DecodeError as error:
        raise ClusterError(f"invalid answer from {cluster.address} ({error})") from error
