"""Says when a device's access ends. This module does no I/O.

The times are those of the host's wall clock, because no other clock outlasts a boot or counts a suspend.
"""

from math import ceil
from typing import Final, Self

from msgspec import Struct

CLOCK_SKEW_S: Final = 60
"""How far the clock may fall behind the time at which an expiry was set, before it counts as wrong."""


class Expiry(Struct, frozen=True, kw_only=True):
    """The period in which a device may connect, in Unix time."""

    not_before: int
    """A clock that shows an earlier time is wrong, as after a boot without a battery, and cannot tell the expiry."""
    at: int
    has_passed: bool = False
    """True once the clock has reached `at`, so that setting the clock back does not return the access."""

    @classmethod
    def after(cls, duration_s: int, *, now: float) -> Self:
        return cls(not_before=max(0, int(now) - CLOCK_SKEW_S), at=ceil(now) + duration_s)

    def denies(self, now: float) -> bool:
        return self.has_passed or not self.not_before <= now < self.at
