"""Tests for HTTP proxy responses that the tests with a real proxy do not cover."""

import asyncio
import socket
import time
from contextlib import asynccontextmanager
from ipaddress import ip_network
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import pytest

from tests.toolkit.fake_names import fake_names
from tests.toolkit.waiting import let_tasks_run
from weavemesh.cli.stop import stop_agent
from weavemesh.config.proxy import Proxy
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.control.transport.proxy import ProxyClient
from weavemesh.mesh.control.transport.proxy_login import FIRST_PAUSE_S, PAUSE_S
from weavemesh.mesh.peers.routes import RouteTable


@pytest.fixture(autouse=True)
def names(monkeypatch):
    return fake_names(monkeypatch)


async def close(plain):
    plain.close()


def connect(*parts, host="hub.example.org"):
    """Connect through a fake proxy that sends its response in `parts`. Return the request that it received."""
    requests = []

    async def answer(reader, writer):
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        for part in parts:
            writer.write(part)
            await let_tasks_run()
        writer.close()

    async def main(run_dir):
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            proxy = Proxy("127.0.0.1", server.sockets[0].getsockname()[1], "anne")
            client = ProxyClient(proxy, password="pä:ss", run_dir=run_dir)
            try:
                await client.connect(host, 443, close, routes=RouteTable(), timeout_s=60)
            finally:
                await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    with TemporaryDirectory(prefix="wm") as run_dir:
        asyncio.run(main(Path(run_dir)))
    return requests[0]


def test_the_request_names_the_host_and_has_the_credentials():
    assert connect(b"HTTP/1.0 200 OK\r\n\r\n", host="2001:db8::1") == (
        b"CONNECT [2001:db8::1]:443 HTTP/1.1\r\nHost: [2001:db8::1]:443\r\n"
        b"Proxy-Authorization: Basic YW5uZTpww6Q6c3M=\r\n\r\n"
    )


def test_a_response_in_pieces_with_a_length_opens_the_tunnel():
    assert connect(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 20", b"0\r\nContent-Length: 7\r\n", b"\r\n")


@pytest.mark.parametrize(
    ("response", "kind", "cause"),
    [
        (b"HTTP/1.1 407 Who\r\nProxy-Authenticate: NTLM\r\n\r\n", Failure.PROXY, "does not offer basic"),
        (b"HTTP/1.1 302 Found\r\nLocation: http://login\r\n\r\n", Failure.PROXY, "refuses to connect"),
        (b"HTTP/1.1 503 Service Unavailable\r\n\r\n", Failure.REFUSED, r"cannot reach it \(503"),
        (b"HTTP/1.1 403 \x1b[2J\r\n\r\n", Failure.PROXY, r"\(403 [^\x1b]+\)"),
        (b"HTTP/1.1 403 Wrong password hunter2\r\n\r\n", Failure.PROXY, r"\(403 Forbidden\)"),
        (b"SSH-2.0-OpenSSH\r\n\r\n", Failure.PROXY, "does not answer in HTTP"),
        (b"", Failure.PROXY, "does not answer in HTTP"),
    ],
)
def test_each_failure_has_its_cause(response, kind, cause):
    with pytest.raises(LinkFailed, match=cause) as raised:
        connect(response)
    assert raised.value.kind is kind


@asynccontextmanager
async def counting_proxy(run_dir, *, status):
    async def answer(reader, writer):
        if await reader.read(4096):
            fake.requests += 1
            writer.write(b"HTTP/1.1 %d\r\n\r\n" % fake.status)
        writer.close()

    def client(password="old"):
        proxy = Proxy("127.0.0.1", server.sockets[0].getsockname()[1], "anne")
        return ProxyClient(proxy, password=password, run_dir=run_dir)

    fake = SimpleNamespace(status=status, requests=0, client=client)
    async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
        yield fake
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})


async def connects(client, host="hub"):
    try:
        await client.connect(host, 443, close, routes=RouteTable(), timeout_s=60)
    except LinkFailed:
        return False
    return True


async def test_a_rejected_password_is_sent_once_across_dials_and_restarts(tmp_path):
    async with counting_proxy(tmp_path, status=407) as proxy:
        for _ in range(3):
            client = proxy.client()
            assert not any(await asyncio.gather(*(connects(client, f"host{number}") for number in range(8))))
        assert proxy.requests == 1
        proxy.status = 200
        assert await connects(proxy.client("corrected"))
        assert not await connects(proxy.client())
        stop_agent(tmp_path)
        assert await connects(proxy.client())


async def test_a_rejected_password_is_retried_rarely(tmp_path, monkeypatch):
    async with counting_proxy(tmp_path, status=407) as proxy:
        client = proxy.client()
        for now, requests in ((0, 1), (FIRST_PAUSE_S, 2), (PAUSE_S, 2), (FIRST_PAUSE_S + PAUSE_S, 3)):
            monkeypatch.setattr(time, "time", lambda now=now: now)
            assert not await connects(client) and proxy.requests == requests


async def test_a_407_for_a_forbidden_host_spares_those_that_work(tmp_path):
    async with counting_proxy(tmp_path, status=200) as proxy:
        client = proxy.client()
        assert await connects(client) and await connects(client, "second")
        proxy.status = 407
        assert not await connects(client, "forbidden")
        proxy.status = 200
        assert await connects(client) and await connects(proxy.client())
        proxy.status, proxy.requests = 407, 0
        assert not await connects(client) and not await connects(client, "second")
        assert proxy.requests == 1


@pytest.mark.parametrize(("status", "requests"), [(403, 1), (407, 1), (429, 3), (503, 3)])
async def test_only_temporary_refusals_are_retried_at_once(tmp_path, status, requests):
    async with counting_proxy(tmp_path, status=status) as proxy:
        client = proxy.client(None)
        for _ in range(3):
            assert not await connects(client)
        assert proxy.requests == requests


@pytest.mark.parametrize(
    ("address", "is_right_host", "requests"), [("127.0.0.2", True, 0), ("127.0.0.2", False, 1), ("127.0.0.3", True, 1)]
)
async def test_proxy_is_asked_unless_a_private_address_of_the_name_works(
    tmp_path, monkeypatch, names, address, is_right_host, requests
):
    async def handshake(plain):
        with plain:
            if plain.getpeername()[0] == address and not is_right_host:
                raise LinkFailed("a web server", Failure.NOT_WEAVEMESH)

    monkeypatch.setattr("weavemesh.mesh.control.transport.proxy.PRIVATE_NETWORKS", [ip_network("127.0.0.2")])
    monkeypatch.setattr("weavemesh.mesh.control.transport.proxy.LOOKUP_S", 60)
    names.records["hub"] = [address]
    with socket.create_server((address, 0)) as hub:
        async with counting_proxy(tmp_path, status=200) as proxy:
            await proxy.client().connect("hub", hub.getsockname()[1], handshake, routes=RouteTable(), timeout_s=60)
            assert proxy.requests == requests


@pytest.mark.parametrize("kind", [Failure.NOT_WEAVEMESH, Failure.WRONG_SECRET, Failure.LOST])
def test_the_advice_names_the_exemption_that_works(tmp_path, kind):
    client = ProxyClient(Proxy("proxy", 3128), password=None, run_dir=tmp_path)
    assert "dstdomain" in client.explain(LinkFailed("it failed", kind)).reason.remedy
