"""Updates the endpoints of individual WireGuard peers between the full reconciliations of `mesh.tunnel.apply`."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Container, Mapping, Sequence
from typing import Final

from msgspec import Struct

from weavemesh.base.types import Endpoint, IPAddress, PublicKey
from weavemesh.linux.wireguard.device import Device, ObservedPeer, SetPeer


class EndpointUpdate(Struct, frozen=True):
    """A new endpoint for one WireGuard peer. The update is ignored if the peer is not configured on the device."""

    public_key: PublicKey
    endpoint: Endpoint
    send_keepalive: bool
    """True to send a packet immediately. Without a session this starts a handshake, unless one began in the last 5 s.
    """


SESSION_S: Final = 150.0
"""Age beyond which a WireGuard session may be discarded to force a new handshake. Little is lost by then, because
sessions expire 180 s after their handshake (WireGuard paper, §6.1).
"""


class DeviceEndpointUpdater:
    """Reads WireGuard peers and sets their endpoints. Raises DeviceError if the device is missing or rejects a call."""

    def __init__(
        self, device: Device, host_addresses: Callable[[], Awaitable[tuple[IPAddress, ...]]], *, applying: asyncio.Lock
    ) -> None:
        """Create an updater for `device`. Other code holds the lock `applying` while it reconfigures the device's
        peers.
        """
        self._device = device
        self._applying = applying
        self.host_addresses = host_addresses
        """Returns the addresses at which other hosts may be able to reach this host, most likely first."""

    async def peers(self) -> tuple[ObservedPeer, ...]:
        """Return the current state of every peer on the device."""
        return (await self._device.read()).peers

    async def update_endpoints(self, updates: Sequence[EndpointUpdate]) -> None:
        """Apply the endpoint updates as one batch. If one update fails, the others may not be applied."""
        await self._device.set_peers(
            [
                SetPeer(update.public_key, True, None, update.endpoint, (), handshake=update.send_keepalive)
                for update in updates
            ]
        )

    async def renew_sessions(self, public_keys: Container[PublicKey]) -> None:
        """Force a handshake with each given peer that has no recent session, bypassing WireGuard's retry timer."""
        async with self._applying:
            for peer in await self.peers():
                is_old = (peer.last_handshake or 0.0) < time.time() - SESSION_S
                if peer.public_key in public_keys and is_old:
                    await self._add_again(peer, peer.endpoint)

    async def discard_sessions(self, endpoints: Mapping[PublicKey, Endpoint]) -> None:
        """Discard even a recent session of each given peer, and start a handshake at the given endpoint."""
        async with self._applying:
            for peer in await self.peers():
                if peer.public_key in endpoints:
                    await self._add_again(peer, endpoints[peer.public_key])

    async def _add_again(self, peer: ObservedPeer, endpoint: Endpoint | None) -> None:
        """Remove and re-add a peer, which also aborts any handshake in progress (see `timing.RENEW_AFTER_S`).

        The caller must hold the lock since it has read `peer`. Otherwise the tunnel service could change the peer's
        allowed IPs in between, and this would restore the old values.
        """
        await self._device.renew_peer(
            SetPeer(peer.public_key, False, peer.preshared_key, endpoint, peer.allowed_ips, handshake=True)
        )
