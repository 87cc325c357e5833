"""UDP sockets for probes inside the tunnels, built on asyncio-dgram.

A datagram that cannot be sent is counted as lost instead of raising an error. Encryption is left to the tunnel.
"""

import errno
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from typing import Final, Self, cast

import asyncio_dgram

from weavemesh.base.errors import UserError
from weavemesh.base.host_port import plain_host
from weavemesh.linux import codes
from weavemesh.linux.wireguard.device import port_is_taken
from weavemesh.mesh.limits.flood_guard import FloodGuard

DATAGRAM_BYTES_MAX: Final = 65507
"""Maximum UDP payload over IPv4: 65,535 bytes minus the IP and UDP headers."""

_RECEIVE_BATCH_MAX: Final = 64
_PMTUDISC_PROBE = 3
_IP_MTU_DISCOVER = 10  # linux/in.h
_IPV6_MTU_DISCOVER = 23  # linux/in6.h


def set_dont_fragment(plain: socket.socket) -> None:
    """Make a socket send datagrams unfragmented (with the DF bit in IPv4), ignoring the kernel's cached path MTU."""
    if plain.family == socket.AF_INET:
        plain.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
    else:
        plain.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)


class DatagramSocket:
    """A bound UDP socket. A single reader iterates over it, and must keep up because the receive queue is unbounded."""

    def __init__(
        self,
        plain: socket.socket,
        stream: asyncio_dgram.aio.DatagramServer,
        guard: FloodGuard,
        *,
        port: int,
        interface: str | None,
    ) -> None:
        """Wrap the bound UDP socket `plain`. `stream` must be the asyncio-dgram wrapper for the same socket."""
        self._plain = plain
        self._guard = guard
        self._stream = stream
        self._port = port
        self._interface = interface
        self.lost = 0
        """Number of datagrams that the kernel refused to send or reported as undeliverable."""

    @classmethod
    async def bind(
        cls,
        address: str,
        port: int,
        *,
        interface: str | None = None,
        dont_fragment: bool = False,
        blocked: Callable[[bytes], None] = lambda _: None,
    ) -> Self:
        """Open a socket on a local address and port (0 for any free port), optionally bound to `interface`.

        If the interface is deleted and recreated, the next `send` rebinds the socket. `dont_fragment` disables
        fragmentation. `blocked` is called with the packed address of each source that is blocked for flooding. Raises
        UserError if the port is taken or the address does not belong to this host.
        """
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        plain = socket.socket(family, socket.SOCK_DGRAM)
        try:
            plain.setblocking(False)
            if interface is not None:
                plain.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, interface.encode())
            if dont_fragment:
                set_dont_fragment(plain)
            plain.bind((address, port))
        except OSError as error:
            plain.close()
            why = (
                "is taken by another process"
                if error.errno == errno.EADDRINUSE
                else f"cannot be used: {error.strerror}"
            )
            raise UserError(
                f"UDP port {port} of {address} {why}",
                remedy="stop that process, because this port is fixed",
                code=codes.UDP_PORT_TAKEN,
            ) from error
        port = plain.getsockname()[1]
        stream = await asyncio_dgram.from_socket(plain)
        assert isinstance(stream, asyncio_dgram.aio.DatagramServer)
        return cls(plain, stream, FloodGuard(plain, blocked=blocked), port=port, interface=interface)

    @property
    def port(self) -> int:
        return self._port

    async def send(self, content: bytes, to: tuple[str, int]) -> None:
        """Send one datagram to an IP address and port, waiting only while the send buffer is full."""
        assert len(content) <= DATAGRAM_BYTES_MAX, f"a datagram of {len(content)} bytes"
        while True:
            try:
                return await self._stream.send(content, to)
            except asyncio_dgram.TransportClosed:
                return None
            except OSError:
                # The error concerns an earlier datagram (see `DatagramStream.exception` in asyncio-dgram 3.0). The
                # current datagram has not been sent yet, so retry it.
                self._note_loss()

    async def __aiter__(self) -> AsyncIterator[tuple[bytes, tuple[str, int]]]:
        """Yield each datagram with its source address and port until the socket is closed."""
        while True:
            try:
                arrived = [await self._stream.recv()]
            except asyncio_dgram.TransportClosed:
                return
            except OSError:
                self._note_loss()
                continue
            # Read in batches. asyncio reads only one datagram per loop iteration, so on a busy host responses would
            # time out.
            with suppress(OSError):
                while len(arrived) < _RECEIVE_BATCH_MAX:
                    arrived.append(self._plain.recvfrom(DATAGRAM_BYTES_MAX))
            for content, source in arrived:
                host, port, *_ = cast("tuple[str, int]", source)
                if self._guard.admits(socket.inet_pton(self._plain.family, host.partition("%")[0])):
                    yield content, (plain_host(host), port)

    def close(self) -> None:
        """Close the socket. Calling this again has no effect."""
        self._stream.close()

    def _note_loss(self) -> None:
        self.lost += 1
        if self._interface is not None:
            # Rebind in case the interface was recreated, because the binding refers to the old interface index.
            with suppress(OSError):
                self._stream.socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, self._interface.encode())


def refuse_taken_port(port: int) -> None:
    """Raise UserError if another process is using this UDP port over IPv4 or IPv6.

    Without this check, setting up the tunnel device would fail later with a less helpful error.
    """
    for family, address in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as plain:
                if family == socket.AF_INET6:
                    plain.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                plain.bind((address, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                raise port_is_taken(port) from error
