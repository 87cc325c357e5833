"""Runs `agent_program` as `weavemesh up` runs the agent, and always ends it."""

import multiprocessing
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh import agent_program
from weavemesh.agent.background import StartingAgent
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
    """A program that is ready, as `RunningAgent.find` returns it. It is killed at the end.

    Nearly all of the program's start goes into imports, so this one is forked from a process that has done them.
    """
    forks = multiprocessing.get_context("forkserver")
    forks.set_forkserver_preload([agent_program.__name__, __name__])
    reports, reporter = forks.Pipe(duplex=False)
    process = forks.Process(target=_run_forked, args=(behaviour, folder, dict(os.environ), reporter))
    with reports:
        with reporter:
            process.start()
        try:
            assert reports.poll(DEADLINE_S) and reports.recv().startswith("ready")
            found = RunningAgent.find(folder / "run")
            assert found is not None
            yield found
        finally:
            process.kill()
            process.join()
            process.close()


def _run_forked(behaviour: str, folder: Path, variables: dict[str, str], reporter: Connection) -> None:
    os.environ.clear()
    os.environ.update(variables)
    sys.argv[1:] = [behaviour, str(folder / "state"), str(folder / "run")]
    agent_program.main(say=reporter.send)
