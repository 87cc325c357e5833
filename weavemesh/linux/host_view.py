"""One view of the host's networks: its interfaces with their roles, and its addresses, routes and routing rules.

Whatever depends on these networks is a pure function of a `HostView`. No view is kept for a later reader. The agent is
not notified of its own changes, and of others' only after a delay, so a kept view could be outdated when a pod starts.
"""

import asyncio
import re
import socket
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from ipaddress import ip_address
from typing import Final, Literal, TypeVar

from msgspec import Struct

from weavemesh.base import supervision
from weavemesh.base.types import IPAddress, IPNetwork, overlap
from weavemesh.linux.interface_names import DEVICES_INTERFACE, POD_LINK
from weavemesh.linux.netlink import routing_rules
from weavemesh.linux.netlink.host_monitor import SETTLE_S, HostWatch, Kind, Networks, index_of
from weavemesh.linux.netlink.routing_rules import RoutingRule
from weavemesh.linux.netlink.rtnetlink import PROTOCOL, KernelRoute, RawAddress, RawLink, RouteSocket

T = TypeVar("T")

Role = Literal["loopback", "tunnel", "devices", "pod", "services", "containers", "guests", "own"]
"""What an interface is for.

- `tunnel`, `devices` and `pod`: the agent's tunnel device, its interface for laptops and phones, and a pod's veth.
- `services`: the interface to which kube-proxy in IPVS mode assigns the addresses of all Services.
- `containers`: a container engine's bridge, which has the same addresses on every host.
- `guests`: a bridge of libvirt, LXC, LXD or Incus.
- `own`: any other interface, except for the loopback interface.
"""
Routes = Collection[IPNetwork] | Literal["none", "default", "all"]
"""Which routes a view has: those that bear on some networks (see `rtnetlink.concerning`), none, the default routes, or
all. A host that speaks BGP has so many that a reader must not ask for more than it needs.
"""

_ROLE_BY_NAME: Final[Mapping[str, Role]] = {"lo": "loopback", DEVICES_INTERFACE: "devices", "kube-ipvs0": "services"}
_ROLE_BY_PATTERN: Final[Mapping[re.Pattern[str], Role]] = {
    POD_LINK: "pod",
    re.compile(r"docker0|docker_gwbridge|br-[0-9a-f]{12}|podman\d+|cni-podman\d+|nerdctl0"): "containers",
    re.compile(r"(?:vir|lxc|lxd|incus)br\d+"): "guests",
}
_REMOTE_ADDRESSES: Final = ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "2001:db8::1"))
"""Documentation addresses (RFC 5737, RFC 3849), which stand in for a destination outside all local networks."""


def role_of(name: str, *, tunnel: str | None = None) -> Role:
    """Return the role of an interface, which need not exist any more."""
    if name == tunnel:
        return "tunnel"
    for pattern, role in _ROLE_BY_PATTERN.items():
        if pattern.fullmatch(name):
            return role
    return _ROLE_BY_NAME.get(name, "own")


class HostView(Struct, frozen=True, kw_only=True):
    """The host's networks. Interfaces are given by their index, and `links` lacks one that has just been deleted."""

    links: Mapping[int, RawLink]
    roles: Mapping[int, Role]
    addresses: Sequence[RawAddress]
    sources: Collection[IPAddress]
    """The source addresses of the host's traffic to other networks."""
    routes: Sequence[KernelRoute]
    """The unicast routes of all tables that the reader has asked for. The agent's routes to peers are left out."""
    rules: Sequence[RoutingRule]
    """The rules of the kernel and of other programs. A view with no routes, or only default routes, has none."""
    containers: Mapping[int, tuple[IPAddress, ...]]
    """The addresses of the containers on each bridge whose network encloses one that the reader has asked for."""

    def names(self, *, without: Collection[Role] = ()) -> dict[int, str]:
        """Return the names of the interfaces that have none of these roles."""
        return {index: link.name for index, link in self.links.items() if self.roles[index] not in without}

    def uplinks(self) -> set[int | None]:
        """Return the interfaces that have a default route."""
        return {route.index for route in self.routes if route.destination.prefixlen == 0}

    def others_routes(self) -> list[KernelRoute]:
        """Return the routes that weavemesh did not add."""
        return [route for route in self.routes if route.protocol != PROTOCOL]

    def cni_bridges(self, ranges: Collection[IPNetwork], *, gateways: Collection[bytes] = ()) -> dict[int, str]:
        """Return the names of other CNI plugins' bridges and veths on which this host is the pods' gateway.

        An interface with a default route is never one of them, because its address may come from DHCP.
        """
        tunnel = next((index for index, role in self.roles.items() if role == "tunnel"), None)
        indexes = with_gateway_address(self.addresses, tunnel=tunnel, ranges=ranges, gateways=gateways)
        links = (self.links[index] for index in indexes - self.uplinks() if self.roles.get(index, "pod") != "pod")
        return {link.index: link.name for link in links if link.kind in ("bridge", "veth")}


