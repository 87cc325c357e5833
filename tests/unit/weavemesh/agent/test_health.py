"""Tests the responses to the kubelet's HTTP probes."""

import asyncio
import socket

import pytest

from weavemesh.agent.health import HealthService
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base import codes
from weavemesh.base.errors import UserError
from weavemesh.base.types import Endpoint


def service_at(port, readiness, **settings):
    return HealthService(
        Endpoint.parse(f"127.0.0.1:{port}"),
        progress=lambda poll: readiness.wait(known=poll.known, wait_s=poll.wait_s),
        **settings,
    )


async def status_of(port, path):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET {path} HTTP/1.1\r\nHost: x\r\n\r\n".encode())
    response = await reader.read()
    writer.close()
    await writer.wait_closed()
    return int(response.split()[1])


async def test_an_agent_is_alive_throughout_and_ready_only_in_the_mesh():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    readiness = ReadinessLog()
    node_rules, policies = asyncio.Event(), asyncio.Event()
    policies.set()
    gate = asyncio.Event()
    conditions = {"has_node_rules": node_rules.is_set, "can_protect_pods": policies.is_set}
    service = service_at(port, readiness, is_gate_open=gate.is_set, **conditions)

    async def probes():
        return await status_of(port, "/livez"), await status_of(port, "/readyz")

    await service.open()
    async with asyncio.TaskGroup() as group:
        serving = group.create_task(service.run())
        assert await probes() == (200, 503)
        readiness.finish("ready")
        assert await probes() == (200, 503)
        assert await status_of(port, "/readyz?exclude=rollout") == 503
        node_rules.set()
        assert await probes() == (200, 503)
        assert await status_of(port, "/readyz?exclude=rollout") == 200
        gate.set()
        assert await probes() == (200, 200)
        policies.clear()
        assert await probes() == (200, 503)
        policies.set()
        readiness.refuse(codes.REFUSED("this host has left", remedy="reset it"))
        assert await probes() == (200, 503)
        assert await status_of(port, "/v1/status") == 404
        serving.cancel()
    await service.close()
    # The next agent gets the port despite connections in TIME_WAIT.
    await service.open()
    await service.close()


async def test_a_taken_port_stops_the_start_and_names_the_remedy():
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(UserError, match=r"in use.*healthPort"):
        await service_at(other.getsockname()[1], ReadinessLog()).open()
