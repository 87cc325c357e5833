"""Serves DNS over UDP and TCP, and enforces the limits on incoming queries.

Containers are not trusted, so the CPU time that a flood can consume is limited to CPU_S_PER_S. The kernel drops
whatever the agent does not read. Other hosts and their pods are subject to additional, lower limits (see
`other_hosts`).
"""

import asyncio
import socket
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

import dns.exception
import dns.flags
import dns.opcode
import dns.rcode
import dns.rdatatype
import dns.rrset
from dns.message import Message, make_query
from dns.name import Name

from gossip import Lineage
from weavemesh.base import supervision
from weavemesh.base.connection_limit import oldest_of_largest_user
from weavemesh.base.types import IPAddress
from weavemesh.base.unix_socket import accept_connection
from weavemesh.containers.dns import cnames
from weavemesh.containers.dns.forwarder import Forwarder
from weavemesh.containers.dns.other_hosts import OtherHosts
from weavemesh.containers.dns.wire import Question, read_message, receive_message, text_of
from weavemesh.containers.dns.zone import PAYLOAD_BYTES, Zone, error_response
from weavemesh.mesh.limits.cpu_budget import CpuBudget

CPU_S_PER_S: Final = 0.3
"""CPU budget for the queries of all clients combined, in CPU seconds per second. It allows about 2,000 queries per
second.
"""
SOURCE_QUERIES_PER_S: Final = 1000
"""Maximum query rate of a single client, so that it cannot starve the others."""
FORWARDED_MAX: Final = 100
"""Maximum number of pending forwarded queries for clients on this host. At the limit, a new query evicts the oldest
query of the client with the most pending queries.
"""
CONNECTIONS_MAX: Final = 64
"""Maximum number of concurrent TCP connections for clients on this host. At the limit, a new connection evicts the
oldest connection of the client with the most connections.
"""
PIPELINED_MAX: Final = 16
"""Maximum number of concurrently forwarded queries per TCP connection. Additional queries wait."""
IDLE_S: Final = 5.0
"""Time that a TCP client has to send its next query or to read a response. RFC 7766 §6.2.3 recommends a few seconds."""

_QUERY_BYTES_MAX: Final = 4096
"""Maximum number of bytes read per query. A legitimate query has at most about 300 bytes, including its options."""
_RECORDS_MAX: Final = 8
"""Maximum number of records in a query. A legitimate query has one question, and possibly an OPT record and a
signature.
"""
_READ_S: Final = 2e-5
"""Estimated CPU time to read a datagram or accept a connection."""
_REFUSE_S: Final = 1e-5
"""Estimated CPU cost of rejecting a DNS query."""
_FORWARD_S: Final = 5e-4
"""Estimated CPU time to forward a query to an upstream resolver."""
_SO_MEMINFO: Final = 55
_DROPS: Final = 8
"""Index of the drop counter in the result of SO_MEMINFO (SK_MEMINFO_DROPS in linux/sock_diag.h)."""

_PART: Final = "a DNS query"


class _Client(NamedTuple):
    """The state of a client's TCP connection."""

    connection: socket.socket
    source: str
    user: Lineage | None
    writing: asyncio.Lock
    pipeline_slots: asyncio.Semaphore
    """Limits the connection to PIPELINED_MAX concurrently forwarded queries."""


