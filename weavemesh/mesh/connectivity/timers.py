"""A heap of named timers, so that finding the next deadline stays cheap in a large mesh. This module does no I/O."""

import heapq
from typing import Generic, TypeVar

Name = TypeVar("Name", bound=str)

STALE_ENTRIES_TOLERATED = 16
"""By how many entries the stale ones may outnumber the timers before the heap is rebuilt."""


def earliest(*times: float | None) -> float | None:
    """Return the earliest of the times that are not None, or None if there is no such time.

    >>> earliest(2.0, None, 0.0), earliest(None, None)
    (0.0, None)
    """
    result = None
    for time in times:
        if time is not None and (result is None or time < result):
            result = time
    return result


class Timers(Generic[Name]):
    """A set of timers with at most one deadline per name.

    >>> timers = Timers[str]()
    >>> timers.set("anne", 1.0), timers.set("bert", 2.0), timers.set("anne", 3.0)
    (None, None, None)
    >>> timers.take_due(2.5), timers.next_at()
    (['bert'], 3.0)
    >>> timers.cancel("anne")
    >>> timers.get("anne"), timers.next_at()
    (None, None)
    """

    def __init__(self) -> None:
        self._times: dict[Name, float] = {}
        self._heap: list[tuple[float, Name]] = []
        """Min-heap of deadlines. It may contain stale entries for timers that were replaced or cancelled."""

    def get(self, name: Name) -> float | None:
        """Return the deadline of a timer, or None if it is not set."""
        return self._times.get(name)

    def set(self, name: Name, when: float) -> None:
        """Set or replace a timer."""
        if when != self._times.get(name):
            self._times[name] = when
            heapq.heappush(self._heap, (when, name))
            self._limit_stale_entries()

    def cancel(self, name: Name) -> None:
        """Remove a timer, if it is set."""
        self._times.pop(name, None)
        self._limit_stale_entries()

    def next_at(self) -> float | None:
        """Return the earliest deadline, or None if no timer is set."""
        while self._heap:
            when, name = self._heap[0]
            if self._times.get(name) == when:
                return when
            heapq.heappop(self._heap)
        return None

    def take_due(self, now: float) -> list[Name]:
        """Remove the timers that are due, and return their names, the earliest first."""
        due = []
        while (when := self.next_at()) is not None and when <= now:
            _, name = heapq.heappop(self._heap)
            del self._times[name]
            due.append(name)
        return due

    def _limit_stale_entries(self) -> None:
        if len(self._heap) > 2 * len(self._times) + STALE_ENTRIES_TOLERATED:
            # A sorted list is a valid heap.
            self._heap = sorted((when, name) for name, when in self._times.items())
