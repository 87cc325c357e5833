"""The connections of a container are spared while it runs, and for a few seconds after its removal."""

import asyncio
from ipaddress import IPv4Address
from types import SimpleNamespace

import pytest

from weavemesh.base.notifier import Notifier
from weavemesh.containers.pods.spared_addresses import GRACE_S, SparedAddresses

WEB, DB = IPv4Address("10.32.0.2"), IPv4Address("10.32.0.3")


@pytest.mark.simulated_time
async def test_a_removed_container_is_spared_until_its_grace_period_ends_or_it_returns():
    pods, seen = {}, []
    directory = SimpleNamespace(pods=lambda: pods, own_changed=Notifier("a change"))
    spared = SparedAddresses(directory, on_change=lambda: seen.append((set(spared.running), set(spared.removed))))
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(spared.run())
        for running in ((WEB, DB), (WEB, DB), (), (WEB,)):
            pods = {address: SimpleNamespace(address=address) for address in running}
            directory.own_changed.notify()
            await asyncio.sleep(1)
        assert seen == [({WEB, DB}, set()), (set(), {WEB, DB}), ({WEB}, {DB})]
        await asyncio.sleep(GRACE_S)
        assert seen[3:] == [({WEB}, set())]
        task.cancel()
