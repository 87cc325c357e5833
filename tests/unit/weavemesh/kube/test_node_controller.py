"""Tests for the node controller against a fake agent and a fake API server, including failures of both."""

import asyncio
import tempfile
import threading
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import chain, repeat
from unittest.mock import DEFAULT, Mock

import pytest
from msgspec.structs import replace

from tests.toolkit.waiting import block_until
from tests.unit.weavemesh.kube.fake_agent import FakeAgent, running_beside
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster, node
from tests.unit.weavemesh.sample import A, B, sound_report
from weavemesh.api.requests import Readiness
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.kube import cluster_watch, first_start, informer, node_controller
from weavemesh.kube.agent_updates import NodeSetup
from weavemesh.kube.cluster_api import NAMESPACES, NETWORK_POLICIES, SYSTEM_NAMESPACE, ClusterError, Forbidden, pods_on
from weavemesh.kube.cluster_cache import ClusterCache
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.founder_election import FounderWatch
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import ADDRESS, ENDPOINT, KERNEL_WIREGUARD, PEER, RING, Node
from weavemesh.kube.node_controller import NodeController, OwnNode, Restart
from weavemesh.kube.state_origin import OriginCheck, StoredState
from weavemesh.mesh.control.codes import NO_RING

OWN = OwnNode(node="n1", cluster="cluster1", founder="n1", targets=("outside:7000",))
NEW_STATE = StoredState(peer=A)


@dataclass
class Setup:
    cluster: FakeCluster
    agent: FakeAgent
    node_controller: NodeController
    ready: list[str]
    saved_nodes: list[tuple[Node, ...]]
    restart: Restart
    start: Callable[[], None]
    stop: Callable[[], None]
    saved_ids: list[str] = field(default_factory=list)

    def wait_for_restart(self, reason):
        block_until(self.agent.stopped.is_set)
        assert self.restart.reason == reason

    def problems(self):
        return [problem.code for problem in asyncio.run(self.node_controller.problems())]


@pytest.fixture
def begin(monkeypatch):
    for name in ("START_POLL_S", "BUSY_POLL_S", "IDLE_POLL_S", "FOUNDER_CHECK_S", "RETRY_S", "RETRY_S_MAX"):
        monkeypatch.setattr(node_controller, name, 0.01)
    monkeypatch.setattr(node_controller, "STATUS_INTERVAL_S", 0.05)
    monkeypatch.setattr(node_controller, "DELETED_S", 0.1)
    setups = []

    def start(*nodes, founder_watch=None, own=OWN, state=NEW_STATE, write=lambda: None):
        cluster, agent, ready, saved_nodes = FakeCluster(*nodes), FakeAgent(), list[str](), list[tuple[Node, ...]]()
        restart, stack = Restart(), ExitStack()
        one = NodeController(
            agent.services,
            own=own,
            setup=NodeSetup(),
            watch=ClusterWatch(own.node, connect=lambda: cluster),
            restart=restart,
            founder_watch=founder_watch,
            origin=OriginCheck(state, namespace="weavemesh"),
            on_ready=lambda: (write(), ready.append("ready")),
            save_nodes=lambda nodes, cluster: (
                write(),
                saved_nodes.append(nodes),
                setups[-1].saved_ids.append(cluster),
            ),
        )

        async def run():
            await one.open()
            await one.run()

        def start_controller():
            stack.enter_context(running_beside(run))

        setups.append(Setup(cluster, agent, one, ready, saved_nodes, restart, start_controller, stack.close))
        return setups[-1]

    yield start
    for setup in setups:
        setup.stop()
        setup.cluster.end()


def test_the_agent_learns_of_a_node_without_an_agent_before_it_dials_it(begin):
    setup = begin(node("n1", "10.0.0.1"), node("n9", "10.0.0.9"))
    setup.start()
    block_until(lambda: "10.0.0.9" in setup.agent.targets)
    assert [(absent.name, absent.targets) for absent in setup.agent.absent.nodes] == [("n9", ("10.0.0.9:6783",))]


