"""Checks the range before a host first uses it, and picks a free one for a new mesh, whose range can never change."""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Network, ip_network
from typing import Final

from weavemesh.access.overlap.report import bridge_problem
from weavemesh.access.overlap.surroundings import Surroundings, surroundings_in
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.types import IPNetwork, overlap, within
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.pods.delegated import stored_gateways
from weavemesh.linux.host import tunnel_device
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.netlink.rtnetlink import in_thread
from weavemesh.mesh import dependencies
from weavemesh.mesh.control.codes import RANGE_OVERLAP

_CANDIDATES: Final = (
    *(IPv4Network(f"10.{first}.0.0/12") for first in (112, 48, 176, 192, 208, 160, 144, 64)),
    IPv4Network("100.80.0.0/12"),
    IPv4Network("198.18.0.0/15"),
)
"""The ranges to pick from. They avoid the defaults of Kubernetes, Flannel, Podman, Docker and the large clouds."""
_SHARED: Final = IPv4Network("100.64.0.0/10")
"""The carriers' range (RFC 6598). A host that uses any of it, as with Tailscale, may filter all of it."""

Used = Mapping[IPNetwork, str]
"""The networks and addresses that a host uses, each with a phrase that describes it."""


async def pick_range(config: AgentConfig) -> tuple[IPv4Network, str] | None:
    """Return a free range for a new mesh and the reason for it, or None if the configured range is free.

    Raises UserError if no range is free.
    """
    if (around := await _read_if_new(config)) is None:
        return None
    used = await _used(config, around, resolves_names=True)
    if (taken := _first_overlap(config.ipalloc_range, used)) is None:
        return None
    if (free := free_range(used)) is None:
        raise _refusal(config.ipalloc_range, used[taken], used)
    return free, f"{config.ipalloc_range} overlaps {used[taken]}"


async def check(config: AgentConfig, *, creates_mesh: bool) -> None:
    """Raise UserError if this host is not a member yet, and the ranges would do lasting harm.

    A host that creates a mesh alone can choose another range. Any other host lives with an overlap, unless it would cut
    off its own guests. A route that covers more than the range stops nobody.
    """
    if (around := await _read_if_new(config)) is None:
        return
    if creates_mesh:
        used = await _used(config, around, resolves_names=False)
        for mesh in config.ranges:
            parts = {network: name for network, name in used.items() if within(network, mesh)}
            if (taken := _first_overlap(mesh, parts)) is not None:
                raise _refusal(mesh, used[taken], used)
    for name, address in sorted(around.bridges.items()):
        raise UserError.of(bridge_problem(name, address))


def free_range(used: Used) -> IPv4Network | None:
    """Return the first candidate that overlaps nothing in use."""
    taken = [_SHARED if overlap(network, _SHARED) else network for network in used]
    return next((free for free in _CANDIDATES if not any(overlap(free, network) for network in taken)), None)


async def _read_if_new(config: AgentConfig) -> Surroundings | None:
    """Return the host's networks, or None if it has been a member. The agent reports a failure to read them."""
    with suppress(OSError):
        if state_files.RING.path(config.state_dir).exists():
            return None
        # On Kubernetes, the pod of wireguard-go creates the device. Only an agent gives it an alias.
        device = await in_thread(partial(tunnel_device, interface=config.interface))
        if device is not None and device.alias:
            return None
        gateways = await asyncio.to_thread(stored_gateways, config.state_dir)
        reader = partial(surroundings_in, ranges=config.ranges, gateways=gateways)
        return await HostViewer(config.interface).ask(reader, routes="all")
    return None


async def _used(config: AgentConfig, around: Surroundings, *, resolves_names: bool) -> Used:
    needed = await dependencies.of_new_host(config, resolves_names=resolves_names)

    def described() -> Iterator[tuple[IPNetwork, str]]:
        yield from ((route.destination, f"this host's route to {around.describe(route)}") for route in around.routes)
        yield from ((ip_network(own), f"this host's address {own} on {name}") for own, name in around.addresses.items())
        yield from ((ip_network(router), f"this host's router {router}") for router in around.routers)
        yield from ((ip_network(address), f"{address}, {role}") for address, role in needed.items())
        yield from ((network, f"the routed network {network}") for network in config.routes)

    return dict(described())


def _first_overlap(mesh: IPNetwork, used: Used) -> IPNetwork | None:
    return next((network for network in used if overlap(network, mesh)), None)


def _refusal(mesh: IPNetwork, taken: str, used: Used) -> UserError:
    free = free_range(used) if mesh.version == 4 else None
    option = "--ipalloc-range" if mesh.version == 4 else "--ipalloc-range6"
    return UserError(
        f"the address range {mesh} overlaps {taken}",
        remedy=f"give the new mesh a free range: add `{option} {free or 'CIDR'}` to this command",
        code=RANGE_OVERLAP,
    )
