"""Uses raw sockets to send and receive UDP datagrams on the WireGuard port and the relay ports without binding them.

Outgoing datagrams have the WireGuard port as their source, so NATs and firewalls treat them like WireGuard's own
traffic. The kernel copies incoming datagrams to the raw sockets, and a BPF filter passes only those that are addressed
to these ports and begin with the magic number of connectivity checks. Requires CAP_NET_RAW.
"""

import asyncio
import errno
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address
from typing import Final, Self

from gossip.adaptive_timeout import AdaptiveTimeout
from weavemesh.base.errors import UserError
from weavemesh.base.ip_packet import IpPacket, checksum
from weavemesh.base.types import Endpoint
from weavemesh.linux import bpf, codes
from weavemesh.mesh.connectivity.datagrams.check_packet import CHECK_BYTES
from weavemesh.mesh.limits.flood_guard import FloodGuard

QUEUE_MAX: Final = 4096
"""Maximum number of received datagrams waiting to be read. Further datagrams are dropped."""
QUEUED_S_MAX: Final = 2.0
"""How long a received datagram may wait to be read before it is dropped.

An overloaded host would otherwise spend all its CPU time on responses to checks that have already timed out, while its
peers keep repeating their own checks. Busy hosts wait longer for responses, so they extend this time too. With a fixed
time, a starved crowd would drop a quarter of its exchanges, and have to repeat them.
"""
_RECEIVE_BYTES: Final = 2048
_RECEIVE_BATCH_MAX: Final = 512
"""Maximum number of datagrams to read before yielding to other tasks, enough to drain a default-sized socket buffer."""
_UDP = struct.Struct(">HHHH")
_DESTINATION_PORT_OFFSET: Final = 2
_CHECKSUM_OFFSET: Final = 6
"""Position of the checksum, which is the last field of the UDP header."""
_SENDER: Final = slice(14, 18)
"""Position of the first four bytes of the sender's name in a check, relative to the start of the UDP header."""
_IPV6_CHECKSUM: Final = 7
_IP_PKTINFO: Final = 8
_IP_MTU_DISCOVER: Final = 10
_IPV6_RECVPKTINFO: Final = 49
_IPV6_PKTINFO: Final = 50
_DONT_FRAGMENT: Final = 3  # IP_PMTUDISC_PROBE: set DF and ignore the known path MTU

# These are the BPF opcodes (linux/filter.h) that only this module's filter needs.
_SET_X: Final = 0x01
_SET_X_TO_IPV4_HEADER_LENGTH: Final = 0xB1
_LOAD_HALF_AFTER_X: Final = 0x48
_JUMP_IF_GREATER: Final = 0x25
_JUMP_IF_AT_LEAST: Final = 0x35


class RawPort:
    """A raw UDP socket for each supported address family. A single reader receives datagrams by iterating over it."""

    def __init__(
        self, sockets: dict[int, socket.socket], *, port: int, others: range, magic: bytes, timeouts: AdaptiveTimeout
    ) -> None:
        self._sockets = sockets
        self._timeouts = timeouts
        self._guards = {
            version: FloodGuard(raw, first=_filter(version, port, others, magic), tag_offset=_SENDER.start)
            for version, raw in sockets.items()
        }
        self._port = port
        self._arrived: asyncio.Queue[tuple[float, bytes, Endpoint, Endpoint]] = asyncio.Queue(QUEUE_MAX)
        self.lost = 0
        """Number of datagrams that could not be sent, or were dropped because they were not read in time."""
        loop = asyncio.get_running_loop()
        self._clock = loop.time
        for version, raw in sockets.items():
            loop.add_reader(raw, self._receive, version, raw)

    @classmethod
    def open(cls, *, port: int, others: range, magic: bytes, timeouts: AdaptiveTimeout | None = None) -> Self:
        """Open raw sockets that receive the UDP datagrams sent to the WireGuard `port` or to the port range `others`.

        A datagram is received only if its payload starts with the 4-byte `magic`. `timeouts` is the estimate of the
        load. Raises UserError if the process is not permitted to open raw sockets.
        """
        sockets: dict[int, socket.socket] = {}
        try:
            for version, family in ((4, socket.AF_INET), (6, socket.AF_INET6)):
                with suppress(_NoFamily):
                    sockets[version] = _open(version, family)
        except PermissionError as error:
            for raw in sockets.values():
                raw.close()
            raise UserError(
                "raw sockets are not allowed here, and without them no path to other hosts can be found",
                remedy="run weavemesh as root, or with the capability CAP_NET_RAW",
                code=codes.NO_PERMISSION,
            ) from error
        return cls(sockets, port=port, others=others, magic=magic, timeouts=timeouts or AdaptiveTimeout())

    def send(self, content: bytes, to: Endpoint, *, local: Endpoint | None = None) -> None:
        """Send a datagram without blocking. The source endpoint is `local`, or by default WireGuard's own."""
        raw = self._sockets.get(to.address.version)
        if raw is None:
            self.lost += 1
            return
        source = self._port if local is None else local.port
        datagram = _UDP.pack(source, to.port, _UDP.size + len(content), 0) + content
        try:
            # NAT64 gateways drop datagrams without a checksum, and the kernel computes it only for IPv6.
            if to.address.version == 4:
                local = local or Endpoint(_source_address(to), source)
                datagram = datagram[:_CHECKSUM_OFFSET] + _ipv4_checksum(datagram, local, to) + content
            raw.sendmsg([datagram], _from(local), 0, (str(to.address), 0))
        except OSError:
            self.lost += 1

    async def __aiter__(self) -> AsyncIterator[tuple[bytes, Endpoint, Endpoint]]:
        """Yield each received datagram with its source and destination endpoints."""
        while True:
            arrived_at, content, source, local = await self._arrived.get()
            if self._clock() - arrived_at > self._timeouts.extend(QUEUED_S_MAX):
                self.lost += 1
            else:
                yield content, source, local

    def close(self) -> None:
        """Close the sockets. Calling this again has no effect."""
        loop = asyncio.get_running_loop()
        for raw in self._sockets.values():
            loop.remove_reader(raw)
            raw.close()
        self._sockets = {}

    def _receive(self, version: int, raw: socket.socket) -> None:
        """Read datagrams in a batch. On a busy host, reading one per event loop iteration would cause timeouts."""
        for _ in range(_RECEIVE_BATCH_MAX):
            try:
                content, ancillary, _, address = raw.recvmsg(_RECEIVE_BYTES, 128)
            except BlockingIOError:
                return
            except OSError:
                # The error is an ICMP report about a datagram sent earlier.
                continue
            self._take(version, content, ancillary, address)

    def _take(
        self, version: int, content: bytes, ancillary: list[tuple[int, int, bytes]], address: tuple[str, int]
    ) -> None:
        local: IPv4Address | IPv6Address
        source: IPv4Address | IPv6Address
        if version == 4:
            if (ip := IpPacket.parse(content)) is None:
                return
            local = IPv4Address(ip.destination)
            source = IPv4Address(ip.source)
            content = ip.payload
        else:
            packed = next((data for _, kind, data in ancillary if kind == _IPV6_PKTINFO), bytes(20))
            local = IPv6Address(packed[:16])
            source = IPv6Address(address[0].partition("%")[0])
        source_port, local_port, length, _ = _UDP.unpack_from(content)
        if source_port == 0:
            return
        endpoints = Endpoint(source, source_port), Endpoint(local, local_port)
        for check in _split_coalesced(content[_UDP.size : length]):
            if not self._guards[version].admits(source.packed, content[_SENDER].ljust(4)):
                return
            try:
                self._arrived.put_nowait((self._clock(), check, *endpoints))
            except asyncio.QueueFull:
                self.lost += 1


