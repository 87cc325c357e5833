"""Tests that an unexpected exception is logged and counted, and aborts only the work that raised it."""

import asyncio

import pytest

from tests.toolkit.waiting import until
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import LineFormatter
from weavemesh.base.supervision import contained, supervise


async def test_failed_loop_starts_again_and_the_others_continue(internal_errors):
    starts = []
    done = asyncio.Event()

    async def failing():
        starts.append("failing")
        if internal_errors.count < 2:
            raise ExceptionGroup("of a TaskGroup", [KeyError()])
        done.set()

    async def steady():
        starts.append("steady")
        await done.wait()

    await supervise(failing, steady)
    assert starts == ["failing", "steady", "failing", "failing"]
    assert [problem.code for problem in internal_errors.problems()] == ["internal-error"]


async def test_user_error_is_a_problem_until_the_loop_runs_again(monkeypatch):
    monkeypatch.setattr(supervision, "RECOVERED_S", 0.01)
    error, seen = UserError("the port is taken", remedy="free it"), []

    async def listen():
        seen.append(supervision.errors.problems())
        if len(seen) < 3:
            raise error
        await until(lambda: not supervision.errors.problems())

    await supervise(listen)
    assert seen == [(), (error.problem,), (error.problem,)]


async def test_only_a_user_error_ends_a_start(internal_errors):
    async def failing():
        raise UserError("wrong secret", remedy="copy it") if internal_errors.count else KeyError

    with pytest.raises(ExceptionGroup) as raised:
        await supervise(failing, asyncio.Event().wait, may_refuse=lambda: True)
    assert raised.group_contains(UserError)
    assert internal_errors.count == 1


async def test_error_during_a_stop_does_not_start_the_loop_again(internal_errors):
    runs = asyncio.Event()

    async def fails_at_its_end():
        runs.set()
        try:
            await asyncio.Event().wait()
        finally:
            raise KeyError

    async with asyncio.TaskGroup() as group:
        task = group.create_task(supervise(fails_at_its_end))
        await runs.wait()
        task.cancel()
    assert task.cancelled()
    assert internal_errors.count == 1


def test_repeated_error_is_counted_but_does_not_fill_the_log(internal_errors, caplog, monkeypatch):
    monkeypatch.setattr(supervision, "LOG_INTERVAL_S", 3600)
    for _ in range(100):
        with contained("a packet"):
            int("only for the log")
    (line,) = map(LineFormatter().format, caplog.records)
    assert 'event=internal-error part="a packet" error=ValueError traceback=' in line
    assert "only for the log" in line
    (problem,) = internal_errors.problems()
    assert "only for the log" not in problem.sentence
    monkeypatch.setattr(supervision, "SHOWN_S", 0)
    assert (internal_errors.problems(), internal_errors.count) == ((), 100)
