"""Runs the commands of a remedy in a shell, exactly as the product has printed them."""

import os
import re
from contextlib import suppress
from subprocess import CompletedProcess

from tests.toolkit.lab import BIN, LabError, Machine, wait_until
from tests.toolkit.printed_commands import PLACEHOLDER, commands_in

_ALTERNATIVE = re.compile(r"(?:; (?!then |and )|,? or |, and add )(?=[^`]*(?:`[^`]*`[^`]*)*$)")
"""Matches the words between two alternatives of a remedy, but not within a command."""


def follow_remedy(machine: Machine, problem, *, on: Machine | None = None, choose: str = "", **values: object) -> None:
    """Run the remedy of a problem, and wait until `machine` no longer reports it.

    `problem` is an entry of the machine's status, or a code to wait for. The commands run on `machine`, unless the
    remedy is for the host `on`. The other arguments are those of `run_remedy`.
    """
    if isinstance(problem, str):
        problem = wait_for_remedy(machine, choose, code=problem)
    run_remedy(on or machine, problem, choose=choose, **values)

    def has_ended() -> bool:
        with suppress(LabError):
            return all(_identity(other) != _identity(problem) for other in machine.status()["problems"])
        return False

    wait_until(has_ended, what=f"the end of {problem['code']} on {machine.name}, after: {problem['remedy']}")


def run_remedy(machine: Machine, printed, *, choose: str = "", **values: object) -> CompletedProcess[str]:
    """Run the commands of a remedy in order, and return the last result. Raises LabError if one fails.

    `printed` is a problem, a note, or the result of a command that has failed. Of several alternatives, this runs the
    first one that has a command and contains the text `choose`. `values` fill in placeholders, as in `HOST="one"`.
    """
    remedy = _remedy_of(printed)
    alternatives = [commands_in(text) for text in _ALTERNATIVE.split(remedy) if choose in text]
    commands = next(filter(None, alternatives), None)
    if commands is None:
        raise LabError(f"this remedy has no such command: {remedy}")
    for command in commands:
        if missing := set(PLACEHOLDER.findall(command)) - values.keys():
            raise LabError(f"`{command}` needs a value for {', '.join(sorted(missing))}")
        line = PLACEHOLDER.sub(lambda placeholder: str(values[placeholder[0]]), command)
        result = machine.run("sh", "-ec", line, env={"PATH": f"{BIN}:{_path_of(machine)}"}, timeout_s=120)
    return result


def wait_for_remedy(machine: Machine, words: str, *, code: str | None = None):
    """Return a problem whose remedy contains these words, once `status` reports one."""

    def matching():
        return [it for it in machine.status()["problems"] if code in (None, it["code"]) and words in it["remedy"]]

    return wait_until(matching, what=f"{code or 'a problem'} on {machine.name}, with the remedy {words!r}")[0]


def _identity(problem) -> tuple:
    return problem["code"], problem["subject"], problem["peers"]


def _path_of(machine: Machine) -> str:
    return machine.environment.get("PATH", os.environ["PATH"])


def _remedy_of(printed) -> str:
    if isinstance(printed, str):
        return printed
    if isinstance(printed, CompletedProcess):
        (error,) = [line for line in printed.stderr.splitlines() if line.startswith("weavemesh: ")]
        return error.partition("; ")[2]
    return printed["remedy"] if isinstance(printed, dict) else printed.remedy
