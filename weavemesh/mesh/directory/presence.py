"""Decides which hosts are up, and therefore whose names resolve."""

import asyncio
from collections.abc import Iterable
from typing import Final

from gossip import Mesh, PeerName
from weavemesh.mesh.connectivity.liveness.stopped_agents import StoppedAgents
from weavemesh.mesh.connectivity.probing.probe_service import TunnelProbes
from weavemesh.mesh.peers.table import PeerTable

START_GRACE_S: Final = 5.0
"""Time after the agent starts during which all hosts are assumed to be reachable, while control links are opened."""
AGENT_LOST_S: Final = 40.0
"""How long a host's agent may be stopped before the mesh's DNS omits the host's pods from Kubernetes Services.

This is long enough for an upgrade. Kubernetes waits about as long for an unresponsive kubelet.
"""
AGENT_GONE_S: Final = 300.0
"""The same limit for names that no other pod has. Kubernetes evicts the pods of a silent node after this time."""


class Presence:
    """Tracks which hosts are up, based on the state of their tunnels and control links."""

    def __init__(self, mesh: Mesh, peers: PeerTable, probes: TunnelProbes, stopped: StoppedAgents) -> None:
        self._mesh, self._peers, self._probes, self._stopped = mesh, peers, probes, stopped
        self.changed = stopped.changed
        self._reachable: frozenset[PeerName] = frozenset()
        self._clock = asyncio.get_running_loop().time
        self._began = self._clock()
        peers.watch(self._on_peers_changed)

    def is_up(self, peer: PeerName) -> bool:
        """Return whether the tunnel to a host answers or has answered recently, even if the host's agent is stopped.

        In a large mesh, the first probe may take minutes. Until then, it is sufficient that gossip reaches the host.
        """
        return not self._stopped.is_down(peer) and (self._is_reachable(peer) or self._has_answered(peer))

    def is_silent(self, peer: PeerName) -> bool:
        """Return whether a host is down, or its agent has been away for longer than a restart takes."""
        return not self.is_up(peer) or self.has_lost_agent(peer)

    def has_lost_agent(self, peer: PeerName) -> bool:
        """Return whether a host's tunnel works, but its agent has been unresponsive for at least `AGENT_LOST_S`.

        What such a host last published about its pods may be out of date. `kubeadm reset` leaves a node in this state.
        """
        return self._has_silent_agent(peer, AGENT_LOST_S)

    def is_agent_gone(self, peer: PeerName) -> bool:
        """Return whether a host's tunnel works, but its agent has been unresponsive for at least `AGENT_GONE_S`."""
        return self._has_silent_agent(peer, AGENT_GONE_S)

    def _has_silent_agent(self, peer: PeerName, duration_s: float) -> bool:
        # A slow agent answers no probe in time, but still publishes its changes while gossip reaches it.
        return peer not in self._reachable and self._stopped.stopped_s(peer) >= duration_s

    def keeps_names(self, peer: PeerName) -> bool:
        """Return whether a host's names are reserved for it.

        A proven host keeps its names while it is down. An unproven host, which may be a Sybil host, loses them as soon
        as it is unreachable.
        """
        return peer in self._peers.lineages.answered or self._is_reachable(peer)

    def unreachable(self, hosts: Iterable[PeerName]) -> set[PeerName]:
        """Return those of `hosts` that no control link reaches."""
        return set(hosts) - self._reachable - {self._peers.own_name}

    def _is_reachable(self, peer: PeerName) -> bool:
        return peer in self._reachable or peer == self._peers.own_name or self._clock() - self._began < START_GRACE_S

    def _has_answered(self, peer: PeerName) -> bool:
        health = self._probes.health(peer)
        return health is not None and health.last_answer is not None

    def _on_peers_changed(self) -> None:
        self._reachable = frozenset(self._mesh.reachable())
