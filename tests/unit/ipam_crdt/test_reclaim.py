"""A running peer keeps its addresses. Those of a peer that is gone are reclaimed after a long silence."""

from ipaddress import IPv4Network

import pytest

from ipam_crdt import Allocate, Gone, Leave, Owner, PeersReachable, StatementReceived, Yield
from ipam_crdt.block import Block
from ipam_crdt.reason import Kind
from ipam_crdt.reclaim import ANY_PEER_DELAY_S, ISOLATED_WAIT_S
from ipam_crdt.ring import Ownership
from ipam_crdt.statements import ORPHANED_LEASES
from ipam_crdt.wire import GONE_MAX, decode_statement
from tests.unit.ipam_crdt import peers
from tests.unit.ipam_crdt.peers import ANNE, BERT, CARL, DORA, FAR, LEASE_S, UNIVERSE, UNIX, Mesh

ALL = Block.of(UNIVERSE)
LIAR = DORA
LATE = Owner("aaron")


def mesh_of_three():
    """Bert and carl were told to join anne, so she is their only successor. The range is bert's."""
    mesh = Mesh(ANNE, BERT, CARL)
    network = mesh.give_space(BERT)
    mesh.give_space(CARL)
    return mesh, network


def later(mesh, leases):
    mesh.wait(leases * LEASE_S)


def test_successor_reclaims_blocks_and_uses_them_later():
    mesh, network = mesh_of_three()
    mesh.stop(BERT)
    mesh.tell(CARL, Gone(BERT))
    later(mesh, 1.2)
    assert mesh.owners(network) == {BERT}
    later(mesh, 0.4)
    assert mesh.owners(network) == {ANNE} and network not in mesh[ANNE].usable()
    later(mesh, 0.5)
    assert sum(one.num_addresses for one in mesh[ANNE].usable()) == sum(
        one.num_addresses for one in mesh[ANNE].owned(ANNE)
    )


def test_lone_survivor_reclaims_when_it_has_company_again_and_as_soon_as_it_has_promised():
    mesh = Mesh(ANNE, BERT)
    network = mesh.give_space(BERT)
    later(mesh, 0.1)
    mesh.stop(BERT)
    mesh.tell(ANNE, Gone(BERT))
    later(mesh, 4)
    assert mesh.owners(network) == {BERT}
    promised_s = mesh[ANNE].status().gone[BERT]
    assert promised_s == pytest.approx(1.5 * LEASE_S)
    mesh.start(CARL)
    mesh.wait(100)
    assert mesh[ANNE].status().gone[BERT] == pytest.approx(promised_s - 100)
    mesh.wait(promised_s - 110)
    assert mesh[ANNE].usable() != (UNIVERSE,)
    mesh.wait(30)
    assert mesh[ANNE].usable() == (UNIVERSE,)


@pytest.mark.slow
def test_silent_peer_that_is_not_declared_gone_keeps_its_blocks():
    mesh, network = mesh_of_three()
    mesh.stop(BERT)
    later(mesh, 3 * ORPHANED_LEASES)
    assert mesh.owners(network) == {BERT}


@pytest.mark.slow
def test_running_peer_that_is_declared_gone_keeps_its_blocks():
    mesh, network = mesh_of_three()
    mesh.tell(CARL, Gone(BERT))
    later(mesh, 3 * ORPHANED_LEASES)
    assert mesh.owners(network) == {BERT} and mesh[ANNE].status().gone == {}


def test_peer_that_comes_back_in_time_keeps_its_blocks():
    mesh, network = mesh_of_three()
    mesh.stop(BERT)
    mesh.tell(CARL, Gone(BERT))
    later(mesh, 1.2)
    mesh.start(BERT)
    later(mesh, ORPHANED_LEASES)
    assert mesh.owners(network) == {BERT} and mesh[BERT].usable() == (network,)


def test_peer_that_comes_back_late_listens_before_it_gives_addresses():
    mesh, _ = mesh_of_three()
    mesh.stop(BERT)
    mesh.tell(CARL, Gone(BERT))
    later(mesh, 3)
    mesh.start(BERT)
    mesh.tell(BERT, Allocate("pod", FAR))
    assert "pod" not in mesh[BERT].allocations()
    mesh.wait(10.0)
    (finding,) = mesh[BERT].status().findings
    assert (finding.kind, finding.peers) == (Kind.LOSS, (ANNE,))


