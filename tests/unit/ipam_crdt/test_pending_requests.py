"""Each request gets exactly one answer: at once, when our space has an address, or at its deadline."""

from ipaddress import IPv4Address, IPv4Network

import pytest

from ipam_crdt.block import Block
from ipam_crdt.events import Allocated, Refused
from ipam_crdt.pending_requests import IDENT_LENGTH_MAX, PENDING_MAX, PendingRequest, PendingRequests
from ipam_crdt.reason import Kind, Reason
from ipam_crdt.ring import Ownership, Ring
from ipam_crdt.state import AllocatorState
from ipam_crdt.types import Owner

ANNE, BERT = Owner("anne"), Owner("bert")
UNIVERSE = Block.of(IPv4Network("10.0.0.0/28"))
START = UNIVERSE.start
REASON = Reason(Kind.NO_FREE_ADDRESS, "too late", "try again")


def member(owner, subnet=UNIVERSE):
    """The state of anne, in a ring in which this peer owns everything."""
    state = AllocatorState(ANNE, UNIVERSE, subnet, lease_s=1_000)
    state.set_ring(Ring.create(bytes(16), UNIVERSE, (owner,)))
    return state, PendingRequests(state)


def poor():
    return member(BERT)


def rich():
    return member(ANNE)


def enrich(state):
    state.apply(state.set_ownership(UNIVERSE, Ownership(2, ANNE)), 0)


def wants(ident, offset=None, deadline=10.0):
    return PendingRequest(ident, None if offset is None else START + offset, deadline, 0.0)


def explain(_):
    return REASON


def reason_of(answers):
    (answer,) = answers
    assert isinstance(answer, Refused)
    return answer.reason.sentence


def test_free_address_is_given_at_once():
    _, waiting = rich()
    assert waiting.add(wants("one")) == [Allocated("one", IPv4Address(START + 1))]
    assert waiting.add(wants("two", 7)) == [Allocated("two", IPv4Address(START + 7))]
    assert len(waiting) == 0


def test_repeated_request_gets_the_same_address():
    state, waiting = rich()
    assert waiting.add(wants("pod")) == waiting.add(wants("pod")) == waiting.add(wants("pod", 1))
    assert state.space.allocations == {"pod": START + 1}


def test_pending_requests_are_served_in_order():
    state, waiting = poor()
    for ident in ("c", "a", "b"):
        assert waiting.add(wants(ident)) == []
    assert [one.ident for one in waiting.all()] == ["c", "a", "b"]
    assert waiting.settle(1.0, explain) == []
    enrich(state)
    assert waiting.settle(1.0, explain) == [
        Allocated(ident, IPv4Address(START + number)) for number, ident in enumerate(("c", "a", "b"), 1)
    ]
    assert waiting.settle(99.0, explain) == []


def test_request_is_refused_at_its_deadline():
    _, waiting = poor()
    waiting.add(wants("early", deadline=1.0))
    waiting.add(wants("late", deadline=2.0))
    assert waiting.settle(0.9, explain) == []
    assert waiting.settle(1.0, explain) == [Refused("early", REASON)]
    assert waiting.settle(5.0, explain) == [Refused("late", REASON)]
    assert len(waiting) == 0


def test_request_can_still_succeed_at_its_deadline():
    state, waiting = poor()
    waiting.add(wants("pod", deadline=1.0))
    enrich(state)
    assert waiting.settle(2.0, explain) == [Allocated("pod", IPv4Address(START + 1))]


def test_repeated_request_replaces_the_pending_one():
    _, waiting = poor()
    waiting.add(wants("pod", deadline=1.0))
    waiting.add(wants("pod", 3, deadline=2.0))
    assert waiting.settle(1.5, explain) == []
    assert [one.address for one in waiting.claims()] == [START + 3]
    assert len(waiting.settle(2.0, explain)) == 1


def test_cancelled_request_is_refused_once():
    _, waiting = poor()
    waiting.add(wants("pod"))
    assert [answer.ident for answer in waiting.cancel("pod")] == ["pod"]
    assert waiting.cancel("pod") == []
    assert waiting.settle(99.0, explain) == []


@pytest.mark.parametrize(
    ("offset", "reason"),
    [(-1, "is not in 10.0.0.0/28"), (16, "is not in"), (0, "is reserved"), (15, "is reserved")],
)
def test_unusable_address_is_refused_at_once(offset, reason):
    _, waiting = poor()
    assert reason in reason_of(waiting.add(wants("pod", offset)))
    assert len(waiting) == 0


@pytest.mark.parametrize("length", [0, IDENT_LENGTH_MAX + 1])
def test_empty_or_too_long_ident_is_refused(length):
    _, waiting = rich()
    assert "an ident has" in reason_of(waiting.add(wants("x" * length)))


def test_address_in_use_is_refused_with_the_name_of_its_ident():
    _, waiting = rich()
    waiting.add(wants("holder", 5))
    assert "in use here by holder" in reason_of(waiting.add(wants("other", 5)))
    assert "holder already has 10.0.0.5" in reason_of(waiting.add(wants("holder", 6)))


def test_first_of_two_claims_gets_the_address():
    state, waiting = poor()
    waiting.add(wants("first", 5))
    waiting.add(wants("second", 5))
    enrich(state)
    served, refused = waiting.settle(1.0, explain)
    assert served == Allocated("first", IPv4Address(START + 5))
    assert "in use here by first" in reason_of([refused])


def test_all_claims_of_one_address_are_refused_together():
    _, waiting = poor()
    for ident, offset in (("a", 5), ("b", 6), ("c", 5), ("d", None)):
        waiting.add(wants(ident, offset))
    assert waiting.refuse_claims(START + 5, REASON) == [Refused("a", REASON), Refused("c", REASON)]
    assert [one.ident for one in waiting.all()] == ["b", "d"]


def test_pending_requests_are_limited():
    _, waiting = poor()
    for number in range(PENDING_MAX):
        assert waiting.add(wants(f"pod{number}")) == []
    assert "wait already" in reason_of(waiting.add(wants("one more")))
    assert waiting.add(wants("pod0", deadline=20.0)) == []
    assert len(waiting) == PENDING_MAX
    assert waiting.settle(15.0, explain)[-1] == Refused(f"pod{PENDING_MAX - 1}", REASON)
    assert [one.ident for one in waiting.all()] == ["pod0"]


def test_claim_is_within_its_block():
    lower, upper = UNIVERSE.halves()
    assert wants("pod", 3).claims_in(lower) and not wants("pod", 3).claims_in(upper)
    assert not wants("pod").claims_in(UNIVERSE)


def test_all_pending_requests_can_be_refused():
    _, waiting = poor()
    for ident, offset in (("a", 5), ("b", None)):
        waiting.add(wants(ident, offset))
    assert waiting.refuse_all(REASON) == [Refused("a", REASON), Refused("b", REASON)]
    assert len(waiting) == 0 and waiting.refuse_all(REASON) == []


def test_gateway_of_a_subnet_cannot_be_claimed():
    _, waiting = member(ANNE, UNIVERSE.halves()[1])
    assert "gateway" in reason_of(waiting.add(wants("pod", 9)))
    assert waiting.add(wants("pod")) == [Allocated("pod", IPv4Address(START + 10))]
