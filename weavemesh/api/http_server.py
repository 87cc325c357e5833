"""A small HTTP server for the local API, the metrics and the probes. Each connection carries one request.

Clients may be hostile, so the server limits the size and duration of a request and the number of connections.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from enum import Enum, auto

import h11
import msgspec
from msgspec.structs import replace

from weavemesh.api.requests import FailureAnswer
from weavemesh.base import codes, supervision
from weavemesh.base.connection_limit import oldest_of_largest_user, remote_network
from weavemesh.base.problem import Problem
from weavemesh.base.request import WAIT_S_MAX
from weavemesh.base.types import Endpoint

HEAD_BYTES_MAX = 16 * 1024
"""Maximum size of the request line and headers. curl and Prometheus send about 300 bytes."""
RECEIVE_S = 5.0
"""Timeout for receiving a complete request."""
ANSWER_S = WAIT_S_MAX + 10.0
"""Timeout for the handler to produce a response. A long poll may use up to WAIT_S_MAX of it."""
SEND_S = 10.0
"""Timeout for sending a response. In a mesh of 1,000 peers, the metrics take about 0.5 MiB."""
CONNECTIONS_MAX = 64
"""Maximum number of concurrent connections.

It is far more than monitoring systems and long-polling commands need. The headroom gives a legitimate client time to
send its request before a flood of idle connections gets it evicted.
"""
SILENT_MIN = CONNECTIONS_MAX // 4
"""Threshold that determines which client a full server evicts. If at least SILENT_MIN clients are still sending their
requests, one of those clients is evicted. Below the threshold, clients that are slow to read their responses may be
evicted too.
"""

_RECEIVE_BYTES = 65536


class HttpRequest(msgspec.Struct, frozen=True):
    """An HTTP request."""

    method: str
    path: str
    query: str
    body: bytes
    host: str = ""
    """Value of the Host header: the name and port that the client requested."""


class Answer(msgspec.Struct, frozen=True):
    """An HTTP response."""

    body: bytes
    status: int = 200
    content_type: str = "application/json"
    afterwards: Callable[[], None] | None = None
    """Callback that runs after the response has been sent."""
    headers: tuple[tuple[str, str], ...] = ()
    """Headers to send in addition to the standard ones."""


class Refused(Exception):
    """Raised while handling a request to make the server send an error response."""

    def __init__(self, status: int, sentence: str, remedy: str) -> None:
        super().__init__(sentence)
        self.answer = failure(status, codes.REFUSED(sentence, remedy=remedy))


def failure(status: int, problem: Problem) -> Answer:
    """Return an error response that has the problem as its JSON body."""
    return Answer(msgspec.json.encode(FailureAnswer(error=problem)), status)


def listen_tcp(address: Endpoint) -> socket.socket:
    """Return a non-blocking listening socket. At `[::]`, it also accepts IPv4. Raises OSError."""
    listener = socket.socket(socket.AF_INET6 if address.address.version == 6 else socket.AF_INET)
    try:
        listener.setblocking(False)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if listener.family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.bind((str(address.address), address.port))
        listener.listen()
    except OSError:
        listener.close()
        raise
    return listener


class _Phase(Enum):
    RECEIVING = auto()
    ANSWERING = auto()
    SENDING = auto()


class HttpServer:
    """Serves HTTP requests on a listening socket."""

    def __init__(
        self,
        answer: Callable[[HttpRequest], Awaitable[Answer]],
        *,
        body_bytes_max: int,
        headers: tuple[tuple[str, str], ...] = (),
    ) -> None:
        """Create a server that passes each request to `answer`, which may raise Refused.

        Request bodies are not read if `body_bytes_max` is 0. `headers` are added to every response.
        """
        self._headers = headers
        self._answer = answer
        self._body_bytes_max = body_bytes_max
        self._clients: dict[socket.socket, _Phase] = {}
        """Maps each open connection, oldest first, to whether the server is reading its request, handling the request,
        or sending the response.
        """
        self._networks: dict[socket.socket, str] = {}
        """The source network of each open connection."""

    async def serve(self, accept: Callable[[], Awaitable[socket.socket]]) -> None:
        """Serve requests until cancelled. Cancellation also cancels the requests in progress."""
        async with asyncio.TaskGroup() as group:
            while True:
                connection = await accept()
                if len(self._clients) < CONNECTIONS_MAX or self._evict_idle_client():
                    self._clients[connection] = _Phase.RECEIVING
                    self._networks[connection] = remote_network(connection)
                group.create_task(self._handle(connection))
                # Yield to the event loop, or a backlog of pending connections would starve all other tasks.
                await asyncio.sleep(0)

    def _evict_idle_client(self) -> bool:
        """Evict the oldest idle client from the source network that has the most idle clients.

        Returns False if no client can be evicted because all requests are being handled.
        """
        silent = [client for client, phase in self._clients.items() if phase is _Phase.RECEIVING]
        if len(silent) < SILENT_MIN:
            silent = [client for client, phase in self._clients.items() if phase is not _Phase.ANSWERING]
        if not silent:
            return False
        oldest = oldest_of_largest_user({client: self._networks[client] for client in silent})
        del self._clients[oldest]
        # The client may have closed the connection already.
        with suppress(OSError):
            oldest.shutdown(socket.SHUT_RDWR)
        return True

    async def _handle(self, connection: socket.socket) -> None:
        try:
            with supervision.contained("an HTTP request"), connection, suppress(OSError, TimeoutError):
                if connection not in self._clients:
                    busy = Refused(503, "the agent has too many connections", "try again in a moment")
                    await _send(connection, busy.answer, self._headers)
                    return
                answer = await self._receive_and_answer(connection)
                self._enter(connection, _Phase.SENDING)
                await _send(connection, answer, self._headers)
                if answer.afterwards is not None:
                    answer.afterwards()
        finally:
            self._clients.pop(connection, None)
            self._networks.pop(connection, None)

    async def _receive_and_answer(self, connection: socket.socket) -> Answer:
        try:
            async with asyncio.timeout(RECEIVE_S):
                request = await self._receive(connection)
            self._enter(connection, _Phase.ANSWERING)
            async with asyncio.timeout(ANSWER_S):
                return await self._answer_safely(request)
        except Refused as refused:
            return refused.answer
        except TimeoutError:
            return Refused(504, "the request took too long", "try again, or look into the agent's log").answer

    async def _answer_safely(self, request: HttpRequest) -> Answer:
        try:
            return await self._answer(request)
        except Refused:
            raise
        # A bug in one handler must not crash the agent.
        except Exception as error:
            supervision.errors.add("an HTTP request", error)
            sentence = f"the agent failed to answer {request.path}"
            raise Refused(500, sentence, "check its log and report this") from error

    def _enter(self, connection: socket.socket, phase: _Phase) -> None:
        # The client may have been evicted in the meantime.
        if connection not in self._clients:
            raise ConnectionResetError
        self._clients[connection] = phase

    async def _receive(self, connection: socket.socket) -> HttpRequest:
        """Read one request.

        Raises Refused if it is not valid HTTP or is too large, and OSError if the client closes the connection.
        """
        loop = asyncio.get_running_loop()
        parser = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        head: HttpRequest | None = None
        body = bytearray()
        while True:
            try:
                event = parser.next_event()
            except h11.RemoteProtocolError as error:
                if error.error_status_hint == 431:
                    sentence = f"the request's URL and headers are larger than {HEAD_BYTES_MAX} bytes"
                    raise Refused(431, sentence, "give fewer or shorter names") from error
                raise Refused(
                    error.error_status_hint, f"this is not an HTTP request: {error}", "see the documentation"
                ) from error
            match event:
                case h11.NEED_DATA:
                    if parser.they_are_waiting_for_100_continue:
                        raise Refused(417, "the API does not support the Expect header", "send the body at once")
                    parser.receive_data(await loop.sock_recv(connection, _RECEIVE_BYTES))
                case h11.Request():
                    # urlsplit is avoided because it raises ValueError for some request targets.
                    path, _, query = event.target.decode().partition("?")
                    host = dict(event.headers).get(b"host", b"").decode("latin-1")
                    head = HttpRequest(event.method.decode(), path, query, b"", host)
                case h11.Data():
                    body += event.data
                    if len(body) > self._body_bytes_max:
                        raise Refused(
                            413, f"the request is larger than {self._body_bytes_max} bytes", "send a smaller request"
                        )
                case h11.EndOfMessage():
                    pass
                # The event is ConnectionClosed: the client disconnected without sending anything.
                case _:
                    raise ConnectionResetError
            if head is not None and (isinstance(event, h11.EndOfMessage) or self._body_bytes_max == 0):
                return replace(head, body=bytes(body))


async def _send(connection: socket.socket, answer: Answer, common_headers: tuple[tuple[str, str], ...]) -> None:
    headers = [
        ("Content-Type", answer.content_type),
        ("Content-Length", str(len(answer.body))),
        ("Connection", "close"),
        ("Cache-Control", "no-store"),
        *common_headers,
        *answer.headers,
    ]
    # A fresh h11 connection can send a response without having seen the request (RFC 9110, §15.5.9).
    head = h11.Connection(h11.SERVER).send(h11.Response(status_code=answer.status, headers=headers)) or b""
    async with asyncio.timeout(SEND_S):
        # A large body is sent separately from the headers to avoid copying it.
        for part in (head + answer.body,) if len(answer.body) < _RECEIVE_BYTES else (head, answer.body):
            await asyncio.get_running_loop().sock_sendall(connection, part)
