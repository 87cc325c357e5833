"""Tests that the address pool responds to waiting callers, and sends nothing that relies on unsaved state."""

import asyncio
import time
from itertools import count

import pytest

from gossip.adaptive_timeout import EXTRA_S_MAX
from gossip.failure_detector import SILENCE_SLOW_S
from ipam_crdt import ClockChanged, Owner, PeersReachable, Release, StatementReceived, Yield
from ipam_crdt.ephemeral import STALE_CONTACT_S
from tests.simulation.ipam_fleet import LEASE_S, Fleet
from tests.simulation.ipam_simulator import UNIX_OFFSET
from tests.toolkit import simloop
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.sample_pool import UNIVERSE, Disk, open_pool, running
from weavemesh.base.errors import UserError
from weavemesh.mesh.control import address_pool as pool_module
from weavemesh.mesh.control.address_pool import AddressPool, AllocationRefused, NotDurable

OTHER = Owner("other")


def give_away(pool):
    """Transfer half of the address range to another peer."""
    pool.feed(Yield(next(UNIVERSE.subnets()), OTHER))


async def test_address_is_on_disk_before_it_is_returned():
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        address = await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
    assert address in UNIVERSE
    reopened = open_pool(disk)
    assert reopened.address_of("net/pod/eth0") == address


async def test_same_ident_gets_the_same_address():
    async with running(open_pool(Disk())) as pool:
        addresses = await asyncio.gather(*(pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S) for _ in range(5)))
        others = await asyncio.gather(*(pool.allocate(f"net/{i}/eth0", deadline_s=DEADLINE_S) for i in range(20)))
    assert len(set(addresses)) == 1
    assert len({*addresses, *others}) == 21


async def test_simultaneous_requests_share_a_write():
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        await pool.allocate("first", deadline_s=DEADLINE_S)
        before = len(disk.snapshots)
        await asyncio.gather(*(pool.allocate(f"net/{i}/eth0", deadline_s=DEADLINE_S) for i in range(50)))
        assert len(disk.snapshots) - before <= 3


async def test_own_pods_do_not_use_up_the_time_for_news_of_peers(monkeypatch):
    async with running(open_pool(Disk())) as pool:
        await pool.durable()
        # Make each pass appear to take one second of CPU time.
        monkeypatch.setattr(time, "thread_time", count().__next__)
        for number in range(5):
            await pool.allocate(f"net/{number}/eth0", deadline_s=DEADLINE_S)
            await pool.release(f"net/{number}/eth0")
        pool.feed(PeersReachable((OTHER,)), (OTHER,))
        assert pool._passes.due_at <= asyncio.get_running_loop().time()


async def test_released_address_is_free():
    async with running(open_pool(Disk())) as pool:
        await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
        await pool.release("net/pod/eth0")
        await pool.release("net/unknown/eth0")
        assert pool.address_of("net/pod/eth0") is None


async def test_request_without_a_ring_is_refused_by_the_deadline():
    async with running(open_pool(Disk(), electorate=None)) as pool:
        async with asyncio.timeout(DEADLINE_S):
            with pytest.raises(AllocationRefused):
                await pool.allocate("net/pod/eth0", deadline_s=0.05)


async def test_no_address_is_given_away_while_the_disk_is_full(monkeypatch):
    monkeypatch.setattr(pool_module, "SAVE_RETRY_S", 0.02)
    disk, published = Disk(), list[bytes]()
    async with running(open_pool(disk, publish=published.append)) as pool:
        await pool.change(Release("nobody"))
        published.clear()
        disk.is_full = True
        with pytest.raises(AllocationRefused, match="the disk is full; make room"):
            await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
        give_away(pool)
        assert pool.state() != pool.allocator.state(), "the ring is only published when it is on disk"
        assert published == []
        disk.is_full = False
        address = await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
        await pool.change(Release("nobody"))
        assert pool.problem is None
        assert pool.state() == pool.allocator.state()
        assert published
    assert open_pool(disk).address_of("net/pod/eth0") == address


