"""A listening unix socket that only its owner can use. It never replaces the socket of a running agent.

The local API (`weavemesh.api.server`) and the CNI server (`weavemesh.containers.cni.server`) use it.
"""

import asyncio
import errno
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Self

from weavemesh.base import node_remedies
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import other_agent_remedy, with_node_note

SOCKET_PATH_BYTES_MAX = 107
"""Maximum length of a socket path. sun_path holds 108 bytes, including the terminating NUL (see unix(7))."""

# The kernel caps the listen backlog at net.core.somaxconn.
_BACKLOG = 4096
_TEMPORARY_SUFFIX = ".new"
_NO_DESCRIPTORS_PAUSE_S = 0.1
_OUT_OF_RESOURCES = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class LocalSocket:
    """A private unix socket that listens from `open` until `close`."""

    def __init__(self, listener: socket.socket, path: Path) -> None:
        self._listener = listener
        self._path = path
        self._inode = path.stat().st_ino
        self._pause: asyncio.TimerHandle | None = None

    @classmethod
    def open(cls, path: Path) -> Self:
        """Listen at `path` with mode 0600, replacing any stale socket of an agent that has exited.

        Raises UserError if another agent listens there, the path is too long, or the directory is not writable.
        """
        if len(os.fsencode(path)) > SOCKET_PATH_BYTES_MAX - len(_TEMPORARY_SUFFIX):
            raise UserError(
                f"the path of the socket {path} is too long",
                remedy=with_node_note("choose a shorter run directory with --run-dir", node_remedies.DIRECTORIES),
            )
        if _is_live(path):
            raise UserError(
                f"another weavemesh agent already listens on {path}",
                remedy=other_agent_remedy(on_a_host="stop it with `weavemesh stop`"),
            )
        try:
            return cls(listen_privately(path), path)
        except OSError as error:
            raise UserError(
                f"cannot listen on {path}: {error.strerror or error}",
                remedy="check that the run directory can be written",
            ) from error

    async def accept(self) -> socket.socket:
        """Return the next connection, waiting while the process is out of file descriptors or memory."""
        return await accept_connection(self._listener)

    def start_accepting(self, on_connection: Callable[[socket.socket], None]) -> None:
        """Call `on_connection` with each new connection until `stop_accepting`. This is an alternative to `accept`.

        Accepting pauses while the process is out of file descriptors or memory.
        """
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept_one, on_connection)

    def stop_accepting(self) -> None:
        """Stop accepting, and leave new connections in the kernel's backlog. Repeated calls do nothing."""
        if self._pause is not None:
            self._pause.cancel()
            self._pause = None
        if self._listener.fileno() >= 0:
            asyncio.get_running_loop().remove_reader(self._listener.fileno())

    def _accept_one(self, on_connection: Callable[[socket.socket], None]) -> None:
        """Accept a single connection, so that it is handled before the next connection is accepted."""
        try:
            connection, _ = self._listener.accept()
        except (BlockingIOError, InterruptedError, ConnectionAbortedError):
            return
        except OSError:
            self.stop_accepting()
            self._pause = asyncio.get_running_loop().call_later(
                _NO_DESCRIPTORS_PAUSE_S, self.start_accepting, on_connection
            )
            return
        connection.setblocking(False)
        on_connection(connection)

    def close(self) -> None:
        """Stop listening and remove the socket, unless another agent has replaced it. Repeated calls do nothing."""
        self._listener.close()
        with suppress(FileNotFoundError):
            if self._path.stat().st_ino == self._inode:
                self._path.unlink()


async def accept_connection(listener: socket.socket) -> socket.socket:
    """Return the listener's next connection, waiting while the process is out of file descriptors or memory."""
    while True:
        try:
            # `loop.sock_accept` is avoided because it leaks the connection if it is cancelled just as a client
            # connects.
            connection, _ = listener.accept()
        except BlockingIOError:
            await _wait_for_client(listener)
        except OSError as error:
            if error.errno not in (*_OUT_OF_RESOURCES, errno.ECONNABORTED):
                raise
            await asyncio.sleep(_NO_DESCRIPTORS_PAUSE_S)
        else:
            connection.setblocking(False)
            return connection


async def _wait_for_client(listener: socket.socket) -> None:
    loop, has_client = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listener, has_client.set)
    try:
        await has_client.wait()
    finally:
        loop.remove_reader(listener)


def _is_live(path: Path) -> bool:
    """Return whether a process is listening on the socket at `path`."""
    with socket.socket(socket.AF_UNIX) as probe:
        probe.setblocking(False)
        try:
            probe.connect(os.fspath(path))
        except BlockingIOError:
            # A process is listening, but its backlog is full.
            return True
        except OSError:
            return False
        return True


def listen_privately(path: Path) -> socket.socket:
    """Return a socket that listens at `path`.

    It is bound under a temporary name and then renamed, so that `path` is never missing or accessible to other users.
    """
    temporary = path.with_name(f"{path.name}{_TEMPORARY_SUFFIX}")
    temporary.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX)
    try:
        listener.setblocking(False)
        mask = os.umask(0o177)
        try:
            listener.bind(os.fspath(temporary))
        finally:
            os.umask(mask)
        listener.listen(_BACKLOG)
        temporary.replace(path)
    except OSError:
        listener.close()
        raise
    return listener
