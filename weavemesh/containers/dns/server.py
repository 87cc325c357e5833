"""Serves DNS over UDP and TCP, and enforces the limits on incoming queries.

Ordinary datagrams take the `short_path`, and all else the full path here, which uses dnspython. `client_queues` keeps a
flooding container from delaying others. Other hosts and their pods have lower limits (see `other_hosts`).
"""

import asyncio
import socket
import struct
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import lru_cache, partial
from ipaddress import ip_address
from typing import Final, NamedTuple, Protocol

import dns.flags
import dns.opcode
import dns.rcode
import dns.rdatatype
from dns.message import Message, make_query
from dns.name import Name

from gossip import Lineage
from weavemesh.base import supervision
from weavemesh.base.connection_limit import oldest_of_largest_user
from weavemesh.base.types import IPAddress
from weavemesh.base.unix_socket import accept_connection
from weavemesh.containers.dns import cnames, cookies
from weavemesh.containers.dns.client_queues import TASK_S, TURN_S, ClientQueues, socket_share
from weavemesh.containers.dns.forwarder import Forwarder
from weavemesh.containers.dns.last_responses import LastResponses
from weavemesh.containers.dns.other_hosts import OtherHosts
from weavemesh.containers.dns.packet import PlainQuery, read_query
from weavemesh.containers.dns.short_path import ShortPath
from weavemesh.containers.dns.upstream import Reply
from weavemesh.containers.dns.wire import Question, encode_truncated, read_message, receive_message, text_of
from weavemesh.containers.dns.zone import PAYLOAD_BYTES, Zone, error_response
from weavemesh.mesh.limits.excess import SHOWN_S
from weavemesh.mesh.limits.flood_guard import FloodGuard

CONNECTIONS_MAX: Final = 2048
"""Maximum number of concurrent TCP connections for clients on this host. At the limit, a new connection evicts the
oldest connection of the client with the most connections.
"""
PIPELINED_MAX: Final = 16
"""Maximum number of concurrently forwarded queries per TCP connection. Additional queries wait."""
IDLE_S: Final = 5.0
"""Time that a TCP client has to send its next query or to read a response. RFC 7766 §6.2.3 recommends a few seconds."""

DRAIN_S: Final = 1.0
"""How long a server that stops still answers the queries that it has read. Clients repeat them only after 5 s."""

_QUERY_BYTES_MAX: Final = 1232
"""Maximum number of bytes read per query. A legitimate query has at most about 300 bytes, including its options."""
_RECORDS_MAX: Final = 8
"""Maximum number of records in a query. A legitimate query has one question, and possibly an OPT record and a
signature.
"""
_READ_BATCH_MAX: Final = 1024
"""Reading must outpace answering, so that a flood fills its own queue instead of the shared socket."""
_UNQUEUED_MAX: Final = 32
"""Number of queries at the start of a batch that get their stored responses at once, if no other query waits.
This lasts at most TURN_S, because it takes time to allow the addresses in a large response.
"""
_SO_MEMINFO: Final = 55
_DROPS: Final = 8
"""Index of the drop counter in the result of SO_MEMINFO (SK_MEMINFO_DROPS in linux/sock_diag.h)."""

_PART: Final = "a DNS query"
_address: Final = lru_cache(1024)(ip_address)


_Datagram = tuple[bytes, tuple[str, int], socket.socket, asyncio.TaskGroup]
_Asked = asyncio.Future[Reply | None]


class _Client(NamedTuple):
    source: str
    address: IPAddress
    user: Lineage | None
    """The lineage of the client's host, or None if that is this host."""
    asked_at: float


class Allow(Protocol):
    """Lets a client connect to the addresses in a response, as far as its policies name the domain."""

    def __call__(
        self, client: str, response: bytes, *, asked_at: float, is_repeated: bool
    ) -> Callable[[], Awaitable[None]] | None:
        """Return a function that waits until the response may be sent, or None if it may be sent at once."""


