"""Finds the selectors and empty values for which `apply` refuses a valid policy. This module does no I/O.

The parser cannot refuse them, because stored and signed policies must keep their meaning.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_interface, ip_network
from itertools import groupby, islice
from typing import Any, Final

from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.policy.alternatives import false_exceptions, self_cancelling_rules
from weavemesh.policy.bare_words import KnownNames, Mistake, Place, bare_words, word_mistake
from weavemesh.policy.formats.read import Written
from weavemesh.policy.formats.short_form import ANY, is_peer, peer_lists, selector_of
from weavemesh.policy.label_values import DOUBTS_MAX, has_doubtful_values, value_mistakes
from weavemesh.policy.model import DIRECTIONS, NAMESPACE_NAME, Network, Policy, ShortFormPolicy
from weavemesh.policy.selector import Requirement, Selector
from weavemesh.policy.twins import MeshNetworks, networks_of

_NOT_EMPTY: Final = {
    "from": "remove `from` to allow every source",
    "to": "remove `to` to allow every destination",
    "ports": "remove `ports` to allow every port",
    "podSelector": "write `podSelector: {}` for all",
    "namespaceSelector": "write `namespaceSelector: {}` for all",
    "matchLabels": "write `matchLabels: {}` for all",
    "matchExpressions": "write `matchLabels: {}` in its place for all",
}
"""The fields of Kubernetes' formats that match everything if they are left empty, and how to say that on purpose."""


def needs_names(policies: Iterable[Written]) -> bool:
    """Return whether the verdict on these policies depends on what runs in the mesh."""
    return any(any(words_of(written)) or has_doubtful_values(written.policy) for written in policies)


def words_of(written: Written) -> Iterator[tuple[Place, Requirement]]:
    """Yield the bare words of a policy in the short form. The formats of Kubernetes spell `Exists` out."""
    for place in _places(written):
        yield from ((place, word) for word in _words_at(place))


def _words_at(place: Place) -> list[Requirement]:
    return bare_words(selector_of(place.text, in_rule=place.field in ("from", "to")))


def mistakes(written: Written, *, known: KnownNames, mesh: MeshNetworks) -> Iterator[Mistake]:
    """Yield the reasons to refuse a policy."""
    policy = written.policy
    if isinstance(policy, ShortFormPolicy):
        yield from _empty_selectors(written)
    else:
        yield from _empty_fields(written.document["spec"])
        yield from _ignored_rules(written)
    yield from _host_bits(written)
    yield from _ignored_items(written)
    # The remedy for a false exception replaces the whole list, so it comes before those for the list's words.
    for field, peers in _rules(written):
        yield from false_exceptions(field, peers, known=known, mesh=mesh)
    for place in _places(written):
        found = (word_mistake(word, place, known=known) for word in _words_at(place))
        yield from islice(filter(None, found), DOUBTS_MAX)
    yield from value_mistakes(policy, known=known)
    yield from self_cancelling_rules(policy) if isinstance(policy, ShortFormPolicy) else ()
    yield from _subject_mistakes(policy.subject.pods)
    yield from _denied_groups(policy)


def _rules(written: Written) -> Iterator[tuple[str, list[Any]]]:
    """Yield the field `from` or `to` of each rule in the short form, and its items."""
    for given in written.document.get("policies", {}).values():
        yield from peer_lists(given)


def _places(written: Written) -> Iterator[Place]:
    for given in written.document.get("policies", {}).values():
        yield Place("for", given["for"])
    for field, peers in _rules(written):
        for peer in peers:
            if isinstance(peer, str):
                yield Place(field, peer, is_alone=len(peers) == 1)
            elif "labels" in peer:
                yield Place("labels", peer["labels"])


def _empty_selectors(written: Written) -> Iterator[Mistake]:
    for place in _places(written):
        if not place.text:
            every = "every pod" if place.field == "labels" else "every container"
            remedy = f"write {place.line('app=web')} with your label, or {place.line(ANY)} to match anything"
            yield Mistake(f"`{place.field}` has an empty value, which matches {every}", remedy)
    for field, peers in _rules(written):
        if not peers:
            direction = "in" if field == "from" else "out"
            remedy = f"write `{field}: any` to allow all, or leave the rule out; `{direction}: none` allows nothing"
            yield Mistake(f"`{field}` is an empty list", remedy)


def _empty_fields(part: object) -> Iterator[Mistake]:
    for key, value in part.items() if isinstance(part, dict) else enumerate(part) if isinstance(part, list) else ():
        # Generators write `matchExpressions: []` and the like beside the field that selects.
        is_unused = isinstance(part, dict) and str(key).startswith("match") and any(part.values())
        if key in _NOT_EMPTY and value in (None, []) and not is_unused:
            yield Mistake(f"`{key}` is empty, so it restricts nothing", f"fill it in, or {_NOT_EMPTY[key]}")
        yield from _empty_fields(value)


