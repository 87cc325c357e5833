"""Defines the agent's model of network policies, independent of the input format. This module does no I/O.

A connection is allowed if both the egress rules of the client and the ingress rules of the server allow it. Each
direction is decided by the first tier that reaches a verdict:

1. `admin`: the rules of all policies are evaluated in priority order, and the first match decides. The action `pass`
   leaves the decision to the next tier.
2. `namespace`: if at least one policy for this direction selects the pod, the connection needs a rule that accepts it.
   The order does not matter.
3. `baseline`: evaluated like `admin`.

If no tier decides, the connection is allowed. A host has only ingress rules, which are all in the `namespace` tier.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property, lru_cache
from ipaddress import ip_network
from typing import Final, Literal, assert_never

from msgspec import Struct, json
from msgspec.structs import replace

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.mesh.directory.model import Entry, Labels
from weavemesh.policy.domains.patterns import patterns_of
from weavemesh.policy.selector import EVERYTHING, Selector
from weavemesh.policy.selector_index import SelectorIndex

Direction = Literal["ingress", "egress"]
DIRECTIONS: Final[tuple[Direction, ...]] = ("egress", "ingress")
Action = Literal["accept", "deny", "pass"]
Protocol = Literal["tcp", "udp", "sctp"]
Tier = Literal["admin", "namespace", "baseline"]
NAMESPACE_NAME: Final = "kubernetes.io/metadata.name"
"""Label in which Kubernetes stores the name of each namespace."""
CLUSTER_NODES: Final = "cluster.nodes"
"""The value of NAMESPACE_NAME that selects the cluster's nodes.

No namespace has a dot in its name, and the API server owns this label. So nobody can claim the value.
"""
ALL_HOSTS: Final = "*"
PROTOCOLS: Final[tuple[Protocol, ...]] = ("tcp", "udp", "sctp")


class Pods(Struct, frozen=True, cache_hash=True, gc=False):
    """Pods and containers, selected by their labels and those of their namespaces."""

    pods: Selector = EVERYTHING
    namespace: str | None = None
    """The only namespace to select; "" for containers outside Kubernetes. If None, `namespaces` applies instead."""
    namespaces: Selector = EVERYTHING
    """Selector for namespace labels. It matches only Kubernetes pods, because other containers have no namespace."""

    def __str__(self) -> str:
        """Return a human-readable description of which pods are selected."""
        pods = str(self.pods) or "all"
        return f"{pods} in namespaces with {self.namespaces}" if self.namespaces != EVERYTHING else pods

    def matches(self, entry: Entry, namespaces: Mapping[str, Labels]) -> bool:
        """Return whether the directory entry is selected. `namespaces` maps namespace names to their labels."""
        if self.namespace is not None:
            is_there = entry.namespace == self.namespace
        else:
            is_there = entry.namespace != "" and self.namespaces.matches(namespace_labels(entry, namespaces))
        return is_there and entry.kind in ("pod", "container") and self.pods.matches(entry.labels)


def namespace_labels(entry: Entry, namespaces: Mapping[str, Labels]) -> Labels:
    """Return the labels of a pod's namespace. An unknown namespace has only the label with its name."""
    return namespaces.get(entry.namespace, {NAMESPACE_NAME: entry.namespace})


def has_known_namespace(entry: Entry, namespaces: Mapping[str, Labels]) -> bool:
    """Return False if this node has yet to learn the labels of the pod's namespace, and True otherwise."""
    return entry.kind != "pod" or not namespaces or entry.namespace in namespaces


class Network(Struct, frozen=True, dict=True):
    """A CIDR block in a policy rule, with optional exceptions. It matches both pod addresses and external ones."""

    block: str
    """The network in CIDR notation, without host bits."""
    excepted: tuple[str, ...] = ()

    def contains(self, address: IPAddress) -> bool:
        """Return whether the address is in the block and in none of the exceptions."""
        block, excepted = self._parsed
        return address in block and not any(address in network for network in excepted)

    @cached_property
    def _parsed(self) -> tuple[IPNetwork, list[IPNetwork]]:
        return ip_network(self.block), [ip_network(block) for block in self.excepted]


