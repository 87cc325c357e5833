"""Blocking client for the local API, used by the command line. It opens a new connection for each request.

The server is in `weavemesh.api.server`.
"""

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, cast
from urllib.parse import urlencode

import msgspec
from msgspec.structs import asdict, replace

from weavemesh import __version__
from weavemesh.api.agent_process import is_alive
from weavemesh.api.http_client import RECEIVE_BYTES, Exchange
from weavemesh.api.requests import BUILD_HEADER, WORK_HEADER, FailureAnswer
from weavemesh.base import node_remedies
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.own_pod import is_in_pod, remedy_here
from weavemesh.base.request import AnswerT, ContentT, Poll, Request

ANSWER_BYTES_MAX = 128 * 1024 * 1024
"""Maximum size of a response body. With 1,000 peers, the status is about 2 MiB and the list of names up to 96 MiB."""

STARTING_S = 10.0
"""How long to wait for a starting agent to listen. It needs under a second unless it must resolve host names first."""
STARTING_INTERVAL_S = 0.05

NOT_RUNNING_STATUS = 3
"""Exit status of a command that needs an agent when none is running. LSB init scripts use 3 for "not running"."""


def _remedy(*, on_a_host: str) -> str:
    """Return the advice to show when the agent does not respond.

    In a Kubernetes pod, the advice points to the agent's log. Elsewhere, it is the text passed as `on_a_host`.
    """
    return "the log of its pod says why (`kubectl logs`)" if is_in_pod() else on_a_host


class AgentNotRunning(UserError):
    """Raised when no process listens on the API socket."""

    def __init__(self, path: Path) -> None:
        super().__init__(
            f"no weavemesh agent runs here (nothing listens on {path})",
            remedy=_remedy(
                on_a_host="start one with `weavemesh up`; to join a mesh, add an invitation or one of its hosts"
            ),
            exit_status=NOT_RUNNING_STATUS,
        )


