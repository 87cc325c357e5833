"""Builds the nftables table that drops packets for protected destinations outside the tunnel. This module does no I/O.

All rules are in one chain, which one transaction replaces. A destination that is protected before and after a change
is therefore protected during it, in whatever order the routes change.
"""

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import Final

from msgspec import Struct

from weavemesh.linux.interface_names import DEVICES_INTERFACE, HOST_PREFIX
from weavemesh.linux.nftables import rules as nft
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

    def table(self, *, at_boot: bool = False) -> nft.Table:
        """Build the table. `at_boot` also lets connected networks pass, because the host may have moved."""
        rules = (*self._unprotected(), *self._protected(at_boot=at_boot))
        hops = (nft.Map(f"hops{version}", (kind,), None, timeout_s=1) for version, kind in nft.ADDRESS_TYPES.items())
        return nft.Table(NAME, (nft.Chain("leaving", rules, "postrouting", nft.FILTER),), tuple(hops))

    def _unprotected(self) -> Iterator[nft.Rule]:
        for name in (self.tunnel, f"{HOST_PREFIX}*", "lo", DEVICES_INTERFACE):
            yield nft.oifname(name), nft.ACCEPT
        # A packet in a VRF passes this chain again, with its real interface.
        yield nft.OIFKIND_VRF, nft.ACCEPT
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
