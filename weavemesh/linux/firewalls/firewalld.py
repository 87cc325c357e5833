"""Adds our interfaces to the zone `trusted` of firewalld, with its program `firewall-cmd`. Blocking."""

import shutil
import subprocess
from collections.abc import Sequence
from logging import WARNING
from typing import Final

from weavemesh.base.formatting import program_error
from weavemesh.base.logs import Event, log

TABLE: Final = "firewalld"
"""The name of firewalld's table in nftables."""
_PROGRAM: Final = "firewall-cmd"
_TIMEOUT_S: Final = 20


def trust(prefixes: Sequence[str]) -> bool:
    """Add the interfaces with these name prefixes to the zone `trusted`, until firewalld reloads its files.

    False if firewalld refuses, or `firewall-cmd` is not installed. The log has the reason.
    """
    if reason := _failure("--zone=trusted", *_options("add", prefixes)):
        log(WARNING, Event.KERNEL_FAILED, reason=f"`{_PROGRAM}` failed: {reason}")
    return reason is None


def distrust(prefixes: Sequence[str]) -> bool:
    """Remove the interfaces from the zone. False if they were not in it."""
    return not any(_failure("--zone=trusted", *_options(verb, prefixes)) for verb in ("query", "remove"))


def remedy(prefixes: Sequence[str]) -> str:
    """The commands that a person can run instead."""
    command = " ".join((_PROGRAM, "--permanent", "--zone=trusted", *_options("add", prefixes)))
    return f"run `{command}` and then `{_PROGRAM} --reload`"


def _options(verb: str, prefixes: Sequence[str]) -> list[str]:
    return [f"--{verb}-interface={prefix}+" for prefix in prefixes]


def _failure(*arguments: str) -> str | None:
    """Why the program has failed. None if it has not."""
    if shutil.which(_PROGRAM) is None:
        return "it is not installed"
    try:
        done = subprocess.run([_PROGRAM, *arguments], capture_output=True, text=True, timeout=_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    return program_error(done.stderr or done.stdout, status=done.returncode) if done.returncode else None
