from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from gossip import FairBucket, FairShare
from gossip.fair_share import RESERVE

groups = st.lists(st.sampled_from("abc"), max_size=3).map(tuple)


@given(st.lists(st.tuples(st.integers(0, 20), groups, st.integers(0, 40))))
def test_room_holds_what_was_not_lost_and_never_more_than_its_limit(steps):
    room, sizes = FairShare[int](limit=100), dict[int, int]()
    for key, group, size in steps:
        sizes[key] = size
        fits = sum(sizes.values()) <= 100
        lost = room.put(key, group, size)
        assert bool(lost) != fits, "an item is lost only if the room is full"
        sizes = {key: size for key, size in sizes.items() if key not in lost}
        assert (set(room), room.used) == (set(sizes), sum(sizes.values()))
        assert room.used <= 100


def test_all_room_can_go_to_one_group():
    room = FairShare[int](limit=1000)
    assert not [lost for number in range(1000) for lost in room.put(number, ("first",))]


def test_invented_users_count_together_however_they_are_nested():
    room = FairShare[str](limit=100)
    for number in range(500):
        room.put(f"ghost{number}", ("first", "mallory", f"hub{number}", f"hub{number % 7}"))
    for number in range(40):
        room.put(f"anne{number}", ("first", "anne"))
    room.put("bert", ("first",), 10)
    assert Counter(key.rstrip("0123456789") for key in room) == {"ghost": 50, "anne": 40, "bert": 1}


def test_equal_users_do_not_displace_each_other():
    room = FairShare[str](limit=3)
    for key in ("a1", "a2", "b1"):
        room.put(key, (key[0],))
    assert room.put("b2", ("b",)) == ["b2"]


def flood(bucket, now):
    """Let more users ask than the bucket has tokens: it is full at first, and then gains 100 each second."""
    users = 2000 if now == 0 else 400
    return sum(bucket.take(("first", "mallory", f"ghost{now}-{number}"), now) for number in range(users))


def test_any_number_of_users_get_no_more_than_the_rate():
    bucket = FairBucket(burst=1000, per_second=100)
    taken = sum(flood(bucket, second) for second in range(61))
    assert 1000 + 6000 <= taken <= (1 + RESERVE) * 1000 + 6000
    assert bucket.largest() == ("first", "mallory")


def test_light_users_find_tokens_during_a_flood():
    bucket = FairBucket(burst=1000, per_second=100)
    for second in range(60):
        flood(bucket, second)
        assert bucket.take(("first", "anne"), second, count=10)
        assert bucket.take(("other founder",), second, count=20)
