"""The client of the local API."""

import asyncio
import os
import socket
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from tests.unit.weavemesh.sample import SampleAgent, sound_report
from weavemesh.api import client
from weavemesh.api.agent_process import AgentLock
from weavemesh.api.client import NOT_RUNNING_STATUS, AgentNotRunning, AgentStarting, ApiClient
from weavemesh.api.messages import (
    SOCKET_NAME,
    Changed,
    ClusterPoliciesRequest,
    ConnectRequest,
    ForgetRequest,
    Readiness,
    StopRequest,
)
from weavemesh.api.server import ApiServer
from weavemesh.base.errors import UserError
from weavemesh.policy.answers import RecentDenials


def asked(tmp_path: Path, question: Callable[[ApiClient], object]) -> object:
    """The answer that a client gets from a running server."""
    path = tmp_path / SOCKET_NAME

    async def run() -> object:
        listening = ApiServer.open(path)
        agent = SampleAgent()
        agent.readiness.finish("ready")
        try:
            async with asyncio.TaskGroup() as group:
                serving = group.create_task(listening.serve(agent))
                answer = await asyncio.to_thread(question, ApiClient(path))
                serving.cancel()
        finally:
            listening.close()
        return answer

    return asyncio.run(run())


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        (lambda agent: agent.status(), sound_report()),
        (lambda agent: agent.report()["status"]["ok"], True),
        (lambda agent: agent.ready(known=0, wait_s=1.0), Readiness(ready=True, steps=("ready",), known=1)),
        (lambda agent: agent.connect(ConnectRequest(targets=("a:1",))), Changed(sentences=("connecting to a:1",))),
        (lambda agent: agent.denials(known=0, wait_s=0), RecentDenials(denials=(), known=0)),
        (lambda agent: agent.forget(ForgetRequest(targets=("a:1",))), Changed()),
        (lambda agent: agent.stop(StopRequest()).sentences[0], "the agent stops; the tunnels stay"),
    ],
)
def test_every_question_is_answered(tmp_path: Path, question: Callable[[ApiClient], object], answer: object) -> None:
    assert asked(tmp_path, question) == answer


def test_all_policies_of_a_large_cluster_fit_into_a_request(tmp_path: Path) -> None:
    policies = tuple(msgspec.Raw(b'"%s"' % (b"x" * 8192)) for _ in range(1000))
    request = ClusterPoliciesRequest(objects=policies, namespaces={"shop": {"team": "a"}})
    assert asked(tmp_path, lambda agent: agent.set_cluster_policies(request)) == Changed(
        sentences=("1000 policies, 1 namespace",)
    )


def test_client_waits_for_a_starting_agent(tmp_path: Path) -> None:
    lock = AgentLock.take(tmp_path)
    try:
        with pytest.raises(AgentStarting, match="is starting"):
            ApiClient(tmp_path / SOCKET_NAME, timeout_s=0).status()
        with ThreadPoolExecutor() as pool:
            early = pool.submit(ApiClient(tmp_path / SOCKET_NAME, timeout_s=60).status)
            assert asked(tmp_path, lambda _: early.result()) == sound_report()
    finally:
        lock.release()


def test_client_raises_the_agents_error(tmp_path: Path) -> None:
    def question(agent: ApiClient) -> str:
        with pytest.raises(UserError) as caught:
            agent.connect(ConnectRequest(targets=("refused:6783",)))
        return str(caught.value)

    assert asked(tmp_path, question) == "refused:6783 is refused; name another"


def test_missing_agent_has_its_own_exit_status(tmp_path: Path) -> None:
    path = tmp_path / SOCKET_NAME
    for _ in range(2):
        with pytest.raises(AgentNotRunning) as caught:
            ApiClient(path).status()
        assert caught.value.exit_status == NOT_RUNNING_STATUS
        with socket.socket(socket.AF_UNIX) as dead:  # the second time, there is a socket without a listener
            dead.bind(os.fspath(path)) if not path.exists() else None


def answering(path: Path, answer: bytes | None) -> threading.Thread:
    """A server that sends these bytes to one client, or nothing if they are None."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(os.fspath(path))
    listener.listen()

    def serve() -> None:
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
def test_invalid_answer_is_reported(tmp_path: Path, answer: bytes, sentence: str) -> None:
    path = tmp_path / SOCKET_NAME
    thread = answering(path, answer)
    with pytest.raises(UserError, match=sentence):
        ApiClient(path).status()
    thread.join()


def test_hanging_agent_is_reported_with_a_remedy(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "TIMEOUT_S", 0.05)
    path = tmp_path / SOCKET_NAME
    thread = answering(path, None)
    with pytest.raises(UserError, match="does not answer") as caught:
        ApiClient(path).ready(known=0, wait_s=0.0)
    assert "weavemesh stop" in caught.value.remedy
    thread.join()


def test_a_path_that_the_agent_lacks_asks_for_a_restart(tmp_path: Path) -> None:
    def question(agent: ApiClient) -> None:
        with pytest.raises(UserError, match="agent is older than this command, and cannot do this; restart it"):
            agent._ask("GET", "/v1/of-a-newer-release", None, Changed)

    asked(tmp_path, question)


def test_only_an_agent_of_another_build_is_noted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    notes: list[str] = []
    monkeypatch.setattr(ApiClient, "on_other_build", notes.append)
    asked(tmp_path, ApiClient.status)
    assert not notes
    monkeypatch.setattr(client, "build", lambda: "other")
    assert asked(tmp_path, ApiClient.status) == sound_report()
    assert "another build than this command; restart it" in notes[0]
