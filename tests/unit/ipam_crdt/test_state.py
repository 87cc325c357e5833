"""Ring, statement and space stay consistent, and each change of our own needs a new snapshot."""

from ipaddress import IPv4Network

import pytest

from ipam_crdt import Owner
from ipam_crdt.block import Block
from ipam_crdt.ring import Change, Ownership, Ring
from ipam_crdt.state import BLOCKS_MAX, TRANSFERS_MAX, AllocatorState
from ipam_crdt.wire import LEASE_S_MAX, STATEMENT_BLOCKS_MAX, DenyReason, decode_statement

ANNE, BERT, CARL = Owner("anne"), Owner("bert"), Owner("carl")
UNIVERSE = Block.of(IPv4Network("10.0.0.0/20"))
LOWER, UPPER = UNIVERSE.halves()
NOW = 1_800_000_000


def state_of(owner):
    """The state of anne, in a ring in which this peer owns everything."""
    state = AllocatorState(ANNE, UNIVERSE, UNIVERSE, lease_s=1_000)
    state.set_ring(Ring.create(bytes(16), UNIVERSE, (owner,)))
    state.take_snapshot()
    return state


def hear(state, source, *ownerships):
    """Apply what a peer states about its own blocks."""
    assert state.ring is not None
    changes = [Change(block, state.ring.within(block)[0][1], ownership, source) for block, ownership in ownerships]
    for block, ownership in ownerships:
        state.ring.put(block, ownership)
    state.apply(changes, NOW)
    assert state.check() == []


def stated(state):
    state.renew(())
    payload = state.take_statement(NOW, is_heard=True)
    assert payload is not None
    return decode_statement(payload, UNIVERSE).blocks


def test_snapshot_is_due_only_after_changes_of_our_own():
    state = state_of(ANNE)
    assert state.take_snapshot() is None
    state.release("unknown")
    assert not state.claim("pod", UNIVERSE.start) and state.take_snapshot() is None
    assert state.allocate("pod") is not None and state.take_snapshot() is not None
    state.release("pod")
    assert state.take_snapshot() is not None
    state.apply(state.transfer(UPPER, BERT, NOW), NOW)
    assert state.take_snapshot() is not None and state.take_snapshot() is None
    hear(state, BERT, (UPPER, Ownership(NOW + 1, CARL)))
    assert state.take_snapshot() is None


def test_transferred_block_is_in_the_statement_and_not_in_the_space():
    state = state_of(ANNE)
    state.apply(state.transfer(UPPER, BERT, NOW), NOW)
    assert state.space.blocks == (LOWER,)
    assert [*stated(state)] == [(LOWER, Ownership(1, ANNE)), (UPPER, Ownership(NOW, BERT))]


def test_only_requested_blocks_are_used():
    state = state_of(BERT)
    hear(state, BERT, (UPPER, Ownership(NOW, ANNE)))
    assert state.space.free_count == 0 and state.own_within(UNIVERSE) == [UPPER]
    state.note_request(BERT, NOW)
    hear(state, BERT, (LOWER, Ownership(NOW, ANNE)))
    assert state.space.blocks == (LOWER,)


def test_block_from_a_peer_that_we_were_told_to_join_is_used():
    state = state_of(BERT)
    state.targets = frozenset({BERT})
    hear(state, BERT, (UPPER, Ownership(NOW, ANNE)))
    assert state.space.blocks == (UPPER,)


@pytest.mark.long
def test_statement_length_is_limited():
    """A liar transfers every second block to a peer, and the peer transfers others itself."""
    state = state_of(BERT)
    state.note_request(BERT, NOW)
    singles = [Block(UNIVERSE.start + 2 * number, 32) for number in range(2_000)]
    for number, block in enumerate(singles):
        hear(state, BERT, (block, Ownership(NOW + number, ANNE)))
    assert len(state.space.blocks) == BLOCKS_MAX
    for block in state.space.blocks[:100]:
        state.apply(state.transfer(block, CARL, NOW), NOW)
    hear(state, BERT, *((block, Ownership(NOW + 9_000, ANNE)) for block in singles[:100]))
    ownerships = stated(state)
    assert len(ownerships) <= STATEMENT_BLOCKS_MAX
    assert {block for block, ownership in ownerships if ownership.owner == ANNE} == {*state.space.blocks}


def test_requests_for_single_addresses_cannot_fill_the_statement():
    state = state_of(ANNE)
    while (block := state.donation(state.space.blocks[-1].start, UNIVERSE, BERT)[0]) is not None:
        state.apply(state.transfer(block, Owner(f"liar{block.start}"), NOW), NOW)
    assert len(stated(state)) <= STATEMENT_BLOCKS_MAX // 2 + 32
    assert state.donation(None, UNIVERSE, BERT)[0] is not None


def test_restored_backup_merges_the_last_statement():
    state = state_of(ANNE)
    backup = AllocatorState(ANNE, UNIVERSE, UNIVERSE, lease_s=1_000)
    state.allocate("pod")
    snapshot = state.take_snapshot()
    assert snapshot is not None
    backup.restore(snapshot)
    assert backup.space.allocations == state.space.allocations and backup.space.blocks == (UNIVERSE,)
    state.apply(state.transfer(UPPER, BERT, NOW), NOW)
    state.renew((CARL,))
    state.take_statement(NOW, is_heard=True)
    backup.merge_statement(state.statement, NOW)
    assert (backup.successors, backup.written_at) == ((CARL,), NOW)
    assert [*stated(backup)] == [*stated(state)]


def test_donation_is_a_free_block_of_ours_or_a_reason():
    state = state_of(ANNE)
    assert state.donation(None, UNIVERSE, BERT) == (Block(UNIVERSE.end - 256, 24), DenyReason.FULL)
    assert state.donation(UPPER.start, UNIVERSE, BERT)[0] == Block(UPPER.start, 32)
    state.claim("pod", UPPER.start)
    assert state.donation(UPPER.start, UNIVERSE, BERT) == (None, DenyReason.TAKEN)
    state.apply(state.transfer(LOWER, BERT, NOW), NOW)
    assert state.donation(LOWER.start + 7, UNIVERSE, BERT) == (None, DenyReason.NOT_MINE)


def test_full_statement_drops_only_old_transfers_to_former_peers():
    state = state_of(ANNE)
    for number in range(TRANSFERS_MAX):
        block, former = Block(UNIVERSE.start + number, 32), Owner(f"former{number}")
        state.apply(state.transfer(block, former, NOW), NOW)
        if number:
            hear(state, former, (block, Ownership(NOW + 1, CARL)))
    state.compact(NOW + LEASE_S_MAX)
    assert state.donation(UPPER.start, UNIVERSE, BERT)[0] is None
    assert state.has_room_for([Block(UNIVERSE.start, 32)]) and not state.has_room_for([Block(UPPER.start, 32)])
    state.compact(NOW + LEASE_S_MAX + 1)
    assert {ownership.owner for _, ownership in stated(state)} == {ANNE, "former0"}
    assert state.donation(UPPER.start, UNIVERSE, BERT)[0] is not None
