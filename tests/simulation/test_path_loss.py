"""A path that loses packets is left for a better one, and only for a better one."""

from itertools import combinations, permutations, product

import pytest

from tests.simulation.path_simulator import DIRECT, Lan, PathSimulator
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity.candidate import PathKind

CHECKS = ("check", "answer")
ENDS = ("controlling end", "other end")


def mesh(seed, *, kinds=("none",) * 3, fault=None, second_network=False, **network):
    """Return a settled mesh and its first two hosts, which exchange data. `fault` is there from the start."""
    sim = PathSimulator(seed=seed, kinds=kinds, streams=True, **network)
    one, other = sim.hosts[:2]
    if second_network:
        lan = Lan("192.0.2.0/24")
        lan.attach(one, 1)
        lan.attach(other, 2)
    sim.is_busy = lambda *ends: set(ends) == {one, other}
    sim.drops = fault or sim.drops
    for host in sim.hosts:
        sim.start(host)
    sim.run(40.0)
    sim.send_data(one, other, per_second=10)
    sim.counts.clear()
    return sim, one, other


def random_loss(share):
    return lambda sim: lambda _: sim.rng.random() < share


def only_wireguard(_):
    return lambda packet: packet.kind not in CHECKS


def throttle(sim, bytes_per_second=8000):
    empty_at = 0.0

    def drops(packet):
        nonlocal empty_at
        paid_at = max(empty_at, sim.now - 1) + packet.size / bytes_per_second
        empty_at = paid_at if paid_at <= sim.now else empty_at
        return paid_at > sim.now

    return drops


FAULTS = {"30 %": random_loss(0.3), "80 %": random_loss(0.8), "only WireGuard": only_wireguard, "throttled": throttle}


def damage(sim, sender, receiver, fault):
    drops = fault(sim)
    sim.drops = lambda origin, target, _, packet: (origin, target) == (sender, receiver) and drops(packet)


def kinds(one, other):
    return {path and path.kind for path in (one.core.paths.working(other.name), other.core.paths.working(one.name))}


def lost_share(sim, seconds):
    sim.counts.clear()
    sim.run(seconds)
    return 1 - sim.counts["received"] / sim.counts["sent"]


def variants(values, *, quick):
    """Return the values. All but `quick` are marked `slow`."""
    return [value if value == quick else pytest.param(value, marks=pytest.mark.slow) for value in values]


def cases(*values, quick):
    """Return all combinations of the values. Each takes seconds, so only those in `quick` are not marked `slow`."""
    return [case if case in quick else pytest.param(*case, marks=pytest.mark.slow) for case in product(*values)]


def mesh_that_left_a_bad_path(seed, *, fault, sender):
    sim, one, other = mesh(seed)
    ends = (one, other) if sender == "controlling end" else (other, one)
    damage(sim, *ends, FAULTS[fault])
    sim.run_until(lambda: kinds(one, other) == {PathKind.RELAYED}, at_most_s=30)
    return sim, one, other


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("sender", ENDS)
@each_seed(3)
def test_a_bad_path_is_left(fault, sender, seed):
    sim, one, other = mesh_that_left_a_bad_path(seed, fault=fault, sender=sender)
    assert sim.packets_pass(one, other) and sim.packets_pass(other, one)


@pytest.mark.parametrize(("fault", "sender"), cases(FAULTS, ENDS, quick=[("throttled", "controlling end")]))
@each_seed(3)
def test_a_bad_path_is_retried_cheaply_until_it_recovers(fault, sender, seed):
    sim, one, other = mesh_that_left_a_bad_path(seed, fault=fault, sender=sender)
    assert lost_share(sim, 600) < 0.01
    sim.drops = lambda *_: False
    sim.run_until(lambda: kinds(one, other) == {PathKind.DIRECT}, at_most_s=630)


