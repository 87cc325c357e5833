"""Makes `localhost` resolve to 127.0.0.1 first in Docker containers that get an IPv6 address from the mesh.

Many servers listen only on IPv4, and health checks such as busybox's wget try only the first address. To sort the
addresses, a resolver connects a UDP socket to each one and looks at the source address that the kernel picks. The
resolver prefers ::1 only if the source is also ::1 (RFC 6724, section 6, rules 2 and 5). This module therefore adds a
route to ::1 whose source is the container's mesh address. The route stops having this effect when the mesh address is
removed.
"""

import errno
import re
from ipaddress import IPv6Address
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weavemesh.linux import claims
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import RouteSocket

_LOOPBACK: Final = IPv6Address("::1")
_LOOPBACK_IN_PROC: Final = "".join(f"{word:08X}" for word in memoryview(_LOOPBACK.packed).cast("I"))
_LISTENS_AT_LOOPBACK: Final = re.compile(rf": {_LOOPBACK_IN_PROC}:\w+ 0+:0+ ")


def prefer_ipv4(address: IPv6Address) -> None:
    """Make resolvers in the calling thread's network namespace sort 127.0.0.1 before ::1.

    This works by making `address`, the container's IPv6 mesh address, the source of UDP packets to ::1. The call
    blocks, and raises OSError if the kernel rejects the routing change.
    """
    # Change nothing if a server is listening on ::1. It probably bound `localhost` while that still resolved to ::1
    # first, and clients would no longer find it.
    if _LISTENS_AT_LOOPBACK.search(Path("/proc/thread-self/net/tcp6").read_text()):
        return
    route = replace(rtnetlink.local_route(_LOOPBACK), table=claims.LOCALHOST_TABLE.value, source=address)
    with RouteSocket() as netlink:
        netlink.perform(rtnetlink.add_route(route, replace=True))
        for step in rtnetlink.add_first_udp_rule(_LOOPBACK, claims.LOCALHOST_TABLE.value):
            netlink.perform(step, allowed=(errno.EEXIST, errno.ENOENT))
