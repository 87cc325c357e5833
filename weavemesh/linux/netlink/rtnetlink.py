"""Reads and changes the kernel's links, addresses, routes and neighbours, with one function per request.

pyroute2 silently ignores unknown attribute names, so each function is tested in a real network namespace.
"""

import asyncio
import errno
import os
import secrets
import socket
import struct
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cache, partial
from ipaddress import IPv4Address, IPv4Network, IPv6Network, ip_address, ip_interface, ip_network
from typing import Final, Literal, TypeVar

from msgspec import Struct
from pyroute2.netlink import NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, nlmsg, rtnl
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_TO_TBL, fibmsg
from pyroute2.netlink.rtnl.ifaddrmsg import ifaddrmsg
from pyroute2.netlink.rtnl.ifinfmsg import ifinfmsg
from pyroute2.netlink.rtnl.ndmsg import ndmsg
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.types import SPECIFIC_PREFIX_LENGTH_MIN, IPAddress, IPInterface, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.netlink import nexthops, sockets
from weavemesh.linux.netlink.nexthops import NextHop
from weavemesh.linux.netlink.sockets import KernelError, Message, NetlinkSocket, Request, raw_attribute, request

T = TypeVar("T")
RouteKind = Literal["unicast", "local", "broadcast", "multicast", "blackhole", "unreachable", "prohibit", "other"]

PROTOCOL: Final = claims.ROUTE_PROTOCOL.value
UNREACHABLE_METRIC: Final = 4278198272
"""Metric of `unreachable` routes, so high that any other route to the destination takes precedence. Kubernetes CNI
plugins use the same value.
"""
MAIN_TABLE: Final = 254
LOCAL_TABLE: Final = 255
_LARGE_TABLE: Final = 252  # RT_TABLE_COMPAT
LOOPBACK_INDEX: Final = 1
"""Interface index of `lo`, which is the same in every network namespace."""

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
_UP, _CARRIER = 0x1, 0x10000  # IFF_UP, IFF_LOWER_UP
_SKIP_STATISTICS: Final = 8  # RTEXT_FILTER_SKIP_STATS
_NO_LINK_LOCAL: Final = 1  # IN6_ADDR_GEN_MODE_NONE
_TEMPORARY, _NODAD, _DEPRECATED, _TENTATIVE = 0x01, 0x02, 0x20, 0x40  # IFA_F_*
_ONLINK, _CLONED = 0x4, 0x200  # RTNH_F_ONLINK, RTM_F_CLONED
_FIB_MATCH: Final = 0x2000
"""RTM_F_FIB_MATCH asks for the route itself, and not for the next hop that one flow would get."""
_PERMANENT: Final = 0x80  # NUD_PERMANENT
_LINK_HEADER: Final = struct.Struct("=4xiI4x")  # ifinfomsg: index, flags
_IFLA_ADDRESS, _IFLA_IFNAME, _IFLA_MTU, _IFLA_LINK, _IFLA_MASTER, _IFLA_LINKINFO = 1, 3, 4, 5, 10, 18
_IFLA_IFALIAS, _IFLA_EXT_MASK, _IFLA_NETNSID = 20, 29, 37  # The last is IFLA_LINK_NETNSID.
_IFLA_INFO_KIND, _IFLA_INFO_DATA, _IFLA_TUN_VNET_HDR = 1, 2, 5
_ADDRESS_HEADER: Final = struct.Struct("=BBBBI")  # ifaddrmsg
_IFA_ADDRESS, _IFA_LOCAL = 1, 2
_RTMSG = struct.Struct("=BB2xBBBBI")
"""Layout of struct rtmsg: family, destination prefix length, table, protocol, scope, type and flags."""
_RTA_DST, _RTA_OIF, _RTA_GATEWAY, _RTA_PRIORITY, _RTA_PREFSRC, _RTA_METRICS, _RTA_MULTIPATH = 1, 4, 5, 6, 7, 8, 9
_RTA_TABLE, _RTA_VIA, _RTA_NH_ID, _RTAX_LOCK, _RTAX_MTU = 15, 18, 30, 1, 2
_VIA_HEADER: Final = struct.Struct("=H")  # rtvia: family
_HOP_HEADER: Final = struct.Struct("=HBxi")  # rtnexthop: length, flags, index
_HOP_IS_DOWN: Final = 0x1 | 0x10  # RTNH_F_DEAD, RTNH_F_LINKDOWN
_NEIGHBOUR_HEADER: Final = struct.Struct("=4xiHxx")  # ndmsg: index, state
_NDA_DST, _NDA_LLADDR = 1, 2
_SELF: Final = 0x2  # NTF_SELF
_MTU_LOCKED: Final = 1 << 2  # RTAX_MTU
_NEW: Final = NLM_F_CREATE | NLM_F_EXCL
_SET: Final = NLM_F_CREATE | NLM_F_REPLACE


class Link(Struct, frozen=True):
    """A network interface."""

    index: int
    name: str
    kind: str
    """Link type, such as `veth`, `wireguard` or `tun`. Empty for physical and loopback interfaces."""
    mtu: int
    up: bool
    mac: str = ""
    peer_index: int | None = None
    """For a veth, the index of the other end within that end's namespace."""
    alias: str | None = None
    """Free-form description of the interface, as shown by `ip link`."""
    peer_netns: int | None = None
    """For a veth, the ID by which this namespace refers to the other end's namespace. None if they are the same."""
    master: int | None = None
    """Index of the bridge that this interface is a port of, or None."""
    has_vnet_header: bool | None = None
    """Whether a TUN device's packets have the header that segmentation offload needs. None for other interfaces."""


