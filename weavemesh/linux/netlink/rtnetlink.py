"""Reads and changes links, addresses, routes and neighbours of the kernel: one function for each request.

pyroute2 ignores unknown attribute names without an error. So each function is tested in a real network namespace.
"""

import asyncio
import errno
import socket
import struct
import sys
from collections.abc import Callable, Collection, Iterator
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_address, ip_interface, ip_network
from typing import Final, Literal, TypeVar

from msgspec import Struct
from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, nlmsg, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_TO_TBL, fibmsg
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
from pyroute2.netlink.rtnl.ndmsg import ndmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from weavemesh.base.types import IPAddress, IPInterface, IPNetwork
from weavemesh.linux.netlink import sockets
from weavemesh.linux.netlink.sockets import KernelError, Message, NetlinkSocket, Request, raw_attribute, request

T = TypeVar("T")
RouteKind = Literal["unicast", "local", "broadcast", "multicast", "blackhole", "unreachable", "prohibit", "other"]

PROTOCOL: Final = 87
"""The routing protocol number (rtm_protocol) of all our routes. User programs may choose from 5 to 255."""
MAIN_TABLE: Final = 254
LOCAL_TABLE: Final = 255
LOOPBACK_INDEX: Final = 1
"""The index of `lo` in every network namespace."""

_KINDS: Final[dict[int, RouteKind]] = {
    1: "unicast",
    2: "local",
    3: "broadcast",
    5: "multicast",
    6: "blackhole",
    7: "unreachable",
    8: "prohibit",
}
_NUMBERS: Final = {name: number for number, name in _KINDS.items()}
_SCOPE_UNIVERSE, _SCOPE_LINK, _SCOPE_HOST, _SCOPE_ANY = 0, 253, 254, 255
_UP: Final = 0x1  # IFF_UP
_SKIP_STATISTICS: Final = 8  # RTEXT_FILTER_SKIP_STATS
_NO_LINK_LOCAL: Final = 1  # IN6_ADDR_GEN_MODE_NONE
_TEMPORARY, _NODAD, _DEPRECATED, _TENTATIVE = 0x01, 0x02, 0x20, 0x40  # IFA_F_*
_ONLINK, _CLONED = 0x4, 0x200  # RTNH_F_ONLINK, RTM_F_CLONED
_PERMANENT: Final = 0x80  # NUD_PERMANENT
_ADDRESS_HEADER: Final = struct.Struct("=BBBBI")  # ifaddrmsg
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_RTMSG = struct.Struct("=BB2xBBBBI")
"""Family, prefix length of the destination, table, protocol, scope, type, flags."""
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_PREFSRC, _RTA_METRICS, _RTA_MULTIPATH = 1, 4, 5, 6, 7, 8, 9
_RTA_TABLE, _RTAX_LOCK, _RTAX_MTU = 15, 1, 2
_NEIGHBOUR_HEADER: Final = struct.Struct("=4xiHxx")  # ndmsg: index, state
_NDA_DST, _NDA_LLADDR = 1, 2
_SELF: Final = 0x2  # NTF_SELF
_SOURCE_RULE_PRIORITY: Final = 30_000  # before the main table's, 32766
_MTU_LOCKED: Final = 1 << 2  # RTAX_MTU
_NEW: Final = NLM_F_CREATE | NLM_F_EXCL
_SET: Final = NLM_F_CREATE | NLM_F_REPLACE


class Link(Struct, frozen=True):
    """One network interface."""

    index: int
    name: str
    kind: str
    """`veth`, `wireguard`, `tun`, …; empty for hardware and loopback."""
    mtu: int
    up: bool
    mac: str = ""
    peer_index: int | None = None
    """For a veth: the index of the other end, in the namespace of that end."""
    alias: str | None = None
    """Free text on the interface; `ip link` shows it."""
    peer_netns: int | None = None
    """For a veth: this namespace's id for the namespace of the other end. None if both ends are in this one."""
    master: int | None = None
    """The index of the bridge that has this interface as a port."""


