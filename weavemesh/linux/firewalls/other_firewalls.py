"""Makes other programs' packet filters accept packets of pods, or reports the filter that drops them.

Another table can drop a packet that our own table accepts. So the agent adds rules to the chains of iptables, which
Docker and ufw use, and adds its interfaces to the zone `trusted` of firewalld. If a chain of another nftables table
drops by default and has no accept rule for packets that the mesh needs, this is reported with its remedy.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv4Address
from logging import WARNING
from typing import Final

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPNetwork
from weavemesh.linux.firewalls import checks, iptables
from weavemesh.linux.firewalls.needed_packets import Traffic, prefixes
from weavemesh.linux.nftables import ruleset

PAUSE_S: Final = 0.5
"""Between two checks, however fast rules change."""
INTERVAL_S: Final = 10.0
"""Between two checks while there is a problem. Otherwise only a change is a reason: large tables take long."""
LEGACY_INTERVAL_S: Final = 2.0
"""The same if there is a table of iptables-legacy: the kernel does not report its changes."""
WAIT_S: Final = 1.5
"""How long the status waits for a check that is due."""


class OtherFilters:
    """Checks the other filters whenever rules change. Rules that it has added stay when it ends."""

    def __init__(self, interface: str) -> None:
        """`interface` is the tunnel device."""
        self._traffic = Traffic(interface=interface)
        self._reconciler = Reconciler(self._reconcile, interval_s=PAUSE_S, resync_s=INTERVAL_S)
        self._has_changed = False
        """Rules or the declared traffic have changed since the last check."""
        self._problems: tuple[Problem, ...] = ()
        self.blocked: frozenset[IPNetwork] = frozenset()
        """The routed networks to which a filter lets this gateway forward nothing."""
        self.drops_pods = self.drops_devices = False
        """Whether a filter drops the forwarded packets of pods, and whether one closes the port for devices."""
        self.checked = Notifier[()]("a check of other firewalls")

    def declare_routes(self, routes: Mapping[IPNetwork, tuple[str, ...]]) -> None:
        """Set the networks for which this host is a gateway, with the interfaces that lead there."""
        self._need(replace(self._traffic, routes=routes))

    def declare_devices(self, port: int | None) -> None:
        """Set the UDP port at which devices connect, or None if there are none."""
        self._need(replace(self._traffic, devices_port=port))

    def declare(self, mesh: tuple[IPNetwork, ...], *, host: IPv4Address | None, has_dns: bool) -> None:
        """Set the networks of pods, this host's address in them, and whether pods look up names at this host."""
        self._need(replace(self._traffic, mesh=mesh, host=host, has_dns=has_dns))

    def declare_groups(self, *, has_members: bool, sends_to_groups: bool) -> None:
        """See `Traffic`. Only the problems depend on it: iptables always has the rules for groups."""
        self._need(replace(self._traffic, has_members=has_members, sends_to_groups=sends_to_groups))

    def _need(self, traffic: Traffic) -> None:
        if traffic != self._traffic:
            self._traffic = traffic
            self._on_change()

    def _on_change(self) -> None:
        self._has_changed = True
        self._reconciler.wake()

    async def problems(self) -> tuple[Problem, ...]:
        """What the filters drop. If rules have just changed, it waits a moment for their check."""
        with suppress(TimeoutError):
            async with asyncio.timeout(WAIT_S):
                await self._reconciler.wait_attempted()
        return self._problems

    async def run(self) -> None:
        """Check until cancelled."""
        while True:
            try:
                with ruleset.watch(None, self._on_change):
                    await self._reconciler.run()
            except (UserError, OSError) as error:
                self._report([checks.as_problem(error)])
                await asyncio.sleep(PAUSE_S)

    async def _reconcile(self) -> None:
        """A filter that drops packets is no failure of the check, so it is not retried with a back-off."""
        has_changed, self._has_changed, has_legacy = self._has_changed, False, iptables.legacy_versions()
        self._reconciler.resync_s = LEGACY_INTERVAL_S if has_legacy else INTERVAL_S
        if self._traffic.mesh and (has_changed or has_legacy or self._problems):
            findings = await asyncio.to_thread(checks.find, self._traffic)
            self.blocked, self.drops_pods = frozenset(findings.blocked), findings.drops_pods
            self.drops_devices = findings.drops_devices
            self._report(findings.problems)
            self.checked.notify()

    def _report(self, problems: Sequence[Problem]) -> None:
        for problem in problems:
            if problem not in self._problems:
                log(WARNING, Event.KERNEL_FAILED, reason=problem.sentence)
        self._problems = tuple(problems)


async def remove(interface: str) -> list[str]:
    """Remove our rules and interfaces from all other filters. Return what was removed, as sentences.

    UserError, OSError.
    """
    return await asyncio.to_thread(lambda: list(checks.remove(prefixes(interface))))
