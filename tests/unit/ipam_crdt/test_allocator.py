"""The allocator: start, restart, requests of its own pods, findings."""

from ipaddress import IPv4Address, IPv4Network

import pytest

import ipam_crdt
from ipam_crdt import Allocate, Persist, Publish, StatementReceived
from ipam_crdt.reason import Kind
from ipam_crdt.ring import OwnershipMap
from ipam_crdt.wire import Statement, encode_statement
from tests.unit.ipam_crdt import peers
from tests.unit.ipam_crdt.peers import ALONE, ANNE, BERT, FAR, UNIVERSE, allocator, answers, tell


def snapshot_of_a_founder():
    kept = tell(allocator(ANNE, ALONE), Allocate("pod", FAR))[0]
    assert isinstance(kept, Persist)
    return kept.snapshot


def test_new_ring_is_persisted_before_it_is_published():
    anne = allocator(ANNE, ALONE)
    assert [type(output) for output in anne.outputs()] == [
        Persist,
        Publish,
        ipam_crdt.Announce,
        ipam_crdt.OwnershipChanged,
    ]
    assert anne.ready and anne.owned(ANNE) == (UNIVERSE,)


def test_joining_peer_creates_no_ring():
    bert = allocator(BERT)
    assert (bert.outputs(), bert.ready, bert.ring_id) == ([], False, None)
    assert tell(bert, Allocate("pod", 5.0)) == [] and bert.deadline() == 5.0
    bert.tick(5.0)
    assert "there is no address ring yet: this host joins a mesh and creates none" in peers.refusal(bert.outputs())
    assert bert.deadline() is None


def test_address_is_persisted_before_the_answer_and_survives_restart():
    anne = allocator(ANNE, ALONE)
    anne.outputs()
    kept, answer = tell(anne, Allocate("pod", FAR))
    assert isinstance(kept, Persist) and answer == ipam_crdt.Allocated("pod", IPv4Address("10.0.0.1"))
    again = allocator(ANNE, ALONE, snapshot=kept.snapshot)
    assert again.allocations() == {"pod": IPv4Address("10.0.0.1")} and again.ring_id == anne.ring_id
    assert [type(output) for output in again.outputs()] == [Publish]


def test_repeated_request_gets_the_same_address_until_release():
    anne = allocator(ANNE, ALONE)
    first, second = answers(tell(anne, Allocate("pod", FAR), Allocate("pod", FAR)))
    assert first == second
    tell(anne, ipam_crdt.Release("pod"))
    assert anne.allocations() == {} and answers(tell(anne, Allocate("pod", FAR))) != [first]


def test_unusable_owner_universe_or_subnet_is_rejected():
    for owner, universe in (
        (ipam_crdt.Owner(""), UNIVERSE),
        (ipam_crdt.Owner("\n"), UNIVERSE),
        (ANNE, IPv4Network("10.0.0.0/31")),
    ):
        with pytest.raises(ipam_crdt.LocalMisuse):
            allocator(owner, universe=universe)
    for subnet in (IPv4Network("10.0.0.0/31"), IPv4Network("10.0.0.0/23"), IPv4Network("10.9.0.0/24")):
        with pytest.raises(ipam_crdt.LocalMisuse):
            allocator(ANNE, subnet=subnet)


def test_unusable_snapshot_is_rejected():
    snapshot = snapshot_of_a_founder()
    with pytest.raises(ipam_crdt.SnapshotForeign, match="belongs to host anne, not to bert"):
        allocator(BERT, snapshot=snapshot)
    for other in ("10.9.0.0/24", "10.0.0.0/25"):
        with pytest.raises(ipam_crdt.UniverseMismatch):
            allocator(ANNE, snapshot=snapshot, universe=IPv4Network(other))
    with pytest.raises(ipam_crdt.SnapshotCorrupt):
        allocator(ANNE, snapshot=snapshot[:-1])


def test_changed_subnet_keeps_addresses_in_use():
    again = allocator(ANNE, snapshot=snapshot_of_a_founder(), subnet=IPv4Network("10.0.0.64/26"))
    assert again.check() == [] and again.allocations() == {"pod": IPv4Address("10.0.0.1")}
    assert answers(tell(again, Allocate("next", FAR))) == [ipam_crdt.Allocated("next", IPv4Address("10.0.0.66"))]


def test_invalid_message_is_ignored_and_reported():
    mesh = peers.Mesh(ANNE, BERT)
    before = mesh[ANNE].state()
    for event in (
        StatementReceived(BERT, b"garbage"),
        ipam_crdt.MessageReceived(BERT, b"garbage"),
        ipam_crdt.MessageReceived(BERT, b""),
    ):
        assert mesh.tell(ANNE, event) == []
    assert mesh[ANNE].state() == before
    (finding,) = mesh[ANNE].status().findings
    assert (finding.kind, finding.peers) == (Kind.INVALID_MESSAGE, (BERT,))


def test_peer_of_another_mesh_is_reported_only_while_it_is_reachable():
    """After a reset, a host receives the last record of its former identity."""
    anne, other = allocator(ANNE, ALONE), allocator(BERT, ALONE)
    (payload,) = [output.payload for output in other.outputs() if isinstance(output, Publish)]
    tell(anne, StatementReceived(BERT, payload))
    assert not anne.status().findings
    tell(anne, ipam_crdt.PeersReachable((BERT,)))
    assert anne.status().findings[0].kind is Kind.OTHER_RING


@pytest.mark.parametrize("universe", [UNIVERSE, IPv4Network("172.16.0.0/16")])
def test_peer_of_another_mesh_is_reported(universe):
    anne, other = allocator(ANNE, ALONE), allocator(BERT, ALONE, universe=universe)
    (payload,) = [output.payload for output in other.outputs() if isinstance(output, Publish)]
    tell(anne, ipam_crdt.PeersReachable((BERT,)), StatementReceived(BERT, payload))
    assert anne.owners() == (ANNE,)
    assert anne.status().findings[0].kind is Kind.OTHER_RING
    assert anne.ring_id is not None
    tell(
        anne,
        StatementReceived(
            BERT, encode_statement(Statement(anne.ring_id, OwnershipMap(), peers.UNIX, peers.LEASE_S, (), ()))
        ),
    )
    assert anne.status().findings == (), "it has joined ours"