class RawLink(Struct, frozen=True):
    """A network interface whose details are decoded on access, because a host can have thousands. See `Link`."""

    index: int
    name: str
    up: bool
    has_carrier: bool
    message: memoryview

    @property
    def kind(self) -> str:
        information = memoryview(raw_attribute(self.message, _LINK_HEADER.size, _IFLA_LINKINFO) or b"")
        return _text(raw_attribute(information, 0, _IFLA_INFO_KIND))

    @property
    def mtu(self) -> int:
        return _number(raw_attribute(self.message, _LINK_HEADER.size, _IFLA_MTU)) or 0

    @property
    def master(self) -> int | None:
        return _number(raw_attribute(self.message, _LINK_HEADER.size, _IFLA_MASTER))


class LinkAddress(Struct, frozen=True):
    """An IP address assigned to an interface."""

    index: int
    address: IPInterface
    scope: int
    """Address scope: 0 for global, 253 for link, 254 for host."""
    is_transient: bool
    """True if the address is temporary, deprecated or tentative."""


class RawAddress(Struct, frozen=True):
    """An interface address as an undecoded netlink message, which is cheap to filter."""

    index: int
    scope: int
    flags: int
    message: memoryview

    @property
    def is_transient(self) -> bool:
        """Whether this is a temporary, deprecated or tentative IPv6 address."""
        return self.message[0] == socket.AF_INET6 and bool(self.flags & (_TEMPORARY | _DEPRECATED | _TENTATIVE))

    @property
    def packed(self) -> bytes:
        """The IP address in packed form (4 or 16 bytes)."""
        # Prefer IFA_LOCAL, because IFA_ADDRESS is the remote end's address on a point-to-point interface.
        for kind in (_IFA_LOCAL, _IFA_ADDRESS):
            if packed := raw_attribute(self.message, _ADDRESS_HEADER.size, kind):
                return packed
        return b""

    @property
    def version(self) -> int:
        return 4 if self.message[0] == socket.AF_INET else 6

    @property
    def address(self) -> IPInterface:
        return ip_interface((self.packed, self.message[1]))


class KernelRoute(Struct, frozen=True):
    """An entry in a kernel routing table."""

    destination: IPNetwork
    kind: RouteKind
    table: int
    index: int | None
    """Index of the route's outgoing interface (for a multipath route, that of its first working next hop), or None."""
    source: IPAddress | None
    metric: int
    protocol: int
    mtu: int | None = None
    """The route's MTU in bytes, or None if the interface's MTU applies."""
    gateway: IPAddress | None = None
    """The router. That of an IPv4 route can have an IPv6 address (RFC 8950)."""
    has_routers: bool = True
    """False if the kernel must not look here for the router of another route. This is written, but never read."""
    is_multipath: bool = False
    """True if the route has further next hops. This is read, but never written."""


class VethPeer(Struct, frozen=True):
    """Describes the far end of a veth pair that is to be created in the namespace `netns_fd`."""

    name: str
    mac: str
    netns_fd: int


class _AddressesInNetns(nlmsg):  # type: ignore[misc]
    """An address dump request for another network namespace.

    pyroute2 (0.9.7) wrongly encodes IFA_TARGET_NETNSID as a string. A subclass of `ifaddrmsg` cannot override the
    encoding once `ifaddrmsg` itself has been used, so this is an independent message class.
    """

    fields = ifaddrmsg.fields
    nla_map = ((10, "IFA_TARGET_NETNSID", "int32"),)


async def in_thread(work: Callable[["RouteSocket"], T]) -> T:
    """Run `work` in a worker thread with a new RouteSocket in the event loop's network namespace.

    Raises OSError if the socket cannot be opened or a request fails.
    """

    def run() -> T:
        with RouteSocket() as route_socket:
            return work(route_socket)

    return await asyncio.to_thread(run)


def concerning(networks: Collection[IPNetwork] | None) -> Callable[[memoryview], bool]:
    """Return a test of whether an undecoded route can bear on `networks`. With None, every route does.

    A host that speaks BGP can have a great many routes that do not: they lead to other networks, through routers that
    are outside `networks` too. Default routes and routes without a single router always pass.
    """
    if networks is None:
        return lambda _: True
    prefixes = [(network.max_prefixlen, int(network.network_address), network.prefixlen) for network in networks]

    def overlaps(packed: bytes, length: int) -> bool:
        bits, number = 8 * len(packed), int.from_bytes(packed)
        for network_bits, network, network_length in prefixes:
            if network_bits == bits and (number ^ network) >> (bits - min(length, network_length)) == 0:
                return True
        return False

    def concerns(route: memoryview) -> bool:
        length = route[1]  # rtm_dst_len
        gateway = raw_attribute(route, _RTMSG.size, _RTA_GATEWAY) or _via(raw_attribute(route, _RTMSG.size, _RTA_VIA))
        if length < SPECIFIC_PREFIX_LENGTH_MIN or not gateway:
            return True
        destination = raw_attribute(route, _RTMSG.size, _RTA_DST) or b""
        return overlaps(destination, length) or overlaps(gateway, 8 * len(gateway))

    return concerns


