"""A wrong wall clock writes nothing that lasts, and what release 0.1.0 wrote under one is repaired."""

import pytest
from msgspec.structs import replace

from ipam_crdt import Allocate, ClockChanged, Gone, Leave, StatementReceived
from ipam_crdt.block import Block
from ipam_crdt.reclaim import HOLD_S_MAX, REDATE_AFTER_S, REVIEW_S
from ipam_crdt.ring import Ownership
from ipam_crdt.wire import decode_statement, encode_statement
from tests.unit.ipam_crdt.peers import ANNE, BERT, CARL, DORA, FAR, LEASE_S, UNIVERSE, UNIX, Mesh

ALL = Block.of(UNIVERSE)
DAY_S, YEAR_S = 86_400, 365 * 86_400
ERRORS_S = [5 * 3_600, 3 * DAY_S, YEAR_S, -5 * 3_600, -YEAR_S]


def set_clock(mesh, name, error_s):
    mesh.clock_errors_s[name] = error_s
    mesh.tell(name, ClockChanged(UNIX + error_s))


def latest_date(mesh):
    statements = [decode_statement(payload, ALL) for payload in mesh.statements.values()]
    return max(max([it.written_at, *(ownership.version for _, ownership in it.blocks)]) for it in statements)


@pytest.mark.parametrize("error_s", ERRORS_S)
@pytest.mark.parametrize("wrong", [ANNE, BERT, CARL])
@pytest.mark.parametrize("restarts", [False, True])
def test_blocks_move_whichever_clock_is_wrong(wrong, error_s, *, restarts):
    mesh = Mesh(ANNE, BERT, CARL)
    set_clock(mesh, wrong, error_s)
    if restarts:
        mesh.stop(wrong)
        mesh.start(wrong)
        mesh.wait(2 * REVIEW_S)
    network = mesh.give_space(BERT)
    assert mesh.owners(network) == {BERT} and mesh[BERT].usable() == (network,)
    mesh.tell(BERT, Leave())
    assert mesh.owners(UNIVERSE) == {ANNE} and mesh[ANNE].usable() == (UNIVERSE,)
    assert latest_date(mesh) <= UNIX + mesh.now + 2


@pytest.mark.parametrize("error_s", [3 * DAY_S, -3 * DAY_S])
@pytest.mark.parametrize("others", [(BERT,), (BERT, CARL)])
def test_all_peers_name_the_wrong_clock_until_it_is_corrected(error_s, others):
    mesh, differs = Mesh(ANNE, *others), f"about 3 days {'ahead of' if error_s > 0 else 'behind'}"
    mesh.wait(REVIEW_S)
    set_clock(mesh, ANNE, error_s)
    (own,), (other,) = mesh[ANNE].status().findings, mesh[BERT].status().findings
    assert own.sentence.startswith(f"the clock of this host is {differs} those of the other hosts")
    assert (
        other.sentence.startswith(f"the clock of anne is {differs} that of this host")
        and "correct it there" in other.remedy
    )
    set_clock(mesh, ANNE, 0)
    assert not any(peer.status().findings for peer in mesh.peers.values())


def test_a_peer_that_was_off_does_not_blame_itself_for_the_only_other_clock():
    mesh = Mesh(ANNE, BERT)
    mesh.wait(REVIEW_S)
    set_clock(mesh, ANNE, -YEAR_S)
    mesh.stop(BERT)
    mesh.wait(180)
    mesh.start(BERT)
    mesh.wait(REVIEW_S)
    (own,), (other,) = mesh[ANNE].status().findings, mesh[BERT].status().findings
    assert own.sentence.startswith("the clock of this host is about 365 days behind")
    assert other.sentence.startswith("the clock of anne is about 365 days behind")


def test_fast_clock_takes_no_peer_for_silent():
    mesh = Mesh(ANNE, BERT, CARL)
    network = mesh.give_space(BERT)
    mesh.wait(2 * LEASE_S)
    mesh.stop(BERT)
    mesh.tell(ANNE, Gone(BERT))
    mesh.state(DORA, (ALL, Ownership(int(UNIX + mesh.now), DORA)))
    set_clock(mesh, ANNE, YEAR_S)
    mesh.wait(LEASE_S / 2)
    assert mesh.owners(network) == {BERT} and DORA not in mesh.owners(UNIVERSE)


