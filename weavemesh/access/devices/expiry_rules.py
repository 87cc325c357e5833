"""Builds the nftables rules with which the kernel ends a device's access, even if no agent runs.

The rules compare the wall clock for each packet, so they also end open connections. A set element with a timeout would
not do: it stops counting during a suspend, and starts again whenever a saved ruleset is loaded.
"""

from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address

from msgspec.structs import replace

from weavemesh.access.devices.expiry import Expiry
from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.nftables import rules as nft


def with_expiries(table: nft.Table, expiries: Mapping[IPv4Address, Expiry], *, mesh: Sequence[IPNetwork]) -> nft.Table:
    """Add the rules for the devices at these addresses to the devices' table."""
    if not expiries:
        return table
    chains = {address: _chain(address, expiry) for address, expiry in expiries.items()}
    maps = {
        network.version: nft.Map(
            f"expiring{network.version}",
            (nft.ADDRESS_TYPES[network.version],),
            nft.VERDICT,
            {(network[0].packed[:-4] + address.packed,): nft.goto(chain.name) for address, chain in chains.items()},
        )
        for network in mesh
    }
    lookups = (
        nft.base_chain(stage, ((interface, nft.vmap(field[version], maps[version].name)) for version in maps))
        for stage, interface, field in (
            (claims.EXPIRED_FROM, nft.iifname(DEVICES_INTERFACE), nft.SADDR),
            (claims.EXPIRED_TO, nft.oifname(DEVICES_INTERFACE), nft.DADDR),
        )
    )
    return replace(table, chains=(*table.chains, *chains.values(), *lookups), maps=(*table.maps, *maps.values()))


def _chain(address: IPv4Address, expiry: Expiry) -> nft.Chain:
    period = (nft.time_at_least(expiry.at), nft.DROP), (nft.time_at_least(expiry.not_before), nft.ACCEPT)
    return nft.Chain(f"expiry-{address}", (*(() if expiry.has_passed else period), (nft.DROP,)))
