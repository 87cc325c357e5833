"""Ranks the networks over which a direct path can lead. These are pure functions, and `choice` acts on them.

Providers bill public traffic, so a private network that both hosts are on is best. The obvious test is whether their
addresses lie in the same private subnet. It fails both ways: two homes use the same subnet without any connection, and
the hosts of one cloud network often have different subnets, or none but a /32.

So only the response to a check proves a network. It comes from the peer itself, and says from which address the check
has arrived. Subnets merely suggest where further checks are worth sending.
"""

from enum import IntEnum, auto
from ipaddress import ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.types import Endpoint, IPAddress, IPNetwork
from weavemesh.mesh.peers.peer import PathPeer

PRIVATE_RANGES: Final = tuple(
    ip_network(text) for text in ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")
)
"""The ranges of RFC 1918, RFC 6598 and RFC 4193. Python's `is_private` also includes the ranges for documentation."""
SITE_PREFIX_LENGTHS: Final = {4: 16, 6: 48}
"""For each address family, the usual size of a network that is divided into subnets, such as a cloud's VPC."""


class Network(IntEnum):
    """The kind of network over which a direct path leads. Lower values are preferred."""

    ADVERTISED_PRIVATE = auto()
    """Both ends have private addresses, and at least one of these was given with `--advertise`. It may be a VPN."""
    PRIVATE = auto()
    """Both ends have private addresses, and neither belongs to a VPN."""
    ADVERTISED = auto()
    """The address of at least one end was given with `--advertise`."""
    OTHER = auto()


class OwnNetworks(Struct, frozen=True, kw_only=True):
    """This host's addresses, and the networks that they belong to."""

    addresses: frozenset[IPAddress] = frozenset()
    """The addresses on its interfaces. The bridges of container engines are left out."""
    vpn_addresses: frozenset[IPAddress] = frozenset()
    """Those of them that belong to the tunnels of other software."""
    subnets: tuple[IPNetwork, ...] = ()
    """The subnets of the remaining ones."""
    advertised: frozenset[IPAddress] = frozenset()


def network_of(own: OwnNetworks, peer: PathPeer, endpoint: Endpoint, *, source: IPAddress) -> Network:
    """Return the network of the path to `endpoint`, where the peer has seen a check arrive from `source`."""
    is_advertised = endpoint in peer.advertised or source in own.advertised
    # Behind a NAT, or in the mesh's own tunnel, a check gets a source that is none of these.
    is_own_source = source in own.addresses or source in own.advertised
    if is_own_source and is_private(source) and is_private(endpoint.address):
        if is_advertised:
            return Network.ADVERTISED_PRIVATE
        if source not in own.vpn_addresses and endpoint not in peer.on_vpns:
            return Network.PRIVATE
    return Network.ADVERTISED if is_advertised else Network.OTHER


def expected_network(own: OwnNetworks, peer: PathPeer, endpoint: Endpoint) -> Network:
    """Return the network that a response from `endpoint` would probably prove.

    Nothing is expected of a private address that this host has no apparent way to. A check would leave through the
    public interface, and some providers take that for a scan.
    """
    address = endpoint.address
    if not is_private(address):
        return Network.ADVERTISED if endpoint in peer.advertised else Network.OTHER
    if address in own.addresses:
        # Both hosts have this address, so it leads only to this one.
        return Network.OTHER
    if endpoint in peer.advertised:
        has_private_address = any(is_private(ours) for ours in own.addresses if ours.version == address.version)
        return Network.ADVERTISED_PRIVATE if has_private_address else Network.OTHER
    is_nearby = any(address in _site_of(subnet) for subnet in own.subnets)
    return Network.PRIVATE if is_nearby and endpoint not in peer.on_vpns else Network.OTHER


def is_private(address: IPAddress) -> bool:
    return any(address in private_range for private_range in PRIVATE_RANGES)


def _site_of(subnet: IPNetwork) -> IPNetwork:
    """Return the larger network that probably contains a subnet and its neighbours.

    >>> _site_of(ip_network("10.0.3.2/32")), _site_of(ip_network("10.0.0.0/8"))
    (IPv4Network('10.0.0.0/16'), IPv4Network('10.0.0.0/8'))
    """
    return subnet.supernet(new_prefix=min(subnet.prefixlen, SITE_PREFIX_LENGTHS[subnet.version]))
