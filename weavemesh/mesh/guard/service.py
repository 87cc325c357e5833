"""Keeps the guard's table and files in step with the mesh's ranges and the routed networks."""

import asyncio
import os
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from ipaddress import ip_network

from msgspec.structs import replace

from weavemesh.base import api_server, own_pod, state_files, supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.config.agent_config import AgentConfig
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import kernel_features
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.guard import exits, node_check, saved, table
from weavemesh.mesh.guard.boot_check import BootCheck
from weavemesh.mesh.guard.bypass import Bypass
from weavemesh.mesh.guard.node_rules import NodeRules
from weavemesh.mesh.peers.routes import RoutedNetwork


class Guard(Service):
    """The agent's first service. Its table stays in the kernel until `weavemesh down`."""

    def __init__(self, config: AgentConfig, *, peer: str, kernel: HostKernel) -> None:
        """Load what the last agent protected. Call this before the epoch advances."""
        in_run, in_state = (saved.read(path, state_dir=config.state_dir) for path in (config.run_dir, config.state_dir))
        # The guard of an earlier boot is on disk, and this is the first agent since.
        is_on_disk = state_files.GUARD.path(config.state_dir).exists()
        follows_boot = is_on_disk and not state_files.GUARD.path(config.run_dir).exists()
        tables = kernel.table_names() if kernel.has_nftables() else ()
        has_table = claims.GUARD.name in tables
        report = node_check.read_report() if config.node else None
        check = partial(node_check.NodeBootCheck, report=report) if own_pod.is_in_pod() else BootCheck
        self._boot = check(config.run_dir, follows_boot=follows_boot, has_table=has_table)
        self._holds_nodes = claims.NODES.name not in tables
        # A new identity without the table means a reset. With the table, the state directory was lost.
        if in_run and in_run.peer != peer and not has_table:
            in_run = None
        empty = saved.Saved(peer=peer, epoch=0, destinations=table.Destinations(tunnel=config.interface))
        self.saved, self._tunnel = replace(in_run or in_state or empty, peer=peer), config.interface
        node = _node_rules(config, before=self.saved.destinations.node, report=report)
        self.saved = replace(self.saved, destinations=replace(self.saved.destinations, node=node))
        self.bypass_changed = Notifier[()]("a change of the host's traffic outside the tunnel")
        self.table = NftTableGuard(claims.GUARD, kernel=kernel)
        write = partial(saved.write, state_dir=config.state_dir, run_dir=config.run_dir)
        self.autosave = Autosave(lambda: state_files.GUARD.encode(self.saved), write)

    async def enter_epoch(self, epoch: int) -> None:
        """Keep the stored guard valid in the new epoch, even if this start fails."""
        was_stored, self.saved = bool(self.saved.epoch), replace(self.saved, epoch=epoch)
        self.autosave.changed()
        if was_stored:
            await self.autosave.save_now()

    def set_ranges(self, ranges: Sequence[IPNetwork], *, bridges: Sequence[str]) -> None:
        """Protect the IPv4 and the IPv6 range, except on other plugins' bridges. An unknown range stays as it was."""
        before = self.saved.destinations
        networks = *map(str, ranges), *(protected.network for protected in before.ranges[len(ranges) :])
        protected = (table.Protected(network, tuple((network, name) for name in bridges)) for network in networks)
        spares_bridged = kernel_features.tells_bridged_from_routed()
        destinations = replace(before, tunnel=self._tunnel, ranges=tuple(protected), spares_bridged=spares_bridged)
        self._set(replace(self.saved, destinations=destinations))

    @property
    def bypass(self) -> Bypass:
        return self.saved.destinations.bypass

    def set_bypass(self, bypass: Bypass, *, resolvers: dict[str, bool]) -> None:
        """Exempt some of the host's own traffic. `resolvers` is stored for the next agent."""
        before = self.bypass
        bypass = replace(bypass, exits=exits.updated(bypass.exits, before=before.exits))
        destinations = replace(self.saved.destinations, bypass=bypass)
        self._set(replace(self.saved, destinations=destinations, resolvers=resolvers))
        if bypass != before:
            self.bypass_changed.notify()

    def set_routes(
        self,
        routes: Iterable[RoutedNetwork],
        *,
        files: dict[str, bytes],
        exits_to: Callable[[IPNetwork], exits.Exits | None],
    ) -> None:
        """Protect the routed networks. `files` has the content of the state files that configure them."""
        before, routed = self.saved.destinations, tuple(table.of_routes(routes))
        by_prefix = {}
        for prefix in dict.fromkeys(prefix for protected in routed for prefix, _ in protected.exceptions):
            if current := exits.updated(exits_to(ip_network(prefix)), before=before.exits.get(prefix)):
                by_prefix[prefix] = current
        destinations = replace(before, routed=routed, exits=by_prefix)
        self._set(replace(self.saved, destinations=destinations, route_files=files))

    def set_nodes(self, far: Iterable[IPAddress], *, api_port: int) -> None:
        """Protect other nodes' addresses at the next boot, and until `release_nodes`. Port 0 means an unknown one."""
        if before := self.saved.destinations.node:
            node = replace(before, far=tuple(sorted(map(str, far))), api_port=api_port or before.api_port)
            self._set(replace(self.saved, destinations=replace(self.saved.destinations, node=node)))

    def release_nodes(self) -> None:
        """Leave other nodes' addresses to their own table, which the kernel has now."""
        if self._holds_nodes:
            self._holds_nodes = False
            self._declare()

    def _declare(self) -> None:
        self.table.declare(self.saved.destinations.table(with_nodes=self._holds_nodes))

    def _set(self, wanted: saved.Saved) -> None:
        if wanted != self.saved:
            self.saved = wanted
            self._declare()
            self.autosave.changed()

    async def run(self) -> None:
        self._declare()
        try:
            await supervision.supervise(self.table.run, self.autosave.run)
        finally:
            await self.autosave.save_now()

    async def ready(self) -> None:
        await self.table.wait_attempted()

    async def serving(self) -> None:
        await asyncio.gather(self.autosave.save_now(), self._boot.problems())

    def status_lines(self) -> Iterable[tuple[str, str]]:
        return [("Note", note) for note in self._boot.notes]

    async def problems(self) -> Iterable[Problem]:
        rejected = self.table.problems if kernel_features.has(kernel_features.NF_TABLES) else ()
        return *rejected, *self.autosave.unstored("the guard"), *await self._boot.problems()


def _node_rules(config: AgentConfig, *, before: NodeRules | None, report: node_check.Report | None) -> NodeRules | None:
    """Return the stored rules of a node, with the options of this start."""
    if config.node is None:
        return None
    rules = before if before and config.node_networks else NodeRules(port=config.port)
    ports = {api_server.configured_port(os.environ), *(report.ports if report else ())} - {0}
    return replace(rules, port=config.port, configured_ports=tuple(sorted(ports)))
