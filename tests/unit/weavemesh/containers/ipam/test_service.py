"""Requests about the address ring are answered, or refused with a sentence and a remedy before anything changes."""

import asyncio
from contextlib import asynccontextmanager
from ipaddress import IPv4Address

import pytest

from ipam_crdt import Electorate, Owner
from ipam_crdt.block import Block
from ipam_crdt.wire import decode_statement
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.ring_pair import UNIVERSE, RingPeer, running, together
from tests.unit.weavemesh.sample_directory import HERE
from weavemesh.base.errors import UserError
from weavemesh.base.request import Nothing
from weavemesh.base.types import HOST_IDENT
from weavemesh.containers.ipam import requests
from weavemesh.containers.ipam.requests import (
    AllocateRequest,
    LookupRequest,
    ReleaseRequest,
    RemoveRequest,
    YieldRequest,
)
from weavemesh.mesh.control import address_pool as pool_module
from weavemesh.mesh.directory.model import Entry

pytestmark = pytest.mark.simulated_time

ALONE = Electorate.addressed(0)


@asynccontextmanager
async def two_peers(*, nicknames=("", "")):
    """Yield two running peers of one mesh. The first one has created it."""
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE, nickname=nicknames[0])
    two = RingPeer(network, "h2", "h1", electorate=None, nickname=nicknames[1])
    async with running(one, two):
        await together(one, two)
        yield one, two


def successors_of(peer, *, at):
    """The successors of a peer, according to another one."""
    view = at.mesh.peer(peer.identity.name)
    return decode_statement(view.addresses, Block.of(UNIVERSE)).successors if view and view.addresses else ()


async def refused(asking):
    with pytest.raises(UserError) as caught:
        await asking
    assert caught.value.remedy
    return caught.value


async def test_only_known_hosts_that_are_not_running_can_be_removed():
    async with two_peers() as (one, two):
        for word in ("h1", one.identity.name):
            assert "down --leave" in (await refused(one.handlers.remove(RemoveRequest(peer=word)))).remedy
        unknown = await refused(one.handlers.remove(RemoveRequest(peer="h9")))
        assert unknown.problem.code == "refused" and "'h9'" in unknown.sentence
        assert "h2" in unknown.remedy and "h1" not in unknown.remedy
        reachable = await refused(one.handlers.remove(RemoveRequest(peer="h2")))
        assert "is running" in reachable.sentence and f"expel {two.identity.name}" in reachable.remedy
        assert not one.pool.allocator.status().gone


async def test_ambiguous_nickname_is_refused_with_both_names():
    async with two_peers(nicknames=("twin", "twin")) as (one, two):
        error = await refused(one.handlers.remove(RemoveRequest(peer="twin")))
        assert one.identity.name in error.sentence and two.identity.name in error.sentence


async def test_removal_says_when_the_addresses_are_free_and_can_be_repeated():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    two = RingPeer(network, "h2", "h1", electorate=None)
    async with running(one):
        async with running(two):
            await together(one, two)
            await one.until(lambda: successors_of(two, at=one) == (one.identity.name,))
        await one.until(lambda: len(one.reachable()) == 1)
        name = "h2"
        for word in ("h2", two.identity.name):
            changed = await one.handlers.remove(RemoveRequest(peer=word))
            assert name in changed.sentences[0] and "16 addresses" in changed.sentences[0]
            assert "stay reserved while this host reaches no other one" in changed.sentences[0]
            assert changed.sentences[0].endswith(("in 2 d at the earliest", "in 1 d 23 h at the earliest"))
        assert list(one.pool.allocator.status().gone) == [Owner(two.identity.name)]
        again = RingPeer(network, "h2", "h1", electorate=None, identity=two.identity, snapshot=two.snapshot)
        async with running(again):
            await together(one, again)
            await one.until(lambda: not one.pool.allocator.status().gone)
            assert again.pool.allocator.allocations() == two.pool.allocator.allocations()


