"""Finds the sets of policies that could select a pod whose labels are not known yet. This module does no I/O.

Such a pod may do exactly what it could do with every possible set of labels. Asking each policy alone would be too
strict, because a default deny often comes with a second policy that allows DNS for the same pods. Trying all sets of
labels would take exponential time.

But few of them matter. A denial comes from one policy, perhaps after an `admin` policy has passed the connection on.
Any other policy that selects the pod can at most prevent that denial. So it is enough to try the labels that satisfy
these one or two selectors, and as few other requirements as possible. The policies that select such labels form a
*case*.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from itertools import chain, product
from typing import Final

from msgspec.structs import replace

from weavemesh.mesh.directory.model import Entry
from weavemesh.policy import model
from weavemesh.policy.selector import Requirement

LABEL_SETS_MAX: Final = 256
"""Maximum number of label sets to try. The pod waits for its rules, so this must take only milliseconds."""
VALUES_MAX: Final = 1000
"""Maximum number of keys and values in the selectors that could select the pod."""
MATCHES_MAX: Final = 500
"""Maximum number of pairs of a peer and a port in all cases. Each pair becomes an nftables rule of its own."""
EXCEPTIONS_MAX: Final = 16
"""Maximum number of exceptions in a network. They share one nftables rule, which holds at most 128 expressions."""

Case = tuple[model.Policy, ...]
"""Policies that could select a pod together, without any other."""
_Condition = frozenset[Requirement]
"""Requirements on unknown labels. Each key begins with "pod:" or "namespace:"."""


def cases(policies: model.Policies, pod: Entry, direction: model.Direction) -> list[Case] | None:
    """Return the cases that must all allow a connection of the pod, or None if they exceed a limit of this module."""
    conditions = {
        policy: condition
        for policy in (*policies.selecting(pod), *policies.undecided(pod))
        if policy.rules(direction) is not None and (condition := _condition(policy.subject, pod, policies)) is not None
    }
    passing = {condition for policy, condition in conditions.items() if condition and _passes(policy, direction)}
    label_sets = _label_sets(frozenset(conditions.values()), frozenset(passing))
    if label_sets is None:
        return None
    are_ports_unknown = direction == "ingress" and not pod.is_described
    ordered = sorted(conditions.items(), key=lambda pair: (pair[0].priority, pair[0].name))
    candidates = [(_for_any_ports(policy) if are_ports_unknown else policy, condition) for policy, condition in ordered]
    selections = {
        tuple(index for index, (_, condition) in enumerate(candidates) if condition <= satisfied)
        for satisfied in label_sets
    }
    every = [tuple(candidates[index][0] for index in selection) for selection in sorted(selections) if selection]
    needed = _without_redundant(every, direction)
    rules = (rule for case in needed for policy in case for rule in policy.rules(direction) or ())
    return needed if _is_within_limits(rules) else None


def _condition(subject: model.Pods, pod: Entry, policies: model.Policies) -> _Condition | None:
    """Return what a subject requires of the labels that are unknown, or None if the namespace's name rules it out."""
    requirements = []
    if not pod.is_described:
        requirements += [replace(required, key=f"pod:{required.key}") for required in subject.pods.requirements]
    if subject.namespace is None and not model.has_known_namespace(pod, policies.namespaces):
        for required in subject.namespaces.requirements:
            if required.key != model.NAMESPACE_NAME:
                requirements.append(replace(required, key=f"namespace:{required.key}"))
            elif not required.matches({model.NAMESPACE_NAME: pod.namespace}):
                return None
    return frozenset(requirements)


def _passes(policy: model.Policy, direction: model.Direction) -> bool:
    return policy.tier == "admin" and any(rule.action == "pass" for rule in policy.rules(direction) or ())


@lru_cache(maxsize=16)
def _label_sets(conditions: frozenset[_Condition], passing: frozenset[_Condition]) -> tuple[_Condition, ...] | None:
    """Return the requirements that each label set worth trying satisfies, or None if there are too many.

    `passing` holds the conditions of the policies that can pass a connection on.
    """
    requirements = frozenset(chain.from_iterable(conditions))
    value_count = sum(1 + len(required.values) for required in requirements)
    if value_count > VALUES_MAX or len(conditions) * (1 + len(passing)) > LABEL_SETS_MAX:
        return None
    outcomes = {key: _outcomes(key, of_key) for key, of_key in _by_key(requirements).items()}
    unconstrained = {key: _minimal(of_key) for key, of_key in outcomes.items()}
    assumptions = conditions | {denying | earlier for denying, earlier in product(conditions, passing)}
    label_sets: list[_Condition] = []
    for assumption in assumptions:
        choices = dict(unconstrained)
        for key, assumed in _by_key(assumption).items():
            choices[key] = _minimal(outcome for outcome in outcomes[key] if assumed <= outcome)
        for choice in product(*choices.values()):
            if len(label_sets) == LABEL_SETS_MAX:
                return None
            label_sets.append(frozenset(chain.from_iterable(choice)))
    return tuple(label_sets)


def _by_key(requirements: Iterable[Requirement]) -> dict[str, set[Requirement]]:
    by_key = defaultdict(set)
    for required in requirements:
        by_key[required.key].add(required)
    return by_key


def _outcomes(key: str, requirements: Collection[Requirement]) -> set[_Condition]:
    """Return the requirements that a label satisfies if it is absent, or has a mentioned value, or any other value."""
    mentioned = {value for required in requirements for value in required.values}
    unmentioned = max(mentioned, key=len, default="") + "-"
    label_sets = [{}, *({key: value} for value in (*mentioned, unmentioned))]
    return {frozenset(required for required in requirements if required.matches(labels)) for labels in label_sets}


def _minimal(outcomes: Iterable[_Condition]) -> list[_Condition]:
    """Return the outcomes that contain no other one."""
    minimal: list[_Condition] = []
    for outcome in sorted(outcomes, key=len):
        if not any(smaller <= outcome for smaller in minimal):
            minimal.append(outcome)
    return minimal


def _for_any_ports(policy: model.Policy) -> model.Policy:
    """Return the policy with ingress rules that hold whichever named ports the pod turns out to have."""
    rules = []
    for rule in policy.ingress or ():
        if not rule.named_protocols:
            rules.append(rule)
            continue
        rules.append(replace(rule, ports=tuple(port for port in rule.ports or () if isinstance(port, model.PortRange))))
        if rule.action == "deny" or (rule.action == "pass" and policy.tier == "admin"):
            rules.append(model.Rule("deny", rule.peers, tuple(map(model.PortRange, rule.named_protocols))))
    return replace(policy, ingress=tuple(rules))


def _without_redundant(every: Sequence[Case], direction: model.Direction) -> list[Case]:
    """If a default deny can select the pod alone, leave out the other cases that consist of ordinary policies."""
    ordinary = [case for case in every if all(policy.tier == "namespace" for policy in case)]
    closed = next((case for case in ordinary if not any(policy.rules(direction) for policy in case)), None)
    if closed is None:
        return list(every)
    return [closed, *(case for case in every if any(policy.tier != "namespace" for policy in case))]


def _is_within_limits(rules: Iterable[model.Rule]) -> bool:
    match_count = 0
    for rule in rules:
        peers = rule.peers or ()
        if any(isinstance(peer, model.Network) and len(peer.excepted) > EXCEPTIONS_MAX for peer in peers):
            return False
        peer_count = sum(len(peer.names) if isinstance(peer, model.Domains) else 1 for peer in peers)
        match_count += max(peer_count, 1) * max(len(rule.ports or ()), 1)
        if match_count > MATCHES_MAX:
            return False
    return True
