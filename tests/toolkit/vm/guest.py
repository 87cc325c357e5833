"""Boots one virtual machine, runs commands in it, and removes it at the end.

A guest is one process of the host, plus one for each of its own processes. Its root file system is that of the host, so
all installed programs are there. It writes to its own memory, except to its share folder. Inside run init.sh and
serve.sh, which gets the numbers of the scripts to run.
"""

import os
import secrets
import select
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from pathlib import Path
from typing import Self

from tests.toolkit.vm.kernel import HERE, GuestKernel

BOOT_S = 60.0
POWER_OFF_S = 10.0
SILENT_S = 120.0
"""A guest sends a sign of life every few seconds. After so long without one, its kernel has stopped."""
MEMORY_MIB = 512
_PASSED_ON = ("PATH", "HOME", "LANG", "LC_ALL", "VIRTUAL_ENV", "TERM")
_PASSED_PREFIXES = ("PYTHON", "PYTEST", "WEAVEMESH_", "HYPOTHESIS")
_launches = count(os.getpid())


class GuestError(Exception):
    """A guest cannot boot or has died, or a command in it failed. The text names the command and its output."""


class GuestStopped(GuestError):
    """The kernel of the guest has stopped running. What was tested in it has no result."""


@dataclass
class Command:
    """A command in a guest."""

    guest: "Guest"
    number: int
    words: tuple[str, ...]

    @property
    def status(self) -> int | None:
        """Its exit status; None while it runs."""
        return self.guest.status_of(self.number)

    def wait(self, *, timeout_s: float = 60, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Wait for its end; return its result. GuestError after the timeout, and on a failure unless `check` is off."""
        status = self.guest.wait_for(self.number, timeout_s=timeout_s, what=shlex.join(self.words))
        output, errors = self.output(), self.guest.text(f"{self.number}.err")
        if check and status != 0:
            raise GuestError(f"{self.guest.name}: {shlex.join(self.words)} → {status}\n{output}{errors}")
        return subprocess.CompletedProcess(self.words, status, output, errors)

    def output(self) -> str:
        """Its output so far, as far as the guest has written it."""
        return self.guest.text(f"{self.number}.out")


class Guest:
    """A running guest; a context manager. Not thread-safe."""

    def __init__(
        self,
        kernel: GuestKernel,
        *,
        name: str = "guest",
        memory_mib: int = MEMORY_MIB,
        interfaces: Sequence[str] = (),
        prefix: Sequence[str] = (),
        systemd: bool = False,
    ) -> None:
        """`interfaces` and `prefix` come from `lan`. With `systemd`, the guest can start services from units."""
        self.name = name
        self._kernel = kernel
        self._memory_mib = memory_mib
        self._interfaces = interfaces
        self._prefix = prefix
        self._first = "systemd" if systemd else "serve"
        self._last = 0
        self._statuses: dict[str, int] = {}
        self._unread = ""
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        self.launch()
        try:
            self.wait_until_up()
        except BaseException:
            self.__exit__()
            raise
        return self

    def launch(self) -> None:
        """Begin to boot. The guest ends with the calling thread, so do not call this in a thread pool."""
        self.share = Path(tempfile.mkdtemp(prefix="wmguest-"))
        requests_in, self._requests = os.pipe()
        self._answers, answers_out = os.pipe()
        console = os.open(self.share / "console", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        try:
            self._process = self._boot(requests_in, answers_out, console)
        finally:
            for descriptor in (requests_in, answers_out, console):
                os.close(descriptor)

    def wait_until_up(self) -> None:
        """Wait until the guest can run commands. GuestError if it fails to boot."""
        self._wait_for_status("ready", timeout_s=BOOT_S, what="the guest to boot")

    def __exit__(self, *_: object) -> None:
        if self._process is None:
            return
        if self._process.poll() is None:
            try:
                os.write(self._requests, b"off\n")
                self._process.wait(timeout=POWER_OFF_S if "ready" in self._statuses else 0)
            except (subprocess.TimeoutExpired, BrokenPipeError):
                pass
            self._kill()
        self._process = None
        os.close(self._requests)
        os.close(self._answers)
        shutil.rmtree(self.share, ignore_errors=True)

    # -- commands -------------------------------------------------------------------------------------

    def run(
        self,
        *command: str,
        check: bool = True,
        stdin: str = "",
        timeout_s: float = 60,
        env: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command to its end. GuestError on a status other than 0, unless `check` is off."""
        return self.start(*command, stdin=stdin, env=env).wait(timeout_s=timeout_s, check=check)

    def start(self, *command: str, stdin: str = "", env: Mapping[str, str] | None = None) -> Command:
        """Start a command and return at once. It ends with the guest at the latest."""
        return self._request(command, stdin, env or {}, inherit_output=False)

    def run_here(self, *command: str, timeout_s: float) -> int:
        """Run a command whose output goes to ours as it comes; return its exit status."""
        started = self._request(command, "", {}, inherit_output=True)
        return self.wait_for(started.number, timeout_s=timeout_s, what=shlex.join(command))

    def power_off(self) -> None:
        """End the guest at once. Data that was not written to its disk is lost."""
        self._kill()

    # -- for Command ----------------------------------------------------------------------------------

    def status_of(self, number: int) -> int | None:
        self._read_answers(0)
        return self._statuses.get(str(number))

    def wait_for(self, number: int, *, timeout_s: float, what: str) -> int:
        return self._wait_for_status(str(number), timeout_s=timeout_s, what=f"the end of {what}")

    def text(self, file: str) -> str:
        path = self.share / file
        return path.read_text(errors="replace") if path.exists() else ""

    # -- inside ---------------------------------------------------------------------------------------

    def _boot(self, requests: int, answers: int, console: int) -> subprocess.Popen[bytes]:
        sys.stdout.flush()
        ours = os.dup(1)
        arguments = [
            str(self._kernel.program),
            f"mem={self._memory_mib}M",
            f"umid=wm{os.getpid()}-{secrets.token_hex(4)}",
            f"uml_dir={self.share}",
            *("root=/dev/root", "rootfstype=hostfs", "rootflags=/", "ro", "quiet", "loglevel=3"),
            *("con=null", f"con0=null,fd:{console}", f"con1=fd:{requests},fd:{answers}", f"con2=null,fd:{ours}"),
            *(f"init={HERE / 'init.sh'}", f"wm_share={self.share}", f"wm_name={self.name}"),
            f"wm_init={self._first}",
            *self._interfaces,
        ]
        # In its own process namespace, which ends with us: the processes of a guest are processes of the host.
        own = ["setpriv", "--pdeathsig", "KILL", "unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
        environment = {**os.environ, "LD_PRELOAD": str(self._kernel.shim), "TMPDIR": _memory_folder(self._memory_mib)}
        try:
            return subprocess.Popen(
                [*self._prefix, *_on_one_cpu(), *(own if os.geteuid() == 0 else []), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
                pass_fds=(requests, answers, console, ours),
                env=environment,
                start_new_session=True,
            )
        finally:
            os.close(ours)

    def _request(self, command: Sequence[str], stdin: str, env: Mapping[str, str], *, inherit_output: bool) -> Command:
        self._last += 1
        number = self._last
        output = ">/dev/tty2 2>&1" if inherit_output else f">{self.share}/{number}.out 2>{self.share}/{number}.err"
        words = {name: value for name, value in os.environ.items() if _is_passed_on(name)} | dict(env)
        lines = [f"export {name}={shlex.quote(value)}" for name, value in words.items()]
        lines += ["export PYTHONDONTWRITEBYTECODE=1", f"cd {shlex.quote(os.getcwd())}"]
        lines += [f"exec {shlex.join(command)} <{self.share}/{number}.in {output}"]
        (self.share / f"{number}.in").write_text(stdin)
        (self.share / f"{number}.sh").write_text("\n".join(lines) + "\n")
        try:
            os.write(self._requests, f"{number}\n".encode())
        except BrokenPipeError as error:
            raise self._death() from error
        return Command(self, number, tuple(command))

    def _wait_for_status(self, key: str, *, timeout_s: float, what: str) -> int:
        deadline = time.monotonic() + timeout_s
        while key not in self._statuses:
            left = deadline - time.monotonic()
            if left <= 0:
                raise GuestError(f"{self.name}: timed out after {timeout_s:g} s, waiting for {what}{self._console()}")
            heard = self._read_answers(min(left, SILENT_S))
            if heard is None and left > SILENT_S:
                raise GuestStopped(
                    f"{self.name} gave no sign of life for {SILENT_S:g} s, before {what}{self._console()}"
                )
            if heard == 0 and key not in self._statuses:
                raise self._death()
        return self._statuses[key]

    def _read_answers(self, timeout_s: float) -> int | None:
        """Read the messages of the guest. Return the number of bytes, 0 if it has died, or None after the timeout."""
        if not select.select([self._answers], [], [], timeout_s)[0]:
            return None
        content = os.read(self._answers, 4096)
        *lines, self._unread = (self._unread + content.decode().replace("\r", "")).split("\n")
        for line in lines:
            key, _, status = line.partition(" ")
            if status.isdigit():
                self._statuses[key] = int(status)
        return len(content)

    def _death(self) -> GuestError:
        return GuestError(f"the guest {self.name} has died{self._console()}")

    def _console(self) -> str:
        tail = self.text("console").splitlines()[-15:]
        return "".join(f"\n  | {line}" for line in tail)

    def _kill(self) -> None:
        assert self._process is not None
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()


def _on_one_cpu() -> list[str]:
    """Each system call in a guest switches between two host processes. On one CPU, that is three times as fast."""
    cpus = sorted(os.sched_getaffinity(0))
    return ["taskset", "--cpu-list", str(cpus[next(_launches) % len(cpus)])]


def _is_passed_on(name: str) -> bool:
    return name in _PASSED_ON or name.startswith(_PASSED_PREFIXES)


def _memory_folder(mib: int) -> str:
    """A folder for the memory of the guest: in a file system in memory, with enough space, and without noexec."""
    for folder in ("/dev/shm", "/run", "/tmp"):
        try:
            found = os.statvfs(folder)
        except OSError:
            continue
        if not found.f_flag & os.ST_NOEXEC and found.f_bavail * found.f_frsize > (mib << 20):
            return folder
    raise GuestError(f"neither /dev/shm nor /tmp has {mib} MiB from which programs may be run")
