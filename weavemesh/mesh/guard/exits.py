"""Ties an exception of the guard to the network in which it was made. This module does no I/O.

An exception outlives the agent that made it. If it named only an interface, a laptop would send the packets for its
office to the router of any café. The source address is a poor test too, because a forwarded packet still has its
sender's address in the guard's chain. So an exception holds only if the packet's next hop is one that it had before.
"""

from collections.abc import Iterable, Iterator
from ipaddress import ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.types import IPNetwork
from weavemesh.linux.nftables import rules as nft


class Exits(Struct, frozen=True, kw_only=True):
    """The ways in which the host's own routes lead to a destination."""

    interfaces: tuple[str, ...] = ()
    subnets: tuple[str, ...] = ()
    """The connected networks of those interfaces."""
    routers: tuple[str, ...] = ()
    """The networks of the routers. They are whole subnets where possible, since a router may redirect to another."""


NO_ROUTE: Final = Exits()


def updated(now: Exits | None, *, before: Exits | None) -> Exits | None:
    """Return the exits to store. A host without a route is not known to have moved. None allows any exit."""
    return before if now == NO_ROUTE else now


def exception_rules(
    match: nft.Rule, *, network: IPNetwork, exits: Exits | None, verdict: nft.Part
) -> Iterator[nft.Rule]:
    """Yield the rules that give `verdict` to the packets for `network` that fit `match` and have a known next hop."""
    if exits is None:
        yield *match, nft.ACCEPT
        return
    for routers in map(ip_network, exits.routers):
        if routers.version == network.version:
            yield *match, nft.next_hop_in(routers), verdict
    yield *match, *is_on_link(network), verdict
    # A VPN or a modem gets new addresses with each connection, so only its name counts.
    for name in exits.interfaces:
        yield *match, nft.oifname(name), nft.no(nft.OIFTYPE_ETHER), nft.ACCEPT


def hop_sets() -> Iterable[nft.Map]:
    """Return the sets that `is_on_link` needs."""
    return (nft.Map(f"hops{version}", (kind,), None, timeout_s=1) for version, kind in nft.ADDRESS_TYPES.items())


def is_on_link(network: IPNetwork) -> nft.Rule:
    """Match packets whose destination is a next hop in `network`, which nftables can compare only through a set.

    Only Ethernet counts, because on a point-to-point link every destination is its own next hop.
    """
    version, hops = network.version, f"hops{network.version}"
    is_recent_hop = nft.note_next_hop(version, hops), nft.is_in(nft.DADDR[version], hops)
    return nft.OIFTYPE_ETHER, nft.next_hop_in(network), *is_recent_hop
