"""Selects the IPv6 addresses to return for a name with several replicas, so that clients spread their connections.

Shuffling the records is not enough. A client's stub resolver sorts them by the longest prefix shared with the client's
address (RFC 6724, rule 9), so each client would always connect to the same replica. glibc and Go sort only IPv6
addresses, so those clients get a single, randomly chosen IPv6 address. musl also sorts IPv4 addresses whenever it
receives an IPv6 address, so musl clients get no IPv6 address. See
docs/internals/decisions/0028-one-ipv6-address-of-replicas.md.
"""

import random
import time
from typing import Final, TypeVar

from dns.rdatatype import RdataType

from weavemesh.base.notifier import Notifier
from weavemesh.base.types import IPAddress
from weavemesh.containers.dns.wire import Question

PAIR_S: Final = 0.05
"""An A query and an AAAA query that arrive within this time are assumed to come from one `getaddrinfo` call. Docker may
forward the two queries in either order.
"""

Value = TypeVar("Value")


class Balancer:
    """Selects which of a name's replicas appear in a DNS response.

    If the musl C library receives an IPv6 address, it also sorts the IPv4 addresses, and then always picks the same
    replica. Clients that look like musl therefore get no IPv6 address. A client looks like musl if it sends its A and
    AAAA queries together and without EDNS.
    """

    def __init__(self) -> None:
        self._ipv4_queries: dict[tuple[IPAddress, str], float] = {}
        """Arrival time of each recent A query, keyed by client and name, oldest first."""
        self._queried = Notifier[()]("a DNS query")

    def choose(self, question: Question, client: IPAddress, addresses: list[Value]) -> list[Value]:
        """Choose which of a name's `addresses` to put in the DNS response, so that clients spread across the replicas.

        An A query gets all addresses. An AAAA query gets at most one, because clients sort IPv6 addresses and would
        always pick the same replica.
        """
        if question.kind == RdataType.A:
            self.note(question, client)
            return addresses
        return [] if not addresses or self._is_paired(question, client) else [random.choice(addresses)]

    def awaits(self, question: Question, client: IPAddress) -> bool:
        """Return whether this AAAA query should wait for an A query for the same name from the same client.

        musl sends both queries together and without EDNS, and must be recognized because it needs a different response.
        """
        return question.kind == RdataType.AAAA and not question.has_edns and not self._is_paired(question, client)

    async def wait(self, question: Question, client: IPAddress) -> None:
        """Delay an AAAA query briefly to see whether the client also sends an A query for the name, as musl does."""
        await self._queried.wait_until(lambda: not self.awaits(question, client), timeout_s=PAIR_S)

    def _is_paired(self, question: Question, client: IPAddress) -> bool:
        queried_at = self._ipv4_queries.get((client, question.name))
        return not question.has_edns and queried_at is not None and time.monotonic() < queried_at + PAIR_S

    def note(self, question: Question, client: IPAddress) -> None:
        """Record an A query for a name with replicas. `choose` does that too."""
        key, now = (client, question.name), time.monotonic()
        self._ipv4_queries.pop(key, None)
        self._ipv4_queries[key] = now
        while self._ipv4_queries[oldest := next(iter(self._ipv4_queries))] < now - PAIR_S:
            del self._ipv4_queries[oldest]
        self._queried.notify()
