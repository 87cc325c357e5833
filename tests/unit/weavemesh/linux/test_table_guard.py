"""A table is replaced without a moment in which the kernel has no rules, and no connection outlasts the old ones."""

import asyncio
from contextlib import asynccontextmanager, contextmanager

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.fake_kernel import FakeKernel
from weavemesh.linux import claims
from weavemesh.linux.nftables import table_guard
from weavemesh.linux.nftables.rules import Chain, Table
from weavemesh.linux.nftables.table_guard import NftTableGuard

NAME = "weavemesh-policy"
FIRST = Table(NAME, (Chain("first", ()),))
SECOND = Table(NAME, (Chain("second", ()),))


class Kernel(FakeKernel):
    def __init__(self):
        super().__init__()
        self.steps = []

    async def apply_table(self, table, before=None):
        await super().apply_table(table, before)
        self.steps.append(f"{'update' if before else 'write'} {table.name}")

    create_table = apply_table

    async def take_over_table(self, table):
        self.steps.append(f"take over {table.name}")

    async def remove_tables(self, *names, family="inet"):
        await super().remove_tables(*names, family=family)
        self.steps += [f"remove {name}" for name in names]

    def clear_marks(self, _mask, _flag):
        self.steps.append("clear marks")

    @contextmanager
    def watch_tables(self, _name, changed):
        self.report_change = changed
        yield

    async def steps_for(self, guard, table):
        self.steps.clear()
        guard.declare(table)
        assert await guard.wait_attempted()
        return self.steps


@pytest.fixture
def kernel(monkeypatch):
    monkeypatch.setattr(table_guard, "PAUSE_S", 0)
    return Kernel()


@asynccontextmanager
async def running(kernel, *, takes_over=False, **settings):
    guard = NftTableGuard(claims.OwnTable(NAME, "", takes_over=takes_over, **settings), kernel=kernel)
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        task = group.create_task(guard.run())
        yield guard
        task.cancel()


async def test_new_rules_are_complete_before_the_old_ones_go_and_then_judge_open_connections(kernel):
    def without_old_marks(*steps):
        return ["clear marks", *steps, "clear marks"]

    kernel.tables[f"{NAME}-a"] = FIRST
    async with running(kernel, mark_mask=0xF0) as guard:
        assert await kernel.steps_for(guard, FIRST) == without_old_marks(f"write {NAME}-b", f"remove {NAME}-a")
        assert await kernel.steps_for(guard, SECOND) == [f"update {NAME}-b"]
        for marks_epoch in (1, 2):
            stricter = replace(SECOND, marks_epoch=marks_epoch)
            assert await kernel.steps_for(guard, stricter) == without_old_marks(f"update {NAME}-b")
        renumbered = replace(SECOND, epoch=1)
        assert await kernel.steps_for(guard, renumbered) == without_old_marks(f"write {NAME}-a", f"remove {NAME}-b")
        assert await kernel.steps_for(guard, None) == [f"remove {NAME}-a", "clear marks"]


async def test_the_table_of_an_earlier_agent_is_changed_in_place(kernel):
    kernel.tables[NAME] = FIRST
    async with running(kernel, takes_over=True) as guard:
        assert await kernel.steps_for(guard, FIRST) == [f"take over {NAME}"]


async def test_a_flushed_table_is_written_again_as_a_whole(kernel):
    async with running(kernel) as guard:
        await kernel.steps_for(guard, FIRST)
        kernel.steps.clear()
        kernel.tables.clear()
        kernel.report_change()
        await guard._reconciler.wait_attempted()
        assert kernel.steps == [f"write {NAME}"]


async def test_a_table_that_could_not_be_restored_no_longer_counts_as_applied(kernel):
    async with running(kernel) as guard:
        await kernel.steps_for(guard, FIRST)
        kernel.rejected.add("policy")
        kernel.report_change()
        assert await guard._reconciler.wait_attempted()
        assert not await guard.wait_attempted()


async def test_a_table_does_not_count_as_applied_because_its_predecessor_was(kernel):
    counts_as_applied = []

    async def apply(_table, _before=None):
        counts_as_applied.append(guard.applied_sets() is not None)
        guard.declare(SECOND)

    kernel.apply_table = kernel.create_table = apply
    async with running(kernel) as guard:
        await kernel.steps_for(guard, FIRST)
        assert counts_as_applied == [False, False]