class Server:
    """A DNS server that answers queries on the sockets passed to `serve`."""

    def __init__(
        self, zone: Zone, forwarder: Forwarder, others: OtherHosts, *, serves: Callable[[IPAddress], bool]
    ) -> None:
        """Create a server. `serves` returns whether the client at an address is allowed to use it."""
        self._zone, self._forwarder, self._others, self._serves = zone, forwarder, others, serves
        self._budget = Budget()
        self._forwarded: dict[asyncio.Task[object], str] = {}
        """The tasks that are waiting to answer a query from a client on this host, oldest first, each mapped to the
        client's address.
        """
        self._connections: dict[socket.socket, str] = {}
        """Maps each TCP connection of a client on this host to the client's address, oldest connection first."""
        self._sockets: set[socket.socket] = set()
        self.answered = 0

    @property
    def dropped(self) -> int:
        """The number of queries that the server or the kernel has dropped because of overload."""
        return self._budget.dropped + sum(map(_drops, self._sockets))

    async def serve(self, datagrams: socket.socket, listener: socket.socket) -> None:
        """Answer queries on a UDP socket and a listening TCP socket until cancelled."""
        self._sockets.add(datagrams)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._read_datagrams(datagrams, group))
                while True:
                    await self._wait_for_budget()
                    connection = await accept_connection(listener)
                    self._budget.spend(0)
                    group.create_task(self._serve_connection(connection))
                    await asyncio.sleep(0)
        finally:
            self._sockets.remove(datagrams)

    async def _read_datagrams(self, datagrams: socket.socket, group: asyncio.TaskGroup) -> None:
        loop = asyncio.get_running_loop()
        while True:
            await self._wait_for_budget()
            try:
                wire, source = await loop.sock_recvfrom(datagrams, _QUERY_BYTES_MAX)
            # The kernel is reporting an ICMP error for an earlier response.
            except OSError:
                self._budget.spend(0)
                continue
            # Yield to other tasks, because sock_recvfrom does not yield while datagrams are queued.
            await asyncio.sleep(0)
            user = self._others.user(source[0])
            if not self._admits(source[0], user):
                self._budget.spend(_REFUSE_S)
                continue
            with supervision.contained(_PART), self._charged(user):
                query = _read(wire)
                if query is not None and (response := self._answer(query, source[0])) is not None:
                    _send(datagrams, response, source)
                elif query is not None:
                    group.create_task(self._forward_datagram(query, datagrams, source, user))

    async def _wait_for_budget(self) -> None:
        """Sleep until the next one-second window if the server has used up its CPU budget."""
        if (pause_s := self._budget.pause_s(asyncio.get_running_loop().time())) > 0:
            await asyncio.sleep(pause_s)

    @contextmanager
    def _charged(self, user: Lineage | None) -> Iterator[None]:
        """Measure the CPU time of the `with` body, which must not await, and deduct it from the server's CPU budget.

        If the DNS client is on another host, `user` is that host's lineage, and the time is also deducted from the
        lineage's budget. For a local client, `user` is None.
        """
        try:
            with self._budget.cpu:
                yield
        finally:
            self._budget.spend(0)
            if user is not None:
                self._others.spend(user, self._budget.cpu.last_block_s)

    def _spend(self, user: Lineage | None, cpu_s: float) -> None:
        self._budget.spend(cpu_s)
        if user is not None:
            self._others.spend(user, cpu_s)

    async def _forward_datagram(
        self, query: Message, datagrams: socket.socket, source: tuple[str, int], user: Lineage | None
    ) -> None:
        with supervision.contained(_PART), nullcontext() if user is None else self._others.slot(user):
            response = await self._answer_later(query, source[0], user)
            with self._charged(user):
                _send(datagrams, response, source)

    async def _serve_connection(self, connection: socket.socket) -> None:
        """Serve a TCP connection. A forwarded query does not hold up the queries behind it (RFC 7766 §6.2.1.1)."""
        with connection, supervision.contained(_PART), suppress(OSError):
            source = connection.getpeername()[0]
            user = self._others.user(source)
            client = _Client(connection, source, user, asyncio.Lock(), asyncio.Semaphore(PIPELINED_MAX))
            with self._connection_slot(connection, source) if user is None else self._others.slot(user):
                async with asyncio.TaskGroup() as group:
                    with supervision.contained(_PART), suppress(OSError, EOFError):
                        await self._read_stream(client, group)

    async def _read_stream(self, client: _Client, group: asyncio.TaskGroup) -> None:
        """Read and answer queries from a TCP connection. Return when a query is malformed, or when the client is over
        its rate limit or is not allowed to use this server.

        Raises TimeoutError if the client is idle for IDLE_S, EOFError if it closes the connection, and OSError if the
        connection fails.
        """
        while True:
            await self._wait_for_budget()
            # Yield to other tasks, because a single segment can contain many queries.
            await asyncio.sleep(0)
            async with asyncio.timeout(IDLE_S):
                wire = await receive_message(client.connection)
            if not self._admits(client.source, client.user):
                return
            with self._charged(client.user):
                query = _read(wire)
                response = None if query is None else self._answer(query, client.source)
            if query is None:
                return
            if response is not None:
                await self._write(client, response)
            else:
                await client.pipeline_slots.acquire()
                group.create_task(self._forward_stream(client, query))

    async def _forward_stream(self, client: _Client, query: Message) -> None:
        user = client.user
        try:
            with supervision.contained(_PART), nullcontext() if user is None else self._others.slot(user):
                await self._write(client, await self._answer_later(query, client.source, user))
        finally:
            client.pipeline_slots.release()

    async def _write(self, client: _Client, response: Message) -> None:
        """Send a response over TCP. If that fails or times out, shut the connection down."""
        try:
            async with asyncio.timeout(IDLE_S), client.writing:
                with self._charged(client.user):
                    wire = response.to_wire(
                        max_size=65535, prefer_truncation=True, prepend_length=True, want_shuffle=False
                    )
                await asyncio.get_running_loop().sock_sendall(client.connection, wire)
        except OSError:
            with suppress(OSError):
                client.connection.shutdown(socket.SHUT_RDWR)

    @contextmanager
    def _connection_slot(self, connection: socket.socket, source: str) -> Iterator[None]:
        """Count a local client's TCP connection against the connection limit during the `with` block.

        If the limit is reached, the oldest connection of the client with the most connections is shut down.
        """
        if len(self._connections) >= CONNECTIONS_MAX:
            oldest = oldest_of_largest_user(self._connections)
            del self._connections[oldest]
            with suppress(OSError):
                oldest.shutdown(socket.SHUT_RDWR)
        self._connections[connection] = source
        try:
            yield
        finally:
            # The entry is already gone if the connection was shut down to make room for a newer one.
            self._connections.pop(connection, None)

    def _admits(self, source: str, user: Lineage | None) -> bool:
        """Return whether the client at `source` is allowed to use this server and is within its rate limits."""
        if not self._serves(ip_address(source)):
            return False
        if user is not None and not self._others.may_query(user):
            self._budget.dropped += 1
            return False
        return self._budget.take(source, asyncio.get_running_loop().time())

    def _answer(self, query: Message, source: str) -> Message | None:
        """Return the response to a query, or None if the query has to wait or be forwarded."""
        self.answered += 1
        if query.opcode() != dns.opcode.QUERY:
            return error_response(query, dns.rcode.NOTIMP)
        if len(query.question) != 1:
            return error_response(query, dns.rcode.FORMERR)
        client = ip_address(source)
        return None if self._zone.must_wait(Question.of(query), client) else self._zone.answer(query, client)

    async def _answer_later(self, query: Message, source: str, user: Lineage | None) -> Message:
        client = ip_address(source)
        if self._zone.must_wait(Question.of(query), client):
            with self._pending_slot(source) if user is None else nullcontext():
                await self._zone.wait(Question.of(query), client)
        with self._charged(None):
            response = self._zone.answer(query, client)
        return response if response is not None else await self._forward(query, source, user)

    async def look_up(self, name: str, client: IPAddress) -> list[IPAddress]:
        """Resolve a name on behalf of `client`. Return its IPv4 addresses, or its IPv6 addresses if it has none."""
        for kind in (dns.rdatatype.A, dns.rdatatype.AAAA):
            response = await self._answer_later(make_query(name, kind), str(client), None)
            addresses = [
                ip_address(record.address) for rrset in response.answer if rrset.rdtype == kind for record in rrset
            ]
            if addresses or response.rcode() != dns.rcode.NOERROR:
                break
        return addresses

    async def _forward(self, query: Message, source: str, user: Lineage | None, *, aliases: int = 0) -> Message:
        forwarder, client = self._forwarder, ip_address(source)
        domain = forwarder.domain_of(query.question[0].name)
        if not (domain or self._zone.may_forward(client)):
            return error_response(query, dns.rcode.REFUSED)
        is_cached = forwarder.has_cached(query)
        if not is_cached:
            self._spend(user, _FORWARD_S)
        with self._pending_slot(source) if user is None and not is_cached else nullcontext():
            response = await forwarder.answer(
                query, allows_public=bool(domain) or self._zone.allows_public(Question.of(query))
            )

        def is_elsewhere(name: Name) -> bool:
            if self._zone.is_authoritative_for(text_of(name)):
                return True
            if other := forwarder.domain_of(name):
                return other != domain
            # If the response came from a server that the mesh file lists for one domain, that server might not resolve
            # names outside the domain. Ask another resolver unless the response already has records for `name`.
            return domain is not None and not any(rrset.name == name for rrset in response.answer)

        if (rest := cnames.cut(response, is_elsewhere)) is None:
            return response
        if aliases == cnames.FOLLOWED_MAX:
            return error_response(query, dns.rcode.SERVFAIL)
        end = self._zone.answer(rest, client) or await self._forward(rest, source, user, aliases=aliases + 1)
        return cnames.completed(response, end)

    @contextmanager
    def _pending_slot(self, source: str) -> Iterator[None]:
        """Count the current task against the limit on local clients' pending DNS queries during the `with` block.

        If the limit is reached, the task may be cancelled to make room for a newer query.
        """
        task = asyncio.current_task()
        assert task is not None
        if len(self._forwarded) >= FORWARDED_MAX:
            oldest = oldest_of_largest_user(self._forwarded)
            del self._forwarded[oldest]
            oldest.cancel()
            self._budget.dropped += 1
        self._forwarded[task] = source
        try:
            yield
        finally:
            self._forwarded.pop(task, None)


