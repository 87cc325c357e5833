"""Path finders in simulated networks: each pair finds its best path, without loops and without too many checks."""

import random
from functools import partial
from itertools import combinations, permutations

import pytest

from gossip import PeerName
from tests.simulation.path_simulator import DIRECT, PathSimulator
from tests.toolkit.nat import KINDS, is_direct_possible
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity.events import AddressesChanged
from weavemesh.mesh.connectivity.timing import CHECKS_MAX, CHECKS_PER_SECOND

QUIET_S = 75.0
"""Two of the longest intervals between searches, and a margin."""


def assert_checks_are_limited(sim):
    """A token bucket limits checks of searches. Refreshes and allocation requests grow with the number of paths."""
    for host in sim.hosts:
        duration = sim.now
        most = CHECKS_MAX + CHECKS_PER_SECOND * duration + 40 * len(sim.hosts) * (1 + duration / 5)
        assert len(host.checks) <= most, f"{host.name} sent {len(host.checks)} checks in {duration:.0f} s"


def assert_best_paths(sim):
    """After a quiet time, each pair has the best possible path, both ends agree on it, and packets pass.

    The path is direct if the two NATs allow that. Otherwise both ends use the same relay, or both have a direct path by
    chance: a symmetric NAT may use the same port for two destinations. One of them announces this port, and it is then
    also right for the other one.
    """
    for host, other in combinations(sim.hosts, 2):
        if host.is_up and other.is_up:
            pair = f"{host.name} ({host.nat.kind}) and {other.name} ({other.nat.kind})"
            here, there = sim.via(host, other), sim.via(other, host)
            if can_be_direct(sim, host, other):
                assert (here, there) == (DIRECT, DIRECT), f"{pair} use {here} and {there}"
            elif can_be_relayed(sim, host, other):
                assert here is not None and here == there, f"{pair} use {here} and {there}"
            else:
                continue
            assert sim.packets_pass(host, other) and sim.packets_pass(other, host), f"{pair}: packets are lost"


def are_connected(sim, one, other):
    return not sim.is_parted(one, other)


def can_be_direct(sim, one, other):
    """Two hosts behind NATs need a third one without a NAT, which tells them their outside endpoints."""
    is_told = "none" in (one.nat.kind, other.nat.kind) or all(
        any(third.nat.kind == "none" and third.is_up and are_connected(sim, host, third) for third in sim.hosts)
        for host in (one, other)
    )
    return is_told and are_connected(sim, one, other) and is_direct_possible(one.nat.kind, other.nat.kind)


def can_be_relayed(sim, one, other):
    return any(
        relay.forwards
        and relay.is_up
        and relay.nat.kind == "none"
        and can_be_direct(sim, one, relay)
        and can_be_direct(sim, relay, other)
        for relay in sim.hosts
        if relay not in (one, other)
    )


def run_chaos(seed):
    rng = random.Random(seed)
    kinds = ["none", *(rng.choice(KINDS) for _ in range(rng.randint(1, 6)))]
    rng.shuffle(kinds)
    sim = PathSimulator(
        seed=seed,
        kinds=kinds,
        delay_s=rng.choice([(0.001, 0.005), (0.002, 0.06), (0.05, 0.12)]),
        loss=rng.choice([0.0, 0.0, 0.02, 0.1]),
        forwards=[rng.random() < 0.9 for _ in kinds],
    )
    for host in sim.hosts:
        sim.at(rng.uniform(0, 2), partial(sim.start, host))
    for _ in range(rng.randint(0, 25)):
        sim.at(rng.uniform(2, 60), partial(disturb, sim, rng))
    sim.run(60)
    sim.cuts = {pair for pair in sim.cuts if rng.random() < 0.3}
    sim.missing_links.clear()
    sim.loss = 0.0
    for host in sim.hosts:
        sim.power_on(host)
        sim.update_peers(host)
    sim.outlast_avoidances()
    sim.run(QUIET_S)
    with sim.reporting():
        assert_checks_are_limited(sim)
        assert_best_paths(sim)
    return sim


def disturb(sim, rng):
    host, other = rng.sample(sim.hosts, 2)
    match rng.randint(0, 6):
        case 0:
            sim.cuts.add((host.index, other.index))
        case 1:
            sim.cuts |= {(host.index, other.index), (other.index, host.index)}
        case 2:
            sim.heal()
        case 3:
            sim.crash(host)
            sim.at(sim.now + rng.uniform(0.5, 10), partial(sim.start, host))
        case 4:
            sim.power_off(host)
            sim.at(sim.now + rng.uniform(1, 10), partial(sim.power_on, host))
        case 5:
            sim.missing_links.add(frozenset((host.index, other.index)))
        case _:
            host.nat.ports.clear()
            sim.feed(host, AddressesChanged())


