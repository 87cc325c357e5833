"""Runs a `wireguard-go` process with its TUN device, and configures it through its control socket.

The process outlives the agent: it runs in its own session and inherits neither our pipes nor our environment. A
restarted agent finds the process by its socket and reuses it. The process exits when its interface is deleted. Keys are
only ever sent over the socket, whose protocol is implemented in `uapi.py`.

On a Kubernetes node, the process runs in a dedicated pod (`held`) that outlives the agent's pod. The dedicated pod
locks the socket directory while it owns the device or is about to create it. If the directory is not locked, for
example because that pod was deleted, the agent runs the process itself until a new pod takes over the device (`hold`).

Socket paths belong to the file system rather than to a network namespace, so a responsive socket may serve an interface
of the same name in another namespace. A socket that the kernel does not list for this namespace is left alone.
"""

import asyncio
import errno
import fcntl
import os
import shutil
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, Literal

from weavemesh.base.doubling_delay import DoublingDelay
from weavemesh.base.errors import permission_remedy
from weavemesh.base.formatting import program_error
from weavemesh.base.types import IPNetwork, PrivateKey, PublicKey
from weavemesh.linux import codes
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.wireguard import uapi
from weavemesh.linux.wireguard.device import DeviceError, DeviceState, SetPeer, port_is_taken

PROGRAM: Final = "wireguard-go"
SOCKET_DIR: Final = Path("/var/run/wireguard")

_ANSWER_BYTES_MAX: Final = 64 << 20
"""Maximum size of a response. It allows 100,000 peers, at about 400 bytes per peer and 30 per allowed IP."""
_ANSWER_TIMEOUT_S: Final = 10.0
"""Timeout for a request to wireguard-go. Even a busy host with thousands of peers responds within a second."""
_START_TIMEOUT_S: Final = 10.0
_START_TIMEOUT_S_MAX: Final = 160.0
"""Upper bound of the timeout for starting wireguard-go. The timeout doubles each time it expires, so that the process
eventually starts even on an overloaded host.
"""
_EXIT_TIMEOUT_S: Final = 5.0
_POLL_S: Final = 0.01
_LISTENING: Final = 0x10000
"""The flag that marks a listening socket in /proc/net/unix (__SO_ACCEPTCON in Linux include/uapi/linux/net.h)."""


