"""Tests for the client of the local API."""

import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.local_api import asked, while_serving
from tests.unit.weavemesh.sample import sound_report
from weavemesh.api import client
from weavemesh.api.agent_process import SOCKET_NAME, AgentLock
from weavemesh.api.client import NOT_RUNNING_STATUS, AgentNotRunning, AgentStarting, ApiClient
from weavemesh.api.requests import READY
from weavemesh.base import codes
from weavemesh.base.declarations import declared
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed, Nothing, Poll, Request
from weavemesh.config.agent_config import TARGETS_MAX
from weavemesh.mesh.control.requests import CONNECT, ConnectRequest
from weavemesh.mesh.directory.requests import NAMES, NamesQuery
from weavemesh.mesh.directory.sizes import UNPACKED_BYTES_MAX
from weavemesh.operations.status.requests import BRIEF, REPORT, STATUS
from weavemesh.policy.requests import APPLY, ApplyRequest


class TextQuery(msgspec.Struct, frozen=True):
    pod: str = ""


@pytest.mark.parametrize(
    ("request_", "content"),
    [
        (STATUS, BRIEF),
        (READY, Poll(known=3, wait_s=0.25)),
        (NAMES, NamesQuery(called=("shop/db", "a b&c"), added=True)),
        (CONNECT, ConnectRequest(targets=(f"{'.'.join(['x' * 62] * 4)}:65535",) * TARGETS_MAX)),
        (REPORT, Nothing()),
        (Request("GET", "/v1/text", TextQuery, Changed), TextQuery(pod="shop/db")),
    ],
)
def test_content_of_a_request_arrives(tmp_path, request_, content):
    async def refuse(received):
        raise UserError(repr(received), remedy="none", code=codes.INTERNAL_ERROR, subject="this")

    def ask():
        with pytest.raises(UserError) as caught:
            ApiClient(tmp_path / SOCKET_NAME).ask(request_, content)
        return caught.value.problem

    problem = while_serving(tmp_path, SimpleNamespace(answers=lambda: {request_: refuse}), ask)
    assert problem == codes.INTERNAL_ERROR(repr(content), remedy="none", subject="this")


def test_queries_have_only_fields_that_arrive_unchanged():
    for request in declared(Request, module="requests"):
        for field in msgspec.structs.fields(request.content) if request.method == "GET" else ():
            assert field.type in (bool, int, float, str, tuple[str, ...]), request.path
            assert field.required or not field.default, request.path


def test_all_policies_that_a_host_can_have_fit_into_a_request_and_far_more_get_a_clear_error(tmp_path):
    documents = ({"spec": "x" * (UNPACKED_BYTES_MAX // 1000)},) * 1000

    def ask(agent):
        with pytest.raises(UserError, match="the request is larger than"):
            agent.ask(APPLY, ApplyRequest(documents=documents * 30))
        return agent.ask(APPLY, ApplyRequest(documents=documents))

    assert len(asked(tmp_path, ask).policies) == 1000


def test_client_waits_for_a_starting_agent(tmp_path):
    lock = AgentLock.take(tmp_path)
    try:
        with pytest.raises(AgentStarting, match="is starting"):
            ApiClient(tmp_path / SOCKET_NAME, timeout_s=0).ask(STATUS)
        with ThreadPoolExecutor() as pool:
            early = pool.submit(ApiClient(tmp_path / SOCKET_NAME, timeout_s=60).ask, STATUS)
            assert asked(tmp_path, lambda _: early.result()) == sound_report()
    finally:
        lock.release()


def test_missing_agent_has_its_own_exit_status(tmp_path):
    path = tmp_path / SOCKET_NAME
    for _ in range(2):
        with pytest.raises(AgentNotRunning) as caught:
            ApiClient(path).ask(STATUS)
        assert caught.value.exit_status == NOT_RUNNING_STATUS
        # Leave a socket file without a listener for the second iteration.
        with socket.socket(socket.AF_UNIX) as dead:
            dead.bind(os.fspath(path)) if not path.exists() else None


def answering(path, answer):
    """Start a server that sends `answer` to one client, or sends nothing if `answer` is None."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(os.fspath(path))
    listener.listen()

    def serve():
        with listener, listener.accept()[0] as caller:
            caller.recv(65536)
            if answer is None:
                caller.recv(65536)
            else:
                caller.sendall(answer)

    thread = threading.Thread(target=serve)
    thread.start()
    return thread


@pytest.mark.parametrize(
    ("answer", "sentence"),
    [
        (b"", "closed the connection"),
        (b"\x00\xff garbage\r\n\r\n", "closed the connection"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}", "cannot be understood"),
        (b"HTTP/1.1 500 No\r\nContent-Length: 4\r\n\r\noops", "cannot be understood"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n{}", "closed the connection"),
    ],
)
def test_invalid_answer_is_reported(tmp_path, answer, sentence):
    path = tmp_path / SOCKET_NAME
    thread = answering(path, answer)
    with pytest.raises(UserError, match=sentence):
        ApiClient(path).ask(STATUS)
    thread.join()


def test_hanging_agent_is_reported_with_a_remedy(tmp_path):
    path = tmp_path / SOCKET_NAME
    thread = answering(path, None)
    with pytest.raises(UserError, match="does not answer") as caught:
        ApiClient(path).ask(replace(READY, timeout_s=0.05))
    assert "weavemesh stop" in caught.value.remedy
    thread.join()


def test_a_path_that_the_agent_lacks_asks_for_a_restart(tmp_path):
    def question(agent):
        with pytest.raises(UserError, match="agent is older than this command, and cannot do this; restart it"):
            agent.ask(Request("GET", "/v1/of-a-newer-release", Nothing, Changed))

    asked(tmp_path, question)


def test_only_an_agent_of_another_build_is_noted(tmp_path, monkeypatch):
    notes = []
    noting = ApiClient(tmp_path / SOCKET_NAME, on_other_build=notes.append)
    asked(tmp_path, lambda _: noting.ask(STATUS))
    assert not notes
    monkeypatch.setattr(client, "__version__", "other")
    assert asked(tmp_path, lambda _: noting.ask(STATUS)) == sound_report()
    assert "another build than this command; restart it" in notes[0]