class Domains(Struct, frozen=True, gc=False):
    """A destination in a policy rule that is given by DNS names. Valid only in egress rules with the action `accept`.

    It matches the IP addresses that local pods have resolved for these names.
    """

    names: tuple[str, ...]
    """Lower-case names without a trailing dot. In `*.example.com`, the wildcard matches one or more labels."""

    def matches(self, name: str) -> bool:
        """Return whether the DNS name matches any of the names or wildcard patterns."""
        return any(pattern in self.names for pattern in patterns_of(name))


class Node(Struct, frozen=True, gc=False):
    """A Kubernetes node."""

    name: str
    labels: Labels = {}
    addresses: tuple[str, ...] = ()
    """All IP addresses of the node, including its mesh addresses, in the canonical form of `ipaddress`."""
    mesh_addresses: tuple[str, ...] = ()
    """The node's own addresses in the mesh. Unlike the others, they are verified."""


class Nodes(Struct, frozen=True, gc=False):
    """The addresses of the Kubernetes nodes that match a label selector."""

    selector: Selector = EVERYTHING
    only_mesh: bool = False
    """True to match only mesh addresses, as ingress rules do. A node can write any address into its Node object."""


class Resolvers(Struct, frozen=True, gc=False):
    """The mesh's DNS server and the host's resolvers. Valid only in egress rules that accept."""


class Hosts(Struct, frozen=True, gc=False):
    """The own mesh addresses of one host or of all hosts, without their containers. Valid only in the mesh file."""

    name: str = ALL_HOSTS
    """The name as the operator wrote it, in lower case. It never decides a match, because any member can take it."""
    peer: str | None = None
    """The ID that was signed with the name. A name without an ID matches nothing."""

    def __str__(self) -> str:
        return f"host:{self.name}"

    def matches(self, entry: Entry, *, owner: str | None) -> bool:
        """Return whether the directory entry is selected. `owner` is the ID of the host that owns its address."""
        return entry.kind == "host" and owner is not None and self.includes(owner)

    def includes(self, host: str) -> bool:
        """Return whether the host with this ID is selected."""
        return self.name == ALL_HOSTS or self.peer == host


Peer = Pods | Hosts | Network | Domains | Nodes | Resolvers
"""The remote endpoints that a rule matches.

End each dispatch on this type with `assert_never`: a deny rule that ignored a new kind of peer would fail open.
"""


def _needs_labels(peer: Peer) -> bool:
    match peer:
        case Pods() | Hosts():
            return True
        case Network() | Domains() | Nodes() | Resolvers():
            return False
        case _:
            assert_never(peer)


class PortRange(Struct, frozen=True, gc=False):
    """An inclusive range of server ports for one protocol."""

    protocol: Protocol
    first: int = 0
    last: int = 65535


class PortName(Struct, frozen=True, gc=False):
    """A named port, whose number each server defines for itself. Servers outside the mesh have no named ports."""

    name: str
    protocol: Protocol | None = None
    """Protocol of the port, or None to match any protocol."""


class Rule(Struct, frozen=True, gc=False):
    """One rule of a network policy. It accepts, denies or passes on the connections that match both `peers` and
    `ports`.
    """

    action: Action = "accept"
    peers: tuple[Peer, ...] | None = None
    """Remote endpoints to match. None matches any address, and an empty tuple matches nothing."""
    ports: tuple[PortRange | PortName, ...] | None = None
    """Ports to match. None matches all traffic, even of protocols without ports; an empty tuple matches nothing."""
    name: str = ""
    """Name of the rule in messages. Empty if the rule has no name."""

    @property
    def needs_labels(self) -> bool:
        """Whether the rule selects the remote endpoint by its directory entry, which may not have arrived yet."""
        return any(map(_needs_labels, self.peers or ()))

    @property
    def named_protocols(self) -> tuple[Protocol, ...]:
        """The protocols that the rule's named ports can match."""
        named = {port.protocol for port in self.ports or () if isinstance(port, PortName)}
        return tuple(protocol for protocol in PROTOCOLS if named & {None, protocol})


