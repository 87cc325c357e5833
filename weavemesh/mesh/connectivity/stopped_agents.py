"""Distinguishes hosts whose agent is slow or stopped from hosts that are down.

Neither kind answers probes. If only the agent is silent, however, the kernel still answers the prober's ICMP echoes,
and the host's pods keep working.
"""

import asyncio
from math import inf
from typing import Final

from gossip import Mesh, PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.mesh.connectivity.events import ProbeTunnel, TunnelAlive, TunnelDead
from weavemesh.mesh.connectivity.probe_service import TunnelEvent, TunnelProbes
from weavemesh.mesh.connectivity.tunnel_prober import LATER_PROBES_PER_SECOND_MAX, USED_INTERVAL_S
from weavemesh.mesh.peers.table import PeerTable

DOWN_AFTER_S: Final = 5.0
"""How long a host must be silent to count as down, or an agent with control links to count as stopped.

A shorter silence may only mean that the path to the host is changing.
"""


class StoppedAgents:
    """Draws conclusions about hosts and their agents from the health of their tunnels."""

    def __init__(self, mesh: Mesh, peers: PeerTable, probes: TunnelProbes) -> None:
        self._mesh, self._peers, self._probes = mesh, peers, probes
        self._loop = asyncio.get_running_loop()
        self._dead_since: dict[PeerName, float] = {}
        self._reachable_since: dict[PeerName, float] = {}
        self._stopped: set[PeerName] = set()
        self.changed = Notifier[()]("a stopped agent")
        """Notified when another host's agent may have stopped or resumed, or a host may have gone down or come back."""
        probes.news.watch(self._on_tunnel_event)
        peers.watch(self._on_peers_changed)

    def __contains__(self, peer: object) -> bool:
        """Return whether a host's agent has stopped answering probes although its tunnel still works."""
        name = PeerName(str(peer))
        health = self._probes.health(name)
        if health is None or health.agent_silent_since == inf:
            return False
        # An agent that has returned is not slow just because it missed probes while it was away.
        silent_since = max(health.agent_silent_since, self._reachable_since.get(name, inf))
        is_lasting = (health.last_answer or 0.0) >= silent_since + DOWN_AFTER_S and not health.is_lossy
        return is_lasting or (view := self._mesh.peer(name)) is None or not view.reachable

    def stopped_s(self, peer: PeerName) -> float:
        """Return how many seconds ago a host's agent stopped, or 0 if it is running or the whole host is down."""
        health = self._probes.health(peer)
        return self._loop.time() - health.agent_silent_since if health and peer in self else 0.0

    def is_down(self, peer: PeerName) -> bool:
        """Return whether a host's tunnel, which once worked, has been silent for a while."""
        is_late = self._loop.time() >= self._dead_since.get(peer, inf) + DOWN_AFTER_S
        return is_late and (health := self._probes.health(peer)) is not None and health.silent

    async def without_gossip(self) -> list[PeerName]:
        """Return the hosts that have a working tunnel to this host but whose agents cannot be reached.

        These hosts would miss an update to this host's record, such as a new WireGuard key.
        """
        # A paused agent stays reachable for a while, so all tunnels are probed.
        for peer in self._peers.ranges:
            self._probes.feed(ProbeTunnel(peer))
        await asyncio.sleep(2 * USED_INTERVAL_S + len(self._peers.ranges) / LATER_PROBES_PER_SECOND_MAX)
        reachable = frozenset(self._mesh.reachable())
        alive = {
            peer: health for peer in self._peers.ranges if (health := self._probes.health(peer)) and health.is_alive
        }
        return sorted(peer for peer in alive if peer not in reachable or alive[peer].agent_silent_since < inf)

    def _on_peers_changed(self) -> None:
        now = self._loop.time()
        self._reachable_since = {peer: self._reachable_since.get(peer, now) for peer in self._mesh.reachable()}

    def _on_tunnel_event(self, event: TunnelEvent) -> None:
        match event:
            case TunnelDead(peer=peer) if (health := self._probes.health(peer)) and health.last_answer is not None:
                self._dead_since.setdefault(peer, self._loop.time())
                self.changed.notify()
                self._loop.call_later(DOWN_AFTER_S, self.changed.notify)
            case TunnelAlive(peer=peer) if event.is_first or (peer in self) != (peer in self._stopped):
                self._dead_since.pop(peer, None)
                self._stopped = {name for name in (*self._stopped, peer) if name in self}
                self.changed.notify()
