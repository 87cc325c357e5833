"""Sends a query to the host's resolvers in turn, while still accepting late responses from the earlier resolvers."""

import asyncio
import random
import secrets
import socket
import time
from collections.abc import Sequence
from contextlib import suppress
from math import inf
from typing import Final, NamedTuple

import dns.flags
import dns.rcode

from weavemesh.base.host_port import split_address
from weavemesh.containers.dns.packet import Layout, read_layout
from weavemesh.containers.dns.wire import read_message, receive_message

RETRY_S: Final = 2.0
"""Retransmission interval for a query. It is also the delay before the next resolver is tried, unless resolv.conf sets
`timeout`.
"""
SILENT_HEAD_START_S: Final = 0.2
"""Delay before the next resolver is tried, if the current resolver has recently failed to respond."""
SILENT_S: Final = 30.0
"""How long a resolver that failed to respond gets only a short wait before the next resolver is tried. Afterwards the
normal timeout applies again, because the resolver may know names that the next one does not.
"""

_MESSAGE_BYTES_MAX: Final = 65535


class Reply(NamedTuple):
    """A DNS response, together with the resolver that sent it."""

    server: str
    wire: bytes
    layout: Layout | None
    """None if the response is unusual."""
    received_at: float
    is_from_backup: bool = False
    """True unless the resolver is the first one listed. A later one may not know the names of the first."""

    @property
    def age_s(self) -> int:
        return int(time.monotonic() - self.received_at)

    @property
    def is_negative(self) -> bool:
        """True if the answer section has nothing but CNAME records. Only valid with a layout."""
        return self.layout is not None and int.from_bytes(self.wire[6:8]) == len(self.layout.aliases)

    @property
    def is_final(self) -> bool:
        """True for NOERROR and NXDOMAIN. After any other response code, another resolver might still succeed."""
        return self.wire[3] & 0x0F in (dns.rcode.NOERROR, dns.rcode.NXDOMAIN)


class Upstream:
    """A DNS client for an ordered list of resolvers. It honours the resolv.conf options `rotate`, `timeout` and
    `use-vc`.
    """

    def __init__(self, servers: Sequence[str], options: Sequence[str], *, port: int) -> None:
        self.servers, self.options, self._port = servers, options, port
        timeouts = [text for option in options if (text := option.removeprefix("timeout:")).isdecimal()]
        self._head_start_s = max(1.0, float(timeouts[-1])) if timeouts else RETRY_S
        self.silent_at: dict[str, float] = {}
        self._addresses: dict[str, tuple[socket.AddressFamily, tuple[object, ...]]] = {}

    def ask(self, query: bytes, *, deadline_s: float) -> asyncio.Future[Reply | None]:
        """Send a query that lacks its ID. The result is the first NOERROR or NXDOMAIN reply, or else the last error
        reply, or None if no resolver responds in time.
        """
        return _Exchange(self, secrets.token_bytes(2) + query, deadline_s).result

    def is_silent(self, server: str) -> bool:
        return time.monotonic() < self.silent_at.get(server, -inf) + SILENT_S

    def head_start_s(self, server: str) -> float:
        return SILENT_HEAD_START_S if self.is_silent(server) else self._head_start_s

    def address(self, server: str) -> tuple[socket.AddressFamily, tuple[object, ...]]:
        """Return the address family and socket address of a server. Raises OSError if the address is invalid."""
        # The scope ID of a link-local address such as `fe80::1%eth0` can change.
        if server not in self._addresses or "%" in server:
            host, port = split_address(server)
            family, _, _, _, address = socket.getaddrinfo(host, port or self._port, flags=socket.AI_NUMERICHOST)[0]
            self._addresses[server] = family, address
        return self._addresses[server]


