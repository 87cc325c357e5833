"""Keeps this host's tunnels as the table of peers says. `plan` makes the plan, and `reconciler` applies it."""

import asyncio
from collections.abc import Iterable
from functools import partial

from weavemesh.base import supervision
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.config.agent_config import AgentConfig
from weavemesh.connectivity.service import ConnectivityService
from weavemesh.control.address_pool import AddressPool
from weavemesh.credentials.identity import Identity
from weavemesh.peers.peer import ProbeName
from weavemesh.peers.table import PeerTable
from weavemesh.tunnel.apply import Kernel
from weavemesh.tunnel.plan import PlanInput, Tunnels, plan
from weavemesh.tunnel.reconciler import Reconciler
from weavemesh.tunnel.state import DesiredState


class TunnelService(Service):
    """Plans again after each change of a peer, and when another program changes the tunnel device."""

    def __init__(
        self,
        config: AgentConfig,
        identity: Identity,
        peers: PeerTable,
        pool: AddressPool,
        *,
        paths: ConnectivityService,
        kernel: Kernel,
    ) -> None:
        self._config, self._identity = config, identity
        self._peers, self._pool, self._mtus = peers, pool, paths.probes.mtus
        self._tunnels: Tunnels = {}
        self.kernel = kernel
        self.reconciler = Reconciler(kernel, self.plan, lineage_of=peers.lineages.of)
        self.reconciler.attempts.watch(paths.update_peers)
        peers.watch_each(self.reconciler.peer_changed)
        peers.watch(self.reconciler.changed)
        paths.probes.news.watch(self.reconciler.hear_tunnel)

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.reconciler.run())
            # If the watch fails, plans must still be applied.
            group.create_task(supervision.supervise(partial(self.reconciler.watch_device, self._config.interface)))

    async def problems(self) -> Iterable[Problem]:
        return self.reconciler.problems

    def plan(self) -> DesiredState | None:
        """The desired state of the kernel. None before this host has an address, empty after it has left the mesh."""
        table = self._peers
        if table.own_address is None and not table.has_left:
            return None
        peers = () if table.has_left else table.planned()
        known = PlanInput(
            interface=self._config.interface,
            mtu=self._mtus.device_mtu,
            listen_port=self._config.port,
            name=self._identity.name,
            private_key=self._identity.wireguard_key,
            public_key=self._identity.wireguard_public_key,
            address=None if table.has_left else table.own_address,
            universe=self._config.ipalloc_range,
            ula_prefix=self._pool.ula,
            ranges=table.ranges,
            peers=peers,
            mtus={peer.name: self._mtus.mtu(ProbeName(peer.name), table.owned(peer.name)) for peer in peers},
            unproven={peer.name for peer in peers} - table.lineages.answered,
        )
        return plan(known, self._tunnels)
