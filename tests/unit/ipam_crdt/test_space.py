"""Which address comes next, which block is given away, and that each address is in exactly one state."""

from ipaddress import IPv4Network

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from ipam_crdt.block import Block
from ipam_crdt.space import FREED_MAX, Space


def block(text):
    return Block.of(IPv4Network(text))


SMALL = block("10.0.0.0/28")
LARGE = block("10.0.0.0/20")


def space_of(universe, *blocks):
    space = Space(universe, universe)
    space.set_owned(blocks or (universe,))
    return space


def fill(space):
    addresses = []
    while (address := space.allocate(f"pod{len(space.allocations)}")) is not None:
        addresses.append(address)
    return addresses


def test_an_avoided_address_is_given_only_on_request():
    space, avoided = space_of(SMALL), {SMALL.start + 1, SMALL.start + 2}
    assert space.claim("old", SMALL.start + 2) and space.release("old")
    given = list(iter(lambda: space.allocate(f"pod{len(space.allocations)}", avoided=avoided), None))
    assert given == list(range(SMALL.start + 3, SMALL.end - 1))
    assert space.claim("fixed", SMALL.start + 1) and space.check() == []


def test_addresses_are_given_in_order_without_the_first_and_the_last():
    space = space_of(SMALL)
    assert fill(space) == list(range(SMALL.start + 1, SMALL.end - 1))
    assert space.free_count == 0
    assert space.check() == []


def test_first_and_last_address_of_an_inner_block_are_usable():
    inner = block("10.0.0.4/30")
    assert fill(space_of(SMALL, inner)) == list(range(inner.start, inner.end))


def test_empty_space_has_no_address_and_no_donation():
    space = Space(SMALL, SMALL)
    assert space.allocate("pod") is None
    assert space.donation(SMALL) is None


def test_freed_address_is_not_reused_while_fresh_ones_are_left():
    space = space_of(SMALL)
    first = space.allocate("a")
    assert space.release("a") == first
    others = fill(space)
    assert others[-1] == first and len(others) == SMALL.size - 2


def test_oldest_freed_address_is_reused_first():
    space = space_of(SMALL)
    fill(space)
    freed = [space.release(ident) for ident in ("pod7", "pod2", "pod9")]
    assert [space.allocate(ident) for ident in ("x", "y", "z")] == freed


def test_freed_address_becomes_fresh_after_freed_max_others():
    space = space_of(LARGE)
    first = space.allocate("first")
    space.release("first")
    for number in range(FREED_MAX):
        assert space.allocate("churn") != first, number
        space.release("churn")
    assert space.allocate("again") == first
    assert space.check() == []


def test_release_of_an_unknown_ident_changes_nothing():
    space = space_of(SMALL)
    assert space.release("unknown") is None
    assert space.free_count == SMALL.size - 2


def test_only_free_addresses_of_our_own_can_be_claimed():
    space = space_of(SMALL, block("10.0.0.0/29"))
    start = SMALL.start
    assert space.claim("fresh", start + 5)
    space.release("fresh")
    assert space.claim("freed", start + 5)
    assert not space.claim("second", start + 5)
    assert not space.claim("reserved", start)
    assert not space.claim("foreign", start + 9)
    assert space.allocations == {"freed": start + 5}
    assert space.ident_at(start + 5) == "freed"
    assert space.check() == []


def test_address_in_use_survives_the_loss_and_return_of_its_block():
    space = space_of(SMALL)
    address = space.allocate("pod")
    assert address is not None
    space.set_owned(())
    assert (space.allocations, space.lost_allocations(), space.free_count) == ({"pod": address}, [address], 0)
    space.set_owned((SMALL,))
    assert space.lost_allocations() == []
    assert address not in fill(space)
    assert space.check() == []


def test_released_address_of_a_lost_block_is_not_reused():
    space = space_of(SMALL)
    space.allocate("pod")
    space.set_owned(())
    space.release("pod")
    assert (space.free_count, list(space.freed), space.check()) == (0, [], [])


def test_donation_is_the_upper_half_if_little_is_in_use():
    space = space_of(LARGE)
    space.allocate("pod")
    assert space.donation(LARGE) == LARGE.halves()[1]


def test_donation_is_the_largest_block_without_taken_addresses():
    space = space_of(SMALL)
    space.claim("middle", SMALL.start + 9)
    assert space.donation(SMALL) == block("10.0.0.0/29")


def test_single_free_address_can_be_donated():
    space = space_of(SMALL)
    fill(space)
    address = space.release("pod4")
    assert address is not None
    assert space.donation(SMALL) == Block(address, 32)


def test_donation_contains_no_unusable_half():
    edge = block("10.0.0.0/31")
    assert space_of(SMALL, edge).donation(SMALL) == Block(edge.start + 1, 32)


def test_repeated_donations_give_away_all_free_addresses():
    space, owned = space_of(SMALL), {*range(SMALL.start, SMALL.end)}
    space.claim("pod", SMALL.start + 6)
    while (given := space.donation(SMALL)) is not None:
        lost = {*range(given.start, given.end)}
        assert lost <= owned
        owned -= lost
        space.set_owned([Block(address, 32) for address in sorted(owned)])
    assert space.free_count == 0
    assert space.allocations == {"pod": SMALL.start + 6}


