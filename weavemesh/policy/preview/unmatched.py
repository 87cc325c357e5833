"""Finds the selectors that match nothing that runs, and the most similar label for each. This module does no I/O."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from difflib import SequenceMatcher
from functools import cached_property, lru_cache, partial
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from msgspec.structs import replace

from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.mesh.directory.model import CLUSTER_LABEL, Entry
from weavemesh.policy import codes, model
from weavemesh.policy.preview.requests import HostInventory, Inventory, Member, UnmatchedSelector
from weavemesh.policy.selector import Requirement, Selector
from weavemesh.policy.stable_labels import stable_labels

WARNINGS_MAX: Final = 20
"""Maximum number of warnings. The search for the nearest label takes about a millisecond for each."""
_NEIGHBOURS: Final = 8
"""Number of labels to compare on either side of a misspelt one, in each sorted list."""
_COMPARED_MAX: Final = 64
"""Maximum number of characters to compare."""
_TYPO_RATIO: Final = 0.7
"""The similarity from which an exception that matches nothing counts as misspelt. Most just have nothing to except."""
_NEAR_RATIO: Final = 0.6
"""The similarity from which a label is suggested. `role=admin` is no substitute for `role=family`."""
_ANY_ADDRESS: Final = IPv4Address(0)
_OUTSIDE: Final = ("internet", "world", "public", "external", "outside", "wan", "lan", "localhost")


class _Finding(NamedTuple):
    policy: str
    selector: str
    missing: Requirement | None
    """The condition, with at most one value, whose label nothing has. None if only the combination is missing."""


def unmatched(policies: Sequence[model.Policy], inventory: Inventory) -> tuple[list[UnmatchedSelector], list[Problem]]:
    """Return the selectors and values that match nothing, and warnings about the first of them."""
    selectors = (pods.pods for policy in policies for pods in (policy.subject, *policy.pod_peers))
    labels = _Labels(inventory, {condition.key for selector in selectors for condition in selector.requirements})
    alike: dict[tuple[str, Requirement | None], list[_Finding]] = defaultdict(list)
    for finding in dict.fromkeys(finding for policy in policies for finding in _findings(policy, labels)):
        alike[finding.selector, finding.missing].append(finding)
    listed, warnings = list[UnmatchedSelector](), list[Problem]()
    for (selector, missing), findings in alike.items():
        nearest = None
        if len(warnings) < WARNINGS_MAX:
            nearest = labels.nearest(missing) if missing else None
            warnings.append(_warning(findings, nearest=nearest))
        listed += (UnmatchedSelector(policy=one.policy, selector=selector, nearest=nearest) for one in findings)
    if more := len(alike) - len(warnings):
        remedy = "check them against the labels in `weavemesh ps --all`"
        warnings.append(codes.RULE_INEFFECTIVE(f"{more} more selectors match nothing that runs", remedy=remedy))
    return listed, warnings


def misspelt(labels: Mapping[str, str], policies: Sequence[model.Policy]) -> dict[tuple[str, str], str]:
    """Map each of the labels that no policy names to the similar one that a policy names, if there is one."""
    named: dict[str, set[str]] = defaultdict(set)
    for pods in (pods for policy in policies for pods in (policy.subject, *policy.pod_peers)):
        for condition in pods.pods.requirements:
            named[condition.key].update(condition.values)
    # A selector without a value names its key with any value.
    pairs = ((key, value) for key, values in named.items() for value in values or labels.values())
    members = tuple(Member(0, "", "container", labels={key: value}) for key, value in pairs)
    known = _Labels(Inventory(hosts=(HostInventory(peer="", members=members),)), {*labels})
    parts = {(key, value): Requirement(key, "In", (value,)) for key, value in sorted(labels.items())}
    return {
        label: nearest
        for label, part in parts.items()
        if not known.has(part) and known.is_typo(part) and (nearest := known.nearest(part))
    }


def _findings(policy: model.Policy, labels: "_Labels") -> Iterator[_Finding]:
    # A `deny` rule has each selector twice, for pods and for containers, and one match is enough.
    matches: dict[tuple[Selector, Selector], bool] = {}
    for peer in (policy.subject, *policy.pod_peers):
        key = peer.pods, peer.namespaces
        matches[key] = matches.get(key) or labels.has_match(peer)
    for (pods, namespaces), matching in matches.items():
        conditions = (*pods.requirements, *namespaces.requirements)
        missing = [part for condition in conditions for part in _parts(condition) if not labels.has(part)]
        wanted = dict.fromkeys(part for part in missing if part.operator in ("In", "Exists"))
        if conditions and not matching:
            yield _Finding(policy.name, str(Selector(conditions)), next(iter(wanted), None))
        else:
            yield from (_Finding(policy.name, str(part), part) for part in wanted)
        yield from (
            _Finding(policy.name, str(part), part) for part in missing if part not in wanted and labels.is_typo(part)
        )


def _parts(condition: Requirement) -> list[Requirement]:
    return [Requirement(condition.key, condition.operator, (value,)) for value in condition.values] or [condition]


def _warning(findings: Sequence[_Finding], *, nearest: str | None) -> Problem:
    """Return one warning for a selector, however many policies have it."""
    finding, names = findings[0], abridged([one.policy for one in findings], at_most=3)
    missing, remedy = finding.missing, "check it against the labels in `weavemesh ps --all`"
    sentence = f"`{finding.selector}` in {names} matches nothing that runs"
    if missing and missing.operator == "Exists" and str(missing) == finding.selector:
        sentence = f"`{missing}` in {names} is read as a label, which no container has yet"
    elif missing and missing.operator in ("NotIn", "DoesNotExist"):
        sentence = f"`{missing}` in {names} excepts nothing that runs"
    if missing and not missing.values and missing.key.lower() in _OUTSIDE:
        remedy = "in a rule, write `any` or a network such as 198.51.100.0/24 for addresses outside the mesh"
    elif nearest:
        remedy = f"the nearest label is `{nearest}`"
    return codes.RULE_INEFFECTIVE(sentence, remedy=remedy, subject=finding.policy)


class _Labels:
    """The labels of all that runs. A pod's namespace counts as one of them."""

    def __init__(self, inventory: Inventory, keys: set[str]) -> None:
        """`keys` are those that selectors use."""
        members = [member for host in inventory.hosts for member in host.members if member.kind != "host"]
        self._members = members + [replace(pod, labels=labels) for pod in members for labels in pod.label_sets]
        self._having: dict[tuple[str, str | None], set[int]] = defaultdict(set)
        """The positions of the members with a label, or with its key and any value."""
        for number, member in enumerate(self._members):
            for key in keys.intersection(member.labels):
                self._having[key, member.labels[key]].add(number)
                self._having[key, None].add(number)
            if member.namespace:
                self._having[model.NAMESPACE_NAME, member.namespace].add(number)
        self._words: dict[str | None, _Words] = {}
        self._matches: dict[model.Pods, bool] = {}
        self._typo_checks_left = 2 * WARNINGS_MAX

    def has(self, part: Requirement) -> bool:
        return bool(self._having.get((part.key, next(iter(part.values), None))))

    def has_match(self, pods: model.Pods) -> bool:
        if pods not in self._matches:
            conditions = (*pods.pods.requirements, *pods.namespaces.requirements)
            of_pods = {*pods.pods.requirements}
            options: list[Sequence[Collection[int]]] = [
                [self._having[condition.key, value] for value in condition.values or [None]]
                for condition in conditions
                if condition.operator == "In" or (condition.operator == "Exists" and condition in of_pods)
            ]
            fewest = min(options, key=lambda sets: sum(map(len, sets)), default=[range(len(self._members))])
            members = (self._members[number] for numbers in fewest for number in numbers)
            entries = (Entry(_ANY_ADDRESS, "", one.kind, one.namespace, one.labels) for one in members)
            self._matches[pods] = bool(conditions) and any(pods.matches(entry, {}) for entry in entries)
        return self._matches[pods]

    @cached_property
    def _values(self) -> dict[str, set[str]]:
        values: dict[str, set[str]] = defaultdict(set)
        for member in self._members:
            for key, value in member.labels.items():
                values[key].add(value)
            if member.namespace:
                values[model.NAMESPACE_NAME].add(member.namespace)
        return values

    def is_typo(self, part: Requirement) -> bool:
        self._typo_checks_left -= 1
        nearest = self.nearest(part) if self._typo_checks_left >= 0 and part.key != CLUSTER_LABEL else None
        key, _, value = (nearest or "").partition("=")
        pairs = zip((part.key, *part.values), (key, value), strict=False)
        return all(_similarity(written, existing) >= _TYPO_RATIO for written, existing in pairs)

    def nearest(self, part: Requirement) -> str | None:
        """Return the most similar label, if any. A container's name stands for the label that would select it."""
        word = next(iter(part.values), part.key)
        key = max(self._sorted(None).around(part.key), key=partial(_similarity, part.key), default=None)
        if key is None:
            return None
        labels = [(key, value) for value in self._sorted(key).around(word)]
        labels += [(other, word) for other in sorted(self._values) if word in self._values[other]][:_NEIGHBOURS]

        def score(label: tuple[str, str]) -> float:
            of_key, of_value = _similarity(part.key, label[0]), _similarity(word, label[1])
            # A wrong key is a likelier mistake than a value that has nothing in common with the right one.
            return 0.8 * of_key + of_value if part.values else 1.8 * max(of_key, of_value)

        best = max(labels, key=score)
        named = self._by_name.get(word.lower())
        own = stable_labels(named.labels) if named and score(best) < 1.5 else {}
        closeness = max(_similarity(word, text) for text in (best[1:] if part.values else best))
        # One wrong letter is half of a short word.
        is_similar = closeness >= (_NEAR_RATIO if word[3:] else 0.5) or word.lower().startswith(best[1].lower() or " ")
        return ",".join(map("=".join, own.items() or [best])) if own or is_similar else None

    @cached_property
    def _by_name(self) -> dict[str, Member]:
        return {member.name.lower(): member for member in self._members}

    def _sorted(self, key: str | None) -> "_Words":
        """Return the values of a key, or for None the keys."""
        if key not in self._words:
            self._words[key] = _Words(self._values if key is None else self._values[key])
        return self._words[key]


class _Words:
    """Finds a few candidates among many words. One typing mistake leaves a word's start or its end intact."""

    def __init__(self, words: Collection[str]) -> None:
        self._orders = [(sorted(words, key=order), order) for order in (str.lower, _backwards)]

    def around(self, word: str) -> list[str]:
        places = ((words, bisect_left(words, order(word), key=order)) for words, order in self._orders)
        return sorted({near for words, at in places for near in words[max(at - _NEIGHBOURS, 0) : at + _NEIGHBOURS]})


def _backwards(word: str) -> str:
    return word.lower()[::-1]


@lru_cache(maxsize=256)
def _similarity(first: str, second: str) -> float:
    """Return a number from 0 to 1. Case does not count, and swapped letters count half."""
    matcher = SequenceMatcher(None, first.lower()[:_COMPARED_MAX], second.lower()[:_COMPARED_MAX])
    return (matcher.ratio() + matcher.quick_ratio()) / 2
