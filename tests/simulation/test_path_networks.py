"""A tunnel takes the best network that is sound, at both ends, and stays there."""

from itertools import permutations

import pytest

from tests.simulation.path_simulator import Lan, PathSimulator
from tests.toolkit.simulator import each_seed
from weavemesh.mesh.connectivity import timing

ENDS = {"controlling end": 0, "other end": 1}
MOVE_S_MAX = 35
"""One interval between rechecks, and a trial."""
PUBLIC = None


class Pair:
    """Two hosts with public addresses and a tunnel in use."""

    def __init__(self, seed, *, kinds=("none", "none")):
        self.sim = PathSimulator(seed=seed, kinds=kinds, streams=True)
        self.one, self.other = self.ends = self.sim.hosts[:2]

    def add_lan(self, subnet="10.1.0.0/24", *, advertised_by=(), slowness=1.5, **traits):
        """Connect the hosts by another network. By default it is slower, so that it never answers first."""
        lan = Lan(subnet, slowness=slowness, **traits)
        for host in self.ends:
            address = lan.attach(host, host.index + 1)
            if host in advertised_by:
                host.advertised += (address,)
        return lan

    def start(self, *, seconds=10):
        for host in self.sim.hosts:
            self.sim.start(host)
        self.sim.run(seconds)

    def restart(self, *hosts):
        for host in hosts:
            self.sim.crash(host)
        self.sim.run(2)
        for host in hosts:
            self.sim.start(host)

    def send_data(self):
        self.sim.send_data(self.one, self.other, per_second=5)

    def lose(self, lan, share, *, spared=()):
        def drops(origin, _, to, packet):
            return origin.lan_towards(to.address) is lan and packet.kind not in spared and self.sim.rng.random() < share

        self.sim.drops = drops

    def is_on(self, lan):
        """Return whether both agents and both devices use this network directly."""
        for host, peer in permutations(self.ends):
            address = peer.nat.outside if lan is PUBLIC else peer.lans[lan]
            path = host.core.paths.working(peer.name)
            if path is None or path.endpoint.address != address or host.device[peer.name].endpoint != path.endpoint:
                return False
        return True

    def assert_moves_to(self, lan, *, within_s=MOVE_S_MAX):
        self.sim.run_until(lambda: self.is_on(lan), at_most_s=within_s)
        self.sim.run(3)
        self.assert_stays_on(lan)

    def assert_stays_on(self, lan, *, seconds=45):
        self.sim.counts.clear()
        self.sim.run(seconds)
        assert self.is_on(lan)
        assert not self.sim.counts["path changes"]


@pytest.mark.parametrize("subnet", ["10.1.0.0/24", "100.64.0.0/24", "fd00:1::/64"])
@each_seed(10)
def test_a_new_tunnel_takes_a_private_network_that_answers_last_without_a_trial(subnet, seed):
    pair = Pair(seed)
    pair.add_lan("2001:db8::/64", slowness=0.5)
    private = pair.add_lan(subnet)
    pair.start(seconds=5)
    assert pair.is_on(private)
    assert not pair.one.core.paths._paths[pair.other.name].history.needs_trials


@pytest.mark.slow
@each_seed(10)
def test_hosts_that_restart_while_their_private_network_is_down_return_to_it(seed):
    pair = Pair(seed)
    private = pair.add_lan(advertised_by=pair.ends)
    pair.start()
    pair.send_data()
    pair.sim.run_until(lambda: pair.is_on(private), at_most_s=MOVE_S_MAX)
    private.is_up = False
    pair.restart(*pair.ends)
    pair.assert_moves_to(PUBLIC, within_s=10)
    private.is_up = True
    pair.assert_moves_to(private)


