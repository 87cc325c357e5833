"""Restores the host-side interfaces, routes and neighbour entries of pods after another process has changed them.

Nothing inside the pods is changed. All functions block, and operate on the network namespace of the calling thread.
"""

import errno
from collections.abc import Sequence

from msgspec import Struct

from weavemesh.base.types import IPAddress
from weavemesh.containers.pods.model import GATEWAY_INTERFACES, PodAddress, WiringFailed
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.linux.sysctl import Settings


class Pod(Struct, frozen=True):
    """The host interface and the addresses of a completely attached pod."""

    index: int
    host_ifname: str
    address: PodAddress
    has_gateway_addresses: bool = False
    """True if the host interface holds the gateway addresses, as for a Docker container."""


def disconnect(indexes: Sequence[int]) -> None:
    """Take down these host interfaces, which `repair` undoes. Raises WiringFailed if the kernel rejects a request."""
    try:
        with RouteSocket() as netlink:
            netlink.perform(*map(rtnetlink.take_down, indexes), allowed=(errno.ENODEV,))
    except OSError as error:
        raise WiringFailed(f"cannot {error}") from error


def repair(pods: Sequence[Pod], without_ipv6: set[int]) -> bool:
    """Restore missing routes and neighbour entries, and return whether anything had to be restored.

    `without_ipv6` is updated in place with the interface indexes of the pods that have no IPv6. Raises WiringFailed if
    the kernel rejects a request.
    """
    restored = False
    try:
        with RouteSocket() as netlink:
            present = netlink.pod_routes_and_neighbours()
            for pod in pods:
                wanted = [
                    address for address in pod.address.all() if address.version == 4 or pod.index not in without_ipv6
                ]
                missing = [
                    address
                    for address in wanted
                    if any((pod.index, address.packed) not in entries for entries in present)
                ]
                if missing and _restore(netlink, pod, missing, without_ipv6):
                    restored = True
    except OSError as error:
        raise WiringFailed(f"cannot {error}") from error
    without_ipv6.intersection_update(pod.index for pod in pods)
    return restored


def _restore(netlink: RouteSocket, pod: Pod, missing: Sequence[IPAddress], without_ipv6: set[int]) -> bool:
    """Bring up a pod's host interface, and restore the routes and neighbour entries for the `missing` addresses.

    Return False if there was nothing to restore, or if the pod has just exited.
    """
    host_link = netlink.link(pod.host_ifname)
    peer = netlink.peer_of(host_link) if host_link is not None and host_link.index == pod.index else None
    if host_link is None or peer is None:
        return False
    mac, has_ipv6 = peer
    requests = [rtnetlink.bring_up(pod.index)]
    settings = Settings()
    if not has_ipv6 or not settings.enable_ipv6(pod.host_ifname):
        without_ipv6.add(pod.index)
        missing = [address for address in missing if address.version == 4]
    # Restore the gateway address, which Docker containers need. The kernel has removed it if IPv6 was disabled on the
    # interface, or if the interface was down.
    elif settings.changed or (pod.has_gateway_addresses and not host_link.up):
        requests.append(rtnetlink.add_address(pod.index, GATEWAY_INTERFACES[6]))
    for address in missing:
        requests.append(rtnetlink.add_route(rtnetlink.host_route(address, pod.index), replace=True))
        requests.append(rtnetlink.add_neighbour(pod.index, address, mac))
    netlink.perform(*requests, allowed=(errno.ENODEV,))
    return bool(missing)
