"""The multicast device is up only while the kernel has the rules that filter what arrives through it."""

import asyncio
import errno
from contextlib import asynccontextmanager
from ipaddress import IPv4Address
from unittest.mock import Mock

import pytest

from tests.unit.weavemesh.fake_kernel import FakeKernel
from weavemesh.containers.multicast import forwarder, plan
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.forwarder import Forwarder
from weavemesh.linux import claims
from weavemesh.linux.nftables.rules import Table
from weavemesh.linux.nftables.table_guard import NftTableGuard

OWN = HostMembers("own", IPv4Address("10.32.0.1"), blocks=(), members=("pod",), mtu=1420)


class Host:
    """It has a pod in a group. `steps` notes each change of the device and of a table."""

    def __init__(self, patch):
        self.steps = []
        self.rejected = None
        self.members = {"own": OWN}
        self.enforcer = Mock()
        device = Mock(
            is_present=lambda: False,
            make=lambda *_: 7,
            start=lambda: self.steps.append("device up"),
            remove=lambda: self.steps.append("device removed"),
        )
        tables = Table(claims.ADMISSION.name), Table(claims.COPIES.name, family="netdev")
        patch.setattr(forwarder, "device", device)
        patch.setattr(plan.Planner, "tables", lambda *_: tables)
        patch.setattr(NftTableGuard, "_apply", lambda guard, table: self._apply(guard._name, table))
        patch.setattr(NftTableGuard, "_keep_absent", lambda _: asyncio.sleep(0))

    async def _apply(self, name, table):
        await asyncio.sleep(0)
        if name == self.rejected:
            raise OSError(errno.EINVAL, "rejected")
        self.steps.append("table written" if table else "table removed")
        return table

    @asynccontextmanager
    async def running(self):
        host = Mock(kernel=FakeKernel())
        host.identity.name = "own"
        self.forwarder = Forwarder(
            host,
            members=Mock(hosts=lambda: self.members),
            pods=Mock(by_index={1: "pod"}),
            enforcer=self.enforcer,
            other_filters=Mock(),
        )
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            task = group.create_task(self.forwarder.run())
            yield
            task.cancel()

    async def update(self):
        """Return the steps of one update."""
        self.steps.clear()
        self.forwarder.start()
        await self.forwarder._reconciler.wait_attempted()
        return self.steps


@pytest.fixture
def host(monkeypatch):
    return Host(monkeypatch)


async def test_the_rules_are_written_before_the_device_is_up_and_removed_after_it(host):
    async with host.running():
        assert await host.update() == ["table written", "table written", "device up"]
        host.members = {"own": HostMembers("own", OWN.address, blocks=())}
        assert await host.update() == ["device removed", "table removed", "table removed"]


@pytest.mark.parametrize("rejected", [claims.ADMISSION.name, claims.COPIES.name])
async def test_the_device_stays_down_if_the_kernel_rejects_a_table(host, rejected):
    host.rejected = rejected
    async with host.running():
        assert "device up" not in await host.update()
        assert list(host.forwarder.problems())


async def test_the_rules_of_the_previous_agent_stay_until_the_policies_are_known(host):
    host.enforcer.compiled = None
    async with host.running():
        assert await host.update() == []