class RouteSocket(NetlinkSocket):
    """An rtnetlink socket that sends this module's requests, and reads links, addresses and routes."""

    def __init__(self) -> None:
        super().__init__(socket.NETLINK_ROUTE)

    def link(self, name: str) -> Link | None:
        """Return the interface with the given name, or None if it does not exist."""
        try:
            return _decode_link(self.ask_raw(rtnl.RTM_GETLINK, _link_query(name)).content)
        except KernelError as error:
            if error.errno == errno.ENODEV:
                return None
            raise KernelError(error.errno or 0, str(error), f"look up {name}") from error

    def raw_links(self) -> list[RawLink]:
        """Return all interfaces. As with if_nameindex(3), the dump is not repeated if they change meanwhile."""
        query = _link(attrs=[("IFLA_EXT_MASK", _SKIP_STATISTICS)])
        links = []
        for message in self.dump_raw(request("list interfaces", query, rtnl.RTM_GETLINK), may_change=True):
            content = message.content
            index, flags = _LINK_HEADER.unpack_from(content)
            name = _text(raw_attribute(content, _LINK_HEADER.size, _IFLA_IFNAME))
            links.append(RawLink(index, name, bool(flags & _UP), bool(flags & _CARRIER), content))
        return links

    def peer_of(self, link: Link) -> tuple[str, bool] | None:
        """Return the MAC address of a veth's other end and whether IPv6 is enabled there, or None if it is gone."""
        netns = [] if link.peer_netns is None else [("IFLA_IF_NETNSID", link.peer_netns)]
        query = _link(link.peer_index or 0, attrs=[*netns, ("IFLA_EXT_MASK", _SKIP_STATISTICS)])
        try:
            response = self.ask(request(f"look up the other end of {link.name}", query, rtnl.RTM_GETLINK))
        except KernelError as error:
            if error.errno in (errno.ENODEV, errno.EINVAL):
                return None
            raise
        values = sockets.attributes(response, "IFLA_ADDRESS", "IFLA_AF_SPEC")
        return values["IFLA_ADDRESS"], _has_ipv6(values.get("IFLA_AF_SPEC"))

    def count_links_up(self, netns_id: int) -> int:
        """Return the number of interfaces that are up in the namespace with the given ID (`Link.peer_netns`).

        Raises KernelError if that namespace does not exist.
        """
        query = _link(attrs=[("IFLA_IF_NETNSID", netns_id), ("IFLA_EXT_MASK", _SKIP_STATISTICS)])
        links = self.dump_raw(request(f"list the interfaces of a {WORKLOAD}", query, rtnl.RTM_GETLINK))
        # Read the flags field of struct ifinfomsg.
        return sum(bool(struct.unpack_from("=8xI", link.content)[0] & _UP) for link in links)

    def peer_has_address(self, link: Link, address: IPAddress) -> bool | None:
        """Return whether a veth's other end has `address`, or None if that end is not in another namespace."""
        assigned = self.peer_addresses(link)
        return None if assigned is None else address in assigned

    def peer_addresses(self, link: Link) -> list[IPAddress] | None:
        """Return the addresses of a veth's other end, or None if that end is not in another namespace."""
        if link.peer_netns is None:
            return None
        query = _AddressesInNetns()
        query["index"] = link.peer_index
        query["attrs"] = [("IFA_TARGET_NETNSID", link.peer_netns)]
        try:
            assigned = self._dump_if_any(request(f"list the addresses behind {link.name}", query, rtnl.RTM_GETADDR))
        except KernelError as error:
            if error.errno in (errno.ENODEV, errno.EINVAL):
                return None
            raise
        packed = (raw_attribute(message.content, _ADDRESS_HEADER.size, _IFA_ADDRESS) for message in assigned)
        return [ip_address(bytes(address)) for address in packed if address]

    def pod_routes_and_neighbours(self) -> tuple[set[tuple[int, bytes]], set[tuple[int, bytes]]]:
        """Return our routes via interfaces, and all permanent neighbour entries, as (index, packed destination) pairs.

        Each pod has four such entries, so they are left undecoded for speed.
        """
        routes, neighbours = set(), set()
        for family in (socket.AF_INET, socket.AF_INET6):
            route_filter, neighbour_filter = rtmsg(), ndmsg()
            route_filter["family"], route_filter["proto"], neighbour_filter["family"] = family, PROTOCOL, family
            for entry in self._dump_if_any(request("list routes", route_filter, rtnl.RTM_GETROUTE)):
                content = entry.content
                is_ours = (content[4], content[5]) == (MAIN_TABLE, PROTOCOL)
                if is_ours and (out := raw_attribute(content, _RTMSG.size, _RTA_OIF)):
                    destination = raw_attribute(content, _RTMSG.size, _RTA_DST) or b""
                    routes.add((int.from_bytes(out, sys.byteorder), destination))
            for entry in self._dump_if_any(request("list neighbours", neighbour_filter, rtnl.RTM_GETNEIGH)):
                index, state = _NEIGHBOUR_HEADER.unpack_from(entry.content)
                if state & _PERMANENT:
                    neighbours.add((index, raw_attribute(entry.content, _NEIGHBOUR_HEADER.size, _NDA_DST) or b""))
        return routes, neighbours

    def _dump_if_any(self, query: Request) -> list[sockets.RawMessage]:
        """Run a dump request, and return an empty list if the kernel does not support its address family."""
        try:
            return self.dump_raw(query)
        except KernelError as error:
            if error.errno in (errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.ENOENT):
                return []
            raise

    def addresses(
        self, index: int | None = None, *, wanted: Callable[[RawAddress], bool] | None = None
    ) -> tuple[LinkAddress, ...]:
        """Return the addresses of all interfaces, or only of the interface `index`.

        Only addresses that `wanted` accepts are decoded, because a host may have thousands.
        """
        chosen = filter(wanted, self.raw_addresses(index))
        return tuple(LinkAddress(raw.index, raw.address, raw.scope, raw.is_transient) for raw in chosen)

    def raw_addresses(self, index: int | None = None) -> list[RawAddress]:
        """Return the IPv4 and IPv6 addresses of all interfaces, or only of the interface `index`, undecoded."""
        query = ifaddrmsg()
        # Since Linux 5.0, the kernel filters the dump by this index.
        query["index"] = index or 0
        addresses = []
        for message in self.dump_raw(request("list addresses", query, rtnl.RTM_GETADDR)):
            content = message.content
            family, _, flags, scope, link_index = _ADDRESS_HEADER.unpack_from(content)
            if family in (socket.AF_INET, socket.AF_INET6) and index in (None, link_index):
                addresses.append(RawAddress(link_index, scope, flags, content))
        return addresses

    def routes(self, *, protocol: int | None = PROTOCOL) -> tuple[KernelRoute, ...]:
        """Return the IPv4 and IPv6 routes with the given protocol number (any if None), from all tables."""
        # Filter again, because kernels before Linux 4.20 ignore the protocol in the request.
        return tuple(route for route in self._routes(protocol or 0) if protocol in (None, route.protocol))

    def others_routes(self) -> tuple[KernelRoute, ...]:
        """Return the routes that weavemesh did not add, from all tables, without decoding any other routes."""
        return tuple(self._routes(0, wanted=lambda message: message[5] != PROTOCOL))

    def unicast_routes(self, networks: Collection[IPNetwork] | None, *, tunnel: int) -> tuple[KernelRoute, ...]:
        """Return the unicast routes `concerning` the networks, from all tables.

        Our own routes through the interface `tunnel` and in our own tables are skipped without being decoded, because
        there is one for each peer or pod.
        """
        concerns = concerning(networks)

        def choose(message: memoryview) -> bool:
            if message[5] == PROTOCOL and (
                message[4] == _LARGE_TABLE or _number(raw_attribute(message, _RTMSG.size, _RTA_OIF)) == tunnel
            ):
                return False
            return concerns(message)

        return tuple(route for route in self._routes(0, is_unicast=True, wanted=choose) if route.kind == "unicast")

    def own_routes_in(self, tables: Collection[int]) -> tuple[KernelRoute, ...]:
        """Return our routes in these tables, whose numbers are above 255, without decoding any other routes."""
        routes = self._routes(PROTOCOL, wanted=lambda message: message[4] == _LARGE_TABLE)
        return tuple(route for route in routes if route.protocol == PROTOCOL and route.table in tables)

    def own_routes_to(self, destinations: Collection[IPNetwork]) -> tuple[KernelRoute, ...]:
        """Return our routes to the given networks, without decoding any other routes."""
        packed = {network.network_address.packed for network in destinations}
        routes = self._routes(PROTOCOL, wanted=lambda message: raw_attribute(message, _RTMSG.size, _RTA_DST) in packed)
        return tuple(route for route in routes if route.protocol == PROTOCOL)

    def default_routes(self) -> tuple[KernelRoute, ...]:
        """Return the unicast default routes in all tables."""
        return tuple(route for route in self._routes(0, is_unicast=True, wanted=_is_default) if route.kind == "unicast")

    def foreign_routes(self, wanted: Callable[[bytes], bool]) -> tuple[KernelRoute, ...]:
        """Return the unicast, blackhole, unreachable and prohibit routes that weavemesh did not add, from all tables.

        `wanted` filters the routes by their packed destination address.
        """

        def choose(message: memoryview) -> bool:
            return message[5] != PROTOCOL and wanted(raw_attribute(message, _RTMSG.size, _RTA_DST) or b"")

        kinds = ("unicast", "blackhole", "unreachable", "prohibit")
        return tuple(route for route in self._routes(0, wanted=choose) if route.kind in kinds)

    def _routes(
        self, protocol: int, *, is_unicast: bool = False, wanted: Callable[[memoryview], bool] = lambda _: True
    ) -> Iterator[KernelRoute]:
        objects = cache(partial(nexthops.read, self))
        for family in (socket.AF_INET, socket.AF_INET6):
            query = rtmsg()
            query["family"], query["proto"] = family, protocol
            query["type"] = _NUMBERS["unicast"] if is_unicast else 0
            try:
                messages = self.dump_raw(
                    request("list routes", query, rtnl.RTM_GETROUTE), wanted=lambda message: wanted(message.content)
                )
            except KernelError as error:
                # These errors mean that the kernel lacks the address family or that no route matches.
                if error.errno not in (errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.ENOENT):
                    raise
                continue
            yield from (
                _decode_route(message.content, objects=objects)
                for message in messages
                if not _RTMSG.unpack_from(message.content)[-1] & _CLONED
            )

    def index_towards(self, destination: IPAddress, *, mark: int = 0) -> int | None:
        """Return the index of the outgoing interface for `destination`, or None if there is no route to it."""
        response = self._look_up_route(destination, mark=mark)
        return None if response is None else sockets.attributes(response, "RTA_OIF").get("RTA_OIF")

    def way_towards(
        self, destination: IPAddress, *, source: IPAddress | None = None, mark: int = 0
    ) -> tuple[int | None, str | None] | None:
        """Return the interface's index and the router of the route that a packet matches, or None if it matches none.

        A route with several next hops has neither.
        """
        response = self._look_up_route(destination, source=source, mark=mark, flags=_FIB_MATCH)
        if response is None:
            return None
        found = sockets.attributes(response, "RTA_OIF", "RTA_GATEWAY")
        return found.get("RTA_OIF"), found.get("RTA_GATEWAY")

    def _look_up_route(
        self, destination: IPAddress, *, mark: int, source: IPAddress | None = None, flags: int = 0
    ) -> Message | None:
        query = rtmsg()
        query["family"], query["dst_len"], query["flags"] = _family(destination), destination.max_prefixlen, flags
        query["attrs"] = [("RTA_DST", str(destination)), ("RTA_MARK", mark)]
        if source is not None:
            query["src_len"] = source.max_prefixlen
            query["attrs"].append(("RTA_SRC", str(source)))
        try:
            return self.ask(request(f"look up the route to {destination}", query, rtnl.RTM_GETROUTE))
        except KernelError:
            return None


