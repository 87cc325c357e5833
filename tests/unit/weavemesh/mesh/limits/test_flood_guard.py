"""Tests that honest datagrams stay within the limit of a socket. Time is simulated."""

import asyncio
import socket

from tests.toolkit import simloop
from weavemesh.mesh.limits import flood_guard


def test_probes_of_300_busy_tunnels_are_no_excess(monkeypatch):
    monkeypatch.setattr(flood_guard, "EXCESS_MAX", 1)

    async def scenario(opened):
        guard = flood_guard.FloodGuard(opened)
        for _ in range(60):
            assert all(guard.admits(peer.to_bytes(4)) for peer in range(300))
            await asyncio.sleep(1 / 2.1)

    with socket.socket(type=socket.SOCK_DGRAM) as opened:
        simloop.run(0, scenario(opened))
