"""Lets this host receive packets for an additional mesh address (`weavemesh expose`).

The address is installed as a local route with weavemesh's routing protocol number, and is not assigned to an interface.
All functions block, and operate on the network namespace of the calling thread.
"""

import errno
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from weavemesh.containers.pods.model import PodAddress, WiringFailed
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.sockets import Request

_NO_IPV6: Final = (errno.EACCES, errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.EINVAL)


def expose(kernel: HostKernel, address: PodAddress) -> None:
    """Add the local routes for `address`, unless they exist. Raises WiringFailed if the kernel rejects them."""
    _perform(kernel, [rtnetlink.add_route(rtnetlink.local_route(ip), replace=True) for ip in address.all()])


def hide(kernel: HostKernel, address: PodAddress) -> None:
    """Remove the local routes for `address`, if they exist. Raises WiringFailed if the kernel refuses."""
    _perform(kernel, [rtnetlink.remove_route(rtnetlink.local_route(ip)) for ip in address.all()])


def end_flows(kernel: HostKernel, address: PodAddress) -> None:
    """Delete the conntrack entries whose source NAT uses `address`. Call this once no rule creates them any more.

    They outlast the rules, so after a flush they would carry outsiders into the mesh again. Errors are ignored, because
    some kernels cannot delete entries.
    """
    packed = {ip.packed for ip in address.all()}
    with suppress(OSError):
        kernel.delete_connections(lambda flow: flow.source in packed and flow.has_source_nat)


def _perform(kernel: HostKernel, requests: Sequence[Request]) -> None:
    """Send an IPv4 request and an optional IPv6 request, ignoring the errors of a host without IPv6."""
    try:
        with kernel.route_socket() as netlink:
            for allowed, request in zip(((), _NO_IPV6), requests, strict=False):
                netlink.perform(request, allowed=(errno.ESRCH, *allowed))
    except OSError as error:
        raise WiringFailed(f"cannot {error}") from error
