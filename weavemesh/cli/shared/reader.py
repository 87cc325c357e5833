"""Ends a command that follows something when nobody reads its output any more.

After a pipe or ssh has ended, the output is closed. Container runtimes keep it open after `kubectl exec` has ended.
With `-i` they close the input. With `-it` or without options they close nothing, and send no signal. Then the only sign
is the end of the connection between the kubelet and the runtime. The agent's pod sees it: it has the node's network.
"""

import os
import select
import signal
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from weavemesh.base.own_pod import is_in_pod

LOOK_INTERVAL_MS: Final = 2000
"""Between two looks at the connections of the node."""
END_S: Final = 1.0
"""A program has so long to end by itself. It cannot if it waits for room in its output. `stdio` waits longer."""
_PR_SET_PDEATHSIG: Final = 1
"""prctl(2): the process gets a signal when its parent ends."""
_STDIN, _STDOUT, STDERR = 0, 1, 2
_ESTABLISHED: Final = "01"
_LOOPBACK: Final = f"{int.from_bytes(IPv4Address('127.0.0.1').packed, sys.byteorder):08X}"
_K3S_PORT: Final = 10010
"""Other runtimes let the kernel choose the port at which they serve `kubectl exec`."""


@contextmanager
def ending_with_reader(output: int = _STDOUT, *, before_exit: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Within this block, the process exits with status 1 when the reader of `output` is gone, even during a write."""
    if sys.platform != "linux":
        # The plugin for kubectl: on macOS, poll is missing or fails for terminals. The next write ends the command.
        yield
        return
    streams = _exec_streams()
    finished, running = os.pipe()

    def watch() -> None:
        if _wait_for_reader_end(streams, output=output, unless=finished):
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
    import ctypes  # not at the top: only `capture` needs them
    import subprocess

    streams, prctl = _exec_streams(), ctypes.CDLL(None).prctl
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
    if _wait_for_reader_end(streams, output=_STDOUT, unless=finished):
        end()
    return status if (status := program.wait()) >= 0 else 1


def _wait_for_reader_end(streams: set[tuple[str, str]], *, output: int, unless: int) -> bool:
    """True when the reader is gone. False if the other end of the pipe `unless` is closed before that."""
    watched = select.poll()
    for descriptor in (unless, output, *((_STDIN,) if is_in_pod() else ())):
        watched.register(descriptor, 0)  # only errors: the other end is closed
    while not (closed := dict(watched.poll(LOOK_INTERVAL_MS if streams else None))):
        # Look twice: the kernel's list can skip a connection while others change.
        if not streams & _local_connections() and not streams & _local_connections():
            return True
    return unless not in closed


def _exec_streams() -> set[tuple[str, str]]:
    """The connections of which one carries this `kubectl exec`. Empty if the process was started in another way."""
    has_parent_outside = os.getppid() == 0 and os.getpid() != 1
    return _local_connections() if is_in_pod() and has_parent_outside else set()


def _local_connections() -> set[tuple[str, str]]:
    """Both ends of the TCP connections within this host that could be between the kubelet and the runtime."""
    try:
        first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
        rows = [line.split()[1:4] for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    except OSError:
        return set()

    def is_possible(end: str) -> bool:
        address, _, port = end.partition(":")
        return address == _LOOPBACK and (first <= int(port, 16) <= last or int(port, 16) == _K3S_PORT)

    return {
        (near, far) for near, far, state in rows if state == _ESTABLISHED and is_possible(near) and is_possible(far)
    }
