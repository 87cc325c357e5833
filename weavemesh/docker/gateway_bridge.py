"""Checks that Docker has a subnet for `docker_gwbridge`. Pure.

Each container of our networks has its default route there, and does not start without it. dockerd creates this network
with the first such container, from its address pools.
"""

from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Final

from weavemesh.base.types import IPNetwork, overlap
from weavemesh.docker.engine_api import NETWORK, Network, Pool

NAME: Final = "docker_gwbridge"

_BUILT_IN: Final = (
    *(Pool(f"172.{number}.0.0/16", 16) for number in range(17, 32)),
    Pool("192.168.0.0/16", 20),
)
"""If `default-address-pools` is not set."""
_EFFECT: Final = f"`docker run --network {NETWORK}` fails"


def problem(mesh: IPNetwork, *, networks: Sequence[Network], pools: Sequence[Pool]) -> str | None:
    """What keeps containers from starting, with the remedy. `mesh` is the IPv4 range."""
    change = f"set default-address-pools in Docker's daemon.json to a range outside {mesh}, and restart Docker"
    bridge = next((network for network in networks if network.name == NAME), None)
    if bridge is not None:
        inside = next((subnet for subnet in bridge.subnets if overlap(subnet, mesh)), None)
        if inside is None:
            return None
        return (
            f"{_EFFECT}: Docker's network {NAME} has {inside}, which overlaps the range of the mesh; "
            f"{change}, then run `docker network rm {NAME}`"
        )
    pools = [pool for pool in pools if ":" not in pool.base] or _BUILT_IN
    if not any(_has_free_subnet(pool, [mesh]) for pool in pools):
        bases = ", ".join(pool.base for pool in pools)
        return f"{_EFFECT}: Docker's address pools ({bases}) are in the range of the mesh; {change}"
    used = [mesh, *(subnet for network in networks for subnet in network.subnets)]
    if not any(_has_free_subnet(pool, used) for pool in pools):
        return (
            f"{_EFFECT}: Docker has no free subnet for its network {NAME}; "
            "remove a network with `docker network rm`, or add to default-address-pools in Docker's daemon.json"
        )
    return None


def _has_free_subnet(pool: Pool, used: Sequence[IPNetwork]) -> bool:
    base = IPv4Network(pool.base, strict=False)
    size = 1 << 32 - max(pool.prefixlen, base.prefixlen)
    start = int(base[0])
    for first, last in sorted((int(subnet[0]), int(subnet[-1])) for subnet in used if subnet.version == 4):
        if first < start + size and last >= start:
            start = (last // size + 1) * size
    return start <= int(base[-1])
