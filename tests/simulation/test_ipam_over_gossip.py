"""Address rings over real gossip, as in an agent, with the disturbances of test_ipam.py."""

import random
from functools import partial
from typing import cast

import pytest

import gossip
from gossip import Delivered, PeerChanged, PeerName, PublishAddresses, Recalled
from ipam_crdt import Allocate, Owner
from tests.simulation.gossip_simulator import GossipSimulator
from tests.simulation.ipam_chaos import MEDIUM, draw, run_in
from tests.simulation.ipam_simulator import LISTENING_S, IpamSimulator
from tests.toolkit.simulator import each_seed
from tests.unit.gossip.fake_signer import FakeSigner
from tests.unit.ipam_crdt.peers import FAR
from weavemesh.mesh.control.address_pool import RING_CHANNEL, AddressPool
from weavemesh.mesh.control.membership import NEWCOMER_CHANNEL, Membership
from weavemesh.mesh.control.mesh_service import NoState
from weavemesh.mesh.limits.lineages import Lineages

NEWS_S = 0.1


class Pool:
    """The part of an agent's address pool that `Membership` needs."""

    def __init__(self, host, feed):
        self._host = host
        self._feed = feed
        self.lineages = Lineages()

    def feed(self, event, _cause=()):
        self._feed(event)

    def report_ranges(self):
        donors = {PeerName(owner): its for owner, its in self.allocator.donors().items()}
        self.lineages.set_donors(donors, own=PeerName(self._host.name))

    @property
    def allocator(self):
        return self._host.core

    def digest(self):
        return self._host.core.digest() if self._host.is_up else b""

    def state(self):
        return self._host.core.state() if self._host.is_up else b""


class RingGossip(GossipSimulator):
    """The gossip of hosts that have an allocator each."""

    def __init__(self, rings):
        super().__init__(seed=rings.seed, host_count=len(rings.hosts), delay_s=rings.delay_s, clock=rings.clock)
        self._rings = rings
        self.cuts = rings.cuts

    def build(self, host):
        mesh = super().build(host)
        mesh.register(RING_CHANNEL, self._rings.pools[host.index])
        mesh.register(NEWCOMER_CHANNEL, NoState())
        return mesh

    def perform(self, host, output):
        membership = self._rings.memberships.get(host.index)
        match output:
            case Delivered() if membership is not None:
                membership.receive(output)
            case Recalled() if membership is not None:
                membership.recalled(output)
            case PeerChanged(peer) if membership is not None:
                membership.peer_changed(peer)
        if not isinstance(output, Delivered):
            super().perform(host, output)


class IpamOverGossip(IpamSimulator):
    """Allocators that communicate only through gossip and `Membership`, as in the agent."""

    def __init__(self, *, seed, host_count, universe, delay_s):
        super().__init__(seed=seed, host_count=host_count, universe=universe, delay_s=delay_s)
        self.pools = [Pool(host, partial(self._feed_soon, host)) for host in self.hosts]
        self.memberships = {}
        """Of the running hosts."""
        self.gossip = RingGossip(self)

    def name_of(self, index):
        return Owner(FakeSigner(f"host{index}").name)

    def start(self, host):
        if not host.is_up:
            first, *others = (other.target for other in self.gossip.hosts if other.index != host.index)
            self.gossip.start(self.gossip.hosts[host.index], first, *self.rng.sample(others, k=min(1, len(others))))
            super().start(host)

    def join(self, host):
        node = self.gossip.hosts[host.index]
        self.memberships[host.index] = Membership(
            node.core,
            cast("AddressPool", self.pools[host.index]),
            self.pools[host.index].lineages,
            targets=[view.target for view in node.core.targets()],
            feed=lambda event: self.at(self.now, partial(self.gossip.feed, node, event), host=host),
            clock=lambda: self.now,
        )
        self.repeat(host, NEWS_S, self._look_around)

    def crash(self, host):
        super().crash(host)
        self.memberships.pop(host.index, None)
        self.gossip.crash(self.gossip.hosts[host.index], is_silent=self.rng.random() < 0.5)

    def mend(self, one, other):
        self.gossip.mend(self.gossip.hosts[one.index], self.gossip.hosts[other.index])

    def heal(self):
        self.gossip.heal()

    def inform(self, host):
        """`Membership` does it."""

    def publish(self, host, payload):
        self._tell_gossip(host, PublishAddresses(payload))

    def announce(self, host, payload):
        self._tell_gossip(host, gossip.GossipNews(RING_CHANNEL, payload))

    def send(self, host, other, payload):
        self._tell_gossip(host, gossip.SendUnicast(RING_CHANNEL, PeerName(other.name), payload))

    def _look_around(self, host):
        if self.gossip.hosts[host.index].core.reachable() and self.now > host.started_at + LISTENING_S:
            host.heard_at = self.now
            host.is_outdated = False
        self.pools[host.index].report_ranges()
        membership = self.memberships[host.index]
        membership.update()
        if self.rng.random() < NEWS_S / 2:
            membership.request_ring()

    def _tell_gossip(self, host, event):
        self.gossip.feed(self.gossip.hosts[host.index], event)

    def _feed_soon(self, host, event):
        self.at(self.now, partial(self.feed, host, event), host=host)


