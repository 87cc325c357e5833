"""Sets the multicast routes inside a pod. The functions that change routes are blocking.

Unless a process specifies an interface, the routing table decides where the process joins groups and sends multicast
packets. The default route is enough if it uses the mesh interface and the pod has no other interface. However, a pod
whose packets would be too large for some receivers always needs a multicast route, to set a lower MTU.
"""

import errno
import socket
from functools import partial
from ipaddress import IPv4Network, IPv6Address, IPv6Network
from typing import Final

from weavemesh.containers.pods.model import (
    WITHOUT_DEFAULT_ROUTE,
    AttachmentSpec,
    PodAddress,
    WiredPod,
    pod_link_of,
)
from weavemesh.linux import netns_by_id
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import LOCAL_TABLE, MAIN_TABLE, PROTOCOL, KernelRoute, RouteSocket
from weavemesh.linux.netns import visit

_IPV4_GROUPS, _IPV6_GROUPS = IPv4Network("224.0.0.0/4"), IPv6Network("ff00::/8")
PRELIMINARY: Final = tuple(_IPV4_GROUPS.subnets())
"""The two halves of the IPv4 multicast range, for which Docker adds routes before a container's process starts. Docker
cannot set a route's metric, so a single route to 224.0.0.0/4 would conflict with any route to that prefix that the
container adds itself.
"""
_IPV4_METRIC: Final = 2000
"""Base metric of the IPv4 multicast route. The actual metric is this value plus the interface index. It is high so that
a route that the pod adds itself takes precedence.
"""
_IPV6_METRIC: Final = 100
"""Base metric of the IPv6 multicast route. The resulting metric stays below 256, so that the route takes precedence
over the multicast route that the kernel adds for each interface.
"""
_NO_IPV6: Final = (errno.EACCES, errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.EINVAL)
_ONLY_OURS: Final = 2
"""Number of interfaces in a pod that has only the mesh interface and `lo`."""


def are_needed(wired: WiredPod, *, mtu: int | None) -> bool:
    """Return whether a newly attached pod needs explicit multicast routes.

    `mtu` is the size to which the pod must limit its multicast packets, or None. Such a limit always requires routes.
    """
    return mtu is not None or not wired.is_first or any(network.prefixlen for network in wired.routes)


def route_new(spec: AttachmentSpec, wired: WiredPod, *, mtu: int | None) -> None:
    """Set the multicast routes in a newly attached pod. Raises OSError if the pod is gone or the kernel rejects a
    route.
    """
    visit(spec.netns_fd, lambda: _set(socket.if_nametoindex(spec.ifname), wired.address, mtu))


def route_running(name: str, address: PodAddress, *, mtu: int | None) -> bool:
    """Set the multicast routes, if they are needed, in the running pod behind the host interface `name`. This is slow.

    Return False if the pod's end of the interface is not configured yet. Raises OSError if the pod's network namespace
    cannot be entered or the kernel rejects a route.
    """
    with RouteSocket() as outside:
        link = outside.link(name)
        if link is None or link.peer_netns is None or not outside.peer_has_address(link, address.ipv4):
            return False
        known = pod_link_of(name, link.alias)
        has_default = not (known and known.ident and known.ident.startswith(WITHOUT_DEFAULT_ROUTE))
        if mtu is None and has_default and outside.count_links_up(link.peer_netns) <= _ONLY_OURS:
            return True
        with netns_by_id.opened(link.peer_netns, outside) as netns_fd:
            return visit(netns_fd, partial(_set, link.peer_index or 0, address, mtu))


def replace_preliminary() -> None:
    """Replace the two routes that Docker adds for the halves of 224.0.0.0/4 with a single multicast route.

    This acts on the calling thread's network namespace. Raises OSError if the kernel rejects a change, or with ENODEV
    if Docker has not added its routes yet.
    """
    with RouteSocket() as inside:
        preliminary = [route for route in inside.routes(protocol=None) if route.destination in PRELIMINARY]
        if len(preliminary) < len(PRELIMINARY):
            raise OSError(errno.ENODEV, "Docker has not added them")
        inside.perform(rtnetlink.add_route(_ipv4(preliminary[0].index or 0, None)), allowed=(errno.EEXIST,))
        inside.perform(*map(rtnetlink.remove_route, preliminary))


def add_ipv6(address: IPv6Address, index: int) -> None:
    """Add the IPv6 multicast route in the calling thread's network namespace, unless it already exists. Raises OSError
    if the kernel rejects the route.
    """
    with RouteSocket() as inside:
        inside.perform(rtnetlink.add_route(_ipv6(address, index, None)), allowed=(errno.EEXIST,))


def _set(index: int, address: PodAddress, mtu: int | None) -> bool:
    """Set the multicast routes in the calling thread's network namespace. Return False if the interface is down."""
    with RouteSocket() as inside:
        (failure,) = inside.attempt([rtnetlink.add_route(_ipv4(index, mtu), replace=True)])
        if failure is not None and failure.errno != errno.ENETDOWN:
            raise failure
        if failure is None and address.ipv6 is not None:
            inside.perform(rtnetlink.add_route(_ipv6(address.ipv6, index, mtu), replace=True), allowed=_NO_IPV6)
    return failure is None


def _ipv4(index: int, mtu: int | None) -> KernelRoute:
    return KernelRoute(_IPV4_GROUPS, "unicast", MAIN_TABLE, index, None, _IPV4_METRIC + index, PROTOCOL, mtu)


def _ipv6(source: IPv6Address, index: int, mtu: int | None) -> KernelRoute:
    """Return the IPv6 multicast route. It specifies a source address because the kernel would otherwise prefer a
    link-local address, which other hosts can neither verify nor reply to.
    """
    return KernelRoute(_IPV6_GROUPS, "multicast", LOCAL_TABLE, index, source, _IPV6_METRIC + index % 100, PROTOCOL, mtu)
