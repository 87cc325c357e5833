"""Sends and answers probes. They use UDP, because packet filters often accept ping while dropping pod traffic.

The probes use ordinary sockets, so they are subject to path MTU discovery, and oversized packets are lost just as they
would be for an application in a pod.
"""

import asyncio
import secrets
import socket
from contextlib import suppress
from functools import partial
from typing import Self, cast

from weavemesh.base.host_port import PROBE_PORT
from weavemesh.base.types import IPAddress
from weavemesh.linux.netns import call_in
from weavemesh.mesh.connectivity.probing.probe_service import answered_nonce, encode_padded_response, encode_probe
from weavemesh.mesh.limits.flood_guard import FloodGuard

INTERVAL_S = 0.25
"""Time to wait for a reply before resending a probe."""

_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_WILDCARD_ADDRESSES = {4: "0.0.0.0", 6: "::"}


class ProbeSender(asyncio.DatagramProtocol):
    """Sends probes of one address family, from this host or from a pod."""

    def __init__(self) -> None:
        self._waiting: dict[int, asyncio.Event] = {}
        """For the nonce of each outstanding probe, an event that is set when its reply arrives."""

    @classmethod
    async def open(cls, version: int, netns_fd: int | None) -> Self:
        """Open a UDP socket for sending test packets from the network namespace `netns_fd`, or from this host if it is
        None.

        Raises OSError if the address family is unavailable.
        """
        _, sender = await asyncio.get_running_loop().create_datagram_endpoint(
            cls, sock=await socket_in(netns_fd, version)
        )
        return sender

    async def ask(self, address: IPAddress, packet_bytes: int, *, tries: int) -> bool:
        """Send a UDP test packet of the given size to `address` until it is answered, and return whether it was."""
        longer_header_bytes = 20 if address.version == 6 else 0
        nonce, answered = secrets.randbits(64), asyncio.Event()
        request = encode_probe(nonce, packet_bytes=packet_bytes - longer_header_bytes)
        self._waiting[nonce] = answered
        try:
            for _ in range(tries):
                self._transport.sendto(request, (str(address), PROBE_PORT))
                with suppress(TimeoutError):
                    async with asyncio.timeout(INTERVAL_S):
                        return await answered.wait()
            return False
        finally:
            del self._waiting[nonce]

    def close(self) -> None:
        self._transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Before Python 3.12, asyncio's UDP transport is not a subclass of DatagramTransport.
        self._transport = cast("asyncio.DatagramTransport", transport)

    def datagram_received(self, data: bytes, addr: object) -> None:  # noqa: ARG002 - the nonce identifies the answer
        if answered := self._waiting.get(answered_nonce(data) or 0):
            answered.set()


class ProbeResponder(asyncio.DatagramProtocol):
    """Answers probes inside a pod. Each reply is the same size as its request, so it cannot amplify traffic."""

    def __init__(self, sock: socket.socket) -> None:
        self._family, self._guard = sock.family, FloodGuard(sock)

    @classmethod
    async def open(cls, netns_fd: int) -> list[asyncio.BaseTransport]:
        """Start a responder for each available address family. The caller must close the returned transports."""
        transports: list[asyncio.BaseTransport] = []
        for version, wildcard in _WILDCARD_ADDRESSES.items():
            with suppress(OSError):
                sock = await socket_in(netns_fd, version)
                sock.bind((wildcard, PROBE_PORT))
                transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(partial(cls, sock), sock=sock)
                transports.append(transport)
        return transports

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # Before Python 3.12, asyncio's UDP transport is not a subclass of DatagramTransport.
        self._transport = cast("asyncio.DatagramTransport", transport)

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        is_admitted = self._guard.admits(socket.inet_pton(self._family, addr[0].partition("%")[0]))
        if is_admitted and (answer := encode_padded_response(data)) is not None:
            self._transport.sendto(answer, addr)


async def can_connect(address: IPAddress, port: int, *, netns_fd: int | None, timeout_s: float) -> bool:
    """Return whether a TCP connection to the address can be opened from the given network namespace."""
    with suppress(OSError, TimeoutError), await socket_in(netns_fd, address.version, socket.SOCK_STREAM) as sock:
        async with asyncio.timeout(timeout_s):
            await asyncio.get_running_loop().sock_connect(sock, (str(address), port))
            return True
    return False


async def socket_in(netns_fd: int | None, version: int, kind: int = socket.SOCK_DGRAM) -> socket.socket:
    """Create a non-blocking socket in the network namespace `netns_fd`, or on this host if it is None."""

    def make() -> socket.socket:
        sock = socket.socket(_FAMILIES[version], kind)
        sock.setblocking(False)
        if version == 6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        return sock

    return make() if netns_fd is None else await asyncio.to_thread(call_in, netns_fd, make)
