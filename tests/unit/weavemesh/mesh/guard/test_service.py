"""The guard protects the same destinations after a restart, a boot, or the loss of one of its files."""

import errno
import os
import shutil
from ipaddress import ip_network
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.sample_kernel import SampleKernel
from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import unwritable
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.mesh.guard import boot_file, boot_record, saved
from weavemesh.mesh.guard.boot_record import Word
from weavemesh.mesh.guard.bypass import Bypass
from weavemesh.mesh.guard.exits import NO_ROUTE, Exits
from weavemesh.mesh.guard.service import Guard
from weavemesh.mesh.peers.routes import LocalPrefix, RoutedNetwork

RANGES = ip_network("10.32.0.0/12"), ip_network("fd57::a20:0/108")
OFFICE = RoutedNetwork(ip_network("172.20.0.0/16"), "client")
HOME = Exits(interfaces=("eth0",), routers=("192.168.1.0/24",))


class Host:
    def __init__(self, path, patch):
        self.kernel = SampleKernel(patch)
        self.state_dir = path / "state"
        self.run_dir = path / "run"
        patch.setattr(os, "fsync", id)
        patch.setattr("weavemesh.linux.nftables.kernel_features.tells_bridged_from_routed", lambda: True)
        patch.setattr("weavemesh.linux.systemd.service_of", lambda _: "weavemesh.service")
        patch.setattr(shutil, "which", lambda _: None)

    async def start(self, peer="one"):
        """Start an agent's guard in a new epoch, as `weavemesh.agent.assembly` does."""
        self.run_dir.mkdir(mode=0o700, exist_ok=True)
        config = check(Options(), state_dir=self.state_dir, run_dir=self.run_dir, environment={})
        with StateDirectory.open(self.state_dir) as folder:
            guard = Guard(config, peer=peer, kernel=HostKernel())
            await guard.enter_epoch(folder.coming_epoch(0))
            folder.next_epoch(0)
        return guard

    async def protect(self, *routes):
        guard = await self.start()
        guard.set_ranges(RANGES, bridges=())
        guard.set_routes(routes, files={}, exits_to=lambda _: HOME)
        await guard.serving()
        return guard

    def reboot(self):
        shutil.rmtree(self.run_dir)
        self.kernel.tables.clear()


@pytest.fixture
def host(tmp_path, monkeypatch):
    return Host(tmp_path, monkeypatch)


def routed(guard):
    return [protected.network for protected in guard.saved.destinations.routed]


async def test_the_destinations_outlast_a_boot_and_starts_that_fail(host):
    before = await host.protect(OFFICE)
    host.reboot()
    for _failed_start in range(3):
        guard = await host.start()
        assert guard.saved.destinations == before.saved.destinations


async def test_the_file_for_the_loader_has_the_current_destinations_and_epoch(host):
    await host.protect()
    guard = await host.protect(OFFICE)
    stored = state_directory.read_file(host.state_dir, state_files.GUARD_BOOT)
    assert stored == boot_file.encode(guard.saved.destinations, epoch=guard.saved.epoch)


async def test_a_restored_backup_removes_no_route(host, tmp_path):
    await host.protect()
    shutil.copytree(host.state_dir, tmp_path / "backup")
    await host.protect(OFFICE)
    shutil.copytree(tmp_path / "backup", host.state_dir, dirs_exist_ok=True)
    assert routed(await host.start()) == ["172.20.0.0/16"]


@pytest.mark.parametrize(("has_table", "wanted"), [(True, ["172.20.0.0/16"]), (False, [])], ids=["lost", "reset"])
async def test_a_new_identity_keeps_the_routes_only_if_the_kernel_still_has_them(host, has_table, wanted):
    await host.protect(OFFICE)
    shutil.rmtree(host.state_dir)
    if has_table:
        host.kernel.add_tables(claims.GUARD.name)
    assert routed(await host.start(peer="other")) == wanted


async def test_the_file_is_ignored_after_a_release_without_a_guard_has_run(host):
    await host.protect(OFFICE)
    with StateDirectory.open(host.state_dir) as folder:
        folder.next_epoch(0)
    assert routed(await host.start()) == []


async def test_a_removed_route_does_not_come_back_from_a_run_directory_that_is_full(host, monkeypatch):
    await host.protect(OFFICE)
    guard = await host.start()
    monkeypatch.setattr(saved, "write_private", Mock(side_effect=unwritable(host.run_dir, OSError(errno.ENOSPC, ""))))
    guard.set_routes((), files={}, exits_to=lambda _: None)
    await guard.autosave.save_now()
    assert routed(await host.start()) == []


async def test_the_routes_are_stored_even_if_the_file_for_the_loader_does_not_fit(host, monkeypatch):
    monkeypatch.setattr(saved, "_write_boot_file", Mock(side_effect=UserError("the disk is full", remedy="make room")))
    guard = await host.protect(OFFICE)
    assert await guard.problems()
    host.reboot()
    assert routed(await host.start()) == ["172.20.0.0/16"]


async def test_the_ipv6_range_stays_protected_while_the_agent_does_not_know_it_yet(host):
    await host.protect()
    guard = await host.start()
    guard.set_ranges(RANGES[:1], bridges=())
    assert [protected.network for protected in guard.saved.destinations.ranges] == list(map(str, RANGES))


async def test_an_exception_keeps_its_exits_while_the_host_has_no_route(host):
    route = replace(OFFICE, exceptions=(LocalPrefix(ip_network("172.20.0.53/32"), "eth0"),))
    guard = await host.protect(route)
    guard.set_bypass(Bypass(exits=HOME), resolvers={})
    guard.set_routes([route], files={}, exits_to=lambda _: NO_ROUTE)
    guard.set_bypass(Bypass(exits=NO_ROUTE), resolvers={})
    assert guard.saved.destinations.exits == {"172.20.0.53/32": HOME}
    assert guard.bypass.exits == HOME


@pytest.mark.parametrize(
    ("recorded", "has_table", "is_reported"),
    [(Word.LOADED, True, False), (Word.LOADED, False, True), (None, True, True), (Word.FAILED, True, True)],
)
async def test_a_boot_without_the_guard_is_reported_also_by_later_agents(host, recorded, has_table, is_reported):
    assert not await (await host.protect()).problems(), "a first start follows no boot"
    host.reboot()
    host.run_dir.mkdir(mode=0o700)
    if recorded:
        boot_record.write(host.run_dir, recorded)
    if has_table:
        host.kernel.add_tables(claims.GUARD.name)
    for _start in range(2):
        guard = await host.start()
        assert bool(await guard.problems()) == is_reported
