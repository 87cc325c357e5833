"""What egress policies let a pod send to a member of a multicast group, for all ports at once. Pure.

The host of a sender knows all members, so it judges them before any packet is sent. It decides as
`weavemesh.policy.evaluation` does for one port. A policy may have thousands of ports, so they are the bits of a number.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from ipaddress import IPv4Address, ip_network
from itertools import groupby
from typing import Final, get_args

from msgspec import Struct

from weavemesh.base.types import IPNetwork
from weavemesh.directory.model import NamedPort
from weavemesh.policy import model
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.evaluation import is_peer

Packets = int
"""Kinds of packets: a bit for each port of UDP, and the bit OTHERS."""
PORTS: Final = 65536
OTHERS: Final = 1 << PORTS
"""Protocols without ports."""
UDP: Final = OTHERS - 1
EVERYTHING, NOTHING = UDP | OTHERS, 0
_KINDS_MAX: Final = 256
"""Of members. For so many, a policy keeps its decisions, which need up to 26 kB."""


def egress_policies(compiled: CompiledPolicies, sender: IPv4Address) -> tuple[model.Policy, ...] | None:
    """The policies that restrict what a pod of this host sends, in order. None if it is closed for lack of labels."""
    entry, policies = compiled.own.get(sender), compiled.policies
    if entry is None:
        return None if any(policy.egress is not None for policy in policies.policies) else ()
    own = (policy for policy in policies.selecting(entry) if policy.egress is not None)
    return tuple(
        sorted(own, key=lambda policy: (get_args(model.Tier).index(policy.tier), policy.priority, policy.name))
    )


class Egress:
    """Judges by one version of the policies."""

    def __init__(self, policies: model.Policies) -> None:
        self.policies = policies
        self._prepared: dict[int, _Policy] = {}

    def allowed(self, policies: Sequence[model.Policy] | None, member: Endpoint) -> Packets:
        """What a pod with these `egress_policies` may send to a member."""
        if policies is None:
            return NOTHING
        allowed, undecided = NOTHING, EVERYTHING
        for tier, of_tier in groupby(policies, key=lambda policy: policy.tier):
            passed = NOTHING
            for policy in of_tier:
                if id(policy) not in self._prepared:
                    self._prepared[id(policy)] = _Policy(policy, self.policies)
                decided = self._prepared[id(policy)].decided(member)
                allowed |= undecided & decided["accept"]
                passed |= undecided & decided["pass"]
                undecided &= ~(decided["accept"] | decided["deny"] | decided["pass"])
            if tier == "namespace":
                return allowed
            undecided |= passed
        return allowed | undecided


class _Kind(Struct, frozen=True):
    """All that the rules of a policy can tell about a member."""

    peers: frozenset[int]
    """The numbers of those that mean it."""
    ports: frozenset[NamedPort]
    is_unknown: bool


class _Rule:
    def __init__(self, rule: model.Rule, numbers: Mapping[model.Peer, int]) -> None:
        self.action, self._ports = rule.action, rule.ports
        self._peers = None if rule.peers is None else {numbers[peer] for peer in rule.peers}
        self._has_selector = any(isinstance(peer, model.Pods) for peer in rule.peers or ())
        self.names = {
            port.name
            for port in rule.ports or ()
            if isinstance(port, model.PortName) and port.protocol in (None, "udp")
        }

    @cached_property
    def _numbered(self) -> Packets:
        packets = EVERYTHING if self._ports is None else NOTHING
        for port in self._ports or ():
            if isinstance(port, model.PortRange) and port.protocol == "udp":
                packets |= (2 << port.last - port.first) - 1 << port.first
        return packets

    def _has_peer(self, member: _Kind) -> bool:
        return self._peers is None or not self._peers.isdisjoint(member.peers)

    def matching(self, member: _Kind) -> Packets:
        if not self._has_peer(member):
            return NOTHING
        return self._numbered | sum(1 << number for number in {p.number for p in member.ports if p.name in self.names})

    def possibly_matching(self, member: _Kind) -> Packets:
        """For a member whose labels and named ports are not known yet."""
        if self.names and (self._has_selector or self._has_peer(member)):
            return UDP
        return self._numbered if self._has_selector else NOTHING


class _Policy:
    def __init__(self, policy: model.Policy, policies: model.Policies) -> None:
        self._tier, self._policies = policy.tier, policies
        rules = list(_merged(policy.egress or ()) if policy.tier == "namespace" else policy.egress or ())
        numbers = {peer: n for n, peer in enumerate(dict.fromkeys(peer for rule in rules for peer in rule.peers or ()))}
        self._rules = [_Rule(rule, numbers) for rule in rules]
        self._names = set[str]().union(*(rule.names for rule in self._rules))
        self._selectors = [(number, peer) for peer, number in numbers.items() if not isinstance(peer, model.Network)]
        self._networks: dict[IPNetwork, list[tuple[int, set[IPNetwork]]]] = {}
        """By block: the number of each peer that has it, and its exceptions."""
        self._lengths: dict[int, set[int]] = {4: set(), 6: set()}
        """Of all these prefixes, by the version of IP."""
        for peer, number in numbers.items():
            if isinstance(peer, model.Network):
                block, *excepted = map(ip_network, (peer.block, *peer.excepted))
                self._networks.setdefault(block, []).append((number, set(excepted)))
                for network in (block, *excepted):
                    self._lengths[network.version].add(network.prefixlen)
        self._for_kind = lru_cache(_KINDS_MAX)(self._decide)

    def decided(self, member: Endpoint) -> Mapping[model.Action, Packets]:
        """The packets for which the first rule that matches has each action."""
        address, entry = member.address, member.entry
        blocks = {ip_network((address.packed, length), strict=False) for length in self._lengths[address.version]}
        peers = [number for number, peer in self._selectors if is_peer(peer, member, self._policies)]
        for block in blocks:
            peers += (number for number, excepted in self._networks.get(block, ()) if excepted.isdisjoint(blocks))
        ports = (port for port in (entry.ports if entry else ()) if port.protocol == "UDP" and port.name in self._names)
        namespaces = self._policies.namespaces
        is_unknown = entry is None or member.is_unknown or not model.has_known_namespace(entry, namespaces)
        return self._for_kind(_Kind(frozenset(peers), frozenset(ports), is_unknown))

    def _decide(self, member: _Kind) -> Mapping[model.Action, Packets]:
        decided, undecided = dict.fromkeys(get_args(model.Action), NOTHING), EVERYTHING
        for rule in self._rules:
            accepts = rule.action == "accept" or (rule.action == "pass" and self._tier == "baseline")
            unsure = rule.possibly_matching(member) if member.is_unknown and not accepts else NOTHING
            for action, packets in (("deny", unsure), (rule.action, rule.matching(member))):
                if packets:
                    decided[action] |= undecided & packets
                    undecided &= ~packets
        return decided


def _merged(rules: Iterable[model.Rule]) -> Iterator[model.Rule]:
    """One rule for those with the same peers. Only for rules whose order does not matter."""
    by_peers: dict[tuple[model.Peer, ...] | None, list[model.Rule]] = {}
    for rule in rules:
        by_peers.setdefault(rule.peers, []).append(rule)
    for peers, alike in by_peers.items():
        has_all = any(rule.ports is None for rule in alike)
        yield model.Rule(peers=peers, ports=None if has_all else tuple(p for rule in alike for p in rule.ports or ()))
