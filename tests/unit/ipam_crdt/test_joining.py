"""A new peer copies the ring that most of the peers have that it was told to join."""

from ipam_crdt import InitialPeers, Owner, RingReceived
from ipam_crdt.block import Block
from ipam_crdt.joining import CHOICE_S, Joining
from ipam_crdt.ring import Ownership, Ring
from tests.unit.ipam_crdt.peers import ALONE, ANNE, BERT, CARL, DORA, UNIVERSE, allocator, tell

ALL = Block.of(UNIVERSE)
LOWER, UPPER = ALL.halves()
LIAR = DORA
HONEST = Ring(bytes(16), ALL, [(LOWER, Ownership(1, ANNE)), (UPPER, Ownership(7, BERT))])
OLDER = Ring(bytes(16), ALL, [(ALL, Ownership(1, ANNE))])
FALSE = Ring(bytes(16), ALL, [(ALL, Ownership(9, LIAR))])
FOREIGN = Ring(bytes(range(16)), ALL, [(ALL, Ownership(1, LIAR))])


def chosen(joining, now=0.0):
    ring = joining.choose(now)
    return None if ring is None else [*ring]


def test_most_frequent_ownership_wins_for_each_address():
    joining = Joining(4, None)
    for source, ring in ((LIAR, FALSE), (ANNE, HONEST), (BERT, HONEST), (CARL, OLDER)):
        assert joining.choose(0.0) is None
        joining.receive(source, ring, 0.0)
    assert chosen(joining) == [*HONEST]


def test_silent_peers_are_not_waited_for():
    joining = Joining(3, None)
    assert joining.deadline() is None
    joining.receive(ANNE, HONEST, 5.0)
    assert joining.choose(5.5) is None and joining.deadline() == 5.0 + CHOICE_S
    assert chosen(joining, 5.0 + CHOICE_S) == [*HONEST]


def test_rings_of_two_meshes_are_not_mixed():
    joining = Joining(3, None)
    for source, ring in ((LIAR, FOREIGN), (ANNE, HONEST), (BERT, HONEST)):
        joining.receive(source, ring, 0.0)
    assert chosen(joining) == [*HONEST]
    joining = Joining(1, FOREIGN.ring_id)
    joining.receive(ANNE, HONEST, 0.0)
    assert joining.choose(9.0) is None


def test_ring_of_any_other_peer_is_ignored():
    anne, bert = allocator(ANNE, ALONE), allocator(BERT)
    tell(bert, InitialPeers((Owner("another"),)), RingReceived(ANNE, anne.state()))
    bert.tick(9.0)
    assert not bert.ready
    tell(bert, InitialPeers((ANNE,)), RingReceived(ANNE, anne.state()), now=9.0)
    bert.tick(10.0)
    assert bert.ring_id == anne.ring_id == bert.digest()
