"""Tests that the metrics server answers scrapes, and that misbehaving clients cannot exhaust its resources."""

import asyncio
import socket
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest

from tests.unit.weavemesh.local_api import sample_config
from tests.unit.weavemesh.sample import ailing_report
from weavemesh.api import http_server
from weavemesh.api.http_server import CONNECTIONS_MAX, HEAD_BYTES_MAX
from weavemesh.base.errors import UserError
from weavemesh.config.options import Options
from weavemesh.operations.metrics import codes, service

GET = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n"


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


class FakeAgent:
    """A fake agent that counts how often its status is requested."""

    def __init__(self):
        self.times = 0
        self.make_report = ailing_report

    async def report(self, **_):
        self.times += 1
        return self.make_report()


def service_at(address, agent=None):
    return service.MetricsService(
        sample_config(Options(metrics_addr=address)).metrics_addr, report=agent and agent.report
    )


@asynccontextmanager
async def serving():
    """Start a metrics server, and yield its port and its fake agent."""
    agent, port = FakeAgent(), free_port()
    metrics = service_at(f"127.0.0.1:{port}", agent)
    async with asyncio.TaskGroup() as group:
        task = group.create_task(metrics.run())
        # The task listens before its first await.
        await asyncio.sleep(0)
        yield port, agent
        task.cancel()


async def ask(port, raw):
    """Send a raw request and return the whole response, or empty bytes if the connection fails."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(raw)
        await writer.drain()
        return await reader.read()
    except ConnectionError:
        return b""
    finally:
        writer.close()


async def test_metrics_are_served_in_the_format_of_prometheus():
    async with serving() as (port, _):
        head, _blank, body = (await ask(port, GET)).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200 ")
        assert b"Content-Type: text/plain; version=" in head
        assert b"\nweave_max_ips 1.048576e+06\n" in body


@pytest.mark.parametrize(
    ("raw", "code"),
    [
        (b"GET / HTTP/1.1\r\nHost: x\r\n\r\n", b"404"),
        # The target of this request is not a valid URL.
        (b"GET //[ HTTP/1.1\r\nHost: x\r\n\r\n", b"404"),
        (b"GET /v1/status HTTP/1.1\r\nHost: x\r\n\r\n", b"404"),
        (b"POST /metrics HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n", b"405"),
        (b"\x16\x03\x01\x02\x00\x01\r\n\r\n", b"400"),
        (b"GET /metrics HTTP/1.1\r\nHost: x\r\nX: " + b"x" * (HEAD_BYTES_MAX + 1), b"431"),
    ],
)
async def test_other_requests_are_refused_without_asking_the_agent(raw, code):
    async with serving() as (port, agent):
        assert (await ask(port, raw)).split(b" ")[1] == code
        assert agent.times == 0


async def test_a_bug_in_one_answer_does_not_end_the_agent(internal_errors):
    async with serving() as (port, agent):
        healthy, agent.make_report = agent.make_report, Mock(side_effect=KeyError)
        assert b" 500 " in await ask(port, GET)
        assert internal_errors.count == 1
        agent.make_report = healthy
        assert b" 200 " in await ask(port, GET)


async def test_flood_of_requests_asks_the_agent_once(monkeypatch):
    monkeypatch.setattr(service, "CACHE_TTL_S", 3600.0)
    async with serving() as (port, agent):
        for _ in range(5):
            answers = await asyncio.gather(*(ask(port, GET) for _ in range(CONNECTIONS_MAX)))
            assert all(answer.startswith(b"HTTP/1.1 200 ") for answer in answers)
        assert agent.times == 1


async def test_silent_clients_do_not_keep_others_out(monkeypatch):
    monkeypatch.setattr(http_server, "RECEIVE_S", 3600.0)
    async with serving() as (port, _):
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(CONNECTIONS_MAX * 2)]
        assert (await ask(port, GET)).startswith(b"HTTP/1.1 200 ")
        for _, writer in silent:
            writer.close()


async def test_silent_client_is_disconnected_after_a_timeout(monkeypatch):
    async with serving() as (port, _):
        with monkeypatch.context() as patch:
            patch.setattr(http_server, "RECEIVE_S", 0.01)
            assert (await ask(port, b"")).startswith(b"HTTP/1.1 504 ")
        assert (await ask(port, GET)).startswith(b"HTTP/1.1 200 ")


async def test_silent_clients_do_not_displace_a_slow_client_from_another_address(monkeypatch):
    monkeypatch.setattr(http_server, "RECEIVE_S", 600.0)
    async with serving() as (port, _):
        reader, slow = await asyncio.open_connection("127.0.0.1", port, local_addr=("127.0.0.2", 0))
        silent = [await asyncio.open_connection("127.0.0.1", port) for _ in range(CONNECTIONS_MAX * 2)]
        assert await silent[0][0].read() == b""
        slow.write(GET)
        assert (await reader.read()).startswith(b"HTTP/1.1 200 ")
        for writer in (slow, *(writer for _, writer in silent)):
            writer.close()


async def test_clients_that_do_not_read_do_not_keep_others_out():
    async with serving() as (port, _):
        loop = asyncio.get_running_loop()
        stuck = [socket.socket() for _ in range(CONNECTIONS_MAX)]
        for client in stuck:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.setblocking(False)
            await loop.sock_connect(client, ("127.0.0.1", port))
            await loop.sock_sendall(client, GET)
        for _again in range(3):
            assert (await ask(port, GET)).startswith(b"HTTP/1.1 200 ")
        for client in stuck:
            client.close()


async def test_client_that_does_not_read_holds_up_no_other(monkeypatch):
    monkeypatch.setattr(http_server, "SEND_S", 3600.0)
    monkeypatch.setattr(service, "CACHE_TTL_S", 3600.0)
    async with serving() as (port, agent):
        stuck = socket.socket()
        stuck.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        stuck.connect(("127.0.0.1", port))
        stuck.sendall(GET)
        with stuck:
            answers = await asyncio.gather(*(ask(port, GET) for _ in range(3)))
        assert all(answer.startswith(b"HTTP/1.1 200 ") for answer in answers)
        assert agent.times == 1


async def test_client_can_disconnect_at_any_time():
    async with serving() as (port, _):
        for part in (b"", b"GET /met", GET):
            _reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(part)
            writer.close()
        assert (await ask(port, GET)).startswith(b"HTTP/1.1 200 ")


async def test_taken_metrics_port_is_reported():
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen()
        port = int(other.getsockname()[1])
        with pytest.raises(UserError, match="Address already in use") as caught:
            await service_at(f"127.0.0.1:{port}").run()
    assert caught.value.problem.code == codes.METRICS_PORT_TAKEN.name


async def test_metrics_address_of_another_host_is_refused():
    with pytest.raises(UserError, match="Cannot assign requested address"):
        await service_at("192.0.2.1:6782").check_new_host()


async def test_without_an_address_the_service_ends_at_once():
    idle = service_at(None)
    for step in (idle.check_new_host, idle.run):
        assert await step() is None
