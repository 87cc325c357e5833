"""Runs a command line in a terminal on a machine of the lab, as a user does."""

import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final, Self

from tests.toolkit.lab import LabError, Machine, Pod, end, wait_until
from tests.toolkit.login import HOME

_ENVIRONMENT: Final = {
    "HOME": HOME,
    "PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "LANG": "C.UTF-8",
    "SHELL": "/bin/bash",
    "TERM": "dumb",
}


@contextmanager
def outliving_terminals() -> Iterator[None]:
    """Each command of a guide has a terminal of its own, whose end would otherwise take wireguard-go along."""
    hangup = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, hangup)


class Terminal:
    """One command, which starts at once in the home folder. A context manager that ends it."""

    def __init__(self, host: Machine | Pod, line: str) -> None:
        self._what = f"{host.name}# {line}"
        self._screen = tempfile.NamedTemporaryFile(prefix="wm")  # noqa: SIM115
        # script(1) provides the terminal. The pages show output as in a wide window.
        command = ("env", "-C", HOME, "script", "-qec", f"stty cols 400; {line}", "/dev/null")
        self._process = subprocess.Popen(
            host.command(*command),
            stdin=subprocess.PIPE,
            stdout=self._screen,
            stderr=subprocess.STDOUT,
            text=True,
            env=_ENVIRONMENT,
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        end(self._process)
        assert self._process.stdin
        self._process.stdin.close()
        self._screen.close()

    def __str__(self) -> str:
        return f"{self._what}\n{self.printed}"

    @property
    def printed(self) -> str:
        """Output and errors so far."""
        return Path(self._screen.name).read_text(errors="replace")

    def wait_for(self, text: str) -> str:
        """Everything that is printed when this text appears. LabError if the command ends before."""
        wait_until(lambda: text in self.printed or self._process.poll() is not None, what=f"{text!r} from {self._what}")
        if text not in self.printed:
            raise LabError(f"ended without {text!r}: {self}")
        return self.printed

    def wait(self) -> int:
        """The exit status."""
        try:
            return self._process.wait(timeout=180)
        except subprocess.TimeoutExpired:
            raise LabError(f"does not end: {self}") from None

    def press_ctrl_c(self) -> None:
        """Interrupt the command, and wait for its end. LabError if it has ended before."""
        if self._process.poll() is not None:
            raise LabError(f"ended by itself: {self}")
        self.type("\x03")
        self.wait()

    def type(self, keys: str) -> None:
        assert self._process.stdin
        self._process.stdin.write(keys)
        self._process.stdin.flush()
