"""A first start that is stuck exits once, with the address that fails and the remedy."""

import tempfile

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.kube.first_start import FIRST_WAIT_S, LATER_WAIT_S, FirstStart, joining_obstacle
from weavemesh.mesh.control.codes import NO_RING, OWNER_UNREACHABLE
from weavemesh.mesh.peers.codes import WRONG_CLOCK
from weavemesh.operations.status.codes import NOT_READY, TARGET_UNREACHABLE
from weavemesh.operations.status.report import TargetStatus

WAITING = NO_RING("there is no ring", remedy="start the other hosts")
SILENT = TARGET_UNREACHABLE("no answer", remedy="")
FOUNDER = "172.21.0.11:6783"


def exits(obstacles, *times):
    """Return for each time whether a new container exits."""
    start = FirstStart(clock=iter(times).__next__)
    return [start.must_exit(obstacle) for obstacle in obstacles]


def test_a_pod_shows_each_cause_soon_but_does_not_crash_in_a_loop(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    reworded = replace(WAITING, sentence="there is still no ring")
    assert exits([WAITING, WAITING, reworded], 0, FIRST_WAIT_S - 1, FIRST_WAIT_S) == [False, False, True]
    assert exits([WAITING] * 3, 0, LATER_WAIT_S - 1, LATER_WAIT_S) == [False, False, True]
    assert exits([replace(WAITING, remedy="another")] * 2, 0, FIRST_WAIT_S) == [False, True]


def obstacle(problem, failures, own_targets=()):
    targets = tuple(
        TargetStatus(address=address, state="retrying", peer=None, reason="", retry_in_s=1, problem=cause)
        for address, cause in failures.items()
    )
    report = report_of(
        agent=replace(sample.agent_status(), ready=False, problem=problem),
        router=replace(sample.router(), targets=targets),
    )
    return joining_obstacle(report, node="n2", founder="n1", founder_targets=[FOUNDER], own_targets=own_targets)


def test_an_unreachable_founder_is_named_with_its_address_and_the_annotation():
    problem = obstacle(WAITING, {"172.21.0.13:6783": SILENT, FOUNDER: SILENT})
    assert problem.sentence == f"this node cannot reach the node n1, which created the mesh: {FOUNDER}: no answer"
    assert "kubectl annotate node NODE weavemesh.io/endpoint=ADDRESS" in problem.remedy


def test_a_cluster_that_joins_another_mesh_names_that_one():
    problem = obstacle(WAITING, {"198.51.100.9:6783": SILENT, FOUNDER: SILENT}, own_targets=["198.51.100.9:6783"])
    assert "198.51.100.9:6783" in problem.sentence and FOUNDER not in str(problem) and "annotate" not in problem.remedy


def test_a_known_cause_keeps_its_remedy():
    assert obstacle(WAITING, {FOUNDER: WRONG_CLOCK("expired", remedy="correct it")}).remedy == "correct it"
    other = OWNER_UNREACHABLE("no owner answers", remedy="start one")
    assert obstacle(other, {FOUNDER: SILENT}) == other


@pytest.mark.parametrize("problem", [None, NOT_READY("it is starting", remedy="wait")])
def test_a_slow_start_is_no_obstacle(problem):
    assert obstacle(problem, {FOUNDER: SILENT}) is None
