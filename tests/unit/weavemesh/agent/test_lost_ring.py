"""A host without its ring creates a new one only if no other host can have the old one."""

import os
from ipaddress import IPv4Address, ip_interface
from random import Random
from types import SimpleNamespace

import pytest

import gossip
import ipam_crdt
from ipam_crdt import Allocator, Electorate, Owner
from ipam_crdt.block import Block
from ipam_crdt.wire import decode_statement
from tests.unit.weavemesh.sample_agent import returning
from weavemesh.agent import lost_ring, startup
from weavemesh.agent.lost_ring import LostRing, was_member
from weavemesh.base import state_files
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import HOST_IDENT
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity

IDENTITY = Identity.generate(nickname="one")
ALONE = Electorate.counted(1)
OWN = ip_interface("10.32.0.1/32")


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The state directory of a host whose kernel has no pods."""
    monkeypatch.setattr(os, "fsync", id)
    monkeypatch.setattr(lost_ring, "in_thread", returning(()))
    monkeypatch.setattr(lost_ring, "list_pod_links", lambda *_: {})
    with StateDirectory.open(tmp_path) as opened:
        yield opened


def config_of(folder, targets=None):
    return check(Options(targets=targets), state_dir=folder.path, run_dir=folder.path, environment={})


async def find(folder, *, addresses=(), peers=(), targets=None, founders=ALONE):
    """`addresses` and `peers` are those that the last agent has left on the tunnel device."""
    kernel = SimpleNamespace(observe=returning(SimpleNamespace(addresses=addresses, peers=peers)))
    return await LostRing.find(config_of(folder, targets), IDENTITY, folder, kernel, founders)


def store_statement(folder, *, owner):
    """Store a record of this host in which `owner` has all addresses, and return the ID of its ring."""
    config = config_of(folder)
    allocator = Allocator(
        owner=Owner(owner),
        universe=config.ipalloc_range,
        electorate=ALONE,
        snapshot=None,
        rng=Random(1),
        now=0.0,
        unix_offset=0.0,
    )
    statement = next(output.payload for output in allocator.outputs() if isinstance(output, ipam_crdt.Publish))
    mesh = startup.open_mesh(config, IDENTITY, AcceptedSecrets(ClusterSecret.generate()), folder, (), epoch=1, now=0.0)
    mesh.receive(gossip.PublishSummary(b"summary"), 0.0)
    mesh.receive(gossip.PublishAddresses(statement), 0.0)
    mesh.tick(10.0)
    folder.write(state_files.MESH, mesh.snapshot())
    return decode_statement(statement, Block.of(config.ipalloc_range)).ring_id


async def test_a_new_host_has_lost_nothing(folder):
    assert await find(folder) is None
    assert not was_member(folder)


async def test_a_host_whose_first_start_was_interrupted_listens_before_it_creates_a_ring(folder, monkeypatch):
    monkeypatch.setattr(lost_ring, "LISTEN_S", 3600.0)
    folder.next_epoch(1)
    assert not was_member(folder)
    assert await find(folder, founders=None) is None
    assert await find(folder, founders=Electorate.counted(2)) is None
    lost = await find(folder)
    assert lost.obstacle().code == "no-ring"
    assert not lost.may_create()


async def test_a_host_that_was_alone_recreates_its_ring_and_keeps_its_address(folder):
    folder.write(state_files.IPV6_RANGE, b"")
    lost = await find(folder, addresses=[OWN])
    assert lost.may_create()
    assert lost._held == {HOST_IDENT: IPv4Address("10.32.0.1")}


@pytest.mark.parametrize("sign", ["tunnel", "target", "answered", "reboot", "marker"])
async def test_a_member_that_may_have_had_peers_waits_until_the_marker_is_removed(folder, sign):
    folder.write(state_files.WAIT_FOR_RING if sign == "marker" else state_files.IPV6_RANGE, b"")
    if sign == "answered":
        folder.write(state_files.ANSWERED, b"a" * 16)
    lost = await find(
        folder,
        addresses=() if sign == "reboot" else [OWN],
        peers=["a peer"] if sign == "tunnel" else (),
        targets=("192.0.2.2",) if sign == "target" else None,
    )
    assert was_member(folder)
    assert not lost.may_create()
    assert lost.obstacle().code == "ring-lost"
    (folder.path / "wait-for-ring").unlink()
    assert lost.may_create()


async def test_a_damaged_file_still_shows_that_the_host_was_a_member(folder):
    (folder.path / "ipv6-range").touch(mode=0o600)
    assert was_member(folder)
    assert not (await find(folder)).may_create()


@pytest.mark.parametrize(("owner", "may_create"), [(IDENTITY.name, True), ("b" * 16, False)], ids=["own", "other"])
async def test_the_last_statement_shows_whether_the_host_owned_all_addresses(folder, owner, may_create):
    ring_id = store_statement(folder, owner=owner)
    lost = await find(folder)
    assert lost.may_create() == may_create
    assert lost._ring_id == ring_id


async def test_the_marker_and_its_copy_go_when_the_ring_is_back(folder):
    folder.write(state_files.IPV6_RANGE, b"")
    (await find(folder)).end()
    assert not list(folder.path.glob("wait-for-ring*"))


async def test_a_marker_that_cannot_be_removed_does_not_stop_the_start(folder):
    folder.next_epoch(1)
    lost = await find(folder)
    marker = state_files.WAIT_FOR_RING.path(folder.path)
    marker.unlink(missing_ok=True)
    marker.mkdir()
    lost.end()
    assert marker.exists()
