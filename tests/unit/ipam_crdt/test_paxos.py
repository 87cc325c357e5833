"""One peer in an election: what it promises, accepts, proposes, stores and sends."""

from random import Random

import pytest
from msgspec.structs import replace

from ipam_crdt import votes
from ipam_crdt.errors import LocalMisuse, RemoteViolation, SnapshotCorrupt
from ipam_crdt.paxos import ABSENT_S, BACKOFF_S, FIRST_DELAY_S, Election
from ipam_crdt.types import Owner
from ipam_crdt.votes import NO_BALLOT, Accepted, Ballot, Electorate, Vote, encode_votes

A, B, C = Owner("a"), Owner("b"), Owner("c")
LATEST_S = FIRST_DELAY_S[1] + ABSENT_S
THREE = Electorate.counted(3)
DECREE = votes.Decree(bytes(range(16)), (B, C))
OTHER = votes.Decree(bytes(16), (C,))


def an_election(owner=A, electorate=THREE, snapshot=None, now=0.0):
    return Election(owner, electorate=electorate, snapshot=snapshot, rng=Random(owner), now=now)


def says(name, serial=1, promised=NO_BALLOT, accepted=None):
    """The vote of another initial peer, by count."""
    return encode_votes([Vote(name, serial, THREE, (name,), promised, accepted)])


def own(election):
    vote = election.vote()
    assert vote is not None and election.check() == []
    return vote


def attempting():
    """One of three peers, which knows another one and has started ballot 1."""
    election = an_election()
    election.receive(says(B), 0.0)
    election.set_reachable([B], 0.0)
    election.tick(LATEST_S)
    assert own(election).promised == Ballot(1, A)
    return election


def exchange(*elections, now):
    """Exchange votes until no peer has new ones."""
    told = True
    while told:
        told = False
        for one in elections:
            news = one.take_changed_votes()
            if news is not None:
                told = True
                for other in elections:
                    other.receive(news, now)


@pytest.fixture
def election():
    """The election of A, one of three initial peers by count."""
    return an_election()


def test_single_initial_peer_decides_at_once():
    for electorate in (Electorate.counted(1), Electorate.addressed(0)):
        election = an_election(electorate=electorate)
        assert election.decision is not None and election.decision.owners == (A,)
        assert election.take_changed_votes() is not None and election.deadline() is None
        again = an_election(electorate=electorate, snapshot=election.state())
        assert again.decision == election.decision and again.take_changed_votes() is None


def test_three_peers_agree_and_all_get_a_share():
    elections = [an_election(name) for name in (A, B, C)]
    exchange(*elections, now=0.0)
    for election in elections:
        election.set_reachable([A, B, C], 0.0)
    first = min(elections, key=lambda election: election.deadline() or 99.0)
    assert first.deadline() is not None
    first.tick(first.deadline() or 0.0)
    exchange(*elections, now=1.0)
    assert {election.decision for election in elections} == {first.decision}
    assert first.decision is not None and first.decision.owners == (A, B, C)
    assert all(election.deadline() is None for election in elections)


def test_by_addresses_names_must_be_known_both_ways():
    one, other = an_election(A, Electorate.addressed(1)), an_election(B, Electorate.addressed(1))
    for election in (one, other):
        election.set_reachable([A, B], 0.0)
    one.set_known([B], 0.0)
    exchange(one, other, now=0.0)
    assert one.deadline() is None and other.deadline() is None
    other.set_known([A], 0.0)
    exchange(one, other, now=0.0)
    assert one.deadline() is not None and other.deadline() is not None


def test_known_names_survive_restart_but_not_another_electorate():
    election = an_election(electorate=Electorate.addressed(2))
    election.set_known([B], 0.0)
    election.set_known([C], 0.0)
    election.set_known([], 0.0)
    assert own(election).known == (A, B, C)
    assert own(an_election(electorate=Electorate.addressed(2), snapshot=election.state())).known == (A, B, C)
    assert own(an_election(electorate=Electorate.addressed(1), snapshot=election.state())).known == (A,)


def test_known_names_matter_only_by_addresses():
    for electorate in (THREE, None):
        election = an_election(electorate=electorate)
        before = election.state()
        election.set_known([B], 0.0)
        assert election.state() == before


def test_no_ballot_without_a_reachable_majority(election):
    election.set_reachable([B, C], 0.0)
    assert election.deadline() is None
    election.receive(says(B), 0.0)
    deadline = election.deadline()
    assert deadline is not None and FIRST_DELAY_S[0] <= deadline <= LATEST_S
    election.set_reachable([], 0.05)
    assert election.deadline() is None
    election.tick(99.0)
    assert own(election).promised == NO_BALLOT


