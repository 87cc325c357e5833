"""Serves the metrics for Prometheus at `GET /metrics`.

Anyone who reaches the address may ask. All requests within a second get the same text, so that a flood costs little.
"""

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Self

from weavemesh.api.http_server import Answer, HttpRequest, HttpServer, Refused
from weavemesh.base.errors import UserError, missing_package
from weavemesh.base.types import Endpoint
from weavemesh.base.unix_socket import accept_connection
from weavemesh.status.report import StatusReport

PATH: Final = "/metrics"
FRESH_S: Final = 1.0
"""How long a text is used for all requests. Prometheus asks every 15 to 60 s."""

_BACKLOG: Final = 128

Write = Callable[[StatusReport], bytes]


class MetricsServer:
    """Listens from `open` to the end of the `with` block, and answers while `serve` runs."""

    def __init__(self, listener: socket.socket | None, write: Write | None, content_type: str) -> None:
        self._listener = listener
        self._write = write
        self._content_type = content_type
        self._making = asyncio.Lock()
        self._made: tuple[float, bytes] = (float("-inf"), b"")

    @classmethod
    def open(cls, address: Endpoint | None) -> Self:
        """Listen at the address, or do nothing if it is None. UserError if the address cannot be used."""
        if address is None:
            return cls(None, None, "")
        try:
            from weavemesh.metrics import prometheus
        except ImportError as error:
            raise missing_package("prometheus-client", needed_by="--metrics-addr") from error
        return cls(_listen(address), prometheus.exposition, prometheus.CONTENT_TYPE)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Stop listening. Calling it again does nothing."""
        if self._listener is not None:
            self._listener.close()

    @property
    def port(self) -> int | None:
        """The port on which it listens."""
        return None if self._listener is None else int(self._listener.getsockname()[1])

    async def serve(self, status: Callable[[], Awaitable[StatusReport]]) -> None:
        """Answer until cancelled."""
        if self._listener is None:
            await asyncio.Event().wait()
            return
        server = HttpServer(partial(self._answer, status), body_bytes_max=0)
        await server.serve(partial(accept_connection, self._listener))

    async def _answer(self, status: Callable[[], Awaitable[StatusReport]], request: HttpRequest) -> Answer:
        if request.path != PATH:
            raise Refused(404, f"there is no {request.path} here", f"ask for {PATH}")
        if request.method != "GET":
            raise Refused(405, f"{PATH} is not for {request.method}", "use GET")
        return Answer(await self._text(status), content_type=self._content_type)

    async def _text(self, status: Callable[[], Awaitable[StatusReport]]) -> bytes:
        """The metrics as text. Only one request at a time creates it, in a thread, so that the agent is not blocked."""
        assert self._write is not None
        async with self._making:
            made_at, text = self._made
            if time.monotonic() - made_at < FRESH_S:
                return text
            text = await asyncio.to_thread(self._write, await status())
            self._made = (time.monotonic(), text)
            return text


def _listen(address: Endpoint) -> socket.socket:
    family = socket.AF_INET6 if address.address.version == 6 else socket.AF_INET
    listener: socket.socket | None = None
    try:
        listener = socket.socket(family, socket.SOCK_STREAM)
        listener.setblocking(False)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        listener.bind((str(address.address), address.port))
        listener.listen(_BACKLOG)
    except OSError as error:
        if listener is not None:
            listener.close()
        raise UserError(
            f"metrics cannot be served at {address.text()}: {error.strerror or error}",
            remedy="choose another address or port with --metrics-addr (WEAVEMESH_METRICS_ADDR), or none",
        ) from error
    return listener
