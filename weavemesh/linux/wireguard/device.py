"""The abstract interface for reading and configuring a WireGuard device.

It is implemented by `kernel.py` and `userspace.py`. Addresses, MTU and routes are not WireGuard settings, so
`weavemesh.linux.netlink.rtnetlink` sets them for both implementations.
"""

import hashlib
from collections.abc import Sequence
from typing import Protocol

from msgspec import Struct

from weavemesh.base.errors import UserError
from weavemesh.base.problem import Code
from weavemesh.base.types import Endpoint, IPNetwork, PresharedKey, PrivateKey, PublicKey
from weavemesh.linux import codes


class ObservedPeer(Struct, frozen=True):
    """A WireGuard peer as read from the device, including its traffic counters."""

    public_key: PublicKey
    preshared_key: PresharedKey | None
    endpoint: Endpoint | None
    allowed_ips: tuple[IPNetwork, ...]
    last_handshake: float | None
    """Unix time of the last handshake in seconds, or None if there has been no handshake yet."""
    rx_bytes: int
    tx_bytes: int


DISCARD_KEY = PublicKey(hashlib.sha256(b"weavemesh: peer that takes allowed IPs away").digest())
"""Public key of the dummy peer that is used to remove allowed IPs from other peers. Its private key is unknown.

`weavemesh.mesh.tunnel.diff.DiscardAllowedIps` explains why such a peer is needed.
"""


class SetPeer(Struct, frozen=True):
    """A request to add or update a WireGuard peer. None or () leaves a setting unchanged."""

    public_key: PublicKey
    exists: bool
    """True if the peer existed when the device was last read. The request then only updates the peer, and does not
    recreate it if it has been removed since.
    """
    preshared_key: PresharedKey | None
    endpoint: Endpoint | None
    allowed_ips: tuple[IPNetwork, ...]
    """Allowed IPs to add to the peer's existing allowed IPs."""
    handshake: bool = False
    """True to start a handshake immediately, instead of when the first packet is sent."""


class DeviceState(Struct, frozen=True):
    """The settings and peers of a WireGuard device."""

    private_key: PrivateKey | None
    listen_port: int
    peers: tuple[ObservedPeer, ...]


class DeviceError(UserError):
    """A WireGuard implementation rejected a request or did not respond."""

    def __init__(
        self,
        sentence: str,
        *,
        remedy: str = "if this persists, delete the device with `ip link del NAME`: the agent creates it again",
        code: Code = codes.TUNNEL_DEVICE_FAILED,
    ) -> None:
        super().__init__(sentence, remedy=remedy, code=code)


def port_is_taken(port: int | None = None) -> DeviceError:
    """Return the error to raise when another process has bound the device's UDP port."""
    return DeviceError(
        f"{f'UDP port {port}' if port else 'the UDP port'} is taken by another process",
        remedy="stop that process, or choose another port for TCP and UDP with `weavemesh set --port PORT`",
        code=codes.UDP_PORT_TAKEN,
    )


class Device(Protocol):
    """A WireGuard device, identified by its interface name. Methods raise DeviceError if the implementation fails."""

    datapath: str
    link_kind: str
    """Link type of the network interface: `wireguard` or `tun`."""

    def is_held(self) -> bool:
        """Return whether a separate Kubernetes pod, not the agent, runs wireguard-go or is about to start it."""
        ...

    async def is_created_externally(self) -> bool:
        """Return whether another process creates the interface.

        If so, the caller must not delete an existing interface, and `create` only waits for it to appear.
        """
        ...

    async def create(self) -> None:
        """Create the interface. Its name must not be in use."""
        ...

    async def is_served(self) -> bool:
        """Return whether the existing interface works as a WireGuard device, which may need a running process."""
        ...

    async def read(self) -> DeviceState:
        """Return the device's settings, and its peers with their counters."""
        ...

    async def configure(self, *, private_key: PrivateKey | None, listen_port: int | None) -> None:
        """Set the private key and the listen port. None leaves a setting unchanged."""
        ...

    async def set_peers(self, changes: Sequence[SetPeer]) -> None:
        """Add or update peers in the given order. After an error, some of the changes may have been applied."""
        ...

    async def renew_peer(self, peer: SetPeer) -> None:
        """Remove a peer and add it again in a single request.

        This cancels any handshake in progress, so that a new handshake can start immediately.
        """
        ...

    async def discard_allowed_ips(self, allowed_ips: tuple[IPNetwork, ...]) -> None:
        """Remove the given allowed IPs from whichever peers have them."""
        ...

    async def remove_peer(self, public_key: PublicKey) -> None:
        """Remove a peer if it exists."""
        ...

    async def close(self) -> None:
        """Release this object's resources, leaving the device in place."""
        ...