class _Exchange:
    """One query to the resolvers. It uses callbacks, because tasks and timeouts would cost more than the rest."""

    def __init__(self, upstream: Upstream, query: bytes, deadline_s: float) -> None:
        self._upstream, self._query, self._loop = upstream, query, asyncio.get_running_loop()
        self._unasked, self._share_s = [*upstream.servers], deadline_s / (len(upstream.servers) or 1)
        if "rotate" in upstream.options:
            random.shuffle(self._unasked)
        self._sockets: list[socket.socket] = []
        self._waiting = 0
        self._reply: Reply | None = None
        self._jobs: list[asyncio.Handle | asyncio.Task[None]] = [self._loop.call_later(deadline_s, self._finish)]
        self.result: asyncio.Future[Reply | None] = self._loop.create_future()
        self.result.add_done_callback(self._close)
        self._ask_next()

    def _ask_next(self) -> None:
        if not self._unasked:
            if not self._waiting:
                self._finish()
            return
        server, self._waiting = self._unasked.pop(0), self._waiting + 1
        if self._unasked:
            wait_s = min(self._upstream.head_start_s(server), self._share_s)
            self._jobs.append(self._loop.call_later(wait_s, self._overtake, server, len(self._unasked)))
        if "use-vc" in self._upstream.options:
            self._jobs.append(self._loop.create_task(self._over_tcp(server, None)))
            return
        try:
            # Each query has its own socket, so its port is random, and the kernel checks the source of responses.
            family, address = self._upstream.address(server)
            self._sockets.append(client := socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
            client.connect(address)
            client.send(self._query)
        except OSError:
            self._ended(None)
            return
        self._loop.add_reader(client.fileno(), self._read, server, client)
        self._jobs.append(self._loop.call_later(RETRY_S, self._send_again, client))

    def _overtake(self, server: str, unasked: int) -> None:
        if unasked == len(self._unasked):
            if not self._upstream.is_silent(server):
                self._upstream.silent_at[server] = time.monotonic()
            self._ask_next()

    def _send_again(self, client: socket.socket) -> None:
        with suppress(OSError):
            client.send(self._query)
        self._jobs.append(self._loop.call_later(RETRY_S, self._send_again, client))

    def _read(self, server: str, client: socket.socket) -> None:
        try:
            if (reply := self._checked(server, client.recv(_MESSAGE_BYTES_MAX))) is None:
                return
        except BlockingIOError:
            return
        except OSError:
            reply = None
        self._close_socket(client)
        if reply is not None and reply.layout is None and reply.wire[2] << 8 & dns.flags.TC:
            self._jobs.append(self._loop.create_task(self._over_tcp(server, reply)))
        else:
            self._ended(reply)

    async def _over_tcp(self, server: str, reply: Reply | None) -> None:
        """Send the query over TCP. If that fails, the truncated `reply` stands."""
        with suppress(OSError, EOFError):
            family, address = self._upstream.address(server)
            async with asyncio.timeout(None if reply is None else RETRY_S):
                with socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
                    await self._loop.sock_connect(client, address)
                    await self._loop.sock_sendall(client, len(self._query).to_bytes(2) + self._query)
                    reply = self._checked(server, await receive_message(client)) or reply
        self._ended(reply)

    def _checked(self, server: str, wire: bytes) -> Reply | None:
        """Return the reply, or None unless it is well-formed and has the query's ID and question."""
        if (layout := read_layout(self._query, wire)) is None:
            response = read_message(wire) if wire[:2] == self._query[:2] else None
            if response is None or (query := read_message(self._query)) is None or not query.is_response(response):
                return None
        self._upstream.silent_at.pop(server, None)
        return Reply(server, wire, layout, time.monotonic(), server != self._upstream.servers[0])

    def _ended(self, reply: Reply | None) -> None:
        self._reply, self._waiting = reply or self._reply, self._waiting - 1
        if reply is not None and reply.is_final:
            self._finish()
        else:
            self._ask_next()

    def _finish(self) -> None:
        if not self.result.done():
            self.result.set_result(self._reply)

    def _close_socket(self, client: socket.socket) -> None:
        self._sockets.remove(client)
        self._loop.remove_reader(client.fileno())
        client.close()

    def _close(self, _: object) -> None:
        while self._jobs:
            self._jobs.pop().cancel()
        while self._sockets:
            self._close_socket(self._sockets[0])
