"""Builds the nftables table that keeps the host from routing for other machines. This module does no I/O.

Pods need IP forwarding, but that setting is global, so it would also let a neighbour use the host as a router. The
table therefore drops forwarded packets by default, whatever interfaces appear later.

No other table can override a drop, so the table itself must spare the software that would have enabled forwarding:
container engines, hypervisors and VPN servers. Such software shows itself by a new bridge, or by masquerading what
arrives on its new interface. A VPN client does neither. The *closed* interfaces are the host's own, which existed
before or lead to a physical network. They get neither exception. The value of `ip_forward` shows no such intent,
because Podman, libvirt and LXD set it for their own guests.

Only this table keeps the host closed, so a flush opens it until the repair. No setting can take its place: forwarding
must be on for every interface on which a pod's replies arrive, and IPv6 has no switch for one interface before Linux
6.17. A routing rule cannot tell a neighbour's packet from a reply to a guest, so it would cut off other software's
containers.

Interfaces are matched by name. A recreated interface keeps its name, and `nft` cannot load a saved ruleset that refers
to the index of a missing interface.
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec import Struct

from weavemesh.linux import claims
from weavemesh.linux.interface_names import DEVICES_INTERFACE, HOST_PREFIX
from weavemesh.linux.nftables import rules as nft

DROP_CHAIN: Final = "transit"
"""The chain that counts and drops the packets."""

_MASQUERADED_KINDS: Final = ("veth", "tun", "wireguard", "ovpn", "ovpn-dco", "openvswitch")
"""Link types of VPN servers, and of guests without a Linux bridge."""
_DROP: Final = nft.goto(DROP_CHAIN)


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
    delegated: frozenset[str] = frozenset()
    """The bridges and veths to which other CNI plugins attach pods of the mesh."""
    has_conntrack: bool = True
    has_counters: bool = True
    sees_masquerading: bool = True
    """True if the kernel can tell, after source NAT, on which interface a forwarded packet has arrived."""

    def drops(self, version: int, in_interface: str, out_interface: str, *, in_kind: str) -> bool:
        """Return whether the table drops a new connection between two interfaces, unless NAT applies to it."""
        family, ends = self.families.get(version), (in_interface, out_interface)
        ours = {self.tunnel, DEVICES_INTERFACE, *self.delegated}
        if family is None or any(name in ours or name.startswith(HOST_PREFIX) for name in ends):
            return False
        if in_interface in family.forwarding or (in_interface == out_interface and in_interface in self.bridges):
            return False
        return in_interface in family.closed or in_kind != "bridge"

    def spares_masqueraded(self, version: int, in_interface: str, *, in_kind: str) -> bool:
        """Return whether the connections from an interface pass if another program masquerades them."""
        is_later = in_interface not in self.families[version].closed
        return self._checks_masquerading and is_later and in_kind in _MASQUERADED_KINDS

    @property
    def _checks_masquerading(self) -> bool:
        return self.has_conntrack and self.sees_masquerading

    def table(self) -> nft.Table | None:
        """Build the table, or return None if the host is a router in both address families."""
        if not self.families:
            return None
        forward = [*self._of_mesh(), (nft.meta_mark(claims.RELAYED, claims.RELAYED_MARK.mask), nft.ACCEPT)]
        # With br_netfilter, bridged frames pass this hook, too. Their sender needs no router to reach that network.
        forward += ((nft.iifname(name), nft.oifname(name), nft.ACCEPT) for name in sorted(self.bridges))
        sets = [_names("delegated", self.delegated)]
        chains = [nft.Chain(DROP_CHAIN, tuple(self._drop()))]
        for version, family in self.families.items():
            sets += _names(f"closed{version}", family.closed), _names(f"forwarding{version}", family.forwarding)
            chains.append(nft.Chain(f"routed{version}", tuple(self._routed(version))))
            forward.append((nft.nfproto(version), nft.goto(f"routed{version}")))
        # The chain runs last, so that it counts only the packets that other firewalls would have let through.
        chains.append(nft.base_chain(claims.TRANSIT_FORWARD, forward))
        if self._checks_masquerading:
            chains += self._masquerading_check()
        return nft.Table(claims.TRANSIT.name, tuple(chains), tuple(sets))

    def _of_mesh(self) -> Iterator[nft.Rule]:
        # Most of the mesh's own packets skip the lookups, which would cost each of them a microsecond.
        for names in ((f"{HOST_PREFIX}*", self.tunnel), (DEVICES_INTERFACE,)):
            yield from ((end(name), nft.ACCEPT) for end in (nft.iifname, nft.oifname) for name in names)
        yield from ((end("delegated"), nft.ACCEPT) for end in (nft.iifname_in, nft.oifname_in))

    def _routed(self, version: int) -> Iterator[nft.Rule]:
        from_closed, to_closed = nft.iifname_in(f"closed{version}"), nft.oifname_in(f"closed{version}")
        to_guests = nft.OIFKIND_BRIDGE, nft.no(to_closed)
        yield nft.iifname_in(f"forwarding{version}"), nft.ACCEPT
        yield from_closed, to_closed, _DROP
        yield nft.IIFKIND_BRIDGE, nft.no(from_closed), nft.ACCEPT
        if self.has_conntrack:
            # Not every reply passes, because a forbidden connection may have begun while the table was missing.
            yield nft.CT_DIRECTION_REPLY, *to_guests, nft.ACCEPT
            yield nft.CT_DIRECTION_REPLY, nft.oifname_in(f"forwarding{version}"), nft.ACCEPT
            yield nft.CT_STATUS_DNAT, nft.ACCEPT
            yield nft.CT_STATUS_SNAT, nft.ACCEPT
        else:
            yield *to_guests, nft.ACCEPT
        if self._checks_masquerading:
            yield nft.CT_STATE_NEW, nft.no(from_closed), nft.jump("postponed")
        yield (_DROP,)

    def _masquerading_check(self) -> Iterator[nft.Chain]:
        """Yield the chains that let a connection from a later interface go as far as source NAT, and judge it there."""
        yield nft.Chain("postponed", tuple((nft.iifkind(kind), nft.ACCEPT) for kind in _MASQUERADED_KINDS))
        yield nft.Chain("unmasqueraded", tuple((nft.iifkind(kind), _DROP) for kind in _MASQUERADED_KINDS))
        # The encrypted packets that a tunnel sends seem to have arrived on that tunnel, but have a local source.
        untranslated = [*self._of_mesh(), (nft.FIB_SADDR_TYPE_LOCAL, nft.ACCEPT)]
        for version in self.families:
            from_later = (nft.no(nft.iifname_in(f"{name}{version}")) for name in ("closed", "forwarding"))
            untranslated.append((nft.nfproto(version), *from_later, nft.goto("unmasqueraded")))
        yield nft.Chain("untranslated", tuple(untranslated))
        without_nat = nft.no(nft.CT_STATUS_SNAT), nft.no(nft.CT_STATUS_DNAT)
        yield nft.base_chain(claims.TRANSIT_LEAVING, ((nft.CT_STATE_NEW, *without_nat, nft.goto("untranslated")),))

    def _drop(self) -> Iterator[nft.Rule]:
        # After this host's address changes, stale neighbour caches still send it the packets for the former one. They
        # would leave where they came in. They are not counted, because they do not show that anyone needs a router.
        closed = {name for family in self.families.values() for name in family.closed}
        for name in sorted(closed):
            yield nft.iifname(name), nft.oifname(name), nft.DROP
        yield (nft.COUNTER, nft.DROP) if self.has_counters else (nft.DROP,)


def _names(name: str, interfaces: frozenset[str]) -> nft.Map:
    return nft.set_of(name, nft.IFNAME, map(nft.packed_ifname, sorted(interfaces)))
