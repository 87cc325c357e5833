"""Accepts inbound links. Anyone can connect to the port, but `accept` returns only members of the mesh.

A host that is not a member consumes few resources and cannot flood the log. It does get this host's certificate, which
shows the host's ID and allows offline guessing of a weak secret.
"""

import asyncio
import errno
import logging
import socket
import time
from collections import OrderedDict
from typing import Final, Self

from msgspec import Struct
from msgspec.structs import replace

from gossip.link import network_of
from weavemesh.base import supervision
from weavemesh.base.connection_limit import oldest_of_largest_user
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.host_port import CONTROL_PORT
from weavemesh.base.logs import Event, log
from weavemesh.credentials.certificates import LeafIssuer
from weavemesh.mesh.control.codes import TCP_PORT_TAKEN
from weavemesh.mesh.control.transport.connection import TlsConnection
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.control.transport.guests import Guests
from weavemesh.mesh.limits.link_budget import LinkBudget

HALF_OPEN_MAX: Final = 128
"""Maximum number of concurrent unfinished handshakes. At about 5 ms of CPU time each, that is 0.64 s of work.

The limit is high enough for a hundred hosts to join concurrently. A lower limit would save no work, because refused
hosts dial again.
"""
SILENT_MIN: Final = HALF_OPEN_MAX // 4
"""Threshold that decides which connection is evicted when there are too many unfinished handshakes.

A connection is *silent* until it sends its first byte. Above this threshold of silent connections, a silent one is
evicted; otherwise, one that has sent data. If silent connections were always evicted first, an attacker could send one
byte on each of HALF_OPEN_MAX connections. Every new connection would then be evicted on arrival, while still silent.
"""
ACCEPTED_MAX: Final = 64
"""Maximum number of links that are queued for `accept`. The agent takes them immediately unless it is hung."""
BACKLOG: Final = 1024
"""Listen backlog of the control port. The kernel caps it at net.core.somaxconn."""
ACCEPT_BATCH_MAX: Final = 8
"""Maximum number of connections accepted per event loop iteration, so that a flood cannot delay existing links."""
REFUSALS_MAX: Final = 256
"""Maximum number of refused addresses to remember, for `weavemesh status` and for rate-limiting the log. The oldest is
evicted first.
"""
LOG_EVERY_S: Final = 60.0
"""Minimum interval between two log lines about the same refused address."""
LOG_LINES_MAX: Final = 20
"""Maximum number of refusals logged per LOG_EVERY_S across all addresses, since an attacker may own a whole network."""


class Refusal(Struct, frozen=True):
    """A record of the refused connections from one host."""

    host: str
    """IP address of the refused host."""
    code: Failure
    reason: str
    """The reason for the latest refusal."""
    times: int
    last_at: float
    """Unix time of the latest refusal, in seconds."""


