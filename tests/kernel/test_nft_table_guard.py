"""The guard restores its table after changes by other programs, and applies new declarations."""

import asyncio
from logging import INFO

import pytest

from tests.toolkit.waiting import until
from weavemesh.base.logs import Event
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import ruleset as nftables
from weavemesh.linux.nftables.elements import element, group_of
from weavemesh.linux.nftables.rules import ACCEPT, DROP, INET_SERVICE, IPV4_ADDR, MARK, Chain, Map, Set, Table, jump
from weavemesh.linux.nftables.table_guard import NftTableGuard

pytestmark = [pytest.mark.root, pytest.mark.timeout(90)]

NAME = "weavemesh-test"
CHAIN = Chain("one", ((ACCEPT,), (DROP,)), "forward")
ONE = Table(NAME, (CHAIN,), (Map("ports", (MARK,), INET_SERVICE, {(7,): 80}),))
OTHER = Table(NAME, (Chain("other", ()),))


def with_guard(machine, play, *, mark_mask=0):
    async def main():
        guard = NftTableGuard(claims.OwnTable(NAME, "", takes_over=False, mark_mask=mark_mask), kernel=HostKernel())
        async with asyncio.TaskGroup() as group, asyncio.timeout(60):
            running = group.create_task(guard.run())
            await play(guard)
            running.cancel()

    machine.call_async(main)


@pytest.mark.parametrize(
    "damage",
    [
        "flush ruleset",
        f"delete table inet {NAME}",
        f"delete rule inet {NAME} one handle HANDLE",
        f"flush map inet {NAME} ports",
        f"add chain inet {NAME} intruder",
        f"add chain inet {NAME} one {{ policy drop; }}",
    ],
)
def test_the_table_is_restored_after_any_damage(machine, damage):
    async def play(guard):
        guard.declare(ONE)
        await guard.wait_applied()
        before = machine.nft("list ruleset")
        handle = machine.nft("-a", "list ruleset").partition("drop # handle ")[2].split()[0]
        machine.nft(damage.replace("HANDLE", handle))
        await until(lambda: machine.nft("list ruleset") == before)

    with_guard(machine, play)


def test_a_damaged_table_with_connection_marks_is_replaced_by_one_beside_it(machine):
    async def play(guard):
        guard.declare(ONE)
        await guard.wait_applied()
        before = machine.nft("list ruleset")
        assert f"{NAME}-a" in before
        machine.nft(f"flush chain inet {NAME}-a one")
        await until(lambda: machine.nft("list ruleset") == before.replace(f"{NAME}-a", f"{NAME}-b"))
        guard.declare(None)
        await guard.wait_applied()
        assert machine.nft("list ruleset") == ""

    with_guard(machine, play, mark_mask=0xFF000000)


def test_new_tables_are_applied_and_our_own_changes_are_ignored(machine, caplog):
    async def play(guard):
        for table in (ONE, OTHER, OTHER, ONE):
            guard.declare(table)
            await guard.wait_applied()
            assert (f"chain {table.chains[0].name}" in machine.nft("list ruleset")) and guard.problems == ()
        machine.nft("add table inet others")

    with caplog.at_level(INFO):
        with_guard(machine, play)
    assert caplog.messages.count(Event.KERNEL_CHANGED) == 3
    assert Event.KERNEL_FAILED not in caplog.messages


def test_a_large_change_of_our_own_is_not_taken_for_damage(machine):
    """Otherwise the guard would replace a large table again and again."""
    groups = {"all": group_of(element(0, address) for address in range(200_000))}
    large = Table(NAME, sets=(Set("large", (IPV4_ADDR,), 0),), groups=groups)

    async def main():
        changes = []
        with nftables.watch(NAME, lambda: changes.append(None)):
            nftables._apply(large, None)  # nothing reads the kernel's messages meanwhile
            await nftables.remove(NAME)
            assert not changes
            machine.nft(f"add table inet {NAME}")
            await until(lambda: changes)

    machine.call_async(main)


def test_a_table_declared_while_another_is_applied_comes_next(machine):
    async def play(guard):
        guard.declare(ONE)
        await asyncio.sleep(0)  # it is being applied
        guard.declare(OTHER)
        await guard.wait_applied()
        assert "chain other" in machine.nft("list ruleset")

    with_guard(machine, play)


def test_a_failure_is_reported_until_a_table_is_applied(machine):
    async def play(guard):
        guard.declare(Table(NAME, (Chain("one", ((jump("nowhere"),),)),)))
        await until(lambda: bool(guard.problems))
        assert [(problem.code, problem.subject) for problem in guard.problems] == [("nftables-failed", NAME)]
        guard.declare(ONE)
        await guard.wait_applied()
        assert guard.problems == ()

    with_guard(machine, play)
