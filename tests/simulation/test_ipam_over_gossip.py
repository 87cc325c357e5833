"""Address rings over real gossip, as in an agent, with the disturbances of test_ipam.py."""

import random
from collections.abc import Callable
from functools import partial
from typing import cast

import gossip
from gossip import Delivered, Mesh, PeerChanged, PeerName, PublishAddresses, Recalled
from ipam_crdt import Allocate, Allocator, Owner
from tests.simulation.gossip_simulator import GossipHost, GossipSimulator
from tests.simulation.ipam_chaos import MEDIUM, draw, run_in
from tests.simulation.ipam_simulator import LISTENING_S, IpamHost, IpamSimulator
from tests.toolkit.simulator import each_seed
from tests.unit.gossip.fake_signer import FakeSigner
from weavemesh.control.address_pool import RING_CHANNEL, AddressPool
from weavemesh.control.membership import NEWCOMER_CHANNEL, Membership
from weavemesh.control.mesh_service import NoState
from weavemesh.peers.lineages import Lineages

NEWS_S = 0.1


class Pool:
    """The part of an agent's address pool that `Membership` needs."""

    def __init__(self, host: IpamHost, feed: Callable[[object], None]) -> None:
        self._host = host
        self._feed = feed
        self.lineages = Lineages()

    def feed(self, event: object, _cause: object = ()) -> None:
        self._feed(event)

    @property
    def allocator(self) -> Allocator:
        return self._host.core

    def digest(self) -> bytes:
        return self._host.core.digest() if self._host.is_up else b""

    def state(self) -> bytes:
        return self._host.core.state() if self._host.is_up else b""


class RingGossip(GossipSimulator):
    """The gossip of hosts that have an allocator each."""

    def __init__(self, rings: "IpamOverGossip") -> None:
        super().__init__(seed=rings.seed, host_count=len(rings.hosts), delay_s=rings.delay_s, clock=rings.clock)
        self._rings = rings
        self.cuts = rings.cuts

    def build(self, host: GossipHost) -> Mesh:
        mesh = super().build(host)
        mesh.register(RING_CHANNEL, self._rings.pools[host.index])
        mesh.register(NEWCOMER_CHANNEL, NoState())
        return mesh

    def perform(self, host: GossipHost, output: gossip.Output) -> None:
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

    def __init__(self, *, seed: int, host_count: int, universe: str, delay_s: tuple[float, float]) -> None:
        super().__init__(seed=seed, host_count=host_count, universe=universe, delay_s=delay_s)
        self.pools = [Pool(host, partial(self._feed_soon, host)) for host in self.hosts]
        self.memberships: dict[int, Membership] = {}
        """Of the running hosts."""
        self.gossip = RingGossip(self)

    def name_of(self, index: int) -> Owner:
        return Owner(FakeSigner(f"host{index}").name)

    def start(self, host: IpamHost) -> None:
        if not host.is_up:
            first, *others = (other.target for other in self.gossip.hosts if other.index != host.index)
            self.gossip.start(self.gossip.hosts[host.index], first, *self.rng.sample(others, k=min(1, len(others))))
            super().start(host)

    def join(self, host: IpamHost) -> None:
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

    def crash(self, host: IpamHost) -> None:
        super().crash(host)
        self.memberships.pop(host.index, None)
        self.gossip.crash(self.gossip.hosts[host.index], is_silent=self.rng.random() < 0.5)

    def mend(self, one: IpamHost, other: IpamHost) -> None:
        self.gossip.mend(self.gossip.hosts[one.index], self.gossip.hosts[other.index])

    def heal(self) -> None:
        self.gossip.heal()

    def inform(self, host: IpamHost) -> None:
        """`Membership` does it."""

    def publish(self, host: IpamHost, payload: bytes) -> None:
        self._tell_gossip(host, PublishAddresses(payload))

    def announce(self, host: IpamHost, payload: bytes) -> None:
        self._tell_gossip(host, gossip.GossipNews(RING_CHANNEL, payload))

    def send(self, host: IpamHost, other: IpamHost, payload: bytes) -> None:
        self._tell_gossip(host, gossip.SendUnicast(RING_CHANNEL, PeerName(other.name), payload))

    def _look_around(self, host: IpamHost) -> None:
        if self.gossip.hosts[host.index].core.reachable() and self.now > host.started_at + LISTENING_S:
            host.heard_at = self.now
            host.is_outdated = False
        donors = {PeerName(owner): its for owner, its in host.core.donors().items()}
        self.pools[host.index].lineages.set_donors(donors, own=PeerName(host.name))
        membership = self.memberships[host.index]
        membership.update()
        if self.rng.random() < NEWS_S / 2:
            membership.request_ring()

    def _tell_gossip(self, host: IpamHost, event: gossip.Input) -> None:
        self.gossip.feed(self.gossip.hosts[host.index], event)

    def _feed_soon(self, host: IpamHost, event: object) -> None:
        self.at(self.now, partial(self.feed, host, event), host=host)


@each_seed(12)
def test_no_address_has_two_owners_whatever_happens_to_links(seed: int) -> None:
    rng = random.Random(seed)
    plan = draw(rng)
    host_count, delay_s = min(6, plan.host_count), min(plan.delay_s, MEDIUM)
    universe = f"10.32.0.0/{plan.prefix_length}"
    run_in(IpamOverGossip(seed=seed, host_count=host_count, universe=universe, delay_s=delay_s), rng, plan)


@each_seed(4)
def test_host_restored_from_backup_learns_its_transfers(seed: int) -> None:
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
