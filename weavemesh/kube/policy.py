"""Decodes network policies and namespaces from the API server's JSON. This module does no I/O.

The rules themselves are parsed by `weavemesh.policy.formats.read`.
"""

from collections.abc import Iterable

import msgspec
from msgspec import Struct

from weavemesh.kube.objects import Meta, meta_of
from weavemesh.mesh.directory.model import Labels, usable_labels
from weavemesh.policy.model import CLUSTER_NODES
from weavemesh.policy.stable_labels import CONTROLLER_LABELS


class _Policy(Struct, kw_only=True, rename="camel"):
    """A policy object, reduced to the fields that a user writes."""

    api_version: str = ""
    kind: str = ""
    metadata: Meta
    spec: msgspec.Raw = msgspec.Raw(b"null")
    """It has a default, because one object that cannot be decoded would stop the updates of all policies."""


class PolicyTexts:
    """All policies of the cluster as JSON, and what they refer to. They are searched once, not for each pod or node."""

    def __init__(self, objects: tuple[bytes, ...]) -> None:
        self.objects = objects
        self.for_nodes = tuple(filter(selects_nodes, objects))
        """The policies that may have a rule for nodes."""
        self.names_domains = bool(mentioned(["domainNames"], objects))
        self.unused_labels = CONTROLLER_LABELS - mentioned(CONTROLLER_LABELS, objects)
        """The labels that Kubernetes controllers add to pods, such as `pod-template-hash`, and that no policy uses."""


def mentioned(words: Iterable[str], policies: Iterable[bytes]) -> set[str]:
    """Return those of the words that a policy contains as a JSON key or string value.

    A substring search is enough, because the API server does not escape any character that is valid in a label.
    """
    text = b"".join(policies)
    return {word for word in words if f'"{word}"'.encode() in text}


def read_network_policy(content: msgspec.Raw) -> bytes:
    """Return a NetworkPolicy as JSON without its status, managed fields and labels, which can dwarf its rules."""
    return _strip_policy(content, "networking.k8s.io/v1", "NetworkPolicy")


def read_cluster_network_policy(content: msgspec.Raw) -> bytes:
    """Return a ClusterNetworkPolicy as JSON without its status, managed fields and labels."""
    return _strip_policy(content, "policy.networking.k8s.io/v1alpha2", "ClusterNetworkPolicy")


def selects_nodes(policy: bytes) -> bool:
    """Return whether a policy may have a rule for nodes, so that the agent needs their labels and addresses."""
    return b'"nodes"' in policy or f'"{CLUSTER_NODES}"'.encode() in policy


def _strip_policy(content: msgspec.Raw, api_version: str, kind: str) -> bytes:
    policy = msgspec.json.decode(content, type=_Policy)
    # The items in a list response have neither `apiVersion` nor `kind`.
    policy.api_version, policy.kind = api_version, kind
    policy.metadata = Meta(name=policy.metadata.name, namespace=policy.metadata.namespace)
    return msgspec.json.encode(policy)


def read_namespace(content: msgspec.Raw) -> tuple[str, Labels]:
    """Return the name and labels of a Namespace object."""
    meta = meta_of(content)
    return meta.name, usable_labels(meta.labels or {})
