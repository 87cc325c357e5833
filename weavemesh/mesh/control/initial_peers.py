"""Determines which hosts take part in creating a new mesh, based on this host's targets and options.

These hosts are called the *electorate*, because they vote on the first ring. `ipam_crdt` runs the vote, and
`weavemesh.mesh.control.membership` reports to `ipam_crdt` which peers answered when the targets were dialled.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from ipaddress import IPv6Address, ip_address

from ipam_crdt import Electorate
from weavemesh.base.host_port import split_address
from weavemesh.base.types import IPAddress
from weavemesh.config.agent_config import INITIAL_PEERS_MAX, AgentConfig
from weavemesh.linux import name_lookup

RESOLVE_S = 3.0
"""How long to wait for the DNS lookups of the targets, which run concurrently. A slower one serves the next caller.

When counting the hosts that create a new mesh, a target counts as one host until it resolves.
"""
ONE_HOST_ADDRESSES_MAX = 2
"""A target whose DNS name has at most this many addresses per IP version is assumed to be a single host.

This matters when counting the hosts that create a new mesh. One host may have two uplinks, or a public and a private
address.
"""

Resolved = Mapping[str, frozenset[IPAddress]]
"""Maps each target to its addresses. The set is empty if the target's name did not resolve."""
Resolve = Callable[[str], Awaitable[frozenset[IPAddress]]]
"""A function that returns the addresses of a host, or raises OSError if the name does not resolve."""


async def resolve(host: str, *, timeout_s: float = RESOLVE_S) -> frozenset[IPAddress]:
    """Return a host's addresses from the system resolver. Raises OSError if the name does not resolve."""
    with suppress(ValueError):
        return frozenset({_plain(host)})
    return frozenset(_plain(sockaddr[0]) for _, sockaddr in await name_lookup.addresses(host, timeout_s=timeout_s))


async def resolve_all(targets: Collection[str], *, resolve: Resolve = resolve) -> Resolved:
    """Resolve all targets concurrently. A target that fails to resolve maps to an empty set."""

    async def look_up(target: str) -> frozenset[IPAddress]:
        try:
            return await resolve(split_address(target)[0])
        # This also catches TimeoutError, which is a subclass of OSError.
        except OSError:
            return frozenset()

    async with asyncio.TaskGroup() as group:
        lookups = {target: group.create_task(look_up(target)) for target in targets}
    return {target: lookup.result() for target, lookup in lookups.items()}


def electorate(config: AgentConfig, resolved: Resolved, own_addresses: Collection[IPAddress]) -> Electorate | None:
    """Return the hosts that create a mesh together with this host, or None if this host only joins a mesh.

    A host without targets creates a mesh alone. If the targets name more hosts than may take part in creating a mesh,
    those hosts are assumed to form a mesh already.
    """
    if config.observer:
        return None
    if config.initial_peers is not None:
        return Electorate.counted(config.initial_peers)
    others = count_others(resolved, own_addresses, port=config.port)
    return Electorate.addressed(others) if others < INITIAL_PEERS_MAX else None


def count_others(resolved: Resolved, own_addresses: Collection[IPAddress], *, port: int) -> int:
    """Return the number of other hosts that the targets name. All hosts with the same targets get the same count.

    A target normally counts as one host, even if its name does not resolve. Targets with the same addresses and port
    count only once. A target counts as a *group*, with one host per address, in two cases:

    - Its name resolves to both this host and other hosts.
    - Its name resolves to more than ONE_HOST_ADDRESSES_MAX addresses of one family.

    If there is a group but no target resolves to this host, one of the group's addresses is assumed to be this host's
    public address behind NAT. That address is not counted.
    """
    hosts: set[tuple[frozenset[IPAddress], int | None]] = set()
    grouped: dict[int | None, set[IPAddress]] = {}
    is_named = False
    for target, addresses in resolved.items():
        target_port = split_address(target)[1]
        others = foreign_addresses(addresses, own_addresses) if target_port == port else addresses
        is_named |= others != addresses
        if others != addresses or host_count(others) > ONE_HOST_ADDRESSES_MAX:
            grouped.setdefault(target_port, set()).update(others)
        elif others:
            hosts.add((others, target_port))
    unresolved = sum(not addresses for addresses in resolved.values())
    single = sum(addresses.isdisjoint(grouped.get(host_port, ())) for addresses, host_port in hosts)
    return unresolved + single + sum(map(host_count, grouped.values())) - (bool(grouped) and not is_named)


def foreign_addresses(addresses: Collection[IPAddress], own_addresses: Collection[IPAddress]) -> frozenset[IPAddress]:
    """Return the addresses that are neither loopback addresses nor assigned to this host."""
    return frozenset(address for address in addresses if not address.is_loopback and address not in own_addresses)


def host_count(addresses: Collection[IPAddress]) -> int:
    """Return the number of hosts behind the addresses, assuming at most one address per host and address family."""
    return max(Counter(address.version for address in addresses).values(), default=0)


def _plain(text: str) -> IPAddress:
    address = ip_address(text.partition("%")[0])
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address