class LinkAddress(Struct, frozen=True):
    """An address of an interface."""

    index: int
    address: IPInterface
    scope: int
    """0 global, 253 link, 254 host."""
    is_transient: bool
    """True if the address is temporary, deprecated or tentative."""


class RawAddress(Struct, frozen=True):
    """An address of an interface that is not decoded."""

    index: int
    scope: int
    flags: int
    message: memoryview

    @property
    def is_transient(self) -> bool:
        """See LinkAddress."""
        return self.message[0] == socket.AF_INET6 and bool(self.flags & (_TEMPORARY | _DEPRECATED | _TENTATIVE))

    @property
    def packed(self) -> bytes:
        """The address as 4 or 16 bytes."""
        for kind in (_IFA_LOCAL, _IFA_ADDRESS):
            if packed := raw_attribute(self.message, _ADDRESS_HEADER.size, kind):
                return packed
        return b""


class KernelRoute(Struct, frozen=True):
    """One entry of a routing table."""

    destination: IPNetwork
    kind: RouteKind
    table: int
    index: int | None
    """The interface of the route, or of its first next hop. None if the route has none."""
    source: IPAddress | None
    metric: int
    protocol: int
    mtu: int | None = None
    """The largest packet on this route, in bytes. None: the MTU of the interface is the limit."""
    gateway: IPAddress | None = None


class VethPeer(Struct, frozen=True):
    """The other end of a new veth pair, in the namespace `netns_fd`."""

    name: str
    mac: str
    netns_fd: int


class _AddressesInNetns(nlmsg):  # type: ignore[misc]
    """pyroute2 (0.9.7) encodes this attribute as text, also in subclasses of `ifaddrmsg` once that was used."""

    fields = ifaddrmsg.fields
    nla_map = ((10, "IFA_TARGET_NETNSID", "int32"),)


async def in_thread(work: Callable[["RouteSocket"], T]) -> T:
    """Run `work` in a thread, with a socket in the network namespace of the event loop. OSError."""

    def run() -> T:
        with RouteSocket() as route_socket:
            return work(route_socket)

    return await asyncio.to_thread(run)


