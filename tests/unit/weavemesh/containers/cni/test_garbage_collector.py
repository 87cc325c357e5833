import asyncio
from unittest.mock import AsyncMock

import pytest

from tests.unit.weavemesh.containers.cni.fakes import FIRST, FakeAddresses, FakeDelegated, FakeHost, call, netns
from weavemesh.containers.pods.model import WiringFailed, host_ifname

IDENT = "net/c1/eth0"


def add(host):
    with netns() as fd:
        asyncio.run(host.plugin().perform(call("ADD", netns_fd=fd)))


def collect(host):
    asyncio.run(host.plugin().garbage_collector.collect())


def test_attachments_in_use_stay():
    host = FakeHost()
    host.addresses.held |= {"weavemesh:host": FIRST, "ipam:net/c2/eth0": FIRST, "by-hand": FIRST}
    add(host)
    collect(host)
    assert set(host.addresses.held) == {IDENT, "weavemesh:host", "ipam:net/c2/eth0", "by-hand"}
    assert set(host.wiring.wired) == {IDENT}


def test_address_without_interface_is_released_also_after_a_failure():
    host = FakeHost()
    host.addresses.held[IDENT] = FIRST
    host.wiring.failure = WiringFailed("device busy")
    collect(host)
    assert host.addresses.held
    host.wiring.failure = None
    collect(host)
    assert host.is_empty()


def test_incomplete_interface_is_removed():
    host = FakeHost()
    host.wiring.unfinished.add(host_ifname(IDENT))
    collect(host)
    assert not host.wiring.unfinished


def test_complete_interface_without_address_stays():
    host = FakeHost()
    add(host)
    host.addresses.held.clear()
    collect(host)
    assert set(host.wiring.wired) == {IDENT}


async def test_running_add_is_not_disturbed():
    gate = asyncio.Event()
    host = FakeHost(addresses=FakeAddresses(gate=gate))
    plugin = host.plugin()
    with netns() as fd:
        async with asyncio.TaskGroup() as group:
            host.addresses.held[IDENT] = FIRST  # as if the ADD had allocated it and were making the interface
            adding = group.create_task(plugin.perform(call("ADD", netns_fd=fd)))
            await host.addresses.reached.wait()
            group.create_task(plugin.garbage_collector.collect())
            await asyncio.sleep(0)
            gate.set()
    assert adding.result().status == 0
    assert set(host.wiring.wired) == set(host.addresses.held) == {IDENT}


def test_a_stopped_docker_container_keeps_its_address(monkeypatch):
    host = FakeHost()
    attached = f"attached/{'0' * 64}/ethwm"
    host.addresses.held |= {attached: FIRST, IDENT: FIRST}
    monkeypatch.setattr(host.addresses, "is_reserved", lambda ident: ident == IDENT)
    collect(host)
    assert set(host.addresses.held) == {attached, IDENT}


@pytest.mark.parametrize("has_ended", [True, False])
def test_the_pod_of_another_plugin_loses_its_address_only_if_it_has_ended(monkeypatch, has_ended):
    host = FakeHost()
    host.addresses.held[f"ipam:{IDENT}"] = FIRST
    monkeypatch.setattr(FakeDelegated, "without_veth", lambda _: [f"ipam:{IDENT}"])
    monkeypatch.setattr(FakeDelegated, "has_ended", AsyncMock(return_value=has_ended), raising=False)
    collect(host)
    assert host.is_empty() == has_ended
