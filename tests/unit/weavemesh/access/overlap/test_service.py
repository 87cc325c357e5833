"""The host keeps its ssh server and resolvers, and sends no query for a container outside the tunnel."""

from contextlib import asynccontextmanager
from ipaddress import ip_address
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_host import lone_host
from weavemesh.access.overlap import resolvers
from weavemesh.access.overlap.service import OverlapService
from weavemesh.linux.tcp_sockets import Sockets
from weavemesh.mesh.guard.bypass import Bypass, Server

RESOLVER = ip_address("10.32.0.53")
TESTER_PORT = 40053


@asynccontextmanager
async def overlap_on(path, patch, *, listed=(), listeners=None, stored_ports=(), stored_resolvers=None):
    """Yield the opened service and its host, which has the address 10.32.0.7 outside the mesh and sshd at port 22."""
    kernel = FakeKernel()
    kernel.add_address("eth0", "10.32.0.7/32")
    stand_ins = {
        "access.overlap.service.host_resolvers": lambda: listed,
        "access.overlap.resolvers._open": lambda: MagicMock(getsockname=lambda: ("", TESTER_PORT)),
        "linux.tcp_sockets.read": lambda **_: Sockets(listeners or {}, set()),
        "mesh.dependencies.ssh_ports": AsyncMock(return_value={22}),
    }
    for name, stand_in in stand_ins.items():
        patch.setattr(f"weavemesh.{name}", stand_in)
    with lone_host(path, kernel=kernel) as host:
        host.guard.set_bypass(Bypass(ssh_ports=stored_ports), resolvers=stored_resolvers or {})
        service = OverlapService(host)
        await service.open()
        yield service, host


def exemptions_of_resolver(host):
    return {server for server in host.guard.bypass.servers if server.address == str(RESOLVER)}


async def test_ssh_and_the_hosts_address_are_safe_before_the_guard_is_installed(tmp_path, monkeypatch):
    async with overlap_on(tmp_path, monkeypatch) as (_, host):
        assert host.guard.bypass.ssh_ports == (22,)
        assert ip_address("10.32.0.7") in host.pool.colliding


async def test_the_port_of_an_earlier_login_stays_exempt_only_while_something_listens_there(tmp_path, monkeypatch):
    listeners = {"ssh": 2222, "web": 80}
    async with overlap_on(tmp_path, monkeypatch, listeners=listeners, stored_ports=(2222, 2223)) as (_, host):
        assert host.guard.bypass.ssh_ports == (22, 2222)


async def test_a_target_in_the_range_is_reached_outside_the_tunnel_only_until_the_host_has_joined(
    tmp_path, monkeypatch
):
    target = Server("10.32.0.9", "tcp", 6783)
    async with overlap_on(tmp_path, monkeypatch) as (service, host):
        service._targets = (target,)
        for has_joined in (False, True):
            monkeypatch.setattr(type(host.pool.allocator), "ready", has_joined)
            await service._plan()
            assert (target in host.guard.bypass.servers) != has_joined


@pytest.mark.parametrize("has_guard", [True, False])
async def test_the_routing_rules_follow_the_guard_and_ssh_answers_even_if_that_fails(tmp_path, monkeypatch, has_guard):
    async with overlap_on(tmp_path, monkeypatch) as (service, host):
        steps = Mock(guard=AsyncMock(return_value=has_guard))
        monkeypatch.setattr(host.guard.table, "wait_attempted", steps.guard)
        monkeypatch.setattr("weavemesh.access.overlap.kernel.apply", steps.rules)
        assert not await service._reconcile()
        assert [name for name, _, _ in steps.mock_calls] == ["guard", "rules"]


@pytest.mark.parametrize("outside_first", [True, False])
@pytest.mark.parametrize("answers", ["outside", "mesh", "nowhere"])
async def test_only_a_resolver_that_has_answered_outside_gets_queries_there(
    tmp_path, monkeypatch, answers, outside_first
):
    async with overlap_on(tmp_path, monkeypatch, listed=[RESOLVER]) as (service, host):
        only_the_test = {Server(str(RESOLVER), "udp", 53, source_port=TESTER_PORT)}
        assert exemptions_of_resolver(host) == only_the_test
        tester = service._resolvers._tester

        async def is_answered(_resolver, client):
            return answers == ("outside" if client is tester else "mesh")

        monkeypatch.setattr(resolvers, "_answers", is_answered)
        await service._resolvers.test(outside_first=outside_first)
        await service._plan()
        if answers == "outside":
            assert Server(str(RESOLVER), "udp", 53) in exemptions_of_resolver(host)
            assert host.guard.saved.resolvers == {str(RESOLVER): True}
        else:
            assert exemptions_of_resolver(host) == (only_the_test if answers == "nowhere" else set())


@pytest.mark.parametrize("is_listed", [True, False])
async def test_a_resolver_is_known_after_a_restart_for_as_long_as_the_host_lists_it(tmp_path, monkeypatch, is_listed):
    listed = [RESOLVER] if is_listed else []
    stored = {str(RESOLVER): True}
    async with overlap_on(tmp_path, monkeypatch, listed=listed, stored_resolvers=stored) as (_, host):
        assert (Server(str(RESOLVER), "udp", 53) in exemptions_of_resolver(host)) == is_listed
        assert host.guard.saved.resolvers == (stored if is_listed else {})
