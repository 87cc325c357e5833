"""Extends timeouts while this host, or the other hosts, are short of processor time.

Otherwise a busy host would take slow answers for dead peers, and would use even more processor time to replace them. As
in Lifeguard (Dadgar, Phillips, Currey 2018), a timer that fires late shows that this host is busy. Slow answers show
the same of other hosts.
"""

from typing import Final

LATE_S: Final = 0.02
"""A smaller delay of a timer is normal: the event loop was busy with something else."""
STANDSTILL_S: Final = 8.0
"""A greater delay is no sign of load: the machine was paused or asleep. It then has to find its peers again quickly."""
HALF_LIFE_S: Final = 3.0
"""The effect of a late timer halves in this time."""
ANSWER_SMOOTHING: Final = 0.125
"""The weight of a new answer time (RFC 6298 section 2)."""
USUAL_ANSWER_S: Final = 0.15
"""Timeouts allow for this answer time anyway, as across a continent."""
LATENESS_FACTOR: Final = 4.0
"""A request and its answer wait for the processor at both ends, and the other host is probably as busy as this one."""
ANSWER_FACTOR: Final = 2.0
EXTRA_S_MAX: Final = 10.0
SLOWDOWN_S_MAX: Final = 2.0
"""News that waits this much longer at each host still crosses the mesh in seconds."""


class AdaptiveTimeout:
    """How late our timers were lately, and how long answers take."""

    def __init__(self) -> None:
        self._late_s = 0.0
        self._late_at = 0.0
        self._answer_s = 0.0
        self._extra_s = 0.0

    def timer_fired(self, due: float | None, now: float) -> float:
        """A timer that was due at this time fires now. Return its delay in seconds; 0 below `LATE_S`."""
        late_s = 0.0 if due is None else now - due
        lately_s = self._late_s * 0.5 ** ((now - self._late_at) / HALF_LIFE_S)
        if LATE_S <= late_s < STANDSTILL_S and late_s > lately_s:
            self._late_s, self._late_at = late_s, now
            lately_s = late_s
        slow_answer_s = max(0.0, self._answer_s - USUAL_ANSWER_S)
        self._extra_s = min(EXTRA_S_MAX, LATENESS_FACTOR * lately_s + ANSWER_FACTOR * slow_answer_s)
        return late_s if late_s >= LATE_S else 0.0

    def answered(self, after_s: float) -> None:
        """A peer has answered after this time."""
        self._answer_s += ANSWER_SMOOTHING * (after_s - self._answer_s)

    def extend(self, timeout_s: float) -> float:
        """Return this timeout with the present extension."""
        return timeout_s + self._extra_s

    def slowdown_s(self) -> float:
        """Return how much longer to collect news before it is sent. Fewer and larger frames cost all hosts less."""
        return min(self._extra_s, SLOWDOWN_S_MAX)
