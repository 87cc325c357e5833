"""The choice of the peer that is asked for a block."""

from collections import Counter
from ipaddress import IPv4Network
from random import Random

import pytest

from ipam_crdt.block import Block
from ipam_crdt.donor_selection import ANSWER_S, DENIED_BACKOFF_MAX_S, DENIED_BACKOFF_S, DonorSelection
from ipam_crdt.ring import Ownership, Ring
from ipam_crdt.types import Owner

SELF, ANNE, BERT, CARL = (Owner(name) for name in ("self", "anne", "bert", "carl"))
UNIVERSE = Block.of(IPv4Network("10.0.0.0/24"))


def ring_of(*owners):
    """The first peer owns half of the universe, and each further one half of what is left."""
    ring, rest = Ring.create(bytes(16), UNIVERSE, owners[:1]), UNIVERSE
    for owner in owners[1:]:
        rest = rest.halves()[1]
        ring.put(rest, Ownership(2, owner))
    return ring


RING = ring_of(SELF, ANNE, BERT, CARL)


def search(*reachable, seed=1, subnet=UNIVERSE):
    donors = DonorSelection(SELF, subnet, Random(seed))
    donors.set_reachable(reachable)
    return donors


def test_only_reachable_owners_are_asked():
    assert search(SELF).next_donor(RING, 0.0) is None
    assert search(Owner("dora")).next_donor(RING, 0.0) is None
    assert search().next_donor(RING, 0.0) is None
    assert search(BERT, SELF, Owner("dora")).next_donor(RING, 0.0) == BERT


def test_only_one_request_is_pending():
    donors = search(ANNE, BERT)
    assert donors.next_donor(RING, 0.0) is not None
    assert donors.next_donor(RING, ANSWER_S / 2) is None
    assert donors.deadline(RING) == ANSWER_S


def test_silent_peer_is_asked_again_after_all_others():
    donors = search(ANNE, BERT, CARL)
    asked = [donors.next_donor(RING, number * ANSWER_S) for number in range(6)]
    assert set(asked[:3]) == set(asked[3:]) == {ANNE, BERT, CARL}


def test_answer_allows_the_next_request_at_once():
    donors = search(ANNE)
    donors.next_donor(RING, 0.0)
    donors.note_answer(ANNE)
    assert donors.next_donor(RING, 0.0) == ANNE


def test_answer_of_another_peer_does_not_end_the_wait():
    donors = search(ANNE)
    donors.next_donor(RING, 0.0)
    donors.note_answer(BERT)
    assert donors.next_donor(RING, 0.0) is None


def test_each_denial_doubles_the_backoff_up_to_a_limit():
    donors, now, rests = search(ANNE), 0.0, []
    for _ in range(20):
        assert donors.next_donor(RING, now) == ANNE
        donors.note_denial(ANNE, now)
        assert donors.next_donor(RING, now) is None
        deadline = donors.deadline(RING)
        assert deadline is not None
        rests.append(deadline - now)
        now = deadline
    assert rests[0] == DENIED_BACKOFF_S
    assert rests == sorted(rests) and rests[-1] == DENIED_BACKOFF_MAX_S


def test_request_to_an_unreachable_peer_is_given_up_at_once():
    donors = search(ANNE)
    donors.next_donor(RING, 0.0)
    donors.set_reachable([BERT])
    assert donors.next_donor(RING, 0.0) == BERT


def test_peer_that_comes_back_has_no_backoff():
    donors = search(ANNE)
    donors.note_denial(ANNE, 0.0)
    donors.set_reachable([])
    assert donors.deadline(RING) is None
    donors.set_reachable([ANNE])
    assert donors.next_donor(RING, 0.0) == ANNE


def test_reset_forgets_requests_and_denials():
    donors = search(ANNE)
    donors.note_denial(ANNE, 0.0)
    donors.reset()
    assert donors.deadline(RING) is None
    assert donors.next_donor(RING, 0.0) == ANNE


def test_larger_owners_are_asked_more_often():
    first = Counter(search(ANNE, BERT, CARL, seed=seed).next_donor(RING, 0.0) for seed in range(400))
    assert first[ANNE] > first[BERT] > 0 and first[ANNE] > first[CARL] > 0


def test_peers_that_we_were_told_to_join_are_asked_first():
    donors = search(ANNE, BERT, CARL)
    donors.targets = frozenset({BERT, CARL})
    assert {donors.next_donor(RING, number * ANSWER_S) for number in range(2)} == {BERT, CARL}
    assert donors.next_donor(RING, 2 * ANSWER_S) == ANNE


def test_same_seed_gives_the_same_choices():
    courses = []
    for _ in range(2):
        donors = search(ANNE, BERT, CARL, seed=7)
        courses.append([donors.next_donor(RING, number * ANSWER_S) for number in range(9)])
    assert courses[0] == courses[1]


def test_explanation_names_each_owner_and_its_state():
    donors = search(ANNE, BERT)
    donors.note_denial(ANNE, 0.0)
    reason = donors.explain(RING).sentence
    for part in ("anne (has no free address)", "bert (has not answered)", "carl (unreachable)"):
        assert part in reason
    assert "no other permanent host owns addresses" in donors.explain(ring_of(SELF)).sentence


@pytest.mark.parametrize(
    ("denying", "silent", "remedy"),
    [
        ([ANNE], [BERT], "this host keeps asking"),
        ([ANNE, BERT], [], "start the unreachable hosts"),
        ([ANNE, BERT, CARL], [], "free some addresses"),
        ([], [], "start one of these hosts or free some addresses; if they were all removed, add a host"),
    ],
)
def test_remedy_depends_on_why_no_owner_has_given_a_block(denying, silent, remedy):
    donors = search(*denying, *silent)
    for owner in denying:
        donors.note_denial(owner, 0.0)
    assert donors.explain(RING).remedy.startswith(remedy)


def test_explanation_counts_further_owners():
    ring = ring_of(SELF, *(Owner(f"p{number}") for number in range(6)))
    reason = search().explain(ring).sentence
    assert "p3 (unreachable) and 2 more" in reason and "p4" not in reason


def test_explanation_of_a_claim_names_the_owner():
    address = RING.blocks_of(ANNE)[0].start
    assert "belongs to anne, which is unreachable" in search().explain_claim(RING, address).sentence
    assert "belongs to anne, which has not answered" in search(ANNE).explain_claim(RING, address).sentence


def test_only_the_first_answer_to_the_latest_request_counts():
    donors = search(ANNE)
    donors.next_donor(RING, 0.0)
    first = donors.request_number
    donors.next_donor(RING, ANSWER_S)
    second = donors.request_number
    assert first != second
    assert not donors.accept_response(first), "it is late"
    assert donors.accept_response(second)
    assert not donors.accept_response(second), "it came twice"


def test_only_owners_within_the_subnet_are_asked():
    donors = search(ANNE, BERT, CARL, subnet=RING.blocks_of(BERT)[0])
    assert donors.next_donor(RING, 0.0) == BERT
    assert donors.explain(RING).peers == (BERT,)
