"""A block changes its owner only if its present owner states so."""

from hypothesis import given
from hypothesis import strategies as st

from ipam_crdt import Owner
from ipam_crdt.block import Block
from ipam_crdt.ring import Change, Ownership, OwnershipMap, Ring

UNIVERSE = Block(0x0A00_0000, 28)
LOWER, UPPER = UNIVERSE.halves()
ANNE, BERT, CARL, LIAR = (Owner(name) for name in ("anne", "bert", "carl", "liar"))


def follow(ring, statements, *, latest=1_000):
    return ring.follow(
        [ring.universe], lambda owner: [owner], lambda source: OwnershipMap(statements.get(source, ())), latest
    )


def owned_by_anne():
    return Ring.create(bytes(16), UNIVERSE, (ANNE,))


def test_owner_can_transfer_a_block():
    ring = owned_by_anne()
    (change,) = follow(ring, {ANNE: [(UPPER, Ownership(5, BERT))]})
    assert change == Change(UPPER, Ownership(1, ANNE), Ownership(5, BERT), ANNE)
    assert (ring.blocks_of(ANNE), ring.blocks_of(BERT)) == ((LOWER,), (UPPER,))


def test_statements_of_other_peers_are_ignored():
    ring = owned_by_anne()
    assert follow(ring, {LIAR: [(UNIVERSE, Ownership(900, LIAR))], BERT: [(LOWER, Ownership(900, LIAR))]}) == []


def test_transferred_block_cannot_be_taken_back():
    ring = owned_by_anne()
    follow(ring, {ANNE: [(UPPER, Ownership(5, BERT))]})
    assert follow(ring, {ANNE: [(UPPER, Ownership(900, ANNE))]}) == []


def test_missed_transfers_are_followed_to_the_present_owner():
    ring = owned_by_anne()
    part = UPPER.halves()[0]
    statements = {
        ANNE: [(UPPER, Ownership(5, BERT)), (LOWER, Ownership(9, ANNE))],
        BERT: [(part, Ownership(6, CARL))],
        CARL: [(part, Ownership(7, ANNE))],
    }
    follow(ring, statements)
    assert ring.within(part) == [(part, Ownership(7, ANNE))]
    assert ring.blocks_of(BERT) == (UPPER.halves()[1],) and ring.blocks_of(ANNE) == (LOWER, part)


def test_version_from_the_future_is_ignored():
    assert follow(owned_by_anne(), {ANNE: [(UPPER, Ownership(1_001, BERT))]}) == []


def test_shares_of_a_new_ring_differ_at_most_by_a_factor_of_two():
    for count in range(1, 2 * UNIVERSE.size):
        founders = tuple(Owner(f"p{number:02}") for number in range(count))
        ring = Ring.create(bytes(16), UNIVERSE, founders)
        assert ring.check() == [] and ring.owners() == founders[: UNIVERSE.size]
        sizes = {block.size for block, _ in ring}
        assert max(sizes) <= 2 * min(sizes)


blocks = st.builds(
    lambda length, at: Block(UNIVERSE.start + at, 32).widened(length), st.integers(28, 32), st.integers(0, 15)
)
ownerships = st.builds(Ownership, st.integers(2, 5), st.sampled_from([ANNE, BERT, CARL]))


@given(st.lists(st.tuples(blocks, ownerships), max_size=12))
def test_ring_equals_a_table_of_all_addresses(entries):
    ring = owned_by_anne()
    table = {address: Ownership(1, ANNE) for address in range(UNIVERSE.start, UNIVERSE.end)}
    for block, ownership in entries:
        ring.put(block, ownership)
        table |= dict.fromkeys(range(block.start, block.end), ownership)
    assert ring.check() == []
    for address, ownership in table.items():
        assert ring.within(Block(address, 32)) == [(Block(address, 32), ownership)]
        assert any(block.holds(address) for block in ring.blocks_of(ownership.owner))
    assert sum(block.size for owner in ring.owners() for block in ring.blocks_of(owner)) == UNIVERSE.size
