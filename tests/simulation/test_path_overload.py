"""A slow or silent agent disturbs no working tunnel, and hosts that return or join are not flooded."""

from itertools import permutations

import pytest

from tests.simulation.path_simulator import DIRECT, PathSimulator

DISTURBANCES = ("path changes", "MTU changes", "relay requests", "dials")
SIZES = [20, pytest.param(150, marks=[pytest.mark.long, pytest.mark.timeout(1800)])]


def mesh(size, *, without=()):
    """Return a settled mesh in which the host with index 10 uses its tunnels to the first 20 hosts."""
    sim = PathSimulator(kinds=["none"] * size, streams=True)
    sim.is_busy = lambda one, other: 10 in (one.index, other.index) and max(one.index, other.index) < 20
    for host in sim.hosts:
        if host.index not in without:
            sim.start(host)
    sim.run(5 + size / 5)
    sim.counts.clear()
    return sim


def disturbances(sim, *more):
    return {kind: sim.counts[kind] for kind in (*DISTURBANCES, *more) if sim.counts[kind]}


def are_direct(sim):
    return all(sim.via(one, other) == DIRECT for one, other in permutations(sim.hosts, 2))


@pytest.mark.parametrize("size", SIZES)
def test_a_starved_agent_that_pauses_causes_no_work(size):
    sim = mesh(size)
    slow = sim.hosts[10]
    slow.cpu_share = 0.01
    for pause_s in (4, 2, 2, 20):
        sim.freeze(slow, pause_s)
        sim.run(pause_s + 8)
    assert not disturbances(sim, "signals") and are_direct(sim)
    assert slow.dropped, "its queue never overflowed"
    assert not any(one.core.prober.health(other.name).is_lossy for one, other in permutations(sim.hosts, 2))


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_a_starved_host_that_returns_is_not_flooded(size):
    sim = mesh(size)
    slow = sim.hosts[10]
    slow.cpu_share = 0.01
    sim.partition([slow], 30.0)
    sim.run(30.0)
    sim.counts.clear()
    checks = len(slow.checks)
    sim.run(60.0)
    assert not disturbances(sim) and are_direct(sim)
    assert len(slow.checks) - checks <= 10 * size and sim.counts["signals"] <= 6 * size


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_a_slow_host_that_joins_is_not_flooded(size):
    sim = mesh(size, without=[5])
    sim.hosts[5].cpu_share = 0.02
    sim.start(sim.hosts[5])
    sim.run(60.0)
    # No tunnel has answered yet, so a few hosts may try a relay once.
    assert sim.counts.pop("relay requests", 0) <= 3 * size
    assert not disturbances(sim) and are_direct(sim) and sim.counts["signals"] <= 8 * size


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_a_partition_of_slow_hosts_heals_without_a_storm(size):
    sim = mesh(size)
    for host in sim.hosts:
        host.cpu_share = size / 1500
    sim.partition(sim.hosts[::2], 20.0)
    sim.run(20.0)
    sim.counts.clear()
    sim.run(20.0)
    assert not disturbances(sim) and are_direct(sim) and sim.counts["signals"] <= 6 * size


def test_a_stopped_agent_causes_no_work():
    sim = mesh(20)
    stopped = sim.hosts[10]
    sim.crash(stopped)
    checks = sum(len(host.checks) for host in sim.hosts)
    sim.run(60.0)
    assert not disturbances(sim, "signals") and sum(len(host.checks) for host in sim.hosts) == checks
    assert all(sim.via(host, stopped) == DIRECT for host in sim.hosts if host is not stopped)


@pytest.mark.parametrize("index", range(3), ids=["relay", "controlling end", "other end"])
def test_a_relayed_tunnel_survives_a_pause_of_a_minute(index):
    sim = PathSimulator(kinds=["none", "symmetric", "symmetric"], streams=True)
    relay, one, other = sim.hosts
    for host in sim.hosts:
        sim.start(host)
    sim.run(30.0)
    sim.counts.clear()
    sim.freeze(sim.hosts[index], 60.0)
    for _ in range(1000):
        sim.run(0.1)
        assert sim.packets_pass(one, other) and sim.packets_pass(other, one)
        assert sim.via(one, other) == sim.via(other, one) == relay.name
    assert not sim.counts["path changes"] and not sim.counts["dials"]
