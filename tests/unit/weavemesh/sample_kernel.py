"""A network namespace in memory, for code that removes interfaces, routes and nftables tables.

It answers in place of the netlink sockets. A request that it does not know fails, and never reaches a real kernel.
"""

import errno
import socket
from unittest.mock import AsyncMock

from msgspec.structs import replace
from pyroute2.netlink import rtnl

from weavemesh.linux.netlink import routing_rules, sockets, xfrm
from weavemesh.linux.netlink.rtnetlink import Link, RouteSocket, remove_route
from weavemesh.linux.netlink.sockets import KernelError, NetlinkSocket
from weavemesh.linux.nftables import ruleset


class SampleKernel:
    def __init__(self, patch):
        self.links = {}
        """The interfaces by name."""
        self.tables = set()
        """The nftables tables, each as a pair of its family and its name."""
        self.routes = []
        """The routes that have weavemesh's protocol number."""
        self.removed = []
        """The names of the interfaces and tables that were removed or taken down, in that order."""
        self.busy = set()
        """The names of the interfaces that cannot be deleted."""
        self._groups = {}
        patch.setattr(sockets, "open_socket", _refuse_socket)
        patch.setattr(socket, "if_nameindex", lambda: [(link.index, name) for name, link in self.links.items()])
        patch.setattr(NetlinkSocket, "__init__", lambda *_: None)
        patch.setattr(NetlinkSocket, "close", lambda _: None)
        patch.setattr(NetlinkSocket, "attempt", lambda _, requests: list(map(self._perform, requests)))
        patch.setattr(RouteSocket, "link", lambda _, name: self.links.get(name))
        patch.setattr(RouteSocket, "routes", lambda _: tuple(self.routes))
        patch.setattr(routing_rules, "read", lambda _: [])
        patch.setattr(xfrm, "blocks", set)
        patch.setattr(ruleset, "tables", self.table_names)
        patch.setattr(ruleset, "remove", self._remove_tables)
        patch.setattr(ruleset, "silence", AsyncMock())

    def add_link(self, name, kind, **fields):
        index = max((link.index for link in self.links.values()), default=0) + 1
        self.links[name] = Link(index, name, kind, mtu=1500, up=True, **fields)

    def add_tables(self, *names, family="inet"):
        self.tables.update((family, name) for name in names)

    def table_names(self, family="inet"):
        return sorted(name for table_family, name in self.tables if table_family == family)

    async def _remove_tables(self, *names, family="inet"):
        for name in names:
            self.tables.remove((family, name))
            self.removed.append(name)

    def _perform(self, request):
        for route in self.routes:
            if request == remove_route(route):
                self.routes.remove(route)
                return None
        kind = request.message["header"]["type"]
        if kind == rtnl.RTM_DELRULE:
            return KernelError(errno.ENOENT, request.what)
        attributes = dict(request.message["attrs"])
        group = attributes.get("IFLA_GROUP")
        if kind == rtnl.RTM_DELLINK:
            names = self._groups.pop(group) if group else [attributes["IFLA_IFNAME"]]
            return next(filter(None, map(self._delete_link, names)), None)
        assert kind == rtnl.RTM_NEWLINK, request.what
        (link,) = (link for link in self.links.values() if link.index == request.message["index"])
        if group:
            self._groups.setdefault(group, []).append(link.name)
            return None
        self.links[link.name] = replace(link, up=bool(request.message["flags"]))
        self.removed.append(link.name)
        return None

    def _delete_link(self, name):
        if name in self.busy:
            return KernelError(errno.EBUSY, name)
        if self.links.pop(name, None) is None:
            return KernelError(errno.ENODEV, name)
        self.removed.append(name)
        return None


def _refuse_socket(_protocol):
    raise AssertionError("the sample kernel does not know this request")