# -- links --------------------------------------------------------------------------------------------


def get_link(name: str) -> Request:
    """Build a request that looks up an interface. The kernel processes pending carrier changes before responding."""
    return Request(f"look up {name}", (rtnl.RTM_GETLINK, 0, _link_query(name)))


def add_link(name: str, kind: str) -> Request:
    """Build a request that creates an interface, initially down.

    It fails with EEXIST if the name is taken, and with EOPNOTSUPP if the kernel does not support the link type.
    """
    message = _link(attrs=[("IFLA_IFNAME", name), ("IFLA_LINKINFO", {"attrs": [("IFLA_INFO_KIND", kind)]})])
    return request(f"create {name}", message, rtnl.RTM_NEWLINK, flags=_NEW)


def add_veth(name: str, *, mac: str, mtu: int, peer: VethPeer) -> Request:
    """Build a request that creates a veth pair with the local end up. It fails with EEXIST if a name is taken.

    Each end is created with a single queue, which is all that a veth uses. By default, the kernel would create one
    queue per CPU and then remove the extra queues, which is slow because it has to wait for all CPUs.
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
    """Build a request that creates a VXLAN device, initially down, that sends all frames to `remote`.

    It fails with EEXIST if the device already exists.
    """
    data = [
        ("IFLA_VXLAN_ID", vni),
        ("IFLA_VXLAN_LOCAL", str(local)),
        ("IFLA_VXLAN_GROUP", str(remote)),
        ("IFLA_VXLAN_PORT", port),
        # A fixed source port keeps all traffic in a single conntrack entry.
        ("IFLA_VXLAN_PORT_RANGE", {"low": port, "high": port + 1}),
        ("IFLA_VXLAN_LEARNING", 0),
    ]
    information = {"attrs": [("IFLA_INFO_KIND", "vxlan"), ("IFLA_INFO_DATA", {"attrs": data})]}
    message = _link(attrs=[("IFLA_IFNAME", name), ("IFLA_LINKINFO", information)])
    return request(f"create the VXLAN device {name}", message, rtnl.RTM_NEWLINK, flags=_NEW)


def add_vxlan_without_remote(name: str, *, local: IPv4Address, ports: tuple[int, int], ttl: int, mtu: int) -> Request:
    """Build a request that creates a VXLAN device whose destinations are configured with `add_remote`.

    `ports` holds the UDP source and destination port. The request fails with EEXIST if the device already exists. UDP
    checksums are disabled, because with them the frames that nftables duplicates arrive corrupted. GSO is limited to
    one segment, so the device sends individual packets.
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
    """Build a request that makes a VXLAN device send frames for the address `mac` to `remote`."""
    header = struct.pack("=BxxxiHBx", socket.AF_BRIDGE, index, _PERMANENT, _SELF)
    content = sockets.pack_attribute(_NDA_DST, remote.packed) + sockets.pack_attribute(_NDA_LLADDR, mac)
    return Request(f"add the remote {remote}", (rtnl.RTM_NEWNEIGH, _SET, header + content))