class Server:
    """A DNS server that answers queries on the sockets passed to `serve`."""

    def __init__(
        self,
        zone: Zone,
        forwarder: Forwarder,
        others: OtherHosts,
        *,
        last: LastResponses,
        serves: Callable[[IPAddress], bool],
        allow: Allow,
    ) -> None:
        """Create a server. `serves` returns whether the client at an address is allowed to use it."""
        self._zone, self._forwarder, self._others, self._serves = zone, forwarder, others, serves
        self._last, self._allow = last, allow
        self.short_path = ShortPath(zone, forwarder)
        self._queues = ClientQueues[_Datagram](self._handle_datagram, self._note_drops)
        self._connections: dict[socket.socket, str] = {}
        """Maps each TCP connection of a client on this host to the client's address, oldest connection first."""
        self._sockets: dict[socket.socket, FloodGuard] = {}
        self._overloads: dict[str, tuple[str, float]] = {}
        """The client that last reached each limit, and when."""
        self.answered = self._dropped = self._kernel_drops = 0

    @property
    def dropped(self) -> int:
        """The number of queries that the server or the kernel has dropped because of overload."""
        return self._dropped + self._others.evicted + sum(map(_drops, self._sockets))

    def overloads(self) -> dict[str, str]:
        """Map each limit that has recently dropped queries to the address of its largest user."""
        return {limit: source for limit, (source, at) in self._overloads.items() if time.monotonic() < at + SHOWN_S}

    def _note_drops(self, source: str, limit: str, count: int) -> None:
        self._dropped += count
        self._overloads[limit] = source, time.monotonic()
        for guard in self._sockets.values() if count > _READ_BATCH_MAX else ():
            guard.block((socket.inet_aton(source), b""))

    async def serve(self, datagrams: socket.socket, listener: socket.socket) -> None:
        """Answer queries on a UDP socket and a listening TCP socket until cancelled."""
        loop = asyncio.get_running_loop()
        async with asyncio.TaskGroup() as group:
            self._sockets[datagrams] = FloodGuard(datagrams)
            loop.add_reader(datagrams, self._read_datagrams, datagrams, group)
            try:
                while True:
                    group.create_task(self._serve_connection(await accept_connection(listener)))
                    await asyncio.sleep(0)
            finally:
                loop.remove_reader(datagrams)
                try:
                    await self._queues.drain(DRAIN_S)
                finally:
                    del self._sockets[datagrams]
                    if not self._sockets:
                        self._queues.cancel_pending()

    def _read_datagrams(self, datagrams: socket.socket, group: asyncio.TaskGroup) -> None:
        queues, ends_at = self._queues, time.monotonic() + TURN_S
        try:
            for count in range(_READ_BATCH_MAX):
                wire, source = datagrams.recvfrom(_QUERY_BYTES_MAX)
                datagram = wire, source, datagrams, group
                may_repeat = count < _UNQUEUED_MAX and not queues.count and (now := time.monotonic()) < ends_at
                if not (may_repeat and self._repeat(datagram, now)):
                    queues.put(source[0], datagram)
            # The batch is full, so the socket may have overflowed.
            before, self._kernel_drops = self._kernel_drops, sum(map(_drops, self._sockets))
            if self._kernel_drops > before:
                self._note_drops(self._queues.largest() or source[0], "queued queries", 0)
        except OSError:
            # The socket is empty.
            pass
        if queues.count:
            self._forwarder.follow_resolvers()
            queues.serve()

    def _repeat(self, datagram: _Datagram, now: float) -> bool:
        """Send the stored response to a query. Return False if there is none."""
        if response := self.short_path.repeat(datagram[0], datagram[1][0], now):
            self.answered += 1
            self._send_once_allowed(datagram, response, asked_at=now, is_repeated=True)
        return response is not None

    def _handle_datagram(self, datagram: _Datagram, now: float) -> None:
        wire, source = datagram[0], datagram[1][0]
        if not self._repeat(datagram, now) and (client := self._admit(source)):
            query = read_query(wire) if client.user is None else None
            result = query and self.short_path.answer(query, client.address)
            if query and isinstance(result, asyncio.Future):
                self._queues.hold(source, result)
                result.add_done_callback(partial(self._pass_on, datagram, client, query))
            elif isinstance(result, bytes):
                self._send_new(datagram, client, result)
            elif query and self._zone.is_unsure(query.question, client.address) and self._answer_as_before(datagram):
                return
            else:
                self._start_full_path(datagram, client, None)

    def _answer_as_before(self, datagram: _Datagram) -> bool:
        """Repeat the stand-in's response while this agent is still starting. Return False if there is none."""
        if response := self._last.inherited(datagram[0], datagram[1][0]):
            self._send_once_allowed(datagram, response, asked_at=time.monotonic())
        return response is not None

    def _send_new(self, datagram: _Datagram, client: _Client, response: bytes) -> None:
        if client.user is None:
            self._last.note(datagram[0], client.address, response)
        self._send_once_allowed(datagram, response, asked_at=client.asked_at)

    def _send_once_allowed(
        self, datagram: _Datagram, response: bytes, *, asked_at: float, is_repeated: bool = False
    ) -> None:
        source = datagram[1][0]
        wait = self._allow(source, response, asked_at=asked_at, is_repeated=is_repeated)
        if wait is None:
            _send(datagram, response)
        elif datagram[2] in self._sockets:
            self._queues.hold(source, datagram[3].create_task(_send_after(wait, datagram, response)))

    def _pass_on(self, datagram: _Datagram, client: _Client, query: PlainQuery, asked: _Asked) -> None:
        if asked.cancelled():
            return
        with supervision.contained(_PART):
            if response := self.short_path.pass_on(query, asked.result()):
                self._send_new(datagram, client, response)
            else:
                self._start_full_path(datagram, client, asked)

    def _start_full_path(self, datagram: _Datagram, client: _Client, asked: _Asked | None) -> None:
        async def respond() -> None:
            with supervision.contained(_PART):
                if response := await self._respond(datagram[0], client, asked):
                    size_bytes = min(response.request_payload or 512, PAYLOAD_BYTES)
                    self._send_new(datagram, client, encode_truncated(response, size_bytes))

        if datagram[2] in self._sockets:
            datagram[3].create_task(respond())

    async def _serve_connection(self, connection: socket.socket) -> None:
        """Serve a TCP connection. A forwarded query does not hold up the queries behind it (RFC 7766 §6.2.1.1)."""
        with connection, supervision.contained(_PART), suppress(OSError):
            source = connection.getpeername()[0]
            user = self._others.user(source)
            with self._connection_slot(connection, source) if user is None else self._others.slot(user):
                async with asyncio.TaskGroup() as group:
                    with supervision.contained(_PART), suppress(OSError, EOFError):
                        await self._read_stream(connection, source, group)

    async def _read_stream(self, connection: socket.socket, source: str, group: asyncio.TaskGroup) -> None:
        """Answer queries until the client is refused. Raises OSError or EOFError if it is idle or has disconnected."""
        writing, pipeline = asyncio.Lock(), asyncio.Semaphore(PIPELINED_MAX)

        async def respond(wire: bytes, client: _Client) -> None:
            with supervision.contained(_PART), suppress(OSError), ExitStack() as unanswered:
                # The client must not wait for a query that has failed, or was cancelled at a limit.
                unanswered.callback(_shut_down, connection)
                if response := await self._respond(wire, client, None):
                    wire = response.to_wire(max_size=65535, prefer_truncation=True, want_shuffle=False)
                    if wait := self._allow(source, wire, asked_at=client.asked_at, is_repeated=False):
                        await wait()
                    async with asyncio.timeout(IDLE_S), writing:
                        await asyncio.get_running_loop().sock_sendall(connection, len(wire).to_bytes(2) + wire)
                    unanswered.pop_all()

        while await pipeline.acquire():
            async with asyncio.timeout(IDLE_S):
                wire = await receive_message(connection, size_max=_QUERY_BYTES_MAX)
            await self._queues.turn(source)
            if (client := self._admit(source)) is None:
                return
            group.create_task(respond(wire, client)).add_done_callback(lambda _: pipeline.release())

    @contextmanager
    def _connection_slot(self, connection: socket.socket, source: str) -> Iterator[None]:
        """Count a local client's TCP connection against the connection limit during the `with` block.

        If the limit is reached, the oldest connection of the client with the most connections is shut down.
        """
        if len(self._connections) >= socket_share(CONNECTIONS_MAX):
            oldest = oldest_of_largest_user(self._connections)
            self._note_drops(self._connections.pop(oldest), "TCP connections", 1)
            _shut_down(oldest)
        self._connections[connection] = source
        try:
            yield
        finally:
            # The entry is already gone if the connection was shut down to make room for a newer one.
            self._connections.pop(connection, None)

    def _admit(self, source: str) -> _Client | None:
        """Count a query and return its client, unless that may not use this server or has exceeded its limit."""
        if not self._serves(address := _address(source)):
            return None
        user = self._others.user(source)
        if user is not None and not self._others.may_query(user):
            self._dropped += 1
            return None
        self.answered += 1
        if user is not None:
            self._others.spend(user, TASK_S)
        return _Client(source, address, user, time.monotonic())

    async def _respond(self, wire: bytes, client: _Client, asked: _Asked | None) -> Message | None:
        """Take the full path. `asked` has the upstream reply if the short path has already forwarded the query."""
        if client.user is None and (task := asyncio.current_task()):
            self._queues.hold(client.source, task)
        with nullcontext() if client.user is None else self._others.slot(client.user):
            await self._queues.turn(client.source)
            if (query := _read(wire)) is None:
                return None
            if query.opcode() != dns.opcode.QUERY:
                return error_response(query, dns.rcode.NOTIMP)
            if len(query.question) != 1:
                return error_response(query, dns.rcode.FORMERR)
            if query.edns > 0:
                return error_response(query, dns.rcode.BADVERS)
            return await self._answer(query, client, asked)

    async def _answer(self, query: Message, client: _Client, asked: _Asked | None = None) -> Message:
        if self._zone.must_wait(question := Question.of(query), client.address):
            await self._zone.wait(question, client.address)
            await self._queues.turn(client.source)
        return self._zone.answer(query, client.address) or await self._forward(query, client, asked)

    async def look_up(self, name: str, client: IPAddress) -> list[IPAddress]:
        """Resolve a name on behalf of `client`. Return its IPv4 addresses, or its IPv6 addresses if it has none."""
        for kind in (dns.rdatatype.A, dns.rdatatype.AAAA):
            response = await self._answer(make_query(name, kind), _Client(str(client), client, None, time.monotonic()))
            addresses = [
                ip_address(record.address) for rrset in response.answer if rrset.rdtype == kind for record in rrset
            ]
            if addresses or response.rcode() != dns.rcode.NOERROR:
                break
        return addresses

    async def _forward(self, query: Message, client: _Client, asked: _Asked | None, *, aliases: int = 0) -> Message:
        forwarder, question = self._forwarder, Question.of(query)
        domain = forwarder.domain_of(question.name)
        if not (domain or self._zone.may_forward(client.address)):
            return error_response(query, dns.rcode.REFUSED)
        if refusal := forwarder.refusal(question):
            return error_response(query, refusal)
        if client.user is not None:
            self._others.spend(client.user, TASK_S)
        reply = await (asked or forwarder.fetch(query))
        await self._queues.turn(client.source)
        response = forwarder.response(query, reply, allows_public=bool(domain) or self._zone.allows_public(question))
        # Caches would apply a CNAME or NXDOMAIN to all types (RFC 2308 §5), and NXDOMAIN to all names below (RFC 8020).
        is_alias = any(rrset.rdtype == dns.rdatatype.CNAME for rrset in response.answer)
        is_missing = response.rcode() == dns.rcode.NXDOMAIN and not is_alias
        if ((is_alias or is_missing) and self._zone.overrides(question, client.address)) or (
            is_missing and question.name in forwarder.parents
        ):
            return error_response(query, dns.rcode.NOERROR)

        def is_elsewhere(name: Name) -> bool:
            if self._zone.is_authoritative_for(text_of(name)):
                return True
            if other := forwarder.domain_of(text_of(name)):
                return other != domain
            # If the response came from a server that the mesh file lists for one domain, that server might not resolve
            # names outside the domain. Ask another resolver unless the response already has records for `name`.
            return domain is not None and not any(rrset.name == name for rrset in response.answer)

        is_spared = question.name in self._zone.signed.spared and client.address in self._zone.host_addresses
        if is_spared or (rest := cnames.cut(response, is_elsewhere)) is None:
            return response
        if aliases == cnames.FOLLOWED_MAX:
            return error_response(query, dns.rcode.SERVFAIL)
        end = self._zone.answer(rest, client.address) or await self._forward(rest, client, None, aliases=aliases + 1)
        return cnames.completed(response, end)


def _read(wire: bytes) -> Message | None:
    """Parse a query. Return None if the message is malformed, has too many records, or is a response."""
    # Check the header's four record counts first, because decoding hundreds of compressed names is expensive.
    if sum(int.from_bytes(wire[at : at + 2]) for at in (4, 6, 8, 10)) > _RECORDS_MAX:
        return None
    query = read_message(wire)
    return None if query is None or query.flags & dns.flags.QR else query


def _send(datagram: _Datagram, response: bytes) -> None:
    try:
        datagram[2].sendto(cookies.echoed(datagram[0], response), datagram[1])
    except OSError:
        # The client retries.
        return


async def _send_after(wait: Callable[[], Awaitable[None]], datagram: _Datagram, response: bytes) -> None:
    await wait()
    _send(datagram, response)


def _shut_down(connection: socket.socket) -> None:
    with suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _drops(datagrams: socket.socket) -> int:
    """Return the number of datagrams that the kernel has dropped because the socket's receive buffer was full."""
    return int(struct.unpack("=9I", datagrams.getsockopt(socket.SOL_SOCKET, _SO_MEMINFO, 36))[_DROPS])
