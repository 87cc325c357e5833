"""Decodes the fields that all Kubernetes API objects share. This module does no I/O."""

from collections.abc import Mapping
from typing import Literal

import msgspec
from msgspec import Struct


class Meta(Struct, frozen=True, kw_only=True, omit_defaults=True, rename="camel"):
    """The fields of metav1.ObjectMeta and metav1.ListMeta that weavemesh uses."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    labels: Mapping[str, str] | None = None
    annotations: Mapping[str, str] | None = None


class ObjectReference(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The object that an Event is about."""

    kind: str
    name: str
    namespace: str = ""
    uid: str
    """`kubectl describe` finds an object's Events by this. For a node, it is the name, as in the kubelet's Events."""


class ObjectList(Struct, frozen=True):
    """The response to a list request. The items are left as raw JSON."""

    metadata: Meta
    items: tuple[msgspec.Raw, ...] = ()


class WatchEvent(Struct, frozen=True):
    """An event in a watch stream. The type ERROR is taken to mean that the watch's resource version is too old."""

    type: Literal["ADDED", "MODIFIED", "DELETED", "BOOKMARK", "ERROR"]
    object: msgspec.Raw
    """The object as raw JSON: its state after the change, or its last state if it was deleted."""


class _Object(Struct):
    metadata: Meta


def meta_of(content: msgspec.Raw) -> Meta:
    """Return the metadata of an object. Raises msgspec.DecodeError if the object is malformed."""
    return msgspec.json.decode(content, type=_Object).metadata
