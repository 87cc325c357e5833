"""The Node condition has the worst problem, and no fault makes a large cluster flood its API server."""

import asyncio
import random
from collections import Counter
from datetime import timedelta

import pytest
from msgspec.structs import replace

from tests.toolkit.waiting import block_until
from tests.unit.weavemesh import sample
from tests.unit.weavemesh.kube.fake_agent import running_beside
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster, node
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.base.codes import DISK_FULL
from weavemesh.kube import condition_reporter
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.condition_reporter import HEALTHY, ConditionReporter, Damper, unknown_nodes, worst_problem
from weavemesh.linux.codes import NFTABLES_FAILED
from weavemesh.operations.status.node_condition import STALE, TYPE, Conditions, NodeCondition, current_time

OURS, LIVE, _ = sample.peers()
FULL = DISK_FULL("the disk is full", remedy="make room")
NODES, HOUR_S = 1000, 3600
LONG_AGO = current_time() - timedelta(days=1)


def mesh_of(nodes, *, lost=0, findings=()):
    """The status of a node that cannot reach `lost` of the others."""
    others = [sample.lost_peer()] * lost + [LIVE] * (nodes - 1 - lost)
    peers = [replace(peer, name=f"{n:016}", nickname=f"node{n}", node=f"c/node{n}") for n, peer in enumerate(others)]
    # A node behind a NAT is also a target that has never answered.
    target = replace(sample.failing_router().targets[-1], peer=None, state="retrying", problem=None)
    return report_of(findings, peers=[OURS, *peers], router=replace(sample.router(), targets=(target,) * bool(lost)))


def test_the_worst_problem_gives_the_reason_and_the_message():
    unguarded = NFTABLES_FAILED("the rules are missing", remedy="load the module")
    verdict = worst_problem(mesh_of(3, lost=1, findings=[FULL, unguarded]))
    assert verdict[:3] == ("True", "nftables-failed", "the rules are missing; load the module")
    assert worst_problem(mesh_of(3)) == HEALTHY


@pytest.mark.parametrize(
    ("nodes", "lost", "reason"),
    [(3, 1, "peer-unreachable"), (21, 1, "peer-unreachable"), (100, 4, "NoProblem"), (100, 5, "peer-unreachable")],
)
def test_a_few_dead_nodes_of_many_are_only_mentioned(nodes, lost, reason):
    report = mesh_of(nodes, lost=lost)
    assert [problem.code for problem in report.problems] == ["peer-unreachable", "target-unreachable"]
    verdict = worst_problem(report)
    assert verdict.reason == reason and "node0" in verdict.message
    assert worst_problem(mesh_of(nodes, lost=lost, findings=[FULL])).reason == "disk-full"


def writes_in_an_hour(verdict_at, *, nodes=NODES):
    """Simulate a cluster that has run for two hours. Return the times of the next hour's writes, and of its Events."""
    writes, events = [], []
    for number in range(nodes):
        damper, now = Damper(), -2.0 * HOUR_S
        while now < HOUR_S:
            verdict, before = verdict_at(number, now) if now >= 0 else HEALTHY, damper.written
            if damper.is_due(verdict, now):
                damper.note_written(verdict, now)
                writes += [now] * (now >= 0)
                events += [now] * (before is not None and verdict.key != before.key)
            now += damper.pause_s(now, nodes=nodes)
    return writes, events


