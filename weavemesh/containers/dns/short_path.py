"""Answers ordinary UDP queries from stored bytes. Whatever it declines takes the full path in `server`."""

import asyncio
import random
import time
from collections.abc import Callable
from functools import lru_cache
from typing import Final, TypeVar

from dns.rdatatype import RdataType

from weavemesh.base.types import IPAddress
from weavemesh.containers.dns import packet
from weavemesh.containers.dns.forwarder import Forwarder, lifetime_s
from weavemesh.containers.dns.packet import PlainQuery
from weavemesh.containers.dns.upstream import Reply
from weavemesh.containers.dns.wire import read_message
from weavemesh.containers.dns.zone import TTL_S, Records, Zone

STORED_MAX: Final = 8192
"""Size at which a table of responses is emptied."""
STORED_S: Final = 10.0
"""How long a response is repeated if every change of a name is announced. Otherwise it is repeated for its TTL."""
_RESOLVERS_S: Final = 0.002
"""The queries of a burst share one look at resolv.conf."""

_Responder = Callable[[float], bytes | None]
"""Takes the time, and returns a response without its ID, or None to decline."""

Key = TypeVar("Key")
Value = TypeVar("Value")


class ShortPath:
    """Repeats a client's recent responses, reuses those that dnspython has built, and passes on forwarded ones."""

    def __init__(self, zone: Zone, forwarder: Forwarder) -> None:
        self._zone, self._forwarder = zone, forwarder
        self._recent: dict[tuple[str, bytes], tuple[_Responder, float]] = {}
        """What answers each client's query, and when that expires. The query has no ID."""
        self._built: dict[tuple[bytes, Records], bytes] = {}
        self._resolvers_due_at = 0.0
        self.forget = self._recent.clear
        """Must be called whenever a name may have changed."""
        forwarder.changed.watch(self.forget)

    def repeat(self, wire: bytes, source: str, now: float) -> bytes | None:
        """Return the response if this client has recently sent the same query."""
        recent = self._recent.get((source, wire[2:]))
        response = recent[0](now) if recent and now < recent[1] else None
        return response and wire[:2] + response

    def answer(self, query: PlainQuery, client: IPAddress) -> bytes | asyncio.Future[Reply | None] | None:
        """Return the response, or the pending upstream reply for `pass_on`, or None to decline."""
        question, zone, forwarder, now = query.question, self._zone, self._forwarder, time.monotonic()
        zone.note_query(question, client)
        if zone.must_wait(question, client):
            return None
        expires_at = now + (STORED_S if zone.is_settled() else TTL_S)
        if (records := zone.find_all(question, client)) is not None:
            responder = self._of_zone(query, client, records)
        elif not zone.may_forward(client) or zone.overrides(question, client) or forwarder.refusal(question):
            return None
        elif (reply := forwarder.cached(query.forwarded)) is None:
            return forwarder.ask(question.name, query.forwarded)
        else:
            responder = self._of_cache(query, reply)
            expires_at = min(expires_at, reply.received_at + lifetime_s(reply))
        if responder is None or (response := responder(now)) is None:
            return None
        _store(self._recent, (str(client), query.wire[2:]), (responder, expires_at))
        return query.wire[:2] + response

    def pass_on(self, query: PlainQuery, reply: Reply | None) -> bytes | None:
        """Return the response for an upstream reply, or None if it must be filtered, completed or truncated."""
        if reply is None or reply.layout is None:
            return None
        name, aliases = query.question.name, reply.layout.aliases
        has_answers = reply.wire[6:8] != b"\0\0"
        if (has_answers and not self._zone.allows_public(query.question)) or name in self._forwarder.parents:
            return None
        if aliases and (
            aliases.keys() >= set(aliases.values())
            or any(map(self._forwarder.domain_of, (name, *aliases.values())))
            or any(map(self._zone.is_authoritative_for, aliases.values()))
        ):
            return None
        response = packet.passed_on(query, reply.wire, reply.layout, age_s=reply.age_s)
        return response if len(response) <= query.size_max else None

    def _of_cache(self, query: PlainQuery, reply: Reply) -> _Responder | None:
        if (layout := reply.layout) is None or self.pass_on(query, reply) is None:
            return None

        @lru_cache(maxsize=1)
        def at_age(age_s: int) -> bytes:
            return packet.passed_on(query, reply.wire, layout, age_s=age_s)[2:]

        def aged(now: float) -> bytes | None:
            if now >= self._resolvers_due_at:
                self._resolvers_due_at = now + _RESOLVERS_S
                self._forwarder.follow_resolvers()
            # Other resolvers have emptied the cache, and may know other names.
            return at_age(int(now - reply.received_at)) if self._forwarder.cached(query.forwarded) is reply else None

        return aged

    def _of_zone(self, query: PlainQuery, client: IPAddress, records: Records) -> _Responder | None:
        question, balancer = query.question, self._zone.balancer
        if records.has_replicas and question.kind == RdataType.AAAA:

            def one_replica(_: float) -> bytes | None:
                if balancer.awaits(question, client):
                    return None
                return self._encoded(query, self._zone.balanced(question, client, records))

            return one_replica
        if (wire := self._encoded(query, records)) is None:
            return None
        is_balanced = records.has_replicas and question.kind == RdataType.A
        if len(records.values) <= 1 and not is_balanced:
            return lambda _: wire
        if question.kind not in (RdataType.A, RdataType.AAAA):
            return None
        # Address records have a fixed size, so their bytes can be shuffled.
        start, size = query.end - 2, 16 if question.kind == RdataType.A else 28
        end = start + size * len(records.values)
        head, tail, addresses = wire[:start], wire[end:], [wire[at : at + size] for at in range(start, end, size)]

        def shuffled(_: float) -> bytes:
            if is_balanced:
                balancer.note(question, client)
            random.shuffle(addresses)
            return b"".join((head, *addresses, tail))

        return shuffled

    def _encoded(self, query: PlainQuery, records: Records) -> bytes | None:
        """Return the response without its ID, or None if it is too long."""
        key = query.wire[2 : query.end], records
        if (wire := self._built.get(key)) is None:
            message = read_message(query.wire)
            assert message is not None
            _store(self._built, key, wire := self._zone.response(message, records).to_wire(max_size=65535))
        return wire[2:] if len(wire) <= query.size_max else None


def _store(table: dict[Key, Value], key: Key, value: Value) -> None:
    if len(table) >= STORED_MAX:
        table.clear()
    table[key] = value
