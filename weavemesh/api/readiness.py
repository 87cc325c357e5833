"""Records the agent's startup progress for commands that wait for it.

The agent calls `step` and `finish`. `weavemesh up` polls the progress with GET /v1/ready.
"""

from weavemesh.api.requests import Readiness
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.request import WAIT_S_MAX

STEPS_MAX = 64
"""Maximum number of startup steps to keep. Older steps are dropped, because startup can be blocked for days."""


class ReadinessLog:
    """Records a message for each step of the agent's startup, and tracks whether the agent is ready."""

    def __init__(self) -> None:
        self._steps: list[str] = []
        self._count = 0
        self._ready = False
        self._refusal: Problem | None = None
        self.obstacle: Problem | None = None
        """The problem that is holding up the current startup step, or None if the step did not name a specific problem.
        """
        self.changed = Notifier[()]("the progress of the start")

    @property
    def ready(self) -> bool:
        """Whether the agent has finished starting."""
        return self._ready

    @property
    def last(self) -> str | None:
        """The message of the latest step, or None if no step has been reported."""
        return self._steps[-1] if self._steps else None

    @property
    def refusal(self) -> Problem | None:
        """The problem that keeps the agent from ever becoming ready or has ended its readiness, or None."""
        return self._refusal

    def step(self, sentence: str, obstacle: Problem | None = None) -> None:
        """Report what the agent is doing or waiting for. A repetition of the latest message is ignored."""
        self.obstacle = obstacle
        if sentence == self.last:
            return
        self._steps = [*self._steps, sentence][-STEPS_MAX:]
        self._count += 1
        self.changed.notify()

    def finish(self, sentence: str) -> None:
        """Mark the agent as ready, record `sentence` as the last startup message, and wake any waiting clients."""
        self._ready = True
        self.step(sentence)
        self.changed.notify()

    def start_again(self, sentence: str) -> None:
        """Report that the agent is temporarily not ready, and what it is waiting for."""
        self._ready = False
        self.step(sentence)

    def refuse(self, refusal: Problem) -> None:
        """Record why the agent will never be ready or is no longer ready, and wake any waiting clients."""
        self._refusal = refusal
        self.step(str(refusal))
        self.changed.notify()

    async def wait(self, *, known: int, wait_s: float) -> Readiness:
        """Return the agent's startup progress, omitting the first `known` steps.

        If there are no new steps and the agent is still starting, wait up to `wait_s` for the next step.
        """
        await self.changed.wait_until(
            lambda: self._count > known or self._ready or self._refusal, timeout_s=min(wait_s, WAIT_S_MAX)
        )
        new = min(max(self._count - known, 0), len(self._steps))
        return Readiness(
            ready=self._ready,
            steps=tuple(self._steps[len(self._steps) - new :]),
            known=self._count,
            refusal=self._refusal,
        )
