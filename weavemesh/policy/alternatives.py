"""Finds negated selectors that look like exceptions, but are alternatives. This module does no I/O."""

import json
from collections.abc import Iterator, Sequence
from ipaddress import ip_network
from itertools import combinations, islice, product
from typing import Final

from weavemesh.policy.bare_words import KnownNames, Mistake, bare_words, meant_labels, selection
from weavemesh.policy.formats.short_form import ANY, selector_of
from weavemesh.policy.model import DIRECTIONS, Pods, Policy, Rule
from weavemesh.policy.selector import EVERYTHING, Selector
from weavemesh.policy.twins import MeshNetworks

_QUOTED_MAX: Final = 20
"""Maximum number of selectors of one kind that a remedy repeats. A shortened list would admit too much."""
_COMPARED_MAX: Final = 50
"""Maximum number of rules with negated selectors for the same ports whose pairs are compared."""


def false_exceptions(
    field: str, peers: Sequence[object], *, known: KnownNames, mesh: MeshNetworks
) -> Iterator[Mistake]:
    """Yield the mistake if a list of peers has a negated selector beside other containers."""
    texts = dict.fromkeys(peer for peer in peers if isinstance(peer, str) and _is_negated(selector_of(peer)))
    if not texts:
        return
    others = [
        peer for peer in peers if not (isinstance(peer, str) and peer in texts) and _admits_containers(peer, mesh)
    ]
    negated = [*texts]
    if not (others or negated[1:]):
        return
    exception = ",".join(negated)
    selectors = [peer for peer in others if isinstance(peer, str) and selector_of(peer)]
    if max(len(negated), len(selectors)) > _QUOTED_MAX:
        remedy = "join all exceptions with commas, and write them alone for `any`, or add them to each other selector"
    elif ANY in others or not others:
        exception = ",".join(_corrected(text, known) for text in negated)
        remedy = f"write {json.dumps(exception)} as one item"
        if others:
            remedy = f"write `{field}: {json.dumps(exception)}` alone for all other containers"
    elif selectors:
        joined = " and ".join(json.dumps(f"{selector},{exception}") for selector in selectors)
        items = "items" if selectors[1:] else "one item"
        remedy = f"write {joined} as {items} for an exception, or give the alternative a rule of its own"
    elif all(isinstance(peer, str) for peer in others):
        remedy = f'select the containers by labels alone, as in "app=web,{exception}", or except their addresses'
    else:
        remedy = "add it to the pods' `labels` for an exception, or give the alternative a rule of its own"
    yield Mistake(f"`{negated[0]}` excepts nothing, because the items of a list are alternatives", remedy)


def self_cancelling_rules(policy: Policy) -> Iterator[Mistake]:
    """Yield the rules for the same ports of which one admits all that the other excepts."""
    for direction in DIRECTIONS:
        field = "from" if direction == "ingress" else "to"
        by_ports: dict[frozenset[object] | None, dict[Selector, None]] = {}
        for rule in policy.rules(direction) or ():
            ports = None if rule.ports is None else frozenset(rule.ports)
            # A list with several of them is a false exception already.
            by_ports.setdefault(ports, {}).update(dict.fromkeys(_broad_selectors(rule)[:1]))
        for selectors in by_ports.values():
            for one, other in combinations(islice(selectors, _COMPARED_MAX), 2):
                if _match_everything(one, other):
                    both = json.dumps(str(Selector.of(*one.requirements, *other.requirements)))
                    yield Mistake(
                        f"`{str(one) or ANY}` and `{str(other) or ANY}` together match every container, because rules "
                        "are alternatives",
                        f"write one rule with `{field}: {both}` in place of both",
                    )


def _is_negated(selector: Selector | None) -> bool:
    return bool(selector and selector.requirements and selector.matches({}))


def _corrected(text: str, known: KnownNames) -> str:
    """Return a negated selector, or the one to write instead if it is only a name, which would be refused."""
    for word in bare_words(selector_of(text)) if "," not in text else ():
        meant = None if known.has_key(word.key) else meant_labels(word.key, known=known, of_pods=False)
        if meant and meant[1]:
            return selection(meant[1], is_negated=True, known=known)[0]
    return text


def _admits_containers(peer: object, mesh: MeshNetworks) -> bool:
    if not isinstance(peer, str) or peer == ANY or selector_of(peer):
        return True
    try:
        return any(ip_network(peer, strict=False).overlaps(network) for network in mesh)
    except ValueError:
        return False


def _broad_selectors(rule: Rule) -> list[Selector]:
    """Return the rule's selectors that match containers without labels."""
    if rule.peers is None:
        return [EVERYTHING]
    containers = (peer for peer in rule.peers if isinstance(peer, Pods) and peer.namespaces == EVERYTHING)
    return [peer.pods for peer in containers if _is_negated(peer.pods)]


def _match_everything(one: Selector, other: Selector) -> bool:
    """Return whether no container can fail a condition of each of two negated selectors."""
    return all(
        first.key == second.key and first.values and second.values and not {*first.values} & {*second.values}
        for first, second in product(one.requirements, other.requirements)
    )
