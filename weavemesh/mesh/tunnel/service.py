"""Keeps this host's WireGuard tunnels in sync with the peer table."""

import asyncio
from collections.abc import Iterable
from contextlib import closing
from logging import INFO, WARNING

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.types import IPNetwork
from weavemesh.config.agent_config import AgentConfig
from weavemesh.credentials.identity import Identity
from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.linux.repair_counter import Repairs
from weavemesh.mesh.connectivity.probing.path_mtu import MtuChanged
from weavemesh.mesh.connectivity.probing.probe_service import TunnelEvent
from weavemesh.mesh.connectivity.service import ConnectivityService
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.limits.pace import Pace
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.mesh.tunnel.apply import Kernel, missing_ipv6
from weavemesh.mesh.tunnel.describe import changed_by_others, describe
from weavemesh.mesh.tunnel.interface import ApplyReport
from weavemesh.mesh.tunnel.plan import PlanInput, Tunnels, plan, unreachable_routes
from weavemesh.mesh.tunnel.state import DesiredState, Route

COALESCE_S = 0.02
"""Delay before the tunnels are reconfigured, so that a burst of changes (such as a record followed by a ring update) is
handled in one update.
"""
PLAN_INTERVAL_S = 0.2
"""Minimum interval between recomputations of the tunnel configuration. Each covers all peers, and changes arrive
constantly while a mesh is forming.
"""
RESYNC_S = 30.0
"""Interval at which the tunnel configuration is reapplied even if it is unchanged, in case the kernel failed to report
a modification.
"""
LOGGED_ACTIONS_MAX = 50
"""Maximum number of changes that are logged individually in one update of the tunnel device. The rest are only counted.
"""


