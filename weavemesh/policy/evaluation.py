"""Evaluates whether a connection is allowed in one direction, and by which policies. This module does no I/O.

The kernel enforces the same policies through the table of `enforce.rules`. This module serves `weavemesh why`, names
the policies behind a denied packet, and decides which members of a multicast group a pod may send to.
"""

from collections.abc import Iterable, Sequence
from typing import Final, assert_never

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.policy import agent_traffic, model, unknown_labels
from weavemesh.policy.advice import for_namesake, host_policy_to_add, rule_to_add
from weavemesh.policy.endpoint import Endpoint
from weavemesh.policy.requests import Decision

_NAMES_MAX: Final = 3
"""Maximum number of policies to name when explaining why a connection is denied."""
_NO_CLUSTER: Final = model.Policies()


def evaluate(
    policies: model.Policies,
    client: Endpoint,
    server: Endpoint,
    protocol: str,
    port: int | None,
    direction: model.Direction,
) -> Decision:
    """Evaluate a new connection against the server's ingress policies or the client's egress policies.

    `port` is the server's port, or None if the protocol has no ports.

    A host can always connect to its own pods, but this function does not check for that case, so the caller must. A
    pod's connection to its own address is subject to policies only if the connection goes through a Service.

    The policies for hosts apply if the server has a host's entry, whichever of that host's addresses it has. The caller
    must rule out what they never govern: clients outside the mesh, and published ports.
    """
    subject, peer = (server, client) if direction == "ingress" else (client, server)
    connection = _Connection(policies, selecting(policies, subject), direction, subject, peer, server, protocol, port)
    if direction == "ingress" and server.is_host:
        return _evaluate_host(connection)
    if direction == "egress" and client.is_device and (str(server.address), port) == (DNS_SERVER, DNS_PORT):
        # A laptop or phone in the mesh sends all its DNS queries to the mesh's DNS server. Denying those queries would
        # cut it off from the internet.
        return Decision(True, (), "a device can always query the DNS server of its host")
    return _evaluate_unknown(connection) or _evaluate_tiers(connection)


def selecting(policies: model.Policies, end: Endpoint) -> Sequence[model.Policy]:
    """Return the policies that select a pod, a container, a device or a host."""
    if end.is_host:
        return () if end.is_node or end.owner is None else policies.protecting(end.owner)
    return () if end.entry is None else policies.selecting(end.entry)


def rules_for(client: Endpoint, policies: Iterable[model.HostPolicy]) -> tuple[model.Rule, ...]:
    """Return the rules that admit this client, without their peers, so that only the ports remain to be compared."""
    rules = (rule for policy in policies for rule in policy.ingress or ())
    return tuple(
        model.Rule(ports=rule.ports)
        for rule in rules
        if rule.peers is None or any(is_peer(peer, client, _NO_CLUSTER) for peer in rule.peers)
    )


def rules_for_all(policies: Iterable[model.Policy]) -> tuple[model.Rule, ...]:
    """Return the ingress rules that admit any client."""
    return tuple(rule for policy in policies for rule in policy.ingress or () if rule.peers is None)


def is_peer(peer: model.Peer, end: Endpoint, policies: model.Policies) -> bool:
    """Return whether a rule's peer matches the endpoint."""
    match peer:
        case model.Network():
            return peer.contains(end.address)
        case model.Domains():
            return any(map(peer.matches, end.names))
        case model.Nodes():
            return str(end.address) in policies.addresses_of(peer)
        case model.Resolvers():
            return end.is_resolver
        case model.Pods():
            return end.entry is not None and not end.is_unknown and peer.matches(end.entry, policies.namespaces)
        case model.Hosts():
            return end.entry is not None and not end.is_unknown and peer.matches(end.entry, owner=end.owner)
        case _:
            assert_never(peer)


def has_known_labels(end: Endpoint, policies: model.Policies) -> bool:
    """Return False if the endpoint may be a pod whose labels or namespace labels have not arrived yet."""
    return not end.is_unknown and (end.entry is None or model.has_known_namespace(end.entry, policies.namespaces))


