"""Builds the nftables table that closes the bridge addresses of mesh containers, where no ingress rule applies.

Before version 28, Docker leaves this to the policy of FORWARD, which does not stop pods, and is ACCEPT on a router.
"""

from collections.abc import Iterable
from ipaddress import ip_interface

from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE
from weavemesh.linux import claims
from weavemesh.linux.nftables import rules as nft
from weavemesh.mesh.directory.model import Description


def table(containers: Iterable[Description], *, bridges: Iterable[str]) -> nft.Table:
    """Build the table. It admits replies, published ports, and the traffic within each of the containers' `bridges`."""
    addresses = [ip_interface(text).ip for docker in containers for text in docker.bridged if text not in docker.routed]
    # The gateway bridge is closed as a whole, because dockerd reveals an address only after the container has started.
    forward: list[nft.Rule] = [(nft.oifname(GATEWAY_BRIDGE), nft.goto("closed"))]
    sets = []
    for version, kind in nft.ADDRESS_TYPES.items():
        sets.append(nft.set_of(f"addresses{version}", kind, (ip for ip in addresses if ip.version == version)))
        forward.append((nft.is_in(nft.DADDR[version], f"addresses{version}"), nft.goto("closed")))
    closed = (
        *((nft.iifname(name), nft.oifname(name), nft.ACCEPT) for name in sorted({GATEWAY_BRIDGE, *bridges})),
        (nft.CT_STATE_INVALID_OR_UNTRACKED, nft.DROP),
        (nft.CT_FROM_CLIENT, nft.no(nft.CT_STATUS_DNAT), nft.DROP),
    )
    chains = nft.Chain("closed", closed), nft.base_chain(claims.TO_BRIDGE, forward)
    return nft.Table(claims.BRIDGE_ADDRESSES.name, chains, tuple(sets))