def test_peer_that_comes_back_late_with_a_longer_lease_has_lost_its_blocks():
    mesh, network = mesh_of_three()
    mesh.stop(BERT)
    mesh.tell(CARL, Gone(BERT))
    later(mesh, 3)
    mesh.start(BERT, lease_s=10 * LEASE_S)
    assert mesh[BERT].usable() == ()
    mesh.wait(10.0)
    assert mesh.owners(network) == {ANNE}
    assert decode_statement(mesh.statements[BERT], ALL).lease_s == 10 * LEASE_S


def test_changed_lease_is_published_at_once():
    mesh, _ = mesh_of_three()
    mesh.stop(BERT)
    mesh.start(BERT, lease_s=60)
    assert decode_statement(mesh.statements[BERT], ALL).lease_s == 60


def test_peer_that_comes_back_alone_waits_at_most_a_minute():
    mesh, _ = mesh_of_three()
    for name in (ANNE, BERT, CARL):
        mesh.stop(name)
    later(mesh, 3)
    mesh.start(BERT)
    mesh.tell(BERT, Allocate("pod", FAR))
    assert len(peers.answers(mesh.wait(ISOLATED_WAIT_S))) == 1


@pytest.mark.slow
def test_any_peer_reclaims_blocks_if_the_successors_are_gone():
    mesh, network = mesh_of_three()
    mesh.start(DORA)
    for name in (ANNE, BERT):
        mesh.stop(name)
        mesh.tell(CARL, Gone(name))
    later(mesh, 1.5 * ORPHANED_LEASES)
    assert mesh.owners(network) == {BERT}
    mesh.wait(ANY_PEER_DELAY_S[1] + 10)
    (owner,) = mesh.owners(network)
    assert owner in (CARL, DORA)


def test_leaving_peer_gives_up_its_blocks_at_once():
    mesh, network = mesh_of_three()
    mesh.tell(BERT, Leave())
    mesh.wait(1.0)
    assert mesh.owners(network) == {ANNE} and mesh[BERT].has_left and mesh[BERT].owned(BERT) == ()
    assert "has left the mesh" in peers.refusal(mesh.tell(BERT, Allocate("pod", FAR)))


def test_peer_without_a_ring_can_leave():
    copy = peers.allocator(BERT)
    peers.tell(copy, Leave())
    assert copy.has_left


@pytest.mark.slow
def test_successor_that_was_away_does_not_take_reclaimed_blocks():
    mesh, network = mesh_of_three()
    mesh.start(DORA)
    mesh.stop(ANNE)
    mesh.tell(BERT, Leave())
    mesh.stop(BERT)
    later(mesh, 1.5 * ORPHANED_LEASES)
    mesh.wait(ANY_PEER_DELAY_S[1] + 10)
    heirs = mesh.owners(network)
    assert heirs < {CARL, DORA}
    mesh.start(ANNE)
    later(mesh, 1)
    assert mesh.owners(network) == heirs


@pytest.mark.slow
def test_block_that_a_running_peer_claims_is_not_reclaimed():
    """The peer that reclaims may have missed a transfer. A liar gets the block only when it is orphaned."""
    mesh, network = mesh_of_three()
    mesh.stop(BERT)
    mesh.tell(CARL, Gone(BERT))
    mesh.tell(ANNE, PeersReachable((CARL, LIAR)))
    mesh.state(LIAR, (Block.of(network), Ownership(int(UNIX + mesh.now), LIAR)))
    later(mesh, ORPHANED_LEASES - 1)
    assert mesh.owners(network) == {BERT}
    later(mesh, 2)
    assert mesh.owners(network) == {LIAR}


def test_successors_of_the_creator_are_the_first_peers_that_got_addresses_from_it():
    """It was told to join no peer. Later peers may be invented."""
    mesh = Mesh(ANNE)
    (network,) = mesh[ANNE].owned(ANNE)
    for name in (DORA, CARL, BERT, LATE):
        mesh.start(name)
        mesh.give_space(name)
    assert decode_statement(mesh.statements[ANNE], ALL).successors == (DORA, CARL, BERT)
    network = mesh[ANNE].owned(ANNE)[0]
    mesh.stop(ANNE)
    mesh.tell(LATE, Gone(ANNE))
    later(mesh, 1.6)
    assert mesh.owners(network) == {DORA}


