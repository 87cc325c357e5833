"""Finds valid rules that cannot match what their author probably intended. This module does no I/O."""

import re
from collections.abc import Callable, Iterator, Mapping
from ipaddress import ip_network
from typing import Any, Final, TypeGuard

from weavemesh.base.problem import Problem
from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.policy import codes
from weavemesh.policy.formats.read import read, split
from weavemesh.policy.model import DIRECTIONS, NAMESPACE_NAME, Network, Peer, Pods, Policy

_LIKE_DOMAIN: Final = re.compile(r"([a-z0-9-]+\.)+[a-z]{2,}")
_LIKE_KEYWORD: Final = re.compile(r"(?i)all|(any|every)(one|body|thing|where)?|no(ne|body|thing)|null|nil|[0-9./]+")
_LIKE_PLACEHOLDER: Final = re.compile(r"|None|null|.*[*${<].*")
_NOT_THE_HOST: Final = "is read as a label of containers, not as the host of that name"
_NOT_EMPTY: Final = ("for", "from", "to", "ports", "labels", "podSelector", "matchLabels")


def ineffective_rules(policy: Policy, *, is_host: Callable[[str], bool] = lambda _: False) -> Iterator[Problem]:
    """Yield a warning for each selector or network in the policy that cannot work as intended.

    `is_host` returns whether a host of the mesh has a lower-case name.
    """
    mistakes = [*_mistakes(policy.subject, is_destination=False)]
    by_label = "select containers by a label like app=web, because `for` cannot name a host"
    mistakes += ((f"`{word}`", _NOT_THE_HOST, by_label) for word in _bare_host_names(policy.subject, is_host))
    for direction in DIRECTIONS:
        for rule in policy.rules(direction) or ():
            # A `deny` rule for all namespaces has each selector twice: for pods, and for containers.
            every = rule.peers or ()
            peers = [peer for peer in every if not (_is_for_containers(peer) and Pods(peer.pods) in every)]
            for peer in peers:
                of_hosts = [
                    (f"`{word}`", _NOT_THE_HOST, f"write host:{word} in the mesh file if you mean the host")
                    for word in _bare_host_names(peer, is_host)
                ]
                mistakes += of_hosts or _mistakes(peer, is_destination=direction == "egress")
                if not (isinstance(peer, Pods) and Pods(peer.pods, namespace="") in every):
                    continue
                if peers[1:] and peer.pods.requirements and peer.pods.matches({}):
                    effect = "adds all other containers to its list, instead of making an exception"
                    mistakes.append((f"`{peer.pods}`", effect, "join the conditions in quotes, like 'app=web,!test'"))
    for text, effect, remedy in dict.fromkeys(mistakes):
        yield codes.RULE_INEFFECTIVE(f"{text} in {policy.name} {effect}", remedy=remedy, subject=policy.name)


def _bare_host_names(peer: Peer, is_host: Callable[[str], bool]) -> list[str]:
    requirements = peer.pods.requirements if _is_for_containers(peer) else ()
    words = (requirement.key for requirement in requirements if not requirement.values)
    return [word for word in words if is_host(word.lower())]


def _is_for_containers(peer: Peer) -> TypeGuard[Pods]:
    return isinstance(peer, Pods) and peer.namespace == ""


def _mistakes(peer: Peer, *, is_destination: bool) -> Iterator[tuple[str, str, str]]:
    """Yield the text, the effect and the remedy of each likely mistake."""
    if isinstance(peer, Network) and ip_network(peer.block).is_multicast:
        effect = "matches nothing, because rules see the members of a multicast group and not its address"
        yield peer.block, effect, "select the members by their labels"
    for requirement in (*peer.pods.requirements, *peer.namespaces.requirements) if isinstance(peer, Pods) else ():
        text, as_label = str(requirement), "selects containers with a label of that name"
        is_place = requirement.key in (NAMESPACE_NAME, CLUSTER_LABEL)
        if is_place and _is_for_containers(peer):
            yield f"`{text}`", as_label, "for pods, use a namespaceSelector, or write {namespace: NAME, cluster: NAME}"
        elif is_place and {"any", "all"}.intersection(requirement.values):
            yield f"`{text}`", "is compared literally", "leave the namespace or cluster out to match all"
        elif is_destination and _LIKE_DOMAIN.fullmatch(text):
            yield text, f"{as_label}, not a domain", f"write domain:{text} if you mean the domain"
        elif _LIKE_KEYWORD.fullmatch(text):
            yield f"`{text}`", as_label, "write `any` alone for all, or a label like app=web"
        elif any(map(_LIKE_PLACEHOLDER.fullmatch, requirement.values)):
            remedy = f"fill in the value, or write only `{requirement.key}` for any value"
            yield f"`{text}`", "has an empty value or a placeholder, which is compared literally", remedy


def empty_values(document: Mapping[str, Any]) -> Iterator[Problem]:
    """Yield a warning for each field of a valid document that looks as if a template variable was unset."""
    for single in split(document):
        is_short = "kind" not in single
        for key, value in _fields([*single["policies"].values()] if is_short else single["spec"]):
            if value in ("", None, []) or (isinstance(value, list) and "" in value):
                name = read(single, is_mesh_file=True)[0].name
                every = "every pod" if key == "labels" else "every container"
                effect = "everything" if not is_short else "nothing" if value == [] else every
                sentence = f"`{key}` in {name} has an empty value, which matches {effect}"
                yield codes.RULE_INEFFECTIVE(sentence, remedy="fill it in, unless you mean that", subject=name)


def _fields(part: object) -> Iterator[tuple[str, object]]:
    for key, value in part.items() if isinstance(part, dict) else enumerate(part) if isinstance(part, list) else ():
        if key in _NOT_EMPTY:
            yield str(key), value
        yield from _fields(value)
