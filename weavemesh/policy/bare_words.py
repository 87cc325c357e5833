"""Tells a label without a value from a name or keyword that was written in its place. This module does no I/O.

`for: db` selects the containers that have a label called `db`. That is valid, and those containers may not have started
yet. So the word counts as a mistake only if no container has such a label, and it plainly stands for something else.
Beside other conditions it is more likely a label, and gets only a warning.
"""

import json
import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, cached_property
from typing import Final, NamedTuple

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.mesh.directory.model import SERVICE_LABEL, SERVICES_LABEL, Entry
from weavemesh.mesh.directory.names import relative
from weavemesh.mesh.directory.requests import NameStatus, names_called
from weavemesh.policy import codes
from weavemesh.policy.model import Policy, ShortFormPolicy
from weavemesh.policy.selector import Requirement, Selector
from weavemesh.policy.stable_labels import selectable_labels, stable_labels

_LIKE_ANY: Final = re.compile(r"(?i)all|(any|every)(one|body|thing|where)?")
_LIKE_NONE: Final = re.compile(r"(?i)no(ne|body|thing|where)|null|nil")
_LIKE_ADDRESS_OR_ID: Final = re.compile(r"-?[0-9./]+|[0-9a-f]{12}|[0-9a-f]{64}")
_LIKE_PORT: Final = re.compile(r"(?i)(tcp|udp|sctp)/\d+(-\d+)?")


class Mistake(NamedTuple):
    sentence: str
    remedy: str
    guess: Requirement | None = None
    """The condition, if it could be right, and only what runs at the moment speaks against it."""
    is_refused: bool = True
    """False if it gets only a warning."""


class Place(NamedTuple):
    """A text in a field of the short form."""

    field: str
    text: str
    is_alone: bool = True
    """False if it is one of several items of a list."""

    def line(self, selector: str) -> str:
        """Return, for a remedy, the line that has `selector` in place of the text."""
        quoted = json.dumps(selector) if re.search("^!|,", selector) else selector
        return f"`{self.field}: {quoted}`" if self.is_alone else f"`{quoted}` in its place"


class KnownNames(Struct, frozen=True, kw_only=True, dict=True):
    """What runs in the mesh, and the names that it has."""

    entries: Sequence[NameStatus] = ()
    aliases: Mapping[str, Sequence[str]] = {}
    """The addresses behind the service names and network aliases that were asked for."""
    hosts: Collection[str] = ()
    """The lower-case names of all hosts, including those that are off."""
    signed: Collection[str] = ()
    """The keys of `names` in the mesh file."""
    domain: str | None = None

    def has_label(self, key: str, value: str) -> bool:
        return (key, value) in self._labels

    def has_key(self, key: str, *, of_pods: bool = False) -> bool:
        return (key, of_pods) in self._keys

    def has_own_key(self, key: str) -> bool:
        """Return whether a container has this label, apart from the `name` that Red Hat's images carry."""
        return self._has_own_name_label if key == "name" else self.has_key(key)

    @cached_property
    def _has_own_name_label(self) -> bool:
        return any("name" in entry.labels and "com.redhat.component" not in entry.labels for entry in self.entries)

    def related(self, word: str) -> list[NameStatus]:
        """Return the entries that a word could name in any way, so that no search has to go through all of them."""
        name = relative(word, self.domain)
        numbers = {number for key in (word, name, _stem(word)) for number in self._by_word.get(key, ())}
        addresses = {*(self.entries[number].addresses[0] for number in numbers), *self.aliases.get(name, ())}
        numbers.update(number for address in addresses for number in self._by_word.get(address, ()))
        return [self.entries[number] for number in sorted(numbers)]

    def with_word(self, word: str) -> list[NameStatus]:
        """Return the entries that have exactly this word, for example as the value of a label."""
        return [self.entries[number] for number in self._by_word.get(word, ())]

    @cached_property
    def _by_word(self) -> dict[str, list[int]]:
        by_word = defaultdict(list)
        for number, entry in enumerate(self.entries):
            services = entry.labels.get(SERVICES_LABEL, "").split(",")
            for word in {_stem(entry.name), *entry.addresses, *entry.exports, *services, *entry.labels.values()}:
                by_word[word].append(number)
        return by_word

    @cached_property
    def _labels(self) -> set[tuple[str, str]]:
        return {label for entry in self.entries for label in entry.labels.items()}

    @cached_property
    def _keys(self) -> set[tuple[str, bool]]:
        return {(key, bool(entry.namespace)) for entry in self.entries for key in entry.labels}


