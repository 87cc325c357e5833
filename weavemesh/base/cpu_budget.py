"""Limits the CPU time that the agent spends on following what other programs change on the host.

Reading the host's routes, interfaces or firewall takes longer the more of them there are, and a routing daemon or a
container engine can change them all day. A fixed pause would also delay the reaction on a host where reading is cheap
or changes are rare. So the pause depends on the CPU time that recent reads have taken, and is usually zero.
"""

import resource
from math import inf
from typing import Final

SHARE: Final = 0.01
"""Share of a core that one kind of work may take in the long run."""
BURST_S: Final = 2.0
"""CPU time that it may take without any pause after a quiet period."""
PAUSE_S_MAX: Final = 10.0
"""Longest pause, however long the work takes. It bounds the delay of a repair."""


def cpu_time_s() -> float:
    """Return the CPU time of all threads of this process, and of the commands that it has run."""
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


class CpuBudget:
    """A token bucket of CPU time. Its debt is limited, so that the pauses end soon after the changes do."""

    def __init__(self) -> None:
        self._ready_at = -inf

    def spend(self, cpu_s: float, *, now: float) -> None:
        """Account for work that has just ended."""
        when_full = now - BURST_S / SHARE
        self._ready_at = min(max(self._ready_at, when_full) + cpu_s / SHARE, now + PAUSE_S_MAX)

    def pause_s(self, now: float) -> float:
        """Return how long the work should wait before it runs again."""
        return max(0.0, self._ready_at - now)
