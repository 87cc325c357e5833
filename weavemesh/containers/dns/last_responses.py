"""Writes down what the `stand_in` answers while no agent runs: each local client's questions, with their responses.

The agent can be killed at any moment, so a new question is appended to the file before its response is sent. A change
of a name follows shortly after. Names that the stand-in can forward are left out.
"""

import asyncio
import os
import random
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import ip_address
from logging import WARNING
from pathlib import Path
from typing import Final

import dns.flags
import dns.rcode
import msgspec
from dns.message import make_query
from dns.rdatatype import RdataType
from msgspec import Struct

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.private_file import write_private
from weavemesh.base.types import IPAddress
from weavemesh.containers.dns import packet, stand_in
from weavemesh.containers.dns.stand_in import Key, Plan
from weavemesh.containers.dns.wire import Question, encode_truncated
from weavemesh.containers.dns.zone import Records, Zone

QUESTIONS_MAX: Final = 8192
"""Maximum number of questions. At the limit, the client with the most loses the one that it has not asked for longest.
"""
PAUSE_S: Final = 0.1
"""Minimum pause between two revisions of all responses."""
PAUSE_FACTOR: Final = 20
"""The pause is also this many times as long as the last revision, so that revisions take at most 5 % of a core."""
UNSETTLED_S: Final = 2.0
"""Interval between revisions while names can change without notice, or the file cannot be written."""

_BATCH: Final = 32
"""Number of questions that are revised before other tasks run."""
_RESPONSE_BYTES_MAX: Final = 512 - 11
"""A response must fit into any datagram, together with an OPT record, because the stand-in does not serve TCP."""
_ADDRESS_TYPES: Final = RdataType.A, RdataType.AAAA
_CONCLUSIVE: Final = dns.rcode.NOERROR, dns.rcode.NXDOMAIN, dns.rcode.REFUSED


class _Entry(Struct, kw_only=True):
    response: bytes = b""
    """Empty if the stand-in must not answer."""
    records: Records | None = None
    """What the response was built from. None if it came from a resolver or from the previous agent."""
    is_found_elsewhere: bool = False
    """True if the client goes on to find an address under another name, as `nas.lan` after `nas.mesh.internal`."""

    @property
    def is_from_zone(self) -> bool:
        return self.records is not None or bool(int.from_bytes(self.response[2:4]) & dns.flags.AA)


