"""The server sends no response before the firewall allows its addresses."""

import asyncio
import time
from types import SimpleNamespace

import dns.asyncquery
import pytest
from dns.message import from_wire, make_query

from tests.toolkit.waiting import DEADLINE_S, until
from tests.unit.weavemesh.containers.dns.serving import SERVER, addresses, run_scenario
from weavemesh.containers.dns import client_queues, server


@pytest.mark.parametrize(
    ("name", "options", "ask"),
    [
        ("db.mesh.internal", {}, dns.asyncquery.udp),
        ("example.com", {}, dns.asyncquery.udp),
        ("example.com", {"flags": 0x0140}, dns.asyncquery.udp),
        ("example.com", {}, dns.asyncquery.tcp),
    ],
    ids=["in the mesh", "forwarded", "on the full path", "over TCP"],
)
def test_a_new_a_cached_and_a_repeated_response_wait_and_hold_up_no_other(tmp_path, name, options, ask):
    waiting = []

    def allow(client, response, **_):
        if client != SERVER or not (found := addresses(from_wire(response))):
            return None
        waiting.append((found, is_allowed := asyncio.Event()))
        return is_allowed.wait

    async def scenario(client):
        for _ in range(3):
            async with asyncio.TaskGroup() as group:
                asking = group.create_task(ask(make_query(name, "A", **options), SERVER, DEADLINE_S, client.port))
                await until(lambda: waiting)
                await client.ask("missing.example.com")
                assert not asking.done()
                found, is_allowed = waiting.pop()
                is_allowed.set()
            assert addresses(asking.result()) == found

    run_scenario(tmp_path, scenario, allow=allow)


def test_repeated_responses_that_are_slow_to_allow_leave_turns_to_other_tasks(tmp_path, monkeypatch):
    allowed = []
    clock = SimpleNamespace(monotonic=lambda: time.monotonic() + len(allowed) * client_queues.TURN_S)
    for module in (server, client_queues):
        monkeypatch.setattr(module, "time", clock)

    def allow(_client, response, **_):
        allowed.append(response)

    async def scenario(client):
        await client.ask("db.mesh.internal")
        for _ in range(50):
            await client.send(make_query("db.mesh.internal", "A").to_wire())
        async with asyncio.timeout(DEADLINE_S):
            while (before := len(allowed)) <= 50:
                await asyncio.sleep(0)
                assert len(allowed) - before <= 3

    run_scenario(tmp_path, scenario, allow=allow)
