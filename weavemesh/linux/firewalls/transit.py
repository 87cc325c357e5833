"""Drops transit traffic wherever the agent has enabled forwarding, and follows the host's interfaces for that."""

import asyncio
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weavemesh.base import supervision
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims, codes, original_settings
from weavemesh.linux.failures import problem_of
from weavemesh.linux.firewalls import transit_table
from weavemesh.linux.firewalls.transit_table import Interfaces, Transit
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.host_view import HostView, HostViewer, Role, role_of
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.netlink.rtnetlink import RawLink
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.linux.original_settings import Enabled
from weavemesh.linux.sysctl import FORWARDING

POLL_INTERVAL_S: Final = 5.0
"""Interval for noticing that a sysctl file or Docker has made the host a router. The kernel reports neither."""
PASS_INTERVAL_S: Final = 0.5
"""Minimum interval between two reads of the host's interfaces."""

_NIC_KINDS: Final = ("", "bond", "team", "vlan", "dsa", "ipoib")
"""Link types that lead to a physical network. They are closed even if they appear later, as a USB adapter does."""
_NEED_FORWARDING: Final[tuple[Role, ...]] = ("pod", "containers", "guests")
"""The roles of the interfaces that lead to containers or guests, whose software would have enabled forwarding."""


class TransitFilter(Service):
    """Maintains the table of `transit_table`, which stays in the kernel until `weavemesh down`."""

    def __init__(
        self,
        run_dir: Path,
        *,
        kernel: HostKernel,
        viewer: HostViewer,
        interface: str,
        mesh: Sequence[IPNetwork],
        gateways: Callable[[], Collection[bytes]],
        is_node: bool,
    ) -> None:
        """Create the service. `gateways` returns those of `HostView.cni_bridges`, and is called in a thread."""
        self._viewer, self._gateways = viewer, gateways
        self._run_dir, self._interface, self._mesh, self._is_node = run_dir, interface, mesh, is_node
        self._table = NftTableGuard(claims.TRANSIT, kernel=kernel)
        self._reconciler = Reconciler(self._reconcile, interval_s=PASS_INTERVAL_S)
        self._enabled: Mapping[int, Enabled] = {}
        self._dropped = 0
        self.rules = Transit()
        """What the table was last built from."""

    async def before_sysctl_change(self, values: Mapping[str, str]) -> bool:
        """Record the sysctls that are about to change, and return whether forwarding may be enabled now."""
        # A Kubernetes node is a router with any network plugin. Its original values are never restored.
        if self._is_node:
            return True
        original_settings.record(self._run_dir, values)
        return values.keys().isdisjoint(FORWARDING.values()) or await self._update()

    async def run(self) -> None:
        if not self._is_node:
            await supervision.supervise(self._reconciler.run, self._table.run, self._follow_host, self._poll)

    async def ready(self) -> None:
        if not self._is_node:
            await self._update()

    async def problems(self) -> Iterable[Problem]:
        self._dropped = await self._table.counted(transit_table.DROP_CHAIN)
        return *self._reconciler.problems, *(self._table.problems if self.rules.families else ())

    def status_lines(self) -> Iterable[tuple[str, str]]:
        if self._dropped and self.rules.families:
            yield "Note", f"this host has dropped packets between other networks; {remedy(*self.rules.families)}"

    async def _update(self) -> bool:
        """Wait until the kernel has the table for the current settings and interfaces, or has rejected it."""
        self._reconciler.wake()
        if await self._reconciler.wait_attempted():
            return False
        return await self._table.wait_attempted() or not self.rules.families

    async def _follow_host(self) -> None:
        await self._viewer.follow(self._on_host_changed, networks=lambda: self._mesh)

    def _on_host_changed(self) -> None:
        if self._enabled:
            self._reconciler.wake()

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            # This reads a few small files. A thread would only add two wake-ups.
            if self._without_router() != self._enabled:
                self._reconciler.wake()

    def _without_router(self) -> Mapping[int, Enabled]:
        """Return the IP versions in which the host would not be a router without the agent."""
        enabled = original_settings.enabled_forwarding(self._run_dir).items()
        return {version: state for version, state in enabled if state.taken_over_by != original_settings.DOCKER}

    async def _reconcile(self) -> Iterable[Problem]:
        try:
            self._enabled = await asyncio.to_thread(self._without_router)
            self.rules = await asyncio.to_thread(self._read_interfaces) if self._enabled else Transit()
        except OSError as error:
            return (problem_of(codes.NFTABLES_FAILED, "listing the interfaces that must not forward", error),)
        self._table.declare(self.rules.table())
        return ()

    def _read_interfaces(self) -> Transit:
        view, gateways = self._viewer.read("none"), self._gateways()
        # Only the bridges of other CNI plugins depend on routes, and most hosts have no such bridge.
        if view.cni_bridges(self._mesh, gateways=gateways):
            view = self._viewer.read("default")
        rules = transit_in(view, self._enabled, tunnel=self._interface, mesh=self._mesh, gateways=gateways)
        return replace(
            rules,
            has_conntrack=features.has(features.CT),
            has_counters=features.has(features.COUNTER),
            sees_masquerading=features.tells_bridged_from_routed(),
        )


def transit_in(
    view: HostView,
    enabled: Mapping[int, Enabled],
    *,
    tunnel: str,
    mesh: Sequence[IPNetwork],
    gateways: Collection[bytes] = (),
) -> Transit:
    """Return the host's own interfaces, for each IP version in which the agent has `enabled` forwarding."""
    delegated = frozenset(view.cni_bridges(mesh, gateways=gateways).values())
    ours = {"lo", tunnel, DEVICES_INTERFACE, *delegated}
    links = [view.links[index] for index, name in view.names(without=_NEED_FORWARDING).items() if name not in ours]
    # A veth that came later is never closed, and a host can have thousands.
    earlier = {index for state in enabled.values() for index in state.interfaces}
    closable = [link for link in links if link.index in earlier or link.kind != "veth"]
    families = {}
    for version, state in enabled.items():
        own = {name for name in _own_interfaces(state, closable) - ours if role_of(name) not in _NEED_FORWARDING}
        families[version] = Interfaces(frozenset(own - state.forwarding), state.forwarding)
    closed = {name for family in families.values() for name in family.closed}
    return Transit(
        tunnel=tunnel,
        families=families,
        bridges=frozenset(link.name for link in closable if link.name in closed and link.kind == "bridge"),
        delegated=delegated,
    )


def remedy(*versions: int) -> str:
    """Return the advice that makes the host a router in these IP versions."""
    lines = " and ".join(f"{FORWARDING[version].replace('/', '.')}=1" for version in versions)
    return f"to make it a router, add {lines} to a file in /etc/sysctl.d"


def _own_interfaces(enabled: Enabled, links: Sequence[RawLink]) -> set[str]:
    """Return the earlier and current names of the interfaces that the host had, and of those that take their place."""
    own = [link for link in links if link.index in enabled.interfaces or link.kind in _NIC_KINDS]
    # An address moves to the bridge that its interface joins.
    masters = {link.master for link in own}
    own += [link for link in links if link.index in masters]
    return {*filter(None, enabled.interfaces.values()), *(link.name for link in own)}
