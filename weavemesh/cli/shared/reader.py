"""Terminates a streaming command once nobody is reading its output.

When the reader of a pipe or an ssh session exits, the command's output is closed. Container runtimes, however, keep the
output open after `kubectl exec` exits. After `kubectl exec -i`, they close standard input instead. After `kubectl exec
-it` or a plain `kubectl exec`, they close nothing and send no signal, so the command exits after UNATTENDED_S.
"""

import ctypes
import os
import select
import signal
import stat
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from weavemesh.base.open_files import wait_readable
from weavemesh.base.own_pod import is_in_pod

UNATTENDED_S: Final = 3600
"""Time limit for a command that cannot detect that its `kubectl exec` session has ended."""
KILL_GRACE_S: Final = 1.0
"""Grace period before the child is killed. A child that is blocked on writing its output cannot exit on SIGTERM."""
_PR_SET_PDEATHSIG: Final = 1
"""The prctl(2) option that sends a process a signal when its parent exits."""
_STDIN, _STDOUT, STDERR = 0, 1, 2


@contextmanager
def exit_on_hangup(output: int = _STDOUT, *, before_exit: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Within this context, exit with status 1 as soon as the reader of `output` is gone, even in a blocked write."""
    if sys.platform != "linux":
        # The kubectl plugin also runs on macOS, where poll() is missing or fails for terminals. There, the command ends
        # at its next write.
        yield
        return
    limit_s = _time_limit_s()
    finished, running = os.pipe()

    def watch() -> None:
        if _wait_for_hangup(limit_s, output=output, unless=finished):
            before_exit()
            os._exit(1)

    thread = threading.Thread(target=watch, name="reader", daemon=True)
    thread.start()
    try:
        yield
    finally:
        os.close(running)
        thread.join()
        os.close(finished)


def run_until_hangup(command: Sequence[str]) -> int:
    """Run a program and return its exit status. Terminate it if nobody reads its output or this process is signalled.

    The program runs as a child that this process reaps, because nothing reaps orphans in the agent's pod.
    """
    limit_s, prctl = _time_limit_s(), ctypes.CDLL(None).prctl
    finished, running = os.pipe()
    program = subprocess.Popen(
        command,
        pass_fds=[running],
        preexec_fn=lambda: prctl(_PR_SET_PDEATHSIG, signal.SIGKILL),
    )
    os.close(running)

    def end(*_: object) -> None:
        program.terminate()
        if not wait_readable([finished], timeout_s=KILL_GRACE_S):
            program.kill()

    signal.signal(signal.SIGINT, end)
    signal.signal(signal.SIGTERM, end)
    if _wait_for_hangup(limit_s, output=_STDOUT, unless=finished):
        end()
    return status if (status := program.wait()) >= 0 else 1


def _wait_for_hangup(limit_s: float | None, *, output: int, unless: int) -> bool:
    """Block until nobody is reading the file descriptor `output` any more or `limit_s` expires, and return True.

    `unless` is the read end of a pipe. If its write end is closed first, return False.
    """
    watched = select.poll()
    for descriptor in (unless, output, *((_STDIN,) if is_in_pod() else ())):
        # With an empty event mask, poll() reports only errors and hangups, which mean that the other end is closed.
        watched.register(descriptor, 0)
    return unless not in dict(watched.poll(None if limit_s is None else 1000 * limit_s))


def _time_limit_s() -> float | None:
    """Return how long this command may run and print that limit to standard error, or return None if there is no limit.

    A limit is needed under `kubectl exec` unless standard input is a pipe, because the closing of that pipe is the only
    sign that the session has ended.
    """
    has_parent_outside = os.getppid() == 0 and os.getpid() != 1
    if not (is_in_pod() and has_parent_outside) or (sys.stdin and stat.S_ISFIFO(os.fstat(_STDIN).st_mode)):
        return None
    with suppress(OSError):
        print(f"this ends after {UNATTENDED_S // 60} min; `kubectl exec -i` without -t has no limit", file=sys.stderr)
    return UNATTENDED_S
