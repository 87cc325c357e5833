"""Makes names lead to IPv4 first in a container, as they do in Docker's own network.

glibc sorts the mesh's IPv6 addresses first, so a client that tries only one address is refused by a server on 0.0.0.0.
But it sorts a destination last if the source address for it is deprecated (RFC 6724, section 6, rule 3). So the
container's IPv6 address is deprecated, which changes nothing else while the kernel still chooses it as the source.
"""

import errno
from ipaddress import IPv6Address, ip_interface

from msgspec.structs import replace

from weavemesh.containers.pods.model import GATEWAY_IPV6
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import RouteSocket


def prefer_ipv4(address: IPv6Address, index: int) -> None:
    """Deprecate the address of the interface `index` in the calling thread's network namespace.

    Raises OSError if the kernel rejects a change, or with ENODEV if the interface has no routes yet.
    """
    with RouteSocket() as inside:
        routes = inside.routes(protocol=None)
        to_mesh = [route for route in routes if (route.index, route.gateway) == (index, GATEWAY_IPV6)]
        if not to_mesh:
            raise OSError(errno.ENODEV, "the container has no IPv6 route to the mesh")
        # The kernel would prefer the address of another interface to a deprecated one, so the routes name their source.
        inside.perform(*(rtnetlink.add_route(replace(route, source=address), replace=True) for route in to_mesh))
        inside.perform(rtnetlink.deprecate_address(index, ip_interface(address)))