class ControlListener:
    """Accepts TLS links on one TCP port. It implements `interface.Listener`."""

    def __init__(
        self,
        *,
        issuer: LeafIssuer,
        port: int,
        budget: LinkBudget,
        guests: Guests,
        streams: asyncio.Queue[TlsConnection] | None = None,
    ) -> None:
        self._guests, self._streams = guests, streams
        self.port = port
        self._issuer, self._budget = issuer, budget
        self._server: asyncio.Server | None = None
        self._socket: socket.socket | None = None
        self._half_open: dict[TlsConnection, str] = {}
        """The source network of each connection that is not a link yet, in order of arrival."""
        self._accepted: asyncio.Queue[TlsConnection] = asyncio.Queue(ACCEPTED_MAX)
        self._refusals = RefusalLog()
        self._closed = False

    @classmethod
    async def open(
        cls,
        port: int,
        *,
        issuer: LeafIssuer,
        host: str | None = None,
        budget: LinkBudget | None = None,
        guests: Guests | None = None,
        streams: asyncio.Queue[TlsConnection] | None = None,
    ) -> Self:
        """Listen on a TCP port (0 for any free port), on `host` or by default on all IPv4 and IPv6 addresses.

        Connections wait in the kernel until `start` or `accept` is called. `budget` is shared with outbound links.
        `streams` receives the streams that members of the mesh open. Raises UserError if the port is in use or not
        permitted, or if the address does not belong to this host.
        """
        listening = _listening_socket(host, port)
        listener = cls(
            issuer=issuer,
            port=listening.getsockname()[1],
            budget=budget or LinkBudget(),
            guests=guests or Guests(),
            streams=streams,
        )
        listener._server = await asyncio.get_running_loop().create_server(
            listener._create_protocol, sock=listening, backlog=ACCEPT_BATCH_MAX, start_serving=False
        )
        listener._socket = listening
        return listener

    async def start(self) -> None:
        """Begin to answer handshakes. Calling this again has no effect.

        The agent binds its port long before it can use a link. Handshakes in between would slow its start, and their
        diallers would give up and come again. A crowd could thus keep the host that it joins from ever starting.
        """
        assert self._server is not None and self._socket is not None
        if self._closed or self._server.is_serving():
            return
        await self._server.start_serving()
        # asyncio's `backlog` argument sets both the number of connections accepted per loop iteration and the listen
        # backlog. Only the former should be small, so raise the listen backlog again.
        if not self._closed:
            self._socket.listen(BACKLOG)

    @property
    def half_open(self) -> int:
        """Number of connections that are not links: still in their handshake, or refused but not closed yet."""
        return len(self._half_open)

    def refusals(self) -> tuple[Refusal, ...]:
        """Return the hosts that were refused, with the most recent last."""
        return self._refusals.all()

    async def accept(self) -> TlsConnection:
        await self.start()
        return await self._accepted.get()

    def close(self) -> None:
        self._closed = True
        if self._server is not None:
            self._server.close()
        for connection in list(self._half_open):
            connection.abort()
        while not self._accepted.empty():
            self._accepted.get_nowait().close("the agent stops")

    # The following methods implement `connection.Observer`, and are called by the connections.

    def connected(self, connection: TlsConnection) -> None:
        """Track a new handshake. If there are too many, evict a connection, preferably one that has sent nothing.

        The victim is the oldest connection of the network with the most connections, so a flood from one network cannot
        lock out other networks. During a flood from many networks, an honest host still gets in if it completes its
        handshake before its connection becomes the oldest.
        """
        self._half_open[connection] = network_of(connection.remote_address)
        if len(self._half_open) > HALF_OPEN_MAX:
            silent = [waiting for waiting in self._half_open if not waiting.has_received]
            active = [waiting for waiting in self._half_open if waiting.has_received]
            candidates = silent if len(silent) > SILENT_MIN else active
            victim = oldest_of_largest_user({waiting: self._half_open[waiting] for waiting in candidates})
            victim.fail(LinkFailed(f"more than {HALF_OPEN_MAX} unfinished handshakes", Failure.BUSY))
            victim.abort()
            self._half_open.pop(victim, None)

    def handshake_ended(self, connection: TlsConnection) -> None:
        """Queue an inbound connection for acceptance if its handshake succeeded, or log why this host refused it.

        A refused connection counts towards the limit on unfinished handshakes until its socket is closed.
        """
        if connection.ending is not None:
            if not self._closed:
                self._refusals.add(_host_of(connection) or "unknown", connection.ending)
            return
        if connection.guest_context is not None:
            self._guests.add(connection, connection.guest_context)
            return
        self._half_open.pop(connection, None)
        queue = self._streams if connection.is_stream else self._accepted
        if queue is None:
            connection.close("this agent accepts no streams")
            return
        try:
            queue.put_nowait(connection)
        except asyncio.QueueFull:
            connection.close("this agent is too busy for more links")

    def closed(self, connection: TlsConnection) -> None:
        self._half_open.pop(connection, None)

    def _create_protocol(self) -> asyncio.BaseProtocol:
        try:
            contexts = self._issuer.contexts()
            contexts.accept.sni_callback = self._guests.select_context if self._guests.issuers else None
            return TlsConnection(contexts=contexts, outbound=False, observer=self, budget=self._budget)
        except Exception as error:  # noqa: BLE001 - asyncio would not report it
            supervision.errors.add("a control link", error)
            return _Closing()


