"""A small HTTP server for the local API and the metrics, with one request for each connection.

Its clients may be hostile. So there are limits for the size of a request, for the time that it takes, and for the
number of connections.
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

HEAD_BYTES_MAX = 16 * 1024
"""For the request line and the headers. curl and Prometheus send about 300 bytes."""
RECEIVE_S = 5.0
"""To receive the whole request."""
ANSWER_S = WAIT_S_MAX + 10.0
"""For the agent to answer. A long poll may take WAIT_S_MAX of this time."""
SEND_S = 10.0
"""To send the answer. In a mesh of a thousand peers, the metrics have half a MiB."""
CONNECTIONS_MAX = 64
"""Connections at the same time. This is more than some monitoring systems and waiting commands need. So a request can
arrive before a flood of silent clients has used up all connections."""
SILENT_MIN = CONNECTIONS_MAX // 4
"""If fewer clients are silent, the oldest client that does not read its answer may be disconnected instead."""

_RECEIVE_BYTES = 65536


class HttpRequest(msgspec.Struct, frozen=True):
    """An HTTP request."""

    method: str
    path: str
    query: str
    body: bytes
    host: str = ""
    """The Host header: the name and port that the client has asked for."""


class Answer(msgspec.Struct, frozen=True):
    """An HTTP response."""

    body: bytes
    status: int = 200
    content_type: str = "application/json"
    afterwards: Callable[[], None] | None = None
    """Called after the response was sent."""
    headers: tuple[tuple[str, str], ...] = ()
    """In addition to the usual ones."""


class Refused(Exception):
    """The request gets an error response."""

    def __init__(self, status: int, sentence: str, remedy: str) -> None:
        super().__init__(sentence)
        self.answer = failure(status, codes.REFUSED(sentence, remedy=remedy))


def failure(status: int, problem: Problem) -> Answer:
    """An error response."""
    return Answer(msgspec.json.encode(FailureAnswer(error=problem)), status)


class _Phase(Enum):
    RECEIVING = auto()
    ANSWERING = auto()
    SENDING = auto()


class HttpServer:
    """Answers requests on a listening socket."""

    def __init__(
        self,
        answer: Callable[[HttpRequest], Awaitable[Answer]],
        *,
        body_bytes_max: int,
        headers: tuple[tuple[str, str], ...] = (),
    ) -> None:
        """`answer` may raise Refused. If `body_bytes_max` is 0, bodies are not read. All answers get the `headers`."""
        self._headers = headers
        self._answer = answer
        self._body_bytes_max = body_bytes_max
        self._clients: dict[socket.socket, _Phase] = {}
        """In order of arrival."""
        self._networks: dict[socket.socket, str] = {}
        """From which each client comes."""

    async def serve(self, accept: Callable[[], Awaitable[socket.socket]]) -> None:
        """Answer until cancelled. Current requests are then cancelled, too."""
        async with asyncio.TaskGroup() as group:
            while True:
                connection = await accept()
                if len(self._clients) < CONNECTIONS_MAX or self._disconnect_one():
                    self._clients[connection] = _Phase.RECEIVING
                    self._networks[connection] = remote_network(connection)
                group.create_task(self._handle(connection))
                await asyncio.sleep(0)  # otherwise nothing else runs while connections wait in the kernel

    def _disconnect_one(self) -> bool:
        """Disconnect the oldest silent client of the largest user. False if all clients wait for the agent."""
        silent = [client for client, phase in self._clients.items() if phase is _Phase.RECEIVING]
        if len(silent) < SILENT_MIN:
            silent = [client for client, phase in self._clients.items() if phase is not _Phase.ANSWERING]
        if not silent:
            return False
        oldest = oldest_of_largest_user({client: self._networks[client] for client in silent})
        del self._clients[oldest]
        with suppress(OSError):  # it may have closed the connection itself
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
        except Exception as error:  # a bug in one answer must not end the agent
            supervision.errors.add("an HTTP request", error)
            sentence = f"the agent failed to answer {request.path}"
            raise Refused(500, sentence, "look into its log and report this") from error

    def _enter(self, connection: socket.socket, phase: _Phase) -> None:
        if connection not in self._clients:  # it was disconnected
            raise ConnectionResetError
        self._clients[connection] = phase

    async def _receive(self, connection: socket.socket) -> HttpRequest:
        """Read one request. Refused if it is not HTTP or too large; OSError if the client closes the connection."""
        loop = asyncio.get_running_loop()
        parser = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        head: HttpRequest | None = None
        body = bytearray()
        while True:
            try:
                event = parser.next_event()
            except h11.RemoteProtocolError as error:
                raise Refused(
                    error.error_status_hint, f"this is not an HTTP request: {error}", "see the documentation"
                ) from error
            match event:
                case h11.NEED_DATA:
                    if parser.they_are_waiting_for_100_continue:
                        raise Refused(417, "the API does not support the Expect header", "send the body at once")
                    parser.receive_data(await loop.sock_recv(connection, _RECEIVE_BYTES))
                case h11.Request():
                    # Not urlsplit, which raises ValueError for some targets.
                    path, _, query = event.target.decode().partition("?")
                    host = dict(event.headers).get(b"host", b"").decode("latin-1")
                    head = HttpRequest(event.method.decode(), path, query, b"", host)
                case h11.Data():
                    body += event.data
                    if len(body) > self._body_bytes_max:
                        raise Refused(
                            413, f"the request is larger than {self._body_bytes_max} bytes", "ask for less at once"
                        )
                case h11.EndOfMessage():
                    pass
                case _:  # ConnectionClosed: the client has sent nothing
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
    # A new h11 connection can respond without having seen the request (RFC 9110, §15.5.9).
    head = h11.Connection(h11.SERVER).send(h11.Response(status_code=answer.status, headers=headers)) or b""
    async with asyncio.timeout(SEND_S):
        # A large body is not copied.
        for part in (head + answer.body,) if len(answer.body) < _RECEIVE_BYTES else (head, answer.body):
            await asyncio.get_running_loop().sock_sendall(connection, part)