class RouteSocket(NetlinkSocket):
    """Performs the requests below, and reads links, addresses and routes."""

    def __init__(self) -> None:
        super().__init__(socket.NETLINK_ROUTE)

    def link(self, name: str) -> Link | None:
        """The interface with this name, or None."""
        try:
            return _decode_link(self.ask(get_link(name)))
        except KernelError as error:
            if error.errno == errno.ENODEV:
                return None
            raise

    def peer_of(self, link: Link) -> tuple[str, bool] | None:
        """The MAC address of the other end of a veth, and whether that end has IPv6. None if it no longer exists."""
        netns = [] if link.peer_netns is None else [("IFLA_IF_NETNSID", link.peer_netns)]
        question = _link(link.peer_index or 0, attrs=[*netns, ("IFLA_EXT_MASK", _SKIP_STATISTICS)])
        try:
            answer = self.ask(request(f"look up the other end of {link.name}", question, rtnl.RTM_GETLINK))
        except KernelError as error:
            if error.errno in (errno.ENODEV, errno.EINVAL):
                return None
            raise
        values = sockets.attributes(answer, "IFLA_ADDRESS", "IFLA_AF_SPEC")
        return values["IFLA_ADDRESS"], _has_ipv6(values.get("IFLA_AF_SPEC"))

    def count_links_up(self, netns_id: int) -> int:
        """The number of interfaces that are up in the namespace with this id (`Link.peer_netns`). KernelError."""
        question = _link(attrs=[("IFLA_IF_NETNSID", netns_id), ("IFLA_EXT_MASK", _SKIP_STATISTICS)])
        links = self.dump_raw(request("list the interfaces of a pod", question, rtnl.RTM_GETLINK))
        return sum(bool(struct.unpack_from("=8xI", link.content)[0] & _UP) for link in links)  # ifinfomsg

    def peer_has_address(self, link: Link, address: IPAddress) -> bool | None:
        """Whether the other end of a veth has this address. None if that end is in no other namespace."""
        held = self.peer_addresses(link)
        return None if held is None else address in held

    def peer_addresses(self, link: Link) -> list[IPAddress] | None:
        """The addresses of the other end of a veth. None if that end is in no other namespace."""
        if link.peer_netns is None:
            return None
        question = _AddressesInNetns()
        question["index"] = link.peer_index
        question["attrs"] = [("IFA_TARGET_NETNSID", link.peer_netns)]
        try:
            held = self._dump_if_any(request(f"list the addresses behind {link.name}", question, rtnl.RTM_GETADDR))
        except KernelError as error:
            if error.errno in (errno.ENODEV, errno.EINVAL):
                return None
            raise
        packed = (raw_attribute(message.content, _ADDRESS_HEADER.size, _IFA_ADDRESS) for message in held)
        return [ip_address(bytes(address)) for address in packed if address]

    def pod_routes_and_neighbours(self) -> tuple[set[tuple[int, bytes]], set[tuple[int, bytes]]]:
        """Our routes through interfaces, and all permanent neighbour entries, each as interface index and destination.

        They are not decoded, for speed: each pod has four.
        """
        routes, neighbours = set(), set()
        for family in (socket.AF_INET, socket.AF_INET6):
            route_filter, neighbour_filter = rtmsg(), ndmsg()
            route_filter["family"], route_filter["proto"], neighbour_filter["family"] = family, PROTOCOL, family
            for entry in self._dump_if_any(request("list routes", route_filter, rtnl.RTM_GETROUTE)):
                content = entry.content
                if content[5] == PROTOCOL and (out := raw_attribute(content, _RTMSG.size, _RTA_OIF)):
                    destination = raw_attribute(content, _RTMSG.size, _RTA_DST) or b""
                    routes.add((int.from_bytes(out, sys.byteorder), destination))
            for entry in self._dump_if_any(request("list neighbours", neighbour_filter, rtnl.RTM_GETNEIGH)):
                index, state = _NEIGHBOUR_HEADER.unpack_from(entry.content)
                if state & _PERMANENT:
                    neighbours.add((index, raw_attribute(entry.content, _NEIGHBOUR_HEADER.size, _NDA_DST) or b""))
        return routes, neighbours

    def _dump_if_any(self, question: Request) -> list[sockets.RawMessage]:
        """Like `dump_raw`, but nothing if the kernel lacks the address family."""
        try:
            return self.dump_raw(question)
        except KernelError as error:
            if error.errno in (errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.ENOENT):
                return []
            raise

    def addresses(
        self, index: int | None = None, *, wanted: Callable[[RawAddress], bool] | None = None
    ) -> tuple[LinkAddress, ...]:
        """All addresses, or those of one interface.

        Only the `wanted` ones are decoded: that takes 0.2 ms for each, and a host may have thousands.
        """

        def choose(message: memoryview) -> bool:
            _, _, flags, scope, of = _ADDRESS_HEADER.unpack_from(message)
            if index not in (None, of):
                return False
            return wanted is None or wanted(RawAddress(of, scope, flags, message))

        question = ifaddrmsg()
        question["index"] = index or 0  # the kernel filters by it since Linux 5.0
        messages = self.dump(request("list addresses", question, rtnl.RTM_GETADDR), wanted=choose)
        return tuple(map(_decode_address, messages))

    def routes(self, *, protocol: int | None = PROTOCOL) -> tuple[KernelRoute, ...]:
        """The routes with this protocol number, or all (None), in all tables and both address families."""
        # The kernel filters by protocol only since Linux 4.20.
        return tuple(route for route in self._routes(protocol or 0) if protocol in (None, route.protocol))

    def others_routes(self) -> tuple[KernelRoute, ...]:
        """All routes but ours, in all tables. Ours are many in a large mesh, and are not decoded."""
        return tuple(self._routes(0, wanted=lambda message: message[5] != PROTOCOL))

    def own_routes_to(self, destinations: Collection[IPNetwork]) -> tuple[KernelRoute, ...]:
        """Our routes to these networks. The others are not decoded."""
        packed = {network.network_address.packed for network in destinations}
        routes = self._routes(PROTOCOL, wanted=lambda message: raw_attribute(message, _RTMSG.size, _RTA_DST) in packed)
        return tuple(route for route in routes if route.protocol == PROTOCOL)

    def default_routes(self) -> tuple[KernelRoute, ...]:
        """The default routes through interfaces, in all tables."""
        return tuple(route for route in self._routes(0, is_unicast=True, wanted=_is_default) if route.kind == "unicast")

    def foreign_routes(self, wanted: Callable[[bytes], bool]) -> tuple[KernelRoute, ...]:
        """The routes of other programs that lead through an interface or drop packets, in all tables.

        `wanted` selects them by the packed address of their destination.
        """

        def choose(message: memoryview) -> bool:
            return message[5] != PROTOCOL and wanted(raw_attribute(message, _RTMSG.size, _RTA_DST) or b"")

        kinds = ("unicast", "blackhole", "unreachable", "prohibit")
        return tuple(route for route in self._routes(0, wanted=choose) if route.kind in kinds)

    def _routes(
        self, protocol: int, *, is_unicast: bool = False, wanted: Callable[[memoryview], bool] = lambda _: True
    ) -> Iterator[KernelRoute]:
        for family in (socket.AF_INET, socket.AF_INET6):
            question = rtmsg()
            question["family"], question["proto"] = family, protocol
            question["type"] = _NUMBERS["unicast"] if is_unicast else 0
            try:
                messages = self.dump_raw(
                    request("list routes", question, rtnl.RTM_GETROUTE), wanted=lambda message: wanted(message.content)
                )
            except KernelError as error:
                # The kernel lacks the address family, or no route matches.
                if error.errno not in (errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.ENOENT):
                    raise
                continue
            yield from (
                _decode_route(message.content)
                for message in messages
                if not _RTMSG.unpack_from(message.content)[-1] & _CLONED
            )

    def index_towards(self, destination: IPAddress) -> int | None:
        """The index of the interface through which packets to this address leave now. None without a route."""
        question = rtmsg()
        question["family"], question["dst_len"] = _family(destination), destination.max_prefixlen
        question["attrs"] = [("RTA_DST", str(destination))]
        try:
            answer = self.ask(request(f"look up the route to {destination}", question, rtnl.RTM_GETROUTE))
        except KernelError:
            return None
        index: int | None = sockets.attributes(answer, "RTA_OIF").get("RTA_OIF")
        return index


