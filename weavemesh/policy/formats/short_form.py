"""Parses policies in the short form, which is for hosts without Kubernetes. This module does no I/O.

policies:
  database:
    for: app=db                 # a selector in `kubectl -l` syntax, or `any` for all containers
    in:                         # or `any`, or `none`
      - from: app=web
        ports: tcp/5432
      - from: {namespace: shop, cluster: east, labels: app=web}    # Kubernetes pods
      - from: [198.51.100.0/24, "!198.51.100.7"]
        ports: [tcp/5000-5999, udp/53]
    # Without `out`, the containers may connect to any address.
  payment:
    for: app=payment
    out:                        # a domain rule also allows queries to the mesh's DNS and the host's resolvers
      - to: [domain:api.example.com, "domain:*.example.org"]
        ports: tcp/443
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, TypeVar, cast

from msgspec import UNSET, Struct, UnsetType, field

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import CLUSTER_NAME
from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.policy import model
from weavemesh.policy.cluster_scope import PLAIN_HOSTS
from weavemesh.policy.formats.fields import InvalidValue, convert, domain, is_proper_subnet, network, refuse_list
from weavemesh.policy.model import Domains, Network, Peer, Pods, Policy, PortRange, Protocol, Resolvers, Rule
from weavemesh.policy.selector import EVERYTHING, Requirement, Selector

ANY: Final = "any"
DOMAIN: Final = "domain:"
_DNS: Final = Rule(
    peers=(Resolvers(),), ports=(PortRange("udp", DNS_PORT, DNS_PORT), PortRange("tcp", DNS_PORT, DNS_PORT))
)
_ALL_NETWORKS: Final = ("0.0.0.0/0", "::/0")
_PORTS = re.compile(r"(tcp|udp|sctp)(?:/(\d{1,5})(?:-(\d{1,5}))?)?")
_NETWORK = re.compile(r"[0-9.]+(/.*)?|[0-9a-fA-F]*:.*")

T = TypeVar("T")
_Texts = str | tuple[str, ...]


class _Fields(Struct, frozen=True, forbid_unknown_fields=True): ...


class _PodPeer(_Fields, frozen=True):
    """Kubernetes pods. This is a table because release 0.4.0 would take most texts for the labels of containers."""

    namespace: _Texts | UnsetType = UNSET
    cluster: _Texts | UnsetType = UNSET
    labels: str = ANY

    def __post_init__(self) -> None:
        self.read()

    def read(self) -> Pods:
        fields = (model.NAMESPACE_NAME, "namespace", self.namespace), (CLUSTER_LABEL, "cluster", self.cluster)
        named = [Requirement(key, "In", _names(given, what)) for key, what, given in fields if given is not UNSET]
        if not named:
            raise InvalidValue(
                "it names no `namespace` or `cluster`",
                remedy="add one for pods, or write only the labels for containers",
            )
        return Pods(_pods(self.labels).pods, None, Selector.of(*named))


_Peers = str | _PodPeer | tuple[str | _PodPeer, ...]


class _Rule(_Fields, frozen=True, kw_only=True):
    ports: _Texts | UnsetType = UNSET
    peers: _Peers

    def __post_init__(self) -> None:
        self.read()

    def read(self) -> Rule:
        ports = None if self.ports is UNSET else tuple(map(_ports, _list(self.ports)))
        peers = _peers(self.texts)
        pods = [peer.read() for peer in _list(self.peers) if isinstance(peer, _PodPeer)]
        return Rule(peers=None if peers is None else (*peers, *pods), ports=ports)

    @property
    def texts(self) -> list[str]:
        return [peer for peer in _list(self.peers) if isinstance(peer, str)]


class _IngressRule(_Rule, frozen=True, kw_only=True):
    peers: _Peers = field(name="from")

    def __post_init__(self) -> None:
        if any(text.startswith(DOMAIN) for text in self.texts):
            raise InvalidValue(
                "a domain cannot be the source of a connection",
                remedy="name its networks, or use it with `out` and `to`",
            )
        self.read()


class _EgressRule(_Rule, frozen=True, kw_only=True):
    peers: _Peers = field(name="to")


class _Policy(_Fields, frozen=True, kw_only=True):
    subject: str = field(name="for")
    ingress: Literal["any", "none"] | tuple[_IngressRule, ...] | UnsetType = field(default=UNSET, name="in")
    egress: Literal["any", "none"] | tuple[_EgressRule, ...] | UnsetType = field(default=UNSET, name="out")

    def __post_init__(self) -> None:
        _pods(self.subject)
        if self.ingress is UNSET and self.egress is UNSET:
            raise InvalidValue("it has no rules", remedy="add `in` or `out`")


class _Document(_Fields, frozen=True):
    policies: dict[str, Any]


def read_short_form(document: Mapping[str, Any]) -> tuple[Policy, ...]:
    """Return the policies in a short-form document. Raises PolicyInvalid if the document is invalid."""
    policies = []
    for name, given in convert(document, _Document).policies.items():
        policy = convert(given, _Policy, at=f"policies.{name}")
        policies.append(
            model.ShortFormPolicy(name, _pods(policy.subject), _rules(policy.ingress), _rules(policy.egress))
        )
    return tuple(policies)


def _rules(given: Literal["any", "none"] | Sequence[_Rule] | UnsetType) -> tuple[Rule, ...] | None:
    if given is UNSET:
        return None
    if isinstance(given, str):
        return (Rule(),) if given == ANY else ()
    rules = tuple(rule.read() for rule in given)
    has_domain = any(isinstance(peer, Domains) for rule in rules for peer in rule.peers or ())
    return (*rules, _DNS) if has_domain else rules


def _list(given: T | tuple[T, ...]) -> tuple[T, ...]:
    return given if isinstance(given, tuple) else (given,)


def _names(given: _Texts, what: str) -> tuple[str, ...]:
    """Return the names of namespaces or clusters. Raises InvalidValue if there is none, or one is malformed."""
    for name in _list(given) or ("",):
        refuse_list(name)
        # The names of namespaces have the same form as those of clusters.
        if not CLUSTER_NAME.fullmatch(name) and (what, name) != ("cluster", PLAIN_HOSTS):
            remedy = f"write a name in lower case, or a list of names; without `{what}`, any {what} matches"
            raise InvalidValue(f"{name!r} is not the name of a {what}", remedy=remedy)
    return _list(given)


def _pods(text: str) -> Pods:
    try:
        return Pods(EVERYTHING if text == ANY else Selector.parse(text), namespace="")
    except ValueError as error:
        remedy = "write it like app=web or 'app in (web, api),!test'"
        if text.startswith("*."):
            remedy = f"write {DOMAIN}{text} if you mean these domains"
        elif re.search("(namespace|cluster):", text):
            remedy = "in a rule, select pods like {namespace: shop, labels: app=web}, without quotes"
        raise InvalidValue(str(error), remedy=remedy) from error


def _peers(texts: Sequence[str]) -> tuple[Peer, ...] | None:
    """Parse the `from` or `to` list of a rule; None means any peer. Raises InvalidValue if an item is invalid."""
    for text in texts:
        if text.startswith(DOMAIN) or _NETWORK.fullmatch(text):
            refuse_list(text)
    if any(text.startswith(f"!{DOMAIN}") for text in texts):
        raise InvalidValue("a domain cannot be excluded", remedy="name only the domains that are allowed")
    names = tuple(dict.fromkeys(_domain(text.removeprefix(DOMAIN)) for text in texts if text.startswith(DOMAIN)))
    texts = [text for text in texts if not text.startswith(DOMAIN)]
    blocks = [network(text) for text in texts if _NETWORK.fullmatch(text)]
    exceptions = [network(text[1:]) for text in texts if text.startswith("!") and _NETWORK.fullmatch(text[1:])]
    if ANY in texts:
        if not exceptions:
            return None
        blocks += _ALL_NETWORKS
    for excepted in exceptions:
        if not any(is_proper_subnet(excepted, block) for block in blocks):
            raise InvalidValue(f"!{excepted} excludes nothing", remedy="add the larger network to the same list")
    return (
        *(_pods(text) for text in texts if text != ANY and not _NETWORK.fullmatch(text.removeprefix("!"))),
        *(
            Network(block, tuple(excepted for excepted in exceptions if is_proper_subnet(excepted, block)))
            for block in blocks
        ),
        *([Domains(names)] if names else []),
    )


def _domain(text: str) -> str:
    """Normalize a domain name or pattern. Raises InvalidValue if it is malformed or is an IP address."""
    if re.fullmatch(r"[0-9.]+", text):
        raise InvalidValue(f"{text!r} is not a domain name", remedy=f"write an address without `{DOMAIN}`")
    return domain(text)


def _ports(text: str) -> PortRange:
    """Parse a port range such as `tcp/80` or `udp/5000-5999`. Raises InvalidValue if it is malformed."""
    refuse_list(text)
    parts = _PORTS.fullmatch(text)
    first, last = (int(parts[2] or 0), int(parts[3] or parts[2] or 65535)) if parts else (1, 0)
    if parts is None or not first <= last <= 65535:
        raise InvalidValue(f"{text!r} is not a port", remedy="write it like tcp/80, udp/53 or tcp/5000-5999")
    return PortRange(cast("Protocol", parts[1]), first, last)
