"""Makes names lead to IPv4 first in a container, as they do in Docker's own network.

glibc sorts the mesh's IPv6 addresses first, so a client that tries only one address is refused by a server on 0.0.0.0.
But it sorts a destination last if the source address for it is deprecated (RFC 6724, section 6, rule 3). So the
container's IPv6 address is deprecated, which changes nothing else while the kernel still chooses it as the source.
"""

import socket
from ipaddress import IPv6Address, ip_interface

from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.sysctl import Settings


def prefer_ipv4(address: IPv6Address, index: int) -> None:
    """Deprecate the address of the interface `index` in the calling thread's network namespace.

    Does nothing if the sysctls are read-only. Raises OSError if the kernel rejects the change.
    """
    # Sockets and masquerading would prefer the address of another interface to a deprecated one.
    if Settings().ensure(f"net/ipv6/conf/{socket.if_indextoname(index)}/use_oif_addrs_only", "1"):
        with rtnetlink.RouteSocket() as inside:
            inside.perform(rtnetlink.deprecate_address(index, ip_interface(address)))