async def test_address_that_was_released_on_a_full_disk_does_not_answer_the_next_request(monkeypatch):
    monkeypatch.setattr(pool_module, "SAVE_RETRY_S", 0.02)
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        disk.is_full = True
        with pytest.raises(AllocationRefused):
            await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
        pool.feed(Release("net/pod/eth0"))
        disk.is_full = False
        assert await pool.allocate("net/pod/eth0", deadline_s=60) == pool.address_of("net/pod/eth0")


async def test_start_on_a_full_disk_is_refused():
    disk = Disk()
    disk.is_full = True
    with pytest.raises(UserError, match="the disk is full"):
        open_pool(disk)


async def test_release_returns_when_it_is_on_disk(monkeypatch):
    monkeypatch.setattr(pool_module, "SAVE_RETRY_S", 0.02)
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
        await pool.release("net/pod/eth0")
        assert open_pool(disk).address_of("net/pod/eth0") is None
        await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
        disk.is_full = True
        with pytest.raises(NotDurable, match="the disk is full; make room"):
            await pool.release("net/pod/eth0")
        disk.is_full = False
        await pool.release("net/pod/eth0")
        assert open_pool(disk).address_of("net/pod/eth0") is None


async def test_callers_that_wait_for_the_disk_get_an_error_when_the_agent_stops():
    disk = Disk()
    pool = open_pool(disk)
    async with asyncio.TaskGroup() as group:
        running_pool = group.create_task(pool.run())
        await pool.allocate("net/pod/eth0", deadline_s=DEADLINE_S)
        disk.answers.clear()

        async def release():
            with pytest.raises(NotDurable, match="the agent is stopping"):
                await pool.release("net/pod/eth0")

        group.create_task(release())
        assert await pool.wait_until(lambda: pool.address_of("net/pod/eth0") is None, deadline_s=DEADLINE_S)
        running_pool.cancel()
    disk.answers.set()
    with pytest.raises(NotDurable):
        await pool.release("net/pod/eth0")


async def test_wait_until_ends_at_its_deadline():
    async with running(open_pool(Disk())) as pool:
        assert not await pool.wait_until(lambda: False, deadline_s=0.02)


async def test_published_ring_is_the_one_on_disk():
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        await pool.allocate("first", deadline_s=DEADLINE_S)
        assert (pool.digest(), pool.state()) == (pool.allocator.digest(), pool.allocator.state())
        disk.answers.clear()
        before = pool.state()
        async with asyncio.TaskGroup() as group:
            group.create_task(pool.allocate("second", deadline_s=DEADLINE_S))
            assert await pool.wait_until(lambda: pool.address_of("second") is not None, deadline_s=DEADLINE_S)
            assert pool.state() == before, "nothing is published that a crash would undo"
            disk.answers.set()
        assert pool.state() == pool.allocator.state()


async def test_burst_of_changes_is_one_write_and_one_statement(monkeypatch):
    monkeypatch.setattr(pool_module, "WRITE_INTERVAL_S", 3600.0)
    published = []
    disk = Disk()
    async with running(open_pool(disk, publish=published.append)) as pool:
        await pool.durable()
        published.clear()
        writes = len(disk.snapshots)
        for network in UNIVERSE.subnets(2):
            pool.feed(Yield(network, OTHER))
        await pool.durable()
        assert len(published) == 1
        assert len(disk.snapshots) == writes + 1


@pytest.mark.simulated_time
async def test_write_interval_grows_on_a_slow_disk(monkeypatch):
    monkeypatch.setattr(pool_module, "WRITE_INTERVAL_S", 0.01)
    took = []

    def for_ever(took_s, *, at_least_s):
        assert at_least_s == pool_module.WRITE_INTERVAL_S
        took.append(took_s)
        return 3600.0

    monkeypatch.setattr(pool_module, "interval_after", for_ever)
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        await pool.durable()
        took.clear()
        monkeypatch.setattr(simloop, "THREAD_S", 0.1)
        await pool.allocate("a", deadline_s=DEADLINE_S)
        assert await pool.wait_until(lambda: bool(took), deadline_s=DEADLINE_S)
        writes = len(disk.snapshots)
        give_away(pool)
        await asyncio.sleep(0.3)
        assert len(disk.snapshots) == writes, "the interval is longer than WRITE_INTERVAL_S"
    assert took[-1] >= 0.9 * simloop.THREAD_S


