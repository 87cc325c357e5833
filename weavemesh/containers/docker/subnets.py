"""Checks that Docker's own subnets are outside the mesh's range. This module does no I/O.

A container cannot be both in the mesh and in a network that overlaps it. Every container in the mesh is also in
`docker_gwbridge`, for its default route. dockerd creates that network from its address pools when the first container
starts.
"""

from collections.abc import Sequence
from ipaddress import IPv4Network
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.base.types import IPNetwork, overlap
from weavemesh.containers.docker.codes import DOCKER_SUBNETS
from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE, NETWORK, Network, Pool

_BUILT_IN: Final = (
    *(Pool(f"172.{number}.0.0/16", 16) for number in range(17, 32)),
    Pool("192.168.0.0/16", 20),
)
"""The address pools that dockerd uses if `default-address-pools` is not set."""
_EFFECT: Final = f"`docker run --network {NETWORK}` fails"


def problem(mesh: IPNetwork, *, networks: Sequence[Network], pools: Sequence[Pool]) -> Problem | None:
    """Return the subnet conflict that prevents containers from starting, or None. `mesh` is the mesh's IPv4 range."""
    return _gateway_problem(mesh, networks=networks, pools=pools) or _overlap_problem(mesh, networks)


def _overlap_problem(mesh: IPNetwork, networks: Sequence[Network]) -> Problem | None:
    for network in sorted(networks, key=lambda network: network.name):
        for subnet in network.subnets:
            if network.driver != NETWORK and overlap(subnet, mesh):
                remedy = (
                    f"set bip in Docker's daemon.json to an address outside {mesh}, and restart Docker"
                    if network.name == "bridge"
                    else f"remove it, and create it again with a --subnet outside {mesh}"
                )
                return DOCKER_SUBNETS(
                    f"Docker's network {network.name} has {subnet}, which overlaps the range of the mesh, "
                    "so its containers cannot join the mesh",
                    remedy=remedy,
                    subject=network.name,
                )
    return None


def _gateway_problem(mesh: IPNetwork, *, networks: Sequence[Network], pools: Sequence[Pool]) -> Problem | None:
    change = f"set default-address-pools in Docker's daemon.json to a range outside {mesh}, and restart Docker"
    bridge = next((network for network in networks if network.name == GATEWAY_BRIDGE), None)
    if bridge is not None:
        inside = next((subnet for subnet in bridge.subnets if overlap(subnet, mesh)), None)
        if inside is None:
            return None
        return DOCKER_SUBNETS(
            f"{_EFFECT}: Docker's network {GATEWAY_BRIDGE} has {inside}, which overlaps the range of the mesh",
            remedy=f"{change}, then run `docker network rm {GATEWAY_BRIDGE}`",
            subject=GATEWAY_BRIDGE,
        )
    pools = [pool for pool in pools if ":" not in pool.base] or _BUILT_IN
    if not any(_has_free_subnet(pool, [mesh]) for pool in pools):
        bases = ", ".join(pool.base for pool in pools)
        return DOCKER_SUBNETS(
            f"{_EFFECT}: Docker's address pools ({bases}) are in the range of the mesh", remedy=change
        )
    used = [mesh, *(subnet for network in networks for subnet in network.subnets)]
    if not any(_has_free_subnet(pool, used) for pool in pools):
        return DOCKER_SUBNETS(
            f"{_EFFECT}: Docker has no free subnet for its network {GATEWAY_BRIDGE}",
            remedy="remove a network with `docker network rm`, or add to default-address-pools in Docker's daemon.json",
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
