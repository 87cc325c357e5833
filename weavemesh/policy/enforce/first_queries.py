"""Holds the DNS queries that a new container sends before its labels are known, and repeats those that they allow.

If any policy could deny DNS, the kernel drops such a query, and the client would wait up to 5 s before it asks again.
The kernel's log has a copy. That is sent again through the loopback interface, where it meets the container's new rules
like the original. So no rule has to admit a container that may turn out to be closed.
"""

import time
from collections import deque
from collections.abc import Callable, Collection
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.ip_packet import IpPacket, checksum
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink.nflog import LoggedPacket
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.service import Directory

QUERIES_MAX: Final = 32
"""Maximum number of queries to hold for one container, which loses its oldest."""
HELD_S: Final = 5.0
"""Time after which the client has sent its query again."""
_LOOPBACK_INDEX: Final = 1
_SERVER: Final = IPv4Address(DNS_SERVER)


class _Query(NamedTuple):
    packet: bytes
    ident: str
    """The sender. Another container may have its address by the time that the labels arrive."""
    held_at: float


class FirstQueries:
    """The denied queries of this host's containers whose labels the kernel's rules lack."""

    def __init__(self, directory: Directory, *, kernel: HostKernel, is_denied: Callable[[Entry], bool]) -> None:
        self._directory, self._kernel, self._is_denied = directory, kernel, is_denied
        self._held: dict[IPv4Address, deque[_Query]] = {}

    def hold(self, logged: LoggedPacket) -> None:
        """Keep a packet that was denied for lack of labels, if it is a whole query for the mesh's DNS server."""
        packet = IpPacket.parse(logged.content)
        if packet is None or packet.is_cut_off or logged.interface == _LOOPBACK_INDEX:
            return
        if (packet.destination, packet.protocol_name, packet.ports[1]) != (_SERVER.packed, "udp", DNS_PORT):
            return
        client = IPv4Address(packet.source)
        content = logged.content[: -len(packet.payload)] + _with_checksum(packet)
        for ident, pod in self._directory.pods().items():
            if pod.address == client:
                queries = self._held.setdefault(client, deque(maxlen=QUERIES_MAX))
                queries.append(_Query(content, ident, time.monotonic()))

    def release(self, *, undescribed: Collection[IPv4Address]) -> None:
        """Send or forget the queries of all containers but those whose labels the kernel's rules still lack."""
        for client in [client for client in self._held if client not in undescribed]:
            for query in self._held.pop(client):
                pod = self._directory.pods().get(query.ident)
                if pod and pod.is_described and time.monotonic() < query.held_at + HELD_S and not self._is_denied(pod):
                    # After a failure, the client asks again.
                    with suppress(OSError):
                        self._kernel.send_to_self(query.packet, _SERVER)


def _with_checksum(packet: IpPacket) -> bytes:
    """Return the UDP datagram with its checksum, which the container's veth has left unfinished."""
    head, body = packet.payload[:6], packet.payload[8:]
    pseudo_header = packet.source + packet.destination + packet.protocol.to_bytes(2) + len(packet.payload).to_bytes(2)
    total = checksum(pseudo_header + head + body + bytes(len(body) % 2))
    return head + (total if any(total) else b"\xff\xff") + body