@pytest.mark.slow
@each_seed(12)
def test_no_address_has_two_owners_whatever_happens_to_links(seed):
    rng = random.Random(seed)
    plan = draw(rng)
    host_count, delay_s = min(6, plan.host_count), min(plan.delay_s, MEDIUM)
    universe = f"10.32.0.0/{plan.prefix_length}"
    run_in(IpamOverGossip(seed=seed, host_count=host_count, universe=universe, delay_s=delay_s), rng, plan)


@pytest.mark.slow
@each_seed(4)
def test_host_restored_from_backup_learns_its_transfers(seed):
    rng = random.Random(seed)
    sim = IpamOverGossip(seed=seed, host_count=4, universe="10.32.0.0/24", delay_s=MEDIUM)
    with sim.reporting():
        first, *others = sim.hosts
        sim.start(first)
        sim.run(1)
        node = sim.gossip.hosts[first.index]
        backup = first.disk, node.disk
        for host in rng.sample(others, len(others)):
            sim.start(host)
            sim.at(sim.now + rng.uniform(0, 3), partial(sim.feed, host, Allocate("pod", sim.now + 30)))
        sim.run(30)
        shared = first.core.owned(first.name)
        sim.crash(first)
        first.disk, node.disk = backup
        first.told.clear()
        first.is_outdated = True
        sim.start(first)
        assert first.core.owned(first.name) != shared
        sim.settle()
        assert first.core.owned(first.name) == shared


class SlowStart(IpamOverGossip):
    """Counts the conflicting claims that hosts see, and demands that they report none."""

    conflicts = 0

    def check(self, host):
        self.conflicts += host.core.ready and any(host.core._statements.disputes())
        assert not host.core.status().findings


def start_overloaded_hosts(seed):
    sim = SlowStart(seed=seed, host_count=12, universe="10.32.0.0/12", delay_s=(0.01, 1.0))
    for host in sim.hosts:
        sim.start(host)
        sim.feed(host, Allocate("weavemesh:host", FAR))
    while not all(host.told for host in sim.hosts):
        index, seconds = sim.rng.randrange(len(sim.hosts)), sim.rng.uniform(0, 4)
        sim.freeze(sim.hosts[index], seconds)
        sim.gossip.freeze(sim.gossip.hosts[index], seconds)
        sim.run(0.5)
    sim.run(10)
    return sim


@pytest.mark.slow
def test_overloaded_hosts_that_start_at_once_report_no_dispute():
    # Only some seeds reorder a transfer, and each change to gossip's timing changes which ones do.
    assert any(start_overloaded_hosts(seed).conflicts for seed in range(40)), "no transfer arrived out of order"