@pytest.mark.parametrize("code", ["no-ring", "policies-outdated"])
def test_a_first_start_that_is_stuck_stops_the_agent(begin, monkeypatch, tmp_path, code):
    monkeypatch.setattr(first_start, "FIRST_WAIT_S", 0)
    monkeypatch.setattr(informer, "FAILURES_MAX", 0)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    setup = begin(node("n1", "10.0.0.1"), own=replace(OWN, is_new=True))
    setup.cluster.refused.add(NETWORK_POLICIES)
    if code == "no-ring":
        setup.agent.readiness = Readiness(ready=False, steps=(), known=0)
        setup.agent.problem = NO_RING("there is no ring", remedy="wait")
    setup.start()
    setup.wait_for_restart("stuck")
    assert setup.restart.obstacle.code == code and not setup.ready


def test_the_agent_connects_to_the_present_nodes(begin):
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2"))
    setup.start()
    block_until(lambda: setup.agent.targets == ("outside:7000", "10.0.0.2"))
    setup.cluster.put(node("n3", "10.0.0.3"))
    block_until(lambda: setup.agent.targets == ("outside:7000", "10.0.0.2", "10.0.0.3"))
    setup.cluster.break_watches()
    setup.cluster.delete("n2")
    block_until(lambda: setup.agent.targets == ("outside:7000", "10.0.0.3"))
    block_until(lambda: setup.saved_nodes and {one.name for one in setup.saved_nodes[-1]} == {"n1", "n3"})


MANY = tuple(f"203.0.113.1:{port}" for port in range(1, 1002))


@pytest.mark.parametrize(
    ("written", "dialled", "cause"),
    [
        ("203.0.113.1111", ("10.0.0.2",), "is ignored: the host '203.0.113.1111' is not a valid IP address"),
        ("http://host", ("10.0.0.2",), "'http://host'"),
        ("host:0, 2001:db8::2", ("2001:db8::2",), "is partly ignored: the host 'host:0' has the port '0'"),
        (",".join(MANY), MANY[:32], "1001 entries exceed the limit of 32"),
    ],
    ids=["address", "url", "port", "many"],
)
def test_invalid_endpoints_are_not_dialled_and_only_their_node_reports_them(begin, written, dialled, cause):
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2", annotations={ENDPOINT: written}))
    setup.start()
    block_until(lambda: setup.cluster.objects["n1"].annotation(PEER) == A and setup.agent.nodes)
    assert setup.agent.targets == ("outside:7000", *dialled) and not setup.problems()
    setup.cluster.put(node("n1", "10.0.0.1", annotations={PEER: A, ENDPOINT: written}))
    block_until(setup.problems)
    [problem] = asyncio.run(setup.node_controller.problems())
    assert problem.code == "options-invalid" and ENDPOINT in problem.sentence and cause in problem.sentence
    assert f"`kubectl annotate --overwrite node n1 {ENDPOINT}=ADDRESS`" in problem.remedy
    setup.cluster.put(node("n1", "10.0.0.1", annotations={PEER: A, ENDPOINT: "203.0.113.11"}))
    block_until(lambda: not setup.problems())


def test_the_agent_gets_the_names_of_the_peers_on_other_nodes(begin):
    setup = begin(node("n1", "10.0.0.1", annotations={PEER: A}), node("n2", "10.0.0.2"))
    setup.start()
    block_until(lambda: setup.agent.targets)
    assert not setup.agent.peers
    setup.cluster.put(node("n2", "10.0.0.2", annotations={PEER: B}))
    block_until(lambda: setup.agent.peers == (B,))
    assert setup.agent.targets == ("outside:7000", "10.0.0.2")


def test_a_ready_agent_is_published_and_its_plugin_installed(begin):
    setup = begin(node("n1", "10.0.0.1"))
    setup.agent.readiness = Readiness(ready=False, steps=("waiting",), known=1)
    setup.start()
    block_until(lambda: setup.agent.targets)
    assert not setup.ready and not setup.saved_nodes and not setup.cluster.available
    setup.agent.readiness = Readiness(ready=True, steps=(), known=1)
    block_until(lambda: setup.cluster.available == {"n1"})
    assert setup.ready == ["ready"]
    report, written = sound_report(), setup.cluster.objects["n1"]
    ours = next(peer for peer in report.peers if peer.ourselves)
    assert written.annotation(PEER) == A
    assert written.annotation(RING) == report.ipam.ring_id
    assert written.annotation(ADDRESS) == ",".join(ours.addresses)