class Budget:
    """Tracks the server's CPU time and each client's query count in fixed one-second windows."""

    def __init__(self) -> None:
        self._ends_at = 0.0
        self.cpu = CpuBudget(CPU_S_PER_S)
        """The CPU time that the DNS server may use in the current one-second window."""
        self._queries: Counter[str] = Counter()
        self.dropped = 0

    def pause_s(self, now: float) -> float:
        """Return how many seconds to wait before reading more input, which is 0 unless the CPU budget is used up."""
        self._begin(now)
        return self._ends_at - now if self.cpu.is_used_up() else 0.0

    def spend(self, cpu_s: float) -> None:
        """Deduct `cpu_s` seconds, plus the estimated cost of reading a datagram, from the CPU budget."""
        self.cpu.spend(cpu_s + _READ_S)

    def take(self, source: str, now: float) -> bool:
        """Count a query from `source`, and return whether the client is within its rate limit."""
        self._begin(now)
        self._queries[source] += 1
        if self._queries[source] > SOURCE_QUERIES_PER_S:
            self.dropped += 1
            return False
        return True

    def _begin(self, now: float) -> None:
        if now >= self._ends_at:
            self._ends_at = now + 1
            self.cpu.reset()
            self._queries.clear()


def _read(wire: bytes) -> Message | None:
    """Parse a query. Return None if the message is malformed, has too many records, or is a response."""
    # Check the header's four record counts first, because decoding hundreds of compressed names is expensive.
    if sum(int.from_bytes(wire[at : at + 2]) for at in (4, 6, 8, 10)) > _RECORDS_MAX:
        return None
    query = read_message(wire[:_QUERY_BYTES_MAX])
    return None if query is None or query.flags & dns.flags.QR else query


def _send(datagrams: socket.socket, response: Message, target: tuple[str, int]) -> None:
    """Send a response over UDP, truncated to the size that the client accepts. The client can retry over TCP."""
    size = min(response.request_payload or 512, PAYLOAD_BYTES)
    # If sending fails, the client retries.
    with suppress(OSError):
        datagrams.sendto(_encode_truncated(response, size), target)


def _encode_truncated(response: Message, size_bytes: int) -> bytes:
    """Encode a response with as many records as fit, because some clients (musl before 1.2.4) never retry over TCP.

    The order of the records is preserved, because the upstream resolver may have put the nearest address first.
    """
    with suppress(dns.exception.TooBig):
        return response.to_wire(max_size=size_bytes, want_shuffle=False)
    # dnspython truncates only at RRset boundaries, so give each record its own RRset.
    response.answer = [
        dns.rrset.from_rdata(rrset.name, rrset.ttl, record) for rrset in response.answer for record in rrset
    ]
    return response.to_wire(max_size=size_bytes, prefer_truncation=True)


def _drops(datagrams: socket.socket) -> int:
    """Return the number of datagrams that the kernel has dropped because the socket's receive buffer was full."""
    return int(struct.unpack("=9I", datagrams.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, 36))[_DROPS])