class AgentStarting(AgentNotRunning):
    """Raised when the agent's process is running but does not listen on the API socket yet."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        sentence = "the weavemesh agent is starting and does not answer yet"
        remedy = _remedy(on_a_host="`weavemesh up` waits until it is ready")
        self.problem = replace(self.problem, sentence=sentence, remedy=remedy)


class Response(NamedTuple):
    """An HTTP response from the agent, with its body not yet decoded."""

    status: int
    content: bytes
    build: str | None
    took_s: float
    """CPU time that the agent spent on the request, or the response time if the agent does not report CPU time."""


class ApiClient:
    """Sends requests to the local agent. `weavemesh.operations.remote.client` has the equivalent for remote hosts."""

    upgrade_remedy = remedy_here(
        on_a_host="restart it with `weavemesh stop` and `weavemesh up`, which keeps the tunnels",
        on_a_node=node_remedies.RESTART,
    )

    def __init__(
        self, path: Path, *, timeout_s: float = STARTING_S, on_other_build: Callable[[str], None] = lambda _: None
    ) -> None:
        """Create a client that waits up to `timeout_s` for a starting agent to listen on `path`.

        `on_other_build` is called with a warning if the agent runs a different version, and so may ignore some fields.
        """
        self._path, self._timeout_s, self._on_other_build = path, timeout_s, on_other_build
        self.busy_s = 0.0
        """Total time that the agent has spent on this client's requests."""

    def ask(self, request: Request[ContentT, AnswerT], content: ContentT | None = None) -> AnswerT:
        """Send a request and return the decoded response.

        Raises AgentNotRunning if no agent is listening, and UserError if the request fails or the agent rejects it.
        """
        content = request.content() if content is None else content
        target, body = request.path, msgspec.json.encode(content)
        if request.method == "GET":
            target, body = target + _query(content), b""
        timeout_s = request.timeout_s + (content.wait_s if isinstance(content, Poll) else 0.0)
        response = self.exchange(request.method, target, body, timeout_s)
        self.busy_s += response.took_s
        status, other, remedy = response.status, self.difference(response), self.upgrade_remedy
        # An agent keeps the endpoints that the previous release's command uses, so it must be the older one.
        if status in (404, 405):
            raise UserError("the running agent is older than this command, and cannot do this", remedy=remedy)
        try:
            decoded: Any = msgspec.json.decode(
                response.content, type=request.answer if status == 200 else FailureAnswer
            )
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            sentence = f"the agent's answer cannot be understood: {error}"
            raise UserError(f"{other}, and {sentence}" if other else sentence, remedy=remedy) from error
        # Suggest a restart for a 500 too: an older agent can fail when it imports a module that an upgrade has
        # replaced.
        if other and status in (400, 500):
            raise UserError(f"{other}, and says: {decoded.error.sentence}", remedy=remedy)
        if other and (status != 200 or not request.ends_agent):
            self._on_other_build(f"{other}; {remedy}")
        if status != 200:
            raise UserError.of(decoded.error)
        return cast("AnswerT", decoded)

    def difference(self, response: Response) -> str | None:
        """Return a message that describes the version mismatch with the agent, or None if the versions are equal."""
        if response.build == __version__:
            return None
        return "the running agent is another build than this command"

    def exchange(self, method: str, target: str, body: bytes, timeout_s: float) -> Response:
        """Send one HTTP request, retrying while the agent is starting. Raises UserError if no response arrives."""
        until = time.monotonic() + self._timeout_s
        while True:
            try:
                return self._try(method, target, body, timeout_s)
            except AgentNotRunning as error:
                if not is_alive(self._path.parent):
                    raise
                if time.monotonic() >= until:
                    raise AgentStarting(self._path) from error
                time.sleep(STARTING_INTERVAL_S)

    def _try(self, method: str, target: str, body: bytes, timeout_s: float) -> Response:
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(timeout_s)
                connection.connect(os.fspath(self._path))
                return _request(connection, method, target, body)
        except (FileNotFoundError, NotADirectoryError, ConnectionRefusedError) as error:
            raise AgentNotRunning(self._path) from error
        except PermissionError as error:
            raise UserError(
                f"no permission to talk to the agent on {self._path}", remedy=permission_remedy()
            ) from error
        except TimeoutError as error:
            raise UserError(
                f"the agent does not answer within {timeout_s:.0f} s",
                remedy=_remedy(on_a_host="see its log; `weavemesh stop` ends it and leaves the tunnels running"),
            ) from error
        except OSError as error:
            raise UserError(
                f"the agent closed the connection ({error})", remedy="check with `weavemesh status` if it still runs"
            ) from error


def _query(content: msgspec.Struct) -> str:
    """Encode the non-empty fields of `content` as a query string with a leading "?". Return "" if there are none."""
    values = {
        name: 1 if value is True else f"{value:.3f}" if isinstance(value, float) else value
        for name, value in asdict(content).items()
        if value
    }
    return f"?{urlencode(values, doseq=True, errors='replace')}" if values else ""


def _request(connection: socket.socket, method: str, target: str, body: bytes) -> Response:
    """Send a request and return the response. Raises OSError if the response is incomplete, invalid or too large."""
    exchange, began = Exchange(method, target, body, host="weavemesh"), time.monotonic()
    # The agent may reject an oversized request before it is fully sent. Its response can still be read.
    with suppress(BrokenPipeError):
        connection.sendall(exchange.request)
    while not exchange.is_complete:
        exchange.receive(connection.recv(RECEIVE_BYTES))
        if len(exchange.body) > ANSWER_BYTES_MAX:
            raise ConnectionError(f"its answer is larger than {ANSWER_BYTES_MAX} bytes")
    work_us = exchange.headers.get(WORK_HEADER.lower(), "")
    took_s = int(work_us) / 1e6 if work_us.isdecimal() else time.monotonic() - began
    return Response(exchange.status, bytes(exchange.body), exchange.headers.get(BUILD_HEADER.lower()) or None, took_s)