def test_a_node_that_was_created_again_gets_its_annotations_back(begin):
    """Without the annotations, policies do not know the node's address in the mesh."""
    setup = begin(node("n1", "10.0.0.1"))
    setup.start()
    block_until(lambda: setup.saved_nodes and setup.cluster.available)
    setup.cluster.put(node("n1", "10.0.0.9"))
    block_until(lambda: setup.cluster.objects["n1"].annotation(PEER) == A)


def test_a_new_node_has_no_pods_before_its_agent_knows_the_policies(begin, monkeypatch):
    for name in ("RETRY_S", "RETRY_S_MAX"):
        monkeypatch.setattr(informer, name, 0.01)
    setup = begin(node("n1", "10.0.0.1"), own=replace(OWN, is_new=True))
    setup.start()
    block_until(lambda: setup.agent.targets)
    setup.agent.wait_for_round_with("progress")
    assert not setup.ready
    setup.cluster.others |= {NAMESPACES: {}, NETWORK_POLICIES: {}}
    block_until(lambda: setup.ready)
    assert setup.agent.cluster_policies


def test_an_agent_works_without_the_api_server_and_is_published_later(begin):
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2"))
    setup.cluster.is_down = True
    setup.start()
    # Once the controller reports readiness, pods can get addresses.
    block_until(lambda: setup.ready == ["ready"])
    assert not setup.agent.targets and not setup.agent.removed and not setup.agent.stopped.is_set()
    setup.cluster.is_down = False
    block_until(lambda: setup.cluster.available == {"n1"} and setup.agent.targets)


def test_the_peer_of_a_deleted_node_is_removed_after_some_time(begin):
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2"))
    setup.agent.members = {B: "cluster1/n2"}
    setup.agent.refuses_removal = True
    setup.start()
    block_until(lambda: setup.cluster.available)
    setup.cluster.delete("n2")
    block_until(lambda: setup.agent.targets == ("outside:7000",))
    # The controller retries the removal.
    setup.agent.refuses_removal = False
    block_until(lambda: setup.agent.removed == [B])


def test_a_reachable_peer_of_a_deleted_node_stays(begin, caplog, monkeypatch):
    monkeypatch.setattr(node_controller, "DELETED_S", 0.0)
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2"))
    setup.agent.members, setup.agent.reachable = {B: "cluster1/n2"}, {B}
    setup.start()
    block_until(lambda: setup.cluster.available)
    setup.cluster.delete("n2")
    block_until(lambda: [record for record in caplog.records if "its agent still runs" in str(vars(record))])
    setup.agent.wait_for_round_with("report")
    assert not setup.agent.removed
    setup.agent.reachable = set()
    block_until(lambda: setup.agent.removed == [B])


def test_a_node_that_is_created_again_at_once_is_not_removed(begin, monkeypatch):
    monkeypatch.setattr(node_controller, "DELETED_S", 3600.0)
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2"))
    setup.agent.members = {B: "cluster1/n2"}
    setup.start()
    block_until(lambda: setup.cluster.available)
    setup.cluster.delete("n2")
    block_until(lambda: setup.agent.targets == ("outside:7000",))
    setup.cluster.put(node("n2", "10.0.0.2"))
    block_until(lambda: setup.agent.targets == ("outside:7000", "10.0.0.2"))
    monkeypatch.setattr(node_controller, "DELETED_S", 0.0)
    updates = len(setup.saved_nodes)
    setup.cluster.put(node("n4", "10.0.0.4"))
    block_until(lambda: len(setup.saved_nodes) > updates)
    assert B not in setup.agent.removed


