"""Serves the metrics for Prometheus at `GET /metrics`.

The endpoint is unauthenticated. The response is cached for one second, so that a flood of requests costs little.
"""

import asyncio
import socket
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from weavemesh.api.http_server import Answer, HttpRequest, HttpServer, Refused, listen_tcp
from weavemesh.base.errors import UserError
from weavemesh.base.service import Service
from weavemesh.base.types import Endpoint
from weavemesh.base.unix_socket import accept_connection
from weavemesh.operations.metrics import codes
from weavemesh.operations.metrics.counts import Counts
from weavemesh.operations.status.service import Reporter

PATH: Final = "/metrics"
CACHE_TTL_S: Final = 1.0
"""Time for which a rendered response is cached. Prometheus typically scrapes every 15 to 60 s."""


class MetricsService(Service):
    """Runs the HTTP server for metrics. It does nothing unless `--metrics-addr` is set."""

    def __init__(
        self, address: Endpoint | None, *, report: Reporter, counts: Callable[[], Awaitable[Counts]] | None = None
    ) -> None:
        self._address, self._report, self._counts = address, report, counts
        self._render_lock = asyncio.Lock()
        self._rendered_at, self._text = float("-inf"), b""
        # Only an agent that serves metrics needs the library. It is imported now, as an upgrade may replace its files.
        if address is not None:
            from weavemesh.operations.metrics.exposition import CONTENT_TYPE, exposition  # noqa: PLC0415

            self._exposition, self._content_type = exposition, CONTENT_TYPE

    async def check_new_host(self) -> None:
        if self._address is not None:
            _listen(self._address).close()

    async def run(self) -> None:
        """Serve until cancelled. Raises UserError if the port is taken, or if the host lacks the address."""
        if self._address is not None:
            with _listen(self._address) as listener:
                await HttpServer(self._answer, body_bytes_max=0).serve(partial(accept_connection, listener))

    async def _answer(self, request: HttpRequest) -> Answer:
        if request.path != PATH:
            raise Refused(404, f"there is no {request.path} here", f"ask for {PATH}")
        if request.method != "GET":
            raise Refused(405, f"{PATH} does not support {request.method}", "use GET")
        # Only one request at a time renders the response, and it does so in a thread to avoid blocking the event loop.
        async with self._render_lock:
            if time.monotonic() - self._rendered_at >= CACHE_TTL_S:
                counts = await self._counts() if self._counts else None
                self._text = await asyncio.to_thread(self._exposition, await self._report(brief=True), counts)
                self._rendered_at = time.monotonic()
        return Answer(self._text, content_type=self._content_type)


def _listen(address: Endpoint) -> socket.socket:
    try:
        return listen_tcp(address)
    except OSError as error:
        raise UserError(
            f"metrics cannot be served at {address.text()}: {error.strerror or error}",
            remedy="choose another address or port with `weavemesh set --metrics-addr ADDRESS`",
            code=codes.METRICS_PORT_TAKEN,
        ) from error
