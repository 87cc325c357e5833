"""Finds conditions such as `app=db;` and `name=db`, which look right but match nothing. This module does no I/O."""

import re
from collections.abc import Iterator
from itertools import islice
from typing import Final

from weavemesh.policy.bare_words import KnownNames, Mistake, meant_labels, selection
from weavemesh.policy.model import Policy
from weavemesh.policy.selector import EVERYTHING, Requirement

_PLACEHOLDER: Final = re.compile(r"None|null|\*|[${<].*")
_LIKE_PLACEHOLDER: Final = re.compile(r"|.*[*${<].*")
_SYNTAX: Final = re.compile(r"""[|;]|[\w\s]#|^["'~]|["']$""")
DOUBTS_MAX: Final = 20
"""Maximum number of mistakes to report in the words of a selector or the values of a condition. Each quotes all."""
NAME_KEYS: Final = ("name", "container", "container_name", "service", "hostname", "host", "node")
_HOST_KEYS: Final = ("hostname", "host", "node")


def has_doubtful_values(policy: Policy) -> bool:
    """Return whether `value_mistakes` needs to know what runs in the mesh."""
    return any(
        condition.key in NAME_KEYS or _is_doubtful(value)
        for condition in policy_conditions(policy)
        for value in condition.values
    )


def policy_conditions(policy: Policy) -> list[Requirement]:
    """Return the conditions of all selectors in a policy."""
    selectors = (selector for pods in (policy.subject, *policy.pod_peers) for selector in (pods.pods, pods.namespaces))
    return [condition for selector in selectors for condition in selector.requirements]


def value_mistakes(policy: Policy, *, known: KnownNames) -> Iterator[Mistake]:
    """Yield the mistakes in a policy's values. A value that a running container has is no mistake."""
    for condition in policy_conditions(policy):
        values = [
            value for value in condition.values if _is_doubtful(value) and not known.has_label(condition.key, value)
        ]
        for value in values[:DOUBTS_MAX]:
            yield _placeholder(condition, value) if _is_placeholder(value) else _syntax(condition, value, known=known)
    for pods in (policy.subject, *policy.pod_peers):
        for condition in pods.pods.requirements if pods.namespaces == EVERYTHING else ():
            if condition.key in NAME_KEYS and not known.has_own_key(condition.key):
                is_subject = pods is policy.subject
                found = (_name(condition, value, known=known, is_subject=is_subject) for value in condition.values)
                yield from islice(filter(None, found), DOUBTS_MAX)


def _is_doubtful(value: str) -> bool:
    return _is_placeholder(value) or bool(_SYNTAX.search(value)) or " " in value


def _is_placeholder(value: str) -> bool:
    return bool(_PLACEHOLDER.fullmatch(value) or _LIKE_PLACEHOLDER.fullmatch(value))


def _placeholder(condition: Requirement, value: str) -> Mistake:
    key, is_negated = condition.key, condition.operator == "NotIn"
    other = f'`"!{key}"` for containers without the label' if is_negated else f"`{key}` for any value"
    return Mistake(
        f"`{condition}` has an empty value or a placeholder, which is compared literally",
        f"fill in the value, or write {other}",
        guess=None if _PLACEHOLDER.fullmatch(value) else condition,
    )


def _syntax(condition: Requirement, value: str, *, known: KnownNames) -> Mistake:
    # Docker allows values such as `Data Science`, so spaces alone prove nothing.
    is_list = any(known.has_label(condition.key, word) for word in value.split())
    words = [word for text in condition.values for word in _words(text, at_spaces=is_list or not _SYNTAX.search(value))]
    meant = Requirement(condition.key, condition.operator, tuple(dict.fromkeys(words)) or ("web",))
    return Mistake(
        f"`{condition}` is compared literally, and no container has the value `{value}`",
        f"write `{meant}`" + (" if you mean several values" if len(meant.values) > len(condition.values) else ""),
        guess=condition,
        is_refused=is_list or bool(_SYNTAX.search(value)),
    )


def _words(value: str, *, at_spaces: bool) -> list[str]:
    parts = re.split(r"[|;\s]" if at_spaces else "[|;]", re.sub(r"(?<=.)#.*", "", value))
    return [word for part in parts if (word := part.strip(" \"'~"))]


def _name(condition: Requirement, value: str, *, known: KnownNames, is_subject: bool) -> Mistake | None:
    label = f"{condition.key}={value}"

    def mistake(what: str, remedy: str) -> Mistake:
        sentence = f"`{condition}` is read as a label that no container has, not as {what}"
        return Mistake(sentence, remedy, guess=condition)

    if condition.key in _HOST_KEYS and value.lower() in known.hosts:
        remedy = f"give that host's containers the label {label}"
        if condition.operator == "In":
            remedy = f"write `{'for: ' * is_subject}host:{value}` in the mesh file for the host itself, or {remedy}"
        return mistake("the host of that name", remedy)
    if meant := meant_labels(value, known=known, of_pods=False, by_value=False):
        what, labels = meant
        remedy = f"give it the label {label}"
        if labels and len(condition.values) == 1:
            selector, scope = selection(labels, is_negated=condition.operator == "NotIn", known=known)
            remedy = f"write `{selector}`{scope}, or {remedy}"
        return mistake(what, remedy)
    return None
