"""The address pool of one peer, with a disk in memory."""

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from ipaddress import IPv4Network, IPv6Network
from random import Random

import gossip
from ipam_crdt import Allocator, Electorate, Owner
from weavemesh.base.errors import UserError
from weavemesh.mesh.control.address_pool import AddressPool

UNIVERSE = IPv4Network("10.32.0.0/24")


ALONE = Electorate.addressed(0)


class Disk:
    """Stores snapshots. It can be full, or not answer at all."""

    def __init__(self) -> None:
        self.snapshots: list[bytes] = []
        self.is_full = False
        self.answers = threading.Event()
        self.answers.set()

    def save(self, snapshot: bytes) -> None:
        self.answers.wait()
        if self.is_full:
            raise UserError("the disk is full", remedy="make room")
        self.snapshots.append(snapshot)


def open_pool(
    disk: Disk,
    *,
    electorate: Electorate | None = ALONE,
    ipv6_range: IPv6Network | None = None,
    publish: Callable[[bytes], None] = lambda _: None,
) -> AddressPool:
    allocator = Allocator(
        owner=Owner("one"),
        universe=UNIVERSE,
        electorate=electorate,
        snapshot=disk.snapshots[-1] if disk.snapshots else None,
        rng=Random(1),
        now=asyncio.get_running_loop().time(),
        unix_offset=0.0,
    )

    def feed(event: gossip.Input) -> None:
        if isinstance(event, gossip.PublishAddresses):
            publish(event.addresses)

    return AddressPool(allocator, ipv6_range=ipv6_range, save=disk.save, feed=feed, ranges_changed=lambda *_: None)


@asynccontextmanager
async def running(pool: AddressPool) -> AsyncIterator[AddressPool]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(pool.run())
        yield pool
        task.cancel()
