"""Finds and stops the agent's process.

The agent holds a lock on a PID file in its run directory until it exits, for whatever reason. The file records the
start time as well as the PID, so that an unrelated process is never signalled after PID reuse. The state directory has
a separate lock (`weavemesh.base.state_directory`).
"""

import fcntl
import os
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import Self

import msgspec

from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.own_pod import other_agent_remedy
from weavemesh.base.private_file import PRIVATE_DIR_MODE, PRIVATE_MODE, make_directory, unwritable

LOCK_NAME, SOCKET_NAME = "agent.pid", "agent.sock"
"""Names of the PID file and the API socket in the run directory."""
TUNNELS_FILE = "tunnels"
"""The file there in which an agent that stops records its working tunnels. See `weavemesh.agent.rollout_gate`."""

TERM_TIMEOUT_S = 10.0
"""Grace period between SIGTERM and SIGKILL. An agent that is not hung exits in well under a second."""

KILL_TIMEOUT_S = 5.0
"""Time to wait for the process to exit after SIGKILL. It exits immediately unless it is stuck in a system call."""

_POLL_S = 0.005
_RECORD_BYTES_MAX = 4096
_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    """Content of the PID file. The PID and the start time together identify a process until the next boot."""

    pid: int
    started_ticks: int
    """Start time of the process, in clock ticks since boot (field 22 of /proc/PID/stat, see proc(5))."""
    boot: str


class AgentLock:
    """The lock that a running agent holds on its PID file. The kernel releases it when the process exits."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    @classmethod
    def take(cls, run_dir: Path) -> Self:
        """Acquire the lock, creating the run directory with mode 0700 if necessary.

        Raises UserError if another agent holds the lock or the PID file cannot be written.
        """
        make_directory(run_dir, mode=PRIVATE_DIR_MODE)
        path = run_dir / LOCK_NAME
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW, PRIVATE_MODE)
            if not _lock(descriptor):
                record = _read(descriptor)
                os.close(descriptor)
                who = f" (process {record.pid})" if record else ""
                raise UserError(
                    f"another weavemesh agent is already running in {run_dir}{who}",
                    remedy=other_agent_remedy(on_a_host="stop it with `weavemesh stop`"),
                )
            record = _Record(pid=os.getpid(), started_ticks=_started_ticks(os.getpid()) or 0, boot=_boot())
            _write(descriptor, msgspec.json.encode(record))
        except OSError as error:
            raise unwritable(path, error) from error
        return cls(descriptor)

    def release(self) -> None:
        """Release the lock.

        The file is not deleted, because two agents could then each lock a different file at the same path.
        """
        with suppress(OSError):
            _write(self._descriptor, b"\n")
        os.close(self._descriptor)


class RunningAgent:
    """A handle on a running agent's process. It does not use a pidfd, which many Python builds lack."""

    def __init__(self, record: _Record) -> None:
        self.pid = record.pid
        self._record = record

    @classmethod
    def find(cls, run_dir: Path) -> Self | None:
        """Return the agent that uses the run directory, or None if no agent is running.

        Raises UserError if the agent is in a PID namespace that this process cannot see, or if the PID file cannot be
        opened.
        """
        path = run_dir / LOCK_NAME
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        except (FileNotFoundError, NotADirectoryError):
            return None
        except OSError as error:
            remedy = permission_remedy() if isinstance(error, PermissionError) else "check the disk and the directory"
            raise UserError(f"cannot look for the agent in {run_dir}: {error.strerror}", remedy=remedy) from error
        try:
            if _lock(descriptor):
                return None
            record = _read(descriptor)
        finally:
            os.close(descriptor)
        if record is not None and _is_running(record):
            return cls(record)
        raise UserError(
            f"an agent runs in {run_dir} but its process cannot be seen from here",
            remedy="run this command where the agent runs, for example in its container",
        )

    def end(self, *, timeout_s: float = TERM_TIMEOUT_S) -> str:
        """Send SIGTERM, followed by SIGKILL if the agent is still running after `timeout_s`.

        Returns a message that describes the outcome. Raises UserError if the agent cannot be killed.
        """
        self._signal(signal.SIGTERM)
        if self._ended(timeout_s):
            return f"the agent (process {self.pid}) has ended"
        self._signal(signal.SIGKILL)
        if self._ended(KILL_TIMEOUT_S):
            return f"the agent (process {self.pid}) did not end within {timeout_s:.0f} s and was killed"
        raise UserError(
            f"the agent (process {self.pid}) cannot be killed: it hangs inside the kernel",
            remedy="check the kernel log; only a reboot ends such a process",
        )

    def _signal(self, number: signal.Signals) -> None:
        try:
            if _is_running(self._record):
                os.kill(self.pid, number)
        except ProcessLookupError:
            # The process has already exited.
            return
        except PermissionError as error:
            raise UserError(
                f"no permission to end the agent (process {self.pid})", remedy=permission_remedy()
            ) from error

    def _ended(self, timeout_s: float) -> bool:
        deadline = time.monotonic() + timeout_s
        while _is_running(self._record):
            if time.monotonic() > deadline:
                return False
            time.sleep(_POLL_S)
        return True


def is_alive(run_dir: Path) -> bool:
    """Return whether an agent that is visible to this process uses the run directory. Does not take the lock."""
    try:
        descriptor = os.open(run_dir / LOCK_NAME, os.O_RDONLY | os.O_CLOEXEC)
    except OSError:
        return False
    try:
        record = _read(descriptor)
    finally:
        os.close(descriptor)
    return record is not None and _is_running(record)


def _lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _write(descriptor: int, content: bytes) -> None:
    """Overwrite the PID file in place.

    The file is never truncated to zero length, so it keeps its disk block and an agent can start on a full disk.
    """
    os.pwrite(descriptor, content, 0)
    os.ftruncate(descriptor, len(content))


def _read(descriptor: int) -> _Record | None:
    try:
        return msgspec.json.decode(os.pread(descriptor, _RECORD_BYTES_MAX, 0), type=_Record)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None


def _is_running(record: _Record) -> bool:
    # A sandbox can hide the boot ID from either process.
    is_same_boot = len({record.boot, _boot()} - {""}) <= 1
    return is_same_boot and record.started_ticks == _started_ticks(record.pid)


def _started_ticks(pid: int) -> int | None:
    """Return the start time of a process in clock ticks since boot.

    Returns None if the process has exited and closed its files, even if its parent has not reaped it yet.
    """
    try:
        line = Path(f"/proc/{pid}/stat").read_bytes()
    except OSError:
        return None
    # The command name in parentheses may contain any character, so parsing starts after it, at field 3.
    fields = line.rpartition(b")")[2].split()
    state, threads, started = (fields[number - 3] for number in (3, 20, 22))
    return None if state in b"ZX" and int(threads) <= 1 else int(started)


def _boot() -> str:
    try:
        return _BOOT_ID.read_text().strip()
    except OSError:
        return ""
