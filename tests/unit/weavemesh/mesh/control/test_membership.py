"""Tests for what the gossip core and the address ring exchange when hosts create, join or rejoin a mesh."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest
from msgspec.structs import replace

import gossip
from gossip import Mesh, PeerName
from ipam_crdt import Electorate, Owner, StatementReceived
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.ring_pair import RingPeer, running, together, until
from tests.unit.weavemesh.sample_views import view
from weavemesh.base.types import HOST_IDENT
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.control.membership import Membership
from weavemesh.mesh.control.mesh_merge import membership_of
from weavemesh.mesh.limits.lineages import Lineages

pytestmark = pytest.mark.simulated_time

PAIR = Electorate.addressed(1)
ALONE = Electorate.addressed(0)


async def test_hosts_with_each_other_as_targets_create_one_ring():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", "h2", electorate=PAIR)
    two = RingPeer(network, "h2", "h1", electorate=PAIR)
    async with running(one, two):
        await together(one, two)
        assert one.pool.allocator.ring_id == two.pool.allocator.ring_id
        assert one.membership.nicknames() == {one.identity.name: "h1", two.identity.name: "h2"}


async def test_peer_at_a_later_target_is_not_in_the_electorate():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", "h2", electorate=PAIR)
    late = RingPeer(network, "h3", "h1", electorate=PAIR)
    async with running(one, late):
        one.connect("h3")
        await until((one, late), lambda peer: len(peer.reachable()) == 2)
        assert one.pool.allocator.ring_id is None
        two = RingPeer(network, "h2", "h1", electorate=PAIR)
        async with running(two):
            await together(one, late, two)


async def test_new_host_only_takes_the_ring_of_its_targets():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    unrelated = RingPeer(network, "h2", electorate=ALONE)
    new_host = RingPeer(network, "h3", "h1", electorate=None)
    async with running(unrelated, new_host):
        unrelated.connect("h3")
        await new_host.until(lambda: len(new_host.reachable()) == 2)
        # Wait for longer than a new host takes to choose a ring.
        await asyncio.sleep(1.5)
        assert not new_host.pool.allocator.ready
        async with running(one):
            await new_host.address()
            assert new_host.pool.allocator.ring_id == one.pool.allocator.ring_id


async def test_new_host_takes_the_ring_of_named_peers():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    new_host = RingPeer(network, "h2", "nowhere", electorate=None)
    async with running(one, new_host):
        one.connect("h2")
        await new_host.until(lambda: len(new_host.reachable()) == 2)
        assert not new_host.pool.allocator.ready
        new_host.membership.name_peers([one.identity.name])
        await new_host.address()
        assert new_host.pool.allocator.ring_id == one.pool.allocator.ring_id


async def test_host_without_targets_takes_the_ring_of_a_peer_that_dials_it():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    new_host = RingPeer(network, "h2", electorate=None)
    async with running(one, new_host):
        await one.address(HOST_IDENT)
        one.publish(membership_of(one.pool.allocator, Owner(one.identity.name)))
        one.connect("h2")
        await new_host.address()
        assert new_host.pool.allocator.ring_id == one.pool.allocator.ring_id


async def test_new_host_gets_the_ring_of_a_target_without_a_link_to_it():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    two = RingPeer(network, "h2", "h1", electorate=None)
    new_host = RingPeer(network, "h3", "h1", electorate=None)
    async with running(one, two):
        await together(one, two)
        refused = gossip.wire.encode(gossip.wire.Bye("no room", gossip.wire.ByeCode.BUSY.value))
        async with running(new_host):
            await new_host.until(lambda: any(view.peer for view in new_host.mesh.targets()))
            for link in new_host.mesh.links():
                new_host.driver.feed(gossip.FrameReceived(link.link, refused))
            new_host.connect("h2")
            network.cut("h1", "h3")
            # The ring is requested only once, so a route for the response must exist beforehand.
            await until((new_host, two, one), lambda peer: len(peer.reachable()) == 3)
            new_host.membership.update()
            new_host.membership.request_ring()
            await new_host.until(lambda: new_host.pool.allocator.ready)


async def test_returning_peer_keeps_its_addresses():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    two = RingPeer(network, "h2", "h1", electorate=None)
    async with running(one):
        async with running(two):
            await together(one, two)
        again = RingPeer(network, "h2", "h1", electorate=None, identity=two.identity, snapshot=two.snapshot)
        async with running(again):
            await together(one, again)
            owner = Owner(two.identity.name)
            assert again.pool.allocator.allocations() == two.pool.allocator.allocations()
            assert one.pool.allocator.owned(owner) == again.pool.allocator.owned(owner)


async def test_peer_restored_from_a_backup_learns_what_it_has_given_away():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", "h2", electorate=ALONE)
    two = RingPeer(network, "h2", "h1", electorate=None)
    three = RingPeer(network, "h3", "h1", electorate=None)
    async with running(two):
        async with running(one):
            await together(one, two)
            backup = one.snapshot
            async with running(three):
                await together(one, two, three)
        restored = RingPeer(network, "h1", "h2", electorate=ALONE, identity=one.identity, snapshot=backup)
        assert not restored.pool.allocator.owned(Owner(three.identity.name))
        async with running(restored):
            await restored.until(lambda: bool(restored.pool.allocator.owned(Owner(three.identity.name))))


async def test_gossip_keeps_records_of_owners():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    two = RingPeer(network, "h2", "h1", electorate=None)
    async with running(one):
        async with running(two):
            await together(one, two)
        await one.until(lambda: two.identity.name not in one.reachable())
        view = one.mesh.peer(PeerName(two.identity.name))
        assert view is not None and view.addresses


class FakeCores:
    """A fake gossip core with one other peer, and a fake address ring that records its events."""

    def __init__(self):
        self.theirs = view(b"")
        self.events = []
        self.allocator = SimpleNamespace(ready=True, owners=lambda: ())
        self.feed = lambda event, _cause=(): self.events.append(event)
        self.report_ranges = lambda: None

    def peer(self, _):
        return self.theirs

    def peers(self):
        return view(b"", hops=0), self.theirs

    def reachable(self):
        return ()

    def links(self):
        return ()

    def targets(self):
        return ()


def test_statements_of_an_excluded_peer_are_ignored_until_it_is_a_member_again():
    cores = FakeCores()
    membership = Membership(
        cast("Mesh", cores), cast("AddressPool", cores), Lineages(), targets=(), feed=lambda _: None, clock=lambda: 0.0
    )
    membership.update()
    cores.events.clear()
    for addresses, is_member in ((b"1", True), (b"1", True), (b"1", False), (b"2", False), (b"3", True)):
        cores.theirs = replace(cores.theirs, addresses=addresses, is_member=is_member)
        membership.peer_changed(cores.theirs.name)
    owner = Owner(cores.theirs.name)
    assert cores.events == [
        StatementReceived(owner, b"1", True),
        StatementReceived(owner, b"1", False),
        StatementReceived(owner, b"3", True),
    ]
