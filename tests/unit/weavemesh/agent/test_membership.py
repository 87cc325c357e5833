"""A host gives up its address, leaves the mesh or refuses to start only for the reasons that require it."""

import asyncio
import sys
from contextlib import asynccontextmanager, nullcontext, suppress
from ipaddress import IPv4Network
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from gossip.views import CloneView
from ipam_crdt import Leave, Release
from tests.unit.weavemesh.local_api import sample_config
from tests.unit.weavemesh.sample_host import lone_host
from tests.unit.weavemesh.sample_pool import UNIVERSE, Disk, open_pool, running
from weavemesh.agent import agent, cleanup
from weavemesh.agent.lifecycle import Lifecycle
from weavemesh.base.errors import UserError
from weavemesh.base.types import HOST_IDENT
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed


@asynccontextmanager
async def lifecycle_in(path, *, is_member=True):
    """Yield the service and its host, which owns the whole range and has an address."""
    async with running(open_pool(Disk())) as pool:
        await pool.allocate(HOST_IDENT, deadline_s=60)
        with lone_host(path, pool=pool) as host:
            host.peers.set_ranges({host.identity.name: (UNIVERSE,)})
            settings = {"services": (), "epoch": 1, "lost_ring": None, "on_ready": id}
            yield Lifecycle(host, tunnels=Mock(), probes=Mock(), is_member=is_member, **settings), host


@pytest.mark.parametrize("is_copy", [True, False])
async def test_of_two_machines_with_one_identity_only_the_copy_leaves_and_it_gives_nothing_away(
    tmp_path, monkeypatch, is_copy
):
    async with lifecycle_in(tmp_path) as (lifecycle, host):
        own, allocator = host.mesh.own, host.pool.allocator
        other = replace(own, started_at=own.started_at + (-60 if is_copy else 60))
        clone = CloneView(times=1, last_at=0.0, summary=other.encode(), address=None)
        monkeypatch.setattr(host.mesh.core, "clone", lambda: clone)
        monkeypatch.setattr(host.mesh.links, "close_all", close_all := Mock())
        lifecycle._on_change()
        assert host.peers.has_left == is_copy
        assert close_all.called == is_copy
        assert (host.pool.address_of(HOST_IDENT) is None) == is_copy
        assert not allocator.has_left, "the original still owns these addresses"


@pytest.mark.parametrize("reason", ["reclaimed", "router", None])
async def test_the_host_gives_up_an_address_that_is_no_longer_its_own(tmp_path, monkeypatch, reason):
    async with lifecycle_in(tmp_path) as (lifecycle, host):
        address = host.pool.address_of(HOST_IDENT)
        host.peers.own_address = address
        if reason == "reclaimed":
            host.peers.set_ranges({host.identity.name: (IPv4Network("10.32.1.0/24"),)})
        elif reason == "router":
            host.pool.set_colliding({address: "a router of this host"}, avoided=())
        # A host that keeps its address begins to wait, which ends this test.
        monkeypatch.setattr("weavemesh.agent.lifecycle.asyncio", Mock(sleep=Mock(side_effect=TimeoutError)))
        with suppress(TimeoutError):
            await lifecycle._wait_for_lost_address(address)
        assert host.pool.address_of(HOST_IDENT) == (None if reason else address)


@pytest.mark.parametrize(
    ("is_member", "failures", "is_refused"),
    [
        (False, [Failure.WRONG_SECRET, Failure.WRONG_SECRET], True),
        (False, [Failure.WRONG_SECRET, Failure.TIMEOUT], False),
        (False, [], False),
        (True, [Failure.WRONG_SECRET, Failure.WRONG_SECRET], False),
    ],
)
async def test_only_a_new_host_stops_because_all_its_targets_have_another_secret(
    tmp_path, monkeypatch, is_member, failures, is_refused
):
    async with lifecycle_in(tmp_path, is_member=is_member) as (lifecycle, host):
        by_target = {f"host{number}:6783": LinkFailed("failed", kind) for number, kind in enumerate(failures)}
        monkeypatch.setattr(host.mesh.core, "targets", lambda: [SimpleNamespace(target=name) for name in by_target])
        monkeypatch.setattr(host.mesh, "links", SimpleNamespace(failures=by_target))
        with pytest.raises(UserError) if is_refused else nullcontext():
            lifecycle._refuse_wrong_secret()


async def test_a_host_that_has_become_ready_no_longer_refuses_to_run(tmp_path):
    async with lifecycle_in(tmp_path, is_member=False) as (lifecycle, host):
        assert lifecycle.may_refuse()
        await lifecycle._become_ready(host.pool.address_of(HOST_IDENT))
        assert not lifecycle.may_refuse()


@pytest.mark.parametrize("keeps_guard_as", ["member", "node", "host with pods", "host that has joined", None])
async def test_a_failed_start_removes_the_guard_only_from_a_host_that_had_none(monkeypatch, keeps_guard_as):
    is_member = keeps_guard_as == "member"
    config = replace(sample_config(), node="uid/n1" if keeps_guard_as == "node" else None)
    lifecycle = Mock(may_refuse=lambda: keeps_guard_as not in ("member", "host that has joined"))
    service = AsyncMock()
    monkeypatch.setattr(sys, "unraisablehook", sys.unraisablehook)
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", Mock())
    monkeypatch.setattr(agent, "logs", Mock())
    monkeypatch.setattr(agent, "allow_open_files", Mock())
    monkeypatch.setattr(agent, "assemble", AsyncMock(return_value=Mock(is_member=is_member)))
    monkeypatch.setattr(agent, "build_services", Mock(return_value=([service], lifecycle, Mock())))
    monkeypatch.setattr(agent, "run_services", AsyncMock(side_effect=UserError("wrong secret", remedy="copy it")))
    monkeypatch.setattr(cleanup, "is_untouched", AsyncMock(return_value=keeps_guard_as != "host with pods"))
    monkeypatch.setattr(cleanup, "remove_everything", remove := AsyncMock())
    monkeypatch.setattr(cleanup, "restore_settings", restore := Mock())
    with pytest.raises(UserError):
        await agent.run_agent(config, on_ready=id, gate=Mock())
    assert remove.called == restore.called == (keeps_guard_as is None)
    assert service.check_new_host.called != is_member


async def test_a_host_that_has_left_the_mesh_keeps_no_tunnels(tmp_path):
    async with lifecycle_in(tmp_path) as (lifecycle, host):
        host.pool.feed(Leave())
        lifecycle._on_change()
        assert host.peers.has_left


async def test_on_a_full_disk_the_host_uses_no_address_but_the_one_that_was_stored_at_its_start(tmp_path):
    async with lifecycle_in(tmp_path) as (lifecycle, host):
        assert lifecycle._has_stored_address()
        host.pool.feed(Release(HOST_IDENT))
        await host.pool.allocate(HOST_IDENT, UNIVERSE[77], deadline_s=60)
        assert not lifecycle._has_stored_address()