def test_new_ballot_is_greater_than_all_others(election):
    election.receive(says(B, promised=Ballot(7, C)), 0.0)
    election.set_reachable([B], 0.0)
    election.take_changed_votes()
    election.tick(FIRST_DELAY_S[0] / 2)
    assert election.take_changed_votes() is None, "too early"
    election.tick(LATEST_S)
    assert own(election).promised == Ballot(8, A)
    assert own(election).accepted is None and election.decision is None
    assert election.take_changed_votes() == election.state()


def test_pauses_grow_between_ballots():
    election = attempting()
    now, pauses = LATEST_S, []
    for number in range(1, 9):
        assert own(election).promised == Ballot(number, A)
        deadline = election.deadline()
        assert deadline is not None
        pauses.append(deadline - now)
        now = deadline
        election.tick(now)
    assert BACKOFF_S[0] <= pauses[0] / 2 <= BACKOFF_S[1]
    assert max(pauses) <= 16 * BACKOFF_S[1]
    assert pauses[-1] >= 16 * BACKOFF_S[0]


def test_majority_of_promises_allows_a_decree_for_reachable_peers():
    election = attempting()
    election.receive(says(C), 1.0)
    election.receive(says(B, 2, Ballot(1, A)), 1.0)
    accepted = own(election).accepted
    assert accepted is not None and accepted.ballot == Ballot(1, A) and accepted.decree.owners == (A, B)
    assert election.decision is None
    election.receive(says(B, 3, Ballot(1, A), accepted), 1.0)
    assert election.decision == accepted.decree


def test_latest_accepted_decree_is_proposed_again():
    five = Electorate.counted(5)
    election = an_election(electorate=five)
    names = [Owner(name) for name in "bcd"]
    election.receive(encode_votes([Vote(name, 1, five, (name,)) for name in names]), 0.0)
    election.set_reachable(names, 0.0)
    election.receive(encode_votes([Vote(B, 2, five, (B,), Ballot(5, C), Accepted(Ballot(5, C), DECREE))]), 0.1)
    election.receive(encode_votes([Vote(C, 2, five, (C,), Ballot(4, B), Accepted(Ballot(4, B), OTHER))]), 0.1)
    election.tick(LATEST_S)
    ballot = own(election).promised
    assert ballot == Ballot(6, A)
    election.receive(encode_votes([Vote(B, 3, five, (B,), ballot, Accepted(Ballot(5, C), DECREE))]), 1.0)
    election.receive(encode_votes([Vote(C, 3, five, (C,), ballot, Accepted(Ballot(4, B), OTHER))]), 1.0)
    assert own(election).accepted == Accepted(ballot, DECREE)


def test_promises_of_another_ballot_do_not_count():
    election = attempting()
    election.receive(says(B, 2, Ballot(2, B)), 1.0)
    assert own(election).promised == Ballot(2, B), "the greater ballot is promised"
    assert own(election).accepted is None
    late = attempting()
    late.receive(says(B, 2, Ballot(9, C)), 1.0)
    assert own(late).promised == Ballot(1, A), "C has not asked us itself"
    assert own(late).accepted is None


def test_only_greater_ballots_of_their_own_proposers_are_promised(election):
    election.receive(says(B, promised=Ballot(3, B)), 0.0)
    election.receive(says(C, promised=Ballot(2, C)), 0.0)
    assert own(election).promised == Ballot(3, B)
    election.receive(says(C, 2, promised=Ballot(3, C)), 0.0)
    assert own(election).promised == Ballot(3, C)


def test_proposal_below_the_promise_is_not_accepted(election):
    election.receive(says(B, promised=Ballot(3, B)), 0.0)
    election.receive(says(C, promised=Ballot(2, C), accepted=Accepted(Ballot(2, C), OTHER)), 0.0)
    assert own(election).accepted is None
    election.receive(says(B, 2, Ballot(3, B), Accepted(Ballot(3, B), DECREE)), 0.0)
    assert own(election).accepted == Accepted(Ballot(3, B), DECREE)
    assert election.decision == DECREE
    election.receive(says(B, 3, Ballot(3, B), Accepted(Ballot(3, B), OTHER)), 0.0)
    assert own(election).accepted == Accepted(Ballot(3, B), DECREE), "never two decrees in one ballot"


def test_proposal_of_a_peer_that_does_not_count_is_not_accepted(election):
    foreign = Vote(B, 1, Electorate.counted(4), (B,), Ballot(3, B), Accepted(Ballot(3, B), DECREE))
    election.receive(encode_votes([foreign]), 0.0)
    assert own(election).promised == NO_BALLOT
    assert election.votes() == (own(election), foreign), "but it is stored and forwarded"
    assert "--initial-peers 4" in election.explain().sentence


def test_decision_never_changes(election):
    election.receive(says(B, promised=Ballot(3, B), accepted=Accepted(Ballot(3, B), DECREE)), 0.0)
    assert election.decision == DECREE
    election.receive(says(C, promised=Ballot(4, C)), 0.0)
    assert own(election).promised == Ballot(4, C) and election.decision == DECREE
    assert election.deadline() is None


