"""Builds the nftables table that keeps the host from routing between its own networks. This module does no I/O.

Pods need IP forwarding, but that setting is global, so it would also let a neighbour use the host as a router.
Dropping everything that is not the mesh's would be too much: no other table can override a drop, and container
engines, hypervisors and VPN servers forward through the interfaces that they create. So the table drops only what is
forwarded between two *closed* interfaces, which are those that the host had without such software.

Interfaces are matched by name. A recreated interface keeps its name, and `nft` cannot load a saved ruleset that refers
to the index of a missing interface.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

from weavemesh.linux import claims
from weavemesh.linux.interface_names import HOST_PREFIX
from weavemesh.linux.nftables import rules as nft

DROP_CHAIN: Final = "transit"
"""The chain that counts and drops the packets."""

_DOCKER_BRIDGES: Final = ("docker0", "docker_gwbridge", "br-*")


class Interfaces(Struct, frozen=True):
    """The names of the host's own interfaces, for one address family."""

    closed: frozenset[str]
    forwarding: frozenset[str] = frozenset()
    """The interfaces that forwarded packets before the agent ran. They keep doing so, and get their replies."""


class Transit(Struct, frozen=True, kw_only=True):
    """The inputs from which the table is built."""

    tunnel: str = "wm0"
    families: Mapping[int, Interfaces] = {}
    """The interfaces for each IP version in which the host forwards only because of the agent."""
    bridges: frozenset[str] = frozenset()
    """The closed interfaces that are bridges."""
    like_docker: frozenset[str] = frozenset()
    """The interfaces whose names begin with `br-`, but that are not Docker's."""
    has_conntrack: bool = True
    has_counters: bool = True

    def drops(self, version: int, in_interface: str, out_interface: str) -> bool:
        """Return whether the table drops a new connection between two of the host's own interfaces."""
        family = self.families.get(version)
        if family is None or (in_interface == out_interface and in_interface in self.bridges):
            return False
        return in_interface in family.closed and out_interface in family.closed | family.forwarding

    def table(self) -> nft.Table | None:
        """Build the table, or return None if the host is a router in both address families."""
        if not self.families:
            return None
        # The mesh's own packets skip the lookups, which would cost each of them a microsecond.
        ours = f"{HOST_PREFIX}*", self.tunnel
        forward: list[nft.Rule] = [(end(name), nft.ACCEPT) for end in (nft.iifname, nft.oifname) for name in ours]
        forward.append((nft.meta_mark(claims.RELAYED, claims.RELAYED_MARK.mask), nft.ACCEPT))
        # With br_netfilter, bridged frames pass this hook, too. Their sender needs no router to reach that network.
        forward += ((nft.iifname(name), nft.oifname(name), nft.ACCEPT) for name in sorted(self.bridges))
        sets = [_names("like_docker", self.like_docker)]
        for version, family in self.families.items():
            sets += _names(f"closed{version}", family.closed), _names(f"forwarding{version}", family.forwarding)
            forward += self._forward(version)
        chains = [nft.Chain(DROP_CHAIN, tuple(self._drop()))]
        if self.has_conntrack:
            expected = (nft.CT_DIRECTION_REPLY, nft.ACCEPT), (nft.CT_STATUS_DNAT, nft.ACCEPT)
            chains.append(nft.Chain("inbound", (*expected, (nft.goto(DROP_CHAIN),))))
        # The chain runs last, so that it counts only the packets that other firewalls would have let through.
        chains.append(nft.base_chain(claims.TRANSIT_FORWARD, forward))
        return nft.Table(claims.TRANSIT.name, tuple(chains), tuple(sets))

    def _drop(self) -> Iterator[nft.Rule]:
        # After this host's address changes, stale neighbour caches still send it the packets for the former one. They
        # would leave where they came in. They are not counted, because they do not show that anyone needs a router.
        closed = {name for family in self.families.values() for name in family.closed}
        for name in sorted(closed):
            yield nft.iifname(name), nft.oifname(name), nft.DROP
        yield (nft.COUNTER, nft.DROP) if self.has_counters else (nft.DROP,)

    def _forward(self, version: int) -> Iterator[nft.Rule]:
        from_closed = nft.nfproto(version), nft.iifname_in(f"closed{version}")
        yield *from_closed, nft.oifname_in(f"closed{version}"), nft.goto(DROP_CHAIN)
        if not self.has_conntrack:
            return
        yield *from_closed, nft.oifname_in(f"forwarding{version}"), nft.goto("inbound")
        # Before version 28, Docker protects its containers only by the policy of FORWARD. That is set a moment after
        # dockerd starts, and only while the agent runs.
        for name in _DOCKER_BRIDGES:
            yield *from_closed, nft.oifname(name), nft.no(nft.oifname_in("like_docker")), nft.goto("inbound")


def _names(name: str, interfaces: frozenset[str]) -> nft.Map:
    return nft.set_of(name, nft.IFNAME, map(nft.packed_ifname, sorted(interfaces)))
