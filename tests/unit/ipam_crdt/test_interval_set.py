from hypothesis import given
from hypothesis import strategies as st

from ipam_crdt.interval_set import IntervalSet

CHANGES = st.lists(st.tuples(st.booleans(), st.integers(0, 30), st.integers(1, 8)), max_size=20)


def applied(changes):
    intervals = IntervalSet()
    model = set()
    for is_added, start, size in changes:
        if is_added:
            intervals.add(start, start + size)
            model |= set(range(start, start + size))
        else:
            intervals.discard(start, start + size)
            model -= set(range(start, start + size))
        assert not intervals.check()
    return intervals, model


@given(CHANGES)
def test_interval_set_equals_a_set(changes):
    intervals, model = applied(changes)
    assert {number for start, end in intervals for number in range(start, end)} == model
    assert [number for number in range(40) if number in intervals] == sorted(model)
    assert intervals.total == len(model)


@given(CHANGES, CHANGES)
def test_minus_equals_the_difference_of_sets(ours, theirs):
    one, one_model = applied(ours)
    other, other_model = applied(theirs)
    rest = {number for start, end in one.minus(other) for number in range(start, end)}
    assert rest == one_model - other_model


@given(CHANGES)
def test_lowest_from_returns_the_lowest_number_not_below(changes):
    intervals, model = applied(changes)
    for number in range(40):
        assert intervals.lowest_from(number) == min((one for one in model if one >= number), default=None)


def test_check_reports_a_wrong_total():
    intervals = IntervalSet([(1, 3)])
    intervals.total = 5
    assert intervals.check() == ["the total is not the sum of the intervals"]
