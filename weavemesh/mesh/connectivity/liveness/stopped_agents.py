"""Distinguishes hosts whose agent is slow or stopped from hosts that are down.

Neither kind answers probes. If only the agent is silent, however, the kernel still answers the prober's ICMP echoes,
and the host's pods keep working. A host whose firewall drops those echoes looks down while its agent is silent.
"""

import asyncio
from enum import Enum, auto
from typing import Final

from gossip import Mesh, PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.mesh.connectivity.events import ProbeTunnel, TunnelAlive, TunnelSilent
from weavemesh.mesh.connectivity.probing.probe_history import HEAVY_LOSS
from weavemesh.mesh.connectivity.probing.probe_service import TunnelEvent, TunnelProbes
from weavemesh.mesh.connectivity.probing.tunnel_prober import LATER_PROBES_PER_SECOND_MAX, TunnelHealth
from weavemesh.mesh.peers.table import PeerTable

DOWN_AFTER_S: Final = 5.0
"""How long a host must be silent to count as down. A shorter silence may only mean that its path is changing."""
SLOW_AFTER_S: Final = 5.0
"""How long only a host's kernel must respond before its agent counts as slow, while control links still reach it."""
SURVEY_S: Final = 1.88
"""Time in which the probes of a tunnel show whether its agent answers: two intervals of a tunnel in use."""


class AgentState(Enum):
    """What the probes and the control links say about another host's agent."""

    UNSUSPECTED = auto()
    """The agent answers, or its silence proves nothing: it is brief, or the tunnel is lossy or silent too."""
    SLOW = auto()
    """Control links still reach the agent, but only its kernel has responded for `SLOW_AFTER_S`."""
    STOPPED = auto()
    """Only the kernel responds, and no control link reaches the agent."""


def agent_state(health: TunnelHealth, *, is_reachable: bool, reachable_since: float | None) -> AgentState:
    """Judge a host's agent. `reachable_since` is None if it is unreachable, or if its return has not been noted yet.

    A response from the kernel alone does not show that the agent is slow, because a lossy path may drop the probes
    and deliver the echoes. Unless the control links confirm the silence, it must last, and the path must be sound.
    """
    if health.agent_silent_since is None:
        return AgentState.UNSUSPECTED
    if not is_reachable:
        return AgentState.STOPPED
    # On an idle tunnel, it takes minutes until enough probes are lost to call the loss heavy.
    may_be_lossy = health.is_lossy or health.loss >= HEAVY_LOSS
    if may_be_lossy or health.last_answer is None or reachable_since is None:
        return AgentState.UNSUSPECTED
    # An agent that has returned is not slow just because it missed probes while it was away.
    silent_since = max(health.agent_silent_since, reachable_since)
    return AgentState.SLOW if health.last_answer >= silent_since + SLOW_AFTER_S else AgentState.UNSUSPECTED


class StoppedAgents:
    """Draws conclusions about hosts and their agents from the health of their tunnels."""

    def __init__(self, mesh: Mesh, peers: PeerTable, probes: TunnelProbes) -> None:
        self._mesh = mesh
        self._peers = peers
        self._probes = probes
        self._loop = asyncio.get_running_loop()
        self._silent_since: dict[PeerName, float] = {}
        """When each tunnel that once worked was first reported as silent."""
        self._reachable_since: dict[PeerName, float] = {}
        """Since when control links have reached each agent."""
        self._stopped: set[PeerName] = set()
        """The slow and stopped agents of which `changed` has already told."""
        self.changed = Notifier[()]("a stopped agent")
        """Notified when another host's agent may have stopped or resumed, or a host may have gone down or come back."""
        probes.news.watch(self._on_tunnel_event)
        peers.watch(self._on_peers_changed)

    def __contains__(self, peer: object) -> bool:
        """Return whether a host's agent is slow or stopped although its tunnel still works."""
        name = PeerName(str(peer))
        health = self._probes.health(name)
        # This is asked for every response, so the usual case skips the look-up in the mesh.
        if health is None or health.agent_silent_since is None:
            return False
        view = self._mesh.peer(name)
        is_reachable = view is not None and view.reachable
        state = agent_state(health, is_reachable=is_reachable, reachable_since=self._reachable_since.get(name))
        return state is not AgentState.UNSUSPECTED

    def current(self) -> list[PeerName]:
        """Return the hosts whose agent is slow or stopped although their tunnel still works."""
        return [peer for peer in self._stopped if peer in self]

    def stopped_s(self, peer: PeerName) -> float:
        """Return how many seconds ago a host's agent stopped, or 0 if it is running or the whole host is down."""
        health = self._probes.health(peer)
        if health is None or health.agent_silent_since is None or peer not in self:
            return 0.0
        return self._loop.time() - health.agent_silent_since

    def is_down(self, peer: PeerName) -> bool:
        """Return whether a host's tunnel, which once worked, has been silent for a while."""
        silent_since = self._silent_since.get(peer)
        if silent_since is None or self._loop.time() < silent_since + DOWN_AFTER_S:
            return False
        health = self._probes.health(peer)
        return health is not None and health.silent

    async def without_gossip(self) -> list[PeerName]:
        """Return the hosts that have a working tunnel to this host but whose agents cannot be reached.

        These hosts would miss an update to this host's record, such as a new WireGuard key. Asking the mesh is not
        enough, because a paused agent stays reachable for a while. So all tunnels are probed first.
        """
        for peer in self._peers.ranges:
            self._probes.feed(ProbeTunnel(peer))
        sending_s = len(self._peers.ranges) / LATER_PROBES_PER_SECOND_MAX
        await asyncio.sleep(SURVEY_S + sending_s)

        reachable = frozenset(self._mesh.reachable())
        cut_off = []
        for peer in self._peers.ranges:
            health = self._probes.health(peer)
            if health is None or not health.is_alive:
                continue
            if peer not in reachable or health.agent_silent_since is not None:
                cut_off.append(peer)
        return sorted(cut_off)

    def _on_peers_changed(self) -> None:
        now = self._loop.time()
        self._reachable_since = {peer: self._reachable_since.get(peer, now) for peer in self._mesh.reachable()}
        self._silent_since = {peer: since for peer, since in self._silent_since.items() if peer in self._peers.ranges}

    def _on_tunnel_event(self, event: TunnelEvent) -> None:
        match event:
            case TunnelSilent(peer=peer):
                self._tunnel_went_silent(peer)
            case TunnelAlive(peer=peer, is_first=is_first):
                self._tunnel_answered(peer, is_first=is_first)

    def _tunnel_went_silent(self, peer: PeerName) -> None:
        health = self._probes.health(peer)
        if health is None or health.last_answer is None:
            # A tunnel that has never worked says nothing about its host.
            return
        self._silent_since.setdefault(peer, self._loop.time())
        self.changed.notify()
        # No event marks the moment at which `is_down` becomes true.
        self._loop.call_later(DOWN_AFTER_S, self.changed.notify)

    def _tunnel_answered(self, peer: PeerName, *, is_first: bool) -> None:
        was_stopped = peer in self._stopped
        is_stopped = peer in self
        if is_first or is_stopped != was_stopped:
            self._silent_since.pop(peer, None)
            self._stopped = {name for name in (*self._stopped, peer) if name in self}
            self.changed.notify()
