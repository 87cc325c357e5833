"""Builds the rules that copy a pod's multicast packets to each host with group members. This module does no I/O.

The source MAC address of each copy encodes its *audience*, that is, which pods on the destination host may receive it.
The audience is either all members of the group, or only the members that the sender's egress rules allow. In the second
case, each member is identified by a small number, its slot. A new member then receives nothing until the sender's host
has added the member's slot to the audience.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv6Network, ip_network
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.types import IPAddress
from weavemesh.containers.multicast import device
from weavemesh.containers.multicast.addresses import Group, version_of
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.egress import (
    EVERYTHING,
    NOTHING,
    OTHERS,
    PORTS,
    UDP,
    Egress,
    Packets,
    egress_policies,
)
from weavemesh.containers.multicast.ingress import log_denial
from weavemesh.containers.multicast.model import Member
from weavemesh.containers.multicast.own_pods import Pod
from weavemesh.containers.multicast.part_cache import PartCache
from weavemesh.linux import claims
from weavemesh.linux.nftables import frames
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.names import hashed
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.model import Policies

SUFFIXES: Final = {4: "", 6: "-6"}
"""Maps each IP version to the suffix that distinguishes the names of its nftables sets."""
SENT: Final = "sent"
"""Name of the nftables set that counts the packets sent to each multicast group. A chain with the same name counts the
packets sent to groups without members.
"""
FOREIGN_SOURCE, DENIED = "foreign-source", "denied-out"
"""Names of the chains that count packets with a spoofed source address and packets that egress policies deny."""
EVERYONE: Final = bytes.fromhex("02 ff ffffffff")
_PAGE_SLOTS: Final = 32
_ECHO_REQUEST: Final = 128
_IS_NO_PING: Final = nft.no(frames.icmpv6_type(_ECHO_REQUEST))
NOT_CARRIED: Final = (
    *map(nft.l4proto, ("igmp", "tcp", "sctp")),
    # Exclude non-initial fragments explicitly. They have no ICMPv6 header, but Linux 6.1 would misread their payload as
    # an ICMPv6 type.
    (*frames.is_whole_ipv6(), *_IS_NO_PING),
    (*nft.no(frames.is_later_fragment(6)), *_IS_NO_PING),
)
"""The nftables expressions that match multicast packets that are never forwarded: membership reports, neighbour
discovery, and protocols that do not support multicast.
"""
_PORT_RULES_MAX: Final = 16
"""Maximum number of port rules in one chain. Larger port sets are split into subranges that have their own chains."""
_ALLOWED_PORT: Final = 1
"""Packet mark that means that egress policies allow a multicast packet's destination port. The mark is cleared before
the packet is replicated to its receivers.
"""


def audience(slots: Collection[int]) -> bytes:
    """Return the source MAC address that marks a frame as intended for the multicast members in `slots`.

    Slot numbers are grouped into pages of 32, and all of `slots` must be in the same page. The address has one bit for
    the page and one bit for each slot.

    >>> audience([0, 2]).hex(":"), audience([33]).hex(":")
    ('02:01:00:00:00:05', '02:02:00:00:00:02')
    """
    (page,) = {slot // _PAGE_SLOTS for slot in slots}
    return bytes([2, 1 << page]) + sum(1 << slot % _PAGE_SLOTS for slot in slots).to_bytes(4)


def group_sets(name: str, groups: Iterable[Group], *, has_counters: bool = False) -> dict[int, nft.Map]:
    """Return a map from each IP version to an nftables set of the multicast `groups` of that version.

    `name` must not contain a slash, because such names are reserved for the sets that network policies use.
    """
    by_version: dict[int, list[Group]] = {4: [], 6: []}
    for group in groups:
        by_version[version_of(group)].append(group)
    return {
        version: nft.set_of(name + SUFFIXES[version], frames.ADDRESS_TYPES[version], subset, has_counters=has_counters)
        for version, subset in by_version.items()
    }


def in_sets(sets: Mapping[int, nft.Map]) -> list[nft.Part]:
    """Return, for each nftables set of multicast groups, an expression that matches packets sent to those groups."""
    return [frames.address_in("daddr", version, groups.name) for version, groups in sets.items()]


class _Copy(Struct, frozen=True):
    """One copy of a multicast packet. Its receivers are all on one host, and the sender's egress rules treat them all
    alike.
    """

    allowed: Packets
    groups: nft.Map
    is_for_them: nft.Part
    addressing: nft.Part
    alone: nft.Map | None = None
    """An nftables set of (pod address, multicast group) pairs, for each group in which that pod is the only receiver of
    this packet copy. None if the copy goes to another host.
    """


class _Restricted(Struct, frozen=True, eq=False):
    """The egress restrictions shared by all pods that have the same egress policies."""

    name: str
    egress: Egress
    prefix: IPv6Network


class Sending:
    """Collects the nftables chains and sets that replicate the multicast packets that this host's pods send."""

    def __init__(self, cache: PartCache, *, vxlan: int, is_enforced: bool) -> None:
        """Start with no nftables chains or sets. `vxlan` is the interface index of the VXLAN device."""
        self._cache, self._dup, self._is_enforced = cache, nft.dup(vxlan), is_enforced
        self.chains: dict[str, nft.Chain] = {}
        self.sets: dict[str, nft.Map] = {}

    def add_common(self, hosts: Collection[HostMembers]) -> None:
        """Add the chains and sets that all pods share. `hosts` are the hosts to which packets are replicated."""
        copies = [copy for host in hosts for copy in self._cache(_to_everyone, host)]
        self._add("send", self._copying(copies))
        sent = self._cache(_all_groups, tuple(hosts))
        self.sets |= {groups.name: groups for groups in sent.values()}
        self._add(SENT, [*((is_known, nft.DROP) for is_known in in_sets(sent)), (nft.COUNTER, nft.DROP)])
        self._add(FOREIGN_SOURCE, [(nft.COUNTER, nft.DROP)])
        # A multicast packet may be denied several times, for different receivers. The first denial changes its packet
        # type to broadcast, and this chain skips such packets, so each packet is counted and logged only once.
        once = (nft.no(frames.IS_MULTICAST), nft.RETURN), (nft.COUNTER, frames.SET_BROADCAST)
        self._add(DENIED, [*once, log_denial("egress")])

    def add_pod(
        self, pod: Pod, restricted: _Restricted | None, own: HostMembers, others: Iterable[HostMembers]
    ) -> None:
        """Add the nftables chains that filter and replicate the multicast packets that `pod` sends.

        `restricted` holds the pod's egress policies, if it has any. `own` lists the group members on this host, and
        `others` those on other hosts.
        """
        names = [] if restricted and self._is_enforced else ["send"]
        if restricted is not None:
            if restricted.name not in self.chains:
                by_host = (self._cache(_to_allowed, restricted, host, own.peer) for host in (*others, own))
                self._add_restricted(restricted.name, by_host)
            names.append(restricted.name)
        chain = self._cache(_from_pod, pod, tuple(names))
        self.chains[chain.name] = chain

    def _add_restricted(self, name: str, by_host: Iterable[Iterable[_Copy]]) -> None:
        alike: dict[Packets, list[_Copy]] = {}
        for copy in (copy for copies in by_host for copy in copies):
            alike.setdefault(copy.allowed, []).append(copy)
        rules: list[nft.Rule] = []
        for allowed, copies in sorted(alike.items()):
            if allowed == EVERYTHING:
                rules += self._copying(copies) if self._is_enforced else ()
            else:
                rules.append((self._add_filter(hashed(name, hex(allowed)), allowed, copies),))
        self._add(name, rules)

    def _add_filter(self, name: str, allowed: Packets, copies: Collection[_Copy]) -> nft.Part:
        """Add nftables chains that replicate a multicast packet only if `allowed` includes its port or protocol.

        `copies` describes the receivers. Return the `jump` to the chains.
        """
        rules: list[nft.Rule] = []
        passing, noting = nft.goto(f"{name}/allowed"), []
        if allowed != NOTHING:
            for version, suffix in SUFFIXES.items():
                datagrams = self.sets[name + suffix] = frames.datagrams(name + suffix, version)
                rules.append((frames.is_later_fragment(version), frames.datagram_in(version, datagrams.name), passing))
                noting.append((frames.note_datagram(version, datagrams.name),))
            self._add(f"{name}/allowed", [*noting, *(self._copying(copies) if self._is_enforced else ())])
        rules += ((frames.is_later_fragment(version), nft.RETURN) for version in SUFFIXES)
        if udp := allowed & UDP:
            rules.append((nft.l4proto("udp"), self._add_ports(udp, 0, PORTS)))
            rules.append((frames.has_mark(_ALLOWED_PORT), frames.set_mark(0), passing))
        rules += [(nft.no(nft.l4proto("udp")), passing)] if allowed & OTHERS else []
        for copy in copies:
            # Do not count a denial if the only receiver that is denied is the sending pod itself. That pod still gets
            # the packet, because its own network stack loops the packet back.
            others = [] if copy.alone is None else [nft.no(frames.addresses_in(copy.alone))]
            self.sets |= {groups.name: groups for groups in (copy.groups, copy.alone) if groups is not None}
            rules.append((copy.is_for_them, *others, nft.goto(DENIED)))
        self._add(name, rules)
        return nft.jump(name)

    def _add_ports(self, bits: int, first: int, count: int) -> nft.Part:
        """Add the chains that mark packets whose destination port is in `bits`, and return the nftables `jump` to them.

        `bits` has one bit for each of the `count` ports that start at `first`. Identical chains are shared between
        egress filters, so two filters that differ in only a few ports need few additional rules.
        """
        chain, parts = self._cache(_ports, bits, first, count)
        if chain.name not in self.chains:
            self.chains[chain.name] = chain
            for part in parts:
                self._add_ports(*part)
        return nft.jump(chain.name)

    def _copying(self, copies: Collection[_Copy]) -> list[nft.Rule]:
        self.sets |= {copy.groups.name: copy.groups for copy in copies}
        return [(copy.is_for_them, copy.addressing, self._dup) for copy in copies]

    def _add(self, name: str, rules: Iterable[nft.Rule]) -> None:
        self.chains[name] = nft.Chain(name, tuple(rules))


