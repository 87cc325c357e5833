"""Finds the selectors and empty values for which `apply` refuses a valid policy. This module does no I/O.

The parser cannot refuse them, because stored and signed policies must keep their meaning.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Any, Final, NamedTuple

from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.policy.bare_words import KnownNames, Mistake, Place, bare_words, word_mistake
from weavemesh.policy.formats.short_form import ANY, is_peer, selector_of
from weavemesh.policy.model import DIRECTIONS, NAMESPACE_NAME, Network, Pods, Policy, ShortFormPolicy
from weavemesh.policy.selector import Requirement, Selector
from weavemesh.policy.twins import MeshNetworks, networks_of

_LIKE_PLACEHOLDER: Final = re.compile(r"|None|null|.*[*${<].*")
_FIELDS: Final = {"in": "from", "out": "to"}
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


class Written(NamedTuple):
    """A policy of a file, with the document that has only this policy."""

    policy: Policy
    document: Mapping[str, Any]


def needs_names(policies: Iterable[Written]) -> bool:
    """Return whether the verdict on these policies depends on what runs in the mesh."""
    return any(
        any(words_of(written))
        or any(_placeholders(pods) for pods in (written.policy.subject, *written.policy.pod_peers))
        for written in policies
    )


def words_of(written: Written) -> Iterator[tuple[Place, Requirement]]:
    """Yield the bare words of a policy in the short form. The formats of Kubernetes spell `Exists` out."""
    for place in _places(written):
        selector = selector_of(place.text, in_rule=place.field in _FIELDS.values())
        yield from ((place, word) for word in bare_words(selector))


def mistakes(written: Written, *, known: KnownNames, mesh: MeshNetworks) -> Iterator[Mistake]:
    """Yield the reasons to refuse a policy."""
    policy = written.policy
    if isinstance(policy, ShortFormPolicy):
        yield from _empty_selectors(written)
    else:
        yield from _empty_fields(written.document["spec"])
        yield from _ignored_rules(written)
    yield from filter(None, (word_mistake(word, place, known=known) for place, word in words_of(written)))
    yield from _ignored_items(written)
    yield from _false_exceptions(written, mesh)
    yield from _subject_mistakes(policy.subject.pods)
    yield from _denied_groups(policy)
    for pods in (policy.subject, *policy.pod_peers):
        for requirement, value in _placeholders(pods):
            if not known.has_label(requirement.key, value):
                key, is_negated = requirement.key, requirement.operator == "NotIn"
                other = f'`"!{key}"` for containers without the label' if is_negated else f"`{key}` for any value"
                yield Mistake(
                    f"`{requirement}` has an empty value or a placeholder, which is compared literally",
                    f"fill in the value, or write {other}",
                )


def _rules(written: Written) -> Iterator[tuple[str, list[Any]]]:
    """Yield the field `from` or `to` of each rule in the short form, and its items."""
    for given in written.document.get("policies", {}).values():
        for direction, field in _FIELDS.items():
            for rule in given[direction] if isinstance(given.get(direction), list) else ():
                yield field, rule[field] if isinstance(rule[field], list) else [rule[field]]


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


def _false_exceptions(written: Written, mesh: MeshNetworks) -> Iterator[Mistake]:
    """Yield the negated selectors that look like exceptions to the rest of their list, but are alternatives to it."""
    for field, peers in _rules(written):
        texts = [peer for peer in peers if isinstance(peer, str)]
        for text in texts:
            selector = selector_of(text)
            if not (selector and selector.requirements and selector.matches({})):
                continue
            others = [peer for peer in peers if peer != text and _admits_containers(peer, mesh)]
            if not others:
                continue
            selectors = [peer for peer in others if isinstance(peer, str) and selector_of(peer)]
            remedy = f"write `{field}: {json.dumps(text)}` alone for all other containers"
            if selectors and ANY not in others:
                joined = json.dumps(f"{selectors[0]},{text}")
                remedy = f"write {joined} as one item for an exception, or give the alternative a rule of its own"
            yield Mistake(f"`{text}` excepts nothing, because the items of a list are alternatives", remedy)


def _admits_containers(peer: object, mesh: MeshNetworks) -> bool:
    if not isinstance(peer, str) or peer == ANY or selector_of(peer):
        return True
    try:
        return any(ip_network(peer, strict=False).overlaps(network) for network in mesh)
    except ValueError:
        return False


def _subject_mistakes(subject: Selector) -> Iterator[Mistake]:
    for key in dict.fromkeys(requirement.key for requirement in subject.requirements):
        conditions = Selector(tuple(requirement for requirement in subject.requirements if requirement.key == key))
        values = sorted({value for requirement in conditions.requirements for value in requirement.values})
        samples: list[dict[str, str]] = [{}, *({key: value} for value in (*values, "\0"))]
        if not any(map(conditions.matches, samples)):
            remedy = f'write `for: "{key} in ({", ".join(values)})"`' if values[1:] else "remove one of them"
            yield Mistake(f"`{conditions}` selects nothing, because a container must meet all conditions", remedy)
        elif key in (NAMESPACE_NAME, CLUSTER_LABEL) and not conditions.matches({}):
            yield Mistake(
                f"`{conditions}` selects nothing, because containers have no namespace or cluster",
                "leave that condition out, and apply policies for pods with `kubectl`",
            )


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


def _placeholders(pods: Pods) -> list[tuple[Requirement, str]]:
    return [
        (requirement, value)
        for requirement in (*pods.pods.requirements, *pods.namespaces.requirements)
        for value in requirement.values
        if _LIKE_PLACEHOLDER.fullmatch(value)
    ]
