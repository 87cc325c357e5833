"""A kernel in memory, which the agent's services take in place of `HostKernel`.

A test builds the host's networks, or loads a recording of a real kernel. That has a line of `name=value` words for each
entry.
"""

import asyncio
import errno
import re
from collections import defaultdict
from contextlib import nullcontext
from ipaddress import IPv4Interface, IPv6Interface, ip_address, ip_interface, ip_network
from types import SimpleNamespace

from msgspec import Struct

from tests.toolkit.waiting import let_tasks_run
from weavemesh.linux.claims import PREFIX
from weavemesh.linux.firewalls.checks import Findings
from weavemesh.linux.host_view import NetworkReader
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.routing_rules import RoutingRule
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, PROTOCOL, KernelRoute, RouteSocket

_KERNEL, _BOOT = 2, 3  # RTPROT_KERNEL, RTPROT_BOOT


class FakeLink(Struct, frozen=True):
    index: int
    name: str
    kind: str = ""
    mtu: int = 1500
    up: bool = False
    has_carrier: bool = False
    master: int | None = None


class FakeAddress(Struct, frozen=True):
    index: int
    address: IPv4Interface | IPv6Interface
    scope: int = 0
    is_transient: bool = False

    @property
    def packed(self):
        return self.address.packed

    @property
    def version(self):
        return self.address.version


class FakeKernel:
    def __init__(self):
        self.interfaces = {}
        """The links by name."""
        self.held_addresses, self.held_routes, self.held_rules, self.held_sources = [], [], [], []
        self.behind = {}
        """The addresses at the other end of each veth, by its name."""
        self.error = None
        """What each dump of the addresses raises."""
        self.tables = {}
        """The nftables tables, by their name in the kernel."""
        self.rejected = set()
        """The `short_name` of each table that the kernel refuses."""
        self.connections = []
        """The entries of connection tracking."""
        self.blocks = set()
        """Our entries in the IPsec policy database."""
        self._changed = defaultdict(asyncio.Event)
        self.add_link("lo")

    @classmethod
    def recorded(cls, dumps):
        kernel, empty = cls(), {"kind": "unicast", "index": None, "source": None, "metric": 0, "protocol": 0}
        kernel.interfaces = {link["name"]: FakeLink(**link) for link in _entries(dumps["links"])}
        kernel.held_addresses = [FakeAddress(**entry) for entry in _entries(dumps["addresses"])]
        kernel.held_routes = [KernelRoute(**empty | route) for route in _entries(dumps["routes"], source=ip_address)]
        rules = _entries(dumps["rules"], source=ip_network)
        kernel.held_rules = [RoutingRule(**{"priority": 0, "is_ours": False} | rule) for rule in rules]
        kernel.held_sources = list(map(ip_address, dumps["sources"]))
        for container in _entries(dumps["containers"]):
            kernel.behind.setdefault(container["name"], []).append(container["address"].ip)
        return kernel

    # What another program does. A follower learns of it only after `notify`.

    def add_link(self, name, kind="", **fields):
        """Add an interface that is up, unless it exists. Return its index."""
        link = FakeLink(len(self.interfaces) + 1, name, kind, **{"up": True, "has_carrier": True} | fields)
        return self.interfaces.setdefault(name, link).index

    def add_address(self, name, text):
        """Add an address, with the route that the kernel adds for its subnet."""
        address, index = ip_interface(text), self.add_link(name)
        source, metric = (address.ip, 0) if address.version == 4 else (None, 256)
        self.held_addresses.append(FakeAddress(index, address))
        self.held_routes.append(KernelRoute(address.network, "unicast", MAIN_TABLE, index, source, metric, _KERNEL))

    def add_route(self, name, text, *, via=None):
        network, index = ip_network(text), self.add_link(name)
        metric, router = 0 if network.version == 4 else 1024, via and ip_address(via)
        self.held_routes.append(KernelRoute(network, "unicast", MAIN_TABLE, index, None, metric, _BOOT, gateway=router))

    def flush(self):
        """Remove all addresses and routes."""
        self.held_addresses, self.held_routes = [], []

    def notify(self):
        for kind in ("routes", "addresses"):
            self._changed[kind].set()

    # The methods of `HostKernel`.

    def index_of(self, interface):
        return self.interfaces[interface].index if interface in self.interfaces else -1

    def links(self):
        return tuple(self.interfaces.values())

    def addresses(self):
        if self.error:
            raise self.error
        return tuple(self.held_addresses)

    def default_routes(self):
        return [route for route in self.held_routes if route.destination.prefixlen == 0]

    def routes(self, networks, *, tunnel):
        concerns, to_peers = rtnetlink.concerning(networks), self.interfaces.get(tunnel)
        return [
            route
            for route in self.held_routes
            if not (to_peers and (route.protocol, route.index) == (PROTOCOL, to_peers.index))
            and (route.is_multipath or concerns(memoryview(rtnetlink._route(route))))
        ]

    def rules(self):
        return tuple(self.held_rules)

    def addresses_behind(self, veth):
        return self.behind.get(veth, ())

    def sources(self):
        return self.held_sources

    def watch(self, _interface, kind, **_):
        return _Watch(self._changed[kind])

    def interface_names(self):
        return [(link.index, link.name) for link in self.links()]

    def route_socket(self):
        """The socket accepts every request, and knows no veth of a pod."""
        return nullcontext(SimpleNamespace(perform=lambda *_, **__: None, link=lambda _: None))

    def sysctl(self, _name):
        return "0"

    def udp_port_is_taken(self, _port):
        return False

    def has_nftables(self):
        return True

    def table_names(self, family="inet"):
        # This runs in a thread, while the event loop may add a table.
        return [name for name, table in self.tables.copy().items() if table.family == family]

    async def apply_table(self, table, _before=None):
        # The delay exposes callers that do not wait for the kernel.
        await let_tasks_run()
        if short_name(table.name) in self.rejected:
            raise OSError(errno.EINVAL, "refused")
        self.tables[table.name] = table

    create_table = take_over_table = apply_table

    async def remove_tables(self, *names, family="inet"):
        await let_tasks_run()
        for name in names:
            assert self.tables.pop(name).family == family

    def named_counters(self, table, _family):
        tables = (held for name, held in self.tables.items() if name.startswith(table))
        return {name: count for held in tables for name, count in held.counters.items()}

    def watch_tables(self, _name, _changed):
        return nullcontext()

    def check_firewalls(self, _traffic):
        return Findings([], drops_pods=False)

    def open_packet_log(self, _group):
        """The log never delivers a packet."""
        return nullcontext(SimpleNamespace(receive=asyncio.Event().wait))

    def clear_marks(self, _mask, _flag):
        pass

    def delete_connections(self, wanted):
        before, self.connections = self.connections, [entry for entry in self.connections if not wanted(entry)]
        return len(before) - len(self.connections)

    def lacks_xfrm(self):
        return False

    def xfrm_blocks(self):
        return set(self.blocks)

    def change_xfrm_blocks(self, *, add, remove):
        self.blocks = self.blocks.union(add).difference(remove)


