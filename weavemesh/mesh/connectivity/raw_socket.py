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

from weavemesh.base.errors import UserError
from weavemesh.base.ip_packet import IpPacket, checksum
from weavemesh.base.types import Endpoint
from weavemesh.linux import bpf, codes
from weavemesh.mesh.limits.flood_guard import FloodGuard

QUEUE_MAX: Final = 4096
"""Maximum number of received datagrams waiting to be read. Further datagrams are dropped."""
QUEUED_S_MAX: Final = 2.0
"""How long a received datagram may wait to be read before it is dropped.

An overloaded host would otherwise spend all its CPU time on responses to checks that have already timed out, while its
peers keep repeating their own checks.
"""
_RECEIVE_BYTES: Final = 2048
_RECEIVE_BATCH_MAX: Final = 512
"""Maximum number of datagrams to read before yielding to other tasks, enough to drain a default-sized socket buffer."""
_UDP = struct.Struct(">HHHH")
_SENDER: Final = slice(14, 18)
"""Position of the first four bytes of the sender's name in a check, relative to the start of the UDP header."""
_IPV6_CHECKSUM: Final = 7
_IP_PKTINFO: Final = 8
_IPV6_RECVPKTINFO, _IPV6_PKTINFO = 49, 50
_DONT_FRAGMENT: Final = 3  # IP_PMTUDISC_PROBE: set DF and ignore the known path MTU


class RawPort:
    """A raw UDP socket for each supported address family. A single reader receives datagrams by iterating over it."""

    def __init__(self, sockets: dict[int, socket.socket], *, port: int, others: range, magic: bytes) -> None:
        self._sockets = sockets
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
    def open(cls, *, port: int, others: range, magic: bytes) -> Self:
        """Open raw sockets that receive the UDP datagrams sent to the WireGuard `port` or to the port range `others`.

        A datagram is received only if its payload starts with the 4-byte `magic`. Raises UserError if the process is
        not permitted to open raw sockets.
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
        return cls(sockets, port=port, others=others, magic=magic)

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
                pseudo_header = local.address.packed + to.address.packed + struct.pack(">HH", raw.proto, len(datagram))
                value = checksum(pseudo_header + datagram + bytes(len(datagram) % 2))
                datagram = datagram[:6] + (value if any(value) else b"\xff\xff") + content
            raw.sendmsg([datagram], _from(local), 0, (str(to.address), 0))
        except OSError:
            self.lost += 1

    async def __aiter__(self) -> AsyncIterator[tuple[bytes, Endpoint, Endpoint]]:
        """Yield each received datagram with its source and destination endpoints."""
        while True:
            arrived_at, content, source, local = await self._arrived.get()
            if self._clock() - arrived_at > QUEUED_S_MAX:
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
            local, source, content = IPv4Address(ip.destination), IPv4Address(ip.source), ip.payload
        else:
            packed = next((data for _, kind, data in ancillary if kind == _IPV6_PKTINFO), bytes(20))
            local, source = IPv6Address(packed[:16]), IPv6Address(address[0].partition("%")[0])
        source_port, local_port, length, _ = _UDP.unpack_from(content)
        if source_port == 0 or not self._guards[version].admits(source.packed, content[_SENDER].ljust(4)):
            return
        try:
            self._arrived.put_nowait(
                (self._clock(), content[_UDP.size : length], Endpoint(source, source_port), Endpoint(local, local_port))
            )
        except asyncio.QueueFull:
            self.lost += 1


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
        raw.setsockopt(socket.IPPROTO_IP, 10, _DONT_FRAGMENT)  # IP_MTU_DISCOVER
    else:
        raw.setsockopt(socket.IPPROTO_IPV6, _IPV6_CHECKSUM, 6)
        raw.setsockopt(socket.IPPROTO_IPV6, _IPV6_RECVPKTINFO, 1)
    return raw


def _filter(version: int, port: int, others: range, magic: bytes) -> list[bpf.Instruction]:
    """Return a BPF program fragment that drops every packet that is not a connectivity check.

    It leaves the offset of the UDP header in register X. An IPv4 raw socket sees the packet from the IP header onwards,
    an IPv6 raw socket from the UDP header.
    """
    # 0x40 and 0x48 are the BPF opcodes that load a word and a half-word at an offset from register X.
    word, half = 0x40, 0x48
    low, high = (others.start, others.stop - 1) if others else (port, port)
    return [
        (0xB1, 0, 0, 0) if version == 4 else (0x01, 0, 0, 0),
        (word, 0, 0, 8),
        (0x15, 0, 4, int.from_bytes(magic, "big")),
        (half, 0, 0, 2),
        (0x15, 3, 0, port),
        (0x35, 0, 1, low),
        (0x25, 0, 1, high),
        bpf.DROP,
    ]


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