class _Connection(Struct, frozen=True):
    policies: model.Policies
    selecting: Sequence[model.Policy]
    """The policies that select the subject."""
    direction: model.Direction
    subject: Endpoint
    """The endpoint whose policies are evaluated."""
    peer: Endpoint
    server: Endpoint
    protocol: str
    port: int | None

    @property
    def display_name(self) -> str:
        """A phrase for messages that describes the traffic being evaluated, such as "connections to db"."""
        return f"connections {'to' if self.direction == 'ingress' else 'from'} {self.subject.display_name}"

    def deciding(self, tier: model.Tier) -> list[tuple[model.Policy, tuple[model.Rule, ...]]]:
        """Return the policies in `tier` that apply to this connection, each with its relevant rules.

        These are the server's ingress rules or the client's egress rules, depending on which are being evaluated.
        """
        return [
            (policy, rules)
            for policy in self.selecting
            if policy.tier == tier and (rules := policy.rules(self.direction)) is not None
        ]

    def matches(self, rule: model.Rule) -> bool:
        """Return whether the rule matches this connection."""
        return self._has_port(rule) and (rule.peers is None or any(map(self._is_peer, rule.peers)))

    def may_match(self, rule: model.Rule) -> bool:
        """Return whether the rule could match once the remote endpoint's labels or named ports become known."""
        if has_known_labels(self.peer, self.policies):
            return False
        if self.direction == "egress" and self.protocol in rule.named_protocols:
            return rule.needs_labels or rule.peers is None or any(map(self._is_peer, rule.peers))
        return rule.needs_labels and self._has_port(rule)

    def _has_port(self, rule: model.Rule) -> bool:
        return rule.ports is None or any(map(self._is_port, rule.ports))

    def _is_peer(self, peer: model.Peer) -> bool:
        return is_peer(peer, self.peer, self.policies)

    def _is_port(self, port: model.PortRange | model.PortName) -> bool:
        if self.port is None or port.protocol not in (None, self.protocol):
            return False
        if isinstance(port, model.PortRange):
            return port.first <= self.port <= port.last
        ports = () if self.server.entry is None else self.server.entry.ports
        return any(
            (port.name, self.protocol, self.port) == (named.name, named.protocol.lower(), named.number)
            for named in ports
        )


def _evaluate_tiers(connection: _Connection) -> Decision:
    return (
        _evaluate_in_order(connection, "admin")
        or _evaluate_isolation(connection)
        or _evaluate_in_order(connection, "baseline")
        or Decision(True, (), f"no policy restricts {connection.display_name}")
    )


def _evaluate_host(connection: _Connection) -> Decision:
    """Decide a connection to a host. Without a policy, a host is open to the mesh, but closed to devices."""
    client, host = connection.peer, connection.subject
    if not connection.selecting and not client.is_device:
        return _evaluate_tiers(connection)
    if client.is_host and client.owner == host.owner:
        return Decision(True, (), "a host can always connect to itself")
    if _is_agent_traffic(connection):
        return Decision(True, (), "no policy restricts the mesh's own traffic, such as DNS and probes")
    if client.is_host and not host.is_mesh and not any(map(connection.matches, rules_for_all(connection.selecting))):
        sentence = (
            f"at {host.address}, {host.display_name} cannot tell {client.display_name} from the Docker containers "
            "there, so only a rule with `from: any` applies"
        )
        names = tuple(sorted(policy.name for policy in connection.selecting))
        return Decision(False, names, sentence, f"connect to the mesh name or address of {host.display_name}")
    if decision := _evaluate_isolation(connection):
        return decision
    sentence = f"{host.display_name} is a host, and a device reaches a host only through a policy for that host"
    port = connection.protocol, connection.port
    return Decision(False, (), sentence, "" if host.is_node else host_policy_to_add(client, host=host, port=port))


def _is_agent_traffic(connection: _Connection) -> bool:
    client, host = connection.peer, connection.subject
    has_own_address = host.entry is not None and host.address == host.entry.address
    is_dns = connection.port == DNS_PORT and connection.protocol != "sctp" and (has_own_address or host.is_resolver)
    if client.is_device:
        return is_dns and has_own_address and client.owner == host.owner
    is_ping = connection.protocol in ("icmp", "icmpv6") and client.is_host
    return is_dns or is_ping or any(map(connection.matches, agent_traffic.RULES))