def _ignored_rules(written: Written) -> Iterator[Mistake]:
    """Yield the directions for which a NetworkPolicy has rules, although it leaves them unrestricted."""
    spec = written.document["spec"]
    for direction in DIRECTIONS if written.document["kind"] == "NetworkPolicy" else ():
        rules = spec.get(direction)
        is_meant = any(rules or ()) or (direction in spec and not spec.get("policyTypes"))
        if is_meant and written.policy.rules(direction) is None:
            yield Mistake(
                f"`{direction}` has no effect, because `policyTypes` lacks {direction.title()}",
                f"write `policyTypes: [Ingress, Egress]`, or remove `{direction}`",
            )


def _ignored_items(written: Written) -> Iterator[Mistake]:
    """Yield the malformed items beside `any`. The parser skips them, although they can only be meant as exceptions."""
    for field, peers in _rules(written):
        for text in peers if ANY in peers else ():
            if isinstance(text, str) and not is_peer(text):
                label = text.removeprefix("!") if re.fullmatch(r"![\w./-]+=[\w.-]+", text) else "app=test"
                remedy = f"write `{field}: {label.replace('=', '!=')}` alone for all other containers"
                yield Mistake(f"`{text}` excepts nothing, because only networks can be excepted from `any`", remedy)


def _host_bits(written: Written) -> Iterator[Mistake]:
    """Yield the networks such as 10.32.0.3/12, which the parser widens without a word."""
    peers = (peer for _, peers in _rules(written) for peer in peers if isinstance(peer, str))
    for text in (*peers, *_blocks(written.document.get("spec"))):
        try:
            given = ip_interface(text.removeprefix("!"))
        except ValueError:
            continue
        if given.network.network_address != given.ip:
            one, whole = (
                f'"!{part}"' if text.startswith("!") else part for part in (ip_network(given.ip), given.network)
            )
            yield Mistake(f"{text} has host bits set", f"write {one} for one address, or {whole} for the network")


def _blocks(part: object, field: str = "") -> Iterator[str]:
    """Yield the networks in a part of a Kubernetes policy, as they are written."""
    if isinstance(part, dict) and field != "matchLabels":
        for key, value in part.items():
            yield from _blocks(value, key)
    elif isinstance(part, list):
        for item in part:
            yield from _blocks(item, field)
    elif isinstance(part, str) and field in ("cidr", "except", "networks"):
        yield part


def _subject_mistakes(subject: Selector) -> Iterator[Mistake]:
    for key, requirements in groupby(subject.requirements, key=lambda requirement: requirement.key):
        conditions = Selector(tuple(requirements))
        values = sorted({value for requirement in conditions.requirements for value in requirement.values})
        if not _can_match(conditions):
            remedy = "remove one of them"
            if all(requirement.operator == "In" for requirement in conditions.requirements):
                others = (requirement for requirement in subject.requirements if requirement.key != key)
                either = Selector.of(Requirement(key, "In", tuple(values)), *others)
                remedy = f"write {Place('for', '').line(str(either))}"
            yield Mistake(f"`{conditions}` selects nothing, because a container must meet all conditions", remedy)
            return
        if key in (NAMESPACE_NAME, CLUSTER_LABEL) and not conditions.matches({}):
            yield Mistake(
                f"`{conditions}` selects nothing, because containers have no namespace or cluster",
                "leave that condition out, and apply policies for pods with `kubectl`",
            )


def _can_match(conditions: Selector) -> bool:
    """Return whether some value of a label, or its absence, meets all these conditions on it."""
    if conditions.matches({}):
        return True
    if any(condition.operator == "DoesNotExist" for condition in conditions.requirements):
        return False
    wanted = [{*condition.values} for condition in conditions.requirements if condition.operator == "In"]
    unwanted = (condition.values for condition in conditions.requirements if condition.operator == "NotIn")
    return not wanted or bool(set.intersection(*wanted).difference(*unwanted))


def _denied_groups(policy: Policy) -> Iterator[Mistake]:
    denied: Sequence[Network] = [
        network for rule in policy.egress or () if rule.action == "deny" for network in networks_of(rule)
    ]
    for network in denied:
        if ip_network(network.block).is_multicast:
            yield Mistake(
                f"{network.block} denies nothing, because rules see the members of a multicast group",
                "remove it, and select the members by their labels",
            )