# -- links --------------------------------------------------------------------------------------------


def get_link(name: str) -> Request:
    """Ask for an interface. The kernel first processes pending changes of the carrier."""
    question = _link(attrs=[("IFLA_IFNAME", name), ("IFLA_EXT_MASK", _SKIP_STATISTICS)])
    return request(f"look up {name}", question, rtnl.RTM_GETLINK)


def add_link(name: str, kind: str) -> Request:
    """Create an interface, which is down. EEXIST; EOPNOTSUPP if the kernel lacks this kind."""
    message = _link(attrs=[("IFLA_IFNAME", name), ("IFLA_LINKINFO", {"attrs": [("IFLA_INFO_KIND", kind)]})])
    return request(f"create {name}", message, rtnl.RTM_NEWLINK, flags=_NEW)


def add_veth(name: str, *, mac: str, mtu: int, peer: VethPeer) -> Request:
    """Create a veth pair; this end is up. EEXIST if one of the names is taken.

    Each end gets one queue, because a veth uses no more. By default, the kernel creates one for each CPU, and waits for
    all CPUs to remove the others.
    """
    queues = [("IFLA_MTU", mtu), ("IFLA_NUM_TX_QUEUES", 1), ("IFLA_NUM_RX_QUEUES", 1)]
    far = [("IFLA_IFNAME", peer.name), ("IFLA_ADDRESS", peer.mac), ("IFLA_NET_NS_FD", peer.netns_fd), *queues]
    data = {"attrs": [("VETH_INFO_PEER", {"attrs": far})]}
    information = {"attrs": [("IFLA_INFO_KIND", "veth"), ("IFLA_INFO_DATA", data)]}
    message = _link(
        up=True, attrs=[("IFLA_IFNAME", name), ("IFLA_ADDRESS", mac), *queues, ("IFLA_LINKINFO", information)]
    )
    return request(f"create the veth pair {name} and {peer.name}", message, rtnl.RTM_NEWLINK, flags=_NEW)


