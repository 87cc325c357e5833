"""Which agents count as stopped or slow while their kernel answers."""

import asyncio
from types import SimpleNamespace

from weavemesh.base.notifier import Notifier
from weavemesh.mesh.connectivity.stopped_agents import DOWN_AFTER_S, StoppedAgents
from weavemesh.mesh.connectivity.tunnel_prober import TunnelHealth


async def test_an_agent_that_returns_is_not_slow_because_of_its_absence():
    clock, reachable, peers = asyncio.get_running_loop().time, [], Notifier("peers")
    stopped_at, echoed_at = clock() - 60, clock()
    mesh = SimpleNamespace(reachable=lambda: reachable, peer=lambda name: SimpleNamespace(reachable=name in reachable))
    probes = SimpleNamespace(
        news=Notifier("tunnels"), health=lambda _: TunnelHealth(0.001, echoed_at, 0.0, agent_silent_since=stopped_at)
    )
    stopped = StoppedAgents(mesh, peers, probes)
    assert "two" in stopped

    reachable.append("two")
    assert "two" not in stopped
    peers.notify()
    assert "two" not in stopped

    echoed_at = clock() + DOWN_AFTER_S
    peers.notify()
    assert "two" in stopped