class _Closing(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


def _host_of(connection: TlsConnection) -> str:
    """Return the remote IP address, or "" if the other end closed the connection before it was accepted."""
    return connection.remote_address.rpartition(":")[0].strip("[]")


class RefusalLog:
    """Remembers refused hosts for `weavemesh status`, and rate-limits the logging of refusals."""

    def __init__(self) -> None:
        self._entries: OrderedDict[str, Refusal] = OrderedDict()
        self._logged_at: dict[str, float] = {}
        self._window_start = 0.0
        self._window_lines = 0

    def all(self) -> tuple[Refusal, ...]:
        return tuple(self._entries.values())

    def add(self, host: str, failure: LinkFailed) -> None:
        """Record that this host refused a connection from `host`, and log the refusal, subject to a rate limit."""
        now = time.time()
        known = self._entries.pop(host, None) or Refusal(host, failure.kind, str(failure), 0, now)
        entry = replace(known, code=failure.kind, reason=str(failure), times=known.times + 1, last_at=now)
        self._entries[host] = entry
        if len(self._entries) > REFUSALS_MAX:
            forgotten, _ = self._entries.popitem(last=False)
            self._logged_at.pop(forgotten, None)
        if self._should_log(host):
            log(
                # Do not log a warning if the client simply closed the connection, because that is probably a health
                # check.
                logging.INFO if failure.kind is Failure.LOST else logging.WARNING,
                Event.LINK_REFUSED,
                address=host,
                code=failure.kind.value,
                reason=str(failure),
                times=entry.times,
            )

    def _should_log(self, host: str) -> bool:
        now = time.monotonic()
        if now - self._logged_at.get(host, -LOG_EVERY_S) < LOG_EVERY_S:
            return False
        if now - self._window_start >= LOG_EVERY_S:
            self._window_start, self._window_lines = now, 0
        if self._window_lines >= LOG_LINES_MAX:
            return False
        self._window_lines += 1
        self._logged_at[host] = now
        return True


def _listening_socket(host: str | None, port: int) -> socket.socket:
    """Return a socket that listens on `host`, or on all addresses (dual-stack if possible) if `host` is None."""
    if host is None:
        try:
            return _bind("::", port)
        except OSError as error:
            if error.errno not in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL):
                raise _listen_error(port, error) from error
            # Fall back to IPv4, because the kernel has no IPv6 support.
            host = "0.0.0.0"
    try:
        return _bind(host, port)
    except OSError as error:
        raise _listen_error(port, error, host=host) from error


def _bind(host: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listening = socket.socket(family, socket.SOCK_STREAM)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listening.bind((host, port))
        # Listen immediately, so that if two processes bind the same port, the second process fails at this point.
        listening.listen(BACKLOG)
        listening.setblocking(False)
    except OSError:
        listening.close()
        raise
    return listening


def _listen_error(port: int, error: OSError, *, host: str = "") -> UserError:
    match error.errno:
        case errno.EADDRINUSE:
            return UserError(
                f"TCP port {port} is taken by another process",
                remedy=f"stop that process (`ss -tlnp sport = :{port}` shows it) or choose another port with "
                "`weavemesh set --port PORT`; other hosts are then dialled at that port too, unless you write theirs, "
                f"as in HOST:{CONTROL_PORT}",
                code=TCP_PORT_TAKEN,
            )
        case errno.EACCES | errno.EPERM:
            return UserError(f"no permission to use TCP port {port}", remedy=permission_remedy())
        case errno.EADDRNOTAVAIL:
            return UserError(f"{host} is not an address of this host", remedy="choose one that `ip address` shows")
        case _:
            return UserError(
                f"cannot listen on TCP port {port}: {error.strerror or error}", remedy="choose another port"
            )
