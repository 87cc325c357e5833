"""Changes by other programs are followed at once while that is cheap, and always within a bounded time."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from weavemesh.base.cpu_budget import BURST_S, PAUSE_S_MAX, SHARE
from weavemesh.base.reconciler import Reconciler

pytestmark = pytest.mark.simulated_time


@asynccontextmanager
async def reconciling(patch, *, cost_s):
    """Yield a running reconciler whose passes take this CPU time, and the list of the times at which they began."""
    starts = []
    patch.setattr("weavemesh.base.reconciler.cpu_time_s", lambda: cost_s * len(starts))

    async def reconcile():
        starts.append(asyncio.get_running_loop().time())

    reconciler = Reconciler(reconcile)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(reconciler.run())
        yield SimpleNamespace(reconciler=reconciler, starts=starts)
        task.cancel()


async def change_each_second(reconciler, *, count):
    for _ in range(count):
        reconciler.wake_sparingly()
        await asyncio.sleep(1)


async def test_cheap_passes_follow_every_change(monkeypatch):
    async with reconciling(monkeypatch, cost_s=SHARE / 2) as work:
        await change_each_second(work.reconciler, count=1000)
        assert len(work.starts) == 1000


async def test_costly_passes_keep_to_their_share_of_a_core(monkeypatch):
    cost_s = 5 * SHARE
    async with reconciling(monkeypatch, cost_s=cost_s) as work:
        await change_each_second(work.reconciler, count=1000)
        assert len(work.starts) * cost_s == pytest.approx(BURST_S + 1000 * SHARE, abs=2 * cost_s)


async def test_the_last_change_is_followed_in_time_and_the_next_one_after_a_quiet_period_at_once(monkeypatch):
    now = asyncio.get_running_loop().time
    async with reconciling(monkeypatch, cost_s=BURST_S) as work:
        await change_each_second(work.reconciler, count=95)
        changed_at = now()
        work.reconciler.wake_sparingly()
        await asyncio.sleep(2 * PAUSE_S_MAX)
        assert changed_at < work.starts[-1] <= changed_at + PAUSE_S_MAX

        changed_at = now()
        await change_each_second(work.reconciler, count=1)
        assert work.starts[-1] == changed_at


async def test_a_caller_that_waits_for_a_pass_ends_the_pause(monkeypatch):
    now = asyncio.get_running_loop().time
    async with reconciling(monkeypatch, cost_s=2 * BURST_S) as work:
        await change_each_second(work.reconciler, count=2)
        assert len(work.starts) == 1
        asked_at = now()
        await work.reconciler.wait_attempted()
        await asyncio.sleep(2 * PAUSE_S_MAX)
        assert work.starts[1:] == [asked_at]
