"""Asks the kernel whether it would fragment a packet of a tunnel.

A probe that is answered does not prove that its size fits the path. Once a router has reported a smaller MTU, the
kernel fragments larger datagrams, and a single probe still arrives. But a current wireguard-go sends TCP in batches,
which the kernel refuses instead. Connections would stall while all probes succeed, so such a probe is not sent.
"""

import socket
from typing import Final

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.probing.path_mtu import WIREGUARD_IPV4_BYTES

_WIREGUARD_IPV6_BYTES: Final = WIREGUARD_IPV4_BYTES + 20
"""Encapsulation overhead over IPv6, whose header is 20 bytes longer."""
_IP_MTU: Final = 14  # linux/in.h
_IPV6_MTU: Final = 24  # linux/in6.h


def would_fragment(packet_bytes: int, endpoint: Endpoint) -> bool:
    """Return whether an inner packet of this size exceeds the MTU that the kernel knows for the way to `endpoint`."""
    try:
        if endpoint.address.version == 4:
            return packet_bytes + WIREGUARD_IPV4_BYTES > _known_mtu(socket.AF_INET, endpoint)
        return packet_bytes + _WIREGUARD_IPV6_BYTES > _known_mtu(socket.AF_INET6, endpoint)
    except OSError:
        # Without a route, the kernel knows no MTU.
        return False


def _known_mtu(family: int, endpoint: Endpoint) -> int:
    with socket.socket(family, socket.SOCK_DGRAM) as plain:
        # Connecting a UDP socket looks up the route, and sends nothing.
        plain.connect((str(endpoint.address), endpoint.port))
        if family == socket.AF_INET:
            return plain.getsockopt(socket.IPPROTO_IP, _IP_MTU)
        return plain.getsockopt(socket.IPPROTO_IPV6, _IPV6_MTU)
