import random

import pytest

from gossip import LocalMisuse, Reason, Target, TargetPhase
from gossip.backoff import BACKOFF_LONGEST_S, DORMANT_INTERVAL_S
from gossip.targets import LOST_DIALS_PER_SECOND, REDIRECTED_S, TARGETS_MAX, TargetTable
from tests.unit.gossip.transcript import NAMES, FixedRandom

ONE, TWO = Target("one:1"), Target("two:2")
BOB = NAMES["bob"]


def table(*targets):
    it = TargetTable(FixedRandom(), may_stay_unlinked=True)
    it.connect(targets, replace=False, now=0.0)
    return it


def start(it, now, *linked, room=10):
    return it.start_due(linked.__contains__, lambda _: False, room, now)


def phases(it):
    return [view.phase for view in it.views()]


def test_target_has_one_dial_at_a_time():
    it = table(ONE)
    assert it.deadline() == 0.0
    assert start(it, 0.0) == [ONE]
    assert start(it, 100.0) == []
    assert it.deadline() is None


def test_failed_target_waits_with_a_reason():
    it = table(ONE)
    start(it, 0.0)
    assert it.failed(ONE, Reason("refused"), 1.0)
    (view,) = it.views()
    assert (view.phase, view.reason, view.attempts, view.next_dial_at) == (
        TargetPhase.WAITING,
        Reason("refused"),
        1,
        1.5,
    )
    assert start(it, 1.4) == []
    assert start(it, 1.5) == [ONE]


def test_connect_ends_the_backoff():
    it = table(ONE, TWO)
    start(it, 0.0)
    it.failed(ONE, Reason("refused"), 1.0)
    it.found(TWO, BOB, ourselves=False)
    assert not it.connect((ONE, TWO), replace=False, now=1.1), "the list is as before"
    assert start(it, 1.1, BOB) == [ONE]
    assert phases(it) == [TargetPhase.DIALLING, TargetPhase.LINKED]


def test_replace_removes_other_targets():
    it = table(ONE, TWO)
    assert it.connect((TWO,), replace=True, now=1.0)
    assert it.names() == (TWO,)


def test_results_of_removed_targets_are_ignored():
    it = table(ONE, TWO)
    start(it, 0.0)
    assert it.forget((ONE,))
    assert not it.forget((ONE,))
    assert not it.failed(ONE, Reason("refused"), 1.0)
    assert not it.found(ONE, BOB, ourselves=False)
    assert it.names() == (TWO,)


def test_targets_of_a_linked_peer_are_not_dialled():
    it = table(ONE, TWO)
    start(it, 0.0)
    it.found(ONE, BOB, ourselves=False)
    it.found(TWO, BOB, ourselves=False)
    it.unlinked(BOB, Reason("reset"), is_surplus=False, is_redirected=False, is_reachable=False, lived_s=1.0, now=5.0)
    assert phases(it) == [TargetPhase.WAITING] * 2
    it.linked(BOB)
    assert phases(it) == [TargetPhase.LINKED] * 2
    assert it.deadline() is None


def test_due_target_of_a_linked_peer_is_not_dialled():
    it = table(ONE)
    start(it, 0.0)
    it.found(ONE, BOB, ourselves=False)
    it.unlinked(BOB, Reason("reset"), is_surplus=False, is_redirected=False, is_reachable=False, lived_s=1.0, now=5.0)
    assert start(it, 6.0, BOB) == []
    assert phases(it) == [TargetPhase.LINKED]


def test_redirecting_target_waits_while_others_are_dialled():
    it = table(ONE)
    start(it, 0.0)
    it.found(ONE, BOB, ourselves=False)
    it.unlinked(BOB, Reason("no room"), is_surplus=True, is_redirected=True, is_reachable=False, lived_s=0.0, now=1.0)
    assert phases(it) == [TargetPhase.WAITING], "the others may be dead"
    assert it.deadline() == 1.0 + REDIRECTED_S


