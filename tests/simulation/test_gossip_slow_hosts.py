"""A slow agent keeps its links and causes no work, while a dead host is noticed quickly."""

from itertools import permutations

import pytest

from gossip import SendFrame, wire
from gossip.failure_detector import SILENCE_SLOW_S
from tests.simulation.gossip_simulator import GossipSimulator
from tests.toolkit.simulator import each_seed, first_seed

NOTICED_S = 5


class CountingMesh(GossipSimulator):
    """A mesh that has settled. Its last host is the one that tests disturb."""

    def __init__(self, seed, host_count=8, *, uses_proxy=False):
        super().__init__(seed=seed, host_count=host_count, delay_s=(0.001, 0.02))
        *self.others, self.victim = self.hosts
        self.victim.uses_proxy = uses_proxy
        self._unicast_frames = 0
        self.start_all()
        self.run_until(self.agrees, at_most_s=60)
        self.settle()

    def perform(self, host, output):
        if isinstance(output, SendFrame):
            self._unicast_frames += isinstance(wire.decode(output.frame), wire.Unicast)
        super().perform(host, output)

    def work(self):
        return {
            "dials": sum(host.dials for host in self.hosts),
            "records": sum(host.core.peer(host.name).version for host in self.hosts),
            "unicast frames": self._unicast_frames,
        }

    def work_since(self, before):
        return {kind: count - before[kind] for kind, count in self.work().items()}

    def settle(self):
        for _ in range(20):
            before = self.work()
            self.run(10)
            if self.work() == before:
                return
        raise AssertionError("the mesh does not calm down")

    def count_reaching_victim(self):
        return sum(self.victim.name in host.core.reachable() for host in self.others)


@each_seed(10)
def test_a_paused_agent_causes_no_work(seed):
    sim = CountingMesh(seed)
    before = sim.work()
    for pause_s in (4, 9, SILENCE_SLOW_S - 3):
        sim.freeze(sim.victim, pause_s)
        sim.run(pause_s + 5)
    assert sim.work() == before


@each_seed(5)
def test_a_hung_agent_becomes_unreachable_and_can_return(seed):
    sim = CountingMesh(seed)
    sim.freeze(sim.victim, 40)
    sim.run(SILENCE_SLOW_S + 2)
    assert sim.count_reaching_victim() == 0
    sim.run_until(sim.agrees, at_most_s=60)


@each_seed(5)
@pytest.mark.parametrize(("paused_s", "uses_proxy"), [(0, False), (10, False), (0, True)])
def test_all_notice_a_dead_host(seed, paused_s, uses_proxy):
    sim = CountingMesh(seed, uses_proxy=uses_proxy)
    sim.freeze(sim.victim, paused_s + 1)
    sim.run(paused_s)
    assert sim.count_reaching_victim() == len(sim.others)
    sim.crash(sim.victim, is_silent=True)
    sim.run(NOTICED_S)
    assert sim.count_reaching_victim() == 0


def test_unicasts_avoid_a_paused_agent_and_its_own_wait_for_it():
    sim = CountingMesh(1, 12)
    sim.victim = max(sim.hosts, key=lambda host: len(host.core.links()))
    others = [host for host in sim.hosts if host is not sim.victim]
    sim.freeze(sim.victim, 10)
    sim.run(4)
    for source, destination in permutations(sim.hosts, 2):
        if source is not sim.victim:
            sim.unicast(source, destination, b"hello")
    sim.run(1)
    assert {len(host.unicasts) for host in others} == {len(others) - 1}
    sim.run(6)
    assert len(sim.victim.unicasts) == len(others)


def test_hosts_behind_a_paused_agent_stay_reachable():
    sim = GossipSimulator(host_count=4, discovery=False)
    sim.start_all()
    sim.run(10)
    sim.freeze(sim.hosts[0], 20)
    sim.run(19)
    assert sim.all_reach_all()


@pytest.fixture(scope="module")
def large_mesh():
    """150 hosts, of which one has 1 % of a core. Each test leaves them settled."""
    sim = CountingMesh(first_seed(), 150)
    for host in sim.others:
        host.cpu_share = 0.5
    sim.victim.cpu_share = 0.01
    return sim


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_slow_host_among_150_keeps_its_links_while_all_publish(large_mesh):
    sim, before = large_mesh, large_mesh.work()
    sim.freeze(sim.victim, 4)
    for host in sim.others:
        sim.describe(host, b"an update")
    sim.run(1)
    sim.run_until(sim.agrees, at_most_s=120)
    sim.settle()
    assert sim.work_since(before) == {"dials": 0, "records": len(sim.others), "unicast frames": 0}


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_slow_host_that_returns_to_150_recovers(large_mesh):
    sim = large_mesh
    sim.part([sim.victim], sim.others)
    sim.run(NOTICED_S)
    assert sim.count_reaching_victim() == 0
    sim.run(20)
    work = heal(sim)
    assert work["dials"] < 50 and work["records"] < 50, work


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_partition_of_150_heals_with_little_work_for_each_host(large_mesh):
    sim = large_mesh
    sim.part(sim.hosts[:75], sim.hosts[75:])
    sim.run(30)
    work = heal(sim)
    assert work["dials"] < 2 * len(sim.hosts) and work["records"] < 2 * len(sim.hosts), work


def heal(sim):
    """End all cuts, and return the work until the mesh has settled."""
    before = sim.work()
    sim.heal()
    sim.run_until(sim.agrees, at_most_s=120)
    sim.settle()
    return sim.work_since(before)
