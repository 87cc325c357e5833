"""Builds the nftables table that drops packets for protected destinations outside the tunnel. This module does no I/O.

All rules that drop are in one chain, which one transaction replaces. A destination that is protected before and after a
change is therefore protected during it, in whatever order the routes change. `bypass` exempts some of the host's own
traffic.
"""

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import Final

from msgspec import Struct

from weavemesh.linux.interface_names import DEVICES_INTERFACE, HOST_PREFIX
from weavemesh.linux.nftables import rules as nft
from weavemesh.mesh.guard.bypass import CHAIN, Bypass
from weavemesh.mesh.peers.routes import RoutedNetwork

NAME: Final = f"{nft.PREFIX}guard"
NEIGHBOR_DISCOVERY: Final = nft.match("icmpv6 type", range(133, 138)), nft.match("ip6 hoplimit", 255)
DHCP_PORTS: Final = (68, 67), (546, 547)
"""The ports of the client and the server, for DHCP and DHCPv6."""


class Protected(Struct, frozen=True):
    """A network whose packets must not leave unencrypted."""

    network: str
    exceptions: tuple[tuple[str, str | None], ...] = ()
    """The prefixes that stay local, each with its interface, or with None for any interface."""
    is_local: bool = False
    """True if the host has its own route to the network. Only its own and its containers' packets are dropped."""


def of_routes(routes: Iterable[RoutedNetwork]) -> Iterator[Protected]:
    """Yield the destinations that the routed networks add."""
    for route in routes:
        if route.role == "client" or (route.role == "skipped" and route.exceptions):
            yield Protected(str(route.network), tuple((str(part.prefix), part.interface) for part in route.exceptions))
        # If the host's own link to the network goes down, packets must not follow the default route.
        interfaces = dict.fromkeys(part.interface for part in (*route.paths, *route.exceptions))
        for prefix in dict.fromkeys(str(path.prefix) for path in route.paths):
            yield Protected(prefix, tuple((prefix, name) for name in interfaces), is_local=True)


class Destinations(Struct, frozen=True, kw_only=True):
    """All that the guard protects."""

    tunnel: str
    ranges: tuple[Protected, ...] = ()
    routed: tuple[Protected, ...] = ()
    bypass: Bypass = Bypass()
    spares_bridged: bool = False
    """True if the kernel can tell the frames that a bridge passes on from the packets that this host routes."""

    def table(self, *, at_boot: bool = False) -> nft.Table:
        """Build the table. `at_boot` also lets connected networks pass, because the host may have moved."""
        exempt = self.bypass.at_boot() if at_boot else [(nft.jump(CHAIN),)]
        rules = (*self._unprotected(), *exempt, *self._protected(at_boot=at_boot))
        leaving = nft.Chain("leaving", rules, "postrouting", nft.FILTER)
        hops = (nft.Map(f"hops{version}", (kind,), None, timeout_s=1) for version, kind in nft.ADDRESS_TYPES.items())
        if at_boot:
            return nft.Table(NAME, (leaving,), tuple(hops))
        ranges = [ip_network(protected.network) for protected in self.ranges]
        local = [ip_network(prefix) for protected in self.routed for prefix, _ in protected.exceptions]
        bypass = self.bypass.chains(ranges=ranges, local=local, mesh_interfaces=self.mesh_interfaces())
        return nft.Table(NAME, (leaving, *bypass), (*hops, *self.bypass.sets()))

    def mesh_interfaces(self) -> tuple[str, ...]:
        """Return the interfaces behind which mesh addresses are. A trailing `*` is a wildcard."""
        bridges = (name for protected in self.ranges for _, name in protected.exceptions if name)
        return self.tunnel, f"{HOST_PREFIX}*", DEVICES_INTERFACE, *dict.fromkeys(bridges)

    def _unprotected(self) -> Iterator[nft.Rule]:
        for name in (self.tunnel, f"{HOST_PREFIX}*", "lo", DEVICES_INTERFACE):
            yield nft.oifname(name), nft.ACCEPT
        # A packet in a VRF passes this chain again, with its real interface.
        yield nft.OIFKIND_VRF, nft.ACCEPT
        if self.spares_bridged:
            yield nft.BRIDGED, nft.ACCEPT
        yield *NEIGHBOR_DISCOVERY, nft.ACCEPT
        for client, server in DHCP_PORTS:
            yield nft.match("udp sport", client), nft.match("udp dport", server), nft.FROM_OWN_SOCKET, nft.ACCEPT

    def _protected(self, *, at_boot: bool) -> Iterator[nft.Rule]:
        ranges = [ip_network(protected.network) for protected in self.ranges]
        for protected in (*self.ranges, *self.routed):
            for prefix, interface in protected.exceptions:
                yield nft.daddr(ip_network(prefix)), nft.oifname(interface) if interface else (), nft.ACCEPT
            network = ip_network(protected.network)
            if at_boot or protected.is_local:
                # A route wins against a larger connected network, in which the host usually has an address elsewhere.
                is_inside = () if network in ranges else nft.saddr(network)
                yield nft.daddr(network), is_inside, *_is_on_link(network.version), nft.ACCEPT
            pods = (nft.saddr(mesh) for mesh in ranges if mesh.version == network.version)
            for source in (nft.FROM_OWN_SOCKET, nft.IIFKIND_BRIDGE, *pods) if protected.is_local else [()]:
                yield nft.daddr(network), source, nft.DROP


def _is_on_link(version: int) -> nft.Rule:
    """Match packets whose destination is a next hop, which nftables can compare only through a set.

    Only Ethernet counts, because on a point-to-point link every destination is its own next hop.
    """
    hops = f"hops{version}"
    return nft.OIFTYPE_ETHER, nft.note_next_hop(version, hops), nft.is_in(nft.DADDR[version], hops)
