"""Nothing but a lasting contact extends an ephemeral peer's lease, and nothing shortens its successors' wait."""

from types import SimpleNamespace

import pytest

from ipam_crdt.clock import Clock
from ipam_crdt.ephemeral import STALE_CONTACT_S, Absences, OwnLease
from ipam_crdt.statements import CATCH_UP_S
from tests.unit.ipam_crdt.peers import ANNE, BERT, CARL, DORA, LEASE_S, UNIX

EPHEMERAL = (CARL, DORA)
LISTENING_S = 50


class Owners(tuple):
    def owners(self):
        return self


class Peer:
    """One peer's view of a mesh in which ANNE and BERT are permanent."""

    def __init__(self, owner, *, written_at=0, blocks=("block",)):
        self.clock = Clock(now=0.0, wall_offset=UNIX, last=written_at)
        self.state = SimpleNamespace(
            owner=owner,
            is_ephemeral=owner in EPHEMERAL,
            lease_s=LEASE_S,
            written_at=written_at,
            reachable=frozenset(),
            space=SimpleNamespace(blocks=blocks),
            ring=Owners((ANNE, BERT, CARL, DORA)),
        )
        statements = SimpleNamespace(
            is_ephemeral=lambda peer: peer in EPHEMERAL,
            is_permanent=lambda peer: peer not in EPHEMERAL,
            has_left=lambda _: False,
            of=lambda _: SimpleNamespace(lease_s=LEASE_S),
            listening_s=lambda _: LISTENING_S,
        )
        self.lease = OwnLease(self.state, statements, self.clock)
        self.absences = Absences(self.state, statements, self.clock)

    def reach(self, *peers, at):
        self.clock.now = at
        self.absences.note_lost(self.state.reachable.difference(peers))
        self.state.reachable = frozenset(peers)
        self.lease.update()
        self.lease.resume()
        self.absences.review(gone=())


@pytest.mark.parametrize(("silent_s", "left_s"), [(0, LEASE_S), (600, LEASE_S - 600), (-600, LEASE_S)])
def test_a_restart_leaves_only_the_rest_of_the_lease(silent_s, left_s):
    peer = Peer(CARL, written_at=UNIX - silent_s)
    peer.reach(at=left_s - 1)
    assert not peer.lease.is_expired
    peer.reach(at=left_s)
    assert peer.lease.is_expired


def test_a_peer_that_has_blocks_but_no_record_of_its_lease_starts_expired():
    peer = Peer(CARL)
    peer.reach(at=0)
    assert peer.lease.is_expired


@pytest.mark.parametrize(("jump_s", "left_s"), [(600, LEASE_S - 600), (-600, LEASE_S)])
def test_a_suspension_shortens_the_lease_and_a_clock_that_is_set_back_does_not_extend_it(jump_s, left_s):
    peer = Peer(CARL, written_at=UNIX)
    peer.clock.set_wall(UNIX + jump_s)
    peer.reach(at=0)
    assert peer.lease.deadline() == left_s


@pytest.mark.parametrize(
    ("other", "contact_s", "is_renewed"), [(ANNE, CATCH_UP_S, True), (ANNE, CATCH_UP_S - 1, False), (DORA, 100, False)]
)
def test_only_a_lasting_contact_with_a_permanent_peer_renews_the_lease(other, contact_s, is_renewed):
    peer = Peer(CARL, written_at=UNIX)
    peer.reach(other, at=100)
    peer.reach(other, at=100 + contact_s)
    peer.reach(at=LEASE_S)
    assert peer.lease.is_expired != is_renewed


def woken_peer(*, suspended_s):
    """Return a peer that has woken up at 100 s, and still seems to reach ANNE."""
    peer = Peer(CARL, written_at=UNIX)
    for at in (0, 100):
        peer.reach(ANNE, at=at)
    peer.clock.set_wall(UNIX + suspended_s)
    peer.reach(ANNE, at=100)
    return peer


def test_a_peer_that_wakes_up_after_its_lease_resumes_only_when_stale_links_would_have_closed():
    peer = woken_peer(suspended_s=2 * LEASE_S)
    for at in (101, 101 + CATCH_UP_S, 99 + STALE_CONTACT_S + CATCH_UP_S):
        peer.reach(ANNE, at=at)
        assert peer.lease.is_expired
    peer.reach(ANNE, at=100 + STALE_CONTACT_S + CATCH_UP_S)
    assert not peer.lease.is_expired


def test_a_pause_in_which_the_monotonic_clock_runs_counts_like_a_suspension():
    peer = woken_peer(suspended_s=0)
    for after_s in (0, STALE_CONTACT_S):
        peer.reach(ANNE, at=2 * LEASE_S + after_s)
        assert peer.lease.is_expired


def test_a_new_contact_after_a_suspension_needs_only_the_usual_time():
    peer = woken_peer(suspended_s=2 * LEASE_S)
    peer.reach(at=101)
    for at in (102, 102 + CATCH_UP_S):
        peer.reach(ANNE, at=at)
    assert not peer.lease.is_expired


@pytest.mark.parametrize(("contact_s", "is_renewed"), [(STALE_CONTACT_S - 1, False), (STALE_CONTACT_S, True)])
def test_a_stale_contact_does_not_renew_the_lease_after_a_shorter_suspension(contact_s, is_renewed):
    peer = woken_peer(suspended_s=LEASE_S - 200)
    peer.reach(ANNE, at=100 + contact_s)
    peer.reach(at=300)
    assert peer.lease.is_expired != is_renewed


def test_a_successor_waits_a_lease_after_it_has_lost_the_peer():
    peer = Peer(ANNE)
    peer.reach(BERT, CARL, at=0)
    peer.reach(BERT, at=300)
    assert peer.absences.stopped_at(CARL) == 300 + LEASE_S


def test_a_successor_waits_anew_after_a_permanent_peer_was_missing():
    peer = Peer(ANNE)
    peer.reach(at=100)
    peer.reach(BERT, at=500)
    assert peer.absences.stopped_at(CARL) == 500 + LEASE_S
    assert not peer.absences.is_claim_known(CARL)
    peer.reach(BERT, at=500 + LISTENING_S)
    assert peer.absences.is_claim_known(CARL)
