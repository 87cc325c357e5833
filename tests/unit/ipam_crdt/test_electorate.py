"""Whose votes count, and what is said while there are too few."""

import pytest
from msgspec.structs import replace

from ipam_crdt.electorate import NAMES_SHOWN_MAX, explain, voters
from ipam_crdt.types import Owner
from ipam_crdt.votes import JOINING, Electorate, Vote


def counted(name, number=3):
    return Vote(Owner(name), 1, Electorate.counted(number), (Owner(name),))


def addressed(name, known, targets=2):
    """A peer that was given this number of addresses, and has found peers with these one-letter names there."""
    names = {Owner(name), *(Owner(letter) for letter in known)}
    return Vote(Owner(name), 1, Electorate.addressed(targets), tuple(sorted(names)))


def counting(*votes):
    """The names of the peers whose votes count for the first one."""
    return "".join(sorted(vote.name for vote in voters(votes[0], votes)))


def sentence(*votes, reachable=""):
    """The explanation of the first peer."""
    reason = explain(votes[0], votes, [Owner(letter) for letter in reachable], str)
    return f"{reason.sentence}; {reason.remedy}"


@pytest.mark.parametrize(
    ("votes", "names"),
    [
        # By count, peers with the same number count.
        ([counted("a"), counted("b"), counted("c", 4), addressed("d", "a")], "ab"),
        # By count, no vote counts if there is one peer too many.
        ([counted(name) for name in "abcd"], ""),
        # By addresses, peers that name each other count.
        ([addressed("a", "bc"), addressed("b", "a"), addressed("c", "b")], "ab"),
        ([addressed("a", "b"), addressed("b", "a"), addressed("c", "ab")], "ab"),
        # By addresses, peers with another number do not count.
        ([addressed("a", "bc"), addressed("b", "a", 1), addressed("c", "a")], "ac"),
        # By addresses, peers by count do not count.
        ([addressed("a", "bc"), counted("b"), addressed("c", "a")], "ac"),
        # By addresses, no vote counts if there is one peer too many.
        ([addressed("a", "bcd"), addressed("b", "a")], ""),
        # No vote counts if a named peer names one too many.
        ([addressed("a", "bc"), addressed("b", "a"), addressed("c", "ad")], ""),
        # An unnamed peer cannot invalidate votes.
        ([addressed("a", "bc"), addressed("b", "a"), addressed("e", "ab")], "ab"),
    ],
)
def test_only_votes_of_the_same_electorate_count(votes, names):
    assert counting(*votes) == names


def test_vote_of_a_joining_peer_does_not_count():
    joiner = replace(counted("a"), electorate=JOINING)
    assert counting(joiner, counted("b")) == ""
    assert counting(counted("b"), joiner) == "b"
    assert "joins a mesh and creates none" in sentence(joiner)
    assert "joins a mesh and creates none" in explain(None, [], [], str).sentence


@pytest.mark.parametrize(
    ("votes", "reachable", "told"),
    [
        ([counted("a")], "", "waiting for 1 more of 3 initial hosts: heard of a; start the others"),
        ([addressed("a", "bc")], "bc", "waiting for 1 more of 3 initial hosts: heard of a, not of b, c; start"),
        (
            [counted(name) for name in "abcd"],
            "bcd",
            "more than 3 initial hosts: a, b, c, d were all started with --initial-peers 3; on all but 3 of them",
        ),
        (
            [counted("a"), counted("b", 2)],
            "b",
            "b was started with --initial-peers 2 and this host with --initial-peers 3; run the same",
        ),
        ([addressed("a", "bcd")], "", "more than 3 initial hosts are at the addresses given: a, b, c, d; run"),
        (
            [addressed("a", "bc"), addressed("c", "ad")],
            "",
            "more than 3 initial hosts: c and this host together name a, b, c, d; run `weavemesh reset` on",
        ),
        (
            [addressed("a", "bc"), addressed("b", "a", 1)],
            "b",
            "b was started with 1 address of initial hosts and this host with 2 addresses of initial hosts; give each",
        ),
        ([addressed("a", "b"), counted("b")], "b", "b was started with --initial-peers 3 and this host with 2 addr"),
        ([addressed("a", "b"), replace(counted("b"), electorate=JOINING)], "b", "b was started to join and this host"),
        ([addressed("a", "b", 1), addressed("b", "", 1)], "b", "b has not found this host at any of the addresses"),
        ([counted("a"), counted("b")], "", "2 of 3 initial hosts must be reachable to create the mesh, but these are"),
        ([counted("a"), counted("b")], "b", "the initial hosts are creating the mesh"),
    ],
)
def test_explanation_names_cause_and_remedy(votes, reachable, told):
    assert sentence(*votes, reachable=reachable).startswith(told)


def test_by_count_a_peer_with_addresses_is_no_mismatch():
    assert sentence(counted("a"), addressed("b", "a")).startswith("waiting for 1 more")


def test_long_list_of_names_is_cut():
    votes = [counted(f"peer{index}", 30) for index in range(NAMES_SHOWN_MAX + 2)]
    assert "peer7 and 2 more" in sentence(*votes)
