"""Tests for waiting until the agent is ready."""

import asyncio

from weavemesh.api.readiness import STEPS_MAX, ReadinessLog
from weavemesh.api.requests import Readiness
from weavemesh.base.problem import Problem


async def test_all_steps_are_returned_at_once():
    log = ReadinessLog()
    log.step("one")
    log.step("one")
    log.step("two")
    assert await log.wait(known=0, wait_s=10.0) == Readiness(ready=False, steps=("one", "two"), known=2)


async def test_client_that_knows_all_steps_waits_for_the_next():
    log = ReadinessLog()
    log.step("one")
    async with asyncio.TaskGroup() as group:
        first = group.create_task(log.wait(known=1, wait_s=10.0))
        second = group.create_task(log.wait(known=1, wait_s=10.0))
        await asyncio.sleep(0)
        log.finish("ready")
    news = Readiness(ready=True, steps=("ready",), known=2)
    assert (first.result(), second.result()) == (news, news)


async def test_waiting_ends_after_the_given_time():
    assert await ReadinessLog().wait(known=0, wait_s=0.0) == Readiness(ready=False, steps=(), known=0)


async def test_ready_agent_answers_at_once():
    log = ReadinessLog()
    log.step("ready")
    log.finish("ready")
    assert await log.wait(known=1, wait_s=10.0) == Readiness(ready=True, steps=(), known=1)


async def test_old_steps_are_dropped():
    log = ReadinessLog()
    for number in range(3 * STEPS_MAX):
        log.step(f"try {number}")
    readiness = await log.wait(known=0, wait_s=0.0)
    assert len(readiness.steps) == STEPS_MAX
    assert readiness.steps[-1] == f"try {3 * STEPS_MAX - 1}"
    assert readiness.known == 3 * STEPS_MAX


async def test_refusal_ends_waiting_at_once():
    log = ReadinessLog()
    log.finish("ready")
    async with asyncio.TaskGroup() as group:
        waiting = group.create_task(log.wait(known=1, wait_s=10.0))
        log.refuse(Problem(code="unknown", sentence="this host was removed", remedy="begin anew"))
    told, again = waiting.result(), await log.wait(known=2, wait_s=10.0)
    assert (
        told.refusal == again.refusal == Problem(code="unknown", sentence="this host was removed", remedy="begin anew")
    )
    assert told.steps[-1] == "this host was removed; begin anew"


async def test_client_from_before_a_restart_is_answered():
    log = ReadinessLog()
    log.finish("ready")
    assert await log.wait(known=99, wait_s=10.0) == Readiness(ready=True, steps=(), known=1)
