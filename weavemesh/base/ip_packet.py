"""Reads addresses, protocol and ports from the first bytes of an IP packet. Pure."""

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv6Address
from typing import Final, Self

from msgspec import Struct

from weavemesh.base.types import IPAddress

PROTOCOLS: Final[Mapping[int, str]] = {1: "icmp", 6: "tcp", 17: "udp", 58: "icmpv6", 132: "sctp"}
WITH_PORTS: Final = frozenset({"tcp", "udp", "sctp"})
_FRAGMENT_HEADER: Final = 44


class IpPacket(Struct, frozen=True):
    """Where a packet comes from and where it goes."""

    source: IPAddress
    destination: IPAddress
    protocol: str
    """Its name, or its number if PROTOCOLS does not have it."""
    source_port: int | None = None
    """None if the protocol has no ports."""
    destination_port: int | None = None

    @classmethod
    def parse(cls, content: bytes) -> Self | None:
        """Read the headers. None if this is no IP packet, or if they are cut off."""
        source: IPAddress
        destination: IPAddress
        version = content[0] >> 4 if content else 0
        if version == 4 and len(content) >= 20:
            source, destination = IPv4Address(content[12:16]), IPv4Address(content[16:20])
            number, rest = content[9], content[4 * (content[0] & 0xF) :]
        elif version == 6 and len(content) >= 40:
            source, destination = IPv6Address(content[8:24]), IPv6Address(content[24:40])
            number, rest = content[6], content[40:]
            if number == _FRAGMENT_HEADER and rest:
                number, rest = rest[0], rest[8:]
        else:
            return None
        protocol = PROTOCOLS.get(number, str(number))
        if protocol not in WITH_PORTS or len(rest) < 4:
            return cls(source, destination, protocol)
        return cls(source, destination, protocol, int.from_bytes(rest[:2]), int.from_bytes(rest[2:4]))


def checksum(content: bytes) -> bytes:
    """The internet checksum (RFC 1071), for an even length."""
    return (-int.from_bytes(content) % 0xFFFF).to_bytes(2)
