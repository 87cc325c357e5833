"""Which agents count as stopped or slow while their kernel answers."""

import asyncio
from types import SimpleNamespace

from weavemesh.base.notifier import Notifier
from weavemesh.mesh.connectivity.liveness.stopped_agents import SLOW_AFTER_S, AgentState, StoppedAgents, agent_state
from weavemesh.mesh.connectivity.probing.tunnel_prober import TunnelHealth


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

    echoed_at = clock() + SLOW_AFTER_S
    peers.notify()
    assert "two" in stopped


def test_a_lossy_path_does_not_make_an_agent_slow_but_lost_control_links_make_it_stopped():
    sound = TunnelHealth(0.001, SLOW_AFTER_S, 0.0, agent_silent_since=0.0)
    lossy = TunnelHealth(0.001, SLOW_AFTER_S, 0.5, is_lossy=True, agent_silent_since=0.0)
    assert agent_state(sound, is_reachable=True, reachable_since=0.0) is AgentState.SLOW
    assert agent_state(lossy, is_reachable=True, reachable_since=0.0) is AgentState.UNSUSPECTED
    idle_and_lossy = TunnelHealth(0.001, SLOW_AFTER_S, 0.25, agent_silent_since=0.0)
    assert agent_state(idle_and_lossy, is_reachable=True, reachable_since=0.0) is AgentState.UNSUSPECTED
    assert agent_state(lossy, is_reachable=False, reachable_since=None) is AgentState.STOPPED
