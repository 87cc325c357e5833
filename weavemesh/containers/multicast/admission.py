"""Builds the nftables table that validates incoming multicast packets from other hosts. This module does no I/O.

The packets are encapsulated in VXLAN, and WireGuard authenticates only their outer source address. This table checks
that a packet comes from a host rather than from one of its pods, that the host owns the inner source address, and that
the host stays within its rate limit. The table runs after the kernel has reassembled the outer fragments.
"""

from collections.abc import Collection
from ipaddress import IPv4Address, IPv4Network, IPv6Network, collapse_addresses
from typing import Final

from weavemesh.containers.multicast import device
from weavemesh.containers.multicast.all_members import HostMembers
from weavemesh.containers.multicast.part_cache import PartCache
from weavemesh.linux import claims
from weavemesh.linux.firewalls.iptables import MULTICAST_PORT
from weavemesh.linux.nftables import frames
from weavemesh.linux.nftables import rules as nft
from weavemesh.mesh.peers.ipv6 import embedded_network

PACKETS_PER_SECOND_MAX: Final = 250_000
"""Maximum rate of multicast packets accepted from each host, equivalent to 2.6 Gbit/s of video. The burst size is one
second's worth.
"""
TOO_FAST, FOREIGN_SOURCE = "too-fast", "foreign-source"
"""Names of the nftables chains that count and drop multicast packets that exceed the rate limit or have a spoofed
source address. TOO_FAST also names the set that counts the excess packets of each sending host.
"""

_ETHER_TYPE: Final = 8 + 8 + 12
"""Offset of the inner EtherType, which follows the UDP header, the VXLAN header and two MAC addresses."""
_SOURCES: Final = {4: _ETHER_TYPE + 2 + 12, 6: _ETHER_TYPE + 2 + 8}


def table(hosts: Collection[HostMembers], *, interface: str, prefix: IPv6Network, cache: PartCache) -> nft.Table:
    """Return the nftables table that accepts multicast packets only from `hosts`.

    `interface` is the name of the tunnel device, and `prefix` is the mesh's IPv6 prefix.
    """
    only = nft.iifname(interface), nft.match("ip ttl", device.TTL), nft.match("udp sport", device.SOURCE_PORTS)
    arriving = (nft.match("udp dport", MULTICAST_PORT), nft.goto("from-hosts"))
    by_host = {host.address: cache(_from_host, host.address, host.blocks, prefix) for host in hosts}
    chains = (
        nft.base_chain(claims.MULTICAST_INPUT, (arriving,)),
        nft.Chain("from-hosts", ((*only, nft.vmap("ip saddr", "hosts")), (nft.DROP,))),
        nft.Chain(TOO_FAST, ((nft.is_in("ip saddr", TOO_FAST),), (nft.COUNTER, nft.DROP))),
        nft.Chain(FOREIGN_SOURCE, ((nft.COUNTER, nft.DROP),)),
        *by_host.values(),
    )
    verdicts: dict[tuple[nft.Value, ...], nft.Value] = {
        (host,): nft.goto(chain.name) for host, chain in by_host.items()
    }
    maps = (
        nft.Map("hosts", (nft.IPV4_ADDR,), nft.VERDICT, verdicts),
        nft.set_of(TOO_FAST, nft.IPV4_ADDR, by_host, has_counters=True),
    )
    return nft.Table(claims.ADMISSION.name, chains, maps)


def _from_host(address: IPv4Address, blocks: tuple[IPv4Network, ...], prefix: IPv6Network) -> nft.Chain:
    owned = (
        (
            nft.carried(_ETHER_TYPE, frames.ETHER_TYPES[network.version]),
            nft.carried(_SOURCES[network.version], network[0].packed, bits=network.prefixlen),
            nft.ACCEPT,
        )
        for block in collapse_addresses(blocks)
        for network in (block, embedded_network(prefix, block))
    )
    too_fast = nft.limit_over(PACKETS_PER_SECOND_MAX), nft.goto(TOO_FAST)
    return nft.Chain(f"from/{address}", (too_fast, *owned, (nft.goto(FOREIGN_SOURCE),)))