def add_vxlan(name: str, vni: int, local: IPv4Address, remote: IPv4Address, port: int) -> Request:
    """Create a VXLAN device that sends everything to `remote`. It is down. EEXIST."""
    data = [
        ("IFLA_VXLAN_ID", vni),
        ("IFLA_VXLAN_LOCAL", str(local)),
        ("IFLA_VXLAN_GROUP", str(remote)),
        ("IFLA_VXLAN_PORT", port),
        ("IFLA_VXLAN_PORT_RANGE", {"low": port, "high": port + 1}),  # one source port, so one tracked connection
        ("IFLA_VXLAN_LEARNING", 0),
    ]
    information = {"attrs": [("IFLA_INFO_KIND", "vxlan"), ("IFLA_INFO_DATA", {"attrs": data})]}
    message = _link(attrs=[("IFLA_IFNAME", name), ("IFLA_LINKINFO", information)])
    return request(f"create the VXLAN device {name}", message, rtnl.RTM_NEWLINK, flags=_NEW)


def add_vxlan_without_remote(name: str, *, local: IPv4Address, ports: tuple[int, int], ttl: int, mtu: int) -> Request:
    """Create a VXLAN device that sends each frame where `add_remote` says. `ports`: source, destination. EEXIST.

    It has no UDP checksums: with them, frames that nftables has copied arrive damaged. It sends single packets.
    """
    source_port, port = ports
    data = [
        ("IFLA_VXLAN_ID", 1),
        ("IFLA_VXLAN_LOCAL", str(local)),
        ("IFLA_VXLAN_PORT", port),
        ("IFLA_VXLAN_PORT_RANGE", {"low": source_port, "high": source_port + 1}),
        ("IFLA_VXLAN_LEARNING", 0),
        ("IFLA_VXLAN_UDP_CSUM", 0),
        ("IFLA_VXLAN_TTL", ttl),
    ]
    information = {"attrs": [("IFLA_INFO_KIND", "vxlan"), ("IFLA_INFO_DATA", {"attrs": data})]}
    sizes = [("IFLA_MTU", mtu), ("IFLA_GSO_MAX_SEGS", 1)]
    message = _link(attrs=[("IFLA_IFNAME", name), *sizes, ("IFLA_LINKINFO", information)])
    return request(f"create the VXLAN device {name}", message, rtnl.RTM_NEWLINK, flags=_NEW)


def add_remote(index: int, mac: bytes, remote: IPv4Address) -> Request:
    """Let a VXLAN device send the frames for this MAC address to `remote`."""
    header = struct.pack("=BxxxiHBx", socket.AF_BRIDGE, index, _PERMANENT, _SELF)
    content = sockets.pack_attribute(_NDA_DST, remote.packed) + sockets.pack_attribute(_NDA_LLADDR, mac)
    return Request(f"add the remote {remote}", (rtnl.RTM_NEWNEIGH, _SET, header + content))


def move_link(name: str, netns_id: int) -> Request:
    """Move an interface into the namespace with this id (`Link.peer_netns`)."""
    message = _link(attrs=[("IFLA_IFNAME", name), ("IFLA_IF_NETNSID", netns_id)])
    return request(f"move {name} into another namespace", message, rtnl.RTM_SETLINK)


def bring_up(index: int) -> Request:
    """Bring an interface up."""
    return request(f"bring interface {index} up", _link(index, up=True), rtnl.RTM_NEWLINK)


def take_down(index: int) -> Request:
    """Bring an interface down. Its routes are removed; the other end of a veth keeps its routes, without carrier."""
    message = _link(index)
    message["change"] = _UP
    return request(f"bring interface {index} down", message, rtnl.RTM_NEWLINK)


