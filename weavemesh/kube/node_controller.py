"""Connects a node's agent to the cluster: follows its objects, and publishes the agent's state in its Node object.

The controller is one of the agent's services, with two loops. `AgentUpdates` applies what `ClusterWatch` has seen, and
never waits for the API server. The other loop, in this module, dials and removes nodes, admits pods, and does the
writes, except those of `ConditionReporter`. Each failure is logged once and retried, and does not stop the agent. The
decision logic is in `weavemesh.kube.decisions`.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial
from logging import INFO, WARNING
from typing import Final, Literal

from msgspec import Struct

from weavemesh.agent.node_services import NodeServices
from weavemesh.base import supervision
from weavemesh.base.codes import DISK_UNWRITABLE
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, FailureLog, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.request import Poll
from weavemesh.base.service import Service
from weavemesh.containers.ipam.requests import RemoveRequest
from weavemesh.kube import decisions
from weavemesh.kube.absent_nodes import AbsentNodes
from weavemesh.kube.agent_updates import AgentUpdates, NodeSetup
from weavemesh.kube.cluster_api import ClusterError, Forbidden, jittered, permission_missing
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.condition_reporter import ConditionReporter, stamped, unknown_nodes
from weavemesh.kube.decisions import Member
from weavemesh.kube.etcd_members import etcd_problem
from weavemesh.kube.first_start import FirstStart, joining_obstacle
from weavemesh.kube.founder_election import FounderWatch
from weavemesh.kube.node import ADDRESS, KERNEL_WIREGUARD, PEER, RING, Node
from weavemesh.kube.rollout import Rollout
from weavemesh.kube.state_origin import OriginCheck
from weavemesh.mesh.control.requests import ConnectRequest
from weavemesh.operations.status.node_condition import NETWORK_IS_SET_UP, Conditions, current_time
from weavemesh.operations.status.report import StatusReport

START_POLL_S: Final = 0.2
"""How often to poll the agent until it is ready. This bounds the delay that polling adds to pod startup."""
BUSY_POLL_S: Final = 1.0
"""Interval between controller steps while work is pending."""
IDLE_POLL_S: Final = 5.0
"""Interval between controller steps while nothing changes in the cluster. An idle step costs almost nothing."""
STATUS_INTERVAL_S: Final = 60.0
"""Interval between requests for the agent's status while nothing changes. It is long because a status report is
expensive to build in a large mesh.
"""
STATUS_PAUSE_S_PER_NODE: Final = 0.01
"""Minimum pause between two requests for the status, for each node of the cluster. A larger cluster has both a more
expensive report and more changes of nodes.
"""
FOUNDER_CHECK_S: Final = 5.0
"""Interval at which a node that waits to join the mesh asks the API server which peer creates it."""
DELETED_S: Final = 5.0
"""Grace period before the peer of a deleted node is removed, because the node may be recreated immediately."""
RETRY_S: Final = 1.0
RETRY_S_MAX: Final = 30.0


RestartReason = Literal["left", "other-cluster", "founder", "cluster-id", "stuck"]
"""Why the agent must restart: it has left the mesh, its state directory comes from another cluster, it has taken over
the task of creating the mesh, it has adopted the other nodes' cluster ID, or its first start is stuck.
"""


class OwnNode(Struct, frozen=True, kw_only=True):
    """What the controller knows about its own node."""

    node: str
    cluster: str
    """The ID by which peers identify the cluster, as chosen by `decisions.agreed_cluster`."""
    founder: str
    """The name of the node that was elected to create the mesh. All other nodes dial it."""
    targets: tuple[str, ...]
    """The targets that the user has configured. They are dialled in addition to the cluster's nodes."""
    is_new: bool = False
    """True if the agent has never run on this node, and therefore has no policies in its state directory."""


class Restart(Struct):
    """Why the controller has stopped the agent. `weavemesh.kube.agent.run_on_node` reads it afterwards."""

    reason: RestartReason | None = None
    """None if the controller has not stopped the agent."""
    obstacle: Problem | None = None
    """What the agent was waiting for, if `reason` is "stuck"."""


