"""Generates readable names and comments for nftables chains and sets. This module does no I/O."""

import re
from collections import Counter
from collections.abc import Mapping
from typing import TypeVar

from weavemesh.linux.nftables.names import NAME_CHARACTERS_MAX, hashed
from weavemesh.policy.domains.set_names import domain_set
from weavemesh.policy.enforce.members import Known, Members, PortMembers
from weavemesh.policy.model import ALL_HOSTS, Hosts, Nodes, Pods, Resolvers
from weavemesh.policy.selector import Selector

T = TypeVar("T")

Addresses = str | Nodes | Resolvers
"""Identifies an address set that is not derived from pods. A string is a domain name or wildcard pattern."""


def unique_names(names: Mapping[T, str], *, ipv6_suffix: str = "") -> dict[T, str]:
    """Make the results of `readable` unique, adding a hash only to those that collide or are too long.

    The identifiers stay unique even if the caller appends `ipv6_suffix` to some of them.
    """
    uses = Counter(name for plain in names.values() for name in {plain, plain + ipv6_suffix})
    return {
        key: name
        if uses[name] == 1 == uses[name + ipv6_suffix] and len(name) <= NAME_CHARACTERS_MAX
        else hashed(name, key)
        for key, name in names.items()
    }


def readable(name: str) -> str:
    """Convert a name to an nftables identifier."""
    name = re.sub(r"[^A-Za-z0-9_./-]+", ".", name)
    return name if re.match(r"[A-Za-z_]", name) else f"_{name}"


def address_set(addresses: Addresses, version: int) -> str:
    """Return the name of the nftables set that holds the IP addresses of a domain, of selected nodes or of the
    resolvers.

    The name contains at least two slashes, so it cannot collide with the name of a set of pod addresses. It depends
    only on the arguments, so a restarted agent finds the sets of its predecessor.
    """
    if isinstance(addresses, Nodes):
        return hashed(f"nodes/{version}/{readable(_selector_name(addresses.selector))}", addresses)
    if isinstance(addresses, Resolvers):
        return f"resolvers/{version}/all"
    return domain_set(addresses, version)


def name_of(members: Members) -> str:
    """Return a short, not necessarily unique name for an nftables set of pod addresses, such as "shop/app.web"."""
    match members:
        case Pods(pods, namespace, namespaces):
            where = _selector_name(namespaces) if namespace is None else namespace or "containers"
            return f"{where}/{_selector_name(pods)}"
        case Hosts(name):
            return "hosts" if name == ALL_HOSTS else f"host/{name}"
        case PortMembers(name, protocol):
            return f"port/{name}.{protocol}"
        case Known():
            return "known"


def _selector_name(selector: Selector) -> str:
    words = []
    for requirement in selector.requirements:
        key = requirement.key.rpartition("/")[2]
        operator = {"In": (), "NotIn": ("not",), "Exists": (), "DoesNotExist": ("none",)}[requirement.operator]
        words.append(".".join((key, *operator, *requirement.values)))
    return "_".join(words) or "all"


def describe(members: Members) -> str:
    """Return a human-readable description of exactly which pods or named ports an nftables set contains."""
    match members:
        case Pods(pods, namespace, namespaces):
            labels = str(pods) or "all"
            if namespace is None:
                return f"pods: {labels}; namespaces: {namespaces or 'all'}"
            return f"pods: {labels}; namespace: {namespace}" if namespace else f"containers: {labels}"
        case Hosts(name, peer):
            return "all hosts" if name == ALL_HOSTS else f"the host {peer}"
        case PortMembers(name, protocol):
            return f"ports with the name {name} and {protocol.upper()}"
        case Known():
            return "everything in the mesh that is described"
