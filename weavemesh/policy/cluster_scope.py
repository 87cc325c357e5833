"""Decides which clusters, and whether plain hosts or nodes, a selector reaches. This module does no I/O.

A selector admits only its own side, unless it names another: the pods of its named cluster, or on a plain host the
containers. Rules that block traffic, such as `deny` rules, match the pods of all clusters. If they were restricted too,
giving a cluster a name would allow traffic that was denied before.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.policy.model import CLUSTER_NODES, DIRECTIONS, NAMESPACE_NAME, Direction, Nodes, Peer, Pods, Policy, Rule
from weavemesh.policy.selector import Requirement, Selector

PLAIN_HOSTS: Final = "plain.hosts"
"""The value of CLUSTER_LABEL that selects the containers and devices of plain hosts. No cluster's name has a dot."""


def scoped(policy: Policy, cluster: str | None) -> Policy:
    """Return the policy as a node enforces it. `cluster` is the name of the node's cluster, if it has one."""

    def scope(rule: Rule, direction: Direction) -> Rule:
        # Do not limit an egress `pass` rule to the pods of this cluster. If it were limited, connections to pods of
        # other clusters would reach later rules of the same tier, which might accept them by IP address.
        passes_egress = rule.action == "pass" and policy.tier == "admin" and direction == "egress"
        default = None if rule.action == "deny" or passes_egress else cluster
        peers: list[Peer] = []
        for peer in rule.peers or ():
            for part in _with_nodes(peer, cluster, direction):
                if isinstance(part, Pods):
                    peers += with_plain_hosts(in_cluster(part, default) if cluster else part)
                else:
                    peers.append(part)
        return replace(rule, peers=rule.peers and tuple(peers))

    rules = {
        direction: written and tuple(scope(rule, direction) for rule in written)
        for direction in DIRECTIONS
        for written in [policy.rules(direction)]
    }
    subject = in_cluster(policy.subject, None) if cluster else policy.subject
    return replace(policy, subject=subject, ingress=rules["ingress"], egress=rules["egress"])


def in_cluster(pods: Pods, default: str | None) -> Pods:
    """Restrict `pods` to the cluster `default`, unless that is None or `pods` names a cluster itself.

    Only pods have CLUSTER_LABEL, so requirements on it move from the namespace selector to the pod selector.
    """
    on_cluster, rest = _split(pods)
    if default is not None and not on_cluster:
        on_cluster = [Requirement(CLUSTER_LABEL, "In", (default,))]
    return replace(rest, pods=Selector.of(*rest.pods.requirements, *on_cluster)) if on_cluster else rest


def with_plain_hosts(pods: Pods) -> Iterator[Pods]:
    """Yield the selectors for pods and for containers that `pods` stands for. Only `In` can name PLAIN_HOSTS."""
    on_cluster, rest = _split(pods)
    if not any(requirement.operator == "In" and PLAIN_HOSTS in requirement.values for requirement in on_cluster):
        yield pods
        return
    # In a cluster without a name, a pod could otherwise pass for a container by carrying the value as a label.
    if Requirement(CLUSTER_LABEL, "In", (PLAIN_HOSTS,)) not in on_cluster:
        yield pods
    if Selector.of(*on_cluster).matches({CLUSTER_LABEL: PLAIN_HOSTS}) and rest.namespaces.matches({}):
        yield Pods(rest.pods, namespace="")


def names_nodes(peer: Peer) -> bool:
    """Return whether a peer's namespace selector names CLUSTER_NODES. Only `In` can name it."""
    return isinstance(peer, Pods) and any(map(_is_for_nodes, peer.namespaces.requirements))


def _is_for_nodes(requirement: Requirement) -> bool:
    return (requirement.key, requirement.operator) == (NAMESPACE_NAME, "In") and CLUSTER_NODES in requirement.values


def _with_nodes(peer: Peer, cluster: str | None, direction: Direction) -> Iterator[Peer]:
    """Yield the selectors for pods and for the nodes of this cluster that a peer stands for."""
    if not (isinstance(peer, Pods) and names_nodes(peer)):
        yield peer
        return
    # Kubernetes 1.20 lets anyone label a namespace with the reserved name, so no selector for pods keeps that name.
    of_namespaces = [
        replace(part, values=tuple(name for name in part.values if name != CLUSTER_NODES))
        if _is_for_nodes(part)
        else part
        for part in peer.namespaces.requirements
    ]
    if all(part.values for part in of_namespaces if part.operator == "In"):
        yield replace(peer, namespaces=Selector.of(*of_namespaces))
    on_cluster, rest = _split(peer)
    is_this_cluster = Selector.of(*on_cluster).matches({CLUSTER_LABEL: cluster} if cluster else {})
    if is_this_cluster and rest.namespaces.matches({NAMESPACE_NAME: CLUSTER_NODES}):
        yield Nodes(rest.pods, only_mesh=direction == "ingress")


def named_clusters(peers: Iterable[Pods]) -> set[str]:
    """Return the clusters whose pods these peers of scoped policies select by name."""
    selectors = (peer.pods for peer in peers if peer.namespace != "")
    parts = (part for selector in selectors for part in selector.requirements if part.key == CLUSTER_LABEL)
    return {name for part in parts for name in part.values} - {PLAIN_HOSTS}


def _split(pods: Pods) -> tuple[list[Requirement], Pods]:
    """Return the requirements on CLUSTER_LABEL, and the selector without them."""
    parts = pods.pods.requirements, pods.namespaces.requirements
    on_cluster = [requirement for part in parts for requirement in part if requirement.key == CLUSTER_LABEL]
    if not on_cluster:
        return [], pods
    of_pods, of_namespaces = (Selector.of(*set(part).difference(on_cluster)) for part in parts)
    return on_cluster, Pods(of_pods, pods.namespace, of_namespaces)
