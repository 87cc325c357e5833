"""Votes: their order, their encoding, and their limits."""

import msgspec
import pytest
from msgspec.structs import replace

import ipam_crdt.votes
from ipam_crdt.errors import LocalMisuse, RemoteViolation
from ipam_crdt.types import OWNER_LENGTH_MAX, Owner
from ipam_crdt.votes import FORMAT, PARTICIPANTS_MAX, Accepted, Ballot, Electorate, Vote, decode_votes, encode_votes
from ipam_crdt.wire import PAYLOAD_BYTES_MAX

ANNE, BERT = Owner("anne"), Owner("bert")
THREE = Electorate.counted(3)
DECREE = ipam_crdt.votes.Decree(bytes(16), (ANNE, BERT))
PLAIN = Vote(ANNE, 1, THREE, (ANNE,))
FULL = Vote(BERT, 7, Electorate.addressed(1), (ANNE, BERT), Ballot(4, ANNE), Accepted(Ballot(3, BERT), DECREE))


def test_votes_round_trip_sorted_by_name():
    assert decode_votes(encode_votes([FULL, PLAIN])) == (PLAIN, FULL)
    assert encode_votes([FULL, PLAIN]) == encode_votes([PLAIN, FULL])
    assert decode_votes(encode_votes([])) == ()


@pytest.mark.parametrize("number", [0, -1, PARTICIPANTS_MAX + 1])
def test_invalid_number_of_initial_peers_is_rejected(number):
    with pytest.raises(LocalMisuse):
        Electorate.counted(number)
    with pytest.raises(LocalMisuse):
        Electorate.addressed(number - 1)


def test_electorate_by_addresses_includes_the_peer_itself():
    assert Electorate.addressed(2) == Electorate(ipam_crdt.votes.ElectorateKind.ADDRESSES, 3)
    assert ipam_crdt.votes.JOINING.expected == 0


@pytest.mark.parametrize("expected", range(1, 9))
def test_two_quorums_overlap(expected):
    quorum = Electorate.counted(expected).quorum
    assert 2 * quorum > expected >= quorum


def test_versions_of_a_vote_are_ordered_by_serial():
    versions = [
        PLAIN,
        replace(PLAIN, electorate=Electorate.addressed(2)),
        replace(PLAIN, electorate=Electorate.counted(4)),
        replace(PLAIN, known=(ANNE, BERT)),
        replace(PLAIN, promised=Ballot(2, BERT)),
        replace(PLAIN, promised=Ballot(2, BERT), accepted=Accepted(Ballot(2, BERT), DECREE)),
    ]
    for one in versions:
        assert replace(one, serial=2).rank > max(version.rank for version in versions)
        assert sum(one.rank == other.rank for other in versions) == 1
    assert len(sorted(version.rank for version in versions)) == len(versions)


def test_only_the_proposer_asks_for_its_ballot_and_proposal():
    mine = Vote(ANNE, 1, THREE, (ANNE,), Ballot(4, ANNE), Accepted(Ballot(4, ANNE), DECREE))
    assert (mine.own_ballot, mine.proposal) == (Ballot(4, ANNE), mine.accepted)
    following = replace(mine, name=BERT)
    assert (following.own_ballot, following.proposal) == (ipam_crdt.votes.NO_BALLOT, None)
    assert (PLAIN.own_ballot, PLAIN.proposal, PLAIN.accepted_ballot) == (
        ipam_crdt.votes.NO_BALLOT,
        None,
        ipam_crdt.votes.NO_BALLOT,
    )


def test_names_returns_all_names_of_a_vote():
    other = ipam_crdt.votes.Decree(bytes(16), (Owner("carl"),))
    vote = Vote(ANNE, 1, THREE, (ANNE, BERT), Ballot(2, Owner("dora")), Accepted(Ballot(1, Owner("emil")), other))
    assert vote.names() == {"anne", "bert", "carl", "dora", "emil"}
    assert PLAIN.names() == {"anne"}


def packed(value):
    return bytes([FORMAT]) + msgspec.msgpack.encode(value)


