"""`weavemesh up` waits long for a slow agent, but soon reports one that waits for something else."""

from types import SimpleNamespace

import pytest

from weavemesh.api.start_deadline import StartDeadline


def give_up(wait_s, *, answers_at, is_unobstructed):
    """Return the second in which the wait ends, and those in which the user was told that it takes longer."""
    now = 0
    notes = []
    deadline = StartDeadline(wait_s, answer_s=10, on_extension=lambda: notes.append(now), clock=lambda: now)
    while True:
        has_answered = now >= answers_at
        progress = SimpleNamespace(has_answered=has_answered, is_unobstructed=has_answered and is_unobstructed)
        if deadline.has_passed(progress):
            return now, notes
        now += 1


@pytest.mark.parametrize(
    ("answers_at", "is_unobstructed", "expected"),
    [(1, False, (31, [])), (1, True, (300, [30])), (45, False, (75, [30])), (999, False, (300, [30]))],
)
def test_the_default_wait_is_long_only_for_a_slow_agent(answers_at, is_unobstructed, expected):
    assert give_up(None, answers_at=answers_at, is_unobstructed=is_unobstructed) == expected


@pytest.mark.parametrize(("wait_s", "answers_at", "expected"), [(0, 2, 2), (0, 99, 10), (30, 1, 30), (600, 1, 600)])
def test_a_given_wait_is_extended_only_for_the_first_answer(wait_s, answers_at, expected):
    assert give_up(wait_s, answers_at=answers_at, is_unobstructed=True) == (expected, [])
