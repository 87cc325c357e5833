"""Inspects this host's routes, addresses, MTU and UDP ports, and finds the tunnel device. Nothing is modified.

All functions block, and operate in the network namespace of the calling thread. They fetch the details of as few
interfaces as possible, because each lookup takes 1 ms and a host may have hundreds of pods.
"""

import re
import socket
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from weavemesh.base.types import IPAddress, IPInterface, IPNetwork
from weavemesh.linux.interface_names import POD_LINK
from weavemesh.linux.netlink.rtnetlink import Link, RawAddress, RouteSocket

DEFAULT_MTU: Final = 1500

ADDRESSES_MAX: Final = 12
"""Maximum number of addresses that this host advertises. Every peer tries all of them."""
_ADDRESSES_PER_INTERFACE_MAX: Final = 4
"""Maximum number of advertised addresses per interface and address family. The source addresses that the host uses for
traffic to other networks are exempt from this limit.
"""
IPVS: Final = "kube-ipvs0"
"""The interface to which kube-proxy in IPVS mode assigns the addresses of all Services."""
LOCAL_BRIDGES: Final = re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}|podman\d+|cni-podman\d+|nerdctl0")
"""Matches the bridges of container engines, which have the same addresses on every host."""
LAN_KINDS: Final = frozenset(
    ("", "bond", "bridge", "dsa", "ipoib", "ipvlan", "macvlan", "netkit", "openvswitch", "team", "veth", "vlan")
)
"""The kinds of interface that attach a host to a network without a tunnel. A physical interface has no kind."""
_REMOTE_ADDRESSES: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""Documentation addresses (RFC 5737, RFC 3849), which stand in for a destination outside all local networks."""

GLOBAL_SCOPE: Final = 0


def host_addresses(netlink: RouteSocket, interface: str) -> tuple[IPAddress, ...]:
    """Return up to ADDRESSES_MAX global, non-transient addresses at which other hosts may reach this host.

    Addresses on an interface with a default route come first. Ties are broken by preferring IPv4, and then by
    preferring the source addresses of this host's traffic to other networks.

    Virtual IPs, such as those of Kubernetes Services or of a load balancer, are omitted because other hosts may have
    them too. The addresses of container engine bridges are also omitted.
    """
    names = dict(socket.if_nameindex())
    defaults = {route.index for route in netlink.default_routes()}
    sources = {source.packed for source in _source_addresses()}
    counts: Counter[tuple[int, int]] = Counter()

    def is_wanted(raw: RawAddress) -> bool:
        if raw.scope != GLOBAL_SCOPE or raw.is_transient or _is_ours(names.get(raw.index, ""), interface):
            return False
        if raw.index not in defaults and LOCAL_BRIDGES.fullmatch(names.get(raw.index, "")):
            return False
        counts[raw.index, raw.message[0]] += 1
        return counts[raw.index, raw.message[0]] <= _ADDRESSES_PER_INTERFACE_MAX or raw.packed in sources

    entries = [entry for entry in netlink.addresses(wanted=is_wanted) if not entry.address.ip.is_loopback]
    entries.sort(
        key=lambda entry: (
            entry.index not in defaults,
            entry.address.version,
            entry.address.ip.packed not in sources,
            entry.index,
        )
    )
    addresses: dict[IPAddress, None] = {}
    is_external: dict[int, bool] = {index: True for index in defaults if index is not None}
    for entry in entries:
        if len(addresses) == ADDRESSES_MAX:
            break
        if entry.index not in is_external:
            link = netlink.link(names.get(entry.index, ""))
            is_external[entry.index] = link is not None and link.kind != "dummy" and link.name != IPVS
        if is_external[entry.index]:
            addresses[entry.address.ip] = None
    return tuple(addresses)


def lan_addresses(netlink: RouteSocket, addresses: Collection[IPAddress]) -> tuple[IPInterface, ...]:
    """Return those of this host's `addresses` that belong to no tunnel, such as a VPN's, each with its subnet."""
    names = dict(socket.if_nameindex())
    packed = {address.packed for address in addresses}
    entries = netlink.addresses(wanted=lambda raw: raw.packed in packed)
    links = [netlink.link(names.get(index, "")) for index in {entry.index for entry in entries}]
    lan_indexes = {link.index for link in links if link is not None and link.kind in LAN_KINDS}
    return tuple(entry.address for entry in entries if entry.index in lan_indexes)


def bridges(
    netlink: RouteSocket, interface: str, networks: Collection[IPNetwork], *, gateways: Collection[bytes] = ()
) -> tuple[str, ...]:
    """Return the names of other CNI plugins' bridges and veths on which this host is the pods' gateway.

    The `bridge` plugin puts the gateway's address on its bridge, and the `ptp` plugin on its veths. That is the address
    of the tunnel device `interface`, or one of the packed addresses in `gateways`. Any other address in `networks` is
    an overlap. So is one on an interface with a default route, because it may come from DHCP.
    """
    is_inside, tunnel = inside(networks), netlink.link(interface)
    own = {*gateways, *(entry.address.ip.packed for entry in (netlink.addresses(tunnel.index) if tunnel else ()))}
    entries = netlink.addresses(wanted=lambda raw: raw.packed in own and is_inside(raw.packed))
    indexes = {entry.index for entry in entries if tunnel is None or entry.index != tunnel.index}
    # Most hosts have no such interface, and are spared reading all their interfaces and routes.
    if not indexes:
        return ()
    indexes -= {route.index for route in netlink.default_routes()}
    candidates = [name for index, name in socket.if_nameindex() if index in indexes]
    links = [netlink.link(name) for name in sorted(candidates) if not _is_ours(name, interface)]
    return tuple(link.name for link in links if link is not None and link.kind in ("bridge", "veth"))


def inside(networks: Collection[IPNetwork]) -> Callable[[bytes], bool]:
    """Return a predicate that tests whether a packed address is in one of `networks`."""
    masks = [(network.max_prefixlen // 8, int(network.netmask), int(network.network_address)) for network in networks]

    def is_inside(packed: bytes) -> bool:
        number = int.from_bytes(packed, "big")
        return any(len(packed) == size and number & mask == network for size, mask, network in masks)

    return is_inside


def underlay_mtu(netlink: RouteSocket, interface: str) -> int:
    """Return the smallest MTU, in bytes, among the interfaces that have a default route.

    If there is no default route, the interfaces with a global address are used instead. If there are no such interfaces
    either, the result is 1500.
    """
    names = dict(socket.if_nameindex())
    uplinks = {route.index for route in netlink.default_routes()}
    if not uplinks:
        uplinks = {entry.index for entry in netlink.addresses() if entry.scope == GLOBAL_SCOPE}
    links = [netlink.link(name) for index, name in names.items() if index in uplinks]
    return min((link.mtu for link in links if link and _carries_tunnels(link, interface)), default=DEFAULT_MTU)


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


def _source_addresses() -> Iterator[IPAddress]:
    """Yield the source addresses that this host uses for traffic to other networks. No packets are sent."""
    for family, remote in _REMOTE_ADDRESSES:
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((remote, 9))
            yield ip_address(probe.getsockname()[0])


def _is_ours(name: str, interface: str) -> bool:
    return name == interface or POD_LINK.fullmatch(name) is not None


def _carries_tunnels(link: Link, interface: str) -> bool:
    return link.up and link.name != "lo" and not _is_ours(link.name, interface)