def move_link(name: str, netns_id: int) -> Request:
    """Build a request that moves an interface into the namespace with the given ID (`Link.peer_netns`)."""
    message = _link(attrs=[("IFLA_IFNAME", name), ("IFLA_IF_NETNSID", netns_id)])
    return request(f"move {name} into another namespace", message, rtnl.RTM_SETLINK)


def bring_up(index: int) -> Request:
    """Build a request that brings an interface up."""
    return request(f"bring interface {index} up", _link(index, up=True), rtnl.RTM_NEWLINK)


def take_down(index: int) -> Request:
    """Build a request that brings an interface down, which removes its routes.

    The other end of a veth loses its carrier but keeps its routes.
    """
    message = _link(index)
    message["change"] = _UP
    return request(f"bring interface {index} down", message, rtnl.RTM_NEWLINK)


def rename(index: int, name: str) -> Request:
    """Build a request that renames an interface."""
    return request(f"rename interface {index} to {name}", _link(index, attrs=[("IFLA_IFNAME", name)]), rtnl.RTM_NEWLINK)


def set_mtu(index: int, mtu: int) -> Request:
    """Build a request that sets an interface's MTU, in bytes."""
    return request(f"set the MTU of interface {index}", _link(index, attrs=[("IFLA_MTU", mtu)]), rtnl.RTM_NEWLINK)


