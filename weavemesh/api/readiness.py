"""The progress of the agent's start, for commands that wait for it.

The agent calls `step` and `finish`. `weavemesh up` reads the progress with GET /v1/ready.
"""

from weavemesh.api.requests import Readiness
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.request import WAIT_S_MAX

STEPS_MAX = 64
"""Older steps are dropped, because an agent may wait for days."""


class ReadinessLog:
    """The steps of the start as sentences, and whether it is finished."""

    def __init__(self) -> None:
        self._steps: list[str] = []
        self._count = 0
        self._ready = False
        self._refusal: Problem | None = None
        self.obstacle: Problem | None = None
        """What holds up the latest step, if that has its own code and remedy."""
        self._changed = Notifier[()]("the progress of the start")

    @property
    def ready(self) -> bool:
        """Whether the start is finished."""
        return self._ready

    @property
    def last(self) -> str | None:
        """The latest sentence; None before the first."""
        return self._steps[-1] if self._steps else None

    @property
    def refusal(self) -> Problem | None:
        """Why the agent will never be ready, or is no longer ready."""
        return self._refusal

    def step(self, sentence: str, obstacle: Problem | None = None) -> None:
        """Report what the agent does or waits for. The same sentence again is ignored."""
        self.obstacle = obstacle
        if sentence == self.last:
            return
        self._steps = [*self._steps, sentence][-STEPS_MAX:]
        self._count += 1
        self._changed.notify()

    def finish(self, sentence: str) -> None:
        """Report that the agent is ready."""
        self._ready = True
        self.step(sentence)
        self._changed.notify()

    def start_again(self, sentence: str) -> None:
        """Report that the agent is not ready for the moment, and what it waits for."""
        self._ready = False
        self.step(sentence)

    def refuse(self, refusal: Problem) -> None:
        """Report that the agent will never be ready, or is no longer ready."""
        self._refusal = refusal
        self.step(str(refusal))
        self._changed.notify()

    async def wait(self, *, known: int, wait_s: float) -> Readiness:
        """The sentences after the first `known` ones. Waits up to `wait_s` for one, unless the start has ended."""
        await self._changed.wait_until(
            lambda: self._count > known or self._ready or self._refusal, timeout_s=min(wait_s, WAIT_S_MAX)
        )
        new = min(max(self._count - known, 0), len(self._steps))
        return Readiness(
            ready=self._ready,
            steps=tuple(self._steps[len(self._steps) - new :]),
            known=self._count,
            refusal=self._refusal,
        )
