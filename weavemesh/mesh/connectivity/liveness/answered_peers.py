"""Saves the names of proven peers, so that Sybil hosts cannot crowd them out of the peer table after a restart."""

from functools import partial
from logging import WARNING

from gossip import PeerName
from weavemesh.base import state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.service import Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.mesh.connectivity.events import TunnelAlive
from weavemesh.mesh.connectivity.probing.probe_service import TunnelEvent, TunnelProbes
from weavemesh.mesh.peers.table import PeerTable


def read_answered(folder: StateDirectory) -> list[PeerName]:
    """Return the saved names of proven peers. An unreadable file is ignored, because probing rebuilds the list."""
    try:
        content = folder.read(state_files.ANSWERED) or b""
        return [PeerName(name) for name in content.decode(errors="replace").split()]
    except UserError as error:
        log(WARNING, Event.STATE_UNUSABLE, file=state_files.ANSWERED.path(folder.path), reason=error.sentence)
        return []


class AnsweredPeers(Service):
    """Marks a peer as proven in the peer table when it first answers a probe, and saves the list of proven peers."""

    def __init__(self, probes: TunnelProbes, peers: PeerTable, folder: StateDirectory) -> None:
        self._peers = peers
        self._file = Autosave(
            lambda: "\n".join(sorted(peers.lineages.answered)).encode(), partial(folder.write, state_files.ANSWERED)
        )
        self._answered = frozenset(peers.lineages.answered)
        probes.news.watch(self._on_tunnel_event)
        peers.watch(self._on_peers_changed)

    async def run(self) -> None:
        try:
            await self._file.run()
        finally:
            await self._file.save_now()

    def _on_peers_changed(self) -> None:
        """Save the list when a peer has dropped out of it, because it owns no addresses any more."""
        if not self._answered <= self._peers.lineages.answered:
            self._file.changed()
        self._answered = frozenset(self._peers.lineages.answered)

    def _on_tunnel_event(self, event: TunnelEvent) -> None:
        if isinstance(event, TunnelAlive) and self._peers.answered(PeerName(event.peer)):
            self._file.changed()
