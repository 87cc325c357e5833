"""Answers ordinary UDP queries from stored bytes. Whatever it declines takes the full path in `server`."""

import asyncio
import random
import time
from typing import Final, TypeVar

from dns.rdatatype import RdataType

from weavemesh.base.types import IPAddress
from weavemesh.containers.dns import packet
from weavemesh.containers.dns.forwarder import Forwarder
from weavemesh.containers.dns.packet import PlainQuery
from weavemesh.containers.dns.upstream import Reply
from weavemesh.containers.dns.wire import read_message
from weavemesh.containers.dns.zone import TTL_S, Records, Zone

STORED_MAX: Final = 8192
"""Size at which a table of responses is emptied."""

Key = TypeVar("Key")
Value = TypeVar("Value")


class ShortPath:
    """Repeats a client's recent responses, reuses those that dnspython has built, and passes on forwarded ones."""

    def __init__(self, zone: Zone, forwarder: Forwarder) -> None:
        self._zone, self._forwarder = zone, forwarder
        self._recent: dict[tuple[str, bytes], tuple[bytes, float]] = {}
        """The response to each client's query, and when it expires. Neither has an ID."""
        self._built: dict[tuple[bytes, Records], bytes] = {}
        self.forget = self._recent.clear
        """Must be called whenever a name may have changed."""
        forwarder.changed.watch(self.forget)

    def repeat(self, wire: bytes, source: str, now: float) -> bytes | None:
        """Return the response if this client has just sent the same query."""
        recent = self._recent.get((source, wire[2:]))
        return wire[:2] + recent[0] if recent and now < recent[1] else None

    def answer(self, query: PlainQuery, client: IPAddress) -> bytes | asyncio.Future[Reply | None] | None:
        """Return the response, or the pending upstream reply for `pass_on`, or None to decline."""
        question, zone, forwarder = query.question, self._zone, self._forwarder
        if zone.must_wait(question, client):
            return None
        if (records := zone.find(question, client)) is not None:
            response = self._of_zone(query, records)
            # Replicas are chosen anew for each query.
            expires_at = 0.0 if records.has_replicas or len(records.values) > 1 else time.monotonic() + TTL_S
        elif not zone.may_forward(client) or zone.overrides(question, client) or forwarder.refusal(question):
            return None
        elif (reply := forwarder.cached(query.forwarded)) is None:
            return forwarder.ask(question.name, query.forwarded)
        else:
            expires_at, response = reply.received_at + reply.age_s + 1, self.pass_on(query, reply)
        if response and expires_at:
            _store(self._recent, (str(client), query.wire[2:]), (response[2:], expires_at))
        return response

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

    def _of_zone(self, query: PlainQuery, records: Records) -> bytes | None:
        if query.question.kind == RdataType.SRV and len(records.values) > 1:
            return None
        key = query.wire[2 : query.end], records
        if (wire := self._built.get(key)) is None:
            message = read_message(query.wire)
            assert message is not None
            _store(self._built, key, wire := self._zone.response(message, records).to_wire(max_size=65535))
        if len(wire) > query.size_max:
            return None
        if len(records.values) <= 1:
            return query.wire[:2] + wire[2:]
        # Address records have a fixed size.
        size = 16 if query.question.kind == RdataType.A else 28
        end = query.end + size * len(records.values)
        addresses = [wire[at : at + size] for at in range(query.end, end, size)]
        random.shuffle(addresses)
        return b"".join((query.wire[:2], wire[2 : query.end], *addresses, wire[end:]))


def _store(table: dict[Key, Value], key: Key, value: Value) -> None:
    if len(table) >= STORED_MAX:
        table.clear()
    table[key] = value
