"""Parses policies in the short form, which is for hosts without Kubernetes. This module does no I/O.

policies:
  database:
    for: app=db                 # a selector in `kubectl -l` syntax, or `any` for all containers
    in:                         # or `any`, or `none`
      - from: app=web
        ports: tcp/5432
      - from: {namespace: shop, cluster: east, labels: app=web}    # Kubernetes pods
      - from: host:vps1         # a host's own mesh addresses; "host:*" is every host; only in the mesh file
      - from: [198.51.100.0/24, "!198.51.100.7"]
        ports: [tcp/5000-5999, udp/53]
    # Without `out`, the containers may connect to any address.
  payment:
    for: app=payment
    out:                        # a domain rule also allows queries to the mesh's DNS and the host's resolvers
      - to: [domain:api.example.com, "domain:*.example.org"]
        ports: tcp/443
  servers:
    for: "host:*"               # the ports of all plain hosts, or of one; only in the mesh file, and without `out`
    in: [{from: role=admin, ports: tcp/22}]

`weavemesh apply` adds the key `hosts` beside `policies`, with the ID of each host that the policy names.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain
from typing import Any, Final, Literal, TypeVar, cast

from msgspec import UNSET, Struct, UnsetType, field
from msgspec.structs import replace

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import CLUSTER_NAME, IPNetwork
from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.policy import model
from weavemesh.policy.cluster_scope import PLAIN_HOSTS
from weavemesh.policy.formats.fields import (
    InvalidValue,
    PolicyInvalid,
    convert,
    domain,
    network,
    refuse_list,
)
from weavemesh.policy.model import Domains, Hosts, Network, Peer, Pods, Policy, PortRange, Protocol, Resolvers, Rule
from weavemesh.policy.networks import inside_each
from weavemesh.policy.selector import EVERYTHING, Requirement, Selector

ANY: Final = "any"
DOMAIN: Final = "domain:"
HOST: Final = "host:"
HOST_NAME: Final = re.compile(r"\w[\w.-]*")
"""Matches the names that can follow HOST. A host with any other name must be given by its ID."""
_DNS: Final = Rule(
    peers=(Resolvers(),), ports=(PortRange("udp", DNS_PORT, DNS_PORT), PortRange("tcp", DNS_PORT, DNS_PORT))
)
_ALL_NETWORKS: Final = (network("0.0.0.0/0"), network("::/0"))
_REPEATED_PAIRS_MAX: Final = 10_000
"""Number of pairs of a network and an exception up to which a rule keeps its repeated networks."""
_NOT_EXCLUDED: Final = "a host cannot be excluded"
_NAME_THE_ALLOWED: Final = "name only the hosts that are allowed"
_PORTS = re.compile(r"(tcp|udp|sctp)(?:/(\d{1,5})(?:-(\d{1,5}))?)?")
_NETWORK = re.compile(r"[0-9.]+(/.*)?|[0-9a-fA-F]*:.*")

T = TypeVar("T")
_Texts = str | tuple[str, ...]


class _Fields(Struct, frozen=True, forbid_unknown_fields=True): ...


class _PodPeer(_Fields, frozen=True):
    """Kubernetes pods. This is a table, because most texts would be taken for the labels of containers."""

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


class _Rule(_Fields, frozen=True, kw_only=True, dict=True):
    ports: _Texts | UnsetType = UNSET
    peers: _Peers

    def __post_init__(self) -> None:
        _ = self.rule

    @cached_property
    def rule(self) -> Rule:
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
        super().__post_init__()


class _EgressRule(_Rule, frozen=True, kw_only=True):
    peers: _Peers = field(name="to")


class _Policy(_Fields, frozen=True, kw_only=True):
    subject: str = field(name="for")
    ingress: Literal["any", "none"] | tuple[_IngressRule, ...] | UnsetType = field(default=UNSET, name="in")
    egress: Literal["any", "none"] | tuple[_EgressRule, ...] | UnsetType = field(default=UNSET, name="out")

    def __post_init__(self) -> None:
        is_for_hosts = isinstance(_selector(self.subject), Hosts)
        if is_for_hosts and self.egress is not UNSET:
            raise InvalidValue(
                "a policy for hosts cannot have `out`, because it never restricts their own connections",
                remedy="remove `out`; to keep a host from another one, leave it out of that one's `in`",
            )
        if self.ingress is UNSET and self.egress is UNSET:
            raise InvalidValue("it has no rules", remedy="add `in`" if is_for_hosts else "add `in` or `out`")


class _Document(_Fields, frozen=True):
    policies: dict[str, Any]


class _SignedDocument(_Document, frozen=True):
    hosts: dict[str, str] = {}
    """Maps the name of each host in the policies to its ID."""


def read_short_form(document: Mapping[str, Any], *, is_mesh_file: bool = False) -> tuple[Policy, ...]:
    """Return the policies in a short-form document. Raises PolicyInvalid if the document is invalid."""
    fields = convert(document, _SignedDocument if is_mesh_file else _Document)
    ids = fields.hosts if isinstance(fields, _SignedDocument) else {}
    policies = []
    for name, given in fields.policies.items():
        at = f"policies.{name}"
        written = convert(given, _Policy, at=at)
        ingress, egress = _rules(written.ingress, ids), _rules(written.egress, ids)
        subject = _selector(written.subject)
        policy = (
            model.HostPolicy(name, model.NO_PODS, ingress, hosts=Hosts(subject.name, ids.get(subject.name)))
            if isinstance(subject, Hosts)
            else model.ShortFormPolicy(name, subject, ingress, egress)
        )
        if policy.named_hosts and not is_mesh_file:
            raise PolicyInvalid(
                f"`{at}` has {policy.named_hosts[0]}, but only the mesh file can name hosts",
                remedy="put the policy into the mesh file, and run `weavemesh apply FILE`",
                at=at,
            )
        policies.append(policy)
    return tuple(policies)


def refuse_excepted_hosts(document: Mapping[str, Any]) -> None:
    """Raise PolicyInvalid if a rule of a valid short-form document has `!host:` beside `any`.

    The parser ignores labels and names beside `any`, and must keep doing so for policies that are already stored. But
    in a new file, this would admit the very host that it seems to except.
    """
    for name, given in document["policies"].items():
        if any(
            isinstance(peer, str) and peer.startswith(f"!{HOST}") for _, peers in peer_lists(given) for peer in peers
        ):
            at = f"policies.{name}"
            raise PolicyInvalid(f"`{at}`: {_NOT_EXCLUDED}", remedy=_NAME_THE_ALLOWED, at=at)


def peer_lists(policy: Mapping[str, Any]) -> Iterator[tuple[str, list[Any]]]:
    """Yield the field `from` or `to` of each rule of a valid policy, and its items as they are written."""
    for direction, name in (("in", "from"), ("out", "to")):
        for rule in policy[direction] if isinstance(policy.get(direction), list) else ():
            yield name, rule[name] if isinstance(rule[name], list) else [rule[name]]


def selector_of(text: str, *, in_rule: bool = True) -> Selector | None:
    """Return the selector that a text stands for, or None if it is `any` or a peer of another kind."""
    if text == ANY or (in_rule and _NETWORK.fullmatch(text.removeprefix("!"))):
        return None
    try:
        return Selector.parse(text)
    except ValueError:
        return None


def is_peer(text: str) -> bool:
    """Return whether an item of `from` or `to` is well-formed by itself."""
    try:
        _peers([ANY, text] if _NETWORK.fullmatch(text.removeprefix("!")) else [text])
    except InvalidValue:
        return False
    return True


def _with_ids(rule: Rule, ids: Mapping[str, str]) -> Rule:
    if rule.peers is None:
        return rule
    peers = (Hosts(peer.name, ids.get(peer.name)) if isinstance(peer, Hosts) else peer for peer in rule.peers)
    return replace(rule, peers=tuple(peers))


def _rules(
    given: Literal["any", "none"] | Sequence[_Rule] | UnsetType, ids: Mapping[str, str]
) -> tuple[Rule, ...] | None:
    if given is UNSET:
        return None
    if isinstance(given, str):
        return (Rule(),) if given == ANY else ()
    rules = tuple(_with_ids(rule.rule, ids) for rule in given)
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
        elif (corrected := re.sub(r"(^|,) *! *([\w./-]+)==?", r"\1\2!=", text)) != text:
            remedy = f"write `{corrected}`"
            if "," not in text:
                remedy += f' alone, or "app=web,{corrected}" as one item for an exception to another selector'
        elif HOST in text:
            remedy = f"{HOST}NAME stands alone in `for`, and is an item of its own in `from` or `to`"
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
    return (
        *(_selector(text) for text in texts if text != ANY and not _NETWORK.fullmatch(text.removeprefix("!"))),
        *_networks(blocks, exceptions),
        *([Domains(names)] if names else []),
    )


def _networks(blocks: Sequence[IPNetwork], exceptions: Sequence[IPNetwork]) -> list[Network]:
    """Return each block with the exceptions inside it. Raises InvalidValue if an exception is in no larger block."""
    if not exceptions:
        return [Network(str(block)) for block in blocks]
    # While 0.7.0 is adjacent, ordinary rules keep their repetitions, because hosts compare hashes of the result.
    if len(blocks) * len(exceptions) > _REPEATED_PAIRS_MAX:
        blocks, exceptions = [*dict.fromkeys(blocks)], [*dict.fromkeys(exceptions)]
    inside = inside_each(blocks, exceptions)
    used = {*chain.from_iterable(inside.values())}
    for text in (str(excepted) for excepted in exceptions if str(excepted) not in used):
        raise InvalidValue(f"!{text} excludes nothing", remedy="add the larger network to the same list")
    return [Network(str(block), tuple(inside[block])) for block in blocks]


def _selector(text: str) -> Pods | Hosts:
    """Parse an item that selects containers or hosts. Raises InvalidValue if it is malformed."""
    if text.startswith(f"!{HOST}"):
        raise InvalidValue(_NOT_EXCLUDED, remedy=_NAME_THE_ALLOWED)
    if not text.startswith(HOST):
        return _pods(text)
    refuse_list(text)
    name = text.removeprefix(HOST).lower()
    if name != model.ALL_HOSTS and not HOST_NAME.fullmatch(name):
        remedy = f"write one whole name or ID from `weavemesh status peers`, like {HOST}vps1, or {HOST}* for all hosts"
        raise InvalidValue(f"{text!r} does not name a host", remedy=remedy)
    return Hosts(name)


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