def test_restart_continues_from_the_promises():
    election = attempting()
    again = an_election(snapshot=election.state())
    assert own(again) == own(election)
    assert again.take_changed_votes() is None
    again.receive(says(B, 2, Ballot(1, A)), 1.0)
    assert own(again).accepted_ballot == Ballot(1, A)


def test_changed_electorate_keeps_the_promises():
    election = attempting()
    for electorate in (Electorate.counted(5), None):
        again = an_election(electorate=electorate, snapshot=election.state())
        assert own(again).electorate == (electorate or votes.JOINING)
        assert own(again).promised == Ballot(1, A)
        assert own(again).serial > own(election).serial and again.take_changed_votes() is not None


def test_newer_vote_of_ours_is_restored():
    old = an_election().state()
    for snapshot in (None, old):
        election = an_election(snapshot=snapshot)
        newer = Vote(A, 9, THREE, (A,), Ballot(4, B), Accepted(Ballot(3, B), DECREE))
        election.receive(encode_votes([newer]), 0.0)
        assert own(election) == newer
        older = replace(newer, serial=8, promised=Ballot(3, B))
        election.receive(encode_votes([older]), 0.0)
        assert own(election) == newer


def test_two_own_votes_with_one_serial_merge_to_the_greater_promises():
    election = attempting()
    twin = replace(own(election), promised=Ballot(1, Owner("9")), accepted=Accepted(Ballot(1, Owner("9")), DECREE))
    assert twin.promised < own(election).promised
    election.receive(encode_votes([twin]), 0.0)
    assert own(election).promised == Ballot(1, A) and own(election).accepted == twin.accepted
    assert own(election).serial == twin.serial + 1
    greater = replace(own(election), promised=Ballot(8, C))
    election.receive(encode_votes([greater]), 0.0)
    assert own(election) == greater


def test_joining_peer_withdraws_its_old_vote():
    election = an_election(electorate=None)
    election.receive(says(A, 5, Ballot(4, B)), 0.0)
    assert own(election) == Vote(A, 6, votes.JOINING, (A,), Ballot(4, B))


def test_greatest_possible_serial_is_ignored(election):
    election.receive(says(A, votes.COUNTER_MAX), 0.0)
    assert own(election).serial == 1


def test_known_votes_are_not_sent_again(election):
    assert election.take_changed_votes() is not None
    assert election.take_changed_votes() is None
    election.receive(says(B), 0.0)
    assert votes.decode_votes(election.take_changed_votes() or b"") == election.votes()
    election.receive(says(B), 0.0)
    election.receive(election.state(), 0.0)
    election.receive(encode_votes([]), 0.0)
    assert election.take_changed_votes() is None


def test_joining_peer_forwards_votes_but_does_not_vote():
    election = an_election(electorate=None)
    assert election.vote() is None and election.take_changed_votes() is None
    election.set_reachable([B, C], 0.0)
    election.receive(says(B, promised=Ballot(3, B), accepted=Accepted(Ballot(3, B), DECREE)), 0.0)
    election.tick(9.0)
    assert election.vote() is None and election.deadline() is None and election.decision is None
    assert election.take_changed_votes() == says(B, promised=Ballot(3, B), accepted=Accepted(Ballot(3, B), DECREE))
    assert "creates none" in election.explain().sentence


def test_votes_of_known_initial_peers_are_kept_beyond_the_limit():
    election = an_election(Owner("zoe"), Electorate.addressed(1))
    friend = Owner("yves")
    election.set_known([friend], 0.0)
    crowd = [Owner(f"peer{index:03}") for index in range(votes.PARTICIPANTS_MAX)]
    election.receive(encode_votes([Vote(name, 1, THREE, (name,)) for name in crowd]), 0.0)
    election.receive(encode_votes([Vote(friend, 1, Electorate.addressed(1), (friend,))]), 0.0)
    kept = [vote.name for vote in election.votes()]
    assert len(kept) == votes.PARTICIPANTS_MAX and kept[-2:] == [friend, "zoe"]
    assert election.check() == []
    election.take_changed_votes()
    election.receive(encode_votes([Vote(name, 1, THREE, (name,)) for name in crowd]), 0.0)
    assert election.take_changed_votes() is None


def test_invalid_votes_change_nothing(election):
    before = election.state()
    for payload in (b"", b"\x01", before[:-1], before + b"x"):
        with pytest.raises(RemoteViolation):
            election.receive(payload, 0.0)
    assert election.state() == before


def test_unreadable_snapshot_is_corrupt():
    with pytest.raises(SnapshotCorrupt):
        an_election(snapshot=b"\x02\xff")


@pytest.mark.parametrize("name", ["", "a\x1b", "a" * 33])
def test_invalid_owner_name_is_rejected(name):
    with pytest.raises(LocalMisuse):
        an_election(Owner(name))