def test_peer_that_missed_a_new_secret_learns_what_others_have_reclaimed():
    mesh, network = mesh_of_three()
    mesh.start(DORA)
    mesh.stop(BERT)
    mesh.stop(ANNE)
    for other in (CARL, DORA):
        mesh.tell(other, StatementReceived(BERT, mesh.statements[BERT], is_member=False), Gone(BERT))
    later(mesh, 1.5)
    mesh.wait(ANY_PEER_DELAY_S[1] + 10)
    heirs, former = mesh.owners(network), mesh.statements[BERT]
    assert heirs < {CARL, DORA}
    mesh.start(BERT)
    mesh.tell(BERT, StatementReceived(BERT, former, is_member=False))
    mesh.wait(10.0)
    assert mesh.owners(network) == heirs and mesh[BERT].usable() == ()


@pytest.mark.slow
def test_liar_takes_nothing_from_running_peers():
    mesh, network = mesh_of_three()
    for _ in range(2 * ORPHANED_LEASES):
        mesh.state(LIAR, (ALL, Ownership(int(UNIX + mesh.now), LIAR)))
        later(mesh, 0.9)
    assert mesh.owners(UNIVERSE) == {ANNE, BERT, CARL} and mesh[BERT].usable() == (network,)


def test_liar_takes_nothing_from_a_peer_that_was_away_for_some_leases():
    mesh, network = mesh_of_three()
    mesh.stop(BERT)
    for _ in range(ORPHANED_LEASES - 1):
        mesh.state(LIAR, (ALL, Ownership(int(UNIX + mesh.now), LIAR)))
        later(mesh, 0.9)
    assert mesh.owners(UNIVERSE) == {ANNE, BERT, CARL} and mesh.owners(network) == {BERT}
    assert any(finding.kind is Kind.DISPUTE and finding.peers[0] == LIAR for finding in mesh[ANNE].status().findings)


def test_blocks_of_a_non_member_are_free_after_one_lease():
    mesh, network = mesh_of_three()
    mesh.start(DORA)
    mesh.stop(BERT)
    mesh.stop(ANNE)
    for name in (ANNE, BERT):
        for other in (CARL, DORA):
            mesh.tell(other, StatementReceived(name, mesh.statements[name], is_member=False), Gone(name))
    later(mesh, 1.5)
    mesh.wait(ANY_PEER_DELAY_S[1] + 10)
    assert BERT not in mesh.owners(network)


@pytest.mark.long
@pytest.mark.slow
def test_blocks_of_all_non_members_can_be_reclaimed_together():
    mesh = Mesh(ANNE, BERT, CARL, universe=IPv4Network("10.0.0.0/21"))
    network = mesh.give_space(BERT)
    mesh.give_space(CARL)
    invented = [Owner(f"x{number}") for number in range(network.num_addresses)]
    for address, owner in zip(network, invented, strict=True):
        mesh.tell(BERT, Yield(IPv4Network(address), owner))
    for owner in invented[:GONE_MAX]:
        mesh.state(owner, (Block(int(network[0]), 32), Ownership(1, owner)))
    mesh.stop(BERT)
    for other in (ANNE, CARL):
        for owner in (BERT, *invented[:GONE_MAX]):
            mesh.tell(other, StatementReceived(owner, mesh.statements[owner], is_member=False))
    assert len(invented) > GONE_MAX and len(mesh.owners(network)) == len(invented)
    mesh.tell(CARL, Gone(None))
    later(mesh, 1.5)
    mesh.wait(3 * ANY_PEER_DELAY_S[1])
    assert mesh.owners(network) <= {ANNE, CARL}
    assert not mesh[CARL].status().gone


def test_block_that_was_not_requested_is_used_only_after_yield():
    mesh, network = mesh_of_three()
    mesh.tell(BERT, Yield(network, ANNE))
    assert mesh.owners(network) == {ANNE} and network not in mesh[ANNE].usable()
    mesh.tell(ANNE, Yield(UNIVERSE, ANNE))
    assert mesh[ANNE].usable() == mesh[ANNE].owned(ANNE)
