"""Keeps the table that counts the bytes in the tunnels in step with the local pods and the other hosts."""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_network
from math import inf
from typing import Final

from msgspec.structs import replace

from weavemesh.base import supervision
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.types import IPNetwork
from weavemesh.containers.pods.model import AttachmentSpec, WiredPod
from weavemesh.linux import claims
from weavemesh.linux.nftables import kernel_features
from weavemesh.linux.nftables.counters import CounterNames, NamedCounters
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory.model import NO_NAMESPACE
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.ipv6 import embedded_network
from weavemesh.operations.metrics.counts import Counts
from weavemesh.operations.metrics.traffic_table import FarSide, table
from weavemesh.policy.enforce.enforcer import Enforcer

INTERVAL_S: Final = 1.0
"""Minimum interval between two updates that are caused by other hosts."""
POD_WAIT_S: Final = 0.5
"""Maximum time that a new pod waits for its counters. Until it has them, its bytes count as the host's."""


class TrafficService(Service):
    """Counts the bytes in the tunnels, also while no agent runs. A host that serves no metrics has no table."""

    def __init__(self, host: Host, *, enforcer: Enforcer) -> None:
        self._host, self._enforcer = host, enforcer
        self._is_enabled = host.config.metrics_addr is not None and kernel_features.has_named_counters()
        self._counters = NamedCounters(claims.TRAFFIC, kernel=host.kernel)
        self._table = NftTableGuard(claims.TRAFFIC, kernel=host.kernel, counters=self._counters)
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S)
        self._far = FarSide({}, outside={})
        self._is_far_current = self._is_following = False

    async def open(self) -> None:
        if not self._is_enabled:
            return
        await self._counters.adopt()
        peers = self._host.peers
        for watch in (peers.watch, peers.routes.changed.watch, peers.routes.nodes_changed.watch):
            watch(self._on_peers_changed)
        self._host.directory.own_changed.watch(self._on_pods_changed)

    async def run(self) -> None:
        if not self._is_enabled:
            self._table.declare(None)
            # Without nftables there is nothing to remove.
            if self._host.kernel.has_nftables():
                await self._table.run()
            return
        # Until there is a ring, the previous agent's table knows the other hosts better.
        await self._host.pool.wait_until(lambda: self._host.pool.allocator.ready, deadline_s=inf)
        self._is_following = True
        self._on_peers_changed()
        await supervision.supervise(self._table.run, self._reconciler.run)

    async def problems(self) -> Iterable[Problem]:
        problems = self._table.problems if self._is_enabled else ()
        return [replace(problem, sentence=f"metrics miss traffic: {problem.sentence}") for problem in problems]

    async def finish_pod(self, _spec: AttachmentSpec, _wired: WiredPod | None) -> None:
        """Wait briefly until the kernel counts a new pod's bytes for its namespace."""
        if self._is_following:
            with suppress(TimeoutError):
                async with asyncio.timeout(POD_WAIT_S):
                    await self._reconciler.wait_attempted()

    async def counts(self) -> Counts:
        """Read the counters of this table and of the policies."""
        return Counts(
            own_place=self._host.places().label(self._host.identity.name),
            traffic=await self._table.counted_by_labels(),
            denied=await self._enforcer.denied_by_policy(),
        )

    def _on_peers_changed(self) -> None:
        self._is_far_current = False
        self._reconciler.wake()

    def _on_pods_changed(self) -> None:
        self._reconciler.wake()
        self._reconciler.hurry()

    async def _reconcile(self) -> None:
        if not self._is_far_current:
            self._is_far_current = True
            blocks, outside = self._places()
            if (blocks, outside) != self._far.inputs:
                self._far = await asyncio.to_thread(FarSide, blocks, outside=outside)
        directory = self._host.directory
        namespaces = {
            address: pod.namespace or NO_NAMESPACE
            for pod in directory.pods().values()
            for address in directory.addresses(replace(pod, has_ipv6=True))
        }
        names = CounterNames(self._counters.values)
        self._table.declare(table(self._far, namespaces, tunnel=self._host.config.interface, names=names))
        await self._table.wait_attempted()

    def _places(self) -> tuple[dict[IPNetwork, str], dict[IPNetwork, str]]:
        """Return the place of each peer's blocks, and that of the peer behind each other network in the tunnel."""
        peers, prefix, label = self._host.peers, self._host.pool.ula, self._host.places().label
        blocks: dict[IPNetwork, str] = {}
        for peer in peers.ranges.keys() - {peers.own_name}:
            for block in peers.owned(peer):
                blocks[block] = label(peer)
                if prefix is not None:
                    blocks[embedded_network(prefix, block)] = label(peer)
        routed = {route.network: label(route.gateway) for route in peers.routes if route.gateway}
        nodes = {ip_network(address): label(peer) for address, peer in peers.routes.nodes.items() if peer}
        return blocks, routed | nodes