def rename(index: int, name: str) -> Request:
    """Rename an interface."""
    return request(f"rename interface {index} to {name}", _link(index, attrs=[("IFLA_IFNAME", name)]), rtnl.RTM_NEWLINK)


def set_mtu(index: int, mtu: int) -> Request:
    """Set the MTU in bytes."""
    return request(f"set the MTU of interface {index}", _link(index, attrs=[("IFLA_MTU", mtu)]), rtnl.RTM_NEWLINK)


def set_alias(index: int, alias: str) -> Request:
    """Write up to 254 bytes of text on the interface; `ip link` shows it."""
    return request(
        f"set the alias of interface {index}", _link(index, attrs=[("IFLA_IFALIAS", alias)]), rtnl.RTM_NEWLINK
    )


def disable_link_local(index: int) -> Request:
    """Give the interface no IPv6 link-local address when it next comes up. Fails without IPv6.

    So the kernel does no duplicate address detection and sends no router solicitations.
    """
    family = ("AF_INET6", {"attrs": [("IFLA_INET6_ADDR_GEN_MODE", _NO_LINK_LOCAL)]})
    message = _link(index, attrs=[("IFLA_AF_SPEC", {"attrs": [family]})])
    return request(f"disable link-local addresses of interface {index}", message, rtnl.RTM_NEWLINK)


def delete_link(name: str) -> Request:
    """Delete an interface, and the other end of a veth. ENODEV if there is none. Takes about 15 ms."""
    return request(f"delete {name}", _link(attrs=[("IFLA_IFNAME", name)]), rtnl.RTM_DELLINK)


# -- addresses, neighbours ----------------------------------------------------------------------------


def add_address(index: int, address: IPInterface) -> Request:
    """Add an address to an interface, without duplicate address detection. No error if it has the address."""
    message = _address(index, address)
    message["flags"] = _NODAD
    return request(f"add the address {address}", message, rtnl.RTM_NEWADDR, flags=_SET)


def remove_address(index: int, address: IPInterface) -> Request:
    """Remove an address from an interface. EADDRNOTAVAIL if it does not have it."""
    return request(f"remove the address {address}", _address(index, address), rtnl.RTM_DELADDR)


def add_neighbour(index: int, address: IPAddress, mac: str) -> Request:
    """Add or replace a permanent neighbour entry, so that the kernel never asks for the MAC address."""
    message = ndmsg()
    message["family"], message["ifindex"], message["state"] = _family(address), index, _PERMANENT
    message["attrs"] = [("NDA_DST", str(address)), ("NDA_LLADDR", mac)]
    return request(f"add the neighbour {address}", message, rtnl.RTM_NEWNEIGH, flags=_SET)


# -- routes -------------------------------------------------------------------------------------------


def add_route(route: KernelRoute, *, replace: bool = False) -> Request:
    """Add a route. EEXIST if one with the same destination and metric exists, unless `replace` is True."""
    return Request(
        f"add the route to {route.destination}", (rtnl.RTM_NEWROUTE, _SET if replace else _NEW, _route(route))
    )


def remove_route(route: KernelRoute) -> Request:
    """Remove a route that was read before. ESRCH if it does not exist."""
    return Request(f"remove the route to {route.destination}", (rtnl.RTM_DELROUTE, 0, _route(route, is_search=True)))


def add_source_rule(source: IPAddress, table: int) -> Request:
    """Add a rule: packets from this address use this table, if it has a route for them. EEXIST if the rule exists."""
    message = fibmsg()
    message["family"], message["src_len"], message["action"] = _family(source), source.max_prefixlen, FR_ACT_TO_TBL
    message["attrs"] = [
        ("FRA_SRC", str(source)),
        ("FRA_TABLE", table),
        ("FRA_PRIORITY", _SOURCE_RULE_PRIORITY),
        ("FRA_PROTOCOL", PROTOCOL),
    ]
    return request(f"add the rule for packets from {source}", message, rtnl.RTM_NEWRULE, flags=_NEW)