class TunnelService(Service):
    """Reconciles the tunnel device whenever a peer changes or another process modifies the device."""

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
        self._pace = Pace()
        self._reconciler = Reconciler(self._reconcile, interval_s=PLAN_INTERVAL_S, delay=self._delay, resync_s=RESYNC_S)
        self._applied: DesiredState | None = None
        """The last tunnel configuration, or None unless it was applied without failures. If the kernel's state later
        differs from it, another process must have interfered.
        """
        self._unreachable: tuple[Route, ...] = ()
        """The `unreachable` routes that were last applied while the host had no address."""
        self._has_device = False
        """True if the last pass left the device up, with this host's key, port and IPv4 address."""
        self._repairs = Repairs()
        self._changed_by: str | None = None
        self._reconciler.passes.watch(paths.update_peers)
        peers.watch_each(self._note_cause)
        peers.watch(self._reconciler.wake)
        peers.routes.changed.watch(self._on_routes_changed)
        peers.routes.nodes_changed.watch(self._on_routes_changed)
        peers.routes.shadowed_changed.watch(self._on_routes_changed)
        paths.probes.news.watch(self._on_tunnel_event)

    async def run(self) -> None:
        await supervision.supervise(self._reconciler.run, self._watch_device)

    async def ready(self) -> None:
        """Wait for the `unreachable` routes."""
        self._pace.hurry()
        self._reconciler.wake()
        await self._reconciler.wait_attempted()

    async def problems(self) -> Iterable[Problem]:
        return (*self.failures, *self._repairs.problems, *missing_ipv6())

    @property
    def failures(self) -> tuple[Problem, ...]:
        """The failures of the last pass, which are retried."""
        return self._reconciler.problems

    async def wait_for_device(self) -> None:
        """Recompute the tunnel configuration, and wait until the device has this host's key, port and address.

        A route or a kernel setting may never succeed, and the other tunnels work without it.
        """
        self._pace.hurry()
        self._reconciler.wake()
        await self._reconciler.wait_attempted()
        await self._reconciler.passes.wait_until(lambda: self._has_device)

    async def settle(self) -> None:
        """Recompute the tunnel configuration, and wait until it has been applied without failures."""
        self._pace.hurry()
        self._reconciler.wake()
        await self._reconciler.wait_applied()
        await self._reconciler.passes.wait_until(lambda: self._applied)

    def plan(self) -> DesiredState | None:
        """Return the desired kernel state, or None until this host has an address.

        The state is empty once the host has left the mesh, and while the lease of an ephemeral host is expired.
        """
        table = self._peers
        is_outside = table.has_left or table.is_expired
        if table.own_address is None and not is_outside:
            return None
        peers = () if is_outside else table.planned()
        known = PlanInput(
            interface=self._config.interface,
            mtu=self._mtus.device_mtu,
            listen_port=self._config.port,
            name=self._identity.name,
            private_key=self._identity.wireguard_key,
            public_key=self._identity.wireguard_public_key,
            address=None if is_outside else table.own_address,
            universe=self._config.ipalloc_range,
            ula_prefix=self._pool.ula,
            ranges=table.ranges,
            peers=peers,
            mtus={peer.name: self._mtus.mtu(peer.name, table.owned(peer.name)) for peer in peers},
            unproven={peer.name for peer in peers} - table.lineages.answered,
            routed=tuple(route for route in table.routes if route.role == "client"),
            nodes=table.routes.nodes,
            shadowed=table.routes.shadowed,
        )
        return plan(known, self._tunnels)

    async def _delay(self) -> None:
        """Wait briefly before the tunnels are reconfigured.

        Wait longer if all pending changes came from peers that have exceeded their rate limit.
        """
        await self._pace.wait(len(self._tunnels))
        await asyncio.sleep(COALESCE_S)

    async def _reconcile(self) -> Iterable[Problem]:
        self._has_device = False
        if (desired := self.plan()) is None:
            problems = await self._apply_unreachable()
            # If the address has arrived meanwhile, the end of this pass must mean that the device has its peers.
            if (desired := self.plan()) is None:
                return problems
        self._unreachable = ()
        by, self._changed_by = self._changed_by, None
        report = await self.kernel.apply(desired)
        _log(report, known=self._reconciler.problems)
        if desired == self._applied and not report.is_handover:
            for description, subject in changed_by_others(report, desired.interface).items():
                self._repairs.note(description, by=by, subject=subject)
        self._applied = None if report.problems else desired
        self._has_device = not report.problems or await self._is_configured(desired)
        # Retry immediately after the first failure, which may only mean that the device was replaced during `apply`.
        if report.is_handover or (report.problems and not self._reconciler.problems):
            self._reconciler.hurry()
        return report.problems

    async def _apply_unreachable(self) -> Iterable[Problem]:
        """Protect a host that has no address. It may wait for other hosts for any time, while its boot continues."""
        routed = (route for route in self._peers.routes if route.role == "client")
        desired = unreachable_routes(self._config.ipalloc_range, ula_prefix=self._pool.ula, routed=routed)
        if desired == self._unreachable:
            return ()
        report = await self.kernel.apply_unreachable(desired)
        _log(report, known=self._reconciler.problems)
        self._unreachable = () if report.problems else desired
        return report.problems

    async def _is_configured(self, desired: DesiredState) -> bool:
        try:
            device = await self.kernel.observe(with_routes=False)
        except UserError:
            return False
        if device is None or not device.up:
            return False
        has_address = all(address in device.addresses for address in desired.addresses if address.version == 4)
        return has_address and (device.private_key, device.listen_port) == (desired.private_key, desired.listen_port)

    async def _watch_device(self) -> None:
        """Watch the tunnel device, and trigger a repair whenever another process modifies it."""
        with closing(HostWatch.open(self._config.interface, "tunnel", networks=self._networks)) as watch:
            while True:
                await watch.changed()
                await asyncio.sleep(self._repairs.pause_s)
                self._changed_by = watch.by
                self.kernel.invalidate()
                self._pace.hurry()
                self._reconciler.wake()

    def _networks(self) -> tuple[IPNetwork, ...]:
        """Return the networks that contain the destinations of all routes of the tunnel."""
        routed = (route.network for route in self._peers.routes)
        return *self._pool.networks(), *routed, *self._config.node_networks

    def _on_routes_changed(self) -> None:
        self._pace.hurry()
        self._reconciler.wake()

    def _note_cause(self, peer: str) -> None:
        self._pace.note(self._peers.lineages.of(peer))

    def _on_tunnel_event(self, event: TunnelEvent) -> None:
        """Reconfigure the tunnels when a path MTU changes, because the routes carry each path's MTU."""
        if isinstance(event, MtuChanged):
            self._note_cause(event.peer)
            self._reconciler.wake()


def _log(report: ApplyReport, *, known: Iterable[Problem]) -> None:
    for action in report.actions[:LOGGED_ACTIONS_MAX]:
        log(INFO, Event.KERNEL_CHANGED, action=describe(action))
    if len(report.actions) > LOGGED_ACTIONS_MAX:
        log(INFO, Event.KERNEL_CHANGED, more_actions=len(report.actions) - LOGGED_ACTIONS_MAX)
    for change in report.settings:
        log(INFO, Event.KERNEL_CHANGED, setting=str(change))
    for problem in set(report.problems) - set(known):
        log(WARNING, Event.KERNEL_FAILED, reason=str(problem))
