"""Votes survive encoding, invalid data raises only RemoteViolation, and an election survives any votes."""

from contextlib import suppress
from random import Random

import msgspec
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

import ipam_crdt.votes
from ipam_crdt.errors import RemoteViolation
from ipam_crdt.paxos import Election
from ipam_crdt.types import Owner
from ipam_crdt.votes import Electorate, Vote, decode_votes, encode_votes

names = st.sampled_from([Owner(name) for name in "abcde"])
abridged_names = st.frozensets(names, min_size=1, max_size=4)
counters = st.integers(1, 4) | st.integers(1, ipam_crdt.votes.COUNTER_MAX)
ballots = st.builds(ipam_crdt.votes.Ballot, counters, names)
decrees = st.builds(
    ipam_crdt.votes.Decree, st.binary(min_size=16, max_size=16), abridged_names.map(lambda some: tuple(sorted(some)))
)
electorates = (
    st.just(ipam_crdt.votes.JOINING)
    | st.sampled_from([Electorate.counted(3), Electorate.addressed(2)])
    | st.builds(
        Electorate,
        st.sampled_from([ipam_crdt.votes.ElectorateKind.COUNT, ipam_crdt.votes.ElectorateKind.ADDRESSES]),
        st.integers(1, ipam_crdt.votes.PARTICIPANTS_MAX),
    )
)


@st.composite
def votes(draw):
    name = draw(names)
    known = tuple(sorted({name, *draw(abridged_names)}))
    first, second = sorted([draw(ballots), draw(ballots)])
    accepted = ipam_crdt.votes.Accepted(first, draw(decrees)) if draw(st.booleans()) else None
    promised = second if accepted is not None or draw(st.booleans()) else ipam_crdt.votes.NO_BALLOT
    return Vote(name, draw(counters), draw(electorates), known, promised, accepted)


states = st.lists(votes(), max_size=5, unique_by=lambda vote: vote.name)


def decode_anything(payload):
    """Decoded votes keep their invariants, and can be encoded again."""
    with suppress(RemoteViolation):
        heard = decode_votes(payload)
        for vote in heard:
            assert vote.name in vote.known and list(vote.known) == sorted({*vote.known})
            assert vote.accepted_ballot <= vote.promised
        assert decode_votes(encode_votes(heard)) == heard


@given(states)
def test_votes_round_trip(told):
    assert decode_votes(encode_votes(told)) == tuple(sorted(told, key=lambda vote: vote.name))


@given(st.binary(max_size=200))
def test_random_bytes_raise_only_remote_violation(payload):
    decode_anything(payload)
    decode_anything(bytes([ipam_crdt.votes.FORMAT]) + payload)


@given(states.map(encode_votes), st.data())
def test_damaged_payload_is_valid_or_rejected(payload, data):
    place = data.draw(st.integers(0, len(payload) - 1))
    change = data.draw(st.binary(max_size=3))
    decode_anything(payload[:place] + change + payload[place + 1 :])


values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.text(max_size=4) | st.binary(max_size=17),
    lambda inner: st.lists(inner, max_size=8) | st.dictionaries(st.text(max_size=3), inner, max_size=2),
    max_leaves=16,
)
numbers = st.integers(0, 3) | st.integers(-1, 2**64 - 1)
pairs = st.none() | st.tuples(numbers, numbers)
plausible = st.tuples(
    st.lists(names | st.text(max_size=3), max_size=4),
    st.lists(st.tuples(st.binary(min_size=16, max_size=16), st.lists(numbers, max_size=3)), max_size=2),
    st.lists(
        st.tuples(
            numbers,
            numbers,
            st.sampled_from(["count", "addresses", "join"]),
            numbers,
            st.lists(numbers, max_size=3),
            pairs,
            pairs,
            st.none() | numbers,
        ),
        max_size=3,
    ),
)


@given(values | plausible)
def test_any_messagepack_is_valid_or_rejected(value):
    decode_anything(bytes([ipam_crdt.votes.FORMAT]) + msgspec.msgpack.encode(value))


def an_election(electorate):
    return Election(Owner("a"), electorate=electorate, snapshot=None, rng=Random(1), now=0.0)


@pytest.mark.slow
@given(st.sampled_from([None, Electorate.counted(3), Electorate.addressed(2)]), st.lists(states, max_size=6))
@example(
    electorate=Electorate.counted(3),
    heard=[
        [
            Vote("a", ipam_crdt.votes.COUNTER_MAX - 1, ipam_crdt.votes.JOINING, ("a",)),
            Vote("b", 1, Electorate.counted(3), ("a", "b")),
        ],
        [],
    ],
)
def test_promises_never_decrease_whatever_others_send(electorate, heard):
    election = an_election(electorate)
    promised = ipam_crdt.votes.NO_BALLOT
    for number, told in enumerate(heard):
        election.set_known([Owner(name) for name in "bc"], float(number))
        election.set_reachable([Owner(name) for name in "bc"], float(number))
        election.receive(encode_votes(told), float(number))
        election.tick(float(number) + 0.7)
        assert decode_votes(election.state()) == election.votes()
        assert election.check() == []
        vote = election.vote()
        if vote is not None:
            assert vote.promised >= promised
            promised = vote.promised


@given(states, states)
def test_votes_merge_to_the_same_state_in_any_order(one, other):
    forth, back = an_election(None), an_election(None)
    told = [encode_votes([vote for vote in some if vote.name != "a"]) for some in (one, other)]
    for payload in told:
        forth.receive(payload, 0.0)
    for payload in [*reversed(told), *told]:
        back.receive(payload, 0.0)
    assert forth.state() == back.state()
