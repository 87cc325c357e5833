"""Parses and formats host-and-port addresses: `192.0.2.1:6783`, `[2001:db8::1]:6783`, `host.example:6783`."""

import ipaddress
from functools import lru_cache
from typing import Final

CONTROL_PORT: Final = 6783
"""Default port for control links. Weave Net uses the same port."""
PROBE_PORT: Final = 6784
"""UDP port for probes inside the tunnels. It must differ from WireGuard's port, because WireGuard listens on all
addresses, including the tunnel's.
"""
DEVICES_PORT: Final = 6787
"""UDP port of the WireGuard interface for laptops and phones."""
RELAY_PORTS: Final = range(26783, 26911)
"""UDP ports for relayed packets. They are below Linux's ephemeral port range."""

MIRROR_PORT: Final = 4789
"""UDP port of VXLAN, on which a collector receives the packets of a mirror."""
DNS_PORT: Final = 53
DNS_OVER_TLS_PORT: Final = 853
API_SERVER_PORT: Final = 6443
"""The usual port of a Kubernetes API server."""

DEFAULT_DNS_DOMAIN: Final = "mesh.internal"
"""Default DNS domain. `.internal` is reserved for private use (ICANN, 2024), while `.local` is for mDNS (RFC 6762)."""


def join_address(host: str, port: int) -> str:
    """Join a host and a port. An IPv4-mapped IPv6 address (RFC 4291, §2.5.5.2) is converted to IPv4.

    >>> join_address("::ffff:192.0.2.1", 6783), join_address("2001:db8::1", 1)
    ('192.0.2.1:6783', '[2001:db8::1]:1')
    """
    host = plain_host(host)
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@lru_cache(maxsize=256)
def plain_host(host: str) -> str:
    """Convert an IPv4-mapped IPv6 address to IPv4, and return any other host unchanged."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return host
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return str(mapped) if mapped is not None else host


def split_address(text: str) -> tuple[str, int | None]:
    """Split HOST, HOST:PORT, [IPV6]:PORT or a bare IPv6 address into host and port. A missing port is None.

    >>> split_address("host1:7000"), split_address("[2001:db8::1]:7"), split_address("2001:db8::1")
    (('host1', 7000), ('2001:db8::1', 7), ('2001:db8::1', None))

    Raises ValueError if the brackets or the port are invalid. The message is meant to follow the address in a sentence.
    """
    if text.startswith("["):
        host, bracket, rest = text[1:].partition("]")
        if not bracket or ":" not in host or rest[:1] not in ("", ":"):
            raise ValueError("has brackets that do not hold an IPv6 address")
    elif text.count(":") > 1:
        return text, None
    else:
        host, colon, port = text.partition(":")
        rest = colon + port
    if not rest:
        return host, None
    port = rest[1:]
    if not (port.isascii() and port.isdigit() and len(port) <= 5 and 1 <= int(port) <= 65535):
        raise ValueError(f"has the port {port!r}, which is not between 1 and 65535")
    return host, int(port)
