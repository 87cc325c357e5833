"""Makes third-party packet filters accept pod traffic, or reports the filter that drops it.

A packet that our own table accepts can still be dropped by another table. The agent therefore adds rules to the
iptables chains that Docker and ufw use, and adds its interfaces to firewalld's `trusted` zone once `host_ports` limits
what that opens. If a chain in another nftables table drops by default and has no accept rule for traffic that the mesh
needs, the agent reports a problem with a remedy.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from logging import WARNING
from typing import Final

from msgspec.structs import replace

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.firewalls import checks, iptables
from weavemesh.linux.firewalls.host_ports import HostPorts
from weavemesh.linux.firewalls.needed_packets import Traffic, prefixes
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables.table_guard import NftTableGuard

PAUSE_S: Final = 0.5
"""Minimum interval between two inspections of third-party firewalls, however often their rules change."""
INTERVAL_S: Final = 10.0
"""Interval between firewall checks while there is a problem. Otherwise only a change triggers a check, because checking
large tables is slow.
"""
LEGACY_INTERVAL_S: Final = 2.0
"""Polling interval while an iptables-legacy table exists, because the kernel does not report changes to it."""
WAIT_S: Final = 1.5
"""How long a status request waits for a pending inspection of third-party firewalls."""


class OtherFilters:
    """Makes third-party firewalls accept the mesh's traffic by adding rules to them, and reports those that still drop
    it.

    It inspects the firewalls whenever their rules change. The added rules remain after it stops.
    """

    def __init__(self, interface: str, *, kernel: HostKernel) -> None:
        """Create the checker. `interface` is the name of the tunnel device."""
        self._kernel = kernel
        self._traffic = Traffic(interface=interface)
        self._reconciler = Reconciler(self._reconcile, interval_s=PAUSE_S, resync_s=INTERVAL_S)
        self._has_changed = False
        """True if the firewalls' rules, or the traffic that they must accept, have changed since the last inspection.
        """
        self._problems: tuple[Problem, ...] = ()
        self.blocked: frozenset[IPNetwork] = frozenset()
        """The networks for which this host is a gateway, but to which a third-party filter drops all forwarded traffic.
        """
        self.drops_pods = self.drops_devices = False
        """`drops_pods` is true if a third-party firewall drops forwarded pod traffic. `drops_devices` is true if such a
        firewall blocks the UDP port to which laptops and phones connect.
        """
        self.drops_probes = False
        """True if a third-party firewall is certain to drop the probes that test the tunnels."""
        self.is_trusted = False
        """True if our interfaces are in firewalld's zone `trusted`."""
        self.host_ports: HostPorts | None = None
        """What the mesh reaches of this host in spite of that zone, or None if the agent closes nothing."""
        self._table = NftTableGuard(claims.HOST_PORTS, kernel=kernel)
        self.filtered: set[str] | None = None
        """The kinds of `Traffic.samples` that a third-party firewall may drop, or None if that is unknown."""
        self.checked = Notifier[()]("a check of other firewalls")

    def declare_routes(self, routes: Mapping[IPNetwork, tuple[str, ...]]) -> None:
        """Declare the networks for which this host is a gateway, each with the interfaces that lead to it."""
        self._set_traffic(replace(self._traffic, routes=routes))

    def declare_devices(self, port: int | None) -> None:
        """Set the UDP port that firewalls must leave open for laptops and phones, or None if no such port is needed."""
        self._set_traffic(replace(self._traffic, devices_port=port))

    def declare(
        self,
        mesh: tuple[IPNetwork, ...],
        *,
        host: IPv4Address | None,
        has_dns: bool,
        host_ports: tuple[int, ...] | None = None,
    ) -> None:
        """Declare the pod networks, and the other fields of `Traffic` that have these names."""
        self._set_traffic(replace(self._traffic, mesh=mesh, host=host, has_dns=has_dns, host_ports=host_ports))

    def declare_groups(self, *, has_members: bool, sends_to_groups: bool) -> None:
        """Declare whether this host's pods receive multicast traffic, and whether they may send it to other hosts.

        This only affects which problems are reported, because the multicast rules are always added to iptables.
        """
        self._set_traffic(replace(self._traffic, has_members=has_members, sends_to_groups=sends_to_groups))

    def _set_traffic(self, traffic: Traffic) -> None:
        if traffic != self._traffic:
            self._traffic = traffic
            self._on_change()

    def _on_change(self) -> None:
        self._has_changed = True
        self._reconciler.wake()

    async def problems(self) -> tuple[Problem, ...]:
        """Return the problems that third-party firewalls cause, waiting briefly for any pending inspection of their
        rules.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                await self._reconciler.wait_attempted()
        return *self._problems, *(self._table.problems if self.host_ports else ())

    async def run(self) -> None:
        """Run the firewall checks until cancelled."""
        await supervision.supervise(self._follow_firewalls, self._table.run)

    async def _follow_firewalls(self) -> None:
        while True:
            try:
                with self._kernel.watch_tables(None, self._on_change):
                    await self._reconciler.run()
            except (UserError, OSError) as error:
                self._report([checks.as_problem(error)])
                await asyncio.sleep(PAUSE_S)

    async def _reconcile(self) -> None:
        """Inspect the third-party firewalls, unless the last inspection found no problem and nothing can have changed.

        A firewall that drops traffic is reported as a problem instead of an exception, so it causes no retry with
        backoff.
        """
        has_changed, self._has_changed, has_legacy = self._has_changed, False, iptables.legacy_versions()
        self._reconciler.resync_s = LEGACY_INTERVAL_S if has_legacy else INTERVAL_S
        if self._traffic.mesh and (has_changed or has_legacy or self._problems or self._table.problems):
            findings = await self._inspect()
            self.blocked, self.drops_pods = frozenset(findings.blocked), findings.drops_pods
            self.drops_devices, self.drops_probes = findings.drops_devices, findings.drops_probes
            self.is_trusted = findings.is_trusted
            self.filtered = None if has_legacy else findings.filtered
            self._report(findings.problems)
            self.checked.notify()

    async def _inspect(self) -> checks.Findings:
        """Check the firewalls. Our interfaces join firewalld's zone `trusted` only after the kernel has our table."""
        traffic = self._traffic
        is_limited = self.host_ports is not None and await self._table.wait_attempted()
        may_trust = is_limited or traffic.host_ports is None
        findings = await asyncio.to_thread(self._kernel.check_firewalls, replace(traffic, may_trust=may_trust))
        if not findings.is_reloading:
            self.host_ports = None if findings.open_ports is None else HostPorts(traffic, findings.open_ports)
            self._table.declare(self.host_ports.table() if self.host_ports else None)
            if self.host_ports and not may_trust and await self._table.wait_attempted():
                return await self._inspect()
        return findings

    def _report(self, problems: Sequence[Problem]) -> None:
        for problem in problems:
            if problem not in self._problems:
                log(WARNING, Event.KERNEL_FAILED, reason=problem.sentence)
        self._problems = tuple(problems)


async def remove(interface: str) -> list[str]:
    """Undo weavemesh's changes to iptables and to firewalld's zones, and return messages that say what was removed.

    Raises UserError or OSError if a firewall cannot be read or changed.
    """
    return await asyncio.to_thread(lambda: list(checks.remove(prefixes(interface))))
