"""Finds this host's addresses, MTU, UDP ports and tunnel device. Nothing is modified.

The functions that take no view block, and operate in the network namespace of the calling thread.
"""

import socket
from collections import Counter
from collections.abc import Collection
from typing import Final

from weavemesh.base.types import IPAddress, IPInterface
from weavemesh.linux.host_view import HostView
from weavemesh.linux.interface_names import POD_LINK
from weavemesh.linux.netlink.rtnetlink import Link, RawAddress, RouteSocket

DEFAULT_MTU: Final = 1500

ADDRESSES_MAX: Final = 12
"""Maximum number of addresses that this host advertises. Every peer tries all of them."""
_ADDRESSES_PER_INTERFACE_MAX: Final = 4
"""Maximum number of advertised addresses per interface and address family. The source addresses that the host uses for
traffic to other networks are exempt from this limit.
"""
LAN_KINDS: Final = frozenset(
    ("", "bond", "bridge", "dsa", "ipoib", "ipvlan", "macvlan", "netkit", "openvswitch", "team", "veth", "vlan")
)
"""The kinds of interface that attach a host to a network without a tunnel. A physical interface has no kind."""

GLOBAL_SCOPE: Final = 0


def host_addresses(view: HostView) -> tuple[IPAddress, ...]:
    """Return up to ADDRESSES_MAX global, non-transient addresses at which other hosts may reach this host.

    Addresses on an interface with a default route come first. Ties are broken by preferring IPv4, and then by
    preferring the source addresses of this host's traffic to other networks.

    Virtual IPs, such as those of Kubernetes Services or of a load balancer, are omitted because other hosts may have
    them too. The addresses of container engine bridges are also omitted.
    """
    uplinks, sources = view.uplinks(), {source.packed for source in view.sources}
    counts: Counter[tuple[int, int]] = Counter()

    def is_wanted(entry: RawAddress) -> bool:
        role = view.roles.get(entry.index)
        if entry.scope != GLOBAL_SCOPE or entry.is_transient or role in (None, "tunnel", "pod"):
            return False
        if entry.index not in uplinks and role in ("containers", "services"):
            return False
        counts[entry.index, entry.version] += 1
        return counts[entry.index, entry.version] <= _ADDRESSES_PER_INTERFACE_MAX or entry.packed in sources

    def rank(entry: RawAddress) -> tuple[bool, int, bool, int]:
        return entry.index not in uplinks, entry.version, entry.packed not in sources, entry.index

    addresses: dict[IPAddress, None] = {}
    for entry in sorted(filter(is_wanted, view.addresses), key=rank):
        if len(addresses) == ADDRESSES_MAX:
            break
        if not entry.address.ip.is_loopback and (entry.index in uplinks or view.links[entry.index].kind != "dummy"):
            addresses[entry.address.ip] = None
    return tuple(addresses)


def lan_addresses(view: HostView, addresses: Collection[IPAddress]) -> tuple[IPInterface, ...]:
    """Return those of this host's `addresses` that belong to no tunnel, such as a VPN's, each with its subnet."""
    packed = {address.packed for address in addresses}
    entries = (entry for entry in view.addresses if entry.packed in packed and entry.index in view.links)
    return tuple(entry.address for entry in entries if view.links[entry.index].kind in LAN_KINDS)


def underlay_mtu(view: HostView) -> int:
    """Return the smallest MTU, in bytes, among the interfaces that have a default route.

    If there is no default route, the interfaces with a global address are used instead. If there are no such interfaces
    either, the result is 1500.
    """
    uplinks = view.uplinks() or {entry.index for entry in view.addresses if entry.scope == GLOBAL_SCOPE}
    links = (view.links[index] for index in view.names(without=("loopback", "tunnel", "pod")) if index in uplinks)
    return min((link.mtu for link in links if link.up), default=DEFAULT_MTU)


def alias_of_device(interface: str) -> str:
    """Return the interface alias that identifies the tunnel device even after it has been renamed."""
    return f"weavemesh tunnel {interface}"


def tunnel_device(netlink: RouteSocket, interface: str) -> Link | None:
    """Return the tunnel device, or None if it does not exist.

    If no interface is named `interface`, the device may have been renamed, so it is looked up by the interface alias
    that the agent gave it.
    """
    if (link := netlink.link(interface)) is not None:
        return link
    others = (netlink.link(name) for _, name in socket.if_nameindex() if not POD_LINK.fullmatch(name))
    return next((link for link in others if link is not None and link.alias == alias_of_device(interface)), None)


def udp_port_is_taken(port: int) -> bool:
    """Return whether a UDP port is in use in this network namespace, for either IPv4 or IPv6."""
    for family, wildcard in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):
        try:
            probe = socket.socket(family, socket.SOCK_DGRAM)
        except OSError:
            # The kernel does not support this address family.
            continue
        with probe:
            if family == socket.AF_INET6:
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            try:
                probe.bind((wildcard, port))
            except OSError:
                return True
    return False
