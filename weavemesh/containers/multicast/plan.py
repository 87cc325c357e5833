"""Builds the two nftables tables that forward multicast packets. This module does no I/O."""

from collections.abc import Collection, Mapping
from ipaddress import IPv6Network

from msgspec import Struct

from gossip import PeerName
from weavemesh.containers.multicast import admission, receiving
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.ingress import Ingress
from weavemesh.containers.multicast.own_pods import Pod
from weavemesh.containers.multicast.part_cache import PartCache
from weavemesh.containers.multicast.sending import Restrictions, Sending
from weavemesh.linux import claims
from weavemesh.linux.nftables import rules as nft
from weavemesh.policy.enforce.compiled import CompiledPolicies


class Facts(Struct, frozen=True, kw_only=True):
    """All the variable inputs from which the multicast tables are built."""

    own: HostMembers
    hosts: Mapping[PeerName, HostMembers]
    """Maps the peer name of every host, including this one, to its pods that have joined multicast groups."""
    pods: Collection[Pod]
    compiled: CompiledPolicies
    prefix: IPv6Network
    """The mesh's IPv6 prefix."""
    vxlan: int
    """The interface index of the VXLAN device."""


class Planner:
    """Builds the multicast tables, reusing the parts that have not changed since the previous build."""

    def __init__(self, *, interface: str, is_enforced: bool) -> None:
        """Create a planner for the tunnel device `interface`. If `is_enforced` is false, denied packets are logged but
        still delivered.
        """
        self._interface, self._is_enforced = interface, is_enforced
        self._cache, self._restrictions, self._ingress = PartCache(), Restrictions(), Ingress()

    def tables(self, facts: Facts) -> tuple[nft.Table, nft.Table]:
        """Return two nftables tables: one validates multicast packets from other hosts, and the other replicates
        packets to the members of each group.
        """
        self._cache.next_round()
        own, pods = facts.own, {pod.address.ipv4: pod for pod in facts.pods}
        others = sorted((host for host in facts.hosts.values() if host is not own), key=lambda host: host.address)
        with_members = [host for host in others if host.members]
        sending = Sending(self._cache, vxlan=facts.vxlan, is_enforced=self._is_enforced)
        sending.add_common([own, *with_members])
        for pod in facts.pods:
            sending.add_pod(pod, self._restrictions.of(pod, facts.compiled, facts.prefix), own, with_members)
        members = {member: pods[member.address] for member in own.members if member.address in pods}
        ingress = self._ingress.rules(facts.compiled, [member.address for member in members])
        chains, maps = receiving.parts(
            members, ingress, vxlan=facts.vxlan, is_enforced=self._is_enforced, cache=self._cache
        )
        copying = nft.Table(
            claims.COPIES.name,
            (*sending.chains.values(), *chains),
            (*sending.sets.values(), *maps),
            ingress.sets,
            family=claims.COPIES.family,
            groups=facts.compiled.groups if ingress.sets else {},
        )
        senders = others if members else ()
        return admission.table(senders, interface=self._interface, prefix=facts.prefix, cache=self._cache), copying