@pytest.mark.slow
@each_seed(4)
def test_after_any_disturbance_each_pair_has_its_best_path(seed):
    run_chaos(seed)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [
        10,  # a NAT uses one port for two destinations: see `assert_best_paths`
        300084,  # the ends switch to different relays at the same time
        300125,  # one end restarts, and chooses relays at which the other has no allocation
        350127,  # the same, while the other end reaches only one of the common relays
        600446,  # a path fails after it has answered a check, but before a probe through the tunnel
        600209,  # one end takes answers that came over the relay as a sign that the direct path works
        600514,  # the same, while the direct path is silent
    ],
)
def test_seeds_that_once_failed(seed):
    run_chaos(seed)


def settled(kinds, *, seconds=5.0, **options):
    """A simulation without faults, so many seconds after the start of all hosts."""
    sim = PathSimulator(kinds=kinds, **options)  # as the simulator takes them
    for host in sim.hosts:
        sim.start(host)
    sim.run(seconds)
    return sim


@pytest.mark.parametrize("one", KINDS)
@pytest.mark.parametrize("other", KINDS)
def test_each_pair_of_nats_connects_within_a_second(one, other):
    sim = settled([one, other, "none"], seconds=1.0)
    first, second, _ = sim.hosts
    assert sim.packets_pass(first, second) and sim.packets_pass(second, first)
    sim.run(4.0)
    assert_best_paths(sim)


def test_a_cut_path_is_replaced_within_3_s_and_restored_within_60_s():
    sim = settled(["none", "none", "none"], seconds=10.0)
    one, other, relay = sim.hosts
    sim.cuts |= {(0, 1), (1, 0)}
    sim.run(3.0)
    assert sim.via(one, other) == sim.via(other, one) == relay.name
    assert sim.packets_pass(one, other) and sim.packets_pass(other, one)
    sim.heal()
    sim.run(57.0)
    assert sim.via(one, other) == sim.via(other, one) == DIRECT


def test_a_path_cut_in_one_direction_is_replaced():
    sim = settled(["none", "none", "none"], seconds=10.0)
    sim.cuts |= {(0, 1)}
    sim.run(3.0)
    one, other, _ = sim.hosts
    assert sim.packets_pass(one, other) and sim.packets_pass(other, one)


@pytest.mark.parametrize("seed", [15, 23])
def test_answers_over_a_relay_do_not_restore_a_cut_path(seed):
    sim = PathSimulator(seed=seed, kinds=["none", "none", "none", "none"], loss=0.1)
    one, other = sim.hosts[:2]
    for host in sim.hosts:
        sim.start(host)
    sim.run(10 + seed / 30)
    sim.cuts |= {(1, 0)} if seed == 23 else {(0, 1), (1, 0)}
    sim.run(5.0)
    sim.loss = 0.0
    sim.run(85.0)
    assert sim.via(one, other) == sim.via(other, one) not in (DIRECT, None)


def test_a_dead_relay_is_replaced_within_3_s():
    sim = settled(["symmetric", "symmetric", "none", "none", "none"], seconds=10.0)
    one, other = sim.hosts[:2]
    relay = sim.by_name[PeerName(sim.via(one, other) or "")]
    sim.power_off(relay)
    sim.run(3.0)
    assert sim.via(one, other) == sim.via(other, one) != relay.name
    assert sim.packets_pass(one, other) and sim.packets_pass(other, one)


def test_a_relay_without_agent_forwards_until_it_is_replaced():
    sim = settled(["symmetric", "symmetric", "none", "none"], seconds=10.0)
    one, other = sim.hosts[:2]
    relay = sim.by_name[PeerName(sim.via(one, other) or "")]
    sim.crash(relay)
    for second in range(11, 40):
        sim.run(1.0)
        assert sim.packets_pass(one, other) and sim.packets_pass(other, one), second
    assert sim.via(one, other) == sim.via(other, one) not in (relay.name, None)


