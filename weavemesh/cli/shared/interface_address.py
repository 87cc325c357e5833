"""Reads the address of a network interface without netlink, whose library is too slow to import for a command."""

import fcntl
import socket
import struct
from ipaddress import IPv4Address
from typing import Final

_SIOCGIFADDR: Final = 0x8915
_IFREQ: Final = "16s4x4s16x"
"""The kernel's `struct ifreq`: the name of the interface, and the address inside a `sockaddr_in`."""


def ipv4_address_of(interface: str) -> IPv4Address | None:
    """Return the primary IPv4 address of an interface, or None if it has none or does not exist."""
    request = struct.pack(_IFREQ, interface.encode(errors="replace"), b"")
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as handle:
            _, address = struct.unpack(_IFREQ, fcntl.ioctl(handle, _SIOCGIFADDR, request))
    except OSError:
        return None
    return IPv4Address(address)
