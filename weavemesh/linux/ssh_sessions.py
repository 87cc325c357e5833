"""Finds the ssh sessions in which weavemesh commands run, as values of SSH_CONNECTION.

sudo and su remove that variable from the environment of what they run, so it is read from the ancestors in /proc.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

_PROC: Final = Path("/proc")
_VARIABLE: Final = "SSH_CONNECTION"
_ANCESTORS_MAX: Final = 16
_CHANGING: Final = frozenset((b"route", b"apply", b"stdio", b"up"))
"""The commands that can add a route or a policy."""


def own() -> str | None:
    """Return the session in which this process runs, if any."""
    return os.environ.get(_VARIABLE) or _of_process(os.getppid())


def of_commands() -> list[str]:
    """Return the sessions of all running weavemesh commands that can cut off their operator."""
    sessions = []
    for pid in filter(str.isdigit, os.listdir(_PROC)):
        with suppress(OSError):
            words = {os.path.basename(word) for word in (_PROC / pid / "cmdline").read_bytes().split(b"\0")}
            if b"weavemesh" in words and b"--foreground" not in words and words & _CHANGING:
                sessions.append(_of_process(int(pid)))
    return [*dict.fromkeys(filter(None, sessions))]


def _of_process(pid: int) -> str | None:
    for _ in range(_ANCESTORS_MAX):
        with suppress(OSError):
            for pair in (_PROC / str(pid) / "environ").read_bytes().split(b"\0"):
                name, equals, value = pair.decode(errors="replace").partition("=")
                if name == _VARIABLE and equals:
                    return value
        try:
            # The second field is the program's name in parentheses, which can contain anything.
            pid = int((_PROC / str(pid) / "stat").read_bytes().rpartition(b")")[2].split()[1])
        except (OSError, IndexError):
            break
    return None
