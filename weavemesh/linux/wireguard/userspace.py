"""WireGuard in user space: runs one `wireguard-go` process with its TUN device, and controls it through its socket.

The process outlives the agent: it has its own session, and neither our pipes nor our environment. An agent that starts
finds the process by its socket and uses it again. The process ends when its interface is deleted. Keys are sent only
over the socket; `uapi.py` has the protocol.

On a Kubernetes node, the process runs in its own pod (`held`), which outlives the agent's pod. That pod locks the
socket's folder while it has the device or is about to create it. If the folder is not locked, for example because that
pod was deleted, the agent runs the process itself. The next such pod takes the device over (`hold`).

The socket's path belongs to the file system, not to the network namespace. So a socket that answers may serve an
interface of the same name in another namespace. The kernel lists the sockets of this namespace; a socket that is not
listed is left alone.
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

from weavemesh.base.errors import permission_remedy
from weavemesh.base.formatting import program_error
from weavemesh.base.types import IPNetwork, PrivateKey, PublicKey
from weavemesh.linux import codes
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.wireguard import uapi
from weavemesh.linux.wireguard.device import DeviceError, DeviceState, SetPeer, port_is_taken

PROGRAM: Final = "wireguard-go"
SOCKET_FOLDER: Final = Path("/var/run/wireguard")

_ANSWER_BYTES_MAX: Final = 64 << 20
"""Enough for 100,000 peers: a peer takes about 400 bytes, and an allowed IP 30."""
_ANSWER_TIMEOUT_S: Final = 10.0
"""Even a busy host with thousands of peers answers within a second."""
_START_TIMEOUT_S: Final = 10.0
_START_TIMEOUT_S_MAX: Final = 160.0
"""Each start that times out doubles the time for the next one. Otherwise none might succeed on an overloaded host."""
_END_TIMEOUT_S: Final = 5.0
_POLL_S: Final = 0.01
_LISTENING: Final = 0x10000
"""The flag of a listening socket in /proc/net/unix (Linux include/uapi/linux/net.h, __SO_ACCEPTCON)."""


class Userspace:
    """One wireguard-go process and its TUN interface, in the network namespace of the calling thread."""

    datapath = f"userspace ({PROGRAM})"
    link_kind = "tun"

    def __init__(self, interface: str, *, held: bool = False) -> None:
        """`held`: another pod runs the process, as long as it exists."""
        self._interface = interface
        self._held = held
        self._was_served = False
        self._start_timeout_s = _START_TIMEOUT_S
        self._path = SOCKET_FOLDER / f"{interface}.sock"
        self._socket_lock = asyncio.Lock()
        self._reader = uapi.StateReader()

    def is_held(self) -> bool:
        """See Device."""
        return self._held and self._is_locked()

    async def is_made_by_others(self) -> bool:
        """See Device. Waits for the other pod, unless its process was used before: then that pod was deleted."""
        if not self._held:
            return False
        deadline = time.monotonic() + (0.0 if self._was_served else _START_TIMEOUT_S)
        while not self._is_locked():
            if time.monotonic() > deadline:
                return False
            await asyncio.sleep(_POLL_S)
        return True

    async def create(self) -> None:
        """See Device. Return when the control socket answers."""
        if await self._wait_until_served():
            return
        program = shutil.which(PROGRAM)
        if program is None:
            raise DeviceError(f"{PROGRAM} is not installed any more", remedy="install it again")
        if await self.socket_namespace() == "other":
            raise self.foreign_socket_error()
        # Without LOG_LEVEL, wireguard-go writes to the pipe why it cannot start. If it starts, it replaces the pipe by
        # /dev/null. Our environment may contain the cluster secret, so it is not passed on.
        process = await asyncio.create_subprocess_exec(
            program,
            self._interface,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
            env={"PATH": os.defpath},
        )
        timeout_s = self._start_timeout_s
        try:
            async with asyncio.timeout(timeout_s):
                output, _ = await process.communicate()
        except TimeoutError:
            self._start_timeout_s = min(2 * timeout_s, _START_TIMEOUT_S_MAX)
            with suppress(ProcessLookupError):  # it has just ended
                process.kill()
            await process.wait()
            raise DeviceError(
                f"{PROGRAM} did not start within {timeout_s:.0f} s",
                remedy="check whether this host is overloaded; the agent tries again and waits longer",
            ) from None
        if process.returncode != 0:
            # It begins with a banner if the kernel has WireGuard, too.
            last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
            raise DeviceError(
                f"{PROGRAM} did not start: {program_error(last_line, status=await process.wait())}",
                remedy="see that /dev/net/tun can be opened, or use the kernel's WireGuard",
            )
        await self.read()

    async def _wait_until_served(self) -> bool:
        """Wait for the process of the other pod. False if there is no such pod, or as soon as it has ended.

        A pod that is ending still has the lock for a moment after its device is gone.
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
        """Lock the device for the program that this process will execute, and delete an existing device.

        Waits while another process has the lock. DeviceError, OSError.
        """
        SOCKET_FOLDER.mkdir(mode=0o755, parents=True, exist_ok=True)
        lock = os.open(SOCKET_FOLDER, os.O_RDONLY)
        await asyncio.to_thread(fcntl.flock, lock, fcntl.LOCK_EX)
        os.set_inheritable(lock, True)
        request = rtnetlink.delete_link(self._interface)
        await rtnetlink.in_thread(lambda netlink: netlink.perform(request, allowed=(errno.ENODEV,)))
        await self.wait_until_gone()

    def _is_locked(self) -> bool:
        try:
            lock = os.open(SOCKET_FOLDER, os.O_RDONLY)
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
        """See Device. False if the process cannot be reached. DeviceError if the socket is of another namespace."""
        namespace = await self.socket_namespace()
        if namespace == "other":
            raise self.foreign_socket_error()
        return namespace == "this"

    async def socket_namespace(self) -> Literal["this", "other"] | None:
        """The network namespace of the interface that the control socket serves. None if no process serves it."""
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
        return "this" if await asyncio.to_thread(self._is_listed_here) else "other"

    def foreign_socket_error(self) -> DeviceError:
        """The error if the socket belongs to another network namespace."""
        return DeviceError(
            f"{self._path} is the control socket of an interface {self._interface} in another network namespace",
            remedy=f"choose another name with --interface, or give this agent its own {SOCKET_FOLDER} "
            "(in a mount namespace)",
            code=codes.INTERFACE_TAKEN,
        )

    async def read(self) -> DeviceState:
        """See Device."""
        answer = await self._request(uapi.GET)
        self._was_served = True
        try:
            return self._reader.read(answer)
        except uapi.UapiViolation as error:
            raise DeviceError(f"{PROGRAM} gave {error}") from error

    async def configure(self, *, private_key: PrivateKey | None, listen_port: int | None) -> None:
        """See Device."""
        await self._request(uapi.encode_device(private_key=private_key, listen_port=listen_port))

    async def set_peers(self, changes: Sequence[SetPeer]) -> None:
        """See Device."""
        await self._request(uapi.encode_peers(changes))

    async def renew_peer(self, peer: SetPeer) -> None:
        """See Device."""
        await self._request(uapi.encode_renewal(peer))

    async def discard_allowed_ips(self, allowed_ips: tuple[IPNetwork, ...]) -> None:
        """See Device."""
        await self._request(uapi.encode_discard(allowed_ips))

    async def remove_peer(self, public_key: PublicKey) -> None:
        """See Device."""
        await self._request(uapi.encode_removal(public_key))

    async def wait_until_gone(self) -> bool:
        """Wait until the process of the deleted interface has ended. True if it left its socket, which is removed.

        DeviceError if it does not end within 5 s.
        """
        try:
            async with asyncio.timeout(_END_TIMEOUT_S):
                # There is no event for the end of a process that is not our child. Its listening socket is listed until
                # it ends, even if the file is deleted. When it ends, it deletes the file, even that of a new process.
                while await asyncio.to_thread(self._is_listed_here):  # noqa: ASYNC110
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise DeviceError(f"the {PROGRAM} of {self._interface} does not end") from None
        if not self._path.is_socket() or await self.socket_namespace() is not None:
            return False
        self._path.unlink(missing_ok=True)
        return True

    async def close(self) -> None:
        """See Device: each request has its own connection."""

    async def _request(self, request: str) -> str:
        """Send a request and return the answer. DeviceError if the answer is an error, or if there is none."""
        try:
            async with self._socket_lock, asyncio.timeout(_ANSWER_TIMEOUT_S):
                answer = await self._exchange(request.encode("ascii"))
        except TimeoutError as error:
            raise DeviceError(f"{PROGRAM} does not answer on {self._path}") from error
        except (OSError, asyncio.IncompleteReadError) as error:
            reason = getattr(error, "strerror", None) or "it has closed the connection"
            raise DeviceError(f"{PROGRAM} does not answer on {self._path} ({reason})") from error
        except asyncio.LimitOverrunError as error:
            raise DeviceError(f"{PROGRAM} answered with more than {_ANSWER_BYTES_MAX} bytes") from error
        try:
            text = answer.decode("ascii")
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

    def _is_listed_here(self) -> bool:
        """True if a process in this thread's network namespace listens on the socket, by /proc/net/unix.

        Sockets of connections have the same path, but the namespace of the client, which may be ours. So only the
        listening socket counts (Linux net/unix/af_unix.c, unix_stream_connect).
        """
        names = {str(self._path), str(self._path).removeprefix("/var")}
        with Path("/proc/thread-self/net/unix").open(encoding="utf-8", errors="replace") as listing:
            next(listing, None)  # the heading
            # Num RefCount Protocol Flags Type St Inode Path
            fields = (line.rstrip("\n").split(maxsplit=7) for line in listing)
            return any(len(f) == 8 and f[7] in names and int(f[3], 16) & _LISTENING for f in fields)


def is_installed() -> bool:
    """True if the program is in PATH."""
    return shutil.which(PROGRAM) is not None
