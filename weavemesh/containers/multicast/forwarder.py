"""Maintains the VXLAN device and the nftables rules that forward multicast packets.

The kernel does the forwarding, so it continues while no agent is running. The device and the rules exist only while
this host has pods and some pod in the mesh has joined a group.
"""

import asyncio
import errno
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import IPv4Address
from math import inf
from typing import Final

from gossip.token_bucket import TokenBucket
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.multicast import codes, device, plan
from weavemesh.containers.multicast.all_members import AllMembers
from weavemesh.containers.multicast.own_pods import OwnPods
from weavemesh.linux import claims
from weavemesh.linux.firewalls.iptables import MULTICAST_PORT
from weavemesh.linux.firewalls.other_firewalls import OtherFilters
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.host import Host
from weavemesh.policy.enforce.enforcer import Enforcer

CHECK_INTERVAL_S: Final = 5.0
"""Interval between checks of the VXLAN device, which other processes may modify."""
APPLY_S: Final = 5.0
"""Maximum time to wait for the kernel to apply the rules, which normally takes milliseconds."""
START_S: Final = 2.0
"""How long the previous agent's rules are left in place after startup, because the cached documents may not list all
multicast members yet. The delay is skipped if a caller is waiting for an update.
"""
INTERVAL_S, INTERVAL_S_MAX = 0.25, 2.0
"""Lower and upper bound of the interval between background updates of the rules. Updates are throttled because any host
can trigger them at will. An update that a caller is waiting for is not throttled.
"""
CPU_BURST_S, CPU_SHARE = 3.0, 0.03
"""CPU budget for rule updates: the burst size in seconds, and the sustained rate as a fraction of one core. Updates
become less frequent once the budget is used up.
"""