@pytest.mark.parametrize("ready", [False, True])
def test_an_agent_that_has_left_the_mesh_restarts(begin, *, ready):
    setup = begin(node("n1", "10.0.0.1"))
    setup.agent.readiness = Readiness(
        ready=ready, steps=(), known=0, refusal=Problem(code="unknown", sentence="it is a copy", remedy="begin anew")
    )
    setup.start()
    setup.wait_for_restart("left")
    assert not setup.ready


def test_a_peer_that_replaces_a_lost_founder_restarts(begin, monkeypatch):
    monkeypatch.setattr("weavemesh.kube.founder_election.LOST_S", 0.05)
    record = FounderRecord(founder="p0", node="n0", cluster="cluster1", version="1")
    setup = begin(node("n1", "10.0.0.1"), founder_watch=FounderWatch(record, peer=A, node="n1", namespace="weavemesh"))
    setup.cluster.record = record
    setup.agent.readiness = Readiness(ready=False, steps=("waiting",), known=1)
    setup.start()
    setup.wait_for_restart("founder")
    assert setup.cluster.record.founder == A


def test_a_node_that_waits_for_the_mesh_does_not_ask_the_api_server_at_each_step(begin, monkeypatch):
    monkeypatch.setattr(node_controller, "FOUNDER_CHECK_S", 3600)
    record = FounderRecord(founder="p0", node="n0", cluster="cluster1", version="1")
    watch = FounderWatch(record, peer=A, node="n1", namespace="weavemesh")
    setup = begin(node("n0", "10.0.0.9"), node("n1", "10.0.0.1"), founder_watch=watch)
    setup.cluster.founder_record = Mock(return_value=record)
    setup.agent.readiness = Readiness(ready=False, steps=("waiting",), known=1)
    setup.start()
    block_until(lambda: setup.cluster.founder_record.called)
    setup.agent.wait_for_round_with("progress")
    assert setup.cluster.founder_record.call_count == 1


def test_changes_of_nodes_share_one_status_report(begin, monkeypatch):
    monkeypatch.setattr(node_controller, "STATUS_PAUSE_S_PER_NODE", 3600)
    setup = begin(node("n1", "10.0.0.1"))
    setup.start()
    block_until(lambda: setup.saved_nodes)
    for address in ("10.0.0.2", "10.0.0.3"):
        setup.cluster.put(node(address, address))
        block_until(lambda address=address: address in setup.agent.targets)
    setup.agent.wait_for_round_with("progress")
    assert setup.agent.calls["report"] == 1


def test_a_label_that_the_mesh_does_not_use_is_no_change_of_the_nodes(begin):
    setup = begin(node("n2", "10.0.0.2"), node("n1", "10.0.0.1"))
    setup.start()
    block_until(lambda: setup.saved_nodes and KERNEL_WIREGUARD in (setup.saved_nodes[-1][-1].metadata.labels or {}))
    setup.cluster.label("n2", {"example.com/patched": "true"})
    setup.cluster.put(node("n3", "10.0.0.3"))
    block_until(lambda: len(setup.saved_nodes[-1]) == 3)
    assert [one.name for one in setup.saved_nodes[-1]] == ["n2", "n1", "n3"], "another order would count as a change"


def test_a_request_that_hangs_delays_neither_the_policies_nor_the_exit(begin):
    setup, answered = begin(node("n1", "10.0.0.1")), threading.Event()
    setup.cluster.others |= {NAMESPACES: {}, NETWORK_POLICIES: {}}
    setup.cluster.publish = Mock(side_effect=lambda *_, **__: answered.wait())
    setup.start()
    block_until(lambda: setup.cluster.publish.called)
    setup.cluster.put_other(NETWORK_POLICIES, metadata={"name": "deny"})
    block_until(lambda: any(source.objects for source in setup.agent.cluster_policies))
    setup.stop()
    answered.set()


def test_a_bug_in_a_step_is_logged_and_the_controller_goes_on(begin, internal_errors):
    setup = begin(node("n1", "10.0.0.1"))
    setup.cluster.publish = Mock(side_effect=chain([KeyError("a bug")], repeat(DEFAULT)), wraps=setup.cluster.publish)
    setup.start()
    block_until(lambda: setup.cluster.available)
    assert internal_errors.count == 1


