"""Candidate finders where UDP is blocked: streams are the last path, serve relays, and go when UDP returns."""

import random
from functools import partial
from itertools import combinations, permutations

import pytest

from tests.simulation.path_simulator import PathSimulator
from tests.toolkit.nat import KINDS, is_direct_possible
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import PathKind

QUIET_S = 120.0
"""Three of the longest intervals between searches, and the time after which an idle stream closes."""
CLOSING_S = 15.0
"""A little more than the time after which an idle stream closes."""


def mesh(kinds, *, blocked=(), seconds=10.0, prepare=lambda _: None, **options):
    sim = PathSimulator(kinds=kinds, streams=True, **options)
    for index in blocked:
        sim.hosts[index].is_behind_firewall = True
    prepare(sim)
    for host in sim.hosts:
        sim.start(host)
    sim.run(seconds)
    return sim


def kind_of(one, other):
    """The kind of path between two hosts, on which both must agree."""
    here, there = one.core.paths.working(other.name), other.core.paths.working(one.name)
    assert (here and (here.kind, here.relay)) == (there and (there.kind, there.relay)), (one.name, other.name)
    return here and here.kind


def kind_now(one, other):
    path = one.core.paths.working(other.name)
    return path and path.kind


def all_pass(sim):
    return all(sim.packets_pass(one, other) for one, other in permutations(sim.hosts, 2))


def needed(sim):
    pairs = permutations(sim.hosts, 2)
    return {(one.index, other.index) for one, other in pairs if one.core.paths.needs_stream(other.name, sim.now)}


@pytest.mark.slow
def test_hosts_dial_no_streams_to_an_overloaded_peer():
    sim = mesh(["none"] * 8)
    slow, *others = sim.hosts
    sim.freeze(slow, 40.0)
    sim.part([slow], others)
    sim.run(30.0)
    assert sim.counts["dials"] == 0
    sim.heal()
    sim.run(QUIET_S)
    assert all_pass(sim)


@pytest.mark.parametrize("index", [0, -1], ids=["controlling end", "other end"])
@pytest.mark.parametrize("is_blocked", [False, True], ids=["symmetric NAT", "no UDP"])
def test_a_newcomer_to_a_large_mesh_gets_its_relays_and_streams_soon(index, is_blocked, monkeypatch):
    monkeypatch.setattr(timing, "IDLE_DELAY_S_PER_PEER", timing.IDLE_DELAY_S_MAX)
    sim = PathSimulator(kinds=["symmetric", "none", "none", "port-restricted", "symmetric"], streams=True)
    sim.is_busy = lambda *_: False
    newcomer = sim.hosts[index]
    newcomer.is_behind_firewall = is_blocked
    for host in sim.hosts:
        if host is not newcomer:
            sim.start(host)
    sim.run(30.0)
    sim.start(newcomer)
    sim.run(4.0)
    assert all_pass(sim)


def test_blocked_hosts_reach_their_hub_and_all_hosts_behind_it():
    sim = mesh(["none", "symmetric", "none", "none"], blocked=(2, 3), seconds=4.0)
    hub, behind_nat, blocked, other_blocked = sim.hosts
    assert all_pass(sim)
    assert kind_of(hub, behind_nat) is PathKind.DIRECT
    assert kind_of(hub, blocked) is PathKind.STREAM
    assert kind_of(behind_nat, blocked) is kind_of(blocked, other_blocked) is PathKind.RELAYED_STREAM
    sim.run(QUIET_S)
    assert all_pass(sim) and needed(sim) == {(0, 2), (2, 0), (0, 3), (3, 0)}


def test_hosts_without_relays_and_without_common_links_dial_each_other():
    def prepare(sim):
        sim.cuts |= set(permutations(range(6), 2))
        sim.missing_links |= {frozenset(pair) for pair in combinations(range(6), 2) if pair[1] - pair[0] > 1}

    sim = mesh(["none"] * 6, forwards=[False] * 6, prepare=prepare, seconds=5.0)
    assert all_pass(sim)
    assert {kind_of(*pair) for pair in combinations(sim.hosts, 2)} == {PathKind.STREAM}


