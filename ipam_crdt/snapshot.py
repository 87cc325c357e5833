"""The snapshot of the allocator as bytes: its ring, its statement and the addresses of its pods.

It begins with a text that contains the format number. The length and the CRC-32 of the rest follow. The caller writes
the file atomically; the checksum also finds damage by the disk.
"""

import re
import struct
from collections.abc import Mapping, Sequence
from typing import Annotated
from zlib import crc32

import msgspec
from msgspec import Struct

from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.errors import RemoteViolation, SnapshotCorrupt, SnapshotTooNew
from ipam_crdt.ring import Ring
from ipam_crdt.types import Owner
from ipam_crdt.wire import Statement, decode_ring, decode_statement

_MAGIC = b"weavemesh ring 3\n"
_VOTES_MAGIC = b"weavemesh vote 2\n"
_HEADER = struct.Struct(">II")
_Address = Annotated[int, msgspec.Meta(ge=0, lt=2**ADDRESS_BITS)]


class Snapshot(Struct, frozen=True, array_like=True):
    """The content of a snapshot. Ring and statement are encoded as for other peers."""

    owner: Owner
    """The peer that wrote it."""
    ring: bytes
    statement: bytes
    allocations: Mapping[str, _Address]
    """The address of each ident."""
    freed: Sequence[_Address]
    """The addresses released lately, the oldest first."""
    reclaimed: Sequence[tuple[_Address, int, Owner, int]]
    """Reclaimed blocks that are not used yet: start, prefix length, former owner, and until when."""
    more_gone: Sequence[Owner] = ()
    """The peers that were declared gone and do not fit into the statement."""
    asked: Mapping[Owner, int] = {}
    """When we last asked each peer for blocks, in seconds since 1970."""


class Restored(Struct, frozen=True):
    """The content of a snapshot, decoded."""

    owner: Owner
    ring: Ring
    statement: Statement
    allocations: Mapping[str, int]
    freed: Sequence[int]
    reclaimed: Mapping[Block, tuple[Owner, int]]
    more_gone: Sequence[Owner]
    asked: Mapping[Owner, int]


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(Snapshot)


def write_snapshot(snapshot: Snapshot) -> bytes:
    """Encode a snapshot."""
    return _seal(_MAGIC, _encoder.encode(snapshot))


def read_snapshot(content: bytes) -> Restored:
    """Decode a snapshot; raises SnapshotCorrupt."""
    try:
        kept = _decoder.decode(_unseal(_MAGIC, content))
        ring, universe = decode_ring(kept.ring)
        statement = decode_statement(kept.statement, universe)
    except (msgspec.MsgspecError, UnicodeDecodeError, RemoteViolation) as error:
        raise SnapshotTooNew(str(error)) from error  # its checksum is right
    if ring is None:
        raise SnapshotCorrupt("it has no ring")
    if len({*kept.allocations.values()}) != len(kept.allocations):
        raise SnapshotCorrupt("two idents have the same address")
    reclaimed = {Block(start, length): (former, until) for start, length, former, until in kept.reclaimed}
    if not all(block.is_aligned and universe.covers(block) for block in reclaimed):
        raise SnapshotCorrupt("it has a reclaimed block outside of the range")
    return Restored(kept.owner, ring, statement, kept.allocations, kept.freed, reclaimed, kept.more_gone, kept.asked)


def write_votes(votes: bytes) -> bytes:
    """Encode the snapshot of a peer that has votes but no ring yet."""
    return _seal(_VOTES_MAGIC, votes)


def read_votes(content: bytes) -> bytes | None:
    """Return the votes in a snapshot, still encoded; None if it contains a ring. Raises SnapshotCorrupt."""
    return _unseal(_VOTES_MAGIC, content) if content.startswith(_VOTES_MAGIC) else None


def _seal(magic: bytes, body: bytes) -> bytes:
    return b"".join((magic, _HEADER.pack(len(body), crc32(body)), body))


def _unseal(magic: bytes, content: bytes) -> bytes:
    if head := re.match(rb"weavemesh (ring|vote) (\d{1,9})\n", content):
        known = int((_MAGIC if head[1] == b"ring" else _VOTES_MAGIC).split()[2])
        if int(head[2]) > known:
            raise SnapshotTooNew(f"format {int(head[2])}, and this release reads {known}")
    if not content.startswith(magic):
        raise SnapshotCorrupt("it is not a ring file of this release")
    begin = len(magic) + _HEADER.size
    if len(content) < begin:
        raise SnapshotCorrupt("it is cut short")
    length, checksum = _HEADER.unpack_from(content, len(magic))
    body = content[begin:]
    if len(body) != length:
        raise SnapshotCorrupt("it is cut short" if len(body) < length else "there is data after its end")
    if crc32(body) != checksum:
        raise SnapshotCorrupt("its checksum is wrong")
    return body
