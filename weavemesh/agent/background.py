"""Starts the agent in the background, and waits until it is ready or has failed.

The new process runs `weavemesh.agent.foreground`, which reports the outcome of startup through a pipe.
`weavemesh.api.agent_process` finds and stops a running agent.
"""

import os
import signal
import site
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import msgspec
from msgspec import Struct

import weavemesh
from weavemesh.api.agent_process import SOCKET_NAME, is_alive
from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.api.start_deadline import SLOW_START_S_MAX, StartDeadline
from weavemesh.api.start_progress import NOTIFY_ENV, REPORT_ENV, StartProgress, StartReport
from weavemesh.base.errors import UserError
from weavemesh.base.open_files import wait_readable
from weavemesh.base.private_file import PRIVATE_DIR_MODE, PRIVATE_MODE, make_directory, unwritable
from weavemesh.base.problem import Problem

LOG_NAME = "agent.log"
"""Name of the file in the run directory that receives the output of a background agent."""

LOG_BYTES_MAX = 8 * 1024 * 1024
"""Size above which the log is rotated when the agent next starts. Only one old log is kept, because the run directory
is usually a tmpfs.
"""

PROGRESS_INTERVAL_S = 0.2
"""Interval between polls of the agent's startup progress."""

_REPORT_BYTES_MAX = 64 * 1024
_TAIL_BYTES = 4096


class Ready(Struct, frozen=True):
    """The outcome of a successful startup, with the message to show to the user."""

    sentence: str


class NotYet(Struct, frozen=True):
    """The outcome of a startup that has not finished yet. `sentence` says what the agent is waiting for."""

    sentence: str


class StartingAgent:
    """A newly spawned agent process that has not yet reported the outcome of its startup."""

    def __init__(self, process: "subprocess.Popen[bytes]", pipe: int, run_dir: Path) -> None:
        self.pid = process.pid
        self._process = process
        self._pipe = pipe
        self._run_dir = run_dir
        self._log = run_dir / LOG_NAME
        self._api = ApiClient(run_dir / SOCKET_NAME, timeout_s=0)

    @classmethod
    def start(cls, command: Sequence[str], *, run_dir: Path, environment: Mapping[str, str]) -> "StartingAgent":
        """Run the command in a new session, detached from the terminal. Raises UserError if it cannot be started."""
        make_directory(run_dir, mode=PRIVATE_DIR_MODE)
        log = _open_log(run_dir / LOG_NAME)
        read_end, write_end = os.pipe()
        inherited = {name: value for name, value in environment.items() if name != NOTIFY_ENV}
        try:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd="/",
                env={**inherited, REPORT_ENV: str(write_end)},
                pass_fds=(write_end,),
                start_new_session=True,
            )
        except OSError as error:
            os.close(read_end)
            raise UserError(f"cannot start {command[0]}: {error.strerror}", remedy="reinstall weavemesh") from error
        finally:
            os.close(log)
            os.close(write_end)
        return cls(process, read_end, run_dir)

    def wait(self, deadline: StartDeadline, *, on_progress: Callable[[str], None] | None) -> Ready | NotYet | Problem:
        """Wait for the agent to become ready or fail. A timeout does not stop the agent.

        Returns a Problem if the agent is running but will never be ready. Raises UserError with the agent's own error
        if startup failed, or with the last line of the agent's log if it crashed.
        """
        progress = StartProgress(self._api, on_progress)
        while True:
            if wait_readable([self._pipe], timeout_s=PROGRESS_INTERVAL_S):
                return self._outcome()
            try:
                progress.poll()
            except UserError as error:
                if not isinstance(error, AgentNotRunning):
                    progress.last_step = str(error)
            if progress.refusal is not None:
                return progress.refusal
            # Other commands cannot see the process before it has its lock, so the next `up` would start a second one.
            may_leave = is_alive(self._run_dir) or deadline.waited_s >= SLOW_START_S_MAX
            if deadline.has_passed(progress) and may_leave:
                return NotYet(progress.last_step)

    def give_up(self) -> None:
        """Terminate the agent process, and kill it if it does not exit in time."""
        with suppress(ProcessLookupError):
            self._process.terminate()
        try:
            self._process.wait(timeout=5.0)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def leave(self) -> None:
        """Detach from the agent process and let it keep running."""
        os.close(self._pipe)
        # Without a return code, Popen would warn at exit that the process is still running.
        self._process.returncode = 0

    def _outcome(self) -> Ready:
        with open(self._pipe, "rb", closefd=False) as pipe:
            line = pipe.read(_REPORT_BYTES_MAX)
        if not line:
            raise self._exit_error(self._process.wait())
        report = msgspec.json.decode(line, type=StartReport)
        if report.remedy is None:
            return Ready(report.sentence)
        self._process.wait()
        raise report.error()

    def _exit_error(self, status: int) -> UserError:
        """Return the error for an agent process that exited without reporting whether it had started successfully."""
        if status == 0:
            return UserError("the agent was stopped before it was ready", remedy="run the same command again")
        how = f"exit status {status}" if status > 0 else signal.strsignal(-status) or f"signal {-status}"
        return UserError(f"the agent ended unexpectedly ({how}): {_last_line(self._log)}", remedy=f"see {self._log}")


def agent_command(arguments: Sequence[str]) -> list[str]:
    """Return the command line of a background agent: `python -P -m weavemesh up --foreground …`.

    -P keeps the working directory off the module search path, because the agent runs as root and other users may be
    able to write to that directory.
    """
    return [sys.executable, "-P", "-m", "weavemesh", "up", "--foreground", *arguments]


def agent_environment(environment: Mapping[str, str]) -> dict[str, str]:
    """Return an environment in which a background agent can import this package, even from a source checkout."""
    home = str(Path(weavemesh.__file__).resolve().parent.parent)
    if home in site.getsitepackages():
        return dict(environment)
    rest = environment.get("PYTHONPATH")
    return {**environment, "PYTHONPATH": f"{home}{os.pathsep}{rest}" if rest else home}


def _open_log(path: Path) -> int:
    try:
        if path.exists() and path.stat().st_size > LOG_BYTES_MAX:
            path.replace(path.with_name(f"{path.name}.1"))
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC | os.O_NOFOLLOW
        return os.open(path, flags, PRIVATE_MODE)
    except OSError as error:
        raise unwritable(path, error) from error


def _last_line(path: Path) -> str:
    try:
        with path.open("rb") as log:
            log.seek(max(0, path.stat().st_size - _TAIL_BYTES))
            lines = log.read().decode(errors="replace").split("\n")
    except OSError:
        lines = []
    # Strip the frame that Python draws around the traceback of an exception group.
    texts = (line.lstrip(" |+-").rstrip() for line in reversed(lines))
    return next(filter(None, texts), "its log is empty")