def test_peer_whose_clock_was_always_fast_reclaims_nothing_early():
    mesh = Mesh(ANNE, clock_errors_s={ANNE: 5 * 3_600})
    for name in (BERT, CARL):
        mesh.start(name)
    network = mesh.give_space(BERT)
    mesh.wait(2 * LEASE_S)
    mesh.stop(BERT)
    mesh.tell(ANNE, Gone(BERT))
    mesh.wait(LEASE_S / 2)
    assert mesh.owners(network) == {BERT}
    assert "the clock of anne is about 5 hours ahead" in mesh[CARL].status().findings[0].sentence


def test_suspended_peer_listens_before_it_uses_its_blocks_again():
    mesh = Mesh(ANNE, BERT)
    mesh.give_space(BERT)
    for name in (ANNE, BERT):
        set_clock(mesh, name, 3 * LEASE_S)
    assert mesh[BERT].usable() == ()
    mesh.wait(REVIEW_S + 1)
    assert mesh[BERT].usable() and latest_date(mesh) >= UNIX + 3 * LEASE_S


def test_blocks_are_used_after_all_clocks_were_fast_together():
    mesh = Mesh(ANNE, BERT, CARL)
    for error_s in (YEAR_S, 0):
        for name in mesh.peers:
            set_clock(mesh, name, error_s)
        mesh.wait(2 * REVIEW_S)
        mesh.tell(BERT, Allocate("pod", FAR))
    mesh.wait(REDATE_AFTER_S + REVIEW_S)
    assert latest_date(mesh) <= UNIX + mesh.now
    mesh.tell(BERT, Leave())
    assert mesh.owners(UNIVERSE) == {ANNE}


def give_under_a_fast_clock(mesh, donor, to):
    """As release 0.1.0 did."""
    state, block = mesh[donor]._state, Block.of(mesh[donor].usable()[-1]).halves()[1]
    state.apply(state.transfer(block, to, UNIX + YEAR_S), UNIX)
    mesh.tell(donor, ClockChanged(UNIX))
    return block.network()


def test_transfer_from_the_future_is_reported_and_then_repeated():
    mesh = Mesh(ANNE, BERT, CARL)
    mesh.wait(REVIEW_S + 1)
    network = give_under_a_fast_clock(mesh, ANNE, BERT)
    assert mesh.owners(network) == {ANNE, BERT}
    assert (
        f"anne has given {network} away while its clock was about 365 days ahead"
        in mesh[CARL].status().findings[0].sentence
    )
    mesh.start(DORA)  # it copies the version from the future
    mesh.wait(2 * REVIEW_S)
    assert mesh.owners(network) == {BERT} and mesh[BERT].usable() == (network,)
    assert not any(peer.status().findings for peer in mesh.peers.values())
    mesh.tell(BERT, Leave())
    assert mesh.owners(UNIVERSE) == {ANNE}


def test_repeated_transfer_is_used_as_soon_as_the_receiver_asks_that_donor():
    mesh = Mesh(ANNE, BERT, CARL)
    mesh.give_space(CARL)
    network = give_under_a_fast_clock(mesh, CARL, BERT)
    mesh.wait(2 * REVIEW_S)
    assert mesh.owners(network) == {BERT} and mesh[BERT].usable() == ()
    mesh.stop(ANNE)
    mesh.tell(BERT, Allocate("pod", FAR))
    assert any(network.subnet_of(usable) for usable in mesh[BERT].usable())


def test_own_statement_from_the_future_does_not_stop_renewals():
    mesh = Mesh(ANNE, BERT)
    old = replace(decode_statement(mesh.statements[ANNE], ALL), written_at=UNIX + YEAR_S, clock=None)
    mesh[ANNE]._state.written_at = old.written_at
    mesh.tell(ANNE, StatementReceived(ANNE, encode_statement(old)))
    mesh.wait(LEASE_S)
    assert decode_statement(mesh.statements[ANNE], ALL).written_at in range(UNIX + LEASE_S // 2, UNIX + 2 * LEASE_S)


def test_block_that_was_reclaimed_under_a_fast_clock_is_not_held_for_a_year():
    mesh = Mesh(ANNE, BERT)
    mesh[ANNE]._state.set_reclaimed({ALL.halves()[1]: (CARL, UNIX + YEAR_S)})
    mesh.wait(HOLD_S_MAX)
    assert mesh[ANNE].usable() == (UNIVERSE,)
