"""Remembers when each host was last seen, also across restarts, and slows the traffic to dormant hosts (`absence`)."""

import asyncio
import time
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec import Struct

from gossip import NameDormant, PeerName
from weavemesh.base import state_files, supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.service import Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.mesh.connectivity.liveness.absence import RETRY_FOR_S, Absence, is_dormant, is_retried
from weavemesh.mesh.connectivity.probing.probe_service import TunnelProbes
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.control.record_time import stated_time
from weavemesh.mesh.peers.table import PeerTable

REVIEW_INTERVAL_S: Final = RETRY_FOR_S / 2
"""Interval at which the silent hosts are examined. It is short enough not to miss a retry."""
FIRST_REVIEW_AFTER_S: Final = 30.0
"""Time that all hosts get to answer after the agent has started, however long ago they were last seen."""
CONFIRMED_AFTER_S: Final = 5.0
"""How long a host must be reachable to count as seen. After a start, stored records can show a route to a dead host."""
SAVE_INTERVAL_S: Final = 600.0
"""Interval at which the times are saved while no host comes or goes. After a crash, they can be that much too early."""


class _Stored(Struct, frozen=True):
    seen_at: dict[str, float] = {}
    """The Unix time at which each peer was last seen."""


class AbsentPeers(Service):
    """Tracks for how long each owner of addresses has been silent."""

    def __init__(
        self, mesh: MeshService, peers: PeerTable, pool: AddressPool, probes: TunnelProbes, folder: StateDirectory
    ) -> None:
        self._mesh = mesh
        self._peers = peers
        self._pool = pool
        self._probes = probes
        self._clock = asyncio.get_running_loop().time
        self._stored = _load(folder)
        self._reachable_since: dict[PeerName, float] = {}
        self._agent_seen_at: dict[PeerName, float] = {}
        """When this run last saw each peer's agent, on the monotonic clock."""
        self._tunnel_seen_at: dict[PeerName, float] = {}
        """When the tunnel of each unreachable peer last answered in this run, on the monotonic clock."""
        self.dormant: frozenset[PeerName] = frozenset()
        self._paused: frozenset[PeerName] = frozenset()
        self._file = Autosave(self._encode, partial(folder.write, state_files.LAST_SEEN))
        peers.watch(self._on_peers_changed)

    def seen_before_start(self, peer: PeerName) -> float | None:
        """Return the Unix time of the last sign of a peer's agent. Return None if there is none, or one in this run.

        The peer's record can be more recent than the stored time, if this host was off or has joined later.
        """
        view = self._mesh.core.peer(peer)
        if view is None or peer in self._agent_seen_at:
            return None
        stated_at = stated_time(peer, view.summary or b"", view.addresses)
        return max(self._stored.seen_at.get(peer, 0.0), stated_at) or None

    async def run(self) -> None:
        try:
            await supervision.supervise(self._review_periodically, self._save_periodically, self._file.run)
        finally:
            self._file.changed()
            await self._file.save_now()

    async def _review_periodically(self) -> None:
        await asyncio.sleep(FIRST_REVIEW_AFTER_S)
        while True:
            self._review()
            await asyncio.sleep(REVIEW_INTERVAL_S)

    async def _save_periodically(self) -> None:
        while True:
            await asyncio.sleep(SAVE_INTERVAL_S)
            self._file.changed()

    def _on_peers_changed(self) -> None:
        now = self._clock()
        reachable = frozenset(self._mesh.core.reachable())
        lost = self._reachable_since.keys() - reachable
        self._note_reachable(lost)
        # Sybil hosts that come and go must not keep the disk busy.
        if not lost.isdisjoint(self._peers.lineages.answered):
            self._file.changed()
        self._reachable_since = {peer: self._reachable_since.get(peer, now) for peer in reachable}
        self._set_dormant(self.dormant - reachable, paused=self._paused - reachable)

    def _note_reachable(self, peers: Iterable[PeerName]) -> None:
        now = self._clock()
        for peer in peers:
            if now >= self._reachable_since[peer] + CONFIRMED_AFTER_S:
                self._agent_seen_at[peer] = now

    def _review(self) -> None:
        """Decide which hosts are dormant, and which of them get no checks and probes for now."""
        self._note_signs()
        unreachable = self._peers.ranges.keys() - self._reachable_since.keys() - {self._peers.own_name}
        removed = set[str](self._pool.allocator.gone() if unreachable else ())
        # An ephemeral host whose lease has expired needs a permanent one, however many others it reaches.
        is_alone = not self._reachable_since or self._peers.is_expired
        dormant = set()
        paused = set()
        for peer in unreachable:
            silent_s = self._silent_s(peer)
            if silent_s is None:
                continue
            absence = Absence(silent_s=silent_s, is_removed=peer in removed)
            if is_dormant(absence, is_alone=is_alone):
                dormant.add(peer)
                if not is_retried(absence):
                    paused.add(peer)
        self._set_dormant(frozenset(dormant), paused=frozenset(paused))

    def _note_signs(self) -> None:
        """Record which agents and tunnels answer now, and forget the peers that no longer own addresses."""
        owners = self._peers.ranges
        self._note_reachable(self._reachable_since)
        for peer in owners.keys() - self._reachable_since.keys():
            health = self._probes.health(peer)
            if health is None or health.last_answer is None:
                continue
            self._tunnel_seen_at[peer] = health.last_answer
            if health.is_alive and health.agent_silent_since is None:
                self._agent_seen_at[peer] = health.last_answer
        self._agent_seen_at = {peer: at for peer, at in self._agent_seen_at.items() if peer in owners}
        self._tunnel_seen_at = {peer: at for peer, at in self._tunnel_seen_at.items() if peer in owners}

    def _silent_s(self, peer: PeerName) -> float | None:
        """Return the time since the last sign of a peer's agent or tunnel, or None if there has never been one."""
        now = self._clock()
        ages_s = [now - times[peer] for times in (self._agent_seen_at, self._tunnel_seen_at) if peer in times]
        if (seen_at := self.seen_before_start(peer)) is not None:
            ages_s.append(time.time() - seen_at)
        return min(ages_s, default=None)

    def _set_dormant(self, dormant: frozenset[PeerName], *, paused: frozenset[PeerName]) -> None:
        if dormant != self.dormant:
            self.dormant = dormant
            self._mesh.feed(NameDormant(dormant))
        self._paused = paused
        self._peers.pause(paused)

    def _encode(self) -> bytes:
        self._note_signs()
        unix_offset_s = time.time() - self._clock()
        seen_at = {peer: at for peer, at in self._stored.seen_at.items() if peer in self._peers.ranges}
        seen_at.update((peer, at + unix_offset_s) for peer, at in self._agent_seen_at.items())
        return state_files.LAST_SEEN.encode(_Stored(seen_at))


def _load(folder: StateDirectory) -> _Stored:
    """Return the stored times. An unusable file is ignored, because the peers' records give an estimate."""
    with suppress(UserError):
        return folder.load(state_files.LAST_SEEN, _Stored) or _Stored()
    return _Stored()