@pytest.mark.parametrize("fault", variants(FAULTS, quick="only WireGuard"))
@each_seed(3)
def test_without_a_relay_tcp_takes_over(fault, seed):
    sim, one, other = mesh(seed, kinds=["none"] * 2)
    damage(sim, other, one, FAULTS[fault])
    sim.run_until(lambda: kinds(one, other) == {PathKind.STREAM}, at_most_s=40)
    assert lost_share(sim, 200) < 0.01


def distant_pair(seed, *, rtt_s, fault, sender):
    """Return two hosts without a relay, whose path has just got a fault."""
    sim, one, other = mesh(seed, kinds=["none"] * 2, delay_s=(rtt_s / 2, rtt_s / 2))
    ends = (one, other) if sender == "controlling end" else (other, one)
    damage(sim, *ends, FAULTS[fault])
    return sim, one, other


@pytest.mark.parametrize(
    ("rtt_s", "fault", "sender"),
    cases([0.2, 0.3], ["30 %", "throttled"], ENDS, quick=[(0.3, "throttled", "other end")]),
)
@each_seed(3)
def test_a_long_lossy_path_is_left_and_both_ends_know_why(rtt_s, fault, sender, seed):
    sim, one, other = distant_pair(seed, rtt_s=rtt_s, fault=fault, sender=sender)
    sim.run_until(lambda: kinds(one, other) == {PathKind.STREAM}, at_most_s=180)
    assert one.core.paths.view(other.name).direct_loss and other.core.paths.view(one.name).direct_loss


def leaves_a_path_whose_loss_has_ceased(seed, *, sender):
    sim, one, other = distant_pair(seed, rtt_s=0.1, fault="30 %", sender=sender)
    ends = (one, other), (other, one)
    sim.run_until(lambda: any(near.core.prober.health(far.name).is_lossy for near, far in ends), at_most_s=60)
    sim.drops = lambda *_: False
    sim.run(30)
    return sim.counts["path changes"] > 0


@pytest.mark.parametrize("sender", variants(ENDS, quick="other end"))
@each_seed(1)
def test_a_path_whose_loss_has_ceased_is_kept(sender, seed):
    # In about one run of 300, too few probes have passed when the screening ends.
    assert sum(leaves_a_path_whose_loss_has_ceased(seed, sender=sender) for seed in range(seed, seed + 3)) <= 1


@pytest.mark.parametrize("fault", variants(FAULTS, quick="80 %"))
@each_seed(3)
def test_another_address_is_preferred_to_a_relay(fault, seed):
    sim, one, other = mesh(seed, second_network=True)
    bad, drops = one.device[other.name].endpoint, FAULTS[fault](sim)
    sim.drops = lambda origin, _, to, packet: origin is one and to == bad and drops(packet)
    sim.run(30)
    assert lost_share(sim, 200) < 0.01 and kinds(one, other) == {PathKind.DIRECT}


@each_seed(3)
def test_a_lossy_relay_is_replaced(seed):
    sim, one, other = mesh(seed, kinds=["symmetric", "symmetric", "none", "none"])
    relay = sim.by_name[sim.via(one, other)]
    damage(sim, other, relay, random_loss(0.3))
    sim.run(30)
    assert lost_share(sim, 200) < 0.01 and sim.via(one, other) == sim.via(other, one) != relay.name


@pytest.mark.slow
@pytest.mark.parametrize(
    "nats",
    [["none"] * 4, ["symmetric", "symmetric", "none"]],
    ids=["public", "behind NATs"],
)
@each_seed(3)
def test_tcp_takes_over_where_handshakes_are_dropped(nats, seed):
    def drops(origin, target, _, packet):
        return 0 in (origin.index, target.index) and packet.kind.startswith("handshake")

    sim, one, other = mesh(seed, kinds=nats, fault=drops)
    assert all(sim.packets_pass(*pair) for pair in permutations(sim.hosts, 2))
    assert lost_share(sim, 600) < 0.01 and min(kinds(one, other)) >= PathKind.STREAM


