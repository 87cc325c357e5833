"""The gate has entries only for pods whose packets the kernel's table marks, unless that table was refused."""

import asyncio
from contextlib import asynccontextmanager

import pytest

import weavemesh
from tests.toolkit import simloop
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.directory_host import Host
from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_policy import PolicyParts
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.containers.pods.model import host_ifname
from weavemesh.linux.netlink import xfrm
from weavemesh.mesh.directory.model import container_entry
from weavemesh.policy import requests

POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "db"},
    "spec": {"podSelector": {"matchLabels": {"app": "db"}}, "policyTypes": ["Ingress"]},
}


class CheckedKernel(FakeKernel):
    """Notes each moment at which an address has an entry, but no table marks its packets."""

    def __init__(self):
        super().__init__()
        self.addresses_in_use, self.closed = [], set()

    def _check(self):
        sets = [nft_set for table in self.tables.values() for nft_set in table.maps if nft_set.name == "gated"]
        for address in self.addresses_in_use:
            if xfrm.to_address(address) in self.blocks and not any((address.packed,) in it.elements for it in sets):
                self.closed.add(address)

    async def apply_table(self, table, _before=None):
        await super().apply_table(table)
        self._check()

    create_table = apply_table

    async def remove_tables(self, *names, family="inet"):
        await super().remove_tables(*names, family=family)
        self._check()

    def change_xfrm_blocks(self, *, add, remove):
        super().change_xfrm_blocks(add=add, remove=remove)
        self._check()


@pytest.fixture
def play(tmp_path):
    host, kernel = Host(tmp_path), CheckedKernel()

    @asynccontextmanager
    async def running(directory, pool, **options):
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            parts = PolicyParts(host, directory, pool, kernel=kernel, **options)
            await parts.enforcer.open()
            task = group.create_task(supervision.supervise(parts.sources.run, parts.enforcer.run))
            yield parts
            task.cancel()

    def run(scenario, **options):
        async def main(directory, pool):
            for name in ("db", "web"):
                address = await pool.allocate(name, deadline_s=DEADLINE_S)
                directory.put(name, container_entry(address, name, {"app": name}))
                kernel.addresses_in_use.append(address)
            async with running(directory, pool, **options) as parts:
                await scenario(parts, kernel, *kernel.addresses_in_use)

        simloop.run(None, host.run(main))

    return run


async def apply(parts):
    await parts.service.apply(requests.ApplyRequest(documents=(POLICY,)))


def test_entries_come_after_the_rules_and_go_before_them(play):
    async def scenario(parts, kernel, db, web):
        await apply(parts)
        assert xfrm.to_address(db) in kernel.blocks and xfrm.to_address(web) not in kernel.blocks
        index = kernel.add_link(host_ifname("db"), "veth")
        await parts.gate.add_veth("db")
        assert xfrm.to_interface(index, version=4) in kernel.blocks
        await parts.service.delete(requests.DeleteRequest(names=("db",)))
        assert not kernel.blocks and not kernel.closed

    play(scenario)


def test_a_running_pod_is_closed_if_the_kernel_refuses_its_rules(play):
    async def scenario(parts, kernel, db, _):
        kernel.rejected.add("policy")
        with pytest.raises(UserError):
            await apply(parts)
        assert kernel.closed == {db}

    play(scenario)


def test_observing_closes_nothing(play):
    async def scenario(parts, kernel, *_):
        await apply(parts)
        assert kernel.tables and not kernel.blocks

    play(scenario, policy="observe")


@pytest.mark.parametrize(("installed", "stays"), [("0.7.0", False), ("0.8.0.dev1+gabc", True), ("0.9.0", True)])
def test_a_stopping_agent_lifts_the_gate_only_for_a_downgrade(play, monkeypatch, installed, stays):
    async def scenario(parts, kernel, *_):
        await apply(parts)
        monkeypatch.setattr(weavemesh, "installed_version", lambda: installed)
        await parts.enforcer.close()
        assert bool(kernel.blocks) == stays

    play(scenario)
