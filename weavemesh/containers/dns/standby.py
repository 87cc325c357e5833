"""Keeps the `stand_in` ready to run, and takes the DNS server's UDP sockets back from it.

A shell inherits the sockets, and waits on a pipe whose other end only the agent has. However the agent ends, the pipe
closes, and the shell executes the stand-in. The sockets never close, so queries wait in them instead of being lost.
"""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Collection
from contextlib import closing, suppress
from ipaddress import IPv4Address
from logging import WARNING
from pathlib import Path
from typing import IO, Final

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.private_file import write_private
from weavemesh.base.unix_socket import listen_privately
from weavemesh.containers.dns import stand_in

TIMEOUT_S: Final = 5.0
"""How long to wait for a stand-in, which may just be starting on a busy host."""

REPLACEMENT_PAUSE_S: Final = 0.1
"""Pause before a shell that has ended is replaced, in case each one ends at once."""

_SOCKETS_MAX: Final = 8
_READ_BYTES: Final = 1 << 16
_WAIT_THEN_EXECUTE: Final = 'read -r _; exec "$@"'


class Standby:
    """The shell that becomes the stand-in."""

    def __init__(self, run_dir: Path, *, on_lost: Callable[[], None]) -> None:
        """`on_lost` is called when the shell has ended without being released, as when it is killed."""
        self._run_dir, self._on_lost = run_dir, on_lost
        self._program = Path(stand_in.__file__).read_bytes()
        # An upgrade may replace the virtual environment, but not the interpreter to which it links.
        self._python = os.path.realpath(sys.executable)
        self._shell: subprocess.Popen[bytes] | None = None
        self.is_missing = False
        """True if the shell could not be started or has ended, so that `hold` must be called again."""

    async def hold(self, sockets: Collection[socket.socket]) -> None:
        """Start a shell that holds these UDP sockets, in place of an earlier one. A failure is only logged."""
        loop = asyncio.get_running_loop()
        if self._shell is not None and (pipe := self._pipe()):
            loop.remove_reader(pipe)
            self._shell.kill()
            await asyncio.to_thread(self._shell.communicate)
        self._shell = None
        try:
            self._shell = await asyncio.to_thread(self._start, sockets) if sockets else None
        except (OSError, UserError) as error:
            if not self.is_missing:
                log(WARNING, Event.KERNEL_FAILED, reason=f"mesh names will not resolve while no agent runs: {error}")
            self.is_missing = True
            return
        self.is_missing = False
        if pipe := self._pipe():
            # The writing end of a pipe has an event only once its reader is gone.
            loop.add_reader(pipe, self._note_end, pipe)

    def _pipe(self) -> IO[bytes] | None:
        """Return the pipe on which the shell waits, unless it has been released."""
        pipe = self._shell.stdin if self._shell else None
        return None if pipe is None or pipe.closed else pipe

    def _note_end(self, pipe: IO[bytes]) -> None:
        loop = asyncio.get_running_loop()
        loop.remove_reader(pipe)
        self.is_missing = True
        loop.call_later(REPLACEMENT_PAUSE_S, self._on_lost)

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
        if pipe := self._pipe():
            asyncio.get_running_loop().remove_reader(pipe)
            pipe.close()

    def is_running(self) -> bool:
        """Return whether the shell, or the stand-in that it has become, is running."""
        return self._shell is not None and self._shell.poll() is None


def take_sockets(run_dir: Path) -> tuple[dict[IPv4Address, socket.socket], socket.socket | None]:
    """End the stand-in, if one runs. This call blocks.

    Return its UDP sockets by their addresses, and the connection to pass to `forwarded_responses`.
    """
    with suppress(OSError), _connect(run_dir) as connection:
        _, descriptors, _, _ = socket.recv_fds(connection, 1, _SOCKETS_MAX)
        sockets = [socket.socket(fileno=descriptor) for descriptor in descriptors]
        for datagrams in sockets:
            datagrams.set_inheritable(False)
            datagrams.setblocking(False)
        return {IPv4Address(datagrams.getsockname()[0]): datagrams for datagrams in sockets}, connection.dup()
    return {}, None


async def forwarded_responses(connection: socket.socket) -> AsyncIterator[tuple[str, bytes]]:
    """Yield the clients and the responses that an ending stand-in has forwarded, and close the connection."""
    reader, writer = await asyncio.open_unix_connection(sock=connection)
    # The last line is incomplete if the stand-in is killed.
    with closing(writer), suppress(OSError, ValueError):
        async for line in reader:
            client, response = line.decode().split()
            yield client, bytes.fromhex(response)


def remove(run_dir: Path) -> None:
    """End the stand-in, if one runs, wait for that, and delete its files. No agent may serve DNS meanwhile."""
    with suppress(OSError), _connect(run_dir) as connection:
        while connection.recv(_READ_BYTES):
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
