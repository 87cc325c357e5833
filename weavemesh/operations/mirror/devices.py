"""Manages the network interfaces through which mirrored packets leave this host.

Each collector has a VXLAN device that sends everything it receives to the collector's UDP port 4789. Copies reach that
device through a veth pair, which clears the route that the kernel has attached to a packet. Otherwise, the copy of a
packet addressed to a pod would still refer to the route to that pod, and the VXLAN device would lower the route's IPv6
path MTU and disrupt the pod's connections.

All functions block, and operate in the network namespace of the calling thread.
"""

import errno
import re
import socket
from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import MIRROR_PORT
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import RouteSocket, VethPeer
from weavemesh.linux.sysctl import PROC_SYS

VXLAN_PORT: Final = MIRROR_PORT
"""The standard VXLAN port (RFC 7348), which AWS Traffic Mirroring also uses."""

_PREFIX: Final = "wmm"
_NAME: Final = re.compile(rf"{_PREFIX}[0-9a-f]{{8}}")
_MTU_MAX: Final = 65535
"""MTU of the veth pair that carries mirrored packets. It is the largest that Linux allows, so that every packet fits.
"""
_ENTRY_MAC, _EXIT_MAC = "02:00:00:00:00:01", "02:00:00:00:00:02"
"""MAC addresses of the veth pair that carries mirrored packets. No mirrored packet has either as its destination, so
the host's own network stack ignores these packets.
"""


class Exit(Struct, frozen=True):
    """The network interfaces that send mirrored packets to one collector, which is the pod or host that receives them.

    The packets pass through a veth pair and then into a VXLAN device.
    """

    name: str
    """The name of the VXLAN device."""
    vxlan: int
    """The interface index of the VXLAN device."""
    entry: int
    """The interface index of the veth end to which mirrored packets are sent."""
    veth: str
    """The name of the interface at which mirrored packets leave their veth pair, to be forwarded to the VXLAN device
    `name`.
    """


def vni(collector: IPv4Address) -> int:
    """Return the VXLAN network identifier for mirrored packets that are sent to the address `collector`.

    It is the last three bytes of that address.
    """
    return int(collector) & 0xFFFFFF


def present() -> list[str]:
    """Return the names of all existing VXLAN devices that were created for mirroring."""
    return [name for _, name in socket.if_nameindex() if _NAME.fullmatch(name)]


def make(collector: IPv4Address, own: IPv4Address) -> Exit:
    """Create the VXLAN device and veth pair that send mirrored packets to the address `collector`, unless they exist.

    A new VXLAN device is left down. `own` is this host's mesh address. Raises OSError if an interface cannot be
    created.
    """
    name, alias = f"{_PREFIX}{int(collector):08x}", f"copies of packets, from {own} to {collector}"
    entry, veth = f"{name}-in", f"{name}-out"
    with open("/proc/thread-self/ns/net") as here, RouteSocket() as netlink:
        link = netlink.link(name)
        if link is None or link.alias != alias or netlink.link(entry) is None:
            _remove(netlink, name)
            peer = VethPeer(name=veth, mac=_EXIT_MAC, netns_fd=here.fileno())
            netlink.perform(rtnetlink.add_vxlan(name, vni(collector), own, collector, VXLAN_PORT))
            netlink.perform(rtnetlink.add_veth(entry, mac=_ENTRY_MAC, mtu=_MTU_MAX, peer=peer))
            for interface in (name, entry, veth):
                # The sysctl file does not exist on a host without IPv6.
                with suppress(FileNotFoundError):
                    # With IPv6 enabled, the collector would also receive these interfaces' multicast listener reports.
                    (PROC_SYS / f"net/ipv6/conf/{interface}/disable_ipv6").write_text("1")
            up = rtnetlink.bring_up(socket.if_nametoindex(veth))
            netlink.perform(up, rtnetlink.set_alias(socket.if_nametoindex(name), alias))
    return Exit(name, socket.if_nametoindex(name), socket.if_nametoindex(entry), veth)


def start(exits: Collection[Exit]) -> None:
    """Bring the VXLAN devices up. Raises OSError on failure, with EADDRINUSE if another process uses the port."""
    with RouteSocket() as netlink:
        netlink.perform(*(rtnetlink.bring_up(exit_.vxlan) for exit_ in exits))


def remove(names: Collection[str]) -> None:
    """Delete the named VXLAN devices and their veth pairs, if they exist. Raises OSError if a deletion fails."""
    with RouteSocket() as netlink:
        for name in names:
            _remove(netlink, name)


def _remove(netlink: RouteSocket, name: str) -> None:
    for interface in (f"{name}-in", name):
        netlink.perform(rtnetlink.delete_link(interface), allowed=(errno.ENODEV,))
