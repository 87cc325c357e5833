"""Keeps the `stand_in` ready to run, and takes the DNS server's UDP sockets back from it.

A shell inherits the sockets, and waits on a pipe whose other end only the agent has. However the agent ends, the pipe
closes, and the shell executes the stand-in. The sockets never close, so queries wait in them instead of being lost.
"""

import os
import socket
import subprocess
import sys
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address
from logging import WARNING
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.private_file import write_private
from weavemesh.base.unix_socket import listen_privately
from weavemesh.containers.dns import stand_in

TIMEOUT_S: Final = 5.0
"""How long to wait for a stand-in, which may just be starting on a busy host."""

_SOCKETS_MAX: Final = 8
_WAIT_THEN_EXECUTE: Final = 'read -r _; exec "$@"'


class Standby:
    """The shell that becomes the stand-in."""

    def __init__(self, run_dir: Path) -> None:
        self._run_dir = run_dir
        self._program = Path(stand_in.__file__).read_bytes()
        # An upgrade may replace the virtual environment, but not the interpreter to which it links.
        self._python = os.path.realpath(sys.executable)
        self._shell: subprocess.Popen[bytes] | None = None

    def hold(self, sockets: Collection[socket.socket]) -> None:
        """Start a shell that holds these UDP sockets, in place of an earlier one. A failure is only logged.

        This call blocks.
        """
        if self._shell is not None and self._shell.stdin and not self._shell.stdin.closed:
            self._shell.kill()
            self._shell.communicate()
        try:
            self._shell = self._start(sockets) if sockets else None
        except (OSError, UserError) as error:
            self._shell = None
            log(WARNING, Event.KERNEL_FAILED, reason=f"mesh names will not resolve while no agent runs: {error}")

    def _start(self, sockets: Collection[socket.socket]) -> "subprocess.Popen[bytes]":
        write_private(program := self._run_dir / stand_in.PROGRAM_FILE, self._program, overwrite=True)
        with listen_privately(self._run_dir / stand_in.SOCKET_FILE) as control:
            descriptors = [opened.fileno() for opened in (control, *sockets)]
            command = self._python, "-I", "-S", *map(str, (program, self._run_dir, *descriptors))
            return subprocess.Popen(
                ("/bin/sh", "-c", _WAIT_THEN_EXECUTE, "weavemesh-standby", *command),
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=descriptors,
                cwd="/",
                # The agent's environment may contain the cluster secret.
                env={},
                start_new_session=True,
            )

    def release(self) -> None:
        """Start the stand-in now, as the agent's end would."""
        if self._shell is not None and self._shell.stdin is not None:
            self._shell.stdin.close()

    def is_running(self) -> bool:
        """Return whether the shell, or the stand-in that it has become, is running."""
        return self._shell is not None and self._shell.poll() is None


def take_sockets(run_dir: Path) -> dict[IPv4Address, socket.socket]:
    """End the stand-in, if one runs, and return its UDP sockets by their addresses. This call blocks."""
    with suppress(OSError), _connect(run_dir) as connection:
        _, descriptors, _, _ = socket.recv_fds(connection, 1, _SOCKETS_MAX)
        sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
        for datagrams in sockets:
            datagrams.set_inheritable(False)
            datagrams.setblocking(False)
        return {IPv4Address(datagrams.getsockname()[0]): datagrams for datagrams in sockets}
    return {}


def remove(run_dir: Path) -> None:
    """End the stand-in, if one runs, wait for that, and delete its files. No agent may serve DNS meanwhile."""
    with suppress(OSError), _connect(run_dir) as connection:
        while connection.recv(1):
            pass
    for name in stand_in.FILES:
        with suppress(OSError):
            (run_dir / name).unlink()


def _connect(run_dir: Path) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    connection.settimeout(TIMEOUT_S)
    try:
        connection.connect(os.fspath(run_dir / stand_in.SOCKET_FILE))
    except OSError:
        connection.close()
        raise
    return connection