def _stem(name: str) -> str:
    """Return a name without the namespace, cluster, host and domain that can qualify it."""
    return name.lower().rpartition("/")[2].partition(".")[0]


def bare_words(selector: Selector | None) -> list[Requirement]:
    """Return the conditions without a value, except those for the labels that weavemesh sets itself."""
    requirements = selector.requirements if selector else ()
    return [word for word in requirements if not word.values and not word.key.startswith("weavemesh.io/")]


def word_mistake(word: Requirement, place: Place, *, known: KnownNames) -> Mistake | None:
    """Return the mistake if a bare word is no label, but a keyword, a port or a name."""
    if known.has_key(word.key, of_pods=place.field == "labels"):
        return None
    is_negated, is_only = word.operator == "DoesNotExist", "," not in place.text
    place = place._replace(is_alone=place.is_alone and is_only)
    name, as_label = relative(word.key, known.domain), f"`{word}` is read as a label that no container has"
    if _LIKE_PORT.fullmatch(word.key):
        remedy = f"leave it out, and add `ports: {word.key.lower()}` to the rule"
        return Mistake(f"`{word}` is read as a label, not as a port", remedy)
    if _LIKE_ANY.fullmatch(word.key) and not is_negated:
        return Mistake(as_label, f"write {place.line('any')}" if is_only else "leave it out")
    if _LIKE_NONE.fullmatch(word.key) and place.field in ("from", "to") and not is_negated:
        nothing = f"write `{'in' if place.field == 'from' else 'out'}: none` to allow nothing"
        return Mistake(as_label, nothing if place.is_alone else f"leave it out, or {nothing}")
    patterns = (_LIKE_ANY, _LIKE_NONE, _LIKE_ADDRESS_OR_ID)
    is_no_label = name != word.key.lower() or any(pattern.fullmatch(word.key) for pattern in patterns)
    meant = meant_labels(word.key, known=known, of_pods=place.field == "labels")
    if meant and (listed := _unbracketed_list(word, place, known=known)):
        return listed
    if not (is_only or is_no_label):
        remedy = f"if you mean that, give its containers the label `{word.key}`"
        return Mistake(f"{as_label}, not as {meant[0]}", remedy, guess=word, is_refused=False) if meant else None
    if meant:
        what, labels = meant
        selector, scope = selection(labels or {"app": name}, is_negated=is_negated, known=known)
        first = "" if labels else f"give it the label app={name}, and "
        sentence, remedy = f"{as_label}, not as {what}", f"{first}write {place.line(selector)}{scope}"
    elif name in known.hosts:
        sentence = f"{as_label}, not as the host of that name"
        remedy = f"write {place.line(f'host:{name}')} in the mesh file"
        if place.field not in ("for", "from", "to") or is_negated or not is_only:
            remedy = f"a host must stand alone, and cannot be excepted; write {place.line('app=web')}"
            remedy += " with your label"
    elif is_no_label or name in known.signed:
        sentence, remedy = as_label, f"write {place.line('app=web')} with a label from `weavemesh ps --all`"
    else:
        return None
    if is_no_label:
        return Mistake(sentence, remedy)
    return _guess(word, sentence, remedy)


def _guess(word: Requirement, sentence: str, remedy: str) -> Mistake:
    with_value = f"{word.key}{'=' if word.operator == 'Exists' else '!='}true"
    return Mistake(sentence, f"{remedy}; if you do mean a label, give it a value, as in `{with_value}`", guess=word)