class LastResponses:
    """The questions of this host's clients, and the file that has their current responses."""

    def __init__(self, zone: Zone, path: Path, *, plan: Callable[[], Plan]) -> None:
        self._zone, self._path, self._make_plan = zone, path, plan
        self._plan: Plan | None = None
        """None before `load`, and after `run` has ended."""
        self._clients: dict[str, dict[tuple[str, int], _Entry]] = {}
        """Each client's entries by name and record type, least recently asked first."""
        self._count = self._lines = 0
        self._file: int | None = None
        self._has_failed = False
        self.changed = asyncio.Event()
        """Must be set whenever a name or the plan may have changed."""

    def load(self) -> None:
        """Read the queries and responses that the agent stored before its restart, and rewrite the file from them."""
        with suppress(OSError):
            for (client, name, kind), response in stand_in.read_file(os.fspath(self._path))[1].items():
                if (name, kind) not in self._clients.get(client, ()):
                    entry = self._touch((client, name, kind))
                    entry.response, entry.is_found_elsewhere = response, response[3] & 0x0F == dns.rcode.NXDOMAIN
        self._plan = self._make_plan()
        self._rewrite()

    def inherited(self, wire: bytes, client: str) -> bytes | None:
        """Return the previous agent's response to a query, if this agent has not been able to replace it yet."""
        query = stand_in.read_query(wire)
        entry = self._clients.get(client, {}).get((query.name, query.kind)) if query else None
        if query is None or entry is None or entry.records is not None or not entry.is_from_zone:
            return None
        return stand_in.response_to(query, entry.response)

    def note(self, wire: bytes, client: IPAddress, response: bytes) -> None:
        """Record a query of a client on this host. Call this before its response is sent."""
        if self._plan is None or (query := packet.read_query(wire)) is None:
            return
        source, (name, kind, _) = str(client), query.question
        if response[2] << 8 & dns.flags.AA:
            # A client that has asked for one address family may ask for both the next time.
            for each in _ADDRESS_TYPES if kind in _ADDRESS_TYPES else (kind,):
                self._revise((source, name, each), self._touch((source, name, each)), client)
            return
        if response[6:8] != b"\0\0":
            self._note_found_elsewhere(source, name, client)
        if stand_in.servers_for(self._plan, source, name) is None and (plain := _without_opt(wire, response)):
            entry = self._touch((source, name, kind))
            entry.records = None
            self._set((source, name, kind), entry, plain)

    def _note_found_elsewhere(self, source: str, name: str, client: IPAddress) -> None:
        in_mesh = self._zone.qualified(name.partition(".")[0])
        for kind in _ADDRESS_TYPES:
            if (entry := self._clients.get(source, {}).get((in_mesh, kind))) and not entry.is_found_elsewhere:
                entry.is_found_elsewhere = True
                self._revise((source, in_mesh, kind), entry, client)

    async def run(self) -> None:
        """Keep the file up to date until cancelled."""
        try:
            while True:
                self.changed.clear()
                was_settled, took_s = self._zone.is_settled(), 0.0
                began = time.monotonic()
                for count, _ in enumerate(self._revision(), start=1):
                    if count % _BATCH == 0:
                        took_s += time.monotonic() - began
                        await asyncio.sleep(0)
                        began = time.monotonic()
                await asyncio.sleep(max(PAUSE_S, PAUSE_FACTOR * (took_s + time.monotonic() - began)))
                with suppress(TimeoutError):
                    async with asyncio.timeout(None if was_settled and not self._has_failed else UNSETTLED_S):
                        await self.changed.wait()
        finally:
            for _ in self._revision():
                pass
            self._plan = None
            self._close_file()

    def _revision(self) -> Iterable[None]:
        """Bring the plan and all responses up to date, and yield after each response."""
        if (before := self._plan) is None:
            return
        self._plan = self._make_plan()
        if self._file is None:
            self._rewrite()
        elif self._plan != before:
            self._append(self._plan)
        gone = before["containers"].keys() - self._plan["containers"].keys()
        for source in gone & self._clients.keys():
            for name, kind in tuple(self._clients[source]):
                self._drop((source, name, kind))
        for source, entries in tuple(self._clients.items()):
            client = ip_address(source)
            for (name, kind), entry in tuple(entries.items()):
                if entries.get((name, kind)) is entry:
                    self._revise((source, name, kind), entry, client)
                yield

    def _revise(self, key: Key, entry: _Entry, client: IPAddress) -> None:
        source, name, kind = key
        question = Question(name, kind, has_edns=False)
        if self._zone.is_unsure(question, client) and entry.records is None:
            return
        asked = self._clients[source]
        records = self._zone.find_all(
            question, client, has_tried=lambda short: (self._zone.qualified(short), kind) in asked
        )
        if records is None:
            if entry.is_from_zone or (self._plan and stand_in.servers_for(self._plan, source, name) is not None):
                self._drop(key)
        elif records.is_unclaimed and not entry.is_found_elsewhere:
            # The container may be about to start, so its client had better retry until the agent is back.
            entry.records = records
            self._set(key, entry, b"")
        elif records != entry.records or not entry.response:
            entry.records = records
            self._set(key, entry, self._built(question, records))

    def _built(self, question: Question, records: Records) -> bytes:
        if records.has_replicas and question.kind == RdataType.AAAA:
            records = records._replace(values=frozenset(random.sample([*records.values], min(1, len(records.values)))))
        response = self._zone.response(make_query(question.name, RdataType.make(question.kind)), records)
        wire = encode_truncated(response, _RESPONSE_BYTES_MAX)
        return wire[:2] + (int.from_bytes(wire[2:4]) & ~dns.flags.TC).to_bytes(2) + wire[4:]

    def _touch(self, key: Key) -> _Entry:
        """Return the entry for a key, and make it the client's most recent one."""
        if key[1:] not in self._clients.get(key[0], ()):
            if self._count >= QUESTIONS_MAX:
                largest = max(self._clients, key=lambda source: len(self._clients[source]))
                self._drop((largest, *next(iter(self._clients[largest]))))
            self._count += 1
        entries = self._clients.setdefault(key[0], {})
        entry = entries[key[1:]] = entries.pop(key[1:], _Entry())
        return entry

    def _drop(self, key: Key) -> None:
        self._set(key, self._clients[key[0]].pop(key[1:]), b"")
        self._count -= 1
        if not self._clients[key[0]]:
            del self._clients[key[0]]

    # The file

    def _set(self, key: Key, entry: _Entry, response: bytes) -> None:
        if response[2:] != entry.response[2:]:
            entry.response = response
            self._append((*key, response.hex()))

    def _append(self, line: object) -> None:
        if self._file is None:
            return
        self._lines += 1
        if self._lines > 2 * self._count + 100:
            self._rewrite()
            return
        encoded = msgspec.json.encode(line) + b"\n"
        try:
            if os.write(self._file, encoded) < len(encoded):
                self._give_up("the disk is full")
        except OSError as error:
            self._give_up(str(error))

    def _rewrite(self) -> None:
        self._close_file()
        lines = [
            (source, name, kind, entry.response.hex())
            for source, entries in self._clients.items()
            for (name, kind), entry in entries.items()
            if entry.response
        ]
        try:
            write_private(self._path, msgspec.json.Encoder().encode_lines((self._plan, *lines)), overwrite=True)
            self._file = os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CLOEXEC)
        except (OSError, UserError) as error:
            self._give_up(str(error))
        else:
            self._lines, self._has_failed = len(lines), False

    def _give_up(self, reason: str) -> None:
        """Delete the file, because no stand-in is better than one with wrong responses. The next revision retries."""
        self._close_file()
        with suppress(OSError):
            self._path.unlink()
        if not self._has_failed:
            log(WARNING, Event.STATE_WRITE_FAILED, reason=f"mesh names will not resolve while no agent runs: {reason}")
            self.changed.set()
        self._has_failed = True

    def _close_file(self) -> None:
        if self._file is not None:
            os.close(self._file)
            self._file = None


def _without_opt(query: bytes, response: bytes) -> bytes | None:
    """Return a forwarded response in the form in which it is stored, or None if it is an error or is too long."""
    if response[3] & 0x0F not in _CONCLUSIVE or response[2] << 8 & dns.flags.TC:
        return None
    if query[11] and response[11]:
        response = response[:11] + bytes([response[11] - 1]) + response[12:-11]
    return response if len(response) <= _RESPONSE_BYTES_MAX else None