def wire(**changes):
    """A payload with one valid vote, apart from the changes."""
    parts = {
        "name": 0,
        "serial": 1,
        "kind": "count",
        "expected": 3,
        "known": [0],
        "promised": [1, 1],
        "accepted": [1, 1],
        "decree": 0,
        "names": ["anne", "bert"],
        "ring_id": bytes(16),
        "owners": [0, 1],
    } | changes
    vote = [parts[part] for part in ("name", "serial", "kind", "expected", "known", "promised", "accepted", "decree")]
    return [parts["names"], [[parts["ring_id"], parts["owners"]]], [vote]]


def test_additional_elements_are_ignored():
    (vote,) = decode_votes(packed(wire()))
    assert vote == Vote(ANNE, 1, THREE, (ANNE,), Ballot(1, BERT), Accepted(Ballot(1, BERT), DECREE))
    assert decode_votes(packed([*wire(), "later"])) == (vote,)


@pytest.mark.parametrize(
    "changes",
    [
        {"name": 2},
        {"serial": 0},
        {"serial": ipam_crdt.votes.COUNTER_MAX + 1},
        {"kind": "lot"},
        {"expected": 0},
        {"expected": PARTICIPANTS_MAX + 1},
        {"kind": "join"},
        {"known": []},
        {"known": [1]},
        {"known": [0, 0]},
        {"known": [1, 0]},
        {"known": [0, 2]},
        {"known": [0] * (PARTICIPANTS_MAX + 1)},
        {"promised": None},
        {"promised": [0, 0]},
        {"promised": [ipam_crdt.votes.COUNTER_MAX + 1, 0]},
        {"promised": [1, 0]},
        {"promised": [2, 2]},
        {"accepted": None},
        {"decree": None},
        {"decree": 1},
        {"decree": -1},
        {"names": ["anne", ""]},
        {"names": ["anne", "b" * (OWNER_LENGTH_MAX + 1)]},
        {"names": ["anne", "b\x1b"]},
        {"names": [f"peer{index}" for index in range(ipam_crdt.votes.NAMES_MAX + 1)]},
        {"ring_id": bytes(15)},
        {"owners": []},
        {"owners": [1, 0]},
        {"owners": [0, 0]},
        {"owners": [0, 2]},
    ],
)
def test_invalid_vote_is_a_violation(changes):
    with pytest.raises(RemoteViolation):
        decode_votes(packed(wire(**changes)))


def test_two_votes_of_one_peer_are_a_violation():
    names, decrees, (vote,) = wire()
    with pytest.raises(RemoteViolation):
        decode_votes(packed([names, decrees, [vote, vote]]))


@pytest.mark.parametrize(
    "payload",
    [b"", b"\x01\x93\x90\x90\x90", bytes([FORMAT]), bytes([FORMAT]) + b"\x93\x91\xa1\xff\x90\x90", packed(None)],
)
def test_unreadable_payload_is_a_violation(payload):
    with pytest.raises(RemoteViolation):
        decode_votes(payload)


def test_too_long_payload_is_a_violation():
    with pytest.raises(RemoteViolation):
        decode_votes(bytes([FORMAT]) * (PAYLOAD_BYTES_MAX + 1))


def test_largest_votes_fit_half_a_payload():
    names = tuple(Owner(f"{index:0{OWNER_LENGTH_MAX}}") for index in range(ipam_crdt.votes.NAMES_MAX))
    first, last = names[:PARTICIPANTS_MAX], names[-PARTICIPANTS_MAX:]
    votes = tuple(
        Vote(
            name,
            ipam_crdt.votes.COUNTER_MAX,
            Electorate.counted(PARTICIPANTS_MAX),
            tuple(sorted({name, *last[1:]})),
            Ballot(ipam_crdt.votes.COUNTER_MAX, names[-1]),
            Accepted(
                Ballot(ipam_crdt.votes.COUNTER_MAX, names[-1]), ipam_crdt.votes.Decree(index.to_bytes(16, "big"), last)
            ),
        )
        for index, name in enumerate(first)
    )
    payload = encode_votes(votes)
    assert len(payload) <= PAYLOAD_BYTES_MAX // 2
    assert decode_votes(payload) == votes
