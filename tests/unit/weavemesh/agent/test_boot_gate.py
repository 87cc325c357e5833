"""What systemd hears while the agent starts."""

import asyncio

import pytest

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.agent import boot_gate
from weavemesh.agent.agent import run_services
from weavemesh.agent.boot_gate import BootGate
from weavemesh.base.service import Service
from weavemesh.linux.nftables.table_guard import NftTableGuard

EXTENSION = "EXTEND_TIMEOUT_USEC=300000000"


async def let_others_run():
    for _ in range(100):
        await asyncio.sleep(0)


async def test_each_step_extends_the_timeout_and_only_the_last_one_lets_the_boot_continue(monkeypatch):
    monkeypatch.setattr(boot_gate, "BOOT_DELAY_S_MAX", 0)
    monkeypatch.setattr(boot_gate, "EXTENSION_INTERVAL_S", 0)
    heard, steps, stopped = [], asyncio.Semaphore(0), asyncio.Event()

    class Slow(Service):
        ready = steps.acquire

    gate = BootGate(heard.append)
    async with asyncio.TaskGroup() as group:
        group.create_task(run_services([Slow(), Slow()], until=stopped, may_refuse=bool, gate=gate))
        for expected in ([EXTENSION], [EXTENSION] * 2, [EXTENSION, EXTENSION, "READY=1"]):
            await let_others_run()
            assert heard == expected
            steps.release()
        stopped.set()


async def test_a_protected_host_still_gets_time_for_its_address(monkeypatch):
    monkeypatch.setattr(boot_gate, "BOOT_DELAY_S_MAX", 10_000)
    heard = []
    BootGate(heard.append).note_protected()
    await let_others_run()
    assert not heard


@pytest.mark.parametrize("is_refused", [False, True])
@pytest.mark.parametrize(("service", "table"), [("PodService", "pods"), ("Enforcer", "policy")])
async def test_the_start_waits_for_a_slow_filter_without_a_deadline(tmp_path, service, table, is_refused):
    async with running_agent(tmp_path) as agent, asyncio.TaskGroup() as group:
        pods, enforcer = agent.services["PodService"], agent.services["Enforcer"]
        await agent.add_pod(app="db")
        agent.services["PolicySources"].apply([{"policies": {"db": {"for": "app=db", "in": "none"}}}])
        await enforcer.wait_applied()
        asked, answered, apply = asyncio.Event(), asyncio.Event(), NftTableGuard._apply

        async def slowly(guard, wanted):
            asked.set()
            await answered.wait()
            return await apply(guard, wanted)

        agent.patch.setattr(NftTableGuard, "_apply", slowly)
        agent.patch.setattr("weavemesh.containers.pods.service.PROTECT_DEADLINE_S", 0)
        agent.patch.setattr("weavemesh.policy.enforce.enforcer.APPLY_S", 0)
        agent.kernel.rejected |= {table} if is_refused else set()
        # This is the state after a start: the table is declared, but the kernel does not have it.
        guard = {"pods": pods._table, "policy": enforcer._guard}[table]
        guard._is_applied.clear()
        guard._restore()
        await asked.wait()

        ready = group.create_task(agent.services[service].ready())
        await pods._declare()
        await let_others_run()
        assert not ready.done()
        answered.set()
        await until(ready.done)
