"""Path MTU discovery in simulated meshes: no lasting black hole, no lasting loss of throughput, and few packets."""

import random
from functools import partial
from itertools import permutations

import pytest

from tests.simulation.mtu_simulator import MtuSimulator
from tests.toolkit.simulator import each_seed
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.probing.path_mtu import RAISE_INTERVAL_S
from weavemesh.mesh.connectivity.probing.tunnel_prober import PathSet

CAPACITIES = (8960, 8912, 1440, 1424, 1408, 1400, 1392, 1376, 1361, 1280, 1264, 1236, 1216, 1040, 700, 512)
NARROWED_WITHIN_S = 1.4
"""The third retransmission of TCP: see `weavemesh.mesh.connectivity.probing.probe_schedule.USED_INTERVAL_S`."""


def settled(*, used, host_count=2, seconds=30.0, device_mtu=1420, capacity=1440):
    """Agents without faults, so many seconds after their start. With `used`, all tunnels are in use."""
    sim = MtuSimulator(host_count=host_count, device_mtu=device_mtu, capacity=capacity)
    for host in sim.hosts:
        host.used = frozenset(other.index for other in sim.hosts if other is not host and used)
        sim.start(host)
    sim.run(seconds)
    return sim


@pytest.mark.parametrize("capacity", [capacity for capacity in CAPACITIES if capacity < 1420])
@pytest.mark.parametrize("after_s", [0.0, 0.31, 0.62, 0.93])
def test_a_smaller_mtu_is_found_before_the_third_retransmission_of_tcp(capacity, after_s):
    sim = settled(used=True, seconds=30.0 + after_s)
    one, other = sim.hosts
    assert sim.mtu(one, other) == 1420
    sim.set_capacity(capacity)
    sim.run(NARROWED_WITHIN_S)
    assert sim.mtu(one, other) <= capacity
    sim.run(5.0)
    assert sim.mtu(one, other) == sim.largest_common_size(one, other)


def test_a_smaller_mtu_in_one_direction_does_not_change_the_other():
    sim = settled(used=True)
    one, other = sim.hosts
    sim.capacity[0, 1] = 1236
    sim.run(10.0)
    assert (sim.mtu(one, other), sim.mtu(other, one)) == (1216, 1420)


def test_a_smaller_mtu_of_an_idle_path_is_found_when_it_comes_into_use():
    sim = settled(used=False, host_count=4)
    one, other, *_ = sim.hosts
    sim.set_capacity(1236)
    sim.use(one, frozenset({1}))
    sim.run(0.7)
    assert sim.mtu(one, other) == 1216


def test_a_larger_mtu_is_found_at_once_on_a_new_path_and_else_after_the_raise_interval():
    sim = settled(used=True, capacity=1300)
    one, other = sim.hosts
    assert sim.mtu(one, other) == 1280
    sim.set_capacity(1440)
    sim.feed(one, PathSet(other.name, Endpoint(other.address, 6783)))
    sim.run(3.0)
    assert (sim.mtu(one, other), sim.mtu(other, one)) == (1420, 1280)
    sim.run(1.2 * RAISE_INTERVAL_S)
    assert sim.mtu(other, one) == 1420


@pytest.mark.parametrize("capacity", [capacity for capacity in CAPACITIES if capacity >= 1024])
@pytest.mark.parametrize("state", ["idle", "used"])
def test_jumbo_frames_are_found_where_they_pass(capacity, state):
    sim = settled(used=state == "used", device_mtu=8921, capacity=capacity)
    for one, other in (sim.hosts, sim.hosts[::-1]):
        assert sim.mtu(one, other) == sim.largest_common_size(one, other)


def test_before_the_first_answer_the_mtu_of_common_networks_is_assumed():
    sim = settled(used=False, device_mtu=8921, capacity=0)
    assert sim.mtu(sim.hosts[0], sim.hosts[1]) == 1408
    assert sim.hosts[0].changes == []