class Restrictions:
    """Caches the objects that evaluate egress policies for multicast. Pods with the same policies share one object."""

    def __init__(self) -> None:
        self._policies = Policies()
        self._by_policies: dict[object, _Restricted] = {}

    def of(self, pod: Pod, compiled: CompiledPolicies, prefix: IPv6Network) -> _Restricted | None:
        """Return the egress policies that restrict a pod's multicast packets, or None if no egress policy applies to
        it.
        """
        if compiled.policies is not self._policies:
            self._policies, self._by_policies = compiled.policies, {}
        sender = compiled.own.get(pod.address.ipv4)
        policies = egress_policies(self._policies, sender)
        if not policies:
            return None
        # The verdicts for a pod whose labels are not known yet also depend on what is known about it.
        undecided = (sender.namespace, sender.is_described) if sender and self._policies.undecided(sender) else ()
        key = prefix, None if sender is None else (*map(id, policies), *undecided)
        if key not in self._by_policies:
            name = hashed("send", None if sender is None else (*policies, *undecided))
            self._by_policies[key] = _Restricted(name, Egress(self._policies, sender), prefix)
        return self._by_policies[key]


def _from_pod(pod: Pod, names: tuple[str, ...]) -> nft.Chain:
    """Return the ingress chain of a pod's interface. Its name includes the interface index, because an interface that
    is recreated under the same name needs a new chain.
    """
    rules = (
        (nft.no(frames.IS_MULTICAST), nft.ACCEPT),
        *((is_not_carried, nft.ACCEPT) for is_not_carried in NOT_CARRIED),
        *([(frames.is_version(6), nft.goto(FOREIGN_SOURCE))] if pod.address.ipv6 is None else []),
        *((nft.no(frames.address("saddr", ip_network(own))), nft.goto(FOREIGN_SOURCE)) for own in pod.address.all()),
        *((nft.jump(name),) for name in names),
        (nft.goto(SENT),),
    )
    return nft.base_chain(claims.MULTICAST_FROM, rules, name=f"from-{pod.link}-{pod.index}", device=pod.link)