def test_blocked_hosts_with_different_hubs_find_a_common_one():
    links = {frozenset(pair) for pair in ((0, 3), (1, 2), (2, 3))}
    sim = mesh(["none"] * 4, blocked=(2, 3), prepare=lambda sim: sim.missing_links.update(links))
    assert all_pass(sim)


def test_closed_relay_ports_are_bridged_until_they_open():
    sim = mesh(
        ["none", "symmetric", "symmetric"], prepare=lambda sim: setattr(sim.hosts[0], "has_open_relay_ports", False)
    )
    hub, one, other = sim.hosts
    assert all_pass(sim)
    assert (kind_of(hub, one), kind_of(one, other)) == (PathKind.DIRECT, PathKind.RELAYED_STREAM)
    for _ in range(int(QUIET_S)):
        sim.run(1.0)
        assert all_pass(sim)
    assert needed(sim) == {(0, 1), (1, 0), (0, 2), (2, 0)}
    hub.has_open_relay_ports = True
    sim.run(30.0)
    assert kind_of(one, other) is PathKind.RELAYED and not sim.streams and all_pass(sim)


def test_a_relay_over_udp_wins_against_a_stream():
    sim = mesh(["none"] * 3, prepare=lambda sim: sim.cuts.update(permutations(range(3), 2)))
    assert kind_of(*sim.hosts[:2]) is PathKind.STREAM
    sim.cuts = {(0, 1), (1, 0)}
    sim.run(QUIET_S)
    assert kind_of(*sim.hosts[:2]) is PathKind.RELAYED and not sim.streams and all_pass(sim)


@pytest.mark.parametrize("index", [1, 3], ids=["controlling end", "other end"])
def test_when_udp_is_cut_packets_flow_within_6_s_and_the_return_loses_none(index):
    sim = mesh(["none", "none", "port-restricted", "none"])
    assert sim.counts["dials"] == 0
    sim.hosts[index].is_behind_firewall = True
    sim.run(6.0)
    assert all_pass(sim)
    sim.run(40.0)
    sim.hosts[index].is_behind_firewall = False
    for _ in range(int(50 / 0.05)):
        sim.run(0.05)
        if kind_now(sim.hosts[index], sim.hosts[0]) is PathKind.DIRECT:
            assert (index, 0) not in needed(sim), "the stream would be reported, with the remedy for closed relay ports"
        assert sim.packets_pass(sim.hosts[0], sim.hosts[index]) and sim.packets_pass(sim.hosts[index], sim.hosts[0])
    assert {kind_of(*pair) for pair in combinations(sim.hosts, 2)} == {PathKind.DIRECT} and not sim.streams


@pytest.mark.parametrize("index", range(3), ids=["hub", "blocked host", "host behind the hub"])
def test_streams_return_soon_after_a_restart(index):
    sim = mesh(["none", "none", "symmetric"], blocked=[1], seconds=60.0)
    sim.crash(sim.hosts[index])
    sim.run(3.0)
    sim.start(sim.hosts[index])
    sim.run(2.0)
    assert all_pass(sim)


@pytest.mark.long
@pytest.mark.parametrize("index", [1, 19], ids=["controlling end", "other end"])
def test_the_only_relay_of_a_blocked_host_is_found_among_many(index):
    kinds = ["none", *["full-cone"] * 19]
    sim = mesh(
        kinds,
        blocked=[index],
        seconds=40.0,
        prepare=lambda sim: sim.distance.update({pair: 0.05 for pair in sim.distance if 0 in pair}),
    )
    assert all_pass(sim)


@pytest.mark.slow
def test_a_stream_that_never_closes_is_noticed(monkeypatch):
    monkeypatch.setattr(timing, "STREAM_IDLE_S", 1e9)
    with pytest.raises(AssertionError, match="idle"):
        for seed in range(20):
            run_chaos(seed)