def test_a_cut_path_keeps_its_mtu():
    sim = settled(used=True)
    one, other = sim.hosts
    sim.part([one], [other])
    sim.run(60.0)
    sim.heal()
    sim.run(10.0)
    assert sim.mtu(one, other) == 1420 and one.changes == []
    assert one.core.mtus.proven(other.name) == 1420
    sim.set_capacity(1236)
    sim.run(NARROWED_WITHIN_S)
    assert sim.mtu(one, other) == 1216, "the path is probed as before"


def test_a_restarted_agent_keeps_the_mtu():
    sim = settled(used=True, capacity=1236)
    one, other = sim.hosts
    before = len(one.changes)
    sim.crash(one)
    sim.start(one)
    assert sim.mtu(one, other) == 1216
    sim.run(30.0)
    assert sim.mtu(one, other) == 1216 and len(one.changes) == before


@pytest.mark.parametrize("loss", [0.02, 0.1])
def test_packet_loss_reduces_the_mtu_only_for_a_moment(loss):
    sim = settled(used=True)
    sim.loss = loss
    wrong = 0
    for _ in range(600):
        sim.run(1.0)
        wrong += sim.mtu(sim.hosts[0], sim.hosts[1]) != 1420
    assert wrong <= 12, "2 % of the time"


@pytest.mark.long
def test_probes_to_200_peers_are_less_than_30_packets_a_second():
    """Ten of the tunnels are in use. Jumbo frames do not pass, so the MTU of each path has to be searched."""
    sim = MtuSimulator(host_count=201, device_mtu=8921, capacity=1440)
    busy = sim.hosts[0]
    busy.used = frozenset(range(1, 11))
    for host in sim.hosts:
        if host.index in busy.used:
            host.used = frozenset({0})
        sim.at(sim.rng.uniform(0, 20), partial(sim.start, host))
    sim.run(100.0)
    sent = [when for when in busy.sent if when > 50.0]
    assert len(sent) / 50.0 <= 30.0
    assert all(sim.mtu(busy, sim.hosts[other]) == 1440 for other in busy.used)
    idle = sim.hosts[100]
    assert len([when for when in idle.sent if when > 50.0]) / 50.0 <= 6.0


@each_seed(4)
def test_each_path_has_the_best_mtu_after_any_disturbance(seed):
    rng = random.Random(seed)
    sim = MtuSimulator(
        seed=seed,
        host_count=rng.randint(2, 4),
        device_mtu=rng.choice([1420, 1420, 1381, 8921]),
        capacity=rng.choice(CAPACITIES),
        delay_s=rng.choice([(0.0005, 0.0005), (0.01, 0.01), (0.15, 0.15)]),
    )
    for host in sim.hosts:
        sim.at(rng.uniform(0, 5), partial(sim.start, host))
    for _ in range(rng.randint(5, 60)):
        sim.at(rng.uniform(6, 300), partial(disturb, sim, rng))
    with sim.reporting():
        sim.run(300)
        sim.heal()
        sim.loss = 0.0
        # If a raise fails by chance, the next one follows after the interval.
        sim.run(3.5 * RAISE_INTERVAL_S)
        for one, other in permutations(sim.hosts, 2):
            found, largest_common_size = sim.mtu(one, other), sim.largest_common_size(one, other)
            assert found == largest_common_size, (
                f"{one.name} to {other.name}: {found}, but {largest_common_size} passes"
            )


def disturb(sim, rng):
    one, other = rng.sample(sim.hosts, 2)
    match rng.randint(0, 6):
        case 0 | 1:
            sim.capacity[one.index, other.index] = rng.choice(CAPACITIES)
        case 2:
            sim.capacity[one.index, other.index] = rng.choice(CAPACITIES)
            sim.feed(one, PathSet(other.name, Endpoint(other.address, 6783)))
        case 3:
            sim.cut(one, other)
            sim.at(sim.now + rng.uniform(0.5, 30), partial(sim.mend, one, other))
        case 4:
            sim.loss = rng.choice([0.0, 0.01, 0.1, 0.3])
        case 5:
            sim.use(one, frozenset(host.index for host in sim.hosts if host is not one and rng.random() < 0.5))
        case _:
            sim.crash(one)
            sim.start(one)
