"""Serves the live map to browsers on this host.

Other users of the host and web pages in the same browser can reach the port, too. So all paths begin with a random
token, and requests for other host names are refused: a web page can make its own name lead to 127.0.0.1 (DNS
rebinding).
"""

import asyncio
import socket
from functools import partial
from pathlib import Path
from secrets import compare_digest, token_urlsafe
from typing import Final
from urllib.parse import parse_qs

import msgspec

from weavemesh.api.client import ApiClient
from weavemesh.api.http_server import Answer, HttpRequest, HttpServer, Refused
from weavemesh.base.errors import UserError
from weavemesh.base.unix_socket import accept_connection
from weavemesh.connectivity.requests import WATCH_TUNNELS
from weavemesh.directory.requests import ask_names
from weavemesh.flows.requests import FLOWS, Flows
from weavemesh.status.explain import netcheck
from weavemesh.status.requests import STATUS
from weavemesh.status.why import explain
from weavemesh.ui.view import view

PORT: Final = 6786
"""Always the same, so that `kubectl port-forward` is easy to type. If it is taken, the kernel chooses another one."""
HOST_NAMES: Final = ("localhost", "127.0.0.1")
FOLDER: Final = Path(__file__).parent / "page"
PAGE: Final = {
    "": ("index.html", "text/html; charset=utf-8"),
    "map.css": ("map.css", "text/css; charset=utf-8"),
    "map.js": ("map.js", "text/javascript; charset=utf-8"),
    "drawings.js": ("drawings.js", "text/javascript; charset=utf-8"),
}
"""For each path, the file and its type."""
CONTENT_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; "
    "frame-ancestors 'none'"
)
HEADERS: Final = (
    ("Content-Security-Policy", CONTENT_POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
)


class MapServer:
    """Listens from its creation, and answers while `serve` runs."""

    def __init__(self, agent: ApiClient) -> None:
        self._agent = agent
        self._token = token_urlsafe(16)
        self._listener = _listen()

    @property
    def address(self) -> str:
        """The address of the page. Who knows it can read what the page shows."""
        return f"http://127.0.0.1:{self._listener.getsockname()[1]}/{self._token}/"

    async def serve(self) -> None:
        """Answer until cancelled."""
        with self._listener:
            await HttpServer(self._answer, body_bytes_max=0).serve(partial(accept_connection, self._listener))

    async def _answer(self, request: HttpRequest) -> Answer:
        if request.host.rpartition(":")[0] not in HOST_NAMES and request.host not in HOST_NAMES:
            raise Refused(421, "this server has another name", "use the address that `weavemesh ui` has printed")
        token, _, path = request.path[1:].partition("/")
        if not compare_digest(token.encode(), self._token.encode()):
            raise Refused(403, "the token is missing or wrong", "use the address that `weavemesh ui` has printed")
        if request.method != "GET":
            raise Refused(405, f"this page is not for {request.method}", "use GET")
        if path in PAGE:
            name, content_type = PAGE[path]
            return Answer((FOLDER / name).read_bytes(), content_type=content_type, headers=HEADERS)
        try:
            content = await asyncio.to_thread(self._ask, path, request.query)
        except UserError as error:
            raise Refused(409, error.sentence, error.remedy) from error
        return Answer(msgspec.json.encode(content), headers=HEADERS)

    def _ask(self, path: str, query: str) -> object:
        """Ask the agent. UserError."""
        if path == "view":
            self._agent.ask(WATCH_TUNNELS)
            return view(self._agent.ask(STATUS), ask_names(self._agent), self._flows())
        if path == "why":
            return explain(self._agent, *_ends(query))
        if path == "netcheck":
            return netcheck(self._agent.ask(STATUS))
        raise Refused(404, f"there is no {path} here", "open the page itself")

    def _flows(self) -> Flows:
        """If the kernel does not tell them, everything else is shown."""
        try:
            return self._agent.ask(FLOWS)
        except UserError as error:
            return Flows(flows=(), notes=(str(error),))


def _ends(query: str) -> tuple[str, str | None, tuple[str, int | None] | None]:
    """The arguments of `explain`, from ?one=…&other=…&port=tcp/80."""
    values = {name: texts[-1] for name, texts in parse_qs(query).items()}
    protocol, _, number = values.get("port", "").partition("/")
    port = int(number) if number.isascii() and number.isdigit() and len(number) <= 5 else None
    return values.get("one", ""), values.get("other"), (protocol, port) if protocol else None


def _listen() -> socket.socket:
    """A listening socket at PORT, or at any port if that is taken."""
    try:
        listener = socket.create_server(("127.0.0.1", PORT))
    except OSError:
        listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    return listener