async def test_name_of_a_rebuilt_host_removes_its_former_identity_and_then_means_the_new_one():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    old = RingPeer(network, "h2", "h1", electorate=None, nickname="web")
    new = RingPeer(network, "h3", "h1", electorate=None, nickname="web")
    async with running(one):
        async with running(old):
            await together(one, old)
        await one.until(lambda: len(one.reachable()) == 1)
        async with running(new):
            await new.address()
            await one.until(lambda: len(one.pool.allocator.owners()) == 3 and len(one.reachable()) == 2)
            changed = await one.handlers.remove(RemoveRequest(peer="web"))
            assert changed.sentences[0].startswith(f"web ({old.identity.name}) is removed")
            again = await refused(one.handlers.remove(RemoveRequest(peer="web")))
            assert again.sentence.startswith("web is running")
            unknown = await refused(one.handlers.remove(RemoveRequest(peer="h9")))
            assert unknown.remedy == "the other hosts are web"


async def test_nickname_means_the_peer_that_owns_addresses():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    idle = RingPeer(network, "h2", "h1", electorate=None, nickname="web")
    web = RingPeer(network, "h3", "h1", electorate=None, nickname="web")
    async with running(one, idle, web):
        await asyncio.gather(one.address(), web.address())
        await one.until(lambda: len(one.reachable()) == 3)
        error = await refused(one.handlers.remove(RemoveRequest(peer="web")))
        assert web.identity.name in error.sentence and "is running" in error.sentence


async def test_leaving_ends_when_another_host_has_the_addresses():
    async with two_peers() as (staying, leaving):
        assert (await leaving.handlers.leave(Nothing())).sentences
        assert (await leaving.handlers.leave(Nothing())).sentences, "again, nothing changes"
        assert staying.pool.allocator.owners() == (Owner(staying.identity.name),)
        assert "has left" in (await refused(leaving.handlers.allocate(AllocateRequest(ident="late")))).sentence
        assert "has left" in (await refused(leaving.handlers.remove(RemoveRequest(peer="h1")))).sentence


async def test_host_that_created_the_mesh_can_leave_it():
    async with two_peers() as (one, two):
        assert (await one.handlers.leave(Nothing())).sentences
        assert two.pool.allocator.owners() == (Owner(two.identity.name),)


async def test_last_host_can_leave():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    two = RingPeer(network, "h2", "h1", electorate=None)
    async with running(one):
        async with running(two):
            await together(one, two)
            await two.handlers.leave(Nothing())
            assert "still connected to h2" in (await refused(one.handlers.leave(Nothing()))).sentence
        await one.until(lambda: len(one.reachable()) == 1)
        for _ in range(2):
            (sentence,) = (await one.handlers.leave(Nothing())).sentences
            assert "last host" in sentence
        assert one.pool.allocator.has_left


async def test_host_that_is_cut_off_can_leave_only_after_removing_the_others():
    network = MemoryNetwork()
    one = RingPeer(network, "h1", electorate=ALONE)
    two = RingPeer(network, "h2", "h1", electorate=None)
    async with running(one):
        async with running(two):
            await together(one, two)
        await one.until(lambda: len(one.reachable()) == 1)
        error = await refused(one.handlers.leave(Nothing()))
        assert "still has h2" in error.sentence
        assert "`weavemesh down`" in error.remedy and "rmpeer" in error.remedy
        assert not one.pool.allocator.has_left
        await one.handlers.remove(RemoveRequest(peer="h2"))
        _, advice = (await one.handlers.leave(Nothing())).sentences
        assert f"(h2) returns, run `weavemesh rmpeer {one.identity.name}`" in advice


async def test_host_without_a_ring_cannot_leave():
    none_yet = RingPeer(MemoryNetwork(), "h1", electorate=None)
    async with running(none_yet):
        assert "not in a mesh yet" in (await refused(none_yet.handlers.leave(Nothing()))).sentence
        no_ring = await refused(none_yet.handlers.remove(RemoveRequest(peer="h2")))
        assert "no address ring yet" in no_ring.sentence


async def test_range_can_be_left_to_another_host():
    async with two_peers() as (one, two):
        network = one.pool.allocator.universe
        error = await refused(one.handlers.yield_range(YieldRequest(range=str(network))))
        assert error.sentence.startswith("no other host claims addresses in") and "NAME" in error.remedy
        changed = await one.handlers.yield_range(YieldRequest(range=str(network), peer="h2"))
        assert "h2 now owns" in changed.sentences[0] and str(network) in changed.sentences[0]
        await two.until(lambda: two.pool.allocator.owners() == (Owner(two.identity.name),))


