"""Detects when another process changes the tunnel device, pod interfaces, addresses, routes or forwarding.

Only the category of a change is reported, which avoids decoding the kernel's notifications with pyroute2. Decoding
would be too slow: it takes 0.2 ms per message, and a load balancer may change a thousand addresses per second. The
agent's own changes are ignored.
"""

import asyncio
import socket
import struct
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Final, Literal, Self

from pyroute2.netlink import rtnl

from weavemesh.base.debounce import interval_after
from weavemesh.base.types import IPNetwork
from weavemesh.linux.interface_names import HOST_PREFIX
from weavemesh.linux.netlink import nexthops
from weavemesh.linux.netlink.rtnetlink import LOOPBACK_INDEX, PROTOCOL, concerning
from weavemesh.linux.netlink.sockets import RawMessage, ignore_ours, pending_datagrams, raw_attribute, raw_messages

Kind = Literal["tunnel", "pods", "addresses", "routes"]
"""The category of changes to watch for.

- `tunnel`: the tunnel device, its addresses and routes, and the forwarding sysctls.
- `pods`: pod interfaces, with their routes and neighbour entries.
- `addresses`: default routes, and the addresses of all other interfaces except IPv6 link-local addresses.
- `routes`: third-party routes, routing rules, and the state of all interfaces.
"""
Networks = Callable[[], Collection[IPNetwork] | None]
"""Returns the networks whose routes a watcher follows at this moment (see `rtnetlink.concerning`), or None for all."""

SETTLE_S: Final = 0.05
"""Time to wait after a notification, so that a burst of changes is reported only once."""

_GROUPS: Final[Mapping[Kind, tuple[int, ...]]] = {
    "tunnel": (
        *(rtnl.RTNLGRP_LINK, rtnl.RTNLGRP_IPV4_NETCONF, rtnl.RTNLGRP_IPV6_NETCONF),
        *(rtnl.RTNLGRP_IPV4_IFADDR, rtnl.RTNLGRP_IPV6_IFADDR, rtnl.RTNLGRP_IPV4_ROUTE, rtnl.RTNLGRP_IPV6_ROUTE),
    ),
    "pods": (rtnl.RTNLGRP_LINK, rtnl.RTNLGRP_NEIGH, rtnl.RTNLGRP_IPV4_ROUTE, rtnl.RTNLGRP_IPV6_ROUTE),
    "routes": (
        *(rtnl.RTNLGRP_LINK, rtnl.RTNLGRP_IPV4_ROUTE, rtnl.RTNLGRP_IPV6_ROUTE),
        *(rtnl.RTNLGRP_IPV4_RULE, rtnl.RTNLGRP_IPV6_RULE, nexthops.NOTIFICATIONS),
    ),
    "addresses": (rtnl.RTNLGRP_IPV4_IFADDR, rtnl.RTNLGRP_IPV6_IFADDR, rtnl.RTNLGRP_IPV4_ROUTE, rtnl.RTNLGRP_IPV6_ROUTE),
}
_RECEIVE_BYTES: Final = 1 << 16
_UP: Final = 0x1  # IFF_UP
_REPLACE: Final = 0x100  # NLM_F_REPLACE
_SCOPE_LINK: Final = 253  # RT_SCOPE_LINK
_RTA_OIF, _NETCONFA_IFINDEX, _ALL_INTERFACES = 4, 1, -1  # linux/rtnetlink.h, linux/netconf.h
_LINK, _ADDRESS, _ROUTE, _NEIGHBOUR = (struct.Struct(form) for form in ("=4xiI", "=B2xBI", "=xB3xB6x", "=4xi"))
"""Layouts of ifinfomsg (index, flags), ifaddrmsg (family, scope, index), rtmsg (prefix length, protocol) and ndmsg
(index).
"""


