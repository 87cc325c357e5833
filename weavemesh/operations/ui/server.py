"""Serves the live map to browsers on this host.

Other local users, and other web pages in the same browser, can reach the port too. Every path therefore begins with a
random token. Requests for other host names are refused, because a web page can make its own name resolve to 127.0.0.1
(DNS rebinding).
"""

import asyncio
import socket
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from secrets import compare_digest, token_urlsafe
from typing import Final
from urllib.parse import parse_qsl

import msgspec

from weavemesh.api.client import ApiClient
from weavemesh.api.http_server import Answer, HttpRequest, HttpServer, Refused
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.unix_socket import accept_connection
from weavemesh.operations.status.explain import distinct_names, netcheck
from weavemesh.operations.status.requests import STATUS
from weavemesh.operations.status.why import explain
from weavemesh.operations.ui.search import search
from weavemesh.operations.ui.view import said_by, view
from weavemesh.operations.ui.watch import Watcher

PORT: Final = 6786
"""Default port. It is fixed so that `kubectl port-forward` is easy to type. If it is in use, a free port is chosen."""
HOST_NAMES: Final = ("localhost", "127.0.0.1")
FOLDER: Final = Path(__file__).parent / "page"
TYPES: Final = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
CONTENT_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'"
)
HEADERS: Final = (
    ("Content-Security-Policy", CONTENT_POLICY),
    ("X-Content-Type-Options", "nosniff"),
    ("Referrer-Policy", "no-referrer"),
    ("Cross-Origin-Resource-Policy", "same-origin"),
    ("Cross-Origin-Opener-Policy", "same-origin"),
)


class MapServer:
    """The HTTP server of `weavemesh ui`. It binds its port on creation, and handles requests while `serve` runs."""

    def __init__(self, watcher: Watcher, *, port: int = PORT) -> None:
        self._watcher = watcher
        self._files = {path.name: path for path in FOLDER.iterdir() if path.suffix in TYPES}
        self._token = token_urlsafe(16)
        self._listener = _listen(port)

    @property
    def address(self) -> str:
        """The URL to open in a browser. It contains a secret token, with which anyone can read all that `weavemesh ui`
        shows.
        """
        return f"http://127.0.0.1:{self._listener.getsockname()[1]}/{self._token}/"

    async def serve(self) -> None:
        """Handle HTTP requests until cancelled."""
        with self._listener:
            await HttpServer(self._answer, body_bytes_max=0).serve(partial(accept_connection, self._listener))

    async def _answer(self, request: HttpRequest) -> Answer:
        if request.host.rpartition(":")[0] not in HOST_NAMES and request.host not in HOST_NAMES:
            raise Refused(
                421, "this server does not answer to that host name", "use the address that `weavemesh ui` has printed"
            )
        token, _, path = request.path[1:].partition("/")
        if not compare_digest(token.encode(), self._token.encode()):
            raise Refused(403, "the token is missing or wrong", "use the address that `weavemesh ui` has printed")
        if request.method != "GET":
            raise Refused(405, f"this page does not support {request.method}", "use GET")
        if file := self._files.get(path or "index.html"):
            return Answer(file.read_bytes(), content_type=f"{TYPES[file.suffix]}; charset=utf-8", headers=HEADERS)
        try:
            content = await asyncio.to_thread(self._ask, path, dict(parse_qsl(request.query)))
        except UserError as error:
            raise Refused(409, printable(error.sentence), printable(error.remedy)) from error
        return Answer(msgspec.json.encode(content), headers=HEADERS)

    def _ask(self, path: str, query: Mapping[str, str]) -> object:
        """Return the JSON content for an API path.

        Raises UserError if the agents cannot be queried, and Refused if the path is unknown.
        """
        if path == "view":
            return view(self._watcher.look())
        if path == "why":
            return self._why(query)
        if path == "host":
            return self._host(query.get("id", ""))
        if path == "pod":
            return self._pod(query.get("address", ""), query.get("name", ""))
        if path == "search":
            return search(self._watcher.look(), self._watcher.lead(), query.get("text", ""))
        raise Refused(404, f"there is no {path} here", "open the main page")

    def _why(self, query: Mapping[str, str]) -> list[str]:
        """Explain the connection given by `?one=ADDRESS&other=ADDRESS&port=tcp/80`.

        The hosts of both endpoints are queried where possible, because each knows its own policies.
        """
        ends = query.get("one", ""), query.get("other", "")
        hosts = {name.addresses[0]: name.peer for name in self._watcher.look().mesh.names if name.kind != "custom"}
        client, server = (self._watcher.agent_of(hosts.get(end)) for end in ends)
        protocol, _, number = query.get("port", "").partition("/")
        port = int(number) if number.isascii() and number.isdigit() and len(number) <= 5 else None
        asked = client or server or self._watcher.lead()
        sentences = explain(asked, ends[0], ends[1] or None, (protocol, port) if protocol else None, other=server)
        return self._said_by(asked, sentences)

    def _host(self, peer: str) -> list[str]:
        """Return the sentences that `weavemesh ui` shows about a peer's connectivity.

        If the peer's agent can be queried, they are the output of `weavemesh netcheck` there. Otherwise, they explain
        the path between the peer and another host.
        """
        if agent := self._watcher.agent_of(peer):
            return self._said_by(agent, netcheck(agent.ask(STATUS)))
        lead = self._watcher.lead()
        return self._said_by(lead, explain(lead, peer))

    def _said_by(self, agent: ApiClient, sentences: list[str]) -> list[str]:
        names = distinct_names(self._watcher.look().mesh.report)
        host = names.get(self._watcher.peer_of(agent) or "", "this host")
        return [said_by(host, sentence) for sentence in sentences]

    def _pod(self, address: str, name: str) -> dict[str, list[str]]:
        """Return a pod's addresses and labels. They would multiply the size of the view, so it lacks them."""
        names = self._watcher.look().mesh.names
        pods = [pod for pod in names if pod.addresses[0] == address and printable(pod.name) == name][:1]
        return {
            "addresses": [printable(address) for pod in pods for address in pod.addresses],
            "labels": [printable(f"{key}={value}") for pod in pods for key, value in pod.labels.items()],
        }


def _listen(port: int) -> socket.socket:
    """Listen on the given loopback port, or on any free port if that one is in use."""
    try:
        listener = socket.create_server(("127.0.0.1", port))
    except OSError:
        listener = socket.create_server(("127.0.0.1", 0))
    listener.setblocking(False)
    return listener
