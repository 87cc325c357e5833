"""Keeps the tunnel as planned: plans again after each change, applies the plan, and retries after failures."""

import asyncio
from collections.abc import Callable
from logging import INFO, WARNING
from math import inf

from weavemesh.base.debounce import interval_after
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.connectivity.fairness import LineageOf, unrelated
from weavemesh.connectivity.pace import Pace
from weavemesh.connectivity.path_mtu import MtuChanged
from weavemesh.connectivity.probe_service import TunnelNews
from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.linux.repair_counter import Repairs
from weavemesh.tunnel.describe import changed_by_others, describe
from weavemesh.tunnel.interface import Tunnel
from weavemesh.tunnel.state import DesiredState

COALESCE_S = 0.02
"""Changes come in bursts, for example a record and then the address ring: each burst needs only one plan."""
PLAN_INTERVAL_S = 0.2
"""Between two plans; longer on an overloaded host. While a mesh forms, there are changes all the time, and each plan
considers all peers."""
CHECK_INTERVAL_S = 30.0
"""Without changes, the plan is applied again after this time, in case the kernel did not report a change."""
RETRY_S = 2.0
"""After the second failure in a row. The first one is retried at once: the device may have been replaced just then."""
LOGGED_ACTIONS_MAX = 50
"""Of one plan. The others are only counted."""


class Reconciler:
    """Applies `plan()` to the tunnel after each `changed()`. `plan` returns None if there is nothing to apply yet."""

    def __init__(
        self, tunnel: Tunnel, plan: Callable[[], DesiredState | None], *, lineage_of: LineageOf = unrelated
    ) -> None:
        self._lineage_of = lineage_of
        self._pace = Pace()
        self._peers = 0
        self._tunnel = tunnel
        self._plan = plan
        self._changed = asyncio.Event()
        self._next_at = -inf
        self._plans = 0
        """The number of plans so far."""
        self._applied = 0
        """The number of the last plan that was applied without failures."""
        self.attempts: Notifier[()] = Notifier("a change of the tunnel device")
        """After each attempt to apply a plan."""
        self._last_plan: DesiredState | None = None
        """The last plan, if it was applied without failures. If it is incomplete later, another program changed it."""
        self._problems: tuple[Problem, ...] = ()
        """Of the last attempt."""
        self._repairs = Repairs()
        self._changed_by: str | None = None

    @property
    def problems(self) -> tuple[Problem, ...]:
        """What has failed, and what another program keeps changing."""
        return (*self._problems, *self._repairs.problems)

    def changed(self) -> None:
        """Plan again, because something that the plan depends on has changed."""
        self._changed.set()

    def peer_changed(self, peer: str) -> None:
        """This peer is a cause of the next `changed`. Plans are rarer while only heavy users cause them."""
        self._pace.note(self._lineage_of(peer))

    def hear_tunnel(self, news: TunnelNews) -> None:
        """Plan again if the MTU of a path has changed: the routes have it."""
        if isinstance(news, MtuChanged):
            self.peer_changed(news.peer)
            self.changed()

    def invalidate(self, *, by: str | None = None) -> None:
        """Read the kernel's state again, because another program may have changed it: `by`, if known."""
        self._changed_by = by
        self._tunnel.invalidate()
        self._pace.hurry()
        self.changed()

    async def settle(self) -> None:
        """Return when a plan that is made from now on has been applied without failures."""
        wanted = self._plans + 1
        self._pace.hurry()
        self.changed()
        await self.attempts.wait_until(lambda: self._applied >= wanted)

    async def run(self) -> None:
        """Plan and apply until cancelled."""
        while True:
            await self._wait()
            begin = asyncio.get_running_loop().time()
            desired = self._plan()
            is_urgent = False
            if desired is not None:
                self._plans, self._peers = self._plans + 1, len(desired.peers)
                is_urgent = await self._apply(desired)
            took_s = 0.0 if is_urgent else asyncio.get_running_loop().time() - begin
            self._next_at = begin + interval_after(took_s, at_least_s=PLAN_INTERVAL_S)

    async def watch_device(self, interface: str) -> None:
        """Restore at once what other programs change on the tunnel device, until cancelled."""
        watch = HostWatch.open(interface, "tunnel")
        try:
            while True:
                await watch.changed()
                await asyncio.sleep(self._repairs.pause_s)
                self.invalidate(by=watch.by)
        finally:
            watch.close()

    async def _wait(self) -> None:
        try:
            async with asyncio.timeout(RETRY_S if self._problems else CHECK_INTERVAL_S):
                await self._changed.wait()
                await self._pace.wait(self._peers)
                await asyncio.sleep(max(COALESCE_S, self._next_at - asyncio.get_running_loop().time()))
        except TimeoutError:
            pass
        self._changed.clear()

    async def _apply(self, desired: DesiredState) -> bool:
        """Returns whether the next plan must not wait, however long this one took."""
        by, self._changed_by = self._changed_by, None
        report = await self._tunnel.apply(desired)
        for action in report.actions[:LOGGED_ACTIONS_MAX]:
            log(INFO, Event.KERNEL_CHANGED, action=describe(action))
        if len(report.actions) > LOGGED_ACTIONS_MAX:
            log(INFO, Event.KERNEL_CHANGED, more_actions=len(report.actions) - LOGGED_ACTIONS_MAX)
        for change in report.settings:
            log(INFO, Event.KERNEL_CHANGED, setting=str(change))
        for problem in set(report.problems) - set(self._problems):
            log(WARNING, Event.KERNEL_FAILED, reason=str(problem))
        if desired == self._last_plan and not report.is_handover:
            for thing, subject in changed_by_others(report, desired.interface).items():
                self._repairs.note(thing, by=by, subject=subject)
        self._last_plan = None if report.problems else desired
        is_first_failure = bool(report.problems) and not self._problems
        if is_first_failure:
            self.changed()
        self._problems = report.problems
        if not report.problems:
            self._applied = self._plans
        self.attempts.notify()
        return report.is_handover or is_first_failure
