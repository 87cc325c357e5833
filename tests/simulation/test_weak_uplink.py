"""Loss costs little while no tunnel is in use, and is still shown, and escaped once traffic suffers from it."""

import pytest

from tests.simulation.path_simulator import DIRECT, PathSimulator
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import PathKind

SMALL_PACKET_BYTES = 130
"""Roughly a check, a short probe, an echo or a handshake on the wire."""
SIGNAL_BYTES = 600
ENDS = {"controlling end": 0, "other end": 1}


class Uplink:
    """One host's uplink, which loses a share of the UDP packets in each direction and counts their bytes."""

    def __init__(self, sim, host):
        self.sim = sim
        self.host = host
        self.loss = 0.0
        self.udp_bytes = 0
        sim.drops = self.drops

    def drops(self, origin, target, _, packet):
        if self.host not in (origin, target):
            return False
        self.udp_bytes += max(packet.size, SMALL_PACKET_BYTES)
        return self.sim.rng.random() < self.loss

    def bytes_in(self, seconds):
        self.udp_bytes = 0
        self.sim.counts.clear()
        self.sim.run(seconds)
        return self.udp_bytes + SIGNAL_BYTES * self.sim.counts["signals"]


def idle_mesh(seed, *, hosts=3, streams=True):
    sim = PathSimulator(seed=seed, kinds=["none"] * hosts, streams=streams)
    sim.is_busy = lambda *_: False
    for host in sim.hosts:
        sim.start(host)
    sim.run(60)
    return sim, *sim.hosts[:2]


def use_tunnel(sim, user, peer):
    """Let only `user` notice traffic, as if all of it were lost on the way to `peer`."""
    sim.is_busy = lambda *ends: ends == (user, peer)
    sim.update_peers(user)


def lose_between(sim, one, other, share):
    sim.drops = lambda origin, target, *_: {origin, target} == {one, other} and sim.rng.random() < share


def is_relayed(one, other):
    paths = one.core.paths.working(other.name), other.core.paths.working(one.name)
    return all(path is not None and path.kind is PathKind.RELAYED for path in paths)


@pytest.mark.parametrize(("hosts", "factor"), [(3, 2), pytest.param(25, 3, marks=pytest.mark.slow)])
@each_seed(3)
def test_loss_on_the_uplink_of_an_idle_host_adds_little_traffic(hosts, factor, seed):
    """Among 25 hosts, idle probes are so rare that the same repetitions are a larger share."""
    sim, *_ = idle_mesh(seed, hosts=hosts)
    uplink = Uplink(sim, sim.hosts[hosts // 2])
    usual_bytes = uplink.bytes_in(800)
    uplink.loss = 0.12
    assert uplink.bytes_in(800) <= factor * usual_bytes
    # With a few seeds in a hundred, one tunnel loses four probes in a row. Its two ends must take that for an outage.
    assert sim.counts["silences"] <= 2
    if not sim.counts["silences"]:
        assert sim.counts["dials"] == sim.counts["relay requests"] == sim.counts["path changes"] == 0


@pytest.mark.parametrize("end", ENDS)
@each_seed(3)
def test_the_loss_of_an_idle_tunnel_is_shown_and_escaped_once_either_end_sees_traffic(end, seed):
    sim, one, other = idle_mesh(seed)
    lose_between(sim, one, other, 0.15)
    sim.run_until(lambda: one.core.prober.health(other.name).is_lossy, at_most_s=600)
    sim.run(60)
    assert sim.via(one, other) == DIRECT
    user = sim.hosts[ENDS[end]]
    use_tunnel(sim, user, other if user is one else one)
    sim.run_until(lambda: is_relayed(one, other), at_most_s=30)


@each_seed(3)
def test_an_idle_tunnel_whose_packets_are_all_dropped_gets_a_working_path(seed):
    sim, one, other = idle_mesh(seed)

    def drops_wireguard(origin, target, _, packet):
        return {origin, target} == {one, other} and packet.kind not in ("check", "answer")

    sim.drops = drops_wireguard
    sim.run_until(lambda: is_relayed(one, other), at_most_s=40)
    assert sim.packets_pass(one, other) and sim.packets_pass(other, one)


@each_seed(3)
def test_the_search_for_a_way_around_loss_ends_with_the_traffic(seed):
    sim, one, other = idle_mesh(seed, streams=False)
    uplink = Uplink(sim, one)
    uplink.loss = 0.2
    use_tunnel(sim, one, other)
    sim.run_until(lambda: one.core.paths.suspect_relays(), at_most_s=60)
    sim.is_busy = lambda *_: False
    sim.update_peers(one)
    assert not one.core.paths.suspect_relays()
    sim.run(30)
    uplink.bytes_in(120)
    assert sim.counts["relay requests"] == 0
    # By chance, a tunnel can lose four probes in a row. That counts as an outage, and each end sends a signal.
    assert sim.counts["signals"] <= 2 * sim.counts["silences"]


@pytest.mark.slow
@each_seed(3)
def test_failed_screenings_become_rare_until_the_direct_path_recovers(seed):
    sim, one, other = idle_mesh(seed)
    lose_between(sim, one, other, 1.0)
    sim.run_until(lambda: is_relayed(one, other), at_most_s=20)
    lose_between(sim, one, other, 0.25)
    sim.run(600)
    screenings = set()
    for _ in range(600):
        sim.run(1)
        screenings.add(one.core.paths._paths[other.name].history.trial_failed_at)
    assert len(screenings) <= 3
    sim.drops = lambda *_: False
    sim.run_until(lambda: sim.via(one, other) == DIRECT, at_most_s=timing.SCREENING_PAUSE_S_MAX + 30)


@pytest.mark.slow
@pytest.mark.parametrize("end", ENDS)
@each_seed(3)
def test_traffic_on_a_lossy_relay_does_not_wait_for_the_pause_after_failed_screenings(end, seed):
    sim, one, other = idle_mesh(seed, hosts=4)
    lose_between(sim, one, other, 1.0)
    sim.run_until(lambda: is_relayed(one, other), at_most_s=20)
    relay = sim.by_name[sim.via(one, other)]
    lose_between(sim, one, other, 0.25)
    sim.run(400)
    sim.drops = lambda origin, target, *_: origin is one and target in (other, relay) and sim.rng.random() < 0.4
    user = sim.hosts[ENDS[end]]
    use_tunnel(sim, user, other if user is one else one)
    sim.run_until(lambda: sim.via(one, other) not in (None, DIRECT, relay.name), at_most_s=40)
