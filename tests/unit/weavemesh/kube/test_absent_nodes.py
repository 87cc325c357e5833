"""The status names each node without an agent, once, and calls it a problem only if an agent should run there."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster, node
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.kube.absent_nodes import REFRESH_S, AbsentNodes, agent_pods
from weavemesh.kube.cluster_api import ClusterError
from weavemesh.kube.node import OS, PEER
from weavemesh.mesh.peers.codes import WRONG_CLOCK
from weavemesh.operations.status.codes import NODE_WITHOUT_AGENT, TARGET_UNREACHABLE
from weavemesh.operations.status.report import TargetStatus

GRACE_S = NODE_WITHOUT_AGENT.grace_s
PEERS = tuple(replace(peer, node=f"uid/{peer.nickname}") for peer in sample.peers())
MEMBERS = tuple(node(peer.nickname, annotations={PEER: peer.name}) for peer in PEERS)
NEW = node("n9", "172.22.0.19")
SILENT = TARGET_UNREACHABLE("no answer", remedy="")


class Watcher:
    """The node n1, which dials n9 in vain."""

    def __init__(self, *nodes):
        self.cluster, self.nodes = FakeCluster(), (*MEMBERS, *nodes)
        for name in (None, "", *(listed.name for listed in nodes)):
            self.cluster.others[agent_pods("mesh", node=name)] = {}
        self.absent = AbsentNodes(own="n1", namespace="mesh", port=6783)

    def add_pod(self, name, *, is_scheduled=True):
        terms = {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "values": [name]}]}]}
        spec = {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}}
        spec["nodeName"] = name if is_scheduled else ""
        for selected in (None, spec["nodeName"]):
            self.cluster.put_other(agent_pods("mesh", node=selected), metadata={"name": f"agent-{name}"}, spec=spec)

    def report(self, *times, peers=PEERS, cause=SILENT):
        for now in times:
            self.absent.observe(report_of(peers=peers), self.nodes, now)
            self.absent.look_up_pods(self.cluster, self.nodes, now)
        target = TargetStatus(
            address="172.22.0.19:6783", state="retrying", peer=None, reason="", retry_in_s=1, problem=cause
        )
        router = replace(sample.router(), targets=(target,) if NEW in self.nodes and cause else ())
        return report_of(peers=peers, router=router, absent=self.absent.summary(self.nodes))


def codes_of(report):
    return [problem.code for problem in report.problems]


def test_a_complete_cluster_has_no_note_and_lists_no_pods():
    watcher = Watcher()
    assert not watcher.report().lines
    report = watcher.report(0, GRACE_S)
    assert report.ok and not report.lines and watcher.cluster.lists == 0


@pytest.mark.parametrize("is_scheduled", [True, False])
def test_a_new_node_is_a_note_and_then_one_problem_that_names_its_pod(is_scheduled):
    watcher = Watcher(NEW)
    watcher.add_pod("n9", is_scheduled=is_scheduled)
    report = watcher.report(0, GRACE_S - 1)
    assert report.ok and report.lines == (("Note", "no agent has joined the mesh from the node n9 yet"),)
    report = watcher.report(GRACE_S)
    assert codes_of(report) == ["node-without-agent"] and not report.lines and not report.own_problems
    assert report.problems[0].remedy == "see why with `kubectl -n mesh describe pod agent-n9`"


def test_the_problem_ends_as_soon_as_the_agent_joins():
    watcher = Watcher(NEW)
    watcher.add_pod("n9")
    assert not watcher.report(0, GRACE_S).ok
    assert watcher.report(peers=(*PEERS[:2], replace(PEERS[2], node="uid/n9")), cause=None).ok
    assert not watcher.report(peers=(*PEERS[:2], replace(PEERS[2], node="another/n9")), cause=None).ok


def test_an_excluded_node_is_a_note_until_the_daemonset_has_a_pod_for_it():
    watcher = Watcher(NEW)
    report = watcher.report(0, GRACE_S)
    assert report.ok and report.lines == (("Note", "no agent runs on the node n9, for which the DaemonSet has no pod"),)
    watcher.add_pod("n9")
    assert not watcher.report(GRACE_S + REFRESH_S).ok


def test_a_windows_node_is_excluded_without_a_request():
    watcher = Watcher(replace(NEW, metadata=replace(NEW.metadata, labels={OS: "windows"})))
    report = watcher.report(0, GRACE_S)
    assert report.ok and "n9" in report.lines[0][1] and watcher.cluster.lists == 0


def test_a_node_that_another_problem_names_is_not_repeated():
    lost = replace(sample.lost_peer(), node="uid/n3")
    report = Watcher().report(0, GRACE_S, peers=(*PEERS[:2], lost))
    assert codes_of(report) == ["peer-unreachable"] and not report.lines
    watcher = Watcher(NEW)
    watcher.add_pod("n9")
    assert codes_of(watcher.report(0, GRACE_S, cause=WRONG_CLOCK("expired", remedy="set it"))) == ["wrong-clock"]


def test_a_node_is_not_called_excluded_if_its_pod_cannot_be_looked_up():
    watcher = Watcher(NEW)
    watcher.cluster.is_down = True
    with pytest.raises(ClusterError):
        watcher.report(0, GRACE_S)
    assert watcher.report().lines[0][1].endswith("yet")


def test_a_thousand_nodes_take_one_request_and_two_short_sentences():
    watcher = Watcher(*(node(f"far{number}") for number in range(1000)))
    for number in range(500):
        watcher.add_pod(f"far{number}")
    report = watcher.report(0, *(GRACE_S + 60 * minute for minute in range(30)))
    (problem,), ((_, note),) = report.problems, report.lines
    assert "and 492 more" in problem.sentence and "and 492 more" in note and watcher.cluster.lists == 1
