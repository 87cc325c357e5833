import asyncio
from ipaddress import IPv4Address, IPv6Address, IPv6Network

import pytest

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SampleEnforcer
from tests.unit.weavemesh.sample_pool import UNIVERSE, Disk, open_pool, running
from weavemesh.base.types import EXPOSED_IDENT, HOST_IDENT
from weavemesh.containers.pods.addresses import InvalidAddress, PodAddresses

ULA = IPv6Network("fd00::/96")


def run(scenario):
    async def main():
        async with running(open_pool(Disk(), ipv6_range=ULA)) as pool:
            await scenario(PodAddresses(pool, SampleDirectory(), SampleEnforcer()))

    asyncio.run(main())


def test_pod_gets_an_ipv6_address_if_the_mesh_has_a_prefix():
    async def scenario(addresses):
        address = await addresses.allocate("net/pod/eth0", (), deadline_s=DEADLINE_S)
        await addresses.durable()
        assert address.ipv6 == IPv6Address(int(IPv6Address("fd00::")) | int(address.ipv4))
        assert addresses.address_of("net/pod/eth0") == address
        assert addresses.idents() == ("net/pod/eth0",)
        await addresses.release("net/pod/eth0")
        assert addresses.address_of("net/pod/eth0") is None

    run(scenario)


def test_only_a_pod_ends_the_wait_for_pods():
    async def scenario(addresses):
        for ident in (HOST_IDENT, EXPOSED_IDENT):
            await addresses.allocate(ident, (), deadline_s=60)
        assert not addresses.has_pods()
        async with asyncio.timeout(60):
            await asyncio.gather(addresses.wait_for_pods(), addresses.allocate("net/pod/eth0", (), deadline_s=60))

    run(scenario)


def test_requested_address_may_be_ipv4_or_ipv6_or_both():
    async def scenario(addresses):
        seven = IPv4Address("10.32.0.7")
        twin = IPv6Address("fd00::a20:7")
        for wanted in ((seven,), (twin,), (twin, seven)):
            address = await addresses.allocate("a", wanted, deadline_s=DEADLINE_S)
            assert (address.ipv4, address.ipv6) == (seven, twin)

    run(scenario)


@pytest.mark.parametrize(
    ("wanted", "sentence"),
    [
        ((IPv4Address("192.0.2.1"),), "not in 10.32.0.0/24"),
        ((IPv6Address("2001:db8::1"),), "not in fd00::/96"),
        ((IPv4Address("10.32.0.7"), IPv6Address("fd00::a20:8")), "do not belong together"),
    ],
)
def test_impossible_address_is_refused(wanted, sentence):
    async def scenario(addresses):
        with pytest.raises(InvalidAddress, match=sentence):
            await addresses.allocate("a", wanted, deadline_s=DEADLINE_S)
        assert addresses.idents() == ()

    run(scenario)


def test_ranges_and_prefix_lengths_of_the_mesh():
    async def scenario(addresses):
        assert addresses.mesh() == (UNIVERSE, IPv6Network("fd00::a20:0/120"))
        assert addresses.subnet_prefixlen(IPv4Address("10.32.0.9")) == 24
        assert addresses.subnet_prefixlen(IPv6Address("fd00::a20:9")) == 120
        assert addresses.subnet_prefixlen(IPv4Address("192.0.2.9")) == 32

    run(scenario)


def test_addresses_are_unavailable_until_the_host_has_one():
    async def scenario(addresses):
        assert addresses.host() is None
        assert "no address in the mesh yet" in (addresses.unavailable_reason() or "")
        host = await addresses.allocate(HOST_IDENT, (), deadline_s=DEADLINE_S)
        await addresses.durable()
        assert addresses.host() == host
        assert addresses.unavailable_reason() is None

    run(scenario)


async def test_addresses_are_unavailable_when_the_pool_is_empty():
    async with running(open_pool(Disk(), ipv6_range=ULA)) as pool:
        addresses = PodAddresses(pool, SampleDirectory(), SampleEnforcer())
        await addresses.allocate(HOST_IDENT, (), deadline_s=DEADLINE_S)
        for number in range(UNIVERSE.num_addresses - 3):
            await addresses.allocate(f"a{number}", (), deadline_s=DEADLINE_S)
        await addresses.durable()
        assert "free address" in (addresses.unavailable_reason() or "")
        await addresses.release("a1")
        assert addresses.unavailable_reason() is None
