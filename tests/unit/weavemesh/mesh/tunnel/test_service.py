"""What the plan of the tunnels depends on, and when it is applied."""

import asyncio
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from ipam_crdt import Allocator, Electorate, Owner
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.mesh_pair import SECRETS, LinkedPeer, running, said
from tests.unit.weavemesh.recording_tunnel import RecordingTunnel
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options
from weavemesh.mesh.connectivity.probing.path_mtu import MtuChanged, PathMtus
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.limits import pace
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.mesh.tunnel import service
from weavemesh.mesh.tunnel.service import TunnelService

UNIVERSE = IPv4Network("10.32.0.0/12")


def tunnel_service(ours, theirs, kernel=None):
    table = PeerTable(ours.mesh, ours.identity, SECRETS)
    allocator = Allocator(
        owner=Owner(theirs.identity.name),
        universe=UNIVERSE,
        electorate=Electorate.addressed(0),
        snapshot=None,
        rng=Random(1),
        now=0.0,
        unix_offset=0.0,
    )
    pool = AddressPool(allocator, save=lambda _: None, feed=lambda _: None, ranges_changed=table.set_ranges)
    planner = TunnelService(
        check(Options(), state_dir=Path("/state"), run_dir=Path("/run"), environment={}),
        ours.identity,
        table,
        pool,
        paths=Mock(probes=Mock(mtus=PathMtus(device_mtu=1420, unproven=1420, adopted={UNIVERSE: 1232}, rng=Random(1)))),
        kernel=kernel,
    )
    return planner, table


async def test_host_has_tunnels_only_while_it_has_an_address():
    network = MemoryNetwork()
    ours, theirs = LinkedPeer(network, "192.0.2.1"), LinkedPeer(network, "192.0.2.2")
    planner, table = tunnel_service(ours, theirs)
    async with running(ours, theirs):
        theirs.driver.feed(said(theirs, address=None))
        ours.connect("192.0.2.2")
        await ours.until(lambda: any(peer.summary for peer in ours.mesh.peers()))
        assert planner.plan() is None, "there is no address yet"
        table.own_address = IPv4Address("10.32.0.1")
        desired = planner.plan()
        assert desired is not None
        assert (desired.interface, desired.mtu, desired.listen_port) == ("wm0", 1420, 6783)
        assert [peer.public_key for peer in desired.peers] == [theirs.identity.wireguard_public_key]
        assert {route.mtu for route in desired.routes if route.kind == "device"} == {1232}
        office = IPv4Network("172.20.0.0/16")
        table.routes.set((RoutedNetwork(office, "client", None, (office,)),))
        assert [route.kind for route in planner.plan().routes if route.destination == office] == ["unreachable"] * 2
        table.is_expired = True
        expired = planner.plan()
        assert expired is not None and (expired.peers, expired.addresses) == ((), ())
        table.is_expired = False
        table.has_left = True
        removed = planner.plan()
        assert removed is not None and (removed.peers, removed.addresses) == ((), ())


@pytest.mark.simulated_time
async def test_changes_of_a_heavy_user_wait_and_those_of_others_do_not(monkeypatch):
    monkeypatch.setattr(pace, "ITEMS_PER_SECOND", 0.0001)
    monkeypatch.setattr(pace, "PROMPT_S", 0.0)
    monkeypatch.setattr(service, "RESYNC_S", 10_000.0)
    monkeypatch.setattr(service, "PLAN_INTERVAL_S", 0.0)
    network, kernel, applied = MemoryNetwork(), RecordingTunnel(), asyncio.Event()
    ours, theirs = LinkedPeer(network, "192.0.2.1"), LinkedPeer(network, "192.0.2.2")
    tested, table = tunnel_service(ours, theirs, kernel)
    monkeypatch.setattr(table.lineages, "of", lambda peer: (peer,))
    async with running(ours, theirs), asyncio.TaskGroup() as group, asyncio.timeout(60):
        theirs.driver.feed(said(theirs, address=None))
        ours.connect("192.0.2.2")
        await ours.until(lambda: any(peer.summary for peer in ours.mesh.peers()))
        reconciling = group.create_task(tested._reconciler.run())
        settling = group.create_task(tested.settle())
        await tested._reconciler.wait_attempted()
        await asyncio.sleep(0.1)
        assert not kernel.applied and not settling.done(), "there is no plan without an address"
        table.own_address = IPv4Address("10.32.0.1")
        for _ in range(1000):
            tested._on_tunnel_event(MtuChanged(peer="mallory", packet_bytes=1280))
        await tested.settle()
        await settling

        kernel.on_apply = applied.set
        tested._on_tunnel_event(MtuChanged(peer="mallory", packet_bytes=1280))
        await asyncio.sleep(0.2)
        assert not applied.is_set()
        tested._on_tunnel_event(MtuChanged(peer="anne", packet_bytes=1280))
        await applied.wait()
        reconciling.cancel()
