"""A crowd that starts at once on few CPUs finds its direct paths without detours, and strands no blocked pair."""

from functools import partial
from itertools import permutations

import pytest

from tests.simulation.path_simulator import DIRECT, PathSimulator

CPU_SHARE = 0.02
STALL_S = (1.0, 3.0)
"""How long gossip keeps a starved agent from its timers and sockets, in each turn of its event loop."""
BATCHES = 4
"""Number of updates in which a host learns of all others."""


def crowd(kinds, *, gossip_s, busy_s, prepare=lambda _: None):
    """Start hosts that hear of each other at different times within `gossip_s`, and are starved for `busy_s`."""
    sim = PathSimulator(kinds=kinds, streams=True)
    sim.is_busy = lambda *_: False
    prepare(sim)
    heard_at = {}
    sim.has_heard_of = lambda host, other: sim.now >= heard_at[host, other]

    def stall(host):
        if sim.now < busy_s:
            sim.freeze(host, sim.rng.uniform(*STALL_S))
            sim.at(host.frozen_until + 0.1, partial(stall, host))
        else:
            host.cpu_share = None

    for host in sim.hosts:
        updates = [sim.rng.uniform(0, gossip_s) for _ in range(BATCHES)]
        heard_at |= {(host, other): sim.rng.choice(updates) for other in sim.hosts}
        for when in updates:
            sim.at(when, partial(sim.at, when, partial(sim.update_peers, host), host=host))
    for host in sim.hosts:
        host.cpu_share = CPU_SHARE
        sim.start(host)
        stall(host)
    return sim


def all_have_paths(sim):
    return all(sim.via(one, other) for one, other in permutations(sim.hosts, 2))


@pytest.mark.parametrize(
    ("size", "gossip_s", "signals_max"), [(12, 20.0, 12), pytest.param(100, 60.0, 200, marks=pytest.mark.long)]
)
def test_a_crowd_connects_without_streams_relays_or_many_signals(size, gossip_s, signals_max):
    sim = crowd(["none"] * size, gossip_s=gossip_s, busy_s=300.0)
    sim.run_until(lambda: all_have_paths(sim), at_most_s=gossip_s + 40.0, step_s=2.0)
    assert all(sim.via(one, other) == DIRECT for one, other in permutations(sim.hosts, 2))
    assert (sim.counts["dials"], sim.counts["relay requests"]) == (0, 0)
    # A few pairs exchange signals because one end reads the other's handshake before the response to its own check.
    assert sim.counts["signals"] <= signals_max


def block_some(sim):
    sim.hosts[1].is_behind_firewall = True
    sim.part([sim.hosts[2]], [sim.hosts[3]])
    sim.cut(sim.hosts[4], sim.hosts[5])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("busy_s", "at_most_s"), [(20.0, 50.0), (1000.0, 200.0)], ids=["the overload ends", "the overload lasts"]
)
def test_pairs_in_a_crowd_that_are_really_blocked_get_their_detours(busy_s, at_most_s):
    kinds = ["none"] * 8 + ["symmetric"] * 2 + ["port-restricted"] * 2
    sim = crowd(kinds, gossip_s=10.0, busy_s=busy_s, prepare=block_some)
    pairs = list(permutations(sim.hosts, 2))
    sim.run_until(lambda: all(sim.packets_pass(*pair) for pair in pairs), at_most_s=at_most_s, step_s=2.0)
