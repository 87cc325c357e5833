"""Carries datagrams between this host and one peer over a TLS connection, for networks that block UDP.

    WireGuard device ⇄ UDP socket at 127.87.x.y ⇄ agent ══ TLS ══ agent ⇄ UDP socket ⇄ WireGuard device, or the relay

The peer is assigned a loopback address on this host. One UDP socket at that address represents the peer's WireGuard
port, and additional sockets represent its relay ports. Each frame holds a source port, a destination port and one
datagram. An empty frame is a heartbeat. Connectivity checks use the same framing but bypass the sockets, so a flood of
packets cannot crowd them out.

Datagrams that do not fit into a small buffer are dropped. Queueing them would delay all later datagrams and hide the
congestion from the TCP connections inside the tunnel.
"""

import asyncio
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

from msgspec import Struct

from gossip import FairBucket
from weavemesh.base.host_port import PROBE_PORT, RELAY_PORTS
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC
from weavemesh.mesh.connectivity.datagrams.udp_socket import DATAGRAM_BYTES_MAX
from weavemesh.mesh.control.transport.connection import TlsConnection
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.limits.lineages import LineageOf
from weavemesh.mesh.peers.peer import STREAM_NETWORK

DEVICE_PORT: Final = PROBE_PORT
"""Port number that stands for the WireGuard port of either end, in frames and on the loopback sockets.

The real port cannot be used, because the device binds it on all addresses. The device never binds the probe port.
"""
OWN_ADDRESS: Final = STREAM_NETWORK[1]
"""Loopback address to which datagrams from streams are delivered. It differs from 127.0.0.1, so that peers cannot reach
services bound to that address.
"""
QUEUED_BYTES_MAX: Final = 64 * 1024
"""Size of a stream's send queue at which outgoing tunnel packets are dropped."""
URGENT_QUEUED_BYTES_MAX: Final = 2 * QUEUED_BYTES_MAX
"""Size of a stream's send queue at which connectivity checks and heartbeats are dropped too."""
PACKETS_PER_READ: Final = 32
"""Maximum number of datagrams to read from one socket before yielding to other tasks."""
BYTES_PER_TOKEN: Final = 16 * 1024
"""Number of bytes that cost one token in the rate limit on streams, in addition to one token per datagram.

Encrypting 16 KiB takes about as much CPU time as handling one datagram.
"""
HEARTBEAT_INTERVAL_S: Final = 2.0
"""Interval between the empty frames that show the peer that the stream still works."""
SILENT_INTERVALS_MAX: Final = 4
"""Number of heartbeat intervals without a frame after which a stream is closed. Heartbeats are needed because TCP
cannot detect a failure on the far side of a proxy.
"""

PADDING_BYTES: Final = 2400
"""Size of the padding of a large check, which then fills about two TCP segments."""

_PORTS: Final = struct.Struct(">HH")
_PADDING: Final = _PORTS.pack(0, 0) + bytes(PADDING_BYTES)
"""A frame between ports that no socket can have. The receiver drops it."""


class StreamContext(Struct, frozen=True, kw_only=True):
    """Settings and resources shared by all streams of this host."""

    port: int
    """The UDP port of the WireGuard device."""
    packets: FairBucket
    """Token bucket that limits the combined packet rate of all streams in both directions."""
    lineage_of: LineageOf
    is_relayed: Callable[[IPv4Address, int], bool]
    """Returns whether this host relays the packets that a peer sends over its stream to a given UDP port.

    The arguments are the loopback address that stands for the peer on this host, and the port.
    """
    checks: Notifier[bytes, Endpoint, Endpoint]
    """Notified of each connectivity check that arrives over a stream, with its source and destination endpoints."""