def _all_groups(hosts: tuple[HostMembers, ...]) -> dict[int, nft.Map]:
    groups = set[Group]().union(*(member.groups for host in hosts for member in host.members))
    return group_sets(SENT, groups, has_counters=True)


def _to_everyone(host: HostMembers) -> list[_Copy]:
    copies = (_copy(host, version, EVERYTHING, host.members, EVERYONE) for version in SUFFIXES)
    return [copy for copy in copies if copy.groups.elements]


def _to_allowed(restricted: _Restricted, host: HostMembers, here: PeerName) -> list[_Copy]:
    by_address = {
        member.address if version == 4 else embedded_address(restricted.prefix, member.address): member
        for member in host.members
        for version in set(map(version_of, member.groups))
    }
    endpoints = (
        Endpoint(address, host.entries.get(member.address), is_mesh=True) for address, member in by_address.items()
    )
    alike: dict[tuple[int, Packets, int], dict[IPAddress, Member]] = {}
    for (address, member), allowed in zip(by_address.items(), restricted.egress.allowed(endpoints), strict=True):
        alike.setdefault((address.version, allowed, member.slot // _PAGE_SLOTS), {})[address] = member
    copies = []
    for (version, allowed, _), members in alike.items():
        copy = _copy(host, version, allowed, members.values(), audience([member.slot for member in members.values()]))
        alone = _alone(f"alone-{copy.groups.name}", version, members) if host.peer == here else None
        copies.append(replace(copy, alone=alone))
    return copies


def _alone(name: str, version: int, members: Mapping[IPAddress, Member]) -> nft.Map:
    joined = Counter(group for member in members.values() for group in member.groups if version_of(group) == version)
    pairs = ((address, group) for address, member in members.items() for group in member.groups if joined[group] == 1)
    return nft.Map(name, (frames.ADDRESS_TYPES[version],) * 2, None, dict.fromkeys(pairs))


def _copy(host: HostMembers, version: int, allowed: Packets, members: Iterable[Member], to: bytes) -> _Copy:
    name = f"to-{host.address}" if to == EVERYONE else f"to-{host.address}-slots-{to[1:].hex()}"
    groups = group_sets(name, set[Group]().union(*(member.groups for member in members)))[version]
    addressing = frames.set_ether(daddr=device.mac_of(host.address), saddr=to)
    return _Copy(allowed, groups, frames.address_in("daddr", version, groups.name), addressing)


def _ports(bits: int, first: int, count: int) -> tuple[nft.Chain, list[tuple[int, int, int]]]:
    """Build an nftables chain that marks a packet if its destination port is set in the bit mask `bits`.

    The mask covers `count` ports, starting at `first`. If the chain would need too many rules, it jumps to one subchain
    per subrange instead. Return the chain, and the (bits, first, count) of each subchain that remains to be built.
    """
    parts: list[tuple[int, int, int]] = []
    rules: list[nft.Rule]
    # Count the places where the bit mask changes between 0 and 1. Each range of allowed ports has two: its start and
    # its end.
    if (bits ^ bits << 1).bit_count() <= 2 * _PORT_RULES_MAX:
        ranges = (range(first + ones.start(), first + ones.end()) for ones in re.finditer("1+", f"{bits:b}"[::-1]))
        rules = [(frames.dport(ports), frames.set_mark(_ALLOWED_PORT)) for ports in ranges]
    else:
        size = count // _PORT_RULES_MAX
        parts = [(mask, first + at, size) for at in range(0, count, size) if (mask := bits >> at & (1 << size) - 1)]
        rules = [(frames.dport(range(part[1], part[1] + size)), nft.goto(_ports_name(*part))) for part in parts]
    return nft.Chain(_ports_name(bits, first, count), tuple(rules)), parts


def _ports_name(bits: int, first: int, count: int) -> str:
    return hashed(f"ports-{first}-{first + count - 1}", hex(bits))
