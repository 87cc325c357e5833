"""Limits how much of the DNS server's capacity other hosts and their pods may use. Clients on this host are exempt."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Final

from gossip import FairBucket, FairShare, Lineage
from weavemesh.base.types import IPAddress
from weavemesh.mesh.limits.excess import Excess

CPU_S_PER_S: Final = 0.2
"""CPU budget for the queries of all other hosts combined, in CPU seconds per second. It allows about 330 queries
per second.
"""
LOOP_S: Final = 1e-4
"""Estimated CPU time that the event loop adds to each query. The server cannot measure this overhead."""
BURST_S: Final = 1.0
WAITING_MAX: Final = 512
"""Maximum number of TCP connections and pending forwarded DNS queries, in total, from clients on other hosts."""

_WHAT: Final = "DNS queries"


class OtherHosts:
    """Shares the DNS server fairly among the lineages of other hosts.

    It limits their CPU time, and the number of their TCP connections and pending forwarded queries.
    """

    def __init__(self, lineage: Callable[[IPAddress], Lineage | None], excess: Excess) -> None:
        """Create the limits. `lineage` maps a client address to the lineage of its host, or to None for this host."""
        self._lineage, self._excess = lineage, excess
        self._cpu_time = FairBucket(burst=BURST_S, per_second=CPU_S_PER_S)
        self._slots = FairShare[asyncio.Task[object]](limit=WAITING_MAX)
        self.evicted = 0
        """The number of queries and TCP connections that were cancelled at the limit."""

    def user(self, source: str) -> Lineage | None:
        """Return the lineage whose quota applies to the client at address `source`, or None if the client is on this
        host.
        """
        return self._lineage(ip_address(source))

    def may_query(self, user: Lineage) -> bool:
        """Return whether a lineage has enough CPU budget left for another DNS query.

        If it does not, record that the limit was reached, and which lineage has consumed the most CPU time.
        """
        now = asyncio.get_running_loop().time()
        if self._cpu_time.ready_at(user, now, count=0) <= now:
            return True
        self._excess.note(self._cpu_time.largest(), _WHAT)
        return False

    def spend(self, user: Lineage, cpu_s: float) -> None:
        """Deduct `cpu_s` seconds, plus the event loop's overhead, from the CPU budget of the lineage `user`."""
        self._cpu_time.spend(user, asyncio.get_running_loop().time(), count=cpu_s + LOOP_S)

    @contextmanager
    def slot(self, user: Lineage) -> Iterator[None]:
        """Count the current task against the limit on other hosts' TCP connections and forwarded DNS queries.

        The task is charged to the lineage in `user` until the `with` block ends. It may be cancelled if the limit is
        reached.
        """
        task = asyncio.current_task()
        assert task is not None
        for evicted in self._slots.put(task, user):
            self._excess.note(self._slots.largest(), _WHAT)
            self.evicted += 1
            evicted.cancel()
        try:
            yield
        finally:
            self._slots.remove(task)
