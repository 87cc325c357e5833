"""The packet filter for pods follows changes of the mesh and of the exposed address, and is restored."""

import asyncio
from ipaddress import IPv6Network

import pytest

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_pods import pod_service
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.base.request import Changed, Nothing
from weavemesh.config.options import Options
from weavemesh.containers.pods.requests import EXPOSE, HIDE, ExposeRequest
from weavemesh.linux.host_kernel import HostKernel

pytestmark = [pytest.mark.root, pytest.mark.timeout(90)]

ULA = IPv6Network("fd57::/96")


def play(machine, scenario, *, masquerade=True):
    async def main():
        async with running(open_pool(Disk(), ipv6_range=ULA)) as pool:
            pods = pod_service(pool, kernel=HostKernel(), options=Options(no_masquerade=not masquerade))
            async with asyncio.timeout(60), asyncio.TaskGroup() as group:
                tasks = group.create_task(pods._guard.table.run()), group.create_task(pods.run())
                await scenario(pods)
                for task in tasks:
                    task.cancel()
            await pods.close()

    machine.call_async(main)


def table(machine):
    return machine.nft("list", "ruleset")


def test_the_table_follows_the_mesh_and_the_exposed_address(machine):
    async def scenario(pods):
        await until(lambda: "masquerade" in table(machine))
        assert "fd57::a20:0/120" in table(machine)
        exposed = await pods.answers()[EXPOSE](ExposeRequest())
        await until(lambda: f"snat ip to {exposed.addresses[0]}" in table(machine))
        assert await pods.answers()[HIDE](Nothing()) != Changed()
        await until(lambda: f"snat ip to {exposed.addresses[0]}" not in table(machine))
        machine.nft("flush", "ruleset")
        await until(lambda: "masquerade" in table(machine))
        assert not await pods.problems()

    play(machine, scenario)


def test_packets_of_a_bridge_with_the_hosts_mesh_address_are_accepted(machine):
    async def scenario(pods):
        await until(lambda: "inwards" in table(machine))
        for name, address in (("wm0", "10.32.0.1/32"), ("virbr0", "10.33.0.1/24"), ("cni0", "10.32.0.1/24")):
            machine.ip("link", "add", name, "type", "bridge")
            machine.ip("address", "add", address, "dev", name)
        await until(lambda: '"cni0"' in table(machine))
        assert "virbr0" not in table(machine)
        machine.ip("link", "del", "cni0")
        await until(lambda: "cni0" not in table(machine))
        assert not await pods.problems()

    play(machine, scenario)


def test_without_masquerading_packets_leave_the_mesh_with_their_addresses(machine):
    machine.nft("add", "table", "inet", "weavemesh-pods", "{ chain postrouting { }; }")

    async def scenario(pods):
        await until(lambda: "maxseg size set rt mtu" in table(machine))
        await pods.answers()[EXPOSE](ExposeRequest())
        assert "chain postrouting" not in table(machine) and "masquerade" not in table(machine)
        assert table(machine).count("nat hook") == 1 and "chain into_tunnel" in table(machine)

    play(machine, scenario, masquerade=False)