class Policy(Struct, frozen=True, cache_hash=True, gc=False):
    """A network policy: the ingress and egress rules for the pods that `subject` selects."""

    name: str
    """Display name: "namespace/name", or just "name" for cluster-wide policies and outside Kubernetes."""
    subject: Pods
    ingress: tuple[Rule, ...] | None = None
    """Rules for connections to the selected pods. None if the policy does not apply to ingress."""
    egress: tuple[Rule, ...] | None = None
    """Rules for connections from the selected pods. None if the policy does not apply to egress."""
    tier: Tier = "namespace"
    priority: int = 0
    """Evaluation order within the tier. Lower numbers come first, and ties are broken by name."""
    unsupported: tuple[str, ...] = ()
    """One sentence for each part of the policy that this release does not support, including the consequence."""

    @property
    def domains(self) -> tuple[str, ...]:
        """The domain names and wildcard patterns in the policy's egress rules."""
        peers = (peer for rule in self.egress or () for peer in rule.peers or () if isinstance(peer, Domains))
        return tuple(dict.fromkeys(name for peer in peers for name in peer.names))

    @property
    def pod_peers(self) -> tuple[Pods, ...]:
        """The selectors in all rules."""
        rules = (*(self.ingress or ()), *(self.egress or ()))
        return tuple(peer for rule in rules for peer in rule.peers or () if isinstance(peer, Pods))

    @property
    def host_peers(self) -> tuple[Hosts, ...]:
        """The hosts in all rules."""
        rules = (*(self.ingress or ()), *(self.egress or ()))
        return tuple(dict.fromkeys(peer for rule in rules for peer in rule.peers or () if isinstance(peer, Hosts)))

    @property
    def named_hosts(self) -> tuple[Hosts, ...]:
        """The hosts that the policy names anywhere."""
        return self.host_peers

    @property
    def written_subject(self) -> str:
        """What the policy selects, for messages."""
        return str(self.subject)

    def rules(self, direction: Direction) -> tuple[Rule, ...] | None:
        """Return the rules for a direction, or None if the policy does not apply to that direction."""
        return self.ingress if direction == "ingress" else self.egress


class ShortFormPolicy(Policy, frozen=True):
    """A policy that was written in the short form, so its networks have twins, and advice must use that syntax."""


class HostPolicy(ShortFormPolicy, frozen=True, kw_only=True):
    """A policy with ingress rules for the ports of plain hosts. Its `subject` is NO_PODS. Only the mesh file has it."""

    hosts: Hosts

    @property
    def named_hosts(self) -> tuple[Hosts, ...]:
        return tuple(dict.fromkeys((self.hosts, *self.host_peers)))

    @property
    def written_subject(self) -> str:
        return str(self.hosts)


NO_PODS: Final = Pods(namespace="no pods")
"""Matches nothing, because no namespace has a space in its name."""


def _fingerprint(policies: Iterable[Policy]) -> str:
    encoded = {json.encode(policy, order="deterministic") for policy in policies}
    return hashlib.sha256(b"".join(sorted(encoded))).hexdigest()[:12]