def _evaluate_unknown(connection: _Connection) -> Decision | None:
    """Decide for a subject whose labels are not known yet. Return None if they are known, or cannot matter."""
    entry, policies = connection.subject.entry, connection.policies
    if entry is None and not connection.subject.is_unknown:
        return None
    undecided = policies.for_pods if entry is None else policies.undecided(entry)
    names = tuple(policy.name for policy in undecided if policy.rules(connection.direction) is not None)
    if not names:
        return None
    unknown = f"the labels of {connection.subject.display_name} are not known yet"
    cases = None if entry is None else unknown_labels.cases(policies, entry, connection.direction)
    if cases is not None:
        decisions = (_evaluate_tiers(replace(connection, selecting=case)) for case in cases)
        denial = next((decision for decision in decisions if not decision.allowed), None)
        if denial is None:
            return Decision(True, (), f"{unknown}, but the policies allow it with any labels")
        names = denial.policies
    sentence = f"{unknown}, and {_listed(names)} could deny it"
    return Decision(False, names, sentence, "wait until its host publishes them", awaits_labels=True)


def _evaluate_in_order(connection: _Connection, tier: model.Tier) -> Decision | None:
    """Return the decision of the first matching rule in an ordered tier, or None to continue with the next tier."""
    for policy, rules in sorted(connection.deciding(tier), key=lambda pair: (pair[0].priority, pair[0].name)):
        for number, rule in enumerate(rules, start=1):
            display_name = f"rule {rule.name or number} of {policy.name}"
            accepts = rule.action == "accept" or (rule.action == "pass" and tier == "baseline")
            if not accepts and connection.may_match(rule):
                return _denied_as_unknown(connection.peer, policy.name, rule=display_name)
            if connection.matches(rule):
                if rule.action == "pass":
                    return None
                if rule.action == "accept":
                    return Decision(True, (policy.name,), f"{display_name} accepts it")
                remedy = _to_correct(policy) if policy.unsupported else "accept it in an earlier rule"
                return Decision(False, (policy.name,), f"{display_name} denies it", remedy)
    return None


def _denied_as_unknown(peer: Endpoint, policy: str, *, rule: str) -> Decision:
    if peer.entry is None or peer.is_unknown:
        sentence = f"{rule} could concern {peer.display_name}, whose labels are not known yet"
        return Decision(False, (policy,), sentence, "wait until its host publishes them", awaits_labels=True)
    namespace = peer.entry.namespace
    sentence = (
        f"{rule} could concern {peer.display_name}, because this node knows no namespace {namespace} and its labels"
    )
    return Decision(False, (policy,), sentence, "if the pod runs in another cluster, create that namespace in this one")


def _evaluate_isolation(connection: _Connection) -> Decision | None:
    """Evaluate the connection against ordinary NetworkPolicies, in which any matching rule allows it.

    Return None if no such policy restricts the server's ingress or the client's egress, whichever is being evaluated.
    """
    isolating = connection.deciding("namespace")
    if not isolating:
        return None
    if connection.subject.address == connection.peer.address:
        return Decision(True, (), f"a {WORKLOAD} cannot block access to itself")
    for policy, rules in isolating:
        if any(map(connection.matches, rules)):
            return Decision(True, (policy.name,), f"{policy.name} allows it")
    names = tuple(sorted(policy.name for policy, _ in isolating))
    # For the remedy, prefer a policy that already has rules over a default-deny policy.
    best = min(isolating, key=lambda pair: (not pair[1], pair[0].name))[0]
    port = connection.protocol, connection.port
    remedy = rule_to_add(
        connection.peer,
        subject=connection.subject,
        policy=best,
        direction=connection.direction,
        port=port,
        is_signed=best.name in connection.policies.signed,
    )
    remedy = for_namesake(connection.peer, [policy for policy, _ in isolating]) or remedy
    remedy = next((_to_correct(policy) for policy, _ in isolating if policy.unsupported), remedy)
    restricting = f"{_listed(names)} {'restricts' if len(names) == 1 else 'restrict'} {connection.display_name}"
    if connection.peer.is_unknown and any(connection.may_match(rule) for _, rules in isolating for rule in rules):
        sentence = f"{restricting}, and the labels of {connection.peer.display_name} are not known yet"
        return Decision(False, names, sentence, remedy, awaits_labels=True)
    return Decision(False, names, f"{restricting}, and no rule allows it", remedy)


def _to_correct(policy: model.Policy) -> str:
    return f"this host cannot read all of {policy.name}, so first see `weavemesh status`"


def _listed(names: Sequence[str]) -> str:
    *first, last = names if len(names) <= _NAMES_MAX else (*names[: _NAMES_MAX - 1], f"{len(names) - 2} others")
    return f"{', '.join(first)} and {last}" if first else last
