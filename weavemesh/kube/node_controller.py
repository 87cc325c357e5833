"""Connects a node's agent to the cluster: watches the nodes, and publishes the agent's state in its Node object.

The controller runs in threads of the agent's process, but talks to the agent only through the local API. Each failure
is logged once and retried, and does not stop the agent. The decision logic is in `weavemesh.kube.decisions`.
"""

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping
from functools import partial
from logging import INFO, WARNING
from typing import Final, Literal

from msgspec import Struct

from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.api.requests import READY, STOP, StopRequest
from weavemesh.base import supervision
from weavemesh.base.codes import DISK_UNWRITABLE
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, FailureLog, log
from weavemesh.base.problem import Problem
from weavemesh.containers.ipam.requests import REMOVE, RemoveRequest
from weavemesh.kube import decisions
from weavemesh.kube.absent_nodes import AbsentNodes
from weavemesh.kube.agent_updates import AgentUpdates, NodeSetup
from weavemesh.kube.cluster_api import Cluster, ClusterError, jittered
from weavemesh.kube.decisions import Member
from weavemesh.kube.first_start import FirstStart, joining_obstacle
from weavemesh.kube.founder_election import FounderWatch
from weavemesh.kube.node import ADDRESS, KERNEL_WIREGUARD, PEER, RING, Node
from weavemesh.kube.state_origin import OriginCheck
from weavemesh.mesh.control.requests import CONNECT, ConnectRequest
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import BRIEF, SET_ABSENT_NODES, STATUS, AbsentNodesRequest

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


