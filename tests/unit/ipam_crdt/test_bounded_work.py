"""One statement causes a limited amount of work, whatever invented peers have stated before."""

from ipaddress import IPv4Network
from unittest.mock import create_autospec

import pytest

from ipam_crdt import Owner, PeersReachable, StatementReceived, Yield
from ipam_crdt import allocator as module
from ipam_crdt.block import Block
from ipam_crdt.postponed import BURST_BYTES
from ipam_crdt.reclaim import REVIEW_S, Reclaim
from ipam_crdt.ring import FURTHER_CHANGES_MAX, Ownership, OwnershipMap
from ipam_crdt.statements import ALL_DISPUTED_MAX
from ipam_crdt.wire import Statement, decode_statement, encode_statement
from tests.unit.ipam_crdt.peers import ALONE, ANNE, LEASE_S, UNIX, allocator

UNIVERSE = IPv4Network("10.0.0.0/20")
UPPER = Block.of(UNIVERSE).halves()[1]
SINGLES = [Block(UPPER.start + 2 * number, 32) for number in range(500)]
LIAR, GHOSTS = Owner("liar"), [Owner(f"ghost{number}") for number in range(200)]


@pytest.fixture
def anne():
    peer = allocator(ANNE, ALONE, universe=UNIVERSE)
    peer.receive(PeersReachable((LIAR,)), 0.0)
    peer.receive(Yield(UPPER.network(), LIAR), 0.0)
    return peer


def state(peer, source, entries, *, step=1, has_left=False):
    blocks = OwnershipMap((block, Ownership(UNIX + step, owner)) for block, owner in entries)
    statement = Statement(peer.ring_id or b"", blocks, UNIX, LEASE_S, (ANNE,), (source,) * has_left)
    peer.receive(StatementReceived(source, encode_statement(statement)), 0.0)


def test_many_blocks_pass_through_many_peers_in_steps(anne):
    for step, ghost in enumerate(GHOSTS[:9]):
        state(anne, ghost, [(UPPER, GHOSTS[step + 1])], step=step + 2)
    state(anne, LIAR, ((block, GHOSTS[0]) for block in SINGLES))
    assert not anne.owned(GHOSTS[2 + FURTHER_CHANGES_MAX // len(SINGLES)])
    for review in range(1, 6):
        anne.tick(review * REVIEW_S)
    assert len(anne.owned(GHOSTS[9])) == len(SINGLES)


def test_long_statements_are_read_again_at_a_limited_rate(anne, monkeypatch):
    for ghost in GHOSTS:
        state(anne, ghost, ((block, ghost) for block in SINGLES[:200]), step=-9)
    read = []

    def decode(payload, universe):
        read.append(len(payload))
        return decode_statement(payload, universe)

    monkeypatch.setattr(module, "decode_statement", decode)
    state(anne, LIAR, zip(SINGLES, GHOSTS, strict=False))
    while (now := anne.deadline() or 0.0) < 1:
        anne.tick(max(0.0, now))
    assert BURST_BYTES < sum(read) < 1.2 * BURST_BYTES
    while (now := anne.deadline() or 0.0) < 200:
        anne.tick(now)
    assert len(read) == 1 + len(GHOSTS)


def test_all_statements_together_keep_a_limited_number_of_blocks(anne):
    for ghost in GHOSTS:
        state(anne, ghost, ((block, ghost) for block in SINGLES[:40]))
    assert sum(len(statement.blocks) for _, statement in anne._statements) <= ALL_DISPUTED_MAX + len(GHOSTS)


def test_peers_that_leave_cause_one_early_review(anne, monkeypatch):
    state(anne, LIAR, zip(SINGLES, GHOSTS, strict=False))
    review = create_autospec(Reclaim.review, side_effect=Reclaim.review)
    monkeypatch.setattr(Reclaim, "review", review)
    for ghost in GHOSTS:
        state(anne, ghost, (), has_left=True)
    assert review.call_count == 1


def test_flood_of_blocks_from_a_peer_that_we_have_asked_displaces_none_of_ours(anne):
    before = anne.usable()
    anne._state.note_request(LIAR, UNIX)
    state(anne, LIAR, ((Block(UPPER.start + 2 * number, 32), ANNE) for number in range(512)))
    assert {*before} < {*anne.usable()}
