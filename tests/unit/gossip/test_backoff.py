import random

import pytest

from gossip.backoff import BACKOFF_FIRST_S, BACKOFF_JITTER, BACKOFF_LONGEST_S, STABLE_LINK_S, Backoff
from tests.unit.gossip.transcript import FixedRandom


def test_waits_grow_up_to_the_longest():
    backoff, waits = Backoff(0.0), []
    for _ in range(2000):
        backoff.fail(0.0, FixedRandom())
        waits.append(backoff.next_at)
    assert waits[:4] == pytest.approx([0.5, 0.8, 1.28, 2.048])
    assert waits[-1] == BACKOFF_LONGEST_S
    assert waits == sorted(waits)


def test_waits_have_jitter():
    rng, waits = random.Random(1), []
    for _ in range(100):
        backoff = Backoff(0.0)
        backoff.fail(0.0, rng)
        waits.append(backoff.next_at)
    assert len(dict.fromkeys(waits)) == 100
    assert min(waits) >= BACKOFF_FIRST_S * (1 - BACKOFF_JITTER)
    assert max(waits) <= BACKOFF_FIRST_S * (1 + BACKOFF_JITTER)


def test_only_a_lasting_link_resets_the_backoff():
    backoff = Backoff(0.0)
    for _ in range(5):
        backoff.fail(0.0, FixedRandom())
    backoff.end(100.0, 0.1, FixedRandom())
    assert backoff.attempts == 6
    backoff.end(200.0, STABLE_LINK_S, FixedRandom())
    assert (backoff.attempts, backoff.next_at) == (1, 200.0 + BACKOFF_FIRST_S)


@pytest.mark.parametrize(("lived_s", "wait_s"), [(STABLE_LINK_S, 0.0), (STABLE_LINK_S - 1, BACKOFF_FIRST_S)])
def test_only_a_lasting_link_is_dialled_at_once_after_silence(lived_s, wait_s):
    backoff = Backoff(0.0)
    backoff.end(100.0, lived_s, FixedRandom(), was_silent=True)
    assert backoff.next_at == 100.0 + wait_s


def test_reset_makes_the_next_attempt_due():
    backoff = Backoff(0.0)
    backoff.fail(0.0, FixedRandom())
    backoff.reset(3.0)
    assert (backoff.attempts, backoff.next_at) == (0, 3.0)
