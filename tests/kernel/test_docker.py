"""The Docker plugin answers dockerd's requests, and sets up the kernel. Docker itself is not needed."""

import asyncio
import json
import socket
from ipaddress import IPv6Network
from unittest.mock import AsyncMock

import pytest

from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SampleEnforcer
from tests.unit.weavemesh.sample_pool import UNIVERSE, Disk, open_pool, running
from weavemesh.api.http_server import HttpRequest
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.containers.docker import plugin
from weavemesh.containers.docker.messages import GATEWAY_OPTION, MAC_OPTION
from weavemesh.containers.docker.plugin import Plugin
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import AttachmentSpec, PodAddress
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.linux.host_kernel import HostKernel

pytestmark = [pytest.mark.root, pytest.mark.timeout(90)]

MAC = "02:42:0a:00:00:01"
CONTAINERS_END = "wmd02420a000001"


def play(machine, scenario, *, reserved=()):
    async def main():
        async with running(open_pool(Disk(), ipv6_range=IPv6Network("fd57::/96"))) as pool:
            wiring = PodWiring(HostKernel())
            addresses = PodAddresses(pool, SampleDirectory(), SampleEnforcer())
            docker = Plugin(addresses=addresses, wiring=wiring, lock=KeyedLock(), mtu=1420, before_start=AsyncMock())

            async def ask(method, **content):
                answer = await docker.answer(HttpRequest("POST", f"/{method}", "", json.dumps(content).encode()))
                return json.loads(answer.body)

            await scenario(ask, docker)
            assert not [name for _, name in socket.if_nameindex() if name.startswith("wm")]
            assert sorted(str(addresses.address_of(ident).ipv4) for ident in addresses.idents()) == list(reserved)
            await wiring.close()

    machine.call_async(main)


async def request_address(ask, pool="ipv4", address=""):
    return await ask("IpamDriver.RequestAddress", PoolID=pool, Address=address, Options={MAC_OPTION: MAC})


def test_a_container_has_ipv4_and_ipv6_until_one_address_is_released(machine):
    async def scenario(ask, _):
        assert (await request_address(ask, address="10.32.0.7"))["Address"] == "10.32.0.7/32"
        assert (await request_address(ask, "ipv6"))["Address"] == "fd57::a20:7/128"
        assert "--ip" in (await request_address(ask, "ipv6", "fd57::a20:8"))["Err"]
        assert "choose another --ip" in (await request_address(ask, address="10.32.0.7"))["Err"]
        assert (await request_address(ask, address="10.32.0.9"))["Address"] == "10.32.0.9/32", "the same MAC address"
        assert (await request_address(ask, "ipv6"))["Address"] == "fd57::a20:9/128"
        await ask("IpamDriver.ReleaseAddress", PoolID="ipv4", Address="10.32.0.9")
        await ask(
            "NetworkDriver.CreateEndpoint", EndpointID="e", Interface={"MacAddress": MAC, "Address": "10.32.0.7/32"}
        )
        joined = await ask("NetworkDriver.Join", EndpointID="e")
        assert joined["InterfaceName"]["SrcName"] == "wmdffff0a200007"
        assert not [route for route in joined["StaticRoutes"] if ":" in route["Destination"]]
        assert "started" in (await ask("NetworkDriver.Join", EndpointID="older than the agent"))["Err"]
        await ask("IpamDriver.ReleaseAddress", PoolID="ipv4", Address="10.32.0.7")

    play(machine, scenario, reserved=("10.32.0.7", "10.32.0.9"))


def test_a_fixed_address_goes_only_to_one_container_that_asks_for_it(machine):
    async def scenario(ask, _):
        await request_address(ask, address="10.32.0.2")
        await ask("IpamDriver.ReleaseAddress", PoolID="ipv4", Address="10.32.0.2")
        others = {(await request_address(ask))["Address"].removesuffix("/32") for _ in range(3)}
        assert len(others - {"10.32.0.2"}) == 3
        first, second = await asyncio.gather(*(request_address(ask, address="10.32.0.2") for _ in range(2)))
        assert first["Address"] == "10.32.0.2/32"
        assert "choose another --ip" in second["Err"]
        for address in ("10.32.0.2", *others):
            await ask("IpamDriver.ReleaseAddress", PoolID="ipv4", Address=address)

    play(machine, scenario, reserved=("10.32.0.2",))


def test_addresses_that_dockerd_never_releases_are_released_by_the_agent(machine, monkeypatch):
    async def scenario(ask, docker):
        await request_address(ask)
        await docker.collect()
        await docker.collect()
        assert CONTAINERS_END in [name for _, name in socket.if_nameindex()], "a container that is starting"
        monkeypatch.setattr(plugin, "UNUSED_S", -1.0)
        await docker.collect()

    play(machine, scenario)


def test_a_network_must_have_the_address_range_of_the_mesh(machine):
    async def scenario(ask, _):
        assert (await ask("IpamDriver.RequestPool", Pool=str(UNIVERSE)))["Data"] == {GATEWAY_OPTION: "169.254.1.1/32"}
        for options in ({}, {"Pool": "10.32.0.0/28"}, {"Pool": str(UNIVERSE), "SubPool": "10.32.0.0/28"}):
            assert f"--subnet {UNIVERSE}" in (await ask("IpamDriver.RequestPool", **options))["Err"]
        others = [{"AddressSpace": "LocalDefault"}]
        assert "--ipam-driver" in (await ask("NetworkDriver.CreateNetwork", IPv4Data=others))["Err"]
        assert "--ipv4" in (await ask("NetworkDriver.CreateNetwork", IPv4Data=[]))["Err"]
        assert "Err" in await ask("NetworkDriver.Join", EndpointID=7)

    play(machine, scenario)


def test_a_name_is_not_lost_while_the_interfaces_are_being_listed(machine):
    async def main():
        wiring = PodWiring(HostKernel())
        spec = AttachmentSpec(ident="_docker/web/eth", netns_fd=-1, ifname=CONTAINERS_END, mtu=1420, mac=MAC)
        await wiring.attach_host_end(spec, PodAddress(UNIVERSE[7], None))
        await wiring.list_pod_links()
        await asyncio.gather(wiring.list_pod_links(), wiring.set_label(spec.ident, "web"), wiring.list_pod_links())
        assert [link.label for link in await wiring.list_pod_links()] == ["web"]
        await asyncio.gather(wiring.list_pod_links(), wiring.set_label(spec.ident, "renamed"))
        assert [link.label for link in await wiring.list_pod_links()] == ["renamed"]
        await wiring.close()

    machine.call_async(main)
