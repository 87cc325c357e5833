"""Finds valid rules that may match less than their author intended. This module does no I/O.

A correct policy can look the same, so these are warnings. `mistakes` has what is refused.
"""

import re
from collections.abc import Iterator
from ipaddress import ip_network
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.policy import codes
from weavemesh.policy.model import DIRECTIONS, NAMESPACE_NAME, Network, Peer, Pods, Policy

_LIKE_DOMAIN: Final = re.compile(r"([a-z0-9-]+\.)+[a-z]{2,}")


def ineffective_rules(policy: Policy) -> Iterator[Problem]:
    """Yield a warning for each part of the policy's rules that probably does not work as intended."""
    doubts: list[tuple[str, str, str]] = []
    for direction in DIRECTIONS:
        for rule in policy.rules(direction) or ():
            if rule.ports == ():
                doubts.append(("`ports`", "is an empty list, which matches nothing", "leave it out to allow all ports"))
            # A `deny` rule for all namespaces has each selector twice: for pods, and for containers.
            every = dict.fromkeys(rule.peers or ())
            for peer in every:
                if not (isinstance(peer, Pods) and peer.namespace == "" and Pods(peer.pods) in every):
                    doubts += _doubts(peer, is_destination=direction == "egress")
    for text, effect, remedy in dict.fromkeys(doubts):
        yield codes.RULE_INEFFECTIVE(f"{text} in {policy.name} {effect}", remedy=remedy, subject=policy.name)


def _doubts(peer: Peer, *, is_destination: bool) -> Iterator[tuple[str, str, str]]:
    """Yield the text, the effect and the remedy of each likely mistake."""
    if isinstance(peer, Network) and ip_network(peer.block).is_multicast:
        effect = "matches nothing, because rules see the members of a multicast group and not its address"
        yield peer.block, effect, "select the members by their labels"
    if not isinstance(peer, Pods):
        return
    for requirement in (*peer.pods.requirements, *peer.namespaces.requirements):
        text, as_label = str(requirement), "selects containers with a label of that name"
        is_place = requirement.key in (NAMESPACE_NAME, CLUSTER_LABEL)
        if is_place and peer.namespace == "":
            yield f"`{text}`", as_label, "for pods, use a namespaceSelector, or write {namespace: NAME, cluster: NAME}"
        elif is_place and {"any", "all"}.intersection(requirement.values):
            yield f"`{text}`", "is compared literally", "leave the namespace or cluster out to match all"
        elif is_destination and _LIKE_DOMAIN.fullmatch(text):
            yield text, f"{as_label}, not a domain", f"write domain:{text} if you mean the domain"
