"""Builds the rules that replicate incoming multicast packets to this host's members. This module does no I/O.

Each member has its own base chain on the VXLAN device. An `accept` verdict ends only that chain, after which the next
member's chain runs. The last chain drops the original packet.
"""

from collections.abc import Iterable, Mapping
from ipaddress import ip_network
from typing import Final

from weavemesh.containers.multicast import device
from weavemesh.containers.multicast.addresses import Group
from weavemesh.containers.multicast.ingress import ALLOWED_CHAIN, DENIED_CHAIN, IngressRules, log_denial
from weavemesh.containers.multicast.model import Member
from weavemesh.containers.multicast.own_pods import Pod
from weavemesh.containers.multicast.part_cache import PartCache
from weavemesh.containers.multicast.sending import NOT_CARRIED, SUFFIXES, audience, group_sets, in_sets
from weavemesh.linux import claims
from weavemesh.linux.nftables import frames
from weavemesh.linux.nftables import rules as nft

RECEIVED: Final = "received"
"""Name of the set that counts the received packets of each group."""
TOO_LARGE: Final = "too-large"
"""Name of the chain that counts packets that exceed a member's MTU."""

Parts = tuple[list[nft.Chain], list[nft.Map]]


def parts(
    members: Mapping[Member, Pod], ingress: IngressRules, *, vxlan: int, is_enforced: bool, cache: PartCache
) -> Parts:
    """Return the nftables chains and maps that deliver multicast packets to the local pods in `members`.

    `vxlan` is the VXLAN device's interface index.
    """
    received = cache(_all_groups, tuple(members))
    first = (
        *((is_not_carried, nft.DROP) for is_not_carried in NOT_CARRIED),
        *((is_joined, frames.set_ether_of_group(version), nft.ACCEPT) for version, is_joined in _matches(received)),
        (nft.DROP,),
    )
    chains = [
        _on_device(claims.MULTICAST_FIRST, first, vxlan=vxlan),
        _on_device(claims.MULTICAST_LAST, ((nft.DROP,),), vxlan=vxlan),
        nft.Chain(TOO_LARGE, ((nft.COUNTER, nft.ACCEPT),)),
    ]
    maps = list(received.values())
    for member, pod in members.items():
        of_member, sets = cache(_of_member, member, pod, ingress.verdicts.get(member.address), vxlan)
        chains += of_member
        maps += sets
    if ingress.verdicts:
        of_verdicts, sets = _verdicts(members, is_enforced=is_enforced)
        chains += (*of_verdicts, *ingress.chains)
        maps += (*sets, *ingress.maps)
    return chains, maps


def _matches(sets: Mapping[int, nft.Map]) -> list[tuple[int, nft.Part]]:
    return list(zip(sets, in_sets(sets), strict=True))


def _all_groups(members: tuple[Member, ...]) -> dict[int, nft.Map]:
    return group_sets(RECEIVED, set[Group]().union(*(member.groups for member in members)), has_counters=True)


def _on_device(stage: claims.Stage, rules: Iterable[nft.Rule], *, vxlan: int, suffix: str = "") -> nft.Chain:
    """Return an ingress chain on the VXLAN device. Its name includes the interface index, because a device that is
    recreated under the same name needs a new chain.
    """
    return nft.base_chain(stage, rules, name=f"{stage.chain}{suffix}/{device.NAME}-{vxlan}", device=device.NAME)


def _of_member(member: Member, pod: Pod, verdict: nft.Part | None, vxlan: int) -> Parts:
    """Return the nftables chains and sets that deliver multicast packets to one pod.

    `verdict` jumps to the pod's ingress rules. It is None if no policy restricts the pod.
    """
    joined, delivery = group_sets(f"joined-{member.address}", member.groups), f"deliver/{member.address}"
    rules: list[nft.Rule] = [
        *((nft.no(is_joined), nft.ACCEPT) for is_joined in in_sets(joined)),
        (nft.no(frames.has_ether_saddr_bits(audience([member.slot]))), nft.ACCEPT),
        # Skip the pod's own packets. Its network stack loops them back if the sending socket asks for that.
        *((frames.address("saddr", ip_network(own)), nft.ACCEPT) for own in pod.address.all()),
    ]
    if verdict is not None:
        rules.append((frames.set_mark(int(member.address)),))
        rules += ((frames.is_later_fragment(version), nft.goto("later-fragment")) for version in SUFFIXES)
    delivering = (frames.is_longer(pod.mtu), nft.goto(TOO_LARGE)), (nft.dup(pod.index), nft.ACCEPT)
    rules.append((verdict or nft.goto(delivery),))
    on_device = _on_device(claims.MULTICAST_MEMBER, rules, vxlan=vxlan, suffix=f"/{member.address}")
    return [nft.Chain(delivery, delivering), on_device], list(joined.values())


def _verdicts(members: Mapping[Member, Pod], *, is_enforced: bool) -> Parts:
    """Return the nftables chains and maps that deliver or deny a multicast packet once the ingress rules have decided.

    The chains identify the receiving pod by the packet mark, which holds the pod's IPv4 address.
    """
    deliver = frames.mark_vmap("deliver")
    datagrams = {version: frames.datagrams(f"datagrams{suffix}", version) for version, suffix in SUFFIXES.items()}
    noting = ((frames.note_datagram(version, noted.name),) for version, noted in datagrams.items())
    following = (
        (frames.is_later_fragment(version), frames.datagram_in(version, noted.name), deliver)
        for version, noted in datagrams.items()
    )
    last = nft.ACCEPT if is_enforced else nft.goto(ALLOWED_CHAIN)
    chains = [
        nft.Chain(ALLOWED_CHAIN, (*noting, (deliver,), (nft.ACCEPT,))),
        nft.Chain(DENIED_CHAIN, ((nft.COUNTER,), log_denial("ingress"), (last,))),
        nft.Chain("later-fragment", (*following, (nft.ACCEPT,))),
    ]
    deliveries: dict[tuple[nft.Value, ...], nft.Value] = {
        (int(member.address),): nft.goto(f"deliver/{member.address}") for member in members
    }
    return chains, [*datagrams.values(), nft.Map("deliver", (nft.MARK,), nft.VERDICT, deliveries)]
