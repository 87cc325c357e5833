"""Computes the throughput of connections by comparing two conntrack dumps. This module does no I/O.

Comparing the total byte counts of the dumps would not work, because a connection's bytes drop out of the total when its
entry expires. Each connection is therefore compared with its own earlier counters. A connection that enters and leaves
the conntrack table between two dumps is missed.
"""

from collections.abc import Iterable
from heapq import nlargest
from typing import Final

from msgspec import Struct

from weavemesh.linux.netlink.conntrack import Counters

SPAN_S_MIN: Final = 2.0
"""Minimum interval between the two readings of conntrack counters from which a throughput is computed. Otherwise, two
clients that ask at almost the same time would get rates measured over too short an interval.
"""
REMEMBERED_MAX: Final = 50_000
"""Maximum number of connections whose byte counters are saved from one conntrack dump. Those with the fewest bytes are
omitted. Two dumps are kept, which takes about 12 MB at this limit.
"""


class Sample(Struct, frozen=True):
    """A snapshot of the counters of all connections."""

    at: float
    """Monotonic time at which the sample was taken."""
    counters: dict[int, Counters]
    """The counters of each connection, keyed by `Counters.ident`."""
    left_out_bytes: int
    """Upper bound on the byte count of any connection that was omitted from the sample."""

    def bytes_since(self, now: Counters) -> int:
        """Return how many bytes a connection has carried since this sample was taken."""
        before = self.counters.get(now.ident)
        if before is None:
            return max(0, now.bytes_ - self.left_out_bytes)
        # A new connection that reuses the ports of a closed one often gets the same conntrack ID as well. In that case,
        # all of its bytes are new.
        is_reopened = before.is_closed and now.timeout_s > before.timeout_s
        return now.bytes_ if is_reopened or now.bytes_ < before.bytes_ else now.bytes_ - before.bytes_


class History:
    """Keeps the byte counters from two recent conntrack dumps, so that the throughput of connections can be computed.

    The dumps are at least a couple of seconds (`SPAN_S_MIN`) apart.
    """

    def __init__(self) -> None:
        self._older: Sample | None = None
        self._newer: Sample | None = None

    def add(self, connections: Iterable[Counters], now: float) -> Sample | None:
        """Record the counters of a conntrack dump, and return earlier counters from which to compute the throughput.

        Return None if no saved counters are at least `SPAN_S_MIN` seconds old.
        """
        if self._newer is None or now - self._newer.at >= SPAN_S_MIN:
            self._older, self._newer = self._newer, _sample(list(connections), now)
        return self._older

    def clear(self) -> None:
        """Discard all saved connection counters."""
        self._older = self._newer = None


def _sample(connections: list[Counters], now: float) -> Sample:
    left_out_bytes = 0
    if len(connections) > REMEMBERED_MAX:
        connections = nlargest(REMEMBERED_MAX + 1, connections, key=lambda counters: counters.bytes_)
        left_out_bytes = connections.pop().bytes_
    return Sample(now, {counters.ident: counters for counters in connections}, left_out_bytes)