class Forwarder:
    """Keeps the nftables rules that forward multicast packets in sync with the group memberships, pods and policies.

    The forwarder is idle until `start` is called.
    """

    def __init__(
        self, host: Host, *, members: AllMembers, pods: OwnPods, enforcer: Enforcer, other_filters: OtherFilters
    ) -> None:
        self._has_earlier_rules = device.is_present()
        self._host, self._members, self._pods = host, members, pods
        self._enforcer, self._other_filters = enforcer, other_filters
        self._planner = plan.Planner(interface=host.config.interface, is_enforced=enforcer.is_enforced)
        self.admitting = NftTableGuard(claims.ADMISSION, kernel=host.kernel)
        self.copying = NftTableGuard(claims.COPIES, kernel=host.kernel)
        self._facts: plan.Facts | None = None
        """The inputs from which the current multicast nftables tables were built, or None if there are no such tables.
        """
        self._remotes: set[IPv4Address] = set()
        """The hosts for which the VXLAN device has forwarding entries."""
        self._checked_at = -inf
        self._is_removed = False
        """True if the VXLAN device and the multicast nftables tables are known to be absent from the kernel."""
        self._problem: Problem | None = None
        """The reason why forwarding could not be set up although the mesh has multicast members, or None."""
        self._missing_feature = features.problem_without(
            features.DUP,
            features.LOG,
            features.LIMIT,
            features.COUNTER,
            effect=f"{WORKLOAD}s of this host cannot use multicast groups",
        )
        self.is_started = False
        self._reconciler = Reconciler(self._reconcile, interval_s=INTERVAL_S)
        self._cpu_budget = TokenBucket(capacity=CPU_BURST_S, per_second=CPU_SHARE)
        self._is_awaited = asyncio.Event()
        members.outdated.watch(self._wake)
        enforcer.changed.watch(self._wake)
        pods.changed.watch(self._wake)

    @property
    def is_active(self) -> bool:
        """True if the kernel has multicast rules, or should have them but setting them up failed."""
        return self._facts is not None or self._problem is not None

    def problems(self) -> Iterator[Problem]:
        """Yield the problems that prevent multicast packets from being forwarded."""
        yield from (self._problem,) if self._problem else (*self.admitting.problems, *self.copying.problems)

    async def open(self) -> None:
        """Start the forwarder if a previous agent left rules behind, so that they are either taken over or removed."""
        if self._has_earlier_rules or await asyncio.to_thread(_has_table):
            self.start()

    def start(self) -> None:
        """Start the forwarder if necessary, and schedule an update. Call this when group members appear or change."""
        self.is_started = True
        self._wake()

    def _wake(self) -> None:
        if self.is_started:
            self._reconciler.wake()

    async def run(self) -> None:
        """Keep the VXLAN device and the multicast nftables rules up to date until cancelled."""
        await supervision.supervise(self.admitting.run, self.copying.run, self._follow)

    async def _follow(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(START_S if self._has_earlier_rules else 0):
                await self._is_awaited.wait()
        await self._reconciler.run()

    async def wait_applied(self) -> None:
        """Wait until the kernel has the current rules. Raises UserError if they cannot be applied in time."""
        if not self.is_started or not self._pods.is_read:
            return
        self._is_awaited.set()
        if problems := await self._reconciler.wait_attempted():
            try:
                async with asyncio.timeout(APPLY_S):
                    await self._reconciler.wait_applied()
            except TimeoutError:
                raise UserError.of(problems[0]) from None

    async def _reconcile(self) -> Iterable[Problem]:
        began_s = time.process_time()
        problems = await self._update()
        now = asyncio.get_running_loop().time()
        self._cpu_budget.spend(now, count=min(time.process_time() - began_s, INTERVAL_S_MAX * CPU_SHARE))
        self._reconciler.interval_s = min(
            max(INTERVAL_S, self._cpu_budget.ready_at(now, count=0) - now), INTERVAL_S_MAX
        )
        return problems

    async def _update(self) -> Iterable[Problem]:
        """Update the VXLAN device and the multicast nftables rules, and return any problems that may have left them
        outdated.
        """
        try:
            self._problem = await self._apply()
        except UserError as error:
            # The rules may have been rejected because they name an interface that has just disappeared. Check the VXLAN
            # device and the pods' interfaces again.
            self._checked_at = -inf
            self._pods.wake()
            return [error.problem]
        except OSError as error:
            self._problem = codes.MULTICAST_FAILED(
                f"packets to multicast groups cannot be carried: {error}",
                remedy=f"this needs the kernel module vxlan, and UDP port {MULTICAST_PORT}, "
                "which no other process may use",
            )
            if error.errno == errno.EADDRINUSE:
                with suppress(OSError, UserError):
                    # Another process has the VXLAN port. Remove the multicast rules, because they would drop its
                    # packets.
                    await self._remove()
            if self._facts is not None:
                return [self._problem]
        self._reconciler.resync_s = CHECK_INTERVAL_S if self.is_active else None
        return ()

    async def _apply(self) -> Problem | None:
        """Set up or remove the VXLAN device and the nftables tables that forward multicast packets.

        Return a problem if they are needed but the kernel lacks a feature. Raises UserError if the tables cannot be
        applied, and OSError if the device cannot be configured.
        """
        compiled, prefix, hosts = self._enforcer.compiled, self._host.pool.ula, self._members.hosts()
        own = hosts.get(self._host.identity.name)
        if compiled is None or prefix is None or own is None or not self._pods.is_read:
            # Leave a previous agent's VXLAN device and rules in place until the policies, the pods and this host's
            # addresses are known.
            return None
        receivers = [host for host in hosts.values() if host.members]
        sends = bool(self._pods.by_index) and any(host is not own for host in receivers)
        self._other_filters.declare_groups(has_members=bool(own.members), sends_to_groups=sends)
        if not receivers or not self._pods.by_index:
            await self._remove()
            return None
        if self._missing_feature:
            await self._remove()
            return self._missing_feature
        self._pods.limit_mtu(min(host.mtu for host in receivers))
        now, addresses = time.monotonic(), {host.address for host in receivers}
        checked = self._facts if now < self._checked_at + CHECK_INTERVAL_S and addresses <= self._remotes else None
        if checked is not None:
            vxlan = checked.vxlan
        else:
            self._is_removed, self._checked_at = False, -inf
            vxlan = await asyncio.to_thread(device.make, own.address, addresses)
        pods = tuple(self._pods.by_index.values())
        facts = plan.Facts(own=own, hosts=hosts, pods=pods, compiled=compiled, prefix=prefix, vxlan=vxlan)
        if facts != self._facts:
            self._declare(*await asyncio.to_thread(self._planner.tables, facts))
            self._facts = facts
        await self._wait_for_tables()
        if checked is None:
            # Bring the device up only after the rules that filter its incoming packets are in place.
            await asyncio.to_thread(device.start)
            self._remotes, self._checked_at = addresses, now
        return None

    async def _remove(self) -> None:
        if not self._is_removed:
            self._facts = None
            await asyncio.to_thread(device.remove)
            self._declare(None, None)
            await self._wait_for_tables()
            self._is_removed = True

    def _declare(self, admitting: nft.Table | None, copying: nft.Table | None) -> None:
        self.admitting.declare(admitting)
        self.copying.declare(copying)

    async def _wait_for_tables(self) -> None:
        """Wait until the kernel has the nftables tables that validate and replicate multicast packets.

        Raises UserError if the kernel rejects a table or does not respond in time.
        """
        try:
            async with asyncio.timeout(APPLY_S):
                for guard in (self.admitting, self.copying):
                    if not await guard.wait_attempted():
                        raise UserError.of(guard.problems[0])
        except TimeoutError:
            sentence = "network policies are not enforced for multicast groups yet"
            raise UserError(
                sentence, remedy="repeat the command; `weavemesh status` shows if something is wrong"
            ) from None


def _has_table() -> bool:
    """Return whether the kernel has an nftables table that validates or replicates multicast packets."""
    with suppress(ruleset.NftablesError):
        is_copying = any(name.startswith(f"{claims.PREFIX}multicast") for name in ruleset.tables("netdev"))
        return is_copying or claims.ADMISSION.name in ruleset.tables()
    return False
