"""Keeps the device and the rules that carry packets to groups. The kernel does the rest, also while no agent runs.

They exist only while this host has pods, and the mesh has members.
"""

import asyncio
import errno
import time
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address
from math import inf
from typing import Final

from gossip.token_bucket import TokenBucket
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.host import Host
from weavemesh.linux.firewalls.iptables import MULTICAST_PORT
from weavemesh.linux.firewalls.other_firewalls import OtherFilters
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.multicast import admission, codes, device, plan
from weavemesh.multicast.all_members import AllMembers
from weavemesh.multicast.own_pods import OwnPods
from weavemesh.policy.service import PolicyService

CHECK_INTERVAL_S: Final = 5.0
"""Between two checks of the device, which other programs may change."""
APPLY_S: Final = 5.0
START_S: Final = 2.0
"""The rules of an earlier agent stay for this time, unless somebody waits: the cache of documents may lack members."""
WORK_BURST_S, WORK_PART = 3.0, 0.03
"""The processor time for changes that nobody waits for: at once, and as a part of all time."""
PAUSE_S, PAUSE_S_MAX = 0.02, 2.0
"""Between two such changes."""


class Forwarder:
    """Follows the members, the pods and the policies."""

    def __init__(
        self, host: Host, members: AllMembers, pods: OwnPods, *, policy: PolicyService, other_filters: OtherFilters
    ) -> None:
        self._other_filters = other_filters
        self._has_earlier_rules = device.is_present()
        self._host, self._members, self._pods, self._policy = host, members, pods, policy
        self._planner = plan.Planner(interface=host.config.interface, is_enforced=self._policy.is_enforced)
        self.admitting = NftTableGuard(admission.NAME, takes_over=self._has_earlier_rules)
        self.copying = NftTableGuard(plan.NAME, family="netdev", takes_over=self._has_earlier_rules)
        self._facts: plan.Facts | None = None
        """Those of the declared tables. None if there are none."""
        self._reached: set[IPv4Address] = set()
        """The hosts that the device knows."""
        self._checked_at = -inf
        self._is_removed = False
        """The kernel has neither the device nor the tables."""
        self._problem: Problem | None = None
        self._lack = features.problem_without(
            features.DUP,
            features.LOG,
            features.LIMIT,
            features.COUNTER,
            effect="pods of this host cannot use multicast groups",
        )
        self._updating, self._is_due = asyncio.Lock(), asyncio.Event()
        self._is_due.set()
        self._work = TokenBucket(capacity=WORK_BURST_S, per_second=WORK_PART)
        host.directory.host_changed.watch(lambda _: self.wake())
        self._policy.compiled.watch(self.wake)
        self._policy.sources.changed.watch(self.wake)
        pods.changed.watch(self.wake)

    @property
    def is_active(self) -> bool:
        """Whether the kernel has rules for groups, or should have."""
        return self._facts is not None or self._problem is not None

    def problems(self) -> Iterator[Problem]:
        """Why packets are not carried."""
        yield from (self._problem,) if self._problem else (*self.admitting.problems, *self.copying.problems)

    def wake(self) -> None:
        """Something may have changed."""
        self._is_due.set()

    async def run(self) -> None:
        """Follow changes until cancelled."""
        await supervision.supervise(self.admitting.run, self.copying.run, self._follow)

    async def _follow(self) -> None:
        clock = asyncio.get_running_loop().time
        await asyncio.sleep(START_S if self._has_earlier_rules else 0)
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S if self.is_active else None):
                    await self._is_due.wait()
            self._is_due.clear()
            began_s = time.process_time()
            with suppress(UserError):  # the status says why
                await self.in_force()
            self._work.spend(clock(), count=min(time.process_time() - began_s, PAUSE_S_MAX * WORK_PART))
            await asyncio.sleep(min(max(PAUSE_S, self._work.ready_at(clock(), count=0) - clock()), PAUSE_S_MAX))

    async def in_force(self) -> None:
        """Return when the kernel has the rules as they should be now. UserError if it does not take them."""
        is_applied = await asyncio.shield(self._update())  # a thread cannot be cancelled
        if self.copying.problems:
            raise UserError.of(self.copying.problems[0])
        if not is_applied and self._facts is not None:
            sentence = "network policies are not in force for multicast groups yet"
            raise UserError(sentence, remedy="repeat the command; `weavemesh status` shows if something is wrong")

    async def _update(self) -> bool:
        """False if the kernel may still have earlier rules."""
        async with self._updating:
            try:
                self._problem = await self._apply()
                return True
            except TimeoutError:
                self._checked_at = -inf  # the guard knows why; perhaps an interface has just gone
                self._pods.wake()
            except OSError as error:
                self._problem = codes.MULTICAST_FAILED(
                    f"packets to multicast groups cannot be carried: {error}",
                    remedy=f"this needs the kernel module vxlan, and UDP port {MULTICAST_PORT}, "
                    "which no other program may use",
                )
                if error.errno == errno.EADDRINUSE:
                    with suppress(OSError):
                        await self._remove()  # the rules would drop the packets of the port's owner
            return False

    async def _apply(self) -> Problem | None:
        """Returns why there are no rules although the mesh has members. Raises TimeoutError and OSError."""
        compiled, prefix, hosts = self._policy.basis(), self._host.pool.ula, self._members.hosts()
        own = hosts.get(self._host.identity.name)
        if compiled is None or prefix is None or own is None or not self._pods.is_read:
            return None  # what an earlier agent has made stays until all is known
        receivers = [host for host in hosts.values() if host.members]
        sends = bool(self._pods.by_index) and any(host is not own for host in receivers)
        self._other_filters.declare_groups(has_members=bool(own.members), sends_to_groups=sends)
        if not receivers or not self._pods.by_index:
            await self._remove()
            return None
        if self._lack:
            await self._remove()
            return self._lack
        self._pods.limit_mtu(min(host.mtu for host in receivers))
        now, addresses = time.monotonic(), {host.address for host in receivers}
        checked = self._facts if now < self._checked_at + CHECK_INTERVAL_S and addresses <= self._reached else None
        if checked is not None:
            vxlan = checked.vxlan
        else:
            self._is_removed, self._checked_at = False, -inf
            vxlan = await asyncio.to_thread(device.make, own.address, addresses)
        pods = tuple(self._pods.by_index.values())
        facts = plan.Facts(own=own, hosts=hosts, pods=pods, compiled=compiled, prefix=prefix, vxlan=vxlan)
        if self._facts is None or hosts is not self._facts.hosts:
            self._host.mesh.save_soon()  # the next agent must know the members of a host whose agent is dead
        if facts != self._facts:
            self._declare(*await asyncio.to_thread(self._planner.tables, facts))
            self._facts = facts
        await self._wait_applied()
        if checked is None:
            await asyncio.to_thread(device.start)  # not before, because the rules check what arrives
            self._reached, self._checked_at = addresses, now
        return None

    async def _remove(self) -> None:
        if not self._is_removed:
            self._facts = None
            await asyncio.to_thread(device.remove)
            self._declare(None, None)
            await self._wait_applied()
            self._is_removed = True

    def _declare(self, admitting: nft.Table | None, copying: nft.Table | None) -> None:
        self.admitting.declare(admitting)
        self.copying.declare(copying)

    async def _wait_applied(self) -> None:
        async with asyncio.timeout(APPLY_S):
            await self.admitting.wait_applied()
            await self.copying.wait_applied()
