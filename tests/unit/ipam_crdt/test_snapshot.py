"""A snapshot is read as it was written, or is reported as corrupt."""

from ipaddress import IPv4Network

import pytest

from ipam_crdt import Owner, SnapshotCorrupt
from ipam_crdt.block import Block
from ipam_crdt.ring import Ownership, OwnershipMap, Ring
from ipam_crdt.snapshot import Snapshot, read_snapshot, read_votes, write_snapshot, write_votes
from ipam_crdt.wire import Statement, encode_ring, encode_statement

ANNE, BERT = Owner("anne"), Owner("bert")
UNIVERSE = Block.of(IPv4Network("10.0.0.0/24"))
RING = Ring(
    bytes(16), UNIVERSE, [(UNIVERSE.halves()[0], Ownership(1, ANNE)), (UNIVERSE.halves()[1], Ownership(7, BERT))]
)
STATEMENT = Statement(bytes(16), OwnershipMap(RING), 1_800_000_000, 900, (BERT,), (BERT,))


def written(ring=None, allocations=None):
    ring = encode_ring(RING, UNIVERSE) if ring is None else ring
    allocations = {"one": UNIVERSE.start + 1} if allocations is None else allocations
    return write_snapshot(
        Snapshot(ANNE, ring, encode_statement(STATEMENT), allocations, [UNIVERSE.start + 9], [(*UNIVERSE, BERT, 7)])
    )


def test_snapshot_round_trip():
    past = read_snapshot(written())
    assert (past.owner, [*past.ring], past.ring.ring_id) == (ANNE, [*RING], RING.ring_id)
    assert past.reclaimed == {UNIVERSE: (BERT, 7)}
    assert (past.allocations, past.freed) == ({"one": UNIVERSE.start + 1}, [UNIVERSE.start + 9])
    assert [*past.statement.blocks] == [*RING] and past.statement.successors == (BERT,)


def test_damaged_snapshot_is_corrupt():
    for whole, read in ((written(), read_snapshot), (write_votes(b"votes"), read_votes)):
        begin = whole.index(b"\n") + 1
        for length in range(begin, len(whole)):
            with pytest.raises(SnapshotCorrupt):
                read(whole[:length])
        for index in range(begin, len(whole)):
            with pytest.raises(SnapshotCorrupt):
                read(whole[:index] + bytes([whole[index] ^ 1]) + whole[index + 1 :])
        with pytest.raises(SnapshotCorrupt, match="there is data after its end"):
            read(whole + b"\0")


def test_unknown_format_is_corrupt():
    with pytest.raises(SnapshotCorrupt, match="this release"):
        read_snapshot(written().replace(b"ring 3", b"ring 4"))


def test_invalid_content_with_a_valid_checksum_is_corrupt():
    for snapshot in (
        written(ring=b"garbage"),
        written(ring=encode_ring(None, UNIVERSE)),
        written(allocations={"one": 5, "two": 5}),
        written(allocations={"one": 2**32}),
    ):
        with pytest.raises(SnapshotCorrupt):
            read_snapshot(snapshot)


def test_votes_round_trip():
    assert read_votes(write_votes(b"votes")) == b"votes"
    assert read_votes(written()) is None
