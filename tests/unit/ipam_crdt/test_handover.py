"""A peer that leaves offers its blocks, and the peer that accepts them uses them at once."""

import pytest

from ipam_crdt import Leave, MessageReceived, Publish, Send, StatementReceived, Yield
from ipam_crdt.handover import ANSWER_S, EXPECTED_S, LEAVING_S
from ipam_crdt.wire import Accept, encode_message
from tests.unit.ipam_crdt.peers import ANNE, BERT, CARL, UNIVERSE, Mesh, tell


@pytest.fixture
def mesh():
    """Three peers, each of which owns addresses."""
    mesh = Mesh(ANNE, BERT, CARL)
    mesh.give_space(BERT)
    mesh.give_space(CARL)
    return mesh


def payload(outputs):
    (sent,) = [output for output in outputs if isinstance(output, Send | Publish)]
    return sent.payload


def anne_accepts(mesh):
    """Bert begins to leave. Return the answer of anne, which has not arrived yet."""
    offer = payload(tell(mesh[BERT], Leave(), now=mesh.now))
    bert = mesh.peers.pop(BERT)
    answer = payload(mesh.tell(ANNE, MessageReceived(BERT, offer)))
    mesh.peers[BERT] = bert
    return MessageReceived(ANNE, answer)


def test_leaving_is_done_only_when_the_receiver_states_the_blocks(mesh):
    last = payload(tell(mesh[BERT], anne_accepts(mesh), now=mesh.now))
    mesh.tell(BERT, StatementReceived(ANNE, mesh.statements[ANNE]))
    assert mesh[BERT].has_left and not mesh[BERT].has_handed_over
    mesh.tell(ANNE, StatementReceived(BERT, last))
    assert mesh[BERT].has_handed_over


def test_receiver_uses_the_blocks_although_it_was_restarted_meanwhile(mesh):
    answer = anne_accepts(mesh)
    del mesh.peers[ANNE]
    mesh.tell(BERT, answer)
    mesh.start(ANNE)
    assert mesh.owners(UNIVERSE) == {ANNE, CARL} and mesh[ANNE].usable() == mesh[ANNE].owned(ANNE)


def test_receiver_waits_for_the_blocks_before_it_leaves_itself(mesh):
    answer = anne_accepts(mesh)
    mesh.tell(ANNE, Leave())
    assert not mesh[ANNE].has_left
    mesh.tell(BERT, answer)
    assert mesh[CARL].usable() == (UNIVERSE,) and mesh[ANNE].has_handed_over and mesh[BERT].has_handed_over


def test_offer_without_a_transfer_keeps_no_peer_from_leaving(mesh):
    anne_accepts(mesh)
    mesh.stop(BERT)
    mesh.tell(ANNE, Leave())
    mesh.wait(EXPECTED_S + 0.1)
    assert mesh[ANNE].has_handed_over


def test_next_peer_gets_the_offer_if_the_donor_does_not_answer(mesh):
    del mesh.peers[ANNE]
    mesh.tell(BERT, Leave())
    mesh.wait(ANSWER_S + 0.1)
    assert mesh[BERT].has_handed_over and mesh[CARL].usable() == mesh[CARL].owned(CARL)


def test_successors_reclaim_the_blocks_if_no_peer_accepts_in_time():
    mesh = Mesh(ANNE, BERT)
    mesh.give_space(BERT)
    late, anne = anne_accepts(mesh), mesh.peers.pop(ANNE)
    mesh.wait(LEAVING_S + 0.1)
    mesh.tell(BERT, late)
    assert mesh[BERT].has_left and mesh[BERT].owned(BERT)
    mesh.peers[ANNE] = anne
    mesh.tell(ANNE, StatementReceived(BERT, mesh.statements[BERT]))
    assert mesh[BERT].has_handed_over and anne.owned(ANNE) == (UNIVERSE,) != anne.usable()


def test_peer_that_got_no_offer_cannot_accept(mesh):
    accept = MessageReceived(CARL, encode_message(Accept(mesh[BERT].ring_id or b"")))
    tell(mesh[BERT], accept, Leave(), accept, now=mesh.now)
    assert mesh[BERT].owned(BERT) and not mesh[BERT].has_left


def test_block_that_the_leaving_peer_could_not_use_is_not_used_at_once(mesh):
    (unasked,) = mesh[CARL].owned(CARL)
    mesh.tell(CARL, Yield(unasked, BERT))
    mesh.tell(BERT, Leave())
    assert mesh[BERT].has_handed_over and {*mesh[ANNE].usable()} == {*UNIVERSE.address_exclude(unasked)}


def test_earlier_statement_of_a_peer_that_has_left_is_no_dispute(mesh):
    earlier = mesh.statements[BERT]
    mesh.tell(BERT, Leave())
    mesh.stop(BERT)
    mesh.tell(CARL, StatementReceived(BERT, earlier))
    assert mesh[CARL].status().findings == () and mesh.owners(UNIVERSE) == {ANNE, CARL}


def test_first_peer_leaves_its_blocks_to_the_one_that_has_stayed_longest():
    mesh = Mesh(ANNE, BERT, CARL)
    mesh.give_space(CARL)
    mesh.wait(10.0)
    network = mesh.give_space(BERT)
    mesh.wait(10.0)
    mesh.tell(ANNE, Leave())
    assert mesh[ANNE].has_handed_over and mesh[BERT].usable() == (network,)