def set_alias(index: int, alias: str) -> Request:
    """Build a request that sets an interface's alias, a description of up to 254 bytes that `ip link` shows."""
    return request(
        f"set the alias of interface {index}", _link(index, attrs=[("IFLA_IFALIAS", alias)]), rtnl.RTM_NEWLINK
    )


def disable_link_local(index: int) -> Request:
    """Build a request that stops an interface from getting an IPv6 link-local address when it next comes up.

    Without that address, the kernel skips duplicate address detection and router solicitations. The request fails if
    the kernel has no IPv6.
    """
    family = ("AF_INET6", {"attrs": [("IFLA_INET6_ADDR_GEN_MODE", _NO_LINK_LOCAL)]})
    message = _link(index, attrs=[("IFLA_AF_SPEC", {"attrs": [family]})])
    return request(f"disable link-local addresses of interface {index}", message, rtnl.RTM_NEWLINK)


def delete_link(name: str) -> Request:
    """Build a request that deletes an interface, including the other end of a veth.

    It takes about 15 ms, and fails with ENODEV if the interface does not exist.
    """
    return request(f"delete {name}", _link(attrs=[("IFLA_IFNAME", name)]), rtnl.RTM_DELLINK)


def delete_links(links: Collection[Link]) -> list[Request]:
    """Build the requests that delete interfaces together, for which the kernel waits as long as for a single one.

    They fail with ENODEV for interfaces that no longer exist.
    """
    # The kernel deletes all interfaces of a group. Its number is random, so that it has none of another program.
    group: list[tuple[str, object]] = [("IFLA_GROUP", 1 << 30 | secrets.randbits(30))]
    moves = [request(f"delete {link.name}", _link(link.index, attrs=group), rtnl.RTM_NEWLINK) for link in links]
    return [*moves, request("delete interfaces", _link(attrs=group), rtnl.RTM_DELLINK)] if moves else []


# -- addresses, neighbours ----------------------------------------------------------------------------


def add_address(index: int, address: IPInterface) -> Request:
    """Build an idempotent request that adds an address to an interface, without duplicate address detection."""
    message = _address(index, address)
    message["flags"] = _NODAD
    return request(f"add the address {address}", message, rtnl.RTM_NEWADDR, flags=_SET)


def deprecate_address(index: int, address: IPInterface) -> Request:
    """Build a request that ends an IPv6 address's preferred lifetime. The address stays valid for ever."""
    message = _address(index, address)
    message["flags"] = _NODAD
    message["attrs"].append(("IFA_CACHEINFO", {"ifa_preferred": 0, "ifa_valid": 0xFFFFFFFF}))
    return request(f"deprecate the address {address}", message, rtnl.RTM_NEWADDR, flags=_SET)


def remove_address(index: int, address: IPInterface) -> Request:
    """Build a request that removes an interface's address. It fails with EADDRNOTAVAIL if the address is absent."""
    return request(f"remove the address {address}", _address(index, address), rtnl.RTM_DELADDR)


def add_neighbour(index: int, address: IPAddress, mac: str) -> Request:
    """Build a request that adds or replaces a permanent neighbour entry, so that no ARP or NDP lookup is needed."""
    message = ndmsg()
    message["family"], message["ifindex"], message["state"] = _family(address), index, _PERMANENT
    message["attrs"] = [("NDA_DST", str(address)), ("NDA_LLADDR", mac)]
    return request(f"add the neighbour {address}", message, rtnl.RTM_NEWNEIGH, flags=_SET)


# -- routes -------------------------------------------------------------------------------------------


def add_route(route: KernelRoute, *, replace: bool = False) -> Request:
    """Build a request that adds a route.

    Unless `replace` is True, it fails with EEXIST if a route with the same destination and metric exists.
    """
    return Request(
        f"add the route to {route.destination}", (rtnl.RTM_NEWROUTE, _SET if replace else _NEW, _route(route))
    )


def remove_route(route: KernelRoute) -> Request:
    """Build a request that removes a route as read from the kernel. It fails with ESRCH if the route is gone."""
    return Request(f"remove the route to {route.destination}", (rtnl.RTM_DELROUTE, 0, _route(route, is_search=True)))


