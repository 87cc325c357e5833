"""Named counters in a real kernel neither fall nor jump, whatever happens to their table."""

import asyncio
import socket
from contextlib import asynccontextmanager

import pytest

from tests.toolkit.waiting import until
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import counters
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.counters import NamedCounters
from weavemesh.linux.nftables.table_guard import NftTableGuard

pytestmark = pytest.mark.root
KINDS = pytest.mark.parametrize("claim", [claims.TRAFFIC, claims.POLICY], ids=["taken over", "replaced"])


class Agent:
    def __init__(self, claim, guard):
        self.claim, self.guard = claim, guard

    async def count(self, *namespaces):
        """Let each of these count the test's datagrams. Without any, there is no table."""
        names = [f"sent/{namespace}/east" for namespace in namespaces]
        chain = nft.Chain("output", tuple((nft.match("udp dport", 9), nft.count(name)) for name in names), "output")
        table = nft.Table(self.claim.name, (chain,), counters=dict.fromkeys(names, nft.Count()))
        self.guard.declare(table if names else None)
        assert await self.guard.wait_attempted()

    async def packets(self):
        return {labels.namespace: count.packets for labels, count in await self.guard.counted_by_labels()}


@asynccontextmanager
async def running(claim):
    named = NamedCounters(claim, kernel=HostKernel())
    await named.adopt()
    guard = NftTableGuard(claim, kernel=HostKernel(), counters=named)
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        task = group.create_task(guard.run())
        yield Agent(claim, guard)
        task.cancel()


def send():
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        sender.sendto(b"", ("127.0.0.1", 9))


@KINDS
def test_counters_outlast_their_rules_their_agent_and_their_table(machine, claim):
    async def main():
        async with running(claim) as agent:
            await agent.count("shop", "job")
            send()
            await agent.count("shop")
        send()
        async with running(claim) as agent:
            assert await agent.packets() == {"shop": 2, "job": 1}
            send()
            await agent.count("shop")
            send()
            await agent.count()
            assert await agent.packets() == {"shop": 4, "job": 1}
            await agent.count("job")
            send()
            assert await agent.packets() == {"shop": 4, "job": 2}

    machine.call_async(main)


@KINDS
def test_counters_continue_after_a_flush_and_ignore_a_saved_ruleset(machine, claim):
    async def main():
        async with running(claim) as agent:
            await agent.count("shop")
            send()
            assert await agent.packets() == {"shop": 1}
            repairs = []
            agent.guard.replaced.watch(lambda: repairs.append(True))
            for expected, saved in ((2, ""), (3, machine.nft("list ruleset").replace("packets 1 ", "packets 1000 "))):
                repairs.clear()
                machine.nft(f"flush ruleset\n{saved}")
                await until(lambda: repairs)
                send()
                assert await agent.packets() == {"shop": expected}

    machine.call_async(main)


def test_an_unused_counter_is_deleted_without_another_change(machine, monkeypatch):
    monkeypatch.setattr(counters, "UNUSED_S", 0.1)

    async def main():
        async with running(claims.TRAFFIC) as agent:
            await agent.count("shop", "job")
            await agent.count("shop")
            await agent.guard.attempted.wait_until(lambda: "job" not in machine.nft("list counters"))
            assert await agent.packets() == {"shop": 0}

    machine.call_async(main)
