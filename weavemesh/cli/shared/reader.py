"""Ends a command that follows something when nobody reads its output any more.

After a pipe or ssh has ended, the output is closed. Container runtimes keep it open after `kubectl exec` has ended.
With `-i` they close the input. With `-it` or without options they close nothing and send no signal, so such a command
ends after UNATTENDED_S.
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

from weavemesh.base.own_pod import is_in_pod

UNATTENDED_S: Final = 3600
"""Time limit for a command that cannot notice the end of its `kubectl exec`."""
END_S: Final = 1.0
"""Grace period before the child is killed. It cannot end while it waits for room in its output."""
_PR_SET_PDEATHSIG: Final = 1
"""prctl(2): the process gets a signal when its parent ends."""
_STDIN, _STDOUT, STDERR = 0, 1, 2


@contextmanager
def ending_with_reader(output: int = _STDOUT, *, before_exit: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Within this block, the process exits with status 1 when the reader of `output` is gone, even during a write."""
    if sys.platform != "linux":
        # The plugin for kubectl: on macOS, poll is missing or fails for terminals. The next write ends the command.
        yield
        return
    limit_s = _time_limit_s()
    finished, running = os.pipe()

    def watch() -> None:
        if _wait_for_reader_end(limit_s, output=output, unless=finished):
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


def run_while_read(command: Sequence[str]) -> int:
    """Run a program until it ends, its reader is gone, or this process gets a signal. Returns its exit status.

    It is a child, and this process waits for it. In the agent's pod, nobody waits for orphans, so they stay as zombies.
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
        if not select.select([finished], [], [], END_S)[0]:
            program.kill()

    signal.signal(signal.SIGINT, end)
    signal.signal(signal.SIGTERM, end)
    if _wait_for_reader_end(limit_s, output=_STDOUT, unless=finished):
        end()
    return status if (status := program.wait()) >= 0 else 1


def _wait_for_reader_end(limit_s: float | None, *, output: int, unless: int) -> bool:
    """True when the reader is gone or the time is over. False if the pipe `unless` is closed before that."""
    watched = select.poll()
    for descriptor in (unless, output, *((_STDIN,) if is_in_pod() else ())):
        watched.register(descriptor, 0)  # only errors: the other end is closed
    return unless not in dict(watched.poll(None if limit_s is None else 1000 * limit_s))


def _time_limit_s() -> float | None:
    """The limit if `kubectl exec` has started this process without a pipe as its input. The user is told."""
    has_parent_outside = os.getppid() == 0 and os.getpid() != 1
    if not (is_in_pod() and has_parent_outside) or (sys.stdin and stat.S_ISFIFO(os.fstat(_STDIN).st_mode)):
        return None
    with suppress(OSError):
        print(f"this ends after {UNATTENDED_S // 60} min; `kubectl exec -i` without -t has no limit", file=sys.stderr)
    return UNATTENDED_S
