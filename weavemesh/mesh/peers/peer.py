"""Data types that hold what is needed to configure a tunnel to a peer, and to find a path to it."""

from ipaddress import IPv4Network
from typing import Final

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress, PresharedKey, PublicKey

STREAM_NETWORK: Final = IPv4Network("127.87.0.0/16")
"""Range of the loopback addresses that represent peers reached over a stream (tunnel packets carried over TCP)."""


def is_stream_address(address: IPAddress) -> bool:
    """Return whether an address is the local loopback address of a stream, which is meaningless to other hosts."""
    return address in STREAM_NETWORK


class PlannedPeer(Struct, frozen=True, cache_hash=True):
    """The keys and endpoints needed to configure a tunnel to a peer."""

    name: PeerName
    public_key: PublicKey
    preshared_key: PresharedKey | None
    endpoints: tuple[Endpoint, ...]
    """The peer's candidate endpoints, most likely first. Empty if the peer has to contact this host first."""


class PathPeer(Struct, frozen=True):
    """The information about a peer that the path finder needs."""

    endpoints: tuple[Endpoint, ...]
    """The peer's candidate endpoints, most likely first."""
    relay_ports: range
    """UDP ports of the peer's relay. Empty if the peer is not a relay."""
    reachable: bool
    """True if the peer is currently reachable over control links."""
    own: tuple[Endpoint, ...] = ()
    """Endpoints on the peer's own interfaces. A peer that responds at one of them is not behind a NAT."""
    is_dialled: bool = False
    """True if this host has dialled a control link to the peer, so dialling a stream will probably succeed too."""
    advertised: tuple[Endpoint, ...] = ()
    """The endpoints that the peer's operator has given with `--advertise`."""
    on_vpns: tuple[Endpoint, ...] = ()
    """Those of its own endpoints that belong to the tunnels of other software."""