def add_source_rule(source: IPAddress, table: int) -> Request:
    """Build a request for a policy routing rule that looks up packets from `source` in `table`.

    Packets without a route in that table fall through to the next rule. The request fails with EEXIST if the rule
    exists.
    """
    message = fibmsg()
    message["family"], message["src_len"], message["action"] = _family(source), source.max_prefixlen, FR_ACT_TO_TBL
    message["attrs"] = [
        ("FRA_SRC", str(source)),
        ("FRA_TABLE", table),
        ("FRA_PRIORITY", claims.SOURCE_RULE.value),
        ("FRA_PROTOCOL", PROTOCOL),
    ]
    return request(f"add the rule for packets from {source}", message, rtnl.RTM_NEWRULE, flags=_NEW)


def add_first_udp_rule(destination: IPAddress, table: int) -> tuple[Request, ...]:
    """Build the requests for a policy routing rule that looks up UDP packets to `destination` in `table`.

    The rule takes precedence over the local table. If it is already in place, the requests fail with EEXIST or ENOENT.
    """

    def rule(priority: int, lookup: int, *selectors: tuple[str, object]) -> Message:
        message = fibmsg()
        message["family"], message["action"] = _family(destination), FR_ACT_TO_TBL
        message["dst_len"] = destination.max_prefixlen if selectors else 0
        message["attrs"] = [("FRA_PRIORITY", priority), ("FRA_TABLE", lookup), *selectors]
        return message

    first = claims.LOCALHOST_RULES.value
    udp = rule(first, table, ("FRA_DST", str(destination)), ("FRA_IP_PROTO", socket.IPPROTO_UDP))
    return (
        request(f"add the rule for UDP to {destination}", udp, rtnl.RTM_NEWRULE, flags=_NEW),
        request("add the rule for the local table", rule(first + 1, LOCAL_TABLE), rtnl.RTM_NEWRULE, flags=_NEW),
        request("remove the first rule for the local table", rule(first, LOCAL_TABLE), rtnl.RTM_DELRULE),
    )


def host_route(destination: IPAddress, index: int) -> KernelRoute:
    """Return a route to a single address via the interface `index`."""
    return KernelRoute(ip_network(destination), "unicast", MAIN_TABLE, index, None, 0, PROTOCOL)


def local_route(address: IPAddress, index: int = LOOPBACK_INDEX) -> KernelRoute:
    """Return a route that makes the namespace treat `address` as a local address."""
    return KernelRoute(ip_network(address), "local", LOCAL_TABLE, index, None, 0, PROTOCOL)


def gateway_route(network: IPNetwork, gateway: IPAddress, index: int) -> KernelRoute:
    """Return a route to `network` via the next hop `gateway`. An IPv4 next hop needs no route of its own (`onlink`)."""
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


def _link_query(name: str) -> bytes:
    wanted = sockets.pack_attribute(_IFLA_IFNAME, os.fsencode(name) + b"\0")
    return bytes(_LINK_HEADER.size) + wanted + _pack_number(_IFLA_EXT_MASK, _SKIP_STATISTICS)


def _address(index: int, address: IPInterface) -> Message:
    message = ifaddrmsg()
    message["family"], message["prefixlen"], message["index"] = _family(address), address.network.prefixlen, index
    message["scope"] = _SCOPE_LINK if address.is_link_local else _SCOPE_UNIVERSE
    message["attrs"] = [("IFA_LOCAL", str(address.ip))]
    return message


def _route(route: KernelRoute, *, is_search: bool = False) -> bytes:
    """Encode a route as the payload of a netlink message.

    Set `is_search` to identify a route to delete, whatever its scope, source address and MTU. This function bypasses
    pyroute2, which takes 0.2 s to encode the routes of 1,000 hosts.
    """
    destination, parts = route.destination, [_pack_number(_RTA_TABLE, route.table)]
    if destination.prefixlen:
        parts.append(sockets.pack_attribute(_RTA_DST, destination.network_address.packed))
    if route.index is not None and route.kind in ("unicast", "local", "multicast"):
        parts.append(_pack_number(_RTA_OIF, route.index))
    if route.gateway is not None:
        parts.append(_pack_gateway(route.gateway, version=destination.version))
    if route.metric:
        parts.append(_pack_number(_RTA_PRIORITY, route.metric))
    if route.source is not None and not is_search:
        parts.append(sockets.pack_attribute(_RTA_PREFSRC, route.source.packed))
    if route.mtu is not None and not is_search:
        # Lock the MTU. Linux otherwise ignores a route's MTU when it forwards IPv6 packets, and before version 5.10
        # also when it forwards IPv4 packets.
        metrics = _pack_number(_RTAX_LOCK, _MTU_LOCKED) + _pack_number(_RTAX_MTU, route.mtu)
        parts.append(sockets.pack_attribute(_RTA_METRICS, metrics))
    scope = _SCOPE_ANY if is_search else _scope(route)
    # The router of a copied route may have no route of its own either.
    is_on_link = route.gateway is not None and (destination.version == 4 or route.table == claims.OWN_TABLE.value)
    flags = _ONLINK if is_on_link else 0
    kind = _NUMBERS.get(route.kind, 0)
    header = _RTMSG.pack(_family(destination), destination.prefixlen, 0, route.protocol, scope, kind, flags)
    return header + b"".join(parts)


