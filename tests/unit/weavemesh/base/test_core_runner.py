"""Tests that `CoreRunner` performs a core's outputs, runs its timer, and survives exceptions."""

import asyncio
from dataclasses import dataclass, field

from tests.toolkit import simloop
from tests.toolkit.waiting import until
from weavemesh.base.core_runner import CoreRunner


@dataclass
class Echo:
    """A core that echoes each word twice: immediately, and again at its deadline."""

    due: float | None = None
    said: list[str] = field(default_factory=list)
    word: str = ""

    def receive(self, event, now):
        self.word, self.due = event, now + 0.01
        self.said.append(event)

    def tick(self, now):
        if self.due is not None and now >= self.due:
            self.due = None
            if self.word == "fail":
                raise ValueError("under the timer")
            self.said.append(f"{self.word} again")

    def deadline(self):
        return self.due

    def outputs(self):
        said, self.said = self.said, []
        return said


async def test_outputs_are_performed_in_order():
    performed = []
    repeated = asyncio.Event()

    def perform(word):
        performed.append(word)
        if word.endswith("again"):
            repeated.set()

    runner = CoreRunner(Echo(), perform)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(runner.run())
        runner.feed("one")
        await repeated.wait()
        running.cancel()
    assert performed == ["one", "one again"]


async def test_cancelled_runner_can_run_again():
    repeated = asyncio.Event()
    runner = CoreRunner(Echo(), lambda word: repeated.set() if word.endswith("again") else None)
    async with asyncio.TaskGroup() as group:
        for word in ("one", "two"):
            repeated.clear()
            running = group.create_task(runner.run())
            runner.feed(word)
            await repeated.wait()
            runner.feed("left behind")
            running.cancel()
            await asyncio.wait([running])


async def test_unchanged_deadline_sets_no_new_timer(monkeypatch):
    armed = []
    loop = asyncio.get_running_loop()
    arm = loop.call_at

    def call_at(when, act):
        armed.append(when)
        return arm(when, act)

    monkeypatch.setattr(loop, "call_at", call_at)
    core = Echo()
    runner = CoreRunner(core, lambda _: None)
    runner.feed("one")
    monkeypatch.setattr(core, "receive", lambda *_: None)
    for _ in range(5):
        runner.feed("the same deadline")
    assert len(armed) == 1


async def test_timer_works_again_after_an_error(internal_errors):
    performed = []
    runner = CoreRunner(Echo(), performed.append)
    runner.feed("fail")
    await until(lambda: internal_errors.count == 1)
    runner.feed("one")
    await until(lambda: "one again" in performed)


def test_error_in_one_output_loses_no_other(internal_errors):
    async def scenario():
        performed = []
        CoreRunner(Echo(said=["1", "no number", "2"]), lambda word: performed.append(int(word))).feed("3")
        return performed

    assert simloop.run(1, scenario()) == [1, 2, 3]
    assert internal_errors.count == 1


def test_input_from_an_output_waits_for_the_other_outputs():
    async def scenario():
        performed = []

        def perform(word):
            performed.append(word)
            if word == "one":
                runner.feed("two")
                performed.append("fed")

        runner = CoreRunner(Echo(), perform)
        runner.feed("one")
        return performed

    assert simloop.run(1, scenario()) == ["one", "fed", "two"]
