"""Tests that a reconciler coalesces changes into one pass, retries failures, and lets callers wait for a pass."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from tests.toolkit.waiting import let_tasks_run
from weavemesh.base import reconciler as reconciler_module
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler

BUSY = Problem(code="busy", subject="device", sentence="the device is busy", remedy="wait")
NEVER_S = 10_000.0


class Passes:
    """A fake `reconcile` function that produces the given outcomes in order, and succeeds afterwards."""

    def __init__(self, *outcomes):
        self.outcomes, self.count = list(outcomes), 0
        self.has_begun, self.may_end = asyncio.Event(), asyncio.Event()
        self.may_end.set()

    async def __call__(self):
        self.count += 1
        self.has_begun.set()
        await self.may_end.wait()
        outcome = self.outcomes.pop(0) if self.outcomes else ()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome


@asynccontextmanager
async def running(passes, **options):
    reconciler = Reconciler(passes, **options)
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        task = group.create_task(reconciler.run())
        yield reconciler
        task.cancel()


async def test_a_burst_of_changes_gets_one_pass_and_no_change_gets_none():
    async with running(passes := Passes()) as reconciler:
        await let_tasks_run()
        await reconciler.wait_applied()
        assert passes.count == 0
        for _ in range(5):
            reconciler.wake()
        await reconciler.wait_applied()
        await let_tasks_run()
        assert passes.count == 1


async def test_a_failure_is_a_problem_until_a_retry_succeeds():
    async with running(passes := Passes((BUSY,), (BUSY,))) as reconciler:
        reconciler.wake()
        assert await reconciler.wait_attempted() == reconciler.problems == (BUSY,)
        await reconciler.wait_applied()
        assert (passes.count, reconciler.problems) == (3, ())


async def test_a_change_does_not_wait_for_the_back_off(monkeypatch):
    monkeypatch.setattr(reconciler_module, "RETRY_S", NEVER_S)
    monkeypatch.setattr(reconciler_module, "RETRY_S_MAX", NEVER_S)
    async with running(passes := Passes((BUSY,))) as reconciler:
        reconciler.wake()
        await reconciler.wait_attempted()
        await let_tasks_run()
        assert passes.count == 1
        reconciler.wake()
        assert await reconciler.wait_attempted() == ()


async def test_a_pass_that_began_before_a_change_does_not_count_for_it():
    async with running(passes := Passes()) as reconciler:
        passes.may_end.clear()
        reconciler.wake()
        await passes.has_begun.wait()
        reconciler.wake()
        passes.may_end.set()
        await reconciler.wait_applied()
        assert passes.count == 2


async def test_the_interval_holds_unless_somebody_waits():
    async with running(passes := Passes(), interval_s=NEVER_S) as reconciler:
        reconciler.wake()
        await reconciler.wait_applied()
        reconciler.wake()
        await let_tasks_run()
        assert passes.count == 1
        await reconciler.wait_applied()
        assert passes.count == 2


@pytest.mark.simulated_time
@pytest.mark.parametrize(("pause_s_max", "pause_s"), [(None, 6), (0.25, 0.25)])
async def test_the_pause_after_a_slow_pass_can_be_limited(pause_s_max, pause_s):
    starts = []

    async def reconcile():
        starts.append(asyncio.get_running_loop().time())
        reconciler.wake()
        await asyncio.sleep(2)

    async with running(reconcile, interval_s=0.02, pause_s_max=pause_s_max) as reconciler:
        reconciler.wake()
        await reconciler.passes.wait_until(lambda: len(starts) == 2)
    assert starts[1] - starts[0] == pytest.approx(2 + pause_s)


async def test_a_resync_needs_no_change():
    async with running(passes := Passes(), resync_s=0.01) as reconciler:
        await reconciler.passes.wait_until(lambda: passes.count >= 2)


async def test_the_next_run_repeats_a_pass_that_raised_an_exception():
    reconciler = Reconciler(passes := Passes(RuntimeError("a bug")))
    reconciler.wake()
    with pytest.raises(RuntimeError):
        await reconciler.run()
    assert [problem.code for problem in await reconciler.wait_attempted()] == ["internal-error"]
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        task = group.create_task(reconciler.run())
        await reconciler.wait_applied()
        task.cancel()
    assert passes.count == 2
