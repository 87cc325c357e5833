"""Keeps the logs of the agents when a benchmark fails. They would be removed together with their machines."""

import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.toolkit.agent import file_of, log_lines
from tests.toolkit.lab import PROJECT, Lab, Machine

KEPT_LOGS = PROJECT / "build" / "bench-logs"


@contextmanager
def lab_keeping_logs(directory: Path = KEPT_LOGS) -> Iterator[Lab]:
    """A lab. If the block fails or is interrupted, the agents' logs are copied to a new subdirectory of `directory`."""
    with Lab() as lab:
        try:
            yield lab
        except BaseException:
            directory.mkdir(parents=True, exist_ok=True)
            kept = Path(tempfile.mkdtemp(prefix=f"{Path(sys.argv[0]).stem}-", dir=directory))
            for machine in lab.machines:
                if lines := log_lines(machine):
                    (kept / f"{machine.name}.log").write_text("\n".join(lines) + "\n")
            print(f"the logs of the agents are in {kept}", file=sys.stderr)
            raise


def foreground_log(machine: Machine) -> Path:
    """The file to which an agent in the foreground must write, so that its log is kept."""
    log = file_of(machine, "/run/weavemesh/agent.log")
    log.parent.mkdir(mode=0o700, exist_ok=True)
    return log