class NodeController:
    """Reacts to node changes in a thread of its own, while the threads of `AgentUpdates` watch the API server."""

    def __init__(
        self,
        own: OwnNode,
        *,
        setup: NodeSetup,
        open_cluster: Callable[[], Cluster],
        agent: ApiClient,
        founder_watch: FounderWatch | None,
        origin: OriginCheck,
        on_ready: Callable[[], None],
        save_nodes: Callable[[tuple[Node, ...], str], None],
    ) -> None:
        """Create the controller for the Kubernetes node `own`.

        `on_ready` is called once, when the agent is ready for pods. From then on, `save_nodes` is called with the
        cluster's nodes and the cluster ID, initially and whenever either changes.
        """
        self._origin, self._port = origin, setup.port
        self._first_start = FirstStart()
        self._next_obstacle_at = 0.0
        self._next_founder_check_at = 0.0
        self._absent = AbsentNodes(own=own.node, namespace=setup.namespace, port=setup.port)
        self._sent_absent: AbsentNodesRequest | None = None
        self._absent_among: tuple[Node, ...] | None = None
        self._own = own
        self._open_cluster = open_cluster
        self._agent = agent
        self._founder_watch = founder_watch
        self._on_ready = on_ready
        self._save_nodes = save_nodes
        self._cluster: Cluster | None = None
        self._connecting = threading.Lock()
        self._changed = threading.Event()
        self._updates = AgentUpdates(
            own.node, setup=setup, connected=self._connected, agent=agent, on_nodes=self._changed.set
        )
        self._nodes: tuple[Node, ...] | None = None
        self._saved_nodes: tuple[Node, ...] | None = None
        self._targets: tuple[str, ...] | None = None
        self._peers: tuple[str, ...] = ()
        self._is_ready = False
        self._published: Mapping[str, str] | None = None
        self._deleted_since: dict[str, float] = {}
        self._removed: frozenset[str] = frozenset()
        self._still_running: frozenset[str] = frozenset()
        self._next_status_at = 0.0
        self._status_paused_until = 0.0
        self._failures = FailureLog(Event.CLUSTER_FAILED)
        self._attempt_failures = defaultdict[str, FailureLog](partial(FailureLog, Event.CLUSTER_FAILED))
        self.restart_reason: RestartReason | None = None
        """The reason why this controller stopped the agent, or None if it has not stopped it."""
        self.obstacle: Problem | None = None
        """What the agent was waiting for, if `restart_reason` is "stuck"."""

    def start(self) -> None:
        """Start the controller's threads. They are daemon threads, because they hold nothing that must be released."""
        for name, work in {"act": self._run, **self._updates.threads}.items():
            threading.Thread(target=_keep_running, args=(work,), name=f"kubernetes-{name}", daemon=True).start()

    def _connected(self) -> Cluster:
        with self._connecting:
            if self._cluster is None:
                self._cluster = self._open_cluster()
            return self._cluster

    def _run(self) -> None:
        """Run a step whenever the nodes change, and periodically in between, until the agent must restart."""
        wait_s = START_POLL_S
        while self.restart_reason is None:
            self._changed.wait(wait_s)
            self._changed.clear()
            if (nodes := self._updates.nodes()) != self._nodes:
                self._nodes = nodes
            try:
                wait_s = self._step(time.monotonic())
            except AgentNotRunning:
                # The agent has stopped, or is not responding yet.
                wait_s = BUSY_POLL_S if self._is_ready else START_POLL_S
            except UserError as error:
                self._failures.failed(f"the agent: {error}")
                wait_s = RETRY_S
            except ClusterError as error:
                self._failures.failed(f"the API server: {error}")
                wait_s = jittered(RETRY_S_MAX if self._is_ready else RETRY_S)

    def _step(self, now: float) -> float:
        """Reconcile the agent with the cluster once, and return the number of seconds until the next step."""
        # Check whether the state directory comes from another cluster. The check waits until the nodes have been
        # listed, so that it does not block on an unreachable API server. Nothing is saved or published before the
        # check, because that would make another cluster's directory appear to belong to this cluster.
        if self._nodes is not None and self._is_foreign():
            self._restart("other-cluster")
            return START_POLL_S
        # The agent learns of a new node before it dials it, so that the failing target is never reported.
        if self._nodes is not self._absent_among:
            self._send_absent()
        self._connect()
        readiness = self._agent.ask(READY)
        if readiness.refusal is not None:
            self._restart("left")
        elif not self._is_ready and not readiness.ready:
            if self._is_stuck(self._joining_obstacle, now):
                self._restart("stuck")
            elif self._has_become_founder(now):
                self._restart("founder")
        else:
            return self._step_when_ready(now)
        return START_POLL_S

    def _is_stuck(self, find_obstacle: Callable[[], Problem | None], now: float) -> bool:
        """Return whether this is the agent's first start, and it must exit to show what it is waiting for."""
        if not self._own.is_new or now < self._next_obstacle_at:
            return False
        self._next_obstacle_at = now + IDLE_POLL_S
        self.obstacle = find_obstacle()
        return self.obstacle is not None and self._first_start.must_exit(self.obstacle)

    def _has_become_founder(self, now: float) -> bool:
        """Return whether this peer has taken over the task of creating the mesh."""
        if self._founder_watch is None or self._nodes is None or now < self._next_founder_check_at:
            return False
        self._next_founder_check_at = now + FOUNDER_CHECK_S
        return self._founder_watch.is_founder(self._connected(), now, nodes=self._nodes)

    def _joining_obstacle(self) -> Problem | None:
        founders = (node for node in self._nodes or () if node.name == self._own.founder)
        return joining_obstacle(
            self._agent.ask(STATUS, BRIEF),
            node=self._own.node,
            founder=self._own.founder,
            founder_targets=[target for node in founders for target in node.targets(self._port)],
            own_targets=self._own.targets,
        )

    def _send_absent(self) -> None:
        """Tell the agent which nodes have no agent in the mesh."""
        if self._nodes is not None and (request := self._absent.request(self._nodes)) != self._sent_absent:
            self._agent.ask(SET_ABSENT_NODES, request)
            self._sent_absent = request
        self._absent_among = self._nodes

    def _is_foreign(self) -> bool:
        try:
            return self._origin.is_foreign(self._connected())
        except ClusterError as error:
            self._failures.failed(f"the API server: {error}")
            return False

    def _step_when_ready(self, now: float) -> float:
        if not self._is_ready:
            if self._own.is_new and not self._updates.has_policies:
                # Delay readiness, because pods would otherwise start without the policies that apply to them.
                if self._is_stuck(self._updates.policy_obstacle, now):
                    self._restart("stuck")
                return START_POLL_S
            self._is_ready = self._install_plugin()
        if self._nodes is None or (self._nodes is self._saved_nodes and now < self._next_status_at):
            return IDLE_POLL_S
        if not self._origin.is_done:
            return IDLE_POLL_S
        if now < self._status_paused_until:
            return min(self._status_paused_until - now, IDLE_POLL_S)
        status = self._agent.ask(STATUS, BRIEF)
        self._status_paused_until = now + STATUS_PAUSE_S_PER_NODE * len(self._nodes)
        members = [Member(peer.name, peer.node, peer.ourselves or peer.reachable) for peer in status.peers if peer.node]
        cluster = decisions.agreed_cluster(members, self._nodes, own=self._own.node, cluster=self._own.cluster)
        must_save = self._nodes is not self._saved_nodes or cluster != self._own.cluster
        if must_save and self._attempt("saving the nodes", partial(self._save_nodes, self._nodes, cluster)):
            self._saved_nodes = self._nodes
            if cluster != self._own.cluster:
                self._restart("cluster-id")
                return START_POLL_S
        self._publish(status, self._nodes)
        self._attempt("labelling this node", partial(self._label, status, self._nodes))
        self._absent.observe(status, self._nodes, now)
        self._attempt(
            "listing the agents' pods", partial(self._absent.look_up_pods, self._connected(), self._nodes, now)
        )
        self._send_absent()
        is_waiting = cluster != self._own.cluster or self._remove_deleted(members, self._nodes, now)
        self._next_status_at = now if is_waiting else now + STATUS_INTERVAL_S
        return BUSY_POLL_S if is_waiting else IDLE_POLL_S

    def _install_plugin(self) -> bool:
        """Install the CNI plugin, and return whether that succeeded. The status reports a failure."""
        try:
            self._on_ready()
        except UserError as error:
            sentence = f"the CNI plugin cannot be installed: {error.sentence}"
            supervision.errors.failed(self, DISK_UNWRITABLE(sentence, remedy=error.remedy, subject="the CNI plugin"))
            return False
        supervision.errors.recovered(self)
        return True

    def _attempt(self, action: str, work: Callable[[], None]) -> bool:
        """Do work whose failure, as on a full disk, must not hold up the rest. Return whether it succeeded."""
        try:
            work()
        except (UserError, ClusterError) as error:
            self._attempt_failures[action].failed(f"{action}: {error}")
            return False
        self._attempt_failures[action].succeeded()
        return True

    def _connect(self) -> None:
        """Tell the agent which nodes to connect to."""
        if self._nodes is None:
            return
        nodes = decisions.nodes_to_dial(self._own.node, self._nodes, founder=self._own.founder)
        targets = tuple(dict.fromkeys((*self._own.targets, *decisions.targets_of(nodes))))
        if targets != self._targets:
            self._agent.ask(CONNECT, ConnectRequest(targets=targets, replace=True))
            self._targets = targets
        # Also tell the agent the nodes' peer names. A node that this host cannot reach may dial in instead, and then
        # only its name tells the agent that it may join that node's mesh.
        peers = tuple(peer for node in nodes if (peer := node.annotation(PEER)))
        if peers != self._peers:
            self._agent.ask(CONNECT, ConnectRequest(peers=peers))
            self._peers = peers

    def _restart(self, reason: RestartReason) -> None:
        """Stop the agent, so that `weavemesh.kube.agent.run_on_node` returns `reason`."""
        self.restart_reason = reason
        try:
            self._agent.ask(STOP, StopRequest(reason=reason))
        except UserError:
            # The agent was not stopped, so clear `restart_reason` to make the controller's next iteration try again.
            self.restart_reason = None
            raise

    def _publish(self, status: StatusReport, nodes: tuple[Node, ...]) -> None:
        """Write this node's annotations if they have changed, or if the node was recreated without them."""
        ourselves = next((peer for peer in status.peers if peer.ourselves), None)
        addresses = ourselves.addresses if ourselves else ()
        annotations = {PEER: status.agent.name, ADDRESS: ",".join(addresses), RING: status.ipam.ring_id or ""}
        are_lost = any(node.name == self._own.node and node.annotation(PEER) is None for node in nodes)
        if annotations == self._published and not are_lost:
            return
        self._connected().publish(self._own.node, annotations)
        self._published = annotations
        log(INFO, Event.NODE_PUBLISHED, node=self._own.node, peer=status.agent.name)
        self._failures.succeeded()

    def _label(self, status: StatusReport, nodes: tuple[Node, ...]) -> None:
        """Label this node while it uses kernel WireGuard. The admission policy of 0.4.0 and earlier refuses this."""
        wanted = "true" if status.encryption.datapath == "kernel" else None
        for node in nodes:
            if node.name == self._own.node and (node.metadata.labels or {}).get(KERNEL_WIREGUARD) != wanted:
                self._connected().label(node.name, {KERNEL_WIREGUARD: wanted})

    def _remove_deleted(self, members: Collection[Member], nodes: tuple[Node, ...], now: float) -> bool:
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
            changed = self._agent.ask(REMOVE, RemoveRequest(peer=peer))
            if peer not in self._removed:
                log(INFO, Event.NODE_GONE, peer=peer, outcome="; ".join(changed.sentences))
        self._removed = removed
        return removed != deleted


def _keep_running(work: Callable[[], None]) -> None:
    """Run a thread's function. Log unexpected exceptions and restart it, so that the agent keeps working."""
    while True:
        try:
            work()
        except Exception as error:  # noqa: BLE001 - see above
            supervision.errors.add("the controller for Kubernetes", error)
            time.sleep(RETRY_S_MAX)
        else:
            return
