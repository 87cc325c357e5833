"""The server of the local API: HTTP and JSON over a unix socket. It routes each request to the service that handles it.

Clients use `weavemesh.api.client` or a generic tool such as `curl --unix-socket`.
"""

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import msgspec
from msgspec.structs import replace

from weavemesh import __version__
from weavemesh.api.http_server import Answer, HttpRequest, HttpServer, Refused, failure
from weavemesh.api.requests import BUILD_HEADER, WORK_HEADER
from weavemesh.base.errors import UserError
from weavemesh.base.request import Nothing, Request
from weavemesh.base.service import Service
from weavemesh.base.unix_socket import LocalSocket

BODY_BYTES_MAX = 1024 * 1024
"""Maximum size of a request body. Most requests are about 1 KiB, and the largest carries 256 KiB of policies."""
_SWITCHES = dict.fromkeys(("1", "true", "yes", "on"), True) | dict.fromkeys(("0", "false", "no", "off"), False)


class ApiServer(Service):
    """The service that serves the local API. It listens from `open` to `close`, and handles requests while it runs."""

    def __init__(self, path: Path, services: Sequence[Service]) -> None:
        self._path, self._services = path, services
        self._headers = ((BUILD_HEADER, __version__),)

    async def open(self) -> None:
        self._answers = {
            request.path: (request, answer)
            for service in self._services
            for request, answer in service.answers().items()
        }
        self._listener = LocalSocket.open(self._path)

    async def run(self) -> None:
        """Serve requests until cancelled. Cancellation also cancels the requests in progress."""
        server = HttpServer(self._answer, body_bytes_max=BODY_BYTES_MAX, headers=self._headers)
        await server.serve(self._listener.accept)

    async def close(self) -> None:
        self._listener.close()

    async def _answer(self, received: HttpRequest) -> Answer:
        path = received.path
        if path not in self._answers:
            raise Refused(404, f"there is no {path} in this agent's API", f"it has {', '.join(sorted(self._answers))}")
        request, answer_to = self._answers[path]
        if received.method != request.method:
            raise Refused(405, f"{path} is for {request.method}, not {received.method}", f"use {request.method}")
        began = time.process_time()
        try:
            answer = await answer_to(_content(request, received))
        except UserError as error:
            return failure(409, error.problem)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise Refused(400, f"the body of the request to {path} is invalid: {error}", "correct it") from error
        encoded = answer if isinstance(answer, Answer) else Answer(msgspec.json.encode(answer))
        work_us = round((time.process_time() - began) * 1e6)
        return replace(encoded, headers=(*encoded.headers, (WORK_HEADER, str(work_us))))


def _content(request: Request[Any, Any], received: HttpRequest) -> object:
    if request.method == "POST" and request.content is not Nothing:
        try:
            return msgspec.json.decode(received.body or b"{}", type=request.content)
        except RecursionError as error:
            raise msgspec.DecodeError("it is nested too deeply") from error
    query = parse_qs(received.query)
    given = (field for field in msgspec.structs.fields(request.content) if field.name in query)
    return request.content(**{field.name: _value(field.name, field.type, query[field.name]) for field in given})


def _value(name: str, kind: type, texts: list[str]) -> object:
    """Convert a query parameter to `kind`: a bool, a number, a string, or a tuple of strings.

    Raises Refused if the value is not a valid bool or number.
    """
    if kind is bool:
        if (switch := _SWITCHES.get(texts[-1].lower())) is None:
            raise Refused(400, f"{name}={texts[-1]!r} is neither true nor false", "use 1 or 0")
        return switch
    if kind is str:
        return texts[-1]
    if kind not in (int, float):
        return tuple(texts)
    text = texts[-1]
    if not (text.isascii() and text.replace(".", "", 1).isdigit() and len(text) <= 12):
        raise Refused(400, f"{name}={text!r} is not a number", "use a decimal number")
    return kind(float(text))