@pytest.mark.parametrize(
    ("case", "writes_max", "events_max"),
    [
        ("heartbeats", 5500, 0),
        ("one node dies, and returns after 30 min", 5500, 0),
        ("one node is cut off every other minute", 5500, 12),
        ("half are cut off, and return after 30 min", 6800, 2 * NODES),
        ("half are cut off every other minute", 7500, 5 * NODES),
    ],
)
def test_a_large_cluster_writes_little(monkeypatch, case, writes_max, events_max):
    """With -s, this prints the figures of docs/performance.md."""
    monkeypatch.setattr(random, "SystemRandom", lambda seeded=random.Random(1): seeded)  # noqa: B008
    is_one, is_flapping = case.startswith("one"), "every" in case
    seen = worst_problem(mesh_of(NODES, lost=1 if is_one else NODES // 2))
    alone = worst_problem(mesh_of(NODES, lost=NODES - 1))

    def verdict_at(number, now):
        if case == "heartbeats" or (now // 60 % 2 if is_flapping else now > HOUR_S / 2):
            return HEALTHY
        return alone if is_one and is_flapping and number == 0 else seen

    writes, events = writes_in_an_hour(verdict_at)
    peak = max(Counter(time // 60 for time in writes).values())
    print(f"\n{case}: {len(writes)} writes, at most {peak} in a minute, {len(events)} Events")  # noqa: T201
    assert 4 * NODES < len(writes) <= writes_max and events_max / 12 <= len(events) <= events_max
    assert peak < NODES / 3


def test_a_brief_problem_is_not_written_and_a_lasting_one_is_within_a_minute():
    full = worst_problem(mesh_of(3, findings=[FULL]))
    assert writes_in_an_hour(lambda _, now: full if now < 25 else HEALTHY, nodes=3)[1] == []
    events = writes_in_an_hour(lambda *_: full, nodes=3)[1]
    assert len(events) == 3 and max(events) < 60


def test_a_flapping_problem_is_written_ever_more_rarely():
    full = worst_problem(mesh_of(3, findings=[FULL]))
    writes, _ = writes_in_an_hour(lambda _, now: HEALTHY if now // 60 % 2 else full, nodes=1)
    assert 6 < len(writes) <= 13


def conditions(*, status="False", age=timedelta(), ready="True", ready_age=timedelta(days=1)):
    now = current_time()
    ours = NodeCondition(type=TYPE, status=status, last_heartbeat_time=now - age)
    return Conditions((NodeCondition(type="Ready", status=ready, last_transition_time=now - ready_age), ours))


def test_a_condition_that_nobody_keeps_is_unknown():
    nodes = {
        "well": conditions(age=STALE / 2),
        "sick": conditions(status="True"),
        "silent": conditions(age=STALE * 2),
        "rebooted": conditions(age=timedelta(minutes=2), ready_age=timedelta(minutes=1)),
        "stopped": conditions(status="Unknown"),
        "dead": conditions(age=STALE * 2, ready="Unknown"),
        "windows": Conditions(conditions().conditions[:1]),
    }
    assert unknown_nodes(nodes, current_time()) == ("rebooted", "silent", "stopped")


class Running:
    """A reporter on n1, whose status the test sets."""

    def __init__(self):
        self.cluster, self.status, self.checks = FakeCluster(node("n1"), node("n2")), mesh_of(3), 0
        self.watch = ClusterWatch("n1", connect=lambda: self.cluster)
        self.reporter = ConditionReporter("n1", watch=self.watch, report=self._report)

    async def _report(self, *, brief=False):
        self.checks += brief
        return self.status

    async def run(self):
        self.watch.start()
        await self.reporter.run()

    @property
    def condition(self):
        return self.cluster.conditions.get("n1", {}).get(TYPE)

    def wait_for(self, reason):
        block_until(lambda: self.condition and self.condition.reason == reason)
        checks = self.checks
        block_until(lambda: self.checks > checks + 1)


@pytest.fixture
def running(monkeypatch):
    for name in ("CHECK_S_MAX", "CHECK_S", "SETTLE_S"):
        monkeypatch.setattr(condition_reporter, name, 0.01)
    monkeypatch.setattr(condition_reporter, "CHANGES_MAX", 1000)
    monkeypatch.setattr(condition_reporter, "STOP_S", 60)
    running = Running()
    yield running
    running.cluster.end()


def test_each_change_is_an_event_and_a_stop_leaves_the_condition_unknown(running):
    with running_beside(running.run):
        running.wait_for("NoProblem")
        running.status = mesh_of(3, findings=[FULL])
        running.wait_for("disk-full")
        assert running.condition.last_transition_time and running.condition.last_heartbeat_time
    asyncio.run(running.reporter.close())
    assert running.condition.status == "Unknown"
    posted = [(event.about.name, event.reason, event.is_warning) for event in running.cluster.events]
    assert posted == [("n1", "NoProblem", False), ("n1", "disk-full", True), ("n1", "AgentStopped", False)]


def test_a_restart_after_a_crash_keeps_the_time_of_the_transition(running):
    before = NodeCondition(type=TYPE, status="False", reason="NoProblem", last_transition_time=LONG_AGO)
    running.cluster.publish("n1", {}, conditions=[before])
    with running_beside(running.run):
        block_until(lambda: running.condition.last_heartbeat_time)
        running.wait_for("NoProblem")
    assert (running.condition.last_transition_time, running.cluster.events) == (LONG_AGO, [])


def test_a_recreated_node_gets_the_condition_again(running):
    with running_beside(running.run):
        running.wait_for("NoProblem")
        running.cluster.delete("n1")
        block_until(lambda: list(running.watch.conditions) == ["n2"])
        running.cluster.conditions.clear()
        running.cluster.put(node("n1"))
        running.wait_for("NoProblem")


def test_missing_permissions_stop_nothing(running):
    running.cluster.forbidden = {"publish", "post_event"}
    with running_beside(running.run):
        block_until(lambda: running.checks > 2)
        running.cluster.forbidden = {"post_event"}
        running.wait_for("NoProblem")
        running.status = mesh_of(3, findings=[FULL])
        running.wait_for("disk-full")
    assert running.cluster.events == []