def best_kind(sim, one, other):
    """The best kind of path that must be found. None if no path is certain."""

    def is_direct(one, other):
        is_told = "none" in (one.nat.kind, other.nat.kind) or any(
            all(is_direct(host, third) for host in (one, other)) for third in sim.hosts if third.can_be_dialled
        )
        is_open = not (one.is_behind_firewall or other.is_behind_firewall or sim.is_parted(one, other))
        return is_open and is_told and is_direct_possible(one.nat.kind, other.nat.kind)

    relays = [host for host in sim.hosts if host not in (one, other) and host.forwards and host.can_be_dialled]
    if is_direct(one, other):
        return PathKind.DIRECT
    if any(relay.has_open_relay_ports and is_direct(one, relay) and is_direct(relay, other) for relay in relays):
        return PathKind.RELAYED
    return PathKind.RELAYED_STREAM if relays or one.can_be_dialled or other.can_be_dialled else None


def disturb(sim, rng):
    host, other = rng.sample(sim.hosts, 2)
    match rng.randint(0, 6):
        case 0:
            sim.cuts |= rng.choice(
                [{(host.index, other.index)}, {(host.index, other.index), (other.index, host.index)}]
            )
        case 1:
            sim.heal()
        case 2:
            sim.crash(host)
            sim.at(sim.now + rng.uniform(0.5, 10), partial(sim.start, host))
        case 3:
            sim.power_off(host)
            sim.at(sim.now + rng.uniform(1, 10), partial(sim.power_on, host))
        case 4:
            host.has_open_relay_ports = not host.has_open_relay_ports
        case 5:
            sim.close_stream(host, other)
        case _:
            host.is_behind_firewall = not host.is_behind_firewall
            for each in sim.hosts:
                sim.update_peers(each)


def idle_streams(sim):
    return {pair for pair in sim.streams if tuple(pair) not in needed(sim)}


def run_chaos(seed):
    rng = random.Random(seed)
    kinds = ["none", *(rng.choice(["none", *KINDS]) for _ in range(rng.randint(1, 5)))]
    rng.shuffle(kinds)
    sim = PathSimulator(
        seed=seed,
        kinds=kinds,
        delay_s=rng.choice([(0.001, 0.005), (0.002, 0.06), (0.05, 0.12)]),
        loss=rng.choice([0.0, 0.0, 0.02, 0.1]),
        forwards=[rng.random() < 0.9 for _ in kinds],
        streams=True,
    )
    for host in sim.hosts:
        host.is_behind_firewall = rng.random() < 0.3
        sim.at(rng.uniform(0, 2), partial(sim.start, host))
    for _ in range(rng.randint(0, 20)):
        sim.at(rng.uniform(2, 50), partial(disturb, sim, rng))
    sim.run(62)
    sim.loss = 0.0
    for host in sim.hosts:
        sim.update_peers(host)
    sim.outlast_avoidances()
    sim.run(QUIET_S)
    with sim.reporting():
        best = {pair: best_kind(sim, *pair) for pair in combinations(sim.hosts, 2)}
        for (one, other), kind in best.items():
            if kind is not None:
                found = kind_of(one, other)
                assert found is not None and found <= kind, f"{one.name} and {other.name} use {found!r}, not {kind!r}"
                assert sim.packets_pass(one, other) and sim.packets_pass(other, one), f"{one.name} and {other.name}"
        if None not in best.values():
            # The last path may have left its stream only a moment ago.
            idle = idle_streams(sim)
            sim.run(CLOSING_S if idle else 0)
            assert not idle & idle_streams(sim), f"idle streams: {idle}"


@pytest.mark.slow
@each_seed(4)
def test_after_any_disturbance_each_pair_has_a_path_and_udp_if_it_can(seed):
    run_chaos(seed)