@pytest.mark.slow
@pytest.mark.parametrize("restarted", range(1, 5))
@pytest.mark.parametrize("seconds", [0.5, 3.0, 10.0])
def test_relayed_paths_work_throughout_a_restart_of_an_end(restarted, seconds):
    sim = PathSimulator(seed=restarted, kinds=["none", *["symmetric"] * 4])
    relay, *ends = sim.hosts
    for host in (relay, *reversed(ends)):  # so the ports of the relay are not in the order of the names
        sim.start(host)
        sim.run(5.0)
    sim.crash(sim.hosts[restarted])
    sim.at(sim.now + seconds, partial(sim.start, sim.hosts[restarted]))
    for _ in range(int((seconds + 5) / 0.02)):
        sim.run(0.02)
        assert all(sim.packets_pass(one, other) for one, other in permutations(ends, 2)), sim.now
    assert_best_paths(sim)


@pytest.mark.slow
def test_the_fastest_relay_is_chosen_and_kept():
    sim = PathSimulator(kinds=["symmetric", "symmetric", "none", "none", "none"])
    for index in (2, 3, 4):
        for end in (0, 1):
            delay = 0.01 if index == 3 else 0.04
            sim.distance[index, end] = sim.distance[end, index] = delay
    for host in sim.hosts:
        sim.start(host)
    sim.run(100.0)
    one, other, _, quick, _ = sim.hosts
    assert sim.via(one, other) == sim.via(other, one) == quick.name
    changed = list(one.changes[other.name])
    sim.run(200.0)
    assert one.changes[other.name] == changed


def test_a_host_with_relaying_disabled_is_not_used():
    sim = settled(["symmetric", "symmetric", "none"], seconds=20.0, forwards=[True, True, False])
    one, other, _ = sim.hosts
    assert sim.via(one, other) is None
    assert_checks_are_limited(sim)


def test_a_path_with_one_direction_does_not_cause_endless_checks():
    """Found by seed 50385."""
    sim = settled(["none", "symmetric"], seconds=20.0)
    host, other = sim.hosts
    sim.cuts |= {(0, 1)}
    for _ in range(9):
        sim.run(1.0)
        other.nat.ports.clear()
        sim.feed(other, AddressesChanged())
    before = len(host.checks)
    sim.run(101.0)
    assert len(host.checks) - before <= 3 * CHECKS_PER_SECOND * 100


@pytest.mark.slow
def test_checks_of_unreachable_peers_are_limited():
    sim = PathSimulator(kinds=["none"] * 60)
    for host in sim.hosts[1:]:
        sim.cuts |= {(0, host.index), (host.index, 0)}
        host.life = 1
    sim.start(sim.hosts[0])
    sim.update_peers(sim.hosts[0])
    sim.run(100.0)
    assert len(sim.hosts[0].checks) <= CHECKS_MAX + 110 * CHECKS_PER_SECOND


@pytest.mark.slow
@pytest.mark.parametrize("is_new", [True, False], ids=["new", "known"])
@pytest.mark.parametrize("index", [0, 7], ids=["controlling end", "other end"])
def test_hosts_do_not_try_one_relay_after_the_other_for_an_overloaded_peer(is_new, index):
    sim = PathSimulator(kinds=["none"] * 8)
    slow = sim.hosts[index]
    others = [host for host in sim.hosts if host is not slow]
    for host in others:
        sim.start(host)
    sim.run(5.0)
    sim.start(slow)
    if not is_new:
        sim.run(5.0)
    sim.freeze(slow, 30.0)
    sim.part([slow], others)
    sim.run(5.0)
    before = sum(len(host.checks) for host in others)
    sim.run(20.0)
    # A search has five rounds, and follows the last one after some seconds.
    assert sum(len(host.checks) for host in others) - before <= len(others) * 40
    sim.heal()
    sim.run(QUIET_S)
    assert_best_paths(sim)


@pytest.mark.long
@pytest.mark.parametrize("agent_runs", [False, True], ids=["paused", "disconnected"])
@pytest.mark.parametrize("index", range(3), ids=["relay", "controlling end", "other end"])
@pytest.mark.parametrize("seconds", [5, 15, 26, 31, 38, 62, 200])
def test_relayed_path_works_soon_after_a_standstill(seconds, index, *, agent_runs):
    sim = PathSimulator(seed=seconds, kinds=["none", "symmetric", "symmetric"])
    for host in sim.hosts:
        sim.start(host)
    sim.run(20)
    sim.stand_still(sim.hosts[index], seconds, agent_runs=agent_runs)
    sim.run(seconds + 3)
    _, one, other = sim.hosts
    for _ in range(30):
        assert sim.packets_pass(one, other) and sim.packets_pass(other, one)
        sim.run(1)
    assert_best_paths(sim)
