"""A relay that answers but forwards nothing gives way to another one, or to TCP."""

import pytest

from tests.simulation.path_simulator import PathSimulator
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import PathKind


def behind_nats(seed, *, relays, broken, hosts=2):
    sim = PathSimulator(seed=seed, kinds=["none"] * relays + ["symmetric"] * hosts, streams=True)
    sim.is_busy = lambda *ends: min(end.index for end in ends) >= relays
    for relay in sim.hosts[:broken]:
        relay.kernel_forwards = False
    for host in sim.hosts:
        sim.start(host)
    return sim, *sim.hosts[relays:]


def works_over(sim, one, other, kind):
    paths = one.core.paths.working(other.name), other.core.paths.working(one.name)
    is_kind = all(path is not None and path.kind is kind for path in paths)
    return is_kind and sim.packets_pass(one, other) and sim.packets_pass(other, one)


@each_seed(5, quick=1)
def test_another_relay_takes_over(seed):
    sim, one, other = behind_nats(seed, relays=2, broken=1)
    sim.run_until(lambda: works_over(sim, one, other, PathKind.RELAYED), at_most_s=20)
    assert sim.counts["dials"] == 0


@pytest.mark.parametrize("relays", [1, pytest.param(3, marks=pytest.mark.slow)])
@each_seed(5, quick=1)
def test_tcp_takes_over_if_no_relay_forwards_until_one_does(relays, seed):
    sim, one, other = behind_nats(seed, relays=relays, broken=relays)
    sim.run_until(lambda: works_over(sim, one, other, PathKind.RELAYED_STREAM), at_most_s=5 + 10 * relays)
    sim.send_data(one, other, per_second=2)
    sim.run(200)
    # Each return to UDP, and each trial of another relay, loses packets. Both are frequent at first.
    assert sim.counts["received"] > 0.9 * sim.counts["sent"]
    for host in sim.hosts:
        host.kernel_forwards = True
    sim.run_until(lambda: works_over(sim, one, other, PathKind.RELAYED), at_most_s=timing.AVOID_S_MAX + 30)


@each_seed(5, quick=1)
def test_a_peer_whose_tunnel_is_dead_moves_no_other_path_to_tcp(seed):
    sim, one, other, dead = behind_nats(seed, relays=1, broken=0, hosts=3)
    sim.run_until(lambda: works_over(sim, one, other, PathKind.RELAYED), at_most_s=20)
    sim.drops = lambda _, target, __, packet: target is dead and packet.kind not in ("check", "answer")
    for _ in range(60):
        sim.run(1)
        assert works_over(sim, one, other, PathKind.RELAYED)
    assert sim.counts["dials"] > 0