class Stream:
    """The local end of a stream, which copies datagrams between loopback UDP sockets and a TLS connection."""

    def __init__(self, connection: TlsConnection, address: IPv4Address, context: StreamContext) -> None:
        self.connection = connection
        self.address = address
        self._context = context
        self._loop = asyncio.get_running_loop()
        self.opened_at = self._loop.time()
        self._device = (str(OWN_ADDRESS), context.port)
        self._own_address = str(OWN_ADDRESS)
        self._sockets: dict[int, socket.socket] = {}
        """Maps a UDP port of the peer to the loopback socket that stands in for that port on this host."""
        self._silent_intervals = 0
        self._retransmissions = 0
        connection.stream_receiver = self

    async def run(self) -> None:
        """Send heartbeats, and return when the connection has ended."""
        while self.connection.ending is None:
            self._send_urgent(b"")
            with suppress(TimeoutError):
                async with asyncio.timeout(HEARTBEAT_INTERVAL_S):
                    await self.connection.wait_closed()
            self._silent_intervals += 1
            if self._silent_intervals > SILENT_INTERVALS_MAX:
                self.connection.fail(LinkFailed("nothing arrives any more", Failure.LOST))

    def open_port(self, port: int) -> None:
        """Open a loopback socket that forwards the datagrams it receives over the stream to `port` on the peer.

        Raises OSError if the port is taken on this host.
        """
        if port in self._sockets:
            return
        opened = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        try:
            opened.bind((str(self.address), port))
        except OSError:
            opened.close()
            raise
        self._sockets[port] = opened
        self._resume(opened, port)

    def close_port(self, port: int) -> None:
        """Close the loopback socket that forwards datagrams over the stream to `port` on the peer."""
        if (opened := self._sockets.pop(port, None)) is not None:
            self._loop.remove_reader(opened)
            opened.close()

    def close(self, reason: str) -> list[int]:
        """Close the stream's TLS connection and loopback UDP sockets. Return the port numbers of those sockets."""
        self.connection.close(reason)
        ports = list(self._sockets)
        for port in ports:
            self.close_port(port)
        return ports

    def has_retransmitted(self) -> bool:
        """Return whether TCP has repaired a loss since the last call."""
        before = self._retransmissions
        self._retransmissions = self.connection.tcp_retransmissions()
        return self._retransmissions > before

    def send_check(self, content: bytes, *, source_port: int, port: int) -> None:
        """Send a connectivity check, or its answer, from a UDP port of this host to a port of the peer."""
        self._send_urgent(self._check_frame(content, source_port, port))

    def send_large_check(self, content: bytes, *, source_port: int, port: int) -> None:
        """Send a check, or its answer, so that it is lost if the link under the stream is full.

        A full link drops large packets, while small ones still fit. TCP also repairs its losses, so the probes of a
        test show none. A stream would thus seem better than UDP on the very same link. So the check is padded, and it
        is dropped if TCP has had trouble with the one before.
        """
        if not self.has_retransmitted() and not self.connection.is_tcp_queue_full():
            self._send_urgent(_PADDING, self._check_frame(content, source_port, port))

    def _check_frame(self, content: bytes, source_port: int, port: int) -> bytes:
        if source_port == self._context.port:
            source_port = DEVICE_PORT
        return _PORTS.pack(source_port, port) + content

    def receive(self, frame: bytes) -> None:
        """Deliver a frame from the peer. Datagrams may only go to the WireGuard device or to this host's relay."""
        self._silent_intervals = 0
        if len(frame) <= _PORTS.size:
            return
        source_port, port = _PORTS.unpack_from(frame)
        if frame.startswith(MAGIC, _PORTS.size):
            if port == DEVICE_PORT or (source_port == DEVICE_PORT and port in RELAY_PORTS):
                local = Endpoint(OWN_ADDRESS, self._context.port if port == DEVICE_PORT else port)
                self._context.checks.notify(frame[_PORTS.size :], Endpoint(self.address, source_port), local)
            return
        opened = self._sockets.get(source_port)
        if opened is None:
            return
        if port == DEVICE_PORT:
            destination = self._device
        elif source_port == DEVICE_PORT and self._context.is_relayed(self.address, port):
            destination = self._own_address, port
        else:
            return
        # A full buffer or a firewall may reject the datagram, which is ordinary packet loss.
        with suppress(OSError):
            opened.sendto(frame[_PORTS.size :], destination)

    def charge(self, *, size: int, frames: int) -> float:
        """Count datagrams against the rate limit of all streams. Return how many seconds this stream must pause."""
        lineage = self._context.lineage_of(self.connection.peer)
        now = self._loop.time()
        self._context.packets.spend(lineage, now, count=frames + size / BYTES_PER_TOKEN)
        return self._context.packets.ready_at(lineage, now) - now

    def _send_urgent(self, *frames: bytes) -> None:
        if self.connection.queued_bytes < URGENT_QUEUED_BYTES_MAX:
            self.connection.send_all(list(frames))

    def _read(self, opened: socket.socket, port: int) -> None:
        """Forward datagrams from a loopback socket to the peer over TLS. Drop them if the send queue is full."""
        frames = []
        size = 0
        count = 0
        free_bytes = QUEUED_BYTES_MAX - self.connection.queued_bytes
        device_port = self._context.port
        device_header = _PORTS.pack(DEVICE_PORT, port)
        with suppress(BlockingIOError):
            while count < PACKETS_PER_READ:
                datagram, (_, source_port) = opened.recvfrom(DATAGRAM_BYTES_MAX)
                count += 1
                if size >= free_bytes:
                    continue
                if source_port == device_port:
                    header = device_header
                elif source_port in RELAY_PORTS:
                    header = _PORTS.pack(source_port, port)
                else:
                    # Only the WireGuard device and the relay may send through a stream.
                    continue
                frames.append(header + datagram)
                size += len(datagram)
        if frames:
            self.connection.send_all(frames)
        if (pause_s := self.charge(size=size, frames=count)) > 0:
            # While reading is paused, the kernel drops whatever overflows the socket's buffer.
            self._loop.remove_reader(opened)
            self._loop.call_later(pause_s, self._resume, opened, port)

    def _resume(self, opened: socket.socket, port: int) -> None:
        if opened.fileno() >= 0:
            self._loop.add_reader(opened, self._read, opened, port)
