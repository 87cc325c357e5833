"""Parses Kubernetes NetworkPolicy and ClusterNetworkPolicy objects. This module does no I/O.

The structs mirror the APIs `networking.k8s.io/v1` and `policy.networking.k8s.io/v1alpha2`.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Annotated, Any, Final, Literal, TypeVar

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from weavemesh.policy import model
from weavemesh.policy.formats.fields import InvalidValue, PolicyInvalid, convert, domain, network
from weavemesh.policy.model import Action, Network, Peer, Pods, Policy, PortName, PortRange, Protocol, Rule
from weavemesh.policy.networks import is_within
from weavemesh.policy.selector import EVERYTHING, Requirement, Selector

T = TypeVar("T")

FIRST_PRIORITY: Final = -1
"""A priority that precedes every valid one."""
_PortNumber = Annotated[int, Meta(ge=1, le=65535)]
_Priority = Annotated[int, Meta(ge=0, le=1000)]
_Directions = tuple[Literal["Ingress", "Egress"], ...]
_ACTIONS: Final[dict[str, Action]] = {"Accept": "accept", "Deny": "deny", "Pass": "pass"}
_PROTOCOLS: Final[dict[str, Protocol]] = {"TCP": "tcp", "UDP": "udp", "SCTP": "sctp"}


class _Object(Struct, frozen=True, forbid_unknown_fields=True, rename="camel"):
    """Base class for parts of Kubernetes objects. A null field is equivalent to an absent field."""


class _Metadata(Struct, frozen=True):
    name: str
    namespace: str | None = None


class _Requirement(_Object, frozen=True):
    key: str
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"]
    values: tuple[str, ...] | None = None

    def __post_init__(self) -> None:
        if self.operator in ("In", "NotIn") and not self.values:
            raise InvalidValue(f"{self.operator} has no values", remedy="add `values`")
        if self.operator in ("Exists", "DoesNotExist") and self.values:
            raise InvalidValue(f"{self.operator} takes no values", remedy="remove them, or use In or NotIn")


class _LabelSelector(_Object, frozen=True):
    match_labels: dict[str, str] | None = None
    match_expressions: tuple[_Requirement, ...] | None = None


def _selector(given: _LabelSelector | None) -> Selector:
    if given is None:
        return EVERYTHING
    return Selector.of(
        *(Requirement(key, "In", (value,)) for key, value in (given.match_labels or {}).items()),
        *(
            Requirement(expression.key, expression.operator, tuple(sorted(set(expression.values or ()))))
            for expression in given.match_expressions or ()
        ),
    )


# NetworkPolicy


class _IPBlock(_Object, frozen=True):
    cidr: str
    excluded: tuple[str, ...] | None = field(default=None, name="except")

    def __post_init__(self) -> None:
        self.read()

    def read(self) -> Network:
        block, exceptions = network(self.cidr), [*map(network, self.excluded or ())]
        for excepted in exceptions:
            if excepted == block or not is_within(excepted, block):
                raise InvalidValue(f"{excepted} is not a subnet of {block}", remedy="exclude a smaller network")
        return Network(str(block), tuple(map(str, exceptions)))


class _Peer(_Object, frozen=True):
    pod_selector: _LabelSelector | None = None
    namespace_selector: _LabelSelector | None = None
    ip_block: _IPBlock | None = None

    def __post_init__(self) -> None:
        selects = self.pod_selector is not None or self.namespace_selector is not None
        if selects == (self.ip_block is not None):
            raise InvalidValue(
                "it must have either selectors or an ipBlock", remedy="write podSelector: {} for all pods"
            )

    def read(self, namespace: str) -> Pods | Network:
        if self.ip_block is not None:
            return self.ip_block.read()
        if self.namespace_selector is None:
            return Pods(_selector(self.pod_selector), namespace)
        return Pods(_selector(self.pod_selector), None, _selector(self.namespace_selector))


class _Port(_Object, frozen=True):
    protocol: Literal["TCP", "UDP", "SCTP"] | None = None
    port: _PortNumber | str | None = None
    end_port: _PortNumber | None = None

    def __post_init__(self) -> None:
        if isinstance(self.port, str) and self.port.isdigit():
            raise InvalidValue(f"the port {self.port} is a string", remedy="write the number without quotes")
        if self.end_port is not None and (not isinstance(self.port, int) or self.end_port < self.port):
            raise InvalidValue(
                "endPort needs a numeric `port` that is not greater than it", remedy="correct one of them"
            )

    def read(self) -> PortRange | PortName:
        protocol = _PROTOCOLS[self.protocol or "TCP"]
        if self.port is None:
            return PortRange(protocol)
        if isinstance(self.port, str):
            return PortName(self.port, protocol)
        return PortRange(protocol, self.port, self.end_port or self.port)


class _Rule(_Object, frozen=True):
    peers: tuple[_Peer, ...] | None = None
    ports: tuple[_Port, ...] | None = None

    def read(self, namespace: str) -> Rule:
        return Rule(
            peers=tuple(peer.read(namespace) for peer in self.peers) if self.peers else None,
            ports=tuple(port.read() for port in self.ports) if self.ports else None,
        )


class _IngressRule(_Rule, frozen=True):
    peers: tuple[_Peer, ...] | None = field(default=None, name="from")


class _EgressRule(_Rule, frozen=True):
    peers: tuple[_Peer, ...] | None = field(default=None, name="to")


class _Spec(_Object, frozen=True):
    pod_selector: _LabelSelector | None = None
    policy_types: _Directions | None = None
    ingress: tuple[Any, ...] | None = None
    egress: tuple[Any, ...] | None = None


class _NetworkPolicy(Struct, frozen=True):
    metadata: _Metadata
    spec: _Spec


def read_network_policy(document: Mapping[str, Any], *, is_strict: bool) -> Policy:
    """Parse a NetworkPolicy. Raises PolicyInvalid if it is invalid, but for an invalid rule only with `is_strict`."""
    reader = _Reader(is_strict, has_actions=False)
    policy = convert(document, _NetworkPolicy)
    name, namespace, spec = policy.metadata.name, policy.metadata.namespace or "", policy.spec
    ingress = reader.rules(spec.ingress, _IngressRule, lambda rule: rule.read(namespace), at="spec.ingress")
    egress = reader.rules(spec.egress, _EgressRule, lambda rule: rule.read(namespace), at="spec.egress")
    directions = spec.policy_types or (("Ingress", "Egress") if egress else ("Ingress",))
    return Policy(
        name=f"{namespace}/{name}" if namespace else name,
        subject=Pods(_selector(spec.pod_selector), namespace),
        ingress=ingress if "Ingress" in directions else None,
        egress=egress if "Egress" in directions else None,
        unsupported=tuple(reader.unsupported),
    )


# ClusterNetworkPolicy


def _require_one_field(given: Struct) -> None:
    """Raise InvalidValue unless exactly one field is set."""
    names = given.__struct_encode_fields__
    if sum(getattr(given, name) is not None for name in given.__struct_fields__) != 1:
        raise InvalidValue("it must have exactly one field", remedy=f"use one of {', '.join(names)}")


class _NamespacedPods(_Object, frozen=True):
    namespace_selector: _LabelSelector | None = None
    pod_selector: _LabelSelector | None = None


class _ClusterPods(_Object, frozen=True):
    """Selects pods in a ClusterNetworkPolicy. It appears in the `subject` field and in the `from` list of ingress
    rules.
    """

    namespaces: _LabelSelector | None = None
    pods: _NamespacedPods | None = None

    def __post_init__(self) -> None:
        _require_one_field(self)

    def read(self) -> Pods:
        if self.pods is None:
            return Pods(namespaces=_selector(self.namespaces))
        return Pods(_selector(self.pods.pod_selector), None, _selector(self.pods.namespace_selector))

    def read_peers(self) -> tuple[Peer, ...]:
        return (self.read(),)


class _ClusterEgressPeer(_ClusterPods, frozen=True):
    networks: tuple[str, ...] | None = None
    nodes: _LabelSelector | None = None
    domain_names: Annotated[tuple[str, ...], Meta(min_length=1, max_length=25)] | None = None

    def __post_init__(self) -> None:
        _require_one_field(self)
        self.read_peers()

    def read_peers(self) -> tuple[Peer, ...]:
        if self.nodes is not None:
            return (model.Nodes(_selector(self.nodes)),)
        if self.domain_names is not None:
            return (model.Domains(tuple(dict.fromkeys(map(domain, self.domain_names)))),)
        return (
            super().read_peers()
            if self.networks is None
            else tuple(Network(str(network(block))) for block in self.networks)
        )


class _Range(_Object, frozen=True):
    start: _PortNumber
    end: _PortNumber

    def __post_init__(self) -> None:
        if self.start > self.end:
            raise InvalidValue("the start is larger than the end", remedy="exchange them")


class _DestinationPort(_Object, frozen=True):
    number: _PortNumber | None = None
    range: _Range | None = None

    def __post_init__(self) -> None:
        _require_one_field(self)


class _Transport(_Object, frozen=True):
    destination_port: _DestinationPort

    def read(self, protocol: Protocol) -> PortRange:
        port = self.destination_port
        if port.range is not None:
            return PortRange(protocol, port.range.start, port.range.end)
        assert port.number is not None
        return PortRange(protocol, port.number, port.number)


class _ClusterProtocol(_Object, frozen=True):
    tcp: _Transport | None = None
    udp: _Transport | None = None
    sctp: _Transport | None = None
    destination_named_port: str | None = None

    def __post_init__(self) -> None:
        _require_one_field(self)

    def read(self) -> PortRange | PortName:
        if self.destination_named_port is not None:
            return PortName(self.destination_named_port)
        transports: dict[Protocol, _Transport | None] = {"tcp": self.tcp, "udp": self.udp, "sctp": self.sctp}
        return next(transport.read(protocol) for protocol, transport in transports.items() if transport is not None)


class _ClusterRule(_Object, frozen=True, kw_only=True):
    action: Literal["Accept", "Deny", "Pass"]
    name: str = ""
    peers: tuple[_ClusterPods, ...]
    protocols: Annotated[tuple[_ClusterProtocol, ...], Meta(min_length=1)] | None = None

    def read(self) -> Rule:
        peers = tuple(selected for peer in self.peers for selected in peer.read_peers())
        ports = None if self.protocols is None else tuple(protocol.read() for protocol in self.protocols)
        return Rule(_ACTIONS[self.action], peers, ports, self.name)


class _ClusterIngressRule(_ClusterRule, frozen=True, kw_only=True):
    peers: Annotated[tuple[_ClusterPods, ...], Meta(min_length=1)] = field(name="from")


class _ClusterEgressRule(_ClusterRule, frozen=True, kw_only=True):
    peers: Annotated[tuple[_ClusterEgressPeer, ...], Meta(min_length=1)] = field(name="to")

    def __post_init__(self) -> None:
        has_domains = any(peer.domain_names is not None for peer in self.peers)
        if has_domains and self.action != "Accept":
            raise InvalidValue(
                f"a rule with domainNames cannot have the action {self.action}",
                remedy="accept the domains that are needed, and deny the rest in a later rule",
            )
        has_port_name = any(protocol.destination_named_port is not None for protocol in self.protocols or ())
        if has_port_name and (has_domains or any(peer.nodes is not None for peer in self.peers)):
            raise InvalidValue("nodes and domainNames have no named ports", remedy="write the number of the port")


class _ClusterSpec(_Object, frozen=True):
    tier: Literal["Admin", "Baseline"]
    priority: _Priority
    subject: _ClusterPods
    ingress: tuple[Any, ...] | None = None
    egress: tuple[Any, ...] | None = None


class _ClusterNetworkPolicy(Struct, frozen=True):
    metadata: _Metadata
    spec: _ClusterSpec


def read_cluster_network_policy(document: Mapping[str, Any], *, is_strict: bool) -> Policy:
    """Parse a ClusterNetworkPolicy. Raises PolicyInvalid as `read_network_policy` does."""
    reader = _Reader(is_strict, has_actions=True)
    policy = convert(document, _ClusterNetworkPolicy)
    spec = policy.spec
    ingress = reader.rules(spec.ingress, _ClusterIngressRule, _ClusterRule.read, at="spec.ingress")
    egress = reader.rules(spec.egress, _ClusterEgressRule, _ClusterRule.read, at="spec.egress")
    return Policy(
        name=policy.metadata.name,
        subject=spec.subject.read(),
        ingress=ingress or None,
        egress=egress or None,
        tier="admin" if spec.tier == "Admin" else "baseline",
        priority=spec.priority,
        unsupported=tuple(reader.unsupported),
    )


def closed_rule(*, accepts: bool) -> tuple[Rule, str]:
    """Return a fail-closed substitute for a policy rule that cannot be enforced.

    Also return text that tells the user the effect, such as "so this rule accepts nothing".
    """
    if accepts:
        return Rule("accept", peers=()), "so this rule accepts nothing"
    return Rule("deny"), "so this rule denies everything"


class _Reader(Struct):
    """Parses rules that may contain fields from a newer API version."""

    is_strict: bool
    """If True, an invalid rule raises PolicyInvalid instead of being added to `unsupported`."""
    has_actions: bool
    """False for a NetworkPolicy, all of whose rules accept."""
    unsupported: list[str] = []
    """One sentence for each invalid rule found in the policy so far, saying what happens instead."""

    def rules(
        self, written: tuple[Any, ...] | None, kind: type[T], read: Callable[[T], Rule], *, at: str
    ) -> tuple[Rule, ...]:
        """Parse the rules of one direction, whose struct type is `kind`.

        A rule that this release does not understand fails closed, as ClusterNetworkPolicy requires: an Accept rule
        accepts nothing, and any other rule denies everything.
        """
        rules = []
        for number, rule in enumerate(written or ()):
            try:
                rules.append(read(convert(rule, kind, at=f"{at}[{number}]")))
            except PolicyInvalid as invalid:
                if self.is_strict:
                    raise
                closed, outcome = closed_rule(accepts=not self.has_actions or _fields(rule).get("action") == "Accept")
                self.unsupported.append(f"{invalid.sentence}, {outcome}")
                rules.append(closed)
        return tuple(rules)


# Invalid policies. Each gets a substitute that selects at least the pods that it could select, and accepts nothing.


def closed_network_policy(document: Mapping[str, Any]) -> Policy:
    """Return the substitute for an invalid NetworkPolicy. It isolates the pods in each direction that may be meant."""
    metadata, spec = _fields(document.get("metadata")), _fields(document.get("spec"))
    name, namespace = str(metadata.get("name")), _valid(metadata.get("namespace"), str)
    directions = _valid(spec.get("policyTypes"), _Directions) or ("Ingress", "Egress")
    return Policy(
        name=f"{namespace}/{name}" if namespace else name,
        subject=Pods(_widened(spec.get("podSelector")), namespace),
        ingress=() if "Ingress" in directions else None,
        egress=() if "Egress" in directions else None,
    )


def closed_cluster_network_policy(document: Mapping[str, Any]) -> Policy:
    """Return the substitute for an invalid ClusterNetworkPolicy. It keeps only the rules that can deny."""
    spec = _fields(document.get("spec"))
    tier: model.Tier = "baseline" if spec.get("tier") == "Baseline" else "admin"
    priority = _valid(spec.get("priority"), _Priority) if spec.get("tier") in ("Admin", "Baseline") else None
    # Nobody can tell what an unknown field would deny.
    has_unknown_fields = not spec or not spec.keys() <= set(_ClusterSpec.__struct_encode_fields__)

    def denying(direction: model.Direction, kind: type[_ClusterRule]) -> tuple[Rule, ...] | None:
        written = spec.get(direction) or []
        if has_unknown_fields or not isinstance(written, list):
            return (Rule("deny"),)
        rules = _Reader(is_strict=False, has_actions=True).rules(tuple(written), kind, _ClusterRule.read, at="")
        # Without a Pass rule of the Admin tier, a later Accept rule could override a NetworkPolicy's denial.
        kept = ("deny", "pass") if tier == "admin" else ("deny",)
        return tuple(replace(rule, action="deny") for rule in rules if rule.action in kept) or None

    return Policy(
        name=str(_fields(document.get("metadata")).get("name")),
        subject=_widened_subject(_fields(spec.get("subject"))),
        ingress=denying("ingress", _ClusterIngressRule),
        egress=denying("egress", _ClusterEgressRule),
        tier=tier,
        priority=FIRST_PRIORITY if priority is None else priority,
    )


def _widened_subject(subject: Mapping[str, Any]) -> Pods:
    if subject.keys() == {"namespaces"}:
        return Pods(namespaces=_widened(subject["namespaces"]))
    pods = _fields(subject["pods"]) if subject.keys() == {"pods"} else {}
    return Pods(_widened(pods.get("podSelector")), None, _widened(pods.get("namespaceSelector")))


def _widened(written: object) -> Selector:
    """Return a label selector without its invalid requirements. All must match, so it can only select more."""

    def parts() -> Iterator[object]:
        for key, value in _fields(_fields(written).get("matchLabels")).items():
            yield {"matchLabels": {key: value}}
        for expression in _valid(_fields(written).get("matchExpressions"), list[Any]) or ():
            yield {"matchExpressions": [expression]}

    selectors = (_selector(_valid(part, _LabelSelector)) for part in parts())
    return Selector.of(*(required for selector in selectors for required in selector.requirements))


def _fields(written: object) -> Mapping[str, Any]:
    return written if isinstance(written, dict) else {}


def _valid(written: object, kind: Any) -> Any:
    """Convert a part of a policy to the type `kind`. Return None if it is invalid."""
    with suppress(PolicyInvalid):
        return convert(written, kind)
    return None
