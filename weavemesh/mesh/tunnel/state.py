"""The desired and the observed state of a host's WireGuard device and its routes."""

from typing import Literal

from msgspec import Struct

from weavemesh.base.types import Endpoint, IPAddress, IPInterface, IPNetwork, PresharedKey, PrivateKey, PublicKey
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE
from weavemesh.linux.wireguard.device import ObservedPeer


class WireGuardPeer(Struct, frozen=True):
    """The desired state of one tunnel."""

    public_key: PublicKey
    preshared_key: PresharedKey | None
    endpoint: Endpoint | None
    """The peer's endpoint, or None to keep whatever endpoint the device has or learns."""
    allowed_ips: tuple[IPNetwork, ...]
    """Prefixes that the device routes to this peer, and the only source addresses that it accepts from the peer."""
    is_unproven: bool = False
    """True if the peer has never answered a probe. Such a peer can be changed or removed without first reading which
    endpoint WireGuard has learned for it.
    """


class Route(Struct, frozen=True, cache_hash=True):
    """A kernel route owned by weavemesh."""

    destination: IPNetwork
    kind: Literal["device", "unreachable"]
    """A `device` route leads into the tunnel device. An `unreachable` route rejects packets with an error."""
    source: IPAddress | None
    """Preferred source address for packets that this host originates, or None to let the kernel choose."""
    mtu: int | None = None
    """MTU of the route in bytes, or None to use the device's MTU."""
    yields: bool = False
    """True if the route gets a high metric, so that any route to the same network that another program has installed
    takes precedence. Routes to single addresses get that metric regardless.
    """
    table: int = MAIN_TABLE

    @property
    def key(self) -> tuple[IPNetwork, str, bool, int]:
        """What identifies the route in the kernel."""
        return self.destination, self.kind, self.yields, self.table


class DesiredState(Struct, frozen=True):
    """The desired state of this host's tunnel device and its routes."""

    interface: str
    mtu: int
    """MTU of the tunnel device in bytes."""
    private_key: PrivateKey
    listen_port: int
    addresses: tuple[IPInterface, ...]
    peers: tuple[WireGuardPeer, ...]
    routes: tuple[Route, ...]


class ObservedState(Struct, frozen=True):
    """The state of the tunnel device and its routes, as read from the kernel."""

    interface: str
    up: bool
    mtu: int
    private_key: PrivateKey | None
    """The device's private key, or None if the device has not been configured yet."""
    listen_port: int
    """The device's UDP port, or 0 if the device has not been configured yet."""
    addresses: tuple[IPInterface, ...]
    """The device's addresses, excluding link-local addresses, which the kernel manages."""
    peers: tuple[ObservedPeer, ...]
    routes: tuple[Route, ...]
    """The routes owned by weavemesh, excluding the routes to local pods."""
    userspace_offload: bool | None = None
    """Whether the running wireguard-go uses segmentation offload. None without wireguard-go."""