async def test_addresses_are_allocated_found_and_released():
    async with two_peers() as (one, two):
        held = await one.handlers.allocate(AllocateRequest(ident="printer"))
        assert (held.ident, held.peer, held.nickname) == ("printer", one.identity.name, "h1")
        assert held.ipv6 is not None
        assert held == await one.handlers.lookup(LookupRequest(subject="printer"))
        assert held == await one.handlers.lookup(LookupRequest(subject=held.address))
        elsewhere = await two.handlers.lookup(LookupRequest(subject=held.address))
        assert (elsewhere.ident, elsewhere.peer) == (None, one.identity.name)
        assert held.address in elsewhere.sentence and "h1" in elsewhere.sentence
        nobody = await one.handlers.lookup(LookupRequest(subject="192.0.2.1"))
        assert nobody.peer is None and "192.0.2.1" in nobody.sentence
        freed = await one.handlers.release(ReleaseRequest(ident="printer"))
        assert held.address in freed.sentences[0]
        assert "no address" in (await one.handlers.release(ReleaseRequest(ident="printer"))).sentences[0]
        free = await one.handlers.lookup(LookupRequest(subject=held.address))
        assert (free.ident, free.peer) == (None, one.identity.name) and "free" in free.sentence
        claimed = await two.handlers.claim(requests.ClaimRequest(ident="scanner", address=held.address))
        assert (claimed.address, claimed.peer) == (held.address, two.identity.name)


async def test_lookup_takes_and_shows_names():
    async with two_peers() as (one, two):
        held = await one.handlers.allocate(AllocateRequest(ident="net/web/eth0"))
        address = IPv4Address(held.address)
        for number, name in enumerate(("web", "db", "db")):
            two.directory.put(str(number), Entry(address + number, name, "pod", "shop"))
        for text in ("web", "shop/web", held.address):
            found = await two.handlers.lookup(LookupRequest(subject=text))
            assert (found.address, found.name) == (held.address, "shop/web")
            assert all(fact in found.sentence for fact in (held.address, "shop/web", HERE))
        several = await refused(two.handlers.lookup(LookupRequest(subject="db")))
        assert all(str(fact) in several.sentence for fact in ("'db'", address + 1, address + 2, HERE))
        assert "is called 'x/web'" in (await refused(two.handlers.lookup(LookupRequest(subject="x/web")))).sentence


async def test_invalid_requests_and_addresses_in_use_are_refused():
    async with two_peers() as (one, two):
        held = await one.handlers.allocate(AllocateRequest(ident="printer"))
        one.attached["printer"] = "printer"
        taken = await refused(two.handlers.claim(requests.ClaimRequest(ident="thief", address=held.address)))
        assert "is in use at h1" in taken.sentence and f"{held.address} belongs to 10.32.0." in taken.sentence
        outside = await refused(two.handlers.claim(requests.ClaimRequest(ident="far", address="192.0.2.1")))
        assert "192.0.2.1" in outside.sentence and "10.32.0.0/24" in outside.sentence
        assert (await refused(two.handlers.claim(requests.ClaimRequest(ident="x", address="ten")))).exit_status == 2
        assert "is called 'ten'" in (await refused(one.handlers.lookup(LookupRequest(subject="ten")))).sentence
        assert "not an IPv4 range" in (await refused(one.handlers.yield_range(YieldRequest(range="ten")))).sentence
        assert "uses its address" in (await refused(one.handlers.release(ReleaseRequest(ident="printer")))).sentence
        assert "own address" in (await refused(one.handlers.release(ReleaseRequest(ident=HOST_IDENT)))).sentence


async def test_change_that_is_not_on_disk_says_so(monkeypatch):
    monkeypatch.setattr(pool_module, "CHANGE_DEADLINE_S", 0.1)
    monkeypatch.setattr(pool_module, "SAVE_RETRY_S", 0.02)
    async with two_peers() as (one, two):
        await one.handlers.allocate(AllocateRequest(ident="printer"))
        one.disk_error = UserError("the disk is full", remedy="make room")
        assert "not stored yet" in (await one.handlers.release(ReleaseRequest(ident="printer"))).sentences[-1]
        asking = one.handlers.yield_range(YieldRequest(range="10.32.0.0/24", peer="h2"))
        assert "not on disk yet" in (await refused(asking)).sentence
        one.disk_error = None
        await two.until(lambda: two.pool.allocator.owners() == (Owner(two.identity.name),))
