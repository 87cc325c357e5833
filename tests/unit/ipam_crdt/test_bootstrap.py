"""The creation of a ring by several initial peers."""

from itertools import count

import pytest

from ipam_crdt import Allocate, Announce, InitialPeers, PeersReachable, Persist, RingReceived
from ipam_crdt.votes import VOTES_FORMAT, Electorate
from tests.unit.ipam_crdt.peers import ALONE, ANNE, BERT, CARL, FAR, allocator, tell

THREE = Electorate.counted(3)
NAMES = (ANNE, BERT, CARL)


def founders(*names, electorate=THREE):
    peers = {name: allocator(name, electorate) for name in names}
    for peer in peers.values():
        peer.outputs()
        tell(peer, InitialPeers(NAMES), PeersReachable(names))
    return peers


def create_ring(peers):
    """Exchange all states, and let time pass until each peer has a ring."""
    for now in count():
        for peer in peers.values():
            peer.tick(float(now))
            peer.outputs()
        if all(peer.ready for peer in peers.values()):
            return
        assert now < 10, "no ring"
        for source in peers:
            for peer in peers.values():
                tell(peer, RingReceived(source, peers[source].state()), now=float(now))


def test_votes_are_persisted_before_they_are_sent():
    anne = allocator(ANNE, THREE)
    kept, told = anne.outputs()
    assert isinstance(kept, Persist) and isinstance(told, Announce)
    assert told.payload.startswith(VOTES_FORMAT) and anne.state() == told.payload
    again = allocator(ANNE, THREE, snapshot=kept.snapshot)
    assert again.state() == anne.state() and again.digest() == anne.digest()


@pytest.mark.parametrize("electorate", [THREE, Electorate.addressed(2)])
def test_initial_peers_create_one_ring_with_a_share_for_each(electorate):
    peers = founders(*NAMES, electorate=electorate)
    for peer in peers.values():
        tell(peer, Allocate("pod", FAR))
    create_ring(peers)
    assert len({peer.state() for peer in peers.values()}) == 1 and peers[ANNE].owners() == NAMES
    assert len({peer.allocations()["pod"] for peer in peers.values()}) == len(NAMES)


def test_majority_creates_the_ring_without_the_rest():
    peers = founders(ANNE, BERT)
    create_ring(peers)
    assert peers[ANNE].owners() == (ANNE, BERT) == peers[BERT].owners()


def test_votes_after_the_ring_is_created_are_ignored():
    anne, votes = allocator(ANNE, ALONE), founders(*NAMES)[BERT].state()
    anne.outputs()
    assert tell(anne, RingReceived(BERT, votes), RingReceived(BERT, VOTES_FORMAT + b"garbage")) == []
    assert anne.status().findings == () and anne.owners() == (ANNE,)


def test_initial_peer_copies_an_existing_ring():
    anne, bert = founders(*NAMES)[ANNE], allocator(BERT, ALONE)
    tell(anne, RingReceived(BERT, bert.state()))
    anne.tick(2.0)
    assert anne.ring_id == bert.ring_id and anne.owned(ANNE) == ()


def test_invalid_votes_are_reported():
    anne = founders(*NAMES)[ANNE]
    before = anne.state()
    assert tell(anne, RingReceived(BERT, VOTES_FORMAT + b"garbage")) == [] and anne.state() == before
    assert (
        anne.status()
        .findings[0]
        .sentence.startswith("bert sent an invalid message, which was ignored: unreadable votes")
    )
