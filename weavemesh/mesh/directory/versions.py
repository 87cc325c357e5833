"""Reads each new version of a host's document only where it differs from the last one. This module does no I/O.

A host publishes its whole document whenever one pod starts or stops. Decoding it costs several signature checks, on
every host of the mesh, although nearly all of it is known. Keeping the decoded documents for a comparison would take
too much memory. But hosts encode deterministically, so an unchanged group has the same bytes. Both versions are
therefore only inflated and split into groups, and only the groups whose bytes differ are decoded.

The limits on a whole document still hold, because its size is the sum of its groups' sizes.
"""

from array import array
from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct

from gossip import PeerName
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.document import DocumentInvalid, Group, Parts, Size

DIFFERENCE_US: Final = 100
"""Estimated CPU time for handling a difference, whatever its size, in microseconds."""
COMPARED_BYTE_US: Final = 0.005
"""Estimated CPU time for inflating and comparing one byte of either version."""
COMPARED_GROUP_US: Final = 0.4
"""Estimated CPU time for splitting off and comparing one group of either version."""
DECODED_GROUP_US: Final = 25
"""Estimated CPU time for validating one added or removed group, whatever its size."""
CHANGED_WEIGHT_US: Final = 2.0
"""Estimated CPU time for each byte of weight of such a group, including what the consumers do with it."""
WHOLE_WEIGHT_US: Final = 0.15
"""That time for a document that is read as a whole, which is cheaper for each entry."""
ASSESSED_BYTES_MAX: Final = 1024 * 1024
"""Memory for the differences that have been assessed but not accepted yet. Beyond it, they are computed again."""

_NO_PARTS: Final = Parts([], 0, b"")


class Change(Struct, frozen=True):
    """How a host's document has changed. A group that has gained or lost a member is both removed and added."""

    added: Sequence[Group]
    removed: Sequence[Group]
    has_new_extras: bool
    """True if the policies or attachments may differ."""
    has_shared_addresses: bool
    """True if either version lists two pods at one address. What is at an address then depends on unchanged groups."""


class _Version(Struct, frozen=True, gc=False):
    content: bytes
    """The bytes object is shared with `gossip`, not copied."""
    size: Size
    users: Sequence[int]
    """The addresses of the host itself and of its pods and containers."""

    @property
    def has_shared_addresses(self) -> bool:
        return len(set(self.users)) < len(self.users)


_NO_VERSION: Final = _Version(b"", Size(), ())


class _Difference(Struct, frozen=True):
    """The groups in which a version differs from `before`, still encoded and not validated."""

    before: _Version
    content: bytes
    added: list[bytes]
    removed: list[bytes]
    has_new_extras: bool
    size: Size
    """The size of the whole new version."""
    weight: int
    work_us: float


class Versions:
    """Holds the latest valid document of each other host."""

    def __init__(self) -> None:
        self._versions: dict[PeerName, _Version] = {}
        self._assessed: dict[PeerName, _Difference] = {}
        self._assessed_bytes = 0
        """The size of the differences that were put into `_assessed` since it was last empty."""

    def content(self, peer: PeerName) -> bytes | None:
        """Return a host's document, or None if it has none, or only one that is invalid or lists nothing."""
        version = self._versions.get(peer)
        return None if version is None else version.content

    def assess(self, peer: PeerName, content: bytes) -> tuple[int, float]:
        """Return the weight of a new version, and the CPU time in microseconds that it will cost.

        This implements `gossip.MeshOptions.assess_document`. It accepts malformed input, and decodes no group, because
        gossip may yet find that the host has used up its budget.
        """
        try:
            difference = _compare(self._versions.get(peer, _NO_VERSION), content)
        except DocumentInvalid:
            weight = document.weight(content)
            return weight, WHOLE_WEIGHT_US * weight
        if not self._assessed or self._assessed_bytes > ASSESSED_BYTES_MAX:
            self._assessed.clear()
            self._assessed_bytes = 0
        self._assessed[peer] = difference
        self._assessed_bytes += len(content) + sum(map(len, (*difference.added, *difference.removed)))
        return difference.weight, difference.work_us

    def accept(self, peer: PeerName, content: bytes) -> Change:
        """Replace a host's document, and return what has changed.

        Raises DocumentInvalid, and keeps the last version, if the new one is malformed or exceeds a limit.
        """
        before = self._versions.get(peer, _NO_VERSION)
        difference = self._assessed.pop(peer, None)
        if difference is None or difference.before is not before or difference.content != content:
            difference = _compare(before, content)
        difference.size.check()
        added = [document.decode_group(raw) for raw in difference.added]
        removed = [document.decode_group(raw) for raw in difference.removed]

        users = array("I", before.users)
        for address in _user_addresses(removed):
            users.remove(address)
        users.extend(_user_addresses(added))
        version = _Version(content, difference.size, users)
        if version.size.groups:
            self._versions[peer] = version
        else:
            self._versions.pop(peer, None)
        has_shared_addresses = before.has_shared_addresses or version.has_shared_addresses
        return Change(added, removed, difference.has_new_extras, has_shared_addresses)

    def forget(self, peer: PeerName) -> Change:
        """Drop a host's document, and return what has changed."""
        self._assessed.pop(peer, None)
        before = self._versions.pop(peer, None)
        removed = () if before is None else document.groups(before.content)
        return Change((), removed, has_new_extras=True, has_shared_addresses=False)


def _compare(before: _Version, content: bytes) -> _Difference:
    """Find the groups that differ, and estimate their cost. Raises DocumentInvalid if the content cannot be split."""
    old = document.split(before.content) if before.content else _NO_PARTS
    new = document.split(content)
    old_groups = set(old.groups)
    new_groups = set(new.groups)
    if len(old_groups) == len(old.groups) and len(new_groups) == len(new.groups):
        added = [raw for raw in new.groups if raw not in old_groups]
        removed = [raw for raw in old.groups if raw not in new_groups]
    else:
        # Sets cannot count a group that stands twice, which no agent writes.
        added = new.groups
        removed = old.groups
    added_size = document.size_of(added)
    removed_size = document.size_of(removed)
    size = before.size + added_size - removed_size
    weight = document.weight_of(size, packed_bytes=len(content), unpacked_bytes=new.unpacked_bytes)
    has_new_extras = new.rest != old.rest

    work_us: float = DIFFERENCE_US + DECODED_GROUP_US * (len(added) + len(removed))
    work_us += COMPARED_BYTE_US * (old.unpacked_bytes + new.unpacked_bytes)
    work_us += COMPARED_GROUP_US * (len(old.groups) + len(new.groups))
    whole_us = WHOLE_WEIGHT_US * (weight + removed_size.weight)
    if has_new_extras or before.has_shared_addresses:
        # The consumers read the whole document, however few groups have changed.
        work_us += whole_us + DECODED_GROUP_US * (len(new.groups) - len(added))
    else:
        work_us += min(whole_us, CHANGED_WEIGHT_US * (added_size.weight + removed_size.weight))
    return _Difference(before, content, added, removed, has_new_extras, size, weight, work_us)


def _user_addresses(groups: Iterable[Group]) -> list[int]:
    return [address for group in groups if group.lists_users for address, _ in group.members]