@pytest.mark.long
@each_seed(5)
def test_a_private_network_that_comes_up_much_later_is_taken_without_losing_a_packet(seed):
    pair = Pair(seed)
    private = pair.add_lan(is_up=False)
    pair.start(seconds=200)
    pair.send_data()
    private.is_up = True
    pair.sim.counts.clear()
    pair.sim.run_until(lambda: pair.is_on(private), at_most_s=MOVE_S_MAX)
    # One packet in each direction may be under way.
    assert pair.sim.counts["received"] >= pair.sim.counts["sent"] - 2
    pair.assert_moves_to(private)
    assert not pair.sim.counts["signals"]


@pytest.mark.long
@pytest.mark.parametrize("slowness", [0.5, 1.5])
@each_seed(5)
def test_heavy_traffic_does_not_hold_a_tunnel_on_the_public_network(slowness, seed):
    pair = Pair(seed)
    private = pair.add_lan(is_up=False, slowness=slowness)
    pair.start(seconds=24)
    pair.sim.send_data(pair.one, pair.other, per_second=200)
    private.is_up = True
    pair.sim.run(15)
    pair.assert_stays_on(private, seconds=5)


@pytest.mark.long
@pytest.mark.parametrize("first", ENDS)
@each_seed(5)
def test_a_private_network_is_taken_when_the_second_host_gets_an_address_in_it(first, seed):
    pair = Pair(seed)
    pair.start()
    private = Lan("10.1.0.0/24", slowness=1.5)
    for host in pair.ends if first == "controlling end" else reversed(pair.ends):
        pair.sim.run(30)
        private.attach(host, host.index + 1)
        pair.sim.change_addresses(host)
    pair.assert_moves_to(private)


@pytest.mark.long
@pytest.mark.parametrize("end", ENDS)
@each_seed(5)
def test_the_order_is_advertised_private_then_private_then_advertised(end, seed):
    pair = Pair(seed)
    advertiser = [pair.ends[ENDS[end]]]
    advertised = pair.add_lan("203.0.113.0/24", advertised_by=advertiser, is_up=False)
    private = pair.add_lan("10.1.0.0/24", is_up=False)
    advertised_private = pair.add_lan("172.20.0.0/24", advertised_by=advertiser, is_up=False)
    pair.start()
    for lan in (advertised, private, advertised_private):
        lan.is_up = True
        pair.assert_moves_to(lan, within_s=MOVE_S_MAX + 120)


@pytest.mark.long
@each_seed(5)
def test_a_vpn_is_preferred_only_if_it_is_advertised(seed):
    pair = Pair(seed)
    vpn = pair.add_lan(is_vpn=True)
    pair.start()
    pair.assert_stays_on(PUBLIC)
    pair.other.advertised = (pair.other.lans[vpn],)
    pair.restart(pair.other)
    pair.assert_moves_to(vpn)


@pytest.mark.parametrize("end", ENDS)
@each_seed(5)
def test_neither_a_restart_nor_a_new_address_takes_a_tunnel_off_its_private_network(end, seed):
    pair = Pair(seed)
    private = pair.add_lan()
    pair.start()
    host = pair.ends[ENDS[end]]
    pair.restart(host)
    pair.assert_stays_on(private, seconds=10)
    Lan("192.168.7.0/24").attach(host, 1)
    pair.sim.change_addresses(host)
    pair.assert_stays_on(private, seconds=10)


@pytest.mark.long
@each_seed(10)
def test_a_tunnel_returns_to_an_equal_network_whichever_end_has_seen_it_fail(seed):
    pair = Pair(seed)
    first, second = pair.add_lan(slowness=0.5), pair.add_lan("10.2.0.0/24", is_up=False)
    pair.start()
    pair.send_data()
    pair.assert_moves_to(first)
    first.is_up, second.is_up = False, True
    pair.assert_moves_to(second)
    first.is_up = True
    pair.assert_moves_to(first, within_s=200)


