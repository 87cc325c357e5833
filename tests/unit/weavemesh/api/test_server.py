"""Tests for the server of the local API, with well-behaved and misbehaving clients."""

import asyncio
import json

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh.local_api import serving
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.api import http_server, server
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.operations.status.requests import STATUS


async def ask(path, raw):
    """Send raw bytes, and return the response's status and JSON body, or (0, None) if there is no response."""
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        writer.write(raw)
        writer.write_eof()
        answer = await reader.read()
    finally:
        writer.close()
    head, _, body = answer.partition(b"\r\n\r\n")
    return (int(head.split()[1]), json.loads(body)) if head else (0, None)


def request(method, target, body=b""):
    head = f"{method} {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def error_of(answer):
    assert isinstance(answer, dict)
    error = answer["error"]
    assert isinstance(error, dict)
    assert error["sentence"]
    assert error["remedy"]
    return error


@pytest.mark.parametrize(
    ("raw", "status"),
    [
        (request("GET", "/v1/status"), 200),
        (request("GET", "/v1/report"), 200),
        (request("GET", "/v1/ready"), 200),
        (request("POST", "/v1/connect", b'{"targets": ["a:1"]}'), 200),
        (request("POST", "/v1/stop"), 200),
        (request("GET", "/v1/nothing"), 404),
        (request("POST", "/v1/status"), 405),
        (request("GET", "/v1/stop"), 405),
        (request("GET", "/v1/ready?wait_s=long"), 400),
        (request("GET", "/v1/ready?known=1e9"), 400),
        (request("GET", "/v1/status?brief=maybe"), 400),
        (request("POST", "/v1/forget"), 400),
        (request("POST", "/v1/connect", b"\xff"), 400),
        (request("POST", "/v1/connect", b'{"targets": "a:1"}'), 400),
        (request("POST", "/v1/connect", b'{"targets": ["refused:6783"]}'), 409),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"y" * (2 * http_server.HEAD_BYTES_MAX), 431),
        (b"\x16\x03\x01\x02\x00\x01\x00\n\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nContent-Length: -1\r\n\r\n", 400),
        (b"POST /v1/stop HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 2\r\n\r\n", 417),
        (b"", 0),
        (b"GET /v1/sta", 400),
    ],
)
async def test_every_request_is_answered(tmp_path, raw, status):
    async with serving(tmp_path, SampleAgent()):
        answered, body = await ask(tmp_path / SOCKET_NAME, raw)
        assert answered == status
        if status not in (0, 200):
            error_of(body)


@pytest.mark.parametrize(
    ("query", "is_brief"),
    [("", False), ("?brief=1", True), ("?brief=True", True), ("?brief=0", False), ("?brief=false", False)],
)
async def test_a_switch_in_a_query_has_its_value(tmp_path, query, is_brief):
    class Echo(SampleAgent):
        def answers(self):
            async def echo(content):
                return content.brief

            return {STATUS: echo}

    async with serving(tmp_path, Echo()):
        status, body = await ask(tmp_path / SOCKET_NAME, request("GET", f"/v1/status{query}"))
        assert (status, body) == (200, is_brief)


async def test_too_large_request_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(server, "BODY_BYTES_MAX", 100)
    async with serving(tmp_path, SampleAgent()):
        assert (await ask(tmp_path / SOCKET_NAME, request("POST", "/v1/connect", b" " * 101)))[0] == 413


async def test_deeply_nested_request_is_refused(tmp_path):
    async with serving(tmp_path, SampleAgent()):
        body = b'{"other": ' + b"[" * 100_000
        assert (await ask(tmp_path / SOCKET_NAME, request("POST", "/v1/connect", body)))[0] == 400


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture], max_examples=50, deadline=None)
@given(
    garbage=st.binary(max_size=200) | st.binary(max_size=50).map(lambda some: b"POST /v1/connect HTTP/1.1\r\n" + some)
)
def test_garbage_is_refused_and_the_server_continues(tmp_path, garbage):
    async def scenario():
        async with serving(tmp_path, SampleAgent()):
            answered, _body = await ask(tmp_path / SOCKET_NAME, garbage)
            assert answered in (0, 400, 404, 405, 417, 431, 501)
            assert (await ask(tmp_path / SOCKET_NAME, request("GET", "/v1/status")))[0] == 200

    asyncio.run(scenario())


async def test_stop_request_is_answered_before_the_agent_stops(tmp_path):
    async with serving(tmp_path, agent := SampleAgent()):
        status, body = await ask(tmp_path / SOCKET_NAME, request("POST", "/v1/stop", b'{"reason": "update"}'))
        assert status == 200
        assert body == {"sentences": []}
        await asyncio.wait_for(agent.stopped.wait(), DEADLINE_S)


async def test_bug_in_one_answer_does_not_stop_the_agent(tmp_path, internal_errors):
    class Broken(SampleAgent):
        async def status(self, _):
            raise KeyError("bug")

    async with serving(tmp_path, Broken()):
        status, body = await ask(tmp_path / SOCKET_NAME, request("GET", "/v1/status"))
        assert status == 500
        assert "bug" not in error_of(body)["sentence"]
        assert (await ask(tmp_path / SOCKET_NAME, request("GET", "/v1/ready")))[0] == 200
    assert internal_errors.count == 1


async def test_too_many_clients_are_refused(tmp_path):
    path = tmp_path / SOCKET_NAME
    async with serving(tmp_path, agent := SampleAgent()):
        waiting = [await asyncio.open_unix_connection(path) for _ in range(http_server.CONNECTIONS_MAX)]
        for _, writer in waiting:
            writer.write(request("GET", "/v1/ready?wait_s=30"))
        status, body = await ask(path, b"")
        assert status == 503
        error_of(body)
        agent.readiness.finish("ready")
        for reader, writer in waiting:
            assert b"200" in await reader.readline()
            await reader.read()
            writer.close()
        assert (await ask(path, request("GET", "/v1/ready")))[0] == 200


async def test_silent_client_is_disconnected(tmp_path, monkeypatch):
    monkeypatch.setattr(http_server, "RECEIVE_S", 0.05)
    async with serving(tmp_path, SampleAgent()):
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET_NAME)
        assert b"504" in await reader.readline()
        writer.close()