class HostWatch:
    """Reports when another process changes the tunnel device, pod interfaces, addresses or routes.

    Each instance watches one of these four, in the network namespace of the thread that calls `open`.
    """

    def __init__(self, receiver: socket.socket, interface: str, kind: Kind, *, networks: Networks) -> None:
        self._socket = receiver
        self._interface = interface
        self._kind = kind
        self._networks = networks
        self._concerns = concerning(None)
        self._index = index_of(interface)
        self._returned_at: float | None = None
        self._reported: list[RawMessage] | None = None
        """The notifications of the last reported change, or None if the kernel has dropped some."""
        self.by: str | None = None
        """Name of the process that made the last reported change. None if it has exited or did not use netlink."""

    @classmethod
    def open(cls, interface: str, kind: Kind, *, networks: Networks = lambda: None) -> Self:
        """Start watching for changes. `interface` names the tunnel device, which does not have to exist.

        Raises OSError if the netlink socket cannot be opened.
        """
        receiver = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE)
        receiver.setblocking(False)
        ignore_ours(receiver)
        receiver.bind((0, sum(1 << group - 1 for group in _GROUPS[kind])))
        return cls(receiver, interface, kind, networks=networks)

    async def changed(self, *, settle_s: float = SETTLE_S) -> None:
        """Wait for a watched change, then wait another `settle_s` for related changes.

        Changes made since the previous call returned also count, and all pending notifications are consumed together.
        This method is throttled so that the caller spends at most a quarter of its time handling changes.
        """
        loop = asyncio.get_running_loop()
        returned_at, self._returned_at = self._returned_at, None
        if returned_at is not None:
            took_s = loop.time() - returned_at
            await asyncio.sleep(interval_after(took_s, at_least_s=0.0) - took_s)
        while True:
            arrived = loop.create_future()
            loop.add_reader(self._socket.fileno(), _set, arrived)
            try:
                await arrived
            finally:
                loop.remove_reader(self._socket.fileno())
            await asyncio.sleep(settle_s)
            if self._has_changed():
                self._returned_at = loop.time()
                return

    def bears_on(self, networks: Collection[IPNetwork]) -> bool:
        """Return whether the last change would also have been reported for only these of the watched networks."""
        if self._reported is None:
            return True
        self._concerns = concerning(networks)
        return any(self._kind in self._kinds(message, self._index) for message in self._reported)

    def close(self) -> None:
        """Stop watching for changes and close the netlink socket."""
        self._socket.close()

    def _has_changed(self) -> bool:
        """Read all pending netlink notifications, and return whether any is of the kind that was passed to `open`."""
        before, self._index = self._index, index_of(self._interface)
        self._concerns = concerning(self._networks())
        reported: list[RawMessage] = []
        is_complete = True
        for datagram in pending_datagrams(self._socket, size_bytes=_RECEIVE_BYTES):
            if datagram is None:
                is_complete = False
            elif is_complete:
                reported += (it for it in raw_messages(datagram) if self._kind in self._kinds(it, before))
        self._reported = reported if is_complete else None
        self.by = _process_name(reported[0].port) if reported else None
        return self._reported != []

    def _kinds(self, message: RawMessage, index_before: int) -> Iterator[Kind]:
        if message.kind not in (rtnl.RTM_NEWROUTE, rtnl.RTM_DELROUTE):
            yield "routes"
        match message.kind:
            case kind if kind in (rtnl.RTM_NEWLINK, rtnl.RTM_DELLINK):
                index, flags = _LINK.unpack_from(message.content)
                if index in (self._index, index_before):
                    yield "tunnel"
                elif not flags & _UP:
                    yield from self._kinds_of_pod_link(index)
            case kind if kind in (rtnl.RTM_NEWADDR, rtnl.RTM_DELADDR):
                family, scope, index = _ADDRESS.unpack_from(message.content)
                if index in (self._index, index_before):
                    yield "tunnel"
                # Ignore IPv6 link-local addresses, because every new veth on the host gets one.
                elif (family, scope) != (socket.AF_INET6, _SCOPE_LINK):
                    yield "addresses"
            case kind if kind in (rtnl.RTM_NEWROUTE, rtnl.RTM_DELROUTE):
                yield from self._kinds_of_route(message)
            case kind if kind == rtnl.RTM_DELNEIGH:
                yield from self._kinds_of_pod_link(*_NEIGHBOUR.unpack_from(message.content))
            case kind if kind == rtnl.RTM_NEWNETCONF:
                index = _number(raw_attribute(message.content, 4, _NETCONFA_IFINDEX))
                if index in (_ALL_INTERFACES, self._index):
                    yield "tunnel"

    def _kinds_of_route(self, message: RawMessage) -> Iterator[Kind]:
        length, protocol = _ROUTE.unpack_from(message.content)
        is_of_concern = protocol == PROTOCOL or self._concerns(message.content)
        # The kernel does not say which router a replaced route had.
        if is_of_concern or message.flags & _REPLACE:
            yield "routes"
        if not is_of_concern:
            return
        if length == 0:
            yield "addresses"
        # Another process has replaced a route, and the old route may have been ours.
        if message.flags & _REPLACE and protocol != PROTOCOL:
            yield from ("tunnel", "pods")
        elif message.kind == rtnl.RTM_DELROUTE and protocol == PROTOCOL:
            index = _number(raw_attribute(message.content, _ROUTE.size, _RTA_OIF))
            if index in (0, self._index):
                yield "tunnel"
            # The only route that the agent adds via the loopback interface is for the address from `weavemesh expose`.
            elif index == LOOPBACK_INDEX:
                yield "addresses"
            else:
                yield from self._kinds_of_pod_link(index)

    @staticmethod
    def _kinds_of_pod_link(index: int) -> Iterator[Kind]:
        """Classify a change to the interface `index` as a change to "pods" if it is a pod's veth that still exists.

        Deleted interfaces are ignored, because deletions are normal when pods exit.
        """
        try:
            if socket.if_indextoname(index).startswith(HOST_PREFIX):
                yield "pods"
        except OSError:
            pass


def index_of(interface: str) -> int:
    """Return the index of an interface, or -1 if it does not exist. The kernel does not reuse indexes."""
    try:
        return socket.if_nametoindex(interface)
    except OSError:
        return -1


def _process_name(port: int) -> str | None:
    """Return the name of the process that owns a netlink port ID, or None if it cannot be determined.

    The port ID of a process's first socket is its PID. For subsequent sockets, libnl adds a counter in the upper bits.
    """
    pid = port & 0x3FFFFF
    if not pid or port >> 31:
        return None
    try:
        return Path(f"/proc/{pid}/comm").read_text().strip()
    except OSError:
        return None


def _number(attribute: bytes | None) -> int:
    return 0 if attribute is None else int.from_bytes(attribute, sys.byteorder, signed=True)


def _set(arrived: asyncio.Future[None]) -> None:
    if not arrived.done():
        arrived.set_result(None)
