"""Probes over real UDP sockets. Two addresses of the loopback network stand for the two ends of a tunnel."""

import asyncio
import os
import socket
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, ip_address
from random import Random

import pytest

from gossip import PeerName
from tests.toolkit.waiting import DEADLINE_S, let_tasks_run
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import PROBE_PORT
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.probing import probe_schedule
from weavemesh.mesh.connectivity.probing.fragmentation import would_fragment
from weavemesh.mesh.connectivity.probing.path_mtu import MtuChanged, PathMtus
from weavemesh.mesh.connectivity.probing.probe_service import TunnelProbes, encode_probe
from weavemesh.mesh.connectivity.probing.tunnel_prober import PathSet, Prober
from weavemesh.mesh.connectivity.probing.tunnel_usage import counted_bytes
from weavemesh.mesh.limits import flood_guard

# The port is fixed, so each process that runs these tests has its own addresses. A process ID has at most 22 bits.
ONE, OTHER = (IPv4Address("127.64.0.0") + 2 * os.getpid() + end for end in (0, 1))
PEER = PeerName("other")


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(probe_schedule, "FIRST_PROBE_AFTER_S", 0.0)
    monkeypatch.setattr(probe_schedule, "ONLY_IDLE_TUNNEL_INTERVAL_S", 0.01)
    monkeypatch.setattr(probe_schedule, "IDLE_INTERVAL_MIN_S", 0.01)


def probes(seed, *, on_event=lambda _: None, device_mtu=1420):
    mtus = PathMtus(device_mtu=device_mtu, unproven=min(device_mtu, 1420), adopted={}, rng=Random(seed))
    probes = TunnelProbes(Prober(mtus, rng=Random(seed)))
    probes.news.watch(on_event)
    return probes


@asynccontextmanager
async def running(service, address):
    async with asyncio.TaskGroup() as group:
        task = group.create_task(service.run(address, interface="lo"))
        # The service binds its socket in its first step.
        await let_tasks_run()
        yield
        task.cancel()


async def test_a_peer_that_answers_has_a_round_trip_time():
    answered = asyncio.Event()
    local = probes(1, on_event=lambda _: answered.set())
    other = probes(2)
    async with running(local, ONE), running(other, OTHER):
        local.watch({PEER: OTHER})
        async with asyncio.timeout(DEADLINE_S):
            await answered.wait()
        health = local.health(PEER)
        assert health is not None and health.rtt_s is not None and 0 <= health.rtt_s < DEADLINE_S
        assert local.health("unknown") is None


@pytest.mark.parametrize(("address", "largest_bytes"), [("127.0.0.1", 65535 - 60), ("::1", 65536 - 80)])
def test_a_packet_is_too_large_if_it_exceeds_the_mtu_of_the_route_with_its_headers(address, largest_bytes):
    endpoint = Endpoint(ip_address(address), 6783)
    assert not would_fragment(largest_bytes, endpoint)
    assert would_fragment(largest_bytes + 1, endpoint)


async def test_a_peer_that_floods_is_named(monkeypatch):
    monkeypatch.setattr(flood_guard, "DATAGRAMS_BURST", 10)
    monkeypatch.setattr(flood_guard, "DATAGRAMS_PER_SECOND", 0.001)
    monkeypatch.setattr(flood_guard, "EXCESS_MAX", 5)
    local, named = probes(1), []
    local.flooded.watch(named.append)
    local.watch({PEER: OTHER})
    async with running(local, ONE), asyncio.timeout(DEADLINE_S):
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.bind((str(OTHER), 0))
            while not named:
                sender.sendto(encode_probe(1), (str(ONE), PROBE_PORT))
                await asyncio.sleep(0)
    assert named == [PEER]


async def test_the_path_mtu_is_measured():
    mtu_events = []
    enough = asyncio.Event()

    def on_event(event):
        if isinstance(event, MtuChanged):
            mtu_events.append(event)
            enough.set()

    local, other = probes(1, on_event=on_event, device_mtu=9000), probes(2)
    async with running(local, ONE), running(other, OTHER):
        local.watch({PEER: OTHER})
        assert local.mtus.mtu(PEER) == 1420
        async with asyncio.timeout(DEADLINE_S):
            await enough.wait()
        assert mtu_events == [MtuChanged(PEER, 9000)]
        assert (local.mtus.mtu(PEER), local.mtus.proven(PEER)) == (9000, 9000)
        assert local.probe_traffic_bytes(PEER).total >= counted_bytes(9000) + counted_bytes(41)
        local.feed(PathSet(PEER, Endpoint(OTHER, 6783)))
        assert local.mtus.proven(PEER) is None


async def test_garbage_gets_no_answer():
    other = probes(2)
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        stranger.setblocking(False)
        stranger.bind((str(ONE), 0))
        async with running(other, OTHER):
            for garbage in (b"", b"x", b"WMP1", b"\x00" * 13, b"WMP1" + b"\xff" * 9, b"y" * 1400):
                await loop.sock_sendto(stranger, garbage, (str(OTHER), PROBE_PORT))
            probe = b"WMP1\x00" + bytes(8)
            await loop.sock_sendto(stranger, probe, (str(OTHER), PROBE_PORT))
            async with asyncio.timeout(DEADLINE_S):
                answer = await loop.sock_recv(stranger, 2048)
            assert answer == b"WMP1\x01" + bytes(8), "only the real probe is answered"


async def test_a_taken_port_is_an_error():
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind((str(ONE), PROBE_PORT))
        with pytest.raises(UserError, match=str(PROBE_PORT)):
            await probes(1).run(ONE, interface="lo")


async def test_only_traffic_of_known_peers_is_counted():
    other = probes(2)
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as local:
        local.setblocking(False)
        local.bind((str(ONE), 0))
        async with running(other, OTHER):

            async def ask():
                await loop.sock_sendto(local, encode_probe(7), (str(OTHER), PROBE_PORT))
                async with asyncio.timeout(DEADLINE_S):
                    await loop.sock_recv(local, 2048)

            await ask()
            other.watch({PEER: ONE})
            assert other.probe_traffic_bytes(PEER).total == 0
            await ask()
            # The probe, its response, and the echo request and reply that the agent cannot see.
            assert other.probe_traffic_bytes(PEER).total >= 2 * counted_bytes(41) + 2 * counted_bytes(36)
            other.watch({})
            other.watch({PEER: ONE})
            assert other.probe_traffic_bytes(PEER).total == 0, "the counter of a removed peer is deleted"
