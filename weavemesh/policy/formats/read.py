"""Parses a policy document in any supported format. This module does no I/O."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple, assert_never

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.mesh.directory.sizes import POLICIES_BYTES_MAX, UNPACKED_BYTES_MAX
from weavemesh.policy import model
from weavemesh.policy.cluster_scope import in_cluster, names_nodes, with_plain_hosts
from weavemesh.policy.formats.fields import PolicyInvalid
from weavemesh.policy.formats.kubernetes import (
    FIRST_PRIORITY,
    closed_cluster_network_policy,
    closed_network_policy,
    closed_rule,
    read_cluster_network_policy,
    read_network_policy,
)
from weavemesh.policy.formats.short_form import HOST, read_short_form
from weavemesh.policy.model import DIRECTIONS, Domains, Hosts, Network, Nodes, Peer, Pods, Policy, Resolvers, Rule
from weavemesh.policy.selector import EVERYTHING
from weavemesh.policy.stable_labels import CONTROLLER_LABELS

POLICY_NAME = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
"""Matches valid policy names. As in Kubernetes, these are DNS subdomain names."""
EXCEPTIONS_MAX: Final = 20_000
"""Maximum number of exceptions in new policies, each counted once for every network of its rule that contains it.

Each such pair is an nftables rule. Only networks that lie inside each other can reach this within the limit in bytes.
"""


class Written(NamedTuple):
    """A policy of a file, with the document that has only this policy."""

    policy: Policy
    document: Mapping[str, Any]


def split(document: Mapping[str, Any]) -> Iterable[Mapping[str, Any]]:
    """Split a parsed YAML or JSON object into one per policy, so that each can be replaced or deleted by name."""
    match document:
        case {"policies": dict(policies)}:
            return ({**document, "policies": {name: policy}} for name, policy in policies.items())
        case {"kind": "List", "items": list(items)}:
            return tuple(items)
    return (document,)


def read(document: Mapping[str, Any], *, is_local: bool = False, is_mesh_file: bool = False) -> tuple[Policy, ...]:
    """Return the policies in a parsed YAML or JSON object. Raises PolicyInvalid if the object is invalid.

    `is_local` means that the policies are for hosts without Kubernetes. Such policies apply to containers, which have
    no Kubernetes namespace, and must not have unknown fields. `is_mesh_file` implies it, and lets rules name hosts.
    """
    is_local |= is_mesh_file
    try:
        policies = _read(document, is_strict=is_local, is_mesh_file=is_mesh_file)
        return tuple(map(_local_policy, policies)) if is_local else policies
    except PolicyInvalid as invalid:
        # In the short form, the field's path names the policy already.
        if "kind" not in document and invalid.at.startswith("policies."):
            raise
        raise PolicyInvalid(
            f"{display_name(document)}: {invalid.sentence}", remedy=invalid.remedy, at=invalid.at
        ) from invalid


def too_many_policies() -> UserError:
    """Return the error for local policies that their host could not publish."""
    return UserError(
        f"there are too many policies for one host, which can have {UNPACKED_BYTES_MAX >> 10} KiB of them, or "
        f"{POLICIES_BYTES_MAX >> 10} KiB compressed",
        remedy="delete others, or write one policy in place of several similar ones",
    )


def count_exceptions(policy: Policy, *, before: int) -> int:
    """Add a new policy's exceptions to those `before` it. Raises PolicyInvalid if there are too many.

    `read` cannot refuse them, because stored policies must keep their meaning.
    """
    peers = (peer for direction in DIRECTIONS for rule in policy.rules(direction) or () for peer in rule.peers or ())
    if (count := before + sum(len(peer.excepted) for peer in peers if isinstance(peer, Network))) > EXCEPTIONS_MAX:
        raise PolicyInvalid(
            f"with {policy.name}, the networks of the policies have more than {EXCEPTIONS_MAX:,} exceptions in all",
            remedy="remove the networks that lie inside another one of the same rule",
        )
    return count


def closed(document: object, *, is_local: bool) -> Policy:
    """Return the policy that applies in place of a document that `read` refuses. It closes what that could select.

    Outside Kubernetes, such a document comes from a later release, whose syntax could select any container.
    """
    everything = Pods(namespace="" if is_local else None)
    match document:
        case dict({"kind": "NetworkPolicy"}) if not is_local:
            policy = closed_network_policy(document)
        case dict({"kind": "ClusterNetworkPolicy"}) if not is_local:
            policy = closed_cluster_network_policy(document)
        case {"kind": "NetworkPolicy"} | {"policies": _}:
            # These only add to what other policies allow, so that stays allowed.
            policy = model.ShortFormPolicy("unreadable-policy", everything, (), ())
        case _:
            deny = (Rule("deny"),)
            policy = Policy("unreadable-admin-policy", everything, deny, deny, tier="admin", priority=FIRST_PRIORITY)
    return replace(policy, unsupported=("it cannot be read, so it closes all that it could select",))


def selects_pods(document: Mapping[str, Any]) -> bool:
    """Return whether a valid document names a namespace or cluster in a rule."""
    try:
        policies = _read(document, is_strict=True, is_mesh_file=True)
    except PolicyInvalid:
        return False
    return any(peer.namespaces != EVERYTHING for policy in policies for peer in policy.pod_peers)


def named_hosts(document: Mapping[str, Any]) -> tuple[Hosts, ...]:
    """Return the hosts that a valid document of the mesh file names, in `for` or in a rule."""
    try:
        policies = _read(document, is_strict=True, is_mesh_file=True)
    except PolicyInvalid:
        return ()
    return tuple(host for policy in policies for host in policy.named_hosts)


def selects_hosts(document: Mapping[str, Any]) -> bool:
    """Return whether a document has a short-form policy for hosts, even one that this release cannot read."""
    policies = document.get("policies")
    written = policies.values() if isinstance(policies, dict) else ()
    return any(isinstance(policy, dict) and str(policy.get("for")).startswith(HOST) for policy in written)


def _read(document: Mapping[str, Any], *, is_strict: bool, is_mesh_file: bool) -> tuple[Policy, ...]:
    match document:
        case {"kind": "NetworkPolicy"}:
            return (read_network_policy(document, is_strict=is_strict),)
        case {"kind": "ClusterNetworkPolicy"}:
            return (read_cluster_network_policy(document, is_strict=is_strict),)
        case {"policies": _}:
            return read_short_form(document, is_mesh_file=is_mesh_file)
    raise PolicyInvalid(
        "this is not a network policy",
        remedy="write a NetworkPolicy, a ClusterNetworkPolicy, or a `policies` section",
    )


def display_name(document: Mapping[str, Any]) -> str:
    """Return the name of a document for messages, such as "NetworkPolicy shop/db"."""
    match document:
        case {"kind": kind, "metadata": {"name": name, "namespace": namespace}}:
            return f"{kind} {namespace}/{name}"
        case {"kind": kind, "metadata": {"name": name}}:
            return f"{kind} {name}"
        case {"kind": kind}:
            return f"{kind}"
    return "policies"


def _local_policy(policy: Policy) -> Policy:
    """Adapt a policy to hosts without Kubernetes. Raises PolicyInvalid if they cannot enforce it."""
    if not POLICY_NAME.fullmatch(policy.name.rpartition("/")[2]):
        raise PolicyInvalid(
            f"{policy.name!r} cannot be the name of a policy", remedy="use lower-case letters, digits, `-` and `.`"
        )

    def rule(given: Rule) -> Rule:
        if given.peers is None:
            return given
        if _has_nodes(given):
            return closed_rule(accepts=given.action == "accept")[0]
        denies = given.action == "deny"
        return replace(given, peers=tuple(local for peer in given.peers for local in _local_peers(peer, denies=denies)))

    return replace(
        policy,
        subject=policy.subject if isinstance(policy, model.HostPolicy) else _containers(policy.subject),
        ingress=None if policy.ingress is None else tuple(map(rule, policy.ingress)),
        egress=None if policy.egress is None else tuple(map(rule, policy.egress)),
        unsupported=tuple(
            f"`spec.{direction}[{number}]` selects nodes, which only Kubernetes has, "
            + closed_rule(accepts=given.action == "accept")[1]
            for direction in DIRECTIONS
            for number, given in enumerate(policy.rules(direction) or ())
            if _has_nodes(given)
        ),
    )


def _containers(pods: Pods) -> Pods:
    """Return a selector with the same labels that matches only containers outside Kubernetes.

    Raises PolicyInvalid if `pods` selects a Kubernetes namespace, since such containers have none.
    """
    if pods.namespace or pods.namespaces != EVERYTHING:
        raise PolicyInvalid(
            f"it applies to a namespace ({pods.namespace or pods.namespaces}), but containers on hosts without "
            "Kubernetes have none",
            remedy="select containers by their labels, or apply a policy for pods with `kubectl`",
        )
    return Pods(pods.pods, namespace="")


def _local_peers(peer: Peer, *, denies: bool) -> Iterator[Peer]:
    match peer:
        case Pods() if peer.namespaces != EVERYTHING:
            _require_known_labels(peer)
            yield from with_plain_hosts(in_cluster(peer, None))
        case Pods():
            yield _containers(peer)
            # A selector for all namespaces admits only containers, but denies pods too.
            if denies:
                yield peer
        case Hosts() | Network() | Domains() | Nodes() | Resolvers():
            yield peer
        case _:
            assert_never(peer)


def _require_known_labels(pods: Pods) -> None:
    """Raise PolicyInvalid if a selector for pods needs a label that only their own cluster knows."""
    if keys := {requirement.key for requirement in pods.namespaces.requirements} - {
        model.NAMESPACE_NAME,
        CLUSTER_LABEL,
    }:
        raise PolicyInvalid(
            f"it selects a namespace by the label {min(keys)}, but hosts without Kubernetes know only its name",
            remedy=f"select namespaces by {model.NAMESPACE_NAME}, and clusters by {CLUSTER_LABEL}",
        )
    if keys := {requirement.key for requirement in pods.pods.requirements} & CONTROLLER_LABELS:
        raise PolicyInvalid(
            f"it selects pods by the label {min(keys)}, which nodes do not publish to hosts without Kubernetes",
            remedy="add a label of your own to the pod template, and select that",
        )


def _has_nodes(rule: Rule) -> bool:
    return any(isinstance(peer, Nodes) or names_nodes(peer) for peer in rule.peers or ())
