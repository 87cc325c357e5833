"""Tests that when two rings meet, an unused ring is abandoned, but never both rings."""

import asyncio
from ipaddress import IPv4Network
from itertools import product
from random import Random

import pytest

from ipam_crdt import Allocate, Allocator, Electorate, Owner, Release
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.ring_pair import RingPeer, open_allocator, running
from weavemesh.base.types import HOST_IDENT
from weavemesh.mesh.control.address_pool import AllocationRefused
from weavemesh.mesh.control.mesh_merge import MeshMerge, better_ring, membership_of
from weavemesh.mesh.peers.summary import RingMembership

pytestmark = pytest.mark.simulated_time

RANGE = "10.32.0.0/12"
OURS = Owner("ours")


def ring(number, *, is_unused=True, divides=RANGE):
    return RingMembership(bytes([number]) * 16, divides, is_unused)


@pytest.mark.parametrize(("one_is_unused", "other_is_unused"), list(product((True, False), repeat=2)))
def test_one_of_two_rings_is_given_up_unless_both_are_in_use(*, one_is_unused, other_is_unused):
    one, other = ring(1, is_unused=one_is_unused), ring(2, is_unused=other_is_unused)
    given_up = [better_ring(one, [other]), better_ring(other, [one])]
    assert given_up.count(None) == (1 if one_is_unused or other_is_unused else 2)


def test_all_hosts_choose_the_same_ring():
    rings = [ring(3), ring(1), ring(4, is_unused=False), ring(2)]
    chosen = {better_ring(own, [other for other in rings if other != own]) for own in rings}
    assert chosen == {None, ring(4).ring_id}


def test_ring_is_kept_if_others_are_in_it_or_ranges_differ():
    assert better_ring(ring(2), [ring(1, is_unused=False), ring(2, is_unused=False)]) is None
    assert better_ring(ring(2), [ring(1, is_unused=False, divides="10.64.0.0/12")]) is None
    assert better_ring(ring(2), []) is None


def test_host_in_an_abandoned_ring_enters_any_other():
    assert better_ring(ring(1), [ring(2)], is_stranded=True) == ring(2).ring_id
    assert better_ring(ring(1), [ring(2), ring(1)], is_stranded=True) is None
    assert better_ring(ring(1), [], is_stranded=True) is None


class LonelyHost(RingPeer):
    """A host that has created a ring on its own, and enters other rings in the same way as an agent."""

    def __init__(self, network, host):
        super().__init__(network, host, electorate=Electorate.addressed(0))
        self.merge = MeshMerge(
            self.mesh,
            self.pool,
            Owner(self.identity.name),
            publish=self.publish,
            enter=self._enter_ring,
            go_back=self._go_back,
        )

    def _enter_ring(self, ring_id):
        self.pool.replace_allocator(open_allocator(self.identity, None, ring_id=ring_id))
        self.membership.enter_ring(ring_id)
        self.publish(None)
        self._news()

    def _go_back(self, allocator):
        allocator.resume()
        self.pool.replace_allocator(allocator)
        self._news()

    async def join(self):
        while True:
            try:
                await self.pool.allocate(HOST_IDENT, deadline_s=0.5)
            except AllocationRefused:
                if not self.merge.check():
                    self.membership.request_ring()
            else:
                self.merge.check()
                await asyncio.sleep(0.3)


@pytest.mark.parametrize("seed", range(3))
async def test_hosts_that_are_connected_at_once_end_in_one_ring(seed):
    network, rng = MemoryNetwork(), Random(seed)
    hosts = [LonelyHost(network, f"h{number}") for number in range(5)]
    async with running(*hosts), asyncio.TaskGroup() as group:
        tasks = [group.create_task(host.join()) for host in hosts]
        for host in rng.sample(hosts[1:], len(hosts) - 1):
            host.connect("h0")
            await asyncio.sleep(rng.choice((0, 0.1, 0.4)))

        def is_settled(host):
            allocator = host.pool.allocator
            return (
                allocator.ring_id == hosts[0].pool.allocator.ring_id
                and len(allocator.owners()) == len(hosts)
                and host.pool.address_of(HOST_IDENT) is not None
            )

        # Check twice, because the first hosts may change rings again while the test waits for the others.
        for _ in range(2):
            for host in hosts:
                await host.until(lambda host=host: is_settled(host))
        for task in tasks:
            task.cancel()


async def test_host_returns_to_its_ring_if_a_peer_has_lied(monkeypatch):
    monkeypatch.setattr("weavemesh.mesh.control.mesh_merge.ADDRESS_WAIT_S", 1.0)
    network = MemoryNetwork()
    host, liar = LonelyHost(network, "host"), RingPeer(network, "liar", "host", electorate=None)
    async with running(host, liar), asyncio.TaskGroup() as group:
        task = group.create_task(host.join())
        await host.until(lambda: host.pool.address_of(HOST_IDENT) is not None)
        ring_id = host.pool.allocator.ring_id
        liar.publish(RingMembership(bytes(16), str(host.pool.allocator.universe), is_unused=False))
        liar.connect("host")
        await host.until(lambda: host.pool.address_of(HOST_IDENT) is None)
        await host.until(lambda: host.pool.address_of(HOST_IDENT) is not None)
        assert host.pool.allocator.ring_id == ring_id
        assert not host.merge.check(), "even if the liar repeats its claim"
        task.cancel()


def test_ring_is_unused_while_only_the_host_has_an_address():
    allocator = Allocator(
        owner=OURS,
        universe=IPv4Network(RANGE),
        electorate=Electorate.addressed(0),
        snapshot=None,
        rng=Random(1),
        now=0.0,
        unix_offset=0.0,
    )
    assert membership_of(allocator, OURS) is None, "it has no address yet"

    def is_unused():
        membership = membership_of(allocator, OURS)
        assert membership is not None
        return membership.is_unused

    allocator.receive(Allocate(HOST_IDENT, 1.0), 0.0)
    assert is_unused()
    allocator.receive(Allocate("pod", 1.0), 0.0)
    assert not is_unused()
    allocator.receive(Release("pod"), 0.0)
    assert is_unused()