class NodeController(Service):
    """The service that connects the agent to its cluster."""

    def __init__(
        self,
        agent: NodeServices,
        *,
        own: OwnNode,
        setup: NodeSetup,
        watch: ClusterWatch,
        founder_watch: FounderWatch | None,
        origin: OriginCheck,
        restart: Restart,
        on_ready: Callable[[], None],
        save_nodes: Callable[[tuple[Node, ...], str], None],
    ) -> None:
        """Create the controller for the Kubernetes node `own`.

        `on_ready` is called once, when the agent is ready for pods. From then on, `save_nodes` is called with the
        cluster's nodes and the cluster ID, initially and whenever either changes. Both are called in a thread.
        """
        self._agent, self._own, self._watch, self._restart = agent, own, watch, restart
        self._origin, self._port, self._node_networks = origin, setup.port, setup.node_networks
        self._founder_watch = founder_watch
        self._on_ready, self._save_nodes = on_ready, save_nodes
        self._updates = AgentUpdates(own.node, setup=setup, watch=watch, agent=agent)
        self._rollout = Rollout(agent.rollout_gate, watch, node=own.node, namespace=setup.namespace)
        self._reporter = ConditionReporter(own.node, watch=watch, report=agent.status.report)
        self._reconciler = Reconciler(self._reconcile, resync_s=START_POLL_S)
        watch.nodes_changed.watch(self._reconciler.wake)
        self._first_start = FirstStart()
        self._next_obstacle_at = 0.0
        self._next_founder_check_at = 0.0
        self._absent = AbsentNodes(own=own.node, namespace=setup.namespace, port=setup.port)
        self._nodes: tuple[Node, ...] | None = None
        self._dialled_among: tuple[Node, ...] | None = None
        self._saved_nodes: tuple[Node, ...] | None = None
        self._targets: tuple[str, ...] | None = None
        self._peers: tuple[str, ...] = ()
        self._is_ready = False
        self._published: Mapping[str, str] | None = None
        self._publishing_refusal: Problem | None = None
        self._deleted_since: dict[str, float] = {}
        self._removed: frozenset[str] = frozenset()
        self._still_running: frozenset[str] = frozenset()
        self._next_status_at = 0.0
        self._status_paused_until = 0.0
        self._failures = FailureLog(Event.CLUSTER_FAILED)
        self._attempt_failures = defaultdict[str, FailureLog](partial(FailureLog, Event.CLUSTER_FAILED))

    async def open(self) -> None:
        # The objects are listed while the other services start.
        self._watch.start()

    async def run(self) -> None:
        await supervision.supervise(self._updates.run, self._rollout.run, self._reconciler.run, self._reporter.run)

    async def close(self) -> None:
        await self._reporter.close()

    async def status(self) -> Mapping[str, object]:
        # Without a watch, all conditions would seem stale.
        nodes = {} if self._watch.nodes.failure else self._watch.conditions.copy()
        return {"unknown_nodes": unknown_nodes(nodes, current_time())}

    async def problems(self) -> Iterable[Problem]:
        nodes = self._watch.nodes.objects or ()
        etcd = etcd_problem(nodes, own=self._own.node, networks=self._node_networks, routes=self._agent.routes)
        return (*self._updates.problems(), *filter(None, [etcd, self._publishing_refusal]))

    async def _reconcile(self) -> None:
        """Run a step. This is called whenever the nodes change, and periodically in between."""
        if self._restart.reason is not None:
            return
        watched = self._watch.nodes.objects
        if watched is not None and (nodes := tuple(entry.node for entry in watched)) != self._nodes:
            self._nodes = nodes
        try:
            wait_s = await self._step(time.monotonic())
        except UserError as error:
            self._failures.failed(f"the agent: {error}")
            wait_s = RETRY_S
        except ClusterError as error:
            self._failures.failed(f"the API server: {error}")
            wait_s = jittered(RETRY_S_MAX if self._is_ready else RETRY_S)
        self._reconciler.resync_s = wait_s

    async def _step(self, now: float) -> float:
        """Reconcile the agent with the cluster once, and return the number of seconds until the next step."""
        # Check whether the state directory comes from another cluster. The check waits until the nodes have been
        # listed, so that it does not block on an unreachable API server. Nothing is saved or published before the
        # check, because that would make another cluster's directory appear to belong to this cluster.
        if self._nodes is not None and await self._is_foreign():
            self._stop_agent("other-cluster")
            return START_POLL_S
        if self._nodes is not None and self._nodes is not self._dialled_among:
            await self._dial(self._nodes)
        readiness = await self._agent.process.progress(Poll())
        if readiness.refusal is not None:
            self._stop_agent("left")
        elif not self._is_ready and not readiness.ready:
            if self._is_obstacle_check_due(now) and self._is_stuck(await self._joining_obstacle()):
                self._stop_agent("stuck")
            elif await self._has_become_founder(now):
                self._stop_agent("founder")
        else:
            return await self._step_when_ready(now)
        return START_POLL_S

    def _is_obstacle_check_due(self, now: float) -> bool:
        """Return whether this is the agent's first start, and it is time to ask what it is waiting for."""
        if not self._own.is_new or now < self._next_obstacle_at:
            return False
        self._next_obstacle_at = now + IDLE_POLL_S
        return True

    def _is_stuck(self, obstacle: Problem | None) -> bool:
        """Return whether the agent must exit to show what it is waiting for."""
        self._restart.obstacle = obstacle
        return obstacle is not None and self._first_start.must_exit(obstacle)

    async def _has_become_founder(self, now: float) -> bool:
        """Return whether this peer has taken over the task of creating the mesh."""
        if self._founder_watch is None or self._nodes is None or now < self._next_founder_check_at:
            return False
        self._next_founder_check_at = now + FOUNDER_CHECK_S
        return await self._watch.call(partial(self._founder_watch.is_founder, now=now, nodes=self._nodes))

    async def _joining_obstacle(self) -> Problem | None:
        founders = (node for node in self._nodes or () if node.name == self._own.founder)
        return joining_obstacle(
            await self._agent.status.report(brief=True),
            node=self._own.node,
            founder=self._own.founder,
            founder_targets=[target for node in founders for target in node.targets(self._port)],
            own_targets=self._own.targets,
        )

    async def _report_absent(self, nodes: tuple[Node, ...]) -> None:
        """Tell the status which nodes have no agent in the mesh."""
        self._agent.status.absent = await asyncio.to_thread(self._absent.summary, nodes)

    async def _is_foreign(self) -> bool:
        if not self._origin.is_done:
            try:
                await self._watch.call(self._origin.is_foreign)
            except ClusterError as error:
                self._failures.failed(f"the API server: {error}")
        return self._origin.evidence is not None

    async def _step_when_ready(self, now: float) -> float:
        if not self._is_ready:
            if self._own.is_new and not self._updates.has_policies:
                # Delay readiness, because pods would otherwise start without the policies that apply to them.
                if self._is_obstacle_check_due(now) and self._is_stuck(self._updates.policy_obstacle()):
                    self._stop_agent("stuck")
                return START_POLL_S
            self._is_ready = await self._install_plugin()
        if self._nodes is None or (self._nodes is self._saved_nodes and now < self._next_status_at):
            return IDLE_POLL_S
        if not self._origin.is_done:
            return IDLE_POLL_S
        if now < self._status_paused_until:
            return min(self._status_paused_until - now, IDLE_POLL_S)
        return await self._step_with_status(await self._agent.status.report(brief=True), self._nodes, now)

    async def _step_with_status(self, status: StatusReport, nodes: tuple[Node, ...], now: float) -> float:
        """Act on the agent's view of the mesh: save the nodes, publish this one, and remove deleted ones."""
        self._status_paused_until = now + STATUS_PAUSE_S_PER_NODE * len(nodes)
        members = [Member(peer.name, peer.node, peer.ourselves or peer.reachable) for peer in status.peers if peer.node]
        cluster = decisions.agreed_cluster(members, nodes, own=self._own.node, cluster=self._own.cluster)
        must_save = nodes is not self._saved_nodes or cluster != self._own.cluster
        if must_save and await self._attempt("saving the nodes", asyncio.to_thread(self._save_nodes, nodes, cluster)):
            self._saved_nodes = nodes
            if cluster != self._own.cluster:
                self._stop_agent("cluster-id")
                return START_POLL_S
        await self._publish(status, nodes)
        self._absent.observe(status, nodes, now)
        look_up_pods = partial(self._absent.look_up_pods, nodes=nodes, now=now)
        await self._attempt("listing the agents' pods", self._watch.call(look_up_pods))
        await self._report_absent(nodes)
        is_waiting = cluster != self._own.cluster or await self._remove_deleted(members, nodes, now)
        self._next_status_at = now if is_waiting else now + STATUS_INTERVAL_S
        return BUSY_POLL_S if is_waiting else IDLE_POLL_S

    async def _install_plugin(self) -> bool:
        """Install the CNI plugin, and return whether that succeeded. The status reports a failure."""
        try:
            await asyncio.to_thread(self._on_ready)
        except UserError as error:
            sentence = f"the CNI plugin cannot be installed: {error.sentence}"
            supervision.errors.failed(self, DISK_UNWRITABLE(sentence, remedy=error.remedy, subject="the CNI plugin"))
            return False
        supervision.errors.recovered(self)
        return True

    async def _attempt(self, action: str, work: Awaitable[None]) -> bool:
        """Do work whose failure, as on a full disk, must not hold up the rest. Return whether it succeeded."""
        try:
            await work
        except (UserError, ClusterError) as error:
            self._attempt_failures[action].failed(f"{action}: {error}")
            return False
        self._attempt_failures[action].succeeded()
        return True

    async def _dial(self, nodes: tuple[Node, ...]) -> None:
        """Tell the agent which nodes to connect to."""
        # The status learns of a new node before it is dialled, so that the failing target is never reported.
        await self._report_absent(nodes)
        chosen = await asyncio.to_thread(decisions.nodes_to_dial, self._own.node, nodes, founder=self._own.founder)
        targets = tuple(dict.fromkeys((*self._own.targets, *decisions.targets_of(chosen))))
        if targets != self._targets:
            await self._agent.targets.connect(ConnectRequest(targets=targets, replace=True))
            self._targets = targets
        # Also tell the agent the nodes' peer names. A node that this host cannot reach may dial in instead, and then
        # only its name tells the agent that it may join that node's mesh.
        peers = tuple(peer for node in chosen if (peer := node.annotation(PEER)))
        if peers != self._peers:
            self._agent.membership.name_peers(peers)
            self._peers = peers
        self._dialled_among = nodes

    def _stop_agent(self, reason: RestartReason) -> None:
        self._restart.reason = reason
        self._agent.process.stopped.set()

    async def _publish(self, status: StatusReport, nodes: tuple[Node, ...]) -> None:
        """Write the agent's state to its Node object if it has changed, or if the node was recreated without it."""
        ourselves = next((peer for peer in status.peers if peer.ourselves), None)
        addresses = ourselves.addresses if ourselves else ()
        annotations = {PEER: status.agent.name, ADDRESS: ",".join(addresses), RING: status.ipam.ring_id or ""}
        label = "true" if status.encryption.datapath == "kernel" else None
        is_outdated = any(
            node.annotation(PEER) is None or (node.metadata.labels or {}).get(KERNEL_WIREGUARD) != label
            for node in nodes
            if node.name == self._own.node
        )
        if annotations != self._published or is_outdated:
            condition = stamped(NETWORK_IS_SET_UP, node=self._watch.conditions.get(self._own.node, Conditions()))
            try:
                await self._watch.call(
                    lambda cluster: cluster.publish(
                        self._own.node, annotations, labels={KERNEL_WIREGUARD: label}, conditions=[condition]
                    )
                )
            except Forbidden as error:
                self._publishing_refusal = permission_missing("update its Node object", error)
                raise
            self._published = annotations
            log(INFO, Event.NODE_PUBLISHED, node=self._own.node, peer=status.agent.name)
            self._failures.succeeded()
        self._publishing_refusal = None

    async def _remove_deleted(self, members: Collection[Member], nodes: tuple[Node, ...], now: float) -> bool:
        """Remove the peers of deleted nodes from the mesh, and return whether to check again soon.

        The host that first removes a peer may itself disappear before the peer's addresses are reclaimed. The removal
        is therefore repeated until other peers have taken over those addresses.
        """
        still_running = decisions.peers_still_running(members, nodes, own=self._own.node, cluster=self._own.cluster)
        for peer in still_running - self._still_running:
            reason = (
                "its node was deleted, but its agent still runs; if it does not stop by itself, stop it there, or "
                "change the cluster secret"
            )
            log(WARNING, Event.NODE_GONE, peer=peer, reason=reason)
        self._still_running = still_running
        deleted = decisions.peers_to_remove(members, nodes, own=self._own.node, cluster=self._own.cluster)
        self._deleted_since = {peer: self._deleted_since.get(peer, now) for peer in deleted}
        removed = frozenset(peer for peer, since in self._deleted_since.items() if now - since >= DELETED_S)
        for peer in removed:
            changed = await self._agent.ipam.remove(RemoveRequest(peer=peer))
            if peer not in self._removed:
                log(INFO, Event.NODE_GONE, peer=peer, outcome="; ".join(changed.sentences))
        self._removed = removed
        return removed != deleted