def _split_coalesced(payload: bytes) -> list[bytes]:
    """Return the datagrams of a payload that begins with a check.

    A current wireguard-go enables UDP_GRO on its port. The kernel then joins datagrams of equal length that arrive
    together, and raw sockets get them as one. An empty payload still counts as a datagram, so that it is charged.
    """
    return [payload[start : start + CHECK_BYTES] for start in range(0, len(payload), CHECK_BYTES)] or [payload]


class _NoFamily(Exception):
    """The kernel does not support this address family."""


def _open(version: int, family: int) -> socket.socket:
    try:
        raw = socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_UDP)
    except OSError as error:
        if error.errno == errno.EAFNOSUPPORT:
            raise _NoFamily from error
        raise
    raw.setblocking(False)
    if version == 4:
        raw.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _DONT_FRAGMENT)
    else:
        raw.setsockopt(socket.IPPROTO_IPV6, _IPV6_CHECKSUM, _CHECKSUM_OFFSET)
        raw.setsockopt(socket.IPPROTO_IPV6, _IPV6_RECVPKTINFO, 1)
    return raw


def _filter(version: int, port: int, others: range, magic: bytes) -> list[bpf.Instruction]:
    """Return a BPF program fragment that drops every packet that is not a connectivity check.

    It leaves the offset of the UDP header in register X. An IPv4 raw socket sees the packet from the IP header onwards,
    an IPv6 raw socket from the UDP header.
    """
    other_ports = others or range(port, port + 1)
    return [
        (_SET_X_TO_IPV4_HEADER_LENGTH, 0, 0, 0) if version == 4 else (_SET_X, 0, 0, 0),
        # Drop the packet unless its payload starts with the magic number.
        (bpf.LOAD_AFTER_X, 0, 0, _UDP.size),
        (bpf.JUMP_IF_EQUAL, 0, 4, int.from_bytes(magic, "big")),
        # Jump over the last instruction if the destination port is one of this host's.
        (_LOAD_HALF_AFTER_X, 0, 0, _DESTINATION_PORT_OFFSET),
        (bpf.JUMP_IF_EQUAL, 3, 0, port),
        (_JUMP_IF_AT_LEAST, 0, 1, other_ports[0]),
        (_JUMP_IF_GREATER, 0, 1, other_ports[-1]),
        bpf.DROP,
    ]


def _ipv4_checksum(datagram: bytes, source: Endpoint, to: Endpoint) -> bytes:
    """Return the checksum for a UDP datagram whose checksum field is still zero (RFC 768)."""
    pseudo_header = source.address.packed + to.address.packed + struct.pack(">HH", socket.IPPROTO_UDP, len(datagram))
    padding = bytes(len(datagram) % 2)
    value = checksum(pseudo_header + datagram + padding)
    # Zero means that there is no checksum, so that result is sent as all ones.
    return value if any(value) else b"\xff\xff"


def _source_address(to: Endpoint) -> IPv4Address:
    """Return the source address that routing chooses for `to`. Raises OSError if there is no route."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as plain:
        plain.connect((str(to.address), to.port))
        return IPv4Address(plain.getsockname()[0])


def _from(local: Endpoint | None) -> list[tuple[int, int, bytes]]:
    """Return the ancillary data that makes `sendmsg` use the source address of `local`."""
    if local is None:
        return []
    if local.address.version == 4:
        return [(socket.IPPROTO_IP, _IP_PKTINFO, struct.pack("=i4s4x", 0, local.address.packed))]
    return [(socket.IPPROTO_IPV6, _IPV6_PKTINFO, struct.pack("=16si", local.address.packed, 0))]
