"""Delivers the DNS responses that the kernel has dropped from the agent's queue.

The kernel empties all netfilter queues of a network namespace whenever a base chain or a rule with `ct zone set` is
deleted, by any program and even in a dry run. Clients would repeat their queries only after 2.5 to 5 s. But the agent
has read a copy of each response, which has already passed the host's filters and NAT.
"""

import socket
from contextlib import suppress
from ipaddress import ip_address

from weavemesh.base.ip_packet import IpPacket
from weavemesh.linux import claims


def resend(packet: bytes) -> None:
    """Send an IP packet as it is, without blocking. That fails silently if it needs fragments."""
    if (parsed := IpPacket.parse(packet)) is None:
        return
    destination = ip_address(parsed.destination)
    family = socket.AF_INET if destination.version == 4 else socket.AF_INET6
    with suppress(OSError), socket.socket(family, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW) as raw:
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, claims.RESENT)
        raw.sendto(packet, (str(destination), 0))