def _unbracketed_list(word: Requirement, place: Place, *, known: KnownNames) -> Mistake | None:
    """Return the mistake in `app=db,web`, where the word is another value of a label in the same selector."""
    conditions = Selector.parse(place.text).requirements if word.operator == "Exists" else ()
    for condition in conditions:
        if condition.values and known.has_label(condition.key, word.key):
            words = [one for one in conditions if one.operator == "Exists" and known.has_label(condition.key, one.key)]
            values = tuple(dict.fromkeys((*condition.values, *(one.key for one in words))))
            others = (one for one in conditions if one != condition and one not in words)
            selector = Selector.of(Requirement(condition.key, condition.operator, values), *others)
            sentence = f"`{word}` is read as a label that no container has, not as a value of `{condition.key}`"
            remedy = f"write {place._replace(is_alone=place.field in ('for', 'labels')).line(str(selector))}"
            return _guess(word, sentence, remedy)
    return None


def selection(labels: Mapping[str, str], *, is_negated: bool, known: KnownNames) -> tuple[str, str]:
    """Return the selector that matches or excepts these labels, and a clause if several containers have them."""
    pairs = [*labels.items()][-1 if is_negated else 0 :]
    selector = ",".join(f"{key}{'!=' if is_negated else '='}{value}" for key, value in pairs)
    candidates = known.with_word(pairs[-1][1])
    count = sum(all(entry.labels.get(key) == value for key, value in pairs) for entry in candidates)
    verb = "excepts" if is_negated else "selects"
    return selector, f", which {verb} all {count} containers with that label" if count > 1 else ""


def meant_labels(
    word: str, *, known: KnownNames, of_pods: bool, by_value: bool = True
) -> tuple[str, Mapping[str, str]] | None:
    """Return what a word names, and the labels that select it, which are empty if it has none."""
    name = relative(word, known.domain)
    entries = [entry for entry in known.related(word) if entry.kind != "host" and bool(entry.namespace) == of_pods]
    called = {entry.addresses[0] for entry in names_called(entries, word, domain=known.domain)}
    for entry in entries:
        if entry.kind != "custom" and entry.addresses[0] in (*called, *known.aliases.get(name, ())):
            return f"the name of {entry.name}" if entry.name != word else "a name", stable_labels(entry.labels)
    for labels in {id(entry.labels): entry.labels for entry in entries}.values():
        if name in labels.get(SERVICES_LABEL, "").split(","):
            return "the Compose service", {SERVICE_LABEL: name}
        if by_value and word in labels.values():
            for key, value in selectable_labels(labels).items():
                if value == word:
                    return "a label's value", {key: value}
    return None


def unprotected(
    policies: Iterable[Policy], own: Collection[Entry], *, everything: Callable[[], Iterable[Entry]]
) -> Iterator[Problem]:
    """Yield a problem for each policy whose `for` is a keyword or the name of a container in `own`, and not a label.

    `apply` cannot refuse a name whose container starts later, and earlier releases did not refuse these words.
    `everything` lists the containers of all hosts.
    """
    by_name = {name: entry for entry in reversed([*own]) for name in _names_of(entry)}
    keys = cache(lambda: {key for entry in everything() for key in entry.labels})
    for policy in policies:
        for word in bare_words(policy.subject.pods) if isinstance(policy, ShortFormPolicy) else ():
            is_keyword = bool(_LIKE_ANY.fullmatch(word.key))
            meant = next(iter(own), None) if is_keyword else by_name.get(word.key.lower())
            if meant is None or word.operator != "Exists" or word.key in keys():
                continue
            labels = stable_labels(meant.labels)
            selector = ",".join(f"{key}={value}" for key, value in (labels or {"app": word.key}).items())
            first = "" if labels or is_keyword else f"give it the label {selector}, "
            yield codes.RULE_INEFFECTIVE(
                f"{policy.name} does not protect {meant.name}, because no container has a label called `{word}`",
                remedy=f"{first}write {Place('for', word.key).line('any' if is_keyword else selector)}, and apply the "
                "policy again",
                subject=policy.name,
            )


def _names_of(entry: Entry) -> tuple[str, ...]:
    details = entry.description
    return entry.name.lower(), *(details.aliases if details else ())