def leaves_a_path_with_little_loss(seed):
    sim, one, other = mesh(seed)
    sim.drops = lambda origin, target, *_: {origin, target} == {one, other} and sim.rng.random() < 0.02
    sim.run(600)
    return sim.counts["path changes"] > 0


@each_seed(1)
def test_a_path_with_little_loss_is_kept(seed):
    # In about one run of a hundred, chance alone loses so many probes that the loss counts as heavy.
    assert sum(map(leaves_a_path_with_little_loss, range(seed, seed + 3))) <= 1


@pytest.mark.parametrize(("share", "index"), cases([0.3, 0.5], [0, 1], quick=[(0.5, 0)]))
@each_seed(3)
def test_loss_that_all_paths_share_is_reported_and_causes_no_flapping(share, index, seed):
    sim, one, other = mesh(seed)
    # The simulated streams would not share the loss.
    sim.hosts[index].has_streams = False
    for host in sim.hosts:
        sim.update_peers(host)
    sim.drops = lambda origin, *_: origin.index == index and sim.rng.random() < share
    sim.run(60)
    since = one.core.paths.view(other.name).since
    sim.run(300)
    assert one.core.paths.view(other.name).since == since
    assert one.core.prober.health(other.name).loss == pytest.approx(share, abs=0.2)


@pytest.mark.parametrize("share", [0.8, 1.0], ids=["rate limit", "no ICMP"])
def test_lost_echoes_are_no_loss_and_do_not_hide_it(share):
    sim, one, other = mesh(1)
    sim.drops = no_echo = lambda *hop: hop[-1].kind == "echo" and sim.rng.random() < share
    sim.loss = 0.01
    sim.run(100)
    assert not sim.counts["path changes"]
    sim.loss = 0.0
    sim.drops = lambda *hop: no_echo(*hop) or (hop[:2] == (one, other) and sim.rng.random() < 0.3)
    sim.run_until(lambda: kinds(one, other) == {PathKind.RELAYED}, at_most_s=30)


@pytest.mark.parametrize("index", [0, 1], ids=["controlling end", "other end"])
@pytest.mark.parametrize("second_network", [False, True], ids=["relay", "other address"])
@each_seed(3)
def test_a_restart_does_not_return_to_the_lossy_path(index, second_network, seed):
    sim, one, other = mesh(seed, second_network=second_network)
    bad = one.device[other.name].endpoint
    sim.drops = lambda origin, _, to, __: origin is one and to == bad and sim.rng.random() < 0.4
    sim.run(40)
    sim.crash(sim.hosts[index])
    sim.run(2)
    sim.start(sim.hosts[index])
    for _ in range(600):
        sim.run(0.1)
        assert one.device[other.name].endpoint != bad
    assert kinds(one, other) == {PathKind.DIRECT if second_network else PathKind.RELAYED}


@pytest.mark.slow
@each_seed(5)
def test_the_ends_agree_after_pauses_crashes_and_lost_signals_during_trials(seed):
    sim, one, other = mesh(seed)
    damage(sim, *sim.rng.sample([one, other], 2), sim.rng.choice(list(FAULTS.values())))
    for _ in range(30):
        sim.run(sim.rng.uniform(0, 8))
        sim.missing_links = set()
        host = sim.rng.choice(sim.hosts)
        match sim.rng.randrange(6):
            case 0:
                sim.crash(host)
                sim.start(host)
            case 1 | 2:
                sim.freeze(host, sim.rng.uniform(0, 8))
            case 3:
                sim.missing_links = set(map(frozenset, combinations(range(3), 2)))
    sim.missing_links = set()
    for host in sim.hosts:
        sim.update_peers(host)
    sim.run(200)
    assert lost_share(sim, 200) < 0.01 and len(kinds(one, other)) == 1
    sim.drops = lambda *_: False
    sim.run_until(lambda: kinds(one, other) == {PathKind.DIRECT}, at_most_s=630)
    assert sim.via(one, other) == DIRECT
