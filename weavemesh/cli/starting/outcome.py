"""Tells the user how a start has ended: the agent is ready, or what it still waits for."""

import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import full_disk
from weavemesh.base.problem import Problem, by_severity
from weavemesh.cli.shared.render import print_note
from weavemesh.cli.shared.result import Result, sentences
from weavemesh.cli.starting.start import Start
from weavemesh.containers.podman import installation as podman
from weavemesh.mesh.control.codes import OTHER_RANGE, RANGE_OVERLAP
from weavemesh.operations.status.requests import BRIEF, STATUS

NOT_AT_BOOT: Final = "the mesh will not start after a reboot; `weavemesh up --enable` changes that"
HOW_TO_WAIT: Final = "`weavemesh up` waits until it is ready"
INTERRUPTED: Final = "stopped the agent again, before it was ready"
POLL_S: Final = 0.2


def ready(start: Start, done: Sequence[str]) -> Result:
    disk_problem = full_disk(start.state_dir)
    problems = [disk_problem] if disk_problem else []
    # A prune may have removed the network, and the service's sandbox may keep the agent from restoring it.
    try:
        podman.set_up()
    except UserError as error:
        problems.append(podman.problem_of(error))
    overlaps: list[str] = []
    with suppress(UserError):
        problems += dict.fromkeys(start.cli.agent(timeout_s=0, notes_version=False).ask(READY).failures)
        overlaps = _overlap_warnings(start) if start.is_first else []
    notes = [str(problem) if problem is disk_problem else f"warning: {problem}" for problem in by_severity(problems)]
    return sentences(done, notes=[*notes, *overlaps])


def _overlap_warnings(start: Start) -> list[str]:
    report = start.cli.agent(notes_version=False).ask(STATUS, BRIEF)
    lines = (text for label, text in report.lines if label == "Overlap")
    problems = (problem for problem in report.problems if problem.code == RANGE_OVERLAP.name)
    return [f"warning: {loss}" for loss in (*lines, *problems)]


def not_ready(start: Start, pid: int, waiting_for: str, *, waited_s: float) -> Result:
    if start.wait_s == 0:
        return sentences([f"the agent starts (process {pid})"])
    problem = _first_problem(start)
    remedy = f"it keeps trying, and {HOW_TO_WAIT}; see `weavemesh status`, or stop it with `weavemesh stop`"
    raise UserError(
        f"the agent (process {pid}) is still starting, and is not ready after {waited_s:.0f} s: "
        f"{problem.sentence if problem else waiting_for}",
        remedy=problem.remedy if problem and problem.code == OTHER_RANGE.name else remedy,
    )


def _first_problem(start: Start) -> Problem | None:
    """Return the agent's most important problem, if any. It is often more informative than the pending startup step."""
    try:
        report = start.cli.agent().ask(STATUS, BRIEF)
    except UserError:
        return None
    # A wrong range explains the other problems, such as overlaps with that range.
    wrong_range = [problem for problem in report.problems if problem.code == OTHER_RANGE.name]
    first = next(iter(wrong_range or report.problems), None)
    return first if first != report.agent.problem else None


def progress() -> Callable[[str], None] | None:
    return (lambda step: print_note(f"  {step} …")) if sys.stderr.isatty() else None
