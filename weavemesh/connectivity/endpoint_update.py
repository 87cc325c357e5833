"""Sets the endpoints of single peers on the tunnel device, between the full updates of `weavemesh.tunnel.apply`."""

import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

from msgspec import Struct

from weavemesh.base.types import Endpoint, IPAddress, PublicKey
from weavemesh.linux.wireguard.device import Device, ObservedPeer, SetPeer


class EndpointUpdate(Struct, frozen=True):
    """The new endpoint of one peer. A peer that the device does not have is ignored."""

    public_key: PublicKey
    endpoint: Endpoint
    send_keepalive: bool
    """Send a packet at once."""
    renew: bool
    """Without a session, start a new handshake at once, even if another endpoint was tried a moment ago."""


SESSION_S: Final = 150.0
"""A WireGuard session ends 180 s after its handshake (WireGuard paper, §6.1). An older one than this can be renewed
without loss.
"""


class DeviceEndpointUpdater:
    """Reads peers and sets their endpoints. DeviceError without a device, and if it refuses."""

    def __init__(self, device: Device, host_addresses: Callable[[], Awaitable[tuple[IPAddress, ...]]]) -> None:
        self._device = device
        self.host_addresses = host_addresses
        """Those at which others may reach this host, the most likely first."""

    async def peers(self) -> tuple[ObservedPeer, ...]:
        """The state of each peer on the device."""
        return (await self._device.read()).peers

    async def update_endpoints(self, updates: Sequence[EndpointUpdate]) -> None:
        """Apply the updates. An error in one of them may prevent the others."""
        # The state is read just before, because the allowed IPs may have changed.
        peers = await self.peers() if any(update.renew for update in updates) else ()
        present = {peer.public_key: peer for peer in peers}
        changes = [
            SetPeer(update.public_key, True, None, update.endpoint, (), handshake=update.send_keepalive)
            for update in updates
            if not (update.renew and await self._has_renewed(update, present.get(update.public_key)))
        ]
        if changes:
            await self._device.set_peers(changes)

    async def _has_renewed(self, update: EndpointUpdate, present: ObservedPeer | None) -> bool:
        """Remove the peer and add it again, unless it has a session; True if this was done."""
        if present is None or (present.last_handshake or 0.0) >= time.time() - SESSION_S:
            return False
        await self._device.renew_peer(
            SetPeer(
                update.public_key,
                exists=False,
                preshared_key=present.preshared_key,
                endpoint=update.endpoint,
                allowed_ips=present.allowed_ips,
                handshake=update.send_keepalive,
            )
        )
        return True
