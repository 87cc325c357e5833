"""After lost or restored state, a running container keeps its address, and never gets the labels of another one."""

from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from tests.unit.weavemesh.sample_host import lone_host
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.base.types import HOST_IDENT
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import PodLink, host_ifname
from weavemesh.containers.pods.recovery import PodRecovery

DB = "net/db/eth0"
WEB = "net/web/eth0"
FIRST, SECOND, THIRD = (IPv4Address(f"10.32.0.{number}") for number in (1, 2, 3))
INDEX = 7


@asynccontextmanager
async def stored(path, **by_name):
    """Yield the addresses of a host that has stored these containers, each with the label `app` and INDEX."""
    async with running(open_pool(Disk())) as pool:
        with lone_host(path, pool=pool) as host:
            addresses = PodAddresses(pool, host.directory, Mock())
            await pool.allocate(HOST_IDENT, IPv4Address("10.32.0.100"), deadline_s=60)
            for name, address in by_name.items():
                ident = f"net/{name}/eth0"
                await addresses.allocate(ident, (address,), deadline_s=60)
                addresses.publish(ident, name, {"app": name})
                addresses.set_link_index(ident, INDEX)
            yield addresses


def link_of(ident, address):
    return PodLink(host_ifname(ident), ident, label="", ipv4=address)


def recovery_of(addresses, links):
    """`links` has the host ends that the kernel has, by index."""

    async def list_pod_links():
        return list(links.values())

    wiring = SimpleNamespace(links_by_index=AsyncMock(return_value=links), list_pod_links=list_pod_links)
    return PodRecovery(addresses, wiring, repair=AsyncMock())


async def recover(addresses, links):
    recovery = recovery_of(addresses, links)
    await recovery.begin()
    await recovery.run()
    assert not recovery.problems


def assert_closed_at(addresses, ident, address):
    entry = addresses.entry_of(ident)
    assert addresses.address_of(ident).ipv4 == entry.address == address
    assert (entry.labels, entry.is_described) == ({}, False)


async def test_what_the_kernel_confirms_stays_and_so_does_a_stopped_container(tmp_path):
    async with stored(tmp_path, db=FIRST, web=SECOND) as addresses:
        await recover(addresses, {INDEX: link_of(DB, FIRST)})
        assert addresses.entry_of(DB).labels == {"app": "db"}
        assert addresses.address_of(WEB).ipv4 == SECOND


async def test_no_new_container_gets_the_address_of_one_that_is_not_stored(tmp_path):
    async with stored(tmp_path) as addresses:
        next_address = (await addresses.allocate("net/probe/eth0", (), deadline_s=60)).ipv4 + 1
        recovery = recovery_of(addresses, {INDEX: link_of(DB, next_address)})
        await recovery.begin()
        assert (await addresses.allocate(WEB, (), deadline_s=60)).ipv4 != next_address
        await recovery.run()
        assert_closed_at(addresses, DB, next_address)


async def test_a_container_whose_labels_alone_are_lost_is_closed(tmp_path):
    async with stored(tmp_path) as addresses:
        await addresses.allocate(DB, (FIRST,), deadline_s=60)
        await recover(addresses, {INDEX: link_of(DB, FIRST)})
        assert_closed_at(addresses, DB, FIRST)


async def test_a_container_that_was_attached_again_since_the_backup_loses_its_stored_labels(tmp_path):
    async with stored(tmp_path, db=FIRST, web=SECOND) as addresses:
        await recover(addresses, {INDEX + 1: link_of(DB, FIRST), INDEX: link_of(WEB, THIRD)})
        assert_closed_at(addresses, DB, FIRST)
        assert_closed_at(addresses, WEB, THIRD)


async def test_a_container_does_not_inherit_the_labels_of_the_former_holder_of_its_address(tmp_path):
    async with stored(tmp_path, db=FIRST) as addresses:
        await recover(addresses, {INDEX: link_of(WEB, FIRST)})
        assert addresses.entry_of(DB) is None
        assert_closed_at(addresses, WEB, FIRST)


async def test_the_host_keeps_its_own_address_whatever_an_interface_says(tmp_path):
    async with stored(tmp_path) as addresses:
        own = addresses.host()
        await recovery_of(addresses, {INDEX: link_of(DB, own.ipv4)}).begin()
        assert addresses.host() == own