def with_gateway_address(
    addresses: Collection[RawAddress], *, tunnel: int | None, ranges: Collection[IPNetwork], gateways: Collection[bytes]
) -> set[int]:
    """Return the interfaces, other than the tunnel device, that have the address of the pods' gateway.

    The `bridge` plugin puts that address on its bridge, and the `ptp` plugin on its veths. It is the address of the
    tunnel device, or one of the packed addresses in `gateways`. Any other address in `ranges` is an overlap.
    """
    own = set(filter(inside(ranges), (*gateways, *(entry.packed for entry in addresses if entry.index == tunnel))))
    return {entry.index for entry in addresses if entry.index != tunnel and entry.packed in own}


def inside(networks: Collection[IPNetwork]) -> Callable[[bytes], bool]:
    """Return a predicate that tests whether a packed address is in one of `networks`."""
    masks = [(network.max_prefixlen // 8, int(network.netmask), int(network.network_address)) for network in networks]

    def is_inside(packed: bytes) -> bool:
        number = int.from_bytes(packed, "big")
        return any(len(packed) == size and number & mask == network for size, mask, network in masks)

    return is_inside


class NetworkReader:
    """The part of `HostKernel` that `HostViewer` needs."""

    def index_of(self, interface: str) -> int:
        return index_of(interface)

    def links(self) -> Sequence[RawLink]:
        with RouteSocket() as netlink:
            return netlink.raw_links()

    def addresses(self) -> Sequence[RawAddress]:
        with RouteSocket() as netlink:
            return netlink.raw_addresses()

    def default_routes(self) -> Sequence[KernelRoute]:
        with RouteSocket() as netlink:
            return netlink.default_routes()

    def routes(self, networks: Collection[IPNetwork] | None, *, tunnel: str | None) -> Sequence[KernelRoute]:
        with RouteSocket() as netlink:
            return netlink.unicast_routes(networks, tunnel=index_of(tunnel or ""))

    def rules(self) -> Sequence[RoutingRule]:
        with RouteSocket() as netlink:
            return routing_rules.read(netlink)

    def addresses_behind(self, veth: str) -> Sequence[IPAddress]:
        with RouteSocket() as netlink:
            link = netlink.link(veth)
            return (link and netlink.peer_addresses(link)) or ()

    def sources(self) -> Iterator[IPAddress]:
        for family, remote in _REMOTE_ADDRESSES:
            # Connecting a UDP socket sends no packet.
            with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((remote, 9))
                yield ip_address(probe.getsockname()[0])

    def watch(self, interface: str, kind: Kind, *, networks: Networks = lambda: None) -> HostWatch:
        return HostWatch.open(interface, kind, networks=networks)


class HostViewer:
    """Reads views of the host, and tells its followers when another process changes the host's networks."""

    def __init__(self, tunnel: str | None, *, kernel: NetworkReader | None = None) -> None:
        """Create a viewer. `tunnel` names the tunnel device, and may be None if no reader depends on its role."""
        self._tunnel, self._kernel = tunnel, kernel or NetworkReader()
        self._routes = _SharedWatch(partial(self._kernel.watch, "", "routes"), settle_s=SETTLE_S)
        # The pods of another CNI plugin are cut off until their filter knows of its new bridge.
        self._addresses = _SharedWatch(partial(self._kernel.watch, tunnel or "", "addresses"), settle_s=0)

    async def ask(self, reader: Callable[[HostView], T], *, routes: Routes, with_containers: bool = False) -> T:
        """Apply `reader` to a new view, in a thread. Raises OSError if a netlink request fails."""
        return await asyncio.to_thread(lambda: reader(self.read(routes, with_containers=with_containers)))

    def read(self, routes: Routes, *, with_containers: bool = False) -> HostView:
        """Return a new view. This call blocks. Raises OSError if a netlink request fails.

        The kernel has no dump of everything at once, and a CNI plugin may set up or remove its bridge between two
        dumps. A view that had the bridge's route without its address would show an overlap with the mesh. So a view
        has the addresses from both before and after the dump of the routes, and the interfaces are read last.
        """
        kernel = self._kernel
        addresses = kernel.addresses()
        rules: Sequence[RoutingRule] = ()
        if routes in ("none", "default"):
            held = kernel.default_routes() if routes == "default" else ()
        else:
            held = kernel.routes(None if isinstance(routes, str) else routes, tunnel=self._tunnel)
            rules = tuple(rule for rule in kernel.rules() if not rule.is_ours)
            addresses = tuple(dict.fromkeys((*addresses, *kernel.addresses())))
        links = {link.index: link for link in kernel.links()}
        enclosing = _enclosing(held, routes) if with_containers and not isinstance(routes, str) else set()
        bridges = (index for index in enclosing & links.keys() if links[index].kind == "bridge")
        return HostView(
            links=links,
            roles={index: role_of(link.name, tunnel=self._tunnel) for index, link in links.items()},
            addresses=addresses,
            sources=tuple(kernel.sources()),
            routes=held,
            rules=rules,
            containers={index: tuple(self._containers_on(index, links.values())) for index in bridges},
        )

    def cni_bridges(self, ranges: Collection[IPNetwork], *, gateways: Collection[bytes]) -> tuple[str, ...]:
        """Return the sorted `HostView.cni_bridges`. This call blocks. Raises OSError if a netlink request fails.

        Each new pod waits for this. Most hosts have no such interface, and are spared reading a whole view.
        """
        tunnel = self._kernel.index_of(self._tunnel or "")
        if not with_gateway_address(self._kernel.addresses(), tunnel=tunnel, ranges=ranges, gateways=gateways):
            return ()
        return tuple(sorted(self.read("default").cni_bridges(ranges, gateways=gateways).values()))

    async def follow(self, act: Callable[[], object], *, networks: Callable[[], Collection[IPNetwork]]) -> None:
        """Call `act` now, and after each change of an interface, a rule or a route that bears on `networks`.

        This runs until it is cancelled.
        """
        await self._routes.follow(act, networks)

    async def follow_addresses(self, act: Callable[[], object]) -> None:
        """Call `act` now, and after each change of an address or a default route, until cancelled.

        Changes are reported at once, so a follower that wants a burst to settle must wait for that itself.
        """
        await self._addresses.follow(act, tuple)

    def _containers_on(self, bridge: int, links: Iterable[RawLink]) -> Iterator[IPAddress]:
        """Yield the addresses of the containers on a bridge. Asking the kernel works for any container engine."""
        for link in links:
            if link.master == bridge and link.kind == "veth" and role_of(link.name) != "pod":
                yield from self._kernel.addresses_behind(link.name)


class _SharedWatch:
    """Lets several followers share one netlink socket, which one of them reads for all."""

    def __init__(self, open_watch: Callable[..., HostWatch], *, settle_s: float) -> None:
        self._open_watch, self._settle_s = open_watch, settle_s
        self._followers: list[tuple[Callable[[], object], Callable[[], Collection[IPNetwork]]]] = []
        self._watching = asyncio.Lock()

    async def follow(self, act: Callable[[], object], networks: Callable[[], Collection[IPNetwork]]) -> None:
        follower = act, networks
        self._followers.append(follower)
        try:
            if self._watching.locked():
                act()
            async with self._watching:
                await self._watch()
        finally:
            self._followers.remove(follower)

    async def _watch(self) -> None:
        def followed() -> set[IPNetwork]:
            return {network for _, networks in self._followers for network in networks()}

        with closing(self._open_watch(networks=followed)) as watch:
            # Anything may have changed while no socket was open.
            concerned = [act for act, _ in self._followers]
            while True:
                for act in concerned:
                    with supervision.contained("a change of the host's networks"):
                        act()
                await watch.changed(settle_s=self._settle_s)
                concerned = [act for act, networks in self._followers if watch.bears_on(networks())]


def _enclosing(routes: Iterable[KernelRoute], networks: Collection[IPNetwork]) -> set[int]:
    """Return the interfaces on which another program has a route that encloses one of `networks`."""
    return {
        route.index
        for route in routes
        if route.index is not None and route.protocol != PROTOCOL
        for network in networks
        if 0 < route.destination.prefixlen < network.prefixlen and overlap(route.destination, network)
    }