def test_a_bug_is_logged_and_the_thread_goes_on(monkeypatch, internal_errors):
    monkeypatch.setattr(cluster_watch, "RETRY_S_MAX", 0.0)
    tries = list[int]()

    def work():
        tries.append(len(tries))
        if len(tries) < 3:
            raise KeyError("a bug")

    cluster_watch._keep_running(work)
    assert len(tries) == 3
    assert internal_errors.count == 2


def state_of(cluster_uid):
    cache = ClusterCache(cluster="cluster1", founder="n1", targets=(), advertised=(), cluster_uid=cluster_uid)
    return StoredState(peer=A, cache=cache)


@pytest.mark.parametrize("is_ready", [True, False])
def test_state_of_another_cluster_is_noticed_when_the_api_server_returns(begin, monkeypatch, is_ready):
    monkeypatch.setattr(informer, "RETRY_S", 0.01)
    setup = begin(node("n1", "10.0.0.1"), state=state_of("former"))
    setup.cluster.put_other(SYSTEM_NAMESPACE, metadata={"name": "kube-system", "uid": "rebuilt"})
    setup.cluster.is_down = True
    setup.agent.readiness = Readiness(ready=is_ready, steps=(), known=0)
    setup.start()
    block_until(lambda: setup.ready or not is_ready)
    setup.cluster.is_down = False
    setup.wait_for_restart("other-cluster")
    assert not setup.saved_nodes and not setup.cluster.available


def test_nothing_is_saved_or_published_until_the_origin_of_the_state_is_known(begin, monkeypatch):
    setup, attempts = begin(node("n1", "10.0.0.1"), state=state_of("")), []

    def fail(_):
        attempts.append("founder record")
        raise ClusterError("no answer in time")

    with monkeypatch.context() as patch:
        patch.setattr(setup.cluster, "founder_record", fail)
        setup.start()
        block_until(lambda: len(attempts) > 3)
        assert setup.ready and not setup.saved_nodes and not setup.cluster.available
    block_until(lambda: setup.saved_nodes and setup.cluster.available)


def test_a_new_node_adopts_the_cluster_id_of_the_others_before_it_is_published(begin):
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2", annotations={PEER: B}))
    setup.agent.members = {A: "cluster1/n1", B: "older/n2"}
    setup.start()
    setup.wait_for_restart("cluster-id")
    assert setup.saved_ids == ["older"] and not setup.cluster.available


def test_a_full_disk_delays_only_the_files(begin):
    write = Mock(side_effect=UserError("the disk is full", remedy="make room"))
    setup = begin(node("n1", "10.0.0.1"), write=write)
    setup.agent.members = {B: "cluster1/n2"}
    setup.start()
    block_until(lambda: setup.cluster.available and setup.agent.removed == [B])
    assert [problem.subject for problem in supervision.errors.problems()] == ["the CNI plugin"]
    write.side_effect = None
    block_until(lambda: setup.ready and setup.saved_nodes and not supervision.errors.problems())


def test_a_node_is_labelled_only_while_it_uses_kernel_wireguard(begin):
    setup = begin(node("n1", "10.0.0.1"), node("n2", "10.0.0.2"))
    setup.start()
    block_until(lambda: setup.cluster.objects["n1"].metadata.labels == {KERNEL_WIREGUARD: "true"})
    assert not setup.cluster.objects["n2"].metadata.labels
    setup.agent.datapath = "userspace (wireguard-go)"
    block_until(lambda: not setup.cluster.objects["n1"].metadata.labels)


def test_a_node_that_may_not_be_updated_is_a_problem_until_it_may(begin):
    setup = begin(node("n1", "10.0.0.1"))
    setup.cluster.others |= {NAMESPACES: {}, NETWORK_POLICIES: {}, pods_on("n1"): {}}
    setup.cluster.publish = Mock(side_effect=Forbidden("403 forbidden"), wraps=setup.cluster.publish)
    setup.start()
    block_until(lambda: setup.problems() == ["permission-missing"])
    setup.cluster.publish.side_effect = None
    block_until(lambda: setup.cluster.available and not setup.problems())
