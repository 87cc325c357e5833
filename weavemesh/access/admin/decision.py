"""Decides what a host enforces, also if its mesh file is lost or unreadable. This module does no I/O."""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from weavemesh.access.admin.replica import Replica
from weavemesh.access.admin.revision import Content
from weavemesh.base.errors import UserError
from weavemesh.policy.formats.read import read
from weavemesh.policy.sources import CLOSING_RULES

DENY_ALL: Final = {"policies": {"mesh-file-unavailable": CLOSING_RULES}}
"""A deny-all policy that is enforced in place of policies that this host has lost or cannot parse.

It selects no host, because closing the host's own ports could shut out the operator who has to repair it.
"""


class Decision(NamedTuple):
    content: Content | None
    """The mesh file, or None if it is lost or cannot be parsed."""
    policies: Sequence[Mapping[str, Any]]
    unknown: Sequence[str] = ()
    """The sections that this release does not support, or the reason why it cannot parse the mesh file."""


def is_lost(replica: Replica, *, protected_by: str) -> bool:
    """Return whether the host has neither a current revision nor the one that it last enforced, `protected_by`."""
    revision = replica.revision
    return bool(protected_by) and replica.current is None and (revision is None or revision.tag != protected_by)


def decide(replica: Replica, *, protected_by: str) -> Decision:
    """Return what the host must enforce. `protected_by` is the tag of its last revision, or "" if that was empty."""
    if is_lost(replica, protected_by=protected_by):
        return Decision(None, [DENY_ALL])
    if (revision := replica.revision) is None:
        return Decision(Content(), [])
    try:
        content = revision.content()
        unknown = revision.unknown_sections()
    except UserError as error:
        return Decision(None, [DENY_ALL], [error.sentence])
    try:
        for document in content.host_policies.values():
            read(document, is_mesh_file=True)
    except UserError as error:
        # The others alone would close the ports that this one opens.
        return Decision(content, [*content.policies.values()], [*unknown, f"the policies for hosts ({error.sentence})"])
    return Decision(content, [*content.all_policies.values()], unknown)
