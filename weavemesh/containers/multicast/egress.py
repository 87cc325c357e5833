"""Computes which packets a pod's egress policies allow it to send to each multicast member. This module does no I/O.

The sender's host knows all members, so it evaluates the policies before any packet is sent. It partitions the ports
into sets that no rule distinguishes, and evaluates one port from each set with `weavemesh.policy.evaluation`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.mesh.directory.model import Entry
from weavemesh.policy import model
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate, has_known_labels, is_peer

Packets = int
"""A set of packets, represented as a bit mask. There is one bit for each UDP destination port, and one more for all
protocols without ports.
"""
PORTS: Final = 65536
OTHERS: Final = 1 << PORTS
"""In a bit mask of UDP ports, the extra bit that stands for all protocols without ports."""
UDP: Final = OTHERS - 1
EVERYTHING, NOTHING = UDP | OTHERS, 0


def egress_policies(policies: model.Policies, sender: Entry | None) -> tuple[model.Policy, ...]:
    """Return the policies that restrict the egress of `sender`, or could once its labels are known.

    If `sender` is None, nothing is known about it, so all egress policies are returned.
    """
    selecting = policies.policies if sender is None else policies.selecting(sender)
    if sender is not None and (undecided := policies.undecided(sender)):
        selecting = list(dict.fromkeys((*selecting, *undecided)))
    return tuple(policy for policy in selecting if policy.egress is not None)


class _Traits(Struct, frozen=True, kw_only=True):
    """Everything about a multicast receiver that matters to the sending pod's egress rules.

    The rules treat receivers with equal traits alike.
    """

    peers: frozenset[model.Peer]
    """The destination selectors in the sending pod's egress rules that match the receiving pod."""
    named_ports: frozenset[tuple[str, Packets]]
    """Pairs of a port name that an egress rule uses and a bit mask of the receiving pod's UDP ports with that name."""
    has_known_labels: bool

    def may_concern(self, rule: model.Rule) -> bool:
        return rule.peers is None or not self.has_known_labels or not self.peers.isdisjoint(rule.peers)


class Egress:
    """Evaluates the egress policies of one sender. The results apply to all pods with the same `egress_policies`."""

    def __init__(self, policies: model.Policies, sender: Entry | None) -> None:
        self._policies = replace(policies, policies=egress_policies(policies, sender))
        # Give the sender a dummy address, because its verdicts are reused for all pods with the same egress policies.
        # With the real address, the rule that a pod may always send to itself would apply to those pods too.
        self._sender = Endpoint(IPv4Address(0), sender, is_mesh=True)
        rules = [rule for policy in self._policies.policies for rule in policy.egress or ()]
        self._peers = {peer for rule in rules for peer in rule.peers or ()}
        self._port_names = {
            port.name for rule in rules for port in rule.ports or () if isinstance(port, model.PortName)
        }

    def allowed(self, members: Iterable[Endpoint]) -> Iterator[Packets]:
        """Yield, for each multicast receiver in `members`, a bit mask of the ports that the egress policies allow.

        The policies are evaluated only once for receivers that match the same selectors and have the same named ports.
        """
        evaluated: dict[_Traits, Packets] = {}
        for member in members:
            traits = self._traits(member)
            if traits not in evaluated:
                evaluated[traits] = self._evaluate(member, traits)
            yield evaluated[traits]

    def _traits(self, member: Endpoint) -> _Traits:
        entry, by_name = member.entry, defaultdict[str, Packets](int)
        for port in entry.ports if entry else ():
            if port.protocol == "UDP" and port.name in self._port_names:
                by_name[port.name] |= 1 << port.number
        return _Traits(
            peers=frozenset(peer for peer in self._peers if is_peer(peer, member, self._policies)),
            named_ports=frozenset(by_name.items()),
            has_known_labels=has_known_labels(member, self._policies),
        )

    def _evaluate(self, member: Endpoint, traits: _Traits) -> Packets:
        # Leave out the egress rules that cannot match this receiving pod. They would only slow down the evaluation.
        relevant = tuple(
            replace(policy, egress=tuple(filter(traits.may_concern, policy.egress or ())))
            for policy in self._policies.policies
        )
        policies = replace(self._policies, policies=relevant)
        numbered = (_numbered_ports(rule) for policy in relevant for rule in policy.egress or ())
        allowed = NOTHING
        for packets in (*_split(UDP, {*numbered, *(ports for _, ports in traits.named_ports)}), OTHERS):
            protocol, port = ("icmp", None) if packets == OTHERS else ("udp", packets.bit_length() - 1)
            if evaluate(policies, self._sender, member, protocol, port, "egress").allowed:
                allowed |= packets
        return allowed


def _numbered_ports(rule: model.Rule) -> Packets:
    packets = NOTHING
    for port in rule.ports or ():
        if isinstance(port, model.PortRange) and port.protocol == "udp":
            packets |= (1 << port.last + 1) - (1 << port.first)
    return packets


def _split(packets: Packets, dividers: Iterable[Packets]) -> list[Packets]:
    """Partition the set of ports `packets` so that each part lies entirely inside or outside each set in `dividers`.

    All sets are bit masks with one bit per port.
    """
    parts = [packets]
    for inside in dividers:
        outside = EVERYTHING ^ inside
        parts = [half for part in parts for half in (part & inside, part & outside) if half]
    return parts