class Policies(Struct, frozen=True, dict=True):
    """All policies that apply on this host, with the cluster state that is needed to evaluate them."""

    policies: tuple[Policy, ...] = ()
    namespaces: Mapping[str, Labels] = {}
    """Labels of each Kubernetes namespace, by its name."""
    nodes: tuple[Node, ...] = ()
    signed: frozenset[str] = frozenset()
    """The names of the policies that come from the mesh file. Only advice depends on them."""

    @cached_property
    def fingerprint(self) -> str:
        """A hash of the parsed `for_pods`, so it also differs if two releases read one file differently."""
        return _fingerprint(self.for_pods)

    @cached_property
    def hosts_fingerprint(self) -> str:
        """The same hash for `for_hosts`, or "" if there are none."""
        return _fingerprint(self.for_hosts) if self.for_hosts else ""

    @cached_property
    def for_pods(self) -> tuple[Policy, ...]:
        """The policies that select pods, containers and devices."""
        return tuple(policy for policy in self.policies if not isinstance(policy, HostPolicy))

    @cached_property
    def for_hosts(self) -> tuple[HostPolicy, ...]:
        return tuple(policy for policy in self.policies if isinstance(policy, HostPolicy))

    @cached_property
    def with_domains(self) -> tuple[Policy, ...]:
        """The policies whose rules allow domain names."""
        return tuple(policy for policy in self.policies if policy.domains)

    @cached_property
    def named_hosts(self) -> tuple[Hosts, ...]:
        """The hosts that the policies name anywhere."""
        return tuple(dict.fromkeys(host for policy in self.policies for host in policy.named_hosts))

    @cached_property
    def pod_peers(self) -> frozenset[Pods]:
        """The selectors in the rules of all policies."""
        return frozenset(peer for policy in self.policies for peer in policy.pod_peers)

    def protecting(self, host: str) -> list[HostPolicy]:
        """Return the policies that select the plain host with this ID. The caller must rule out Kubernetes nodes."""
        return [policy for policy in self.for_hosts if policy.hosts.includes(host)]

    def has_rules_of(self, other: "Policies") -> bool:
        """Return whether `other` compiles to the same firewall rules as these policies.

        The Kubernetes nodes are ignored, because they affect only the contents of nftables sets.
        """
        return (self.policies, self.namespaces) == (other.policies, other.namespaces)

    def addresses_of(self, nodes: Nodes) -> frozenset[str]:
        """Return the addresses of all Kubernetes nodes that `nodes` selects."""
        if nodes not in self._node_addresses:
            selected = (node for node in self.nodes if nodes.selector.matches(node.labels))
            self._node_addresses[nodes] = frozenset(
                address for node in selected for address in (node.mesh_addresses if nodes.only_mesh else node.addresses)
            )
        return self._node_addresses[nodes]

    @cached_property
    def _node_addresses(self) -> dict[Nodes, frozenset[str]]:
        return {}

    def selecting(self, pod: Entry) -> list[Policy]:
        """Return the policies that select this pod or container, beginning with the cluster-wide ones."""
        return self._with_subjects(self.subjects_of(pod))

    def subjects_of(self, pod: Entry) -> set[Pods]:
        """Return the subjects that match a pod. They match a Podman pod if they match any of its containers."""
        of_namespace = namespace_labels(pod, self.namespaces)
        return {
            subject
            for member in _members(pod)
            for subject, _ in self._index.candidates(
                member.labels, namespace=pod.namespace, namespace_labels=of_namespace
            )
            if subject.matches(member, self.namespaces)
        }

    def selects(self, policy: Policy, pod: Entry) -> bool:
        """Return whether a policy selects a pod. It need not be one of these policies."""
        return any(policy.subject.matches(member, self.namespaces) for member in _members(pod))

    def undecided(self, pod: Entry) -> list[Policy]:
        """Return the policies that might select the pod once its labels and those of its namespace are known.

        The result is empty if all these labels are known already.
        """
        is_namespace_known = has_known_namespace(pod, self.namespaces)
        if pod.is_described and is_namespace_known:
            return []

        def is_undecided(subject: Pods) -> bool:
            known = Pods(
                subject.pods if pod.is_described else EVERYTHING,
                subject.namespace,
                subject.namespaces if is_namespace_known else EVERYTHING,
            )
            return (known != subject or not pod.is_described) and known.matches(pod, self.namespaces)

        in_scope = (subject for subject in self._positions if subject.namespace in (None, pod.namespace))
        return self._with_subjects(filter(is_undecided, in_scope))

    def _with_subjects(self, subjects: Iterable[Pods]) -> list[Policy]:
        places = (
            (subject.namespace is not None, position) for subject in subjects for position in self._positions[subject]
        )
        return [self.for_pods[position] for _, position in sorted(places)]

    @cached_property
    def _positions(self) -> dict[Pods, list[int]]:
        """Maps each subject to the positions of its policies in `for_pods`."""
        positions: dict[Pods, list[int]] = {}
        for position, policy in enumerate(self.for_pods):
            positions.setdefault(policy.subject, []).append(position)
        return positions

    @cached_property
    def _index(self) -> SelectorIndex[Pods, None]:
        return _index_of(tuple(self._positions))


@lru_cache(maxsize=2)
def _index_of(subjects: tuple[Pods, ...]) -> SelectorIndex[Pods, None]:
    """Most changes, such as those of rules, namespaces and nodes, leave the subjects as they are."""
    return SelectorIndex(dict.fromkeys(subjects))


def _members(pod: Entry) -> Iterator[Entry]:
    """Yield the pod once with each set of labels that it has."""
    if pod.description is None or not pod.description.label_sets:
        yield pod
    else:
        yield from (replace(pod, labels=labels) for labels in pod.description.label_sets)
