"""Runs `agent_program` as `weavemesh up` runs the agent, and always ends it."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.toolkit.waiting import DEADLINE_S
from weavemesh.agent.background import Ready, StartingAgent
from weavemesh.api.agent_process import RunningAgent

PROJECT = Path(__file__).resolve().parents[3]
_MAIN = "import gc; gc.disable(); from tests.unit.weavemesh.agent_program import main; main()"
"""Like `weavemesh`, the program spares its imports the garbage collector."""


def command(behaviour: str, folder: Path) -> list[str]:
    words = [behaviour, str(folder / "state"), str(folder / "run")]
    return [sys.executable, "-P", "-c", _MAIN, *words]


def environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(PROJECT)}


@contextmanager
def starting(behaviour: str, folder: Path) -> Iterator[StartingAgent]:
    """A program that has been started. It is killed at the end."""
    agent = StartingAgent.start(command(behaviour, folder), run_dir=folder / "run", environment=environment())
    try:
        yield agent
    finally:
        with suppress(ProcessLookupError):
            os.kill(agent.pid, signal.SIGKILL)
        with suppress(ChildProcessError):
            os.waitpid(agent.pid, 0)
        agent.leave()


@contextmanager
def running(folder: Path, behaviour: str = "ready") -> Iterator[RunningAgent]:
    """A program that is ready, as `RunningAgent.find` returns it."""
    with starting(behaviour, folder) as agent:
        assert isinstance(agent.wait(timeout_s=DEADLINE_S, on_progress=None), Ready)
        found = RunningAgent.find(folder / "run")
        assert found is not None
        yield found