async def test_statements_are_handled_at_once_while_a_caller_waits(monkeypatch):
    monkeypatch.setattr(pool_module, "WRITE_INTERVAL_S", 3600.0)
    async with running(open_pool(Disk())) as pool, asyncio.TaskGroup() as group:
        give_away(pool)
        await pool.durable()
        ticks = []
        monkeypatch.setattr(pool.allocator, "tick", ticks.append)
        waiting = group.create_task(pool.allocate("a", next(UNIVERSE.subnets())[7], deadline_s=60))
        assert await pool.wait_until(lambda: len(ticks) == 1, deadline_s=DEADLINE_S)
        pool.feed(PeersReachable((OTHER,)))
        for _ in range(100):
            await asyncio.sleep(0)
        assert len(ticks) == 1
        pool.feed(StatementReceived(OTHER, b"what it owns"))
        assert await pool.wait_until(lambda: len(ticks) == 2, deadline_s=DEADLINE_S)
        waiting.cancel()


async def test_own_ring_stays_on_disk_until_another_one_is_received():
    disk = Disk()
    async with running(open_pool(disk)) as pool:
        await pool.allocate("host", deadline_s=DEADLINE_S)
        former = pool.allocator.ring_id
        pool.replace_allocator(open_pool(Disk(), electorate=None).allocator)
        await pool.durable()
        assert pool.address_of("host") is None
    assert open_pool(disk).allocator.ring_id == former


async def test_allocator_is_told_when_the_clock_is_set(monkeypatch):
    async with running(open_pool(Disk())) as pool:
        received = []
        await pool.durable()
        monkeypatch.setattr(pool.allocator, "receive", lambda event, _now: received.append(event))
        await pool.durable()
        assert received == []
        ahead = time.time() + 7200
        monkeypatch.setattr(time, "time", lambda: ahead)
        await pool.durable()
        (event,) = received
        assert isinstance(event, ClockChanged)


@pytest.mark.simulated_time
async def test_an_ephemeral_host_that_was_suspended_for_its_lease_hands_out_no_address(monkeypatch):
    fleet = Fleet(permanent=1, ephemeral=1)
    [ephemeral] = fleet.ephemeral
    fleet.add(ephemeral, fleet.permanent[0])
    fleet.run(LEASE_S)
    fleet.split(ephemeral)
    fleet.run(LEASE_S / 4)
    loop, suspended_s = asyncio.get_running_loop(), 0
    await asyncio.sleep(fleet.now - loop.time())
    monkeypatch.setattr(time, "time", lambda: loop.time() + UNIX_OFFSET + suspended_s)
    pool = AddressPool(ephemeral.core, save=Disk().save, feed=lambda _: None, ranges_changed=lambda *_: None)
    async with running(pool):
        await pool.allocate("before", deadline_s=DEADLINE_S)
        suspended_s = 2 * LEASE_S
        with pytest.raises(AllocationRefused):
            await pool.allocate("after", deadline_s=DEADLINE_S)


def test_a_woken_host_distrusts_its_links_for_longer_than_one_to_a_hung_agent_lasts():
    assert STALE_CONTACT_S > SILENCE_SLOW_S + EXTRA_S_MAX


async def test_no_container_gets_the_address_of_the_hosts_router_even_on_request():
    async with running(open_pool(Disk())) as pool:
        pool.set_colliding({UNIVERSE[1]: "a router of this host"}, avoided=())
        with pytest.raises(AllocationRefused):
            await pool.allocate("net/pod/eth0", UNIVERSE[1], deadline_s=60)
        assert await pool.allocate("net/pod/eth0", deadline_s=60) != UNIVERSE[1]
