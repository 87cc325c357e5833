"""The ring remembers through which peers each block has passed, and peers share limits in these groups."""

from ipaddress import IPv4Network

import msgspec
import pytest

from ipam_crdt import Owner, RemoteViolation
from ipam_crdt.block import Block
from ipam_crdt.ring import DONORS_MAX, Ownership, Ring
from ipam_crdt.shares import Shares
from ipam_crdt.state import AllocatorState
from ipam_crdt.types import OWNER_LENGTH_MAX
from ipam_crdt.wire import PAYLOAD_BYTES_MAX, RING_FORMAT, decode_ring, encode_ring
from tests.unit.ipam_crdt.peers import ANNE, BERT, CARL, DORA, Mesh

UNIVERSE = Block.of(IPv4Network("10.32.0.0/12"))
SMALL = [Block(UNIVERSE.start + 256 * number, 24) for number in range(4_096)]
LIAR = Owner("liar")


def ring_with(*ways):
    """Anne has created it. For each way, one block has passed through these peers."""
    ring = Ring.create(bytes(16), UNIVERSE, (ANNE,))
    for block, way in zip(SMALL, ways, strict=False):
        for version, owner in enumerate(way, start=2):
            ring.put(block, Ownership(version, owner))
    return ring


def test_donors_are_the_former_owners_until_a_block_returns():
    donors = ring_with((BERT,), (BERT, CARL), (BERT, LIAR, CARL, BERT, DORA)).donors_by_owner()
    assert donors == {ANNE: (), BERT: (ANNE,), CARL: (ANNE, BERT), DORA: (ANNE, BERT)}


def test_unwanted_block_does_not_put_a_peer_into_the_group_of_a_liar():
    ring = ring_with((LIAR, CARL), (BERT, CARL), (LIAR, Owner("ghost1")), (LIAR, Owner("ghost2")))
    assert ring.donors_by_owner()[CARL] == (ANNE, BERT)


def test_liar_that_owns_nothing_cannot_hide_behind_a_chain():
    chain = [Owner(f"ghost{number}") for number in range(3 * DONORS_MAX)]
    donors = ring_with((LIAR, *chain)).donors_by_owner()[chain[-1]]
    assert donors[:2] == (ANNE, LIAR) and len(donors) == DONORS_MAX


def test_donors_reach_a_new_peer_and_survive_a_restart():
    mesh = Mesh(ANNE, BERT)
    mesh.give_space(BERT)
    mesh.statements.clear()
    mesh.start(CARL)
    mesh.stop(BERT)
    mesh.start(BERT)
    assert mesh[CARL].donors() == mesh[BERT].donors() == {ANNE: (), BERT: (ANNE,)}


def test_ring_of_the_first_release_has_the_same_fields_without_donors():
    ring = ring_with((BERT, CARL))
    *released, _ = msgspec.msgpack.decode(encode_ring(ring, UNIVERSE)[1:])
    old, _ = decode_ring(RING_FORMAT + msgspec.msgpack.encode(released))
    assert old is not None and [*old] == [*ring] and old.donors_by_owner() == {ANNE: (), CARL: ()}


@pytest.mark.parametrize(
    "donors",
    [[["no name"], [SMALL[0]]], [["bert"], [[UNIVERSE.start, 32]]], [["bert"], [[0, 24]]], [["bert"], SMALL * 2]],
)
def test_invalid_donors_are_rejected(donors):
    *fields, _ = msgspec.msgpack.decode(encode_ring(ring_with(), UNIVERSE)[1:])
    with pytest.raises(RemoteViolation):
        decode_ring(RING_FORMAT + msgspec.msgpack.encode([*fields, [donors]]))


def test_ring_with_the_most_and_longest_names_can_be_read_again():
    def name(*numbers):
        return Owner("x".join(map(str, numbers)).ljust(OWNER_LENGTH_MAX, "y"))

    ownerships = [(block, Ownership(2**39, name(number))) for number, block in enumerate(SMALL)]
    donors = [(block, (LIAR, *(name(number, step) for step in range(5)))) for number, block in enumerate(SMALL)]
    payload = encode_ring(Ring(bytes(16), UNIVERSE, ownerships, donors), UNIVERSE)
    ring, _ = decode_ring(payload)
    assert len(payload) < PAYLOAD_BYTES_MAX / 2 and ring is not None and {*ring.donors_by_owner().values()} == {(LIAR,)}


def test_invented_peers_divide_the_share_of_their_group():
    ghosts = [Owner(f"ghost{number}") for number in range(100)]
    state = AllocatorState(ANNE, UNIVERSE, UNIVERSE, lease_s=1_000)
    state.set_ring(ring_with((BERT,), *((LIAR, ghost) for ghost in ghosts)))
    shares = Shares(state)
    assert shares.of(BERT) == pytest.approx(sum(map(shares.of, ghosts))) and shares.of(DORA) == 0
    assert sum(map(shares.of, (ANNE, BERT, *ghosts))) == pytest.approx(1)
    state.proven = frozenset({ghosts[0]})
    shares.expire()
    assert shares.of(ghosts[0]) == 0.5
