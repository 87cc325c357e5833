"""Copies of a pod's packets go only where the operator has said, and only for as long."""

from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from tests.toolkit.nft_evaluator import Packet, verdict
from tests.unit.weavemesh.directory_host import LIAR
from tests.unit.weavemesh.sample_agent import ADDRESSES, returning, running_agent
from weavemesh.base.errors import UserError
from weavemesh.containers.pods.model import host_ifname
from weavemesh.mesh.directory.model import Entry
from weavemesh.operations.mirror import devices, mirrors, saved
from weavemesh.operations.mirror.requests import START, STOP

POD = "net/pod/eth0"
COLLECTOR = "net/collector/eth0"
EXIT = devices.Exit("wmm0a200009", vxlan=7, entry=8, veth="wmm0a200009-out")


@asynccontextmanager
async def mirroring_agent(path):
    """Run an agent that has the containers `pod` and `collector`."""

    present = set()

    def start_devices(exits):
        for device in exits:
            present.add(device.name)
            outsider = Packet(device.name, "198.51.100.7", "-", "10.32.0.1")
            assert verdict(outsider, agent.tables.get("mirror")) == "drop"

    async with running_agent(path) as agent:
        stand_in = Mock(
            present=present.copy, make=lambda *_: EXIT, start=start_devices, remove=present.difference_update
        )
        agent.patch.setattr(mirrors, "devices", stand_in)
        agent.patch.setattr(mirrors, "socket", Mock(if_nameindex=lambda: [(1, host_ifname(POD))]))
        agent.patch.setattr("weavemesh.linux.nftables.ruleset.has_egress", returning(True))
        await agent.add_pod()
        addresses = agent.services["PodService"].addresses
        await addresses.allocate(COLLECTOR, ADDRESSES["exposed"], deadline_s=60)
        addresses.publish(COLLECTOR, "collector", {})
        agent.start(agent.services["MirrorService"])
        await settle(agent)
        yield agent


async def settle(agent):
    service = agent.services["MirrorService"]._mirrors
    await service._reconcile_now()
    await service._guard.wait_attempted()


async def start(agent, collector="10.32.0.9", **request):
    await agent.ask(START, ident=POD, collector=collector, **request)


async def copies(agent, protocol="tcp", **ports):
    await settle(agent)
    packet = Packet(host_ifname(POD), "10.32.0.2", "wm0", "10.32.0.200", protocol, **ports)
    verdict(packet, agent.tables.get("mirror"))
    return len(packet.copies)


async def test_only_the_chosen_packets_are_copied_and_each_change_is_stored_at_once(tmp_path):
    async with mirroring_agent(tmp_path) as agent:
        await start(agent, port=("tcp", 80))
        assert await copies(agent, port=80) == 1
        assert await copies(agent, port=40000, sport=80) == 1
        assert await copies(agent, port=80, sport=80) == 1
        assert await copies(agent, port=443) == 0
        assert await copies(agent, "udp", port=80) == 0
        assert [mirror.port for mirror in saved.read(agent.host.folder)] == [("tcp", 80)]
        await agent.ask(STOP, pod="pod")
        assert not saved.read(agent.host.folder)


async def test_a_full_disk_lets_a_mirror_end_but_not_begin(tmp_path):
    async with mirroring_agent(tmp_path) as agent:
        await start(agent)
        agent.fill_disk()
        await agent.ask(STOP, pod="pod")
        assert "mirror" not in agent.tables
        with pytest.raises(UserError):
            await start(agent)
        assert await copies(agent) == 0


async def test_a_mirror_that_could_not_be_started_does_not_start_later(tmp_path):
    async with mirroring_agent(tmp_path) as agent:
        agent.patch.setattr(mirrors.devices, "make", Mock(side_effect=OSError("no vxlan")))
        with pytest.raises(UserError):
            await start(agent)
        assert (await agent.services["MirrorService"].status())["mirrors"] == ()


async def test_a_collector_is_in_the_mesh_and_is_neither_the_pod_nor_its_host(tmp_path):
    async with mirroring_agent(tmp_path) as agent:
        for collector in ("198.51.100.7", "10.32.0.77", "10.32.0.2", "10.32.0.1"):
            with pytest.raises(UserError):
                await start(agent, collector)
        assert await copies(agent) == 0


async def test_no_other_host_gets_the_copies_by_taking_the_name_of_the_collector(tmp_path):
    async with mirroring_agent(tmp_path) as agent:
        await start(agent)
        directory = agent.host.directory
        namesake = Entry(ADDRESSES["far"][0], "collector", "container")
        agent.patch.setattr(directory, "hosts", lambda: (LIAR, directory.own_name))
        agent.patch.setattr(directory, "users", lambda peer: (namesake,) if peer == LIAR else ())
        assert await copies(agent) == 0


async def test_a_mirror_outlasts_a_restart_of_its_pod_but_does_not_wait_for_a_later_one(tmp_path):
    async with mirroring_agent(tmp_path) as agent:
        await start(agent)
        for gone_s, wanted in ((mirrors.GONE_S, 1), (0, 0)):
            agent.patch.setattr(mirrors, "GONE_S", gone_s)
            agent.host.directory.withdraw(POD)
            await settle(agent)
            await agent.add_pod()
            assert await copies(agent) == wanted
