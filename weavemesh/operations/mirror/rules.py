"""Builds the nftables table that mirrors pod traffic. This module does no I/O; `NftTableGuard` installs the table.

Mirrored packets that arrive for a collector are never mirrored again, nor are the ICMP port unreachable errors that
they cause. Otherwise two hosts that mirror each other's collectors would copy the same packet forever.
"""

from collections.abc import Collection, Iterator
from typing import Final

from msgspec import Struct

from weavemesh.linux import claims
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Rule, Table
from weavemesh.operations.mirror.devices import VXLAN_PORT, Exit
from weavemesh.operations.mirror.requests import Port

_IS_COPY: Final[Rule] = (nft.l4proto("udp"), nft.match("th dport", VXLAN_PORT), nft.ACCEPT)
_PORT_UNREACHABLE: Final = 0x0303
"""ICMP type and code for "port unreachable". In such a message, the IP header of the rejected packet starts at byte 8,
and its UDP destination port at byte 30.
"""
_IS_ANSWER_TO_COPY: Final[Rule] = (
    nft.l4proto("icmp"),
    nft.match("@th,0,16", _PORT_UNREACHABLE),
    nft.match("@th,240,16", VXLAN_PORT),
    nft.ACCEPT,
)


class Copying(Struct, frozen=True):
    """The parameters of the nftables rules that mirror one pod."""

    display_name: str
    """The comment on the pod's nftables mirroring rules, which names the pod and the receiver of the copies."""
    link: str
    """The name of the host-side end of the pod's veth pair."""
    index: int
    """The interface index of `link`. An interface that is recreated with the same name needs new chains."""
    exit: Exit
    port: Port | None = None
    """Restricts mirroring to packets with this source or destination port. None mirrors all packets."""


def table(copying: Collection[Copying], *, has_egress: bool) -> Table:
    """Build the mirroring table. If `has_egress` is false, only packets that pods send are copied."""
    chains = [chain for pod in copying for chain in _pod_chains(pod, has_egress=has_egress)]
    for exit_ in sorted({pod.exit for pod in copying}, key=lambda exit_: exit_.name):
        chains.append(_exit_chain(exit_.veth, index=exit_.entry, verdict=nft.fwd(exit_.vxlan)))
        # Drop incoming VXLAN packets, because anyone could send them to this host.
        chains.append(_exit_chain(exit_.name, index=exit_.vxlan, verdict=nft.DROP))
    return Table(claims.MIRROR.name, tuple(chains), family=claims.MIRROR.family)


def _exit_chain(device: str, *, index: int, verdict: nft.Part) -> Chain:
    return nft.base_chain(claims.MIRROR_EXIT, [(verdict,)], name=f"{device}-{index}", device=device)


def _pod_chains(pod: Copying, *, has_egress: bool) -> Iterator[Chain]:
    copies = tuple(
        (*matches, nft.dup(pod.exit.entry), nft.comment(pod.display_name)) for matches in _port_matches(pod.port)
    )
    suffix = f"{pod.link}-{pod.index}"
    yield nft.base_chain(claims.MIRROR_FROM, (_IS_ANSWER_TO_COPY, *copies), name=f"from-{suffix}", device=pod.link)
    if has_egress:
        yield nft.base_chain(claims.MIRROR_TO, (_IS_COPY, *copies), name=f"to-{suffix}", device=pod.link)


def _port_matches(port: Port | None) -> Iterator[Rule]:
    """Yield the matches that select the packets to mirror. They are disjoint, so no packet is copied twice."""
    if port is None:
        yield ()
        return
    protocol, number = port
    if number is None:
        yield (nft.l4proto(protocol),)
        return
    source = nft.match("th sport", number)
    yield nft.l4proto(protocol), source
    yield nft.l4proto(protocol), nft.no(source), nft.match("th dport", number)
