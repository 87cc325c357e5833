"""Follows targets that are names of several hosts: round-robin DNS, an autoscaling group, a headless Service.

A dial of a name ends at the first address that answers, which may be this host. So the gossip core gets all addresses.
Until there is a ring, they also say how many hosts create the mesh together (`initial_peers.py`).
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Final

from gossip import ConnectTargets, Target, TargetPhase, TargetResolved
from ipam_crdt import ElectorateChanged
from weavemesh.base.host_port import CONTROL_PORT, join_address, split_address
from weavemesh.base.types import IPAddress
from weavemesh.config.agent_config import INITIAL_PEERS_MAX, AgentConfig
from weavemesh.control import initial_peers
from weavemesh.control.address_pool import AddressPool
from weavemesh.control.mesh_service import MeshService
from weavemesh.peers.table import PeerTable

INTERVAL_S: Final = 30.0
SEARCH_INTERVAL_S: Final = 3.0
"""While this host has no ring, or reaches no other host."""
ADDRESSES_MAX: Final = 8
"""Of one name, that a host in a mesh keeps dialling. It knows the other hosts from their records."""


class TargetResolver:
    """Looks up the names of the targets at intervals, and when the targets change."""

    def __init__(
        self,
        config: AgentConfig,
        mesh: MeshService,
        peers: PeerTable,
        pool: AddressPool,
        host_addresses: Callable[[], Awaitable[Collection[IPAddress]]],
    ) -> None:
        self._config, self._mesh, self._pool, self._host_addresses = config, mesh, pool, host_addresses
        self._targets: tuple[Target, ...] = ()
        self._counted: initial_peers.Resolved = {}
        self._changed = asyncio.Event()
        peers.watch(self._note_targets)

    async def run(self) -> None:
        """Follow the names until cancelled. A name that is not resolved keeps its last addresses."""
        while True:
            self._note_targets()
            self._changed.clear()
            resolved = await initial_peers.resolve_all(self._targets)
            # The addresses of this host may change while they are read.
            with suppress(OSError):
                await self._count_hosts(resolved)
                await self._dial_again(resolved)
            for target, addresses in resolved.items():
                if addresses:
                    self._mesh.feed(TargetResolved(Target(target), self._to_dial(target, addresses)))
            with suppress(TimeoutError):
                async with asyncio.timeout(SEARCH_INTERVAL_S if self._is_searching() else INTERVAL_S):
                    await self._changed.wait()

    def _note_targets(self) -> None:
        before, self._targets = self._targets, tuple(view.target for view in self._mesh.core.targets())
        if before != self._targets:
            self._changed.set()

    def _is_searching(self) -> bool:
        return not (self._pool.allocator.ready and self._mesh.core.reachable())

    async def _count_hosts(self, resolved: initial_peers.Resolved) -> None:
        """Hosts that start while DNS fills see different numbers at first, and would wait for each other for ever."""
        given = {target: resolved.get(target, frozenset()) for target in self._config.targets}
        if self._pool.allocator.ready or given == self._counted or not all(given.values()):
            return
        electorate = initial_peers.electorate(self._config, given, await self._host_addresses())
        self._counted = given
        if electorate is not None and not self._pool.allocator.ready:
            self._pool.feed(ElectorateChanged(electorate))

    async def _dial_again(self, resolved: initial_peers.Resolved) -> None:
        """A target that has led to this host may lead to another one now: a changed name, or a load balancer."""
        if self._is_searching() and self._leading_here():
            own = await self._host_addresses()
            again = [target for target in self._leading_here() if initial_peers.not_ours(resolved.get(target, ()), own)]
            self._mesh.feed(ConnectTargets(tuple(again), replace=False))

    def _leading_here(self) -> list[Target]:
        return [view.target for view in self._mesh.core.targets() if view.phase is TargetPhase.OURSELVES]

    def _to_dial(self, target: str, addresses: Collection[IPAddress]) -> tuple[Target, ...]:
        if initial_peers.host_count(addresses) == 1:
            return ()
        port = split_address(target)[1] or CONTROL_PORT
        # The hash of a text differs between processes. So each host chooses others, and keeps them.
        chosen = sorted((Target(join_address(str(address), port)) for address in addresses), key=hash)
        return tuple(chosen[: 2 * INITIAL_PEERS_MAX if self._is_searching() else ADDRESSES_MAX])
