"""Batches endpoint changes for the WireGuard device, and forces a handshake if no session forms on a new path."""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress

from msgspec import Struct

from gossip import PeerName
from gossip.adaptive_timeout import AdaptiveTimeout
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import Endpoint
from weavemesh.linux.wireguard.device import DeviceError
from weavemesh.mesh.connectivity.device.endpoint_update import DeviceEndpointUpdater, EndpointUpdate
from weavemesh.mesh.connectivity.timing import RENEW_AFTER_S
from weavemesh.mesh.limits.lineages import LineageOf
from weavemesh.mesh.limits.pace import Pace
from weavemesh.mesh.peers.peer import PlannedPeer


class _Change(Struct, frozen=True):
    endpoint: Endpoint
    send_keepalive: bool


class EndpointQueue:
    """A queue of pending endpoint changes, which `run` applies to the WireGuard device."""

    def __init__(
        self, tunnel: DeviceEndpointUpdater, *, own_name: PeerName, lineage_of: LineageOf, timeouts: AdaptiveTimeout
    ) -> None:
        self._tunnel = tunnel
        self._name = own_name
        self._lineage_of = lineage_of
        self._timeouts = timeouts
        self.peers: Mapping[PeerName, PlannedPeer] = {}
        """The peers configured on the device. Queued endpoints for any other peer are ignored."""
        self.keepalive_sent: Notifier[PeerName, Endpoint] = Notifier("a new path")
        self._waiting: dict[PeerName, _Change] = {}
        self._renew_at: dict[PeerName, float] = {}
        """When to force a handshake with each peer, unless its tunnel has a session by then."""
        self._discarded: set[PeerName] = set()
        """The peers whose sessions are discarded with the next batch, even if they are recent."""
        self._urgent: set[PeerName] = set()
        """The peers with which a handshake is forced with the next batch, unless they have a session."""
        self._added = asyncio.Event()
        self._pace = Pace()

    def add(
        self, peer: PeerName, endpoint: Endpoint, *, send_keepalive: bool, renew: bool = False, is_urgent: bool = False
    ) -> None:
        """Queue a change of the peer's WireGuard endpoint, replacing any pending change for that peer.

        A keepalive is sent if either change has `send_keepalive` set. `renew` discards the session. `is_urgent`
        forces a handshake at once if there is none.
        """
        if is_urgent:
            self._urgent.add(peer)
        if renew:
            self._discarded.add(peer)
        if peer in self._waiting and self._waiting[peer].send_keepalive:
            send_keepalive = True
        self._waiting[peer] = _Change(endpoint, send_keepalive)
        self._pace.note(self._lineage_of(peer))
        self._added.set()

    def tunnel_answered(self, peer: PeerName) -> None:
        """Cancel the forced handshake with a peer whose tunnel has a session, which saves a read of the device."""
        self._renew_at.pop(peer, None)

    async def run(self) -> None:
        """Apply queued endpoint changes and force any handshakes that are due, until cancelled."""
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(self._renew_at.values(), default=None)):
                    await self._added.wait()
            await self._pace.wait(len(self.peers))
            self._added.clear()
            await self._set_endpoints()
            await self._renew_sessions()

    async def _set_endpoints(self) -> None:
        updates = {
            peer: EndpointUpdate(self.peers[peer].public_key, change.endpoint, change.send_keepalive)
            for peer, change in self._waiting.items()
            if peer in self.peers
        }
        discarded = self._discarded & self.peers.keys()
        urgent = self._urgent
        self._waiting = {}
        self._discarded = set()
        self._urgent = set()
        if updates:
            await self._apply_batch(list(updates.values()))
        if discarded:
            moved = {updates[peer].public_key: updates[peer].endpoint for peer in discarded}
            with suppress(DeviceError):
                await self._tunnel.discard_sessions(moved)
        await self._renew(urgent)
        renew_at = asyncio.get_running_loop().time() + self._timeouts.extend(RENEW_AFTER_S)
        self._renew_at |= dict.fromkeys(discarded, renew_at)
        for peer, update in updates.items():
            if update.send_keepalive:
                self.keepalive_sent.notify(peer, update.endpoint)
                # Only the end whose name sorts first forces a handshake, so that the two ends do not both start one.
                if self._name < peer:
                    self._renew_at[peer] = renew_at

    async def _apply_batch(self, updates: Sequence[EndpointUpdate]) -> None:
        is_applied = await self._apply(updates)
        if not is_applied and len(updates) > 1:
            # A single bad update can fail the whole batch, so retry each update separately.
            for update in updates:
                await self._apply([update])

    async def _apply(self, updates: Sequence[EndpointUpdate]) -> bool:
        try:
            await self._tunnel.update_endpoints(updates)
        # The WireGuard device may not exist yet. That is harmless, because it will be created with these endpoints.
        except DeviceError:
            return False
        return True

    async def _renew_sessions(self) -> None:
        now = asyncio.get_running_loop().time()
        due = [peer for peer, renew_at in self._renew_at.items() if renew_at <= now]
        for peer in due:
            del self._renew_at[peer]
        await self._renew(due)

    async def _renew(self, peers: Iterable[PeerName]) -> None:
        if public_keys := {self.peers[peer].public_key for peer in peers if peer in self.peers}:
            # A failure is harmless, because WireGuard retries the handshake on its own.
            with suppress(DeviceError):
                await self._tunnel.renew_sessions(public_keys)