def add_first_udp_rule(destination: IPAddress, table: int) -> tuple[Request, ...]:
    """Add a rule before that of the local table: UDP to this address uses this table. EEXIST, ENOENT if repeated."""

    def rule(priority: int, lookup: int, *selectors: tuple[str, object]) -> Message:
        message = fibmsg()
        message["family"], message["action"] = _family(destination), FR_ACT_TO_TBL
        message["dst_len"] = destination.max_prefixlen if selectors else 0
        message["attrs"] = [("FRA_PRIORITY", priority), ("FRA_TABLE", lookup), *selectors]
        return message

    udp = rule(0, table, ("FRA_DST", str(destination)), ("FRA_IP_PROTO", socket.IPPROTO_UDP))
    return (
        request(f"add the rule for UDP to {destination}", udp, rtnl.RTM_NEWRULE, flags=_NEW),
        request("add the rule for the local table", rule(1, LOCAL_TABLE), rtnl.RTM_NEWRULE, flags=_NEW),
        request("remove the first rule for the local table", rule(0, LOCAL_TABLE), rtnl.RTM_DELRULE),
    )


def host_route(destination: IPAddress, index: int) -> KernelRoute:
    """A route to one address through an interface."""
    return KernelRoute(ip_network(destination), "unicast", MAIN_TABLE, index, None, 0, PROTOCOL)


def local_route(address: IPAddress, index: int = LOOPBACK_INDEX) -> KernelRoute:
    """A route that makes the namespace accept packets to an address as its own."""
    return KernelRoute(ip_network(address), "local", LOCAL_TABLE, index, None, 0, PROTOCOL)


def gateway_route(network: IPNetwork, gateway: IPAddress, index: int) -> KernelRoute:
    """A route through a gateway, which need not be reachable by another route."""
    return KernelRoute(network, "unicast", MAIN_TABLE, index, None, 0, PROTOCOL, gateway=gateway)


# -- messages -----------------------------------------------------------------------------------------


def _family(address: IPAddress | IPInterface | IPNetwork) -> int:
    return socket.AF_INET if address.version == 4 else socket.AF_INET6


def _link(index: int = 0, *, up: bool = False, attrs: list[tuple[str, object]] | None = None) -> Message:
    message = ifinfmsg()
    message["index"] = index
    message["flags"] = message["change"] = _UP if up else 0
    message["attrs"] = attrs or []
    return message


def _address(index: int, address: IPInterface) -> Message:
    message = ifaddrmsg()
    message["family"], message["prefixlen"], message["index"] = _family(address), address.network.prefixlen, index
    message["scope"] = _SCOPE_LINK if address.is_link_local else _SCOPE_UNIVERSE
    message["attrs"] = [("IFA_LOCAL", str(address.ip))]
    return message


def _route(route: KernelRoute, *, is_search: bool = False) -> bytes:
    """Encode a route. A search ignores scope, source and MTU. pyroute2 needs 0.2 s for the routes of 1,000 hosts."""
    destination, parts = route.destination, [_pack_number(_RTA_TABLE, route.table)]
    if destination.prefixlen:
        parts.append(sockets.pack_attribute(_RTA_DST, destination.network_address.packed))
    if route.index is not None and route.kind in ("unicast", "local", "multicast"):
        parts.append(_pack_number(_RTA_OIF, route.index))
    if route.gateway is not None:
        parts.append(sockets.pack_attribute(_RTA_GATEWAY, route.gateway.packed))
    if route.metric:
        parts.append(_pack_number(_RTA_PRIORITY, route.metric))
    if route.source is not None and not is_search:
        parts.append(sockets.pack_attribute(_RTA_PREFSRC, route.source.packed))
    if route.mtu is not None and not is_search:
        # If the MTU is not locked, Linux before 5.10 forwards larger packets. For IPv6, later versions do, too.
        metrics = _pack_number(_RTAX_LOCK, _MTU_LOCKED) + _pack_number(_RTAX_MTU, route.mtu)
        parts.append(sockets.pack_attribute(_RTA_METRICS, metrics))
    scope = _SCOPE_ANY if is_search else _scope(route)
    flags = _ONLINK if route.gateway is not None and route.gateway.version == 4 else 0
    kind = _NUMBERS.get(route.kind, 0)
    header = _RTMSG.pack(_family(destination), destination.prefixlen, 0, route.protocol, scope, kind, flags)
    return header + b"".join(parts)