def short_name(table):
    """Return the name of a table without our prefix, and without the letter that a replacement gives it."""
    return re.sub(r"-[a-z]$", "", table.removeprefix(PREFIX))


class _Watch:
    by = None

    def __init__(self, event):
        self._event = event

    async def changed(self, **_):
        await self._event.wait()
        self._event.clear()

    def bears_on(self, _networks):
        return True

    def close(self):
        pass


def dumps_of_this_host():
    """Return a recording of the real kernel."""
    kernel = NetworkReader()
    ports = [link.name for link in kernel.links() if link.kind == "veth" and link.master]
    with RouteSocket() as netlink:
        routes = [route for route in netlink.routes(protocol=None) if route.kind == "unicast"]
    return {
        "links": _lines(kernel.links(), FakeLink),
        "addresses": _lines(kernel.addresses(), FakeAddress),
        "routes": _lines(routes, KernelRoute, without=("kind", "has_routers")),
        "rules": _lines(kernel.rules(), RoutingRule),
        "containers": [f"name={port} address={address}" for port in ports for address in kernel.addresses_behind(port)],
        "sources": list(map(str, kernel.sources())),
    }


def _lines(entries, form, *, without=()):
    """Return a line for each entry, with those fields of the class `form` that are not empty."""

    def text(value):
        if isinstance(value, frozenset):
            return ",".join(f"{kind}:{content.hex()}" for kind, content in sorted(value))
        return int(value) if isinstance(value, bool) else value

    names = [name for name in form.__struct_fields__ if name not in without]
    return [" ".join(f"{name}={text(value)}" for name in names if (value := getattr(entry, name))) for entry in entries]


def _entries(lines, **parsers):
    """Yield the fields of each line. A value is a number, unless its field has a parser."""
    parsers |= {"name": str, "kind": str, "address": ip_interface, "destination": ip_network, "gateway": ip_address}
    parsers |= dict.fromkeys(("up", "has_carrier", "is_transient", "is_multipath", "is_inverted", "is_ours"), bool)
    parsers["selectors"] = _selectors
    for line in lines:
        words = (word.split("=") for word in line.split())
        yield {name: parsers.get(name, int)(value) for name, value in words}


def _selectors(text):
    pairs = (selector.split(":") for selector in text.split(","))
    return frozenset((int(kind), bytes.fromhex(content)) for kind, content in pairs)