@pytest.mark.long
@each_seed(5)
def test_a_lossy_private_network_is_left_until_it_has_recovered(seed):
    pair = Pair(seed)
    private = pair.add_lan(slowness=0.5)
    pair.start()
    pair.send_data()
    pair.lose(private, 0.4)
    pair.sim.run_until(lambda: pair.is_on(PUBLIC), at_most_s=40)
    pair.sim.run(5)
    pair.sim.counts.clear()
    pair.sim.run(120)
    assert pair.sim.counts["received"] > 0.97 * pair.sim.counts["sent"]
    pair.lose(private, 0.0)
    pair.assert_moves_to(private, within_s=200)


@pytest.mark.long
@pytest.mark.parametrize("end", ENDS)
@each_seed(5)
def test_a_restart_does_not_return_to_a_lossy_private_network(end, seed):
    pair = Pair(seed)
    private = pair.add_lan()
    pair.start()
    pair.send_data()
    pair.lose(private, 0.4)
    pair.sim.run_until(lambda: pair.is_on(PUBLIC), at_most_s=40)
    pair.sim.run(5)
    pair.restart(pair.ends[ENDS[end]])
    pair.assert_stays_on(PUBLIC)


@pytest.mark.long
@each_seed(5)
def test_a_private_network_that_passes_only_checks_does_not_keep_a_tunnel_from_the_public_one(seed):
    pair = Pair(seed, kinds=["none"] * 3)
    private = pair.add_lan(slowness=0.5)
    pair.lose(private, 1.0, spared=("check", "answer"))
    pair.start()
    pair.sim.run_until(lambda: pair.is_on(PUBLIC), at_most_s=40)
    pair.sim.part([pair.one], [pair.other])
    pair.sim.run_until(lambda: pair.sim.via(pair.one, pair.other) == "p02", at_most_s=20)
    pair.sim.heal()
    pair.sim.run_until(lambda: pair.is_on(PUBLIC), at_most_s=200)


@pytest.mark.long
@each_seed(3)
def test_a_private_network_that_keeps_failing_is_taken_ever_more_rarely(seed):
    pair = Pair(seed)
    private = pair.add_lan()
    pair.start()
    returns = 0
    for _ in range(15):
        private.is_up = False
        pair.sim.run(10)
        private.is_up = True
        pair.sim.run(30)
        if pair.is_on(private):
            returns += 1
    assert 1 <= returns <= 4
    pair.assert_moves_to(private, within_s=timing.AVOID_S_MAX + MOVE_S_MAX)


def idle_homes(seed, subnets):
    """Return a settled mesh whose hosts each have a network of their own, with these subnets."""
    sim = PathSimulator(seed=seed, kinds=["none"] * len(subnets))
    sim.is_busy = lambda *_: False
    for host, subnet in zip(sim.hosts, subnets, strict=True):
        Lan(subnet).attach(host, host.index + 1)
        sim.start(host)
    sim.run(20)
    return sim


def count_rechecks(sim, seconds):
    """Return how many checks the first host sends to private addresses."""
    host = sim.hosts[0]
    private_checks = 0
    send = sim._send

    def counting(origin, to, packet, **options):
        nonlocal private_checks
        if origin is host and to.address not in sim.by_address:
            private_checks += 1
        send(origin, to, packet, **options)

    sim._send = counting
    sim.counts.clear()
    sim.run(seconds)
    return private_checks


@pytest.mark.slow
@pytest.mark.parametrize("hosts", [2, 8])
@each_seed(3)
def test_equal_subnets_in_other_places_cost_few_checks_however_large_the_mesh(hosts, seed):
    sim = idle_homes(seed, ["192.168.1.0/24"] * hosts)
    # Each peer's first recheck may fall at the very start of the period.
    assert 0 < count_rechecks(sim, 100) < hosts + 100 / timing.IDLE_RECHECK_S_PER_PEER
    assert sim.counts["signals"] == sim.counts["path changes"] == 0


def test_private_addresses_in_unrelated_ranges_get_no_checks():
    assert count_rechecks(idle_homes(1, ["192.168.1.0/24", "10.1.0.0/24", "10.2.0.0/24"]), 100) == 0
