"""Tests that a long loop lets other tasks run."""

import asyncio
from types import SimpleNamespace

from weavemesh.base import pacing
from weavemesh.base.pacing import paced


async def test_other_tasks_run_after_each_slice(monkeypatch):
    clock, events = SimpleNamespace(now=0), []
    monkeypatch.setattr(pacing, "time", SimpleNamespace(perf_counter=lambda: clock.now))
    monkeypatch.setattr(pacing, "SLICE_S", 3)
    async for cost in paced([1, 1, 1, 5, 2]):
        asyncio.get_running_loop().call_soon(events.append, "other")
        clock.now += cost
        events.append(cost)
    assert events == [1, 1, 1, "other", "other", "other", 5, "other", 2]