def test_restored_space_continues_in_order():
    space = space_of(SMALL)
    fill(space)
    for ident in ("pod7", "pod2"):
        space.release(ident)
    again = Space.restored(SMALL, SMALL, space.blocks, dict(space.allocations), list(space.freed))
    assert again.check() == []
    assert again.allocations == space.allocations
    assert [again.allocate("x"), again.allocate("y")] == [space.allocate("x"), space.allocate("y")]


def test_restored_space_ignores_freed_addresses_that_are_taken_or_foreign():
    lower = block("10.0.0.0/29")
    taken, foreign, own = SMALL.start + 1, SMALL.start + 12, SMALL.start + 3
    space = Space.restored(SMALL, SMALL, (lower,), {"pod": taken}, [taken, foreign, own, own, SMALL.start])
    assert list(space.freed) == [own]
    assert space.check() == []


def test_subnet_reserves_its_ends_and_its_gateway():
    subnet = block("10.0.0.8/29")
    space = Space(SMALL, subnet)
    space.set_owned([SMALL])
    assert [address for address in range(SMALL.start, SMALL.end) if space.is_reserved(address)] == [
        SMALL.start,
        subnet.start,
        subnet.start + 1,
        subnet.end - 1,
    ]
    assert fill(space) == list(range(subnet.start + 2, subnet.end - 1))
    assert space.check() == []
    freed = space.release("pod1")
    assert space.allocate("again") == freed
    assert space.allocate("more") is None and space.free_count == 7, "the rest of ours is for claims and for others"
    assert space.claim("claimed", SMALL.start + 3) and not space.claim("gateway", subnet.start + 1)


def test_address_outside_the_subnet_is_given_only_to_claims():
    space = Space(SMALL, block("10.0.0.8/29"))
    space.set_owned([SMALL])
    space.claim("claimed", SMALL.start + 3)
    space.release("claimed")
    assert SMALL.start + 3 not in fill(space)
    assert space.claim("again", SMALL.start + 3) and space.check() == []


def test_donation_is_within_the_requested_range():
    space = space_of(SMALL)
    quarter = block("10.0.0.4/30")
    assert space.donation(quarter) == quarter
    space.claim("pod", quarter.start)
    given = space.donation(quarter)
    assert given is not None and quarter.covers(given) and not given.holds(quarter.start)
    assert space_of(SMALL, quarter).donation(block("10.0.0.8/29")) is None
    assert space_of(SMALL, quarter).donation(SMALL) == quarter.halves()[1]


def test_restored_space_keeps_an_address_in_use_that_is_reserved_now():
    subnet = block("10.0.0.8/29")
    gateway = subnet.start + 1
    space = Space.restored(SMALL, subnet, [SMALL], {"pod": gateway}, [subnet.start, SMALL.start + 2])
    assert space.allocations == {"pod": gateway} and space.check() == []
    assert list(space.freed) == [SMALL.start + 2]
    space.release("pod")
    assert not space.claim("other", gateway) and space.check() == []


class SpaceMachine(RuleBasedStateMachine):
    """Random operations, compared with a dict and a set."""

    quarters = tuple(half for whole in SMALL.halves() for half in whole.halves())

    def __init__(self):
        super().__init__()
        self.space = space_of(SMALL)
        self.owned = {*range(SMALL.start, SMALL.end)}
        self.held = {}

    idents = st.sampled_from([f"pod{number}" for number in range(20)])

    @rule(ident=idents)
    def allocate(self, ident):
        if ident in self.held:
            return
        free = self.free()
        address = self.space.allocate(ident)
        assert (address in free) if free else (address is None)
        if address is not None:
            self.held[ident] = address

    @rule(ident=idents, address=st.integers(SMALL.start, SMALL.end - 1))
    def claim(self, ident, address):
        if ident in self.held:
            return
        is_free = address in self.free()
        assert self.space.claim(ident, address) == is_free
        if is_free:
            self.held[ident] = address

    @rule(ident=idents)
    def release(self, ident):
        assert self.space.release(ident) == self.held.pop(ident, None)

    @rule(chosen=st.sets(st.sampled_from(quarters)))
    def own(self, chosen):
        self.space.set_owned(sorted(chosen))
        self.owned = {address for part in chosen for address in range(part.start, part.end)}

    @invariant()
    def all_is_as_the_judge_says(self):
        assert self.space.check() == []
        assert self.space.allocations == self.held
        assert self.space.free_count == len(self.free())
        assert self.space.lost_allocations() == sorted(set(self.held.values()) - self.owned)

    @invariant()
    def a_donation_has_something_free_and_nothing_taken(self):
        given = self.space.donation(SMALL)
        assert (given is not None) == bool(self.free())
        if given is not None:
            inside = {*range(given.start, given.end)}
            assert inside <= self.owned and inside & self.free() and not inside & set(self.held.values())

    def free(self):
        return self.owned - set(self.held.values()) - {SMALL.start, SMALL.end - 1}


TestSpaceMachine = SpaceMachine.TestCase
TestSpaceMachine.settings = settings(max_examples=50, stateful_step_count=40, deadline=None)