def _pack_gateway(gateway: IPAddress, *, version: int) -> bytes:
    if gateway.version == version:
        return sockets.pack_attribute(_RTA_GATEWAY, gateway.packed)
    return sockets.pack_attribute(_RTA_VIA, _VIA_HEADER.pack(_family(gateway)) + gateway.packed)


def _pack_number(kind: int, number: int) -> bytes:
    return sockets.pack_attribute(kind, number.to_bytes(4, sys.byteorder))


def _scope(route: KernelRoute) -> int:
    if route.destination.version == 6 or route.gateway is not None or not route.has_routers:
        return _SCOPE_UNIVERSE
    return {"unicast": _SCOPE_LINK, "local": _SCOPE_HOST}.get(route.kind, _SCOPE_UNIVERSE)


def _is_default(route: memoryview) -> bool:
    return route[1] == 0  # rtm_dst_len


def _decode_link(content: memoryview) -> Link:
    """Decode a link message. This bypasses pyroute2, which is ten times slower, because each pod has an interface."""
    index, flags = _LINK_HEADER.unpack_from(content)
    values = dict(sockets.raw_attributes(content[_LINK_HEADER.size :]))
    information = dict(sockets.raw_attributes(values.get(_IFLA_LINKINFO, b"")))
    kind, alias, netns = _text(information.get(_IFLA_INFO_KIND)), values.get(_IFLA_IFALIAS), values.get(_IFLA_NETNSID)
    tun = dict(sockets.raw_attributes(information.get(_IFLA_INFO_DATA, b""))) if kind == "tun" else {}
    return Link(
        index=index,
        name=_text(values[_IFLA_IFNAME]),
        kind=kind,
        mtu=_number(values[_IFLA_MTU]) or 0,
        up=bool(flags & _UP),
        mac=values.get(_IFLA_ADDRESS, b"").hex(":"),
        peer_index=_number(values.get(_IFLA_LINK)) or None,
        alias=alias.rstrip(b"\0").decode(errors="replace") if alias else None,
        peer_netns=int.from_bytes(netns, sys.byteorder, signed=True) if netns else None,
        master=_number(values.get(_IFLA_MASTER)),
        has_vnet_header=any(tun.get(_IFLA_TUN_VNET_HDR, b"")) if tun else None,
    )


def _has_ipv6(families: Message | None) -> bool:
    family = sockets.attributes(families, "AF_INET6").get("AF_INET6") if families else None
    settings = sockets.attributes(family, "IFLA_INET6_CONF").get("IFLA_INET6_CONF") if family else None
    return settings is not None and not settings["disable_ipv6"]


def _decode_route(content: memoryview, *, objects: Callable[[], Mapping[int, NextHop]]) -> KernelRoute:
    """Decode a route message. `objects` returns the nexthop objects.

    This bypasses pyroute2, which is ten times slower and uses 5 KiB per route. A mesh of 1,000 hosts has 2,000 routes.
    """
    family, length, table, protocol, _, kind, _ = _RTMSG.unpack_from(content)
    values = dict(sockets.raw_attributes(content[_RTMSG.size :]))
    network = IPv4Network if family == socket.AF_INET else IPv6Network
    if _RTA_MULTIPATH in values:
        hop = _working_hop(values[_RTA_MULTIPATH])
    elif _RTA_NH_ID in values and _RTA_OIF not in values:
        hop = objects().get(_number(values[_RTA_NH_ID]) or 0, NextHop())
    else:
        hop = NextHop(_number(values.get(_RTA_OIF)), _gateway(values))
    source = values.get(_RTA_PREFSRC)
    return KernelRoute(
        destination=network((values.get(_RTA_DST, 0), length)),
        kind=_KINDS.get(kind, "other"),
        table=_number(values.get(_RTA_TABLE)) or table,
        index=hop.index,
        source=ip_address(source) if source else None,
        metric=_number(values.get(_RTA_PRIORITY)) or 0,
        protocol=protocol,
        mtu=_number(dict(sockets.raw_attributes(values.get(_RTA_METRICS, b""))).get(_RTAX_MTU)),
        gateway=hop.gateway,
        is_multipath=hop.is_multipath,
    )


def _working_hop(hops: bytes) -> NextHop:
    """Return the first next hop of a multipath route whose link works, or else the last one."""
    while True:
        length, flags, index = _HOP_HEADER.unpack_from(hops)
        attributes, hops = hops[_HOP_HEADER.size : length], hops[length:]
        if not (flags & _HOP_IS_DOWN and hops):
            return NextHop(index, _gateway(dict(sockets.raw_attributes(attributes))), is_multipath=True)


def _gateway(values: Mapping[int, bytes]) -> IPAddress | None:
    packed = values.get(_RTA_GATEWAY) or _via(values.get(_RTA_VIA))
    return ip_address(packed) if packed else None


def _via(attribute: bytes | None) -> bytes:
    return (attribute or b"")[_VIA_HEADER.size :]


def _number(attribute: bytes | None) -> int | None:
    return int.from_bytes(attribute, sys.byteorder) if attribute else None


def _text(attribute: bytes | None) -> str:
    return os.fsdecode((attribute or b"").rstrip(b"\0"))
