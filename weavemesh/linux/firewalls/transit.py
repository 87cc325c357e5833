"""Drops transit traffic wherever the agent has enabled forwarding, and follows the host's interfaces for that."""

import asyncio
import re
import socket
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

from weavemesh.base import supervision
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims, codes, host, original_settings
from weavemesh.linux.failures import problem_of
from weavemesh.linux.firewalls import transit_table
from weavemesh.linux.firewalls.transit_table import Interfaces, Transit
from weavemesh.linux.interface_names import DEVICES_INTERFACE, POD_LINK
from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.linux.netlink.rtnetlink import Link, RouteSocket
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
_LIBVIRT_BRIDGE: Final = re.compile(r"virbr\d+")


class TransitFilter(Service):
    """Maintains the table of `transit_table`, which stays in the kernel until `weavemesh down`."""

    def __init__(self, run_dir: Path, *, interface: str, mesh: Sequence[IPNetwork], is_node: bool) -> None:
        self._run_dir, self._interface, self._mesh, self._is_node = run_dir, interface, mesh, is_node
        self._table = NftTableGuard(claims.TRANSIT)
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
        with closing(HostWatch.open(self._interface, "routes", networks=lambda: self._mesh)) as watch:
            while True:
                if self._enabled:
                    self._reconciler.wake()
                await watch.changed()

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
        with RouteSocket() as netlink:
            ours = {"lo", self._interface, DEVICES_INTERFACE, *host.bridges(netlink, self._interface, self._mesh)}
            others = {
                index: name for index, name in socket.if_nameindex() if name not in ours and not _needs_forwarding(name)
            }
            # A veth that came later is never closed, and a host can have thousands.
            skipped = netlink.veth_indexes().difference(*(enabled.interfaces for enabled in self._enabled.values()))
            names = (name for index, name in others.items() if index not in skipped)
            links = [link for link in map(netlink.link, names) if link is not None]
        families = {}
        for version, enabled in self._enabled.items():
            own = {name for name in _own_interfaces(enabled, links) - ours if not _needs_forwarding(name)}
            families[version] = Interfaces(frozenset(own - enabled.forwarding), enabled.forwarding)
        closed = {name for family in families.values() for name in family.closed}
        return Transit(
            tunnel=self._interface,
            families=families,
            bridges=frozenset(link.name for link in links if link.kind == "bridge" and link.name in closed),
            like_docker=frozenset(name for name in (*others.values(), *ours) if name.startswith("br-")),
            has_conntrack=features.has(features.CT),
            has_counters=features.has(features.COUNTER),
        )


def remedy(*versions: int) -> str:
    """Return the advice that makes the host a router in these IP versions."""
    lines = " and ".join(f"{FORWARDING[version].replace('/', '.')}=1" for version in versions)
    return f"to make it a router, add {lines} to a file in /etc/sysctl.d"


def _needs_forwarding(name: str) -> bool:
    """Return whether an interface leads to containers or guests, whose software would have enabled forwarding."""
    return any(pattern.fullmatch(name) for pattern in (POD_LINK, host.LOCAL_BRIDGES, _LIBVIRT_BRIDGE))


def _own_interfaces(enabled: Enabled, links: Sequence[Link]) -> set[str]:
    """Return the earlier and current names of the interfaces that the host had, and of those that take their place."""
    own = [link for link in links if link.index in enabled.interfaces or link.kind in _NIC_KINDS]
    # An address moves to the bridge that its interface joins.
    masters = {link.master for link in own}
    own += [link for link in links if link.index in masters]
    return {*filter(None, enabled.interfaces.values()), *(link.name for link in own)}
