"""Exponential backoff with jitter that never stops retrying."""

from __future__ import annotations

import random

BACKOFF_FIRST_S = 0.5
"""Backoff after the first failure. It is roughly the time that a restarted agent needs to accept links again."""

BACKOFF_FACTOR = 1.6
"""Factor by which the delay grows with each failure. The maximum is reached after ten failures."""

BACKOFF_LONGEST_S = 30.0
"""Maximum delay between two attempts, before jitter, unless the peer is dormant. A thousand dead hosts cost only 33
dials per second.
"""

DORMANT_INTERVAL_S = 300.0
"""Delay between two attempts to reach a peer that is not expected back soon, before jitter. Some providers treat steady
traffic to unused private addresses as a scan. A peer that returns does not wait for it, because it dials too.
"""

BACKOFF_JITTER = 0.25
"""Fraction by which each delay varies at random, so that peers do not all dial a restarted hub simultaneously."""

STABLE_LINK_S = 10.0
"""Minimum time for which a link must stay up to count as a success and reset the backoff."""


class Backoff:
    """Tracks consecutive failures and the time of the next attempt."""

    __slots__ = ("attempts", "next_at")

    def __init__(self, now: float) -> None:
        self.attempts = 0
        self.next_at = now

    def reset(self, next_at: float) -> None:
        """Clear the failure count and schedule the next attempt for `next_at`."""
        self.attempts = 0
        self.next_at = next_at

    def fail(self, now: float, rng: random.Random) -> None:
        """Record a failure and schedule the next attempt."""
        exponent = min(self.attempts, 64)
        wait_s = min(BACKOFF_LONGEST_S, BACKOFF_FIRST_S * BACKOFF_FACTOR**exponent)
        self.attempts += 1
        self.next_at = now + wait_s * rng.uniform(1 - BACKOFF_JITTER, 1 + BACKOFF_JITTER)

    def is_at_longest(self) -> bool:
        """Return whether so many attempts have failed that the delay no longer grows."""
        return BACKOFF_FIRST_S * BACKOFF_FACTOR ** min(self.attempts, 64) >= BACKOFF_LONGEST_S

    def postpone(self, now: float, rng: random.Random) -> None:
        """Delay the next attempt, because the peer is dormant."""
        self.next_at = now + DORMANT_INTERVAL_S * rng.uniform(1 - BACKOFF_JITTER, 1 + BACKOFF_JITTER)

    def end(self, now: float, lived_s: float, rng: random.Random, *, was_silent: bool = False) -> None:
        """Schedule the next attempt after a link has ended. The link counts as a failure if `lived_s` is too short.

        A stable link that has fallen silent is dialled again at once, because updates may have waited for it already.
        """
        if lived_s >= STABLE_LINK_S:
            self.attempts = 0
        self.fail(now, rng)
        if was_silent and lived_s >= STABLE_LINK_S:
            self.next_at = now