def _pack_number(kind: int, number: int) -> bytes:
    return sockets.pack_attribute(kind, number.to_bytes(4, sys.byteorder))


def _scope(route: KernelRoute) -> int:
    if route.destination.version == 6 or route.gateway is not None:
        return _SCOPE_UNIVERSE
    return {"unicast": _SCOPE_LINK, "local": _SCOPE_HOST}.get(route.kind, _SCOPE_UNIVERSE)


def _is_default(route: memoryview) -> bool:
    return route[1] == 0  # rtm_dst_len


def _decode_link(message: Message) -> Link:
    values = sockets.attributes(
        message,
        *("IFLA_IFNAME", "IFLA_LINKINFO", "IFLA_MTU", "IFLA_ADDRESS", "IFLA_LINK", "IFLA_IFALIAS"),
        *("IFLA_LINK_NETNSID", "IFLA_MASTER"),
    )
    information = values.get("IFLA_LINKINFO")
    return Link(
        index=message["index"],
        name=values["IFLA_IFNAME"],
        kind=sockets.attributes(information, "IFLA_INFO_KIND").get("IFLA_INFO_KIND", "") if information else "",
        mtu=values["IFLA_MTU"],
        up=bool(message["flags"] & _UP),
        mac=values.get("IFLA_ADDRESS") or "",
        peer_index=values.get("IFLA_LINK") or None,
        alias=values.get("IFLA_IFALIAS"),
        peer_netns=values.get("IFLA_LINK_NETNSID"),
        master=values.get("IFLA_MASTER"),
    )


def _has_ipv6(families: Message | None) -> bool:
    family = sockets.attributes(families, "AF_INET6").get("AF_INET6") if families else None
    settings = sockets.attributes(family, "IFLA_INET6_CONF").get("IFLA_INET6_CONF") if family else None
    return settings is not None and not settings["disable_ipv6"]


def _decode_address(message: Message) -> LinkAddress:
    values = sockets.attributes(message)
    # On a point-to-point interface, IFA_ADDRESS is the address of the other end.
    address = values.get("IFA_LOCAL") or values.get("IFA_ADDRESS")
    flags = values.get("IFA_FLAGS") or message["flags"]
    return LinkAddress(
        index=message["index"],
        address=ip_interface(f"{address}/{message['prefixlen']}"),
        scope=message["scope"],
        is_transient=message["family"] == socket.AF_INET6 and bool(flags & (_TEMPORARY | _DEPRECATED | _TENTATIVE)),
    )


def _decode_route(content: memoryview) -> KernelRoute:
    """pyroute2 needs ten times as long, and 5 KiB for each route. A mesh of 1,000 hosts has 2,000 of them."""
    family, length, table, protocol, _, kind, _ = _RTMSG.unpack_from(content)
    values = dict(sockets.raw_attributes(content[_RTMSG.size :]))
    network = IPv4Network if family == socket.AF_INET else IPv6Network
    source, gateway = values.get(_RTA_PREFSRC), values.get(_RTA_GATEWAY)
    # The index of the first hop is at offset 4 of struct rtnexthop.
    index = values.get(_RTA_OIF) or values.get(_RTA_MULTIPATH, b"")[4:8]
    return KernelRoute(
        destination=network((values.get(_RTA_DST, 0), length)),
        kind=_KINDS.get(kind, "other"),
        table=_number(values.get(_RTA_TABLE)) or table,
        index=_number(index),
        source=ip_address(source) if source else None,
        metric=_number(values.get(_RTA_PRIORITY)) or 0,
        protocol=protocol,
        mtu=_number(dict(sockets.raw_attributes(values.get(_RTA_METRICS, b""))).get(_RTAX_MTU)),
        gateway=ip_address(gateway) if gateway else None,
    )


def _number(attribute: bytes | None) -> int | None:
    return int.from_bytes(attribute, sys.byteorder) if attribute else None
