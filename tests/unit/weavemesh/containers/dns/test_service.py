"""The names of the mesh file never reach other resolvers, also while no agent runs or the file is unknown."""

import asyncio
from contextlib import asynccontextmanager
from ipaddress import ip_address
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from tests.unit.weavemesh.sample_agent import forever, returning, running_agent
from weavemesh.containers.dns import fallback
from weavemesh.containers.dns import service as dns_service
from weavemesh.containers.dns.signed import SignedDns

SIGNED = SignedDns(names={"wiki.example.com": ("172.20.0.7",)}, resolvers={"office.lan": ("172.20.0.53",)})
UNKNOWN = SignedDns(is_unknown=True)


@asynccontextmanager
async def serving(path, signed, *, has_stand_in=False):
    """Yield the DNS service of a host with a container. It has no sockets, and a mock of systemd-resolved."""
    async with running_agent(path) as agent:
        await agent.add_pod()
        service = agent.services["DnsService"]
        patch = agent.patch.setattr
        patch(dns_service, "open_first_free", lambda *_: (MagicMock(getsockname=lambda: ("", 53)), MagicMock()))
        patch(dns_service, "exposed_address", Mock())
        patch(dns_service, "_try_table", returning(True))
        patch(service, "_device_index", lambda: 1)
        patch(service, "_resolved", AsyncMock())
        patch(service, "_standby", Mock(hold=AsyncMock(), is_missing=False, is_running=lambda: has_stand_in))
        patch(service, "_test_resolvers", forever)
        patch(service._server, "serve", forever)
        patch(service._forwarder.domains, "run", forever)
        patch(service._resolvers, "fallback_resolver", lambda: ip_address("192.168.1.1"))
        service.set_signed(signed)
        async with asyncio.TaskGroup() as group:
            task = group.create_task(service.run())
            await service.serving()
            yield service
            task.cancel()


@pytest.mark.parametrize(("signed", "is_withdrawn"), [(SIGNED, False), (UNKNOWN, False), (SignedDns(), True)])
async def test_the_host_stops_asking_a_stopped_agent_only_if_no_name_would_leak(tmp_path, signed, is_withdrawn):
    async with serving(tmp_path, signed) as service:
        resolved = service._resolved
    assert resolved.withdraw.called == is_withdrawn


async def test_the_host_goes_on_to_ask_the_stand_in(tmp_path):
    async with serving(tmp_path, SignedDns(), has_stand_in=True) as service:
        resolved, standby = service._resolved, service._standby
    assert standby.release.called and not resolved.withdraw.called


async def test_the_names_of_the_mesh_file_are_kept_from_other_resolvers(tmp_path, monkeypatch):
    monkeypatch.setattr(fallback, "table", table := Mock(wraps=fallback.table))
    async with serving(tmp_path, SIGNED) as service:
        await service._fallback.wait_applied()
        assert service._resolved.update.call_args.args[2] == ("mesh.internal", "office.lan", "wiki.example.com")
        assert table.call_args.kwargs["domains"] == ("mesh.internal", "office.lan")
        assert table.call_args.kwargs["names"] == ("wiki.example.com",)


async def test_a_wildcard_is_kept_from_other_resolvers_as_a_domain(tmp_path, monkeypatch):
    monkeypatch.setattr(fallback, "table", table := Mock(wraps=fallback.table))
    async with serving(tmp_path, SignedDns(wildcard_names={"*.apps.example.com": ("web",)})) as service:
        await service._fallback.wait_applied()
        domains = ("mesh.internal", "apps.example.com")
        assert service._resolved.update.call_args.args[2] == table.call_args.kwargs["domains"] == domains
        assert table.call_args.kwargs["names"] == ()


async def test_the_settings_of_the_previous_agent_stay_while_the_mesh_file_is_unknown(tmp_path, monkeypatch):
    monkeypatch.setattr(fallback, "table", table := Mock(wraps=fallback.table))
    async with serving(tmp_path, UNKNOWN) as service:
        assert not service._resolved.update.called
        assert not table.called