class Userspace:
    """A `Device` backed by a wireguard-go process and its TUN interface, in the calling thread's network namespace."""

    datapath = f"userspace ({PROGRAM})"
    link_kind = "tun"

    def __init__(self, interface: str, *, held: bool = False) -> None:
        """Create a handle for the wireguard-go device `interface`.

        Set `held` if a separate Kubernetes pod normally runs wireguard-go. The agent then starts the process only if
        that pod is missing.
        """
        self._interface = interface
        self._held = held
        self._was_served = False
        self._start_timeout = DoublingDelay(first_s=_START_TIMEOUT_S, longest_s=_START_TIMEOUT_S_MAX)
        self._path = SOCKET_DIR / f"{interface}.sock"
        self._socket_lock = asyncio.Lock()
        self._reader = uapi.StateReader()

    def is_held(self) -> bool:
        """Return whether a dedicated pod runs wireguard-go or is about to start it."""
        return self._held and self._is_locked()

    async def is_created_externally(self) -> bool:
        """Return whether a separate Kubernetes pod runs wireguard-go and creates the interface.

        This waits a while for that pod to start, unless wireguard-go has responded before. In that case, a missing pod
        must have been deleted.
        """
        if not self._held:
            return False
        deadline = time.monotonic() + (0.0 if self._was_served else _START_TIMEOUT_S)
        while not self._is_locked():
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(_POLL_S)
        return True

    async def create(self) -> None:
        """Start wireguard-go, or wait for its dedicated pod to do so, and return once the control socket responds."""
        if await self._wait_until_served():
            return
        program = shutil.which(PROGRAM)
        if program is None:
            raise DeviceError(f"{PROGRAM} is not installed any more", remedy="install it again")
        if await self.socket_namespace() == "other":
            raise self.foreign_socket_error()
        # Without LOG_LEVEL, wireguard-go writes startup errors to the pipe, and redirects its output to /dev/null once
        # it is running. Our environment is not passed on, because it may contain the cluster secret.
        process = await asyncio.create_subprocess_exec(
            program,
            self._interface,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
            env={"PATH": os.defpath},
        )
        timeout_s = self._start_timeout.current_s
        try:
            async with asyncio.timeout(timeout_s):
                output, _ = await process.communicate()
        except TimeoutError:
            self._start_timeout.double()
            # The process may have exited just after the timeout.
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()
            raise DeviceError(
                f"{PROGRAM} did not start within {timeout_s:.0f} s",
                remedy="check whether this host is overloaded; the agent tries again and waits longer",
            ) from None
        if process.returncode != 0:
            # Use only the last line, because wireguard-go prints a banner first if the kernel also has WireGuard.
            last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
            raise DeviceError(
                f"{PROGRAM} did not start: {program_error(last_line, status=await process.wait())}",
                remedy="check that /dev/net/tun can be opened, or use the kernel's WireGuard",
            )
        await self.read()

    async def _wait_until_served(self) -> bool:
        """Wait until wireguard-go, running in a separate Kubernetes pod, responds. Return False if that pod does not
        exist or exits.

        The pod is detected by its lock on the socket directory. A terminating pod keeps the lock for a moment after its
        device is gone, so the lock is checked repeatedly.
        """
        try:
            async with asyncio.timeout(_START_TIMEOUT_S):
                while self.is_held():
                    if await self.socket_namespace() == "this":
                        await self.read()
                        return True
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise DeviceError(f"the pod that runs {PROGRAM} does not answer", remedy="see its log") from None
        return False

    async def hold(self) -> None:
        """Lock the socket directory and delete any existing device, so that this process can exec wireguard-go.

        Waits while another process holds the lock. Raises DeviceError if the old wireguard-go process does not exit,
        and OSError if locking or deleting fails.
        """
        SOCKET_DIR.mkdir(mode=0o755, parents=True, exist_ok=True)
        lock = os.open(SOCKET_DIR, os.O_RDONLY)
        await asyncio.to_thread(fcntl.flock, lock, fcntl.LOCK_EX)
        os.set_inheritable(lock, True)
        request = rtnetlink.delete_link(self._interface)
        await rtnetlink.in_thread(lambda netlink: netlink.perform(request, allowed=(errno.ENODEV,)))
        await self.wait_until_gone()

    def _is_locked(self) -> bool:
        try:
            lock = os.open(SOCKET_DIR, os.O_RDONLY)
        except FileNotFoundError:
            return False
        try:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        finally:
            os.close(lock)
        return False

    async def is_served(self) -> bool:
        """Return whether a wireguard-go process serves the interface.

        Raises DeviceError if the control socket belongs to another network namespace.
        """
        namespace = await self.socket_namespace()
        if namespace == "other":
            raise self.foreign_socket_error()
        return namespace == "this"

    async def socket_namespace(self) -> Literal["this", "other"] | None:
        """Return "this" or "other", depending on whether the process that listens on wireguard-go's control socket is
        in this network namespace. Return None if no process listens.
        """
        try:
            _, writer = await asyncio.open_unix_connection(self._path)
        except (FileNotFoundError, ConnectionRefusedError):
            return None
        except OSError as error:
            raise DeviceError(
                f"{self._path} cannot be opened ({error.strerror})",
                remedy=permission_remedy(),
                code=codes.NO_PERMISSION,
            ) from error
        writer.close()
        return "this" if await asyncio.to_thread(self._has_local_listener) else "other"

    def foreign_socket_error(self) -> DeviceError:
        """Return the error to raise when the control socket belongs to another network namespace."""
        return DeviceError(
            f"{self._path} is the control socket of an interface {self._interface} in another network namespace",
            remedy="choose another name with `weavemesh set --interface NAME`, or give this agent its own "
            f"{SOCKET_DIR} (in a mount namespace)",
            code=codes.INTERFACE_TAKEN,
        )

    async def read(self) -> DeviceState:
        """Return the device's settings, and its peers with their counters."""
        response = await self._request(uapi.GET)
        self._was_served = True
        try:
            return self._reader.read(response)
        except uapi.UapiViolation as error:
            raise DeviceError(f"{PROGRAM} gave {error}") from error

    async def configure(self, *, private_key: PrivateKey | None, listen_port: int | None) -> None:
        """Set the private key and the listen port. None leaves a setting unchanged."""
        await self._request(uapi.encode_device(private_key=private_key, listen_port=listen_port))

    async def set_peers(self, changes: Sequence[SetPeer]) -> None:
        """Add or update peers in the given order, in a single request."""
        await self._request(uapi.encode_peers(changes))

    async def renew_peer(self, peer: SetPeer) -> None:
        """Remove a peer and add it again, which cancels any handshake in progress."""
        await self._request(uapi.encode_renewal(peer))

    async def discard_allowed_ips(self, allowed_ips: tuple[IPNetwork, ...]) -> None:
        """Remove the given allowed IPs from whichever peers have them."""
        await self._request(uapi.encode_discard(allowed_ips))

    async def remove_peer(self, public_key: PublicKey) -> None:
        """Remove a peer if it exists."""
        await self._request(uapi.encode_removal(public_key))

    async def wait_until_gone(self) -> bool:
        """Wait for wireguard-go to exit after its interface was deleted, and remove any stale control socket.

        Returns whether a stale socket was removed. Raises DeviceError if the process does not exit within 5 s.
        """
        try:
            async with asyncio.timeout(_EXIT_TIMEOUT_S):
                # An exiting wireguard-go unlinks its socket path, even if a new process has already bound that path, so
                # wait for the exit. The process is not our child, so poll for its listening socket instead. The kernel
                # lists that socket until the process exits, even if the socket file is deleted.
                while await asyncio.to_thread(self._has_local_listener):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise DeviceError(f"the {PROGRAM} of {self._interface} does not exit") from None
        if not self._path.is_socket() or await self.socket_namespace() is not None:
            return False
        self._path.unlink(missing_ok=True)
        return True

    async def close(self) -> None:
        """Do nothing, because no connection is kept open between requests."""

    async def _request(self, request: str) -> str:
        """Send a request to wireguard-go and return the response. Raises DeviceError on an error response or no
        response.
        """
        try:
            async with self._socket_lock, asyncio.timeout(_ANSWER_TIMEOUT_S):
                response = await self._exchange(request.encode("ascii"))
        except TimeoutError as error:
            raise DeviceError(f"{PROGRAM} does not answer on {self._path}") from error
        except (OSError, asyncio.IncompleteReadError) as error:
            reason = getattr(error, "strerror", None) or "it has closed the connection"
            raise DeviceError(f"{PROGRAM} does not answer on {self._path} ({reason})") from error
        except asyncio.LimitOverrunError as error:
            raise DeviceError(f"{PROGRAM} answered with more than {_ANSWER_BYTES_MAX} bytes") from error
        try:
            text = response.decode("ascii")
            number = uapi.decode_errno(text)
        except (UnicodeDecodeError, uapi.UapiViolation) as error:
            raise DeviceError(f"{PROGRAM} gave an answer that is not in WireGuard's configuration protocol") from error
        if number == errno.EADDRINUSE:
            raise port_is_taken()
        if number:
            raise DeviceError(f"{PROGRAM} refused: {os.strerror(number)}")
        return text

    async def _exchange(self, request: bytes) -> bytes:
        reader, writer = await asyncio.open_unix_connection(self._path, limit=_ANSWER_BYTES_MAX)
        try:
            writer.write(request)
            return await reader.readuntil(b"\n\n")
        finally:
            writer.close()

    def _has_local_listener(self) -> bool:
        """Return whether a process in this thread's network namespace listens on the control socket.

        Only listening sockets in /proc/net/unix count. An accepted connection has the same path, but is listed in the
        client's namespace, so it can appear here even if the server is in another namespace (see unix_stream_connect in
        Linux net/unix/af_unix.c).
        """
        names = {str(self._path), str(self._path).removeprefix("/var")}
        file_name = self._path.name
        with Path("/proc/thread-self/net/unix").open(encoding="utf-8", errors="replace") as listing:
            # Skip the header line. The columns are: Num RefCount Protocol Flags Type St Inode Path.
            next(listing, None)
            fields = (line.rstrip("\n").split(maxsplit=7) for line in listing if file_name in line)
            return any(len(f) == 8 and f[7] in names and int(f[3], 16) & _LISTENING for f in fields)


def is_installed() -> bool:
    """Return whether wireguard-go is in PATH."""
    return shutil.which(PROGRAM) is not None
