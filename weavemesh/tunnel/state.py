"""The desired and the observed state of a host's WireGuard device and its routes."""

from ipaddress import IPv4Network, IPv6Network
from typing import Literal

from msgspec import Struct

from weavemesh.base.types import Endpoint, IPAddress, IPInterface, IPNetwork, PresharedKey, PrivateKey, PublicKey
from weavemesh.linux.wireguard.device import ObservedPeer


class WireGuardPeer(Struct, frozen=True):
    """The desired state of one tunnel."""

    public_key: PublicKey
    preshared_key: PresharedKey | None
    endpoint: Endpoint | None
    """None keeps the endpoint that the device has or learns."""
    allowed_ips: tuple[IPNetwork, ...]
    """The device sends packets to these addresses to the peer, and accepts only packets from them."""
    is_unproven: bool = False
    """The tunnel has never answered, so the device has learned nothing that must be kept."""


class Route(Struct, frozen=True, cache_hash=True):
    """One of our routes."""

    destination: IPNetwork
    kind: Literal["device", "unreachable"]
    """`device`: into the tunnel device; `unreachable`: dropped with an error to the sender."""
    source: IPAddress | None
    """The source address of this host's own packets to the destination. None: the kernel chooses."""
    mtu: int | None = None
    """In bytes. None: the device's MTU is the limit."""


class DesiredState(Struct, frozen=True):
    """The desired state of this host's tunnel device and its routes."""

    interface: str
    mtu: int
    """In bytes."""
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
    """None for a new device."""
    listen_port: int
    """0 for a new device."""
    addresses: tuple[IPInterface, ...]
    """Without link-local addresses, which the kernel manages."""
    peers: tuple[ObservedPeer, ...]
    routes: tuple[Route, ...]
    """Our routes, without those to pods of this host."""


def render(state: ObservedState) -> str:
    """The state as text, for people and for tests. It has no counters and times, and no keys that are secret."""
    condition = f"{'up' if state.up else 'down'} mtu {state.mtu} port {state.listen_port}"
    lines = [f"interface {state.interface} {condition} key {'set' if state.private_key else 'none'}"]
    lines += [f"  address {address}" for address in sorted(state.addresses, key=_by_family)]
    for peer in sorted(state.peers, key=lambda peer: peer.public_key):
        endpoint = peer.endpoint.text() if peer.endpoint else "none"
        secret = "set" if peer.preshared_key else "none"
        lines.append(f"  peer {peer.public_key.text()} endpoint {endpoint} preshared {secret}")
        lines += [f"    allowed {network}" for network in sorted(peer.allowed_ips, key=_by_family)]
    lines += [
        f"  route {route.destination} {route.kind}{f' src {route.source}' if route.source else ''}"
        f"{f' mtu {route.mtu}' if route.mtu else ''}"
        for route in sorted(state.routes, key=lambda route: (route.kind, _by_family(route.destination)))
    ]
    return "\n".join(lines) + "\n"


def _by_family(item: IPNetwork | IPInterface) -> tuple[int, int, int]:
    network = item if isinstance(item, IPv4Network | IPv6Network) else item.network
    address = network.network_address if network is item else item.ip  # type: ignore[union-attr]  # narrowed above
    return item.version, int(address), network.prefixlen