def test_redirecting_target_is_due_when_the_others_have_failed():
    it = table(ONE, TWO)
    start(it, 0.0)
    it.found(ONE, BOB, ourselves=False)
    it.failed(TWO, Reason("refused"), 0.5)
    other_due = it.deadline()
    it.unlinked(BOB, Reason("no room"), is_surplus=True, is_redirected=True, is_reachable=False, lived_s=0.0, now=1.0)
    it.retry_redirecting(2.0)
    assert it.views()[0].next_dial_at == 2.0 and it.views()[1].next_dial_at == other_due
    assert ONE in start(it, 2.0)


def test_unreachable_target_is_dialled_after_a_random_time():
    def due_after(seed, mesh_size):
        it = TargetTable(random.Random(seed), may_stay_unlinked=True)
        it.connect((ONE,), replace=True, now=0.0)
        start(it, 0.0)
        it.found(ONE, BOB, ourselves=False)
        it.unlinked(
            BOB, Reason("enough"), is_surplus=True, is_redirected=False, is_reachable=True, lived_s=1.0, now=1.0
        )
        assert phases(it) == [TargetPhase.REACHED]
        it.lost((BOB,), 5.0, mesh_size=mesh_size)
        assert phases(it) == [TargetPhase.WAITING]
        due = it.deadline()
        assert due is not None
        return due - 5.0

    of_few, of_many = ([due_after(seed, size) for seed in range(50)] for size in (3, 100))
    assert max(of_few) <= 3 / LOST_DIALS_PER_SECOND
    assert max(of_many) <= 100 / LOST_DIALS_PER_SECOND and len([due for due in of_many if due < 5.0]) in range(15, 36)
    assert max(due_after(seed, 1000) for seed in range(50)) <= BACKOFF_LONGEST_S


def test_target_that_leads_to_ourselves_is_not_dialled():
    it = table(ONE)
    start(it, 0.0)
    assert it.found(ONE, NAMES["me"], ourselves=True)
    assert it.deadline() is None
    it.connect((ONE,), replace=False, now=9.0)
    assert start(it, 9.0) == [ONE]


def test_target_waits_without_room():
    it = table(ONE, TWO)
    assert start(it, 0.0, room=1) == [ONE]
    assert it.views()[1].reason == Reason("other targets are dialled first")


def test_targets_are_limited():
    with pytest.raises(LocalMisuse):
        table(*(Target(f"h:{port}") for port in range(TARGETS_MAX + 1)))
    full = table(*(Target(f"h:{port}") for port in range(TARGETS_MAX)))
    with pytest.raises(LocalMisuse):
        full.connect((ONE,), replace=False, now=1.0)
    assert full.connect((ONE,), replace=True, now=1.0)


@pytest.mark.parametrize(
    ("target", "dormant_at", "longest_s"),
    [
        ("10.0.1.5:1", "10.0.1.5:1", DORMANT_INTERVAL_S),
        ("[fd00::5]:1", "[fd00::5]:1", DORMANT_INTERVAL_S),
        ("10.0.1.5:1", "10.0.1.6:1", BACKOFF_LONGEST_S),
        ("1.2.3.4:1", "1.2.3.4:1", BACKOFF_LONGEST_S),
        ("one:1", "one:1", BACKOFF_LONGEST_S),
    ],
)
def test_only_the_private_address_of_a_dormant_peer_is_dialled_rarely(target, dormant_at, longest_s):
    it = table(target)
    waits_s = []
    for _ in range(12):
        now = it.deadline()
        assert start(it, now) == [target]
        it.failed(target, Reason("no answer"), now)
        it.postpone(target, {BOB: (dormant_at,)}, now)
        waits_s.append(it.deadline() - now)
    assert waits_s[0] < 1, "a new host may be starting at that address"
    assert waits_s[-1] == pytest.approx(longest_s)
