"""Which hosts are there, so that their names count."""

import asyncio
from typing import Final

from gossip import Mesh, PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.connectivity.probe_service import TunnelNews, TunnelProbes
from weavemesh.connectivity.stopped_agents import StoppedAgents
from weavemesh.connectivity.tunnel_prober import TunnelAlive, TunnelDead
from weavemesh.peers.peer import ProbeName
from weavemesh.peers.table import PeerTable

SILENT_S: Final = 5.0
"""The names of a host still count for this time after its tunnel was silent: the path may be changing."""


class Presence:
    """Follows the tunnels and the control links."""

    def __init__(self, mesh: Mesh, peers: PeerTable, probes: TunnelProbes, stopped: StoppedAgents) -> None:
        self._mesh, self._peers, self._probes, self._stopped = mesh, peers, probes, stopped
        self.changed = Notifier[()]("news of a name")
        self._silent_since: dict[PeerName, float] = {}
        """The hosts whose tunnels have stopped answering."""
        self._reachable: frozenset[PeerName] = frozenset()
        self._loop = asyncio.get_running_loop()
        self._began = self._loop.time()
        probes.news.watch(self._on_tunnel_news)
        stopped.changed.watch(self.changed.notify)
        peers.watch(self._on_peers_changed)

    def is_there(self, peer: PeerName) -> bool:
        """Whether the tunnel to a host answers, or has answered shortly before. Its agent may be stopped.

        In a large mesh, the first probe may take minutes. Until then, it is enough that gossip reaches the host.
        """
        if peer in self._stopped:
            return True
        silent_since = self._silent_since.get(peer)
        if silent_since is not None:
            return self._loop.time() - silent_since < SILENT_S
        return self._is_reachable(peer) or self._has_answered(peer)

    def keeps_names(self, peer: PeerName) -> bool:
        """Whether the names of a host are taken, even if it is not there. Invented hosts lose them when they leave."""
        return peer in self._peers.lineages.answered or self._is_reachable(peer)

    def _is_reachable(self, peer: PeerName) -> bool:
        return peer in self._reachable or peer == self._peers.own_name or self._loop.time() - self._began < SILENT_S

    def _has_answered(self, peer: PeerName) -> bool:
        health = self._probes.health(peer)
        return health is not None and health.last_answer is not None

    def _on_tunnel_news(self, news: TunnelNews) -> None:
        match news:
            case TunnelDead(peer=peer):
                self._silent_since.setdefault(PeerName(peer), self._loop.time())
                self._loop.call_later(SILENT_S, self.changed.notify)
            case TunnelAlive(peer=peer, is_first=True):
                self._silent_since.pop(PeerName(peer), None)
                self.changed.notify()

    def _on_peers_changed(self) -> None:
        reachable, ranges = frozenset(self._mesh.reachable()), self._peers.ranges
        for peer in filter(self._has_answered, self._reachable - reachable):
            self._probes.probe_now(ProbeName(peer))
        self._reachable = reachable
        self._silent_since = {peer: since for peer, since in self._silent_since.items() if peer in ranges}
