"""When the agent reads the rules of other programs."""

import asyncio
from ipaddress import ip_network

import pytest

from tests.toolkit.waiting import until
from weavemesh.linux.firewalls import iptables, other_firewalls
from weavemesh.linux.host_kernel import HostKernel

pytestmark = [pytest.mark.root, pytest.mark.timeout(90)]


def test_rules_without_a_problem_are_read_only_after_a_change(machine, monkeypatch):
    checks = []

    def check(traffic, _chains):
        checks.append(traffic)
        return []

    monkeypatch.setattr("weavemesh.linux.firewalls.checks._check", check)
    monkeypatch.setattr(other_firewalls, "INTERVAL_S", 0.001)
    monkeypatch.setattr(other_firewalls, "PAUSE_S", 0)
    monkeypatch.setattr(iptables, "legacy_versions", list)

    async def main():
        filters = other_firewalls.OtherFilters("wm0", kernel=HostKernel())
        filters.declare((ip_network("10.32.0.0/12"),), host=None, has_dns=True)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(filters.run())
            await until(lambda: checks)
            for _ in range(50):
                await asyncio.sleep(other_firewalls.INTERVAL_S)
            assert len(checks) == 1
            machine.nft("add table inet other")
            await until(lambda: len(checks) > 1)
            running.cancel()

    machine.call_async(main)
