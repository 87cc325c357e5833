"""Learns which multicast groups this host's pods have joined, and publishes the memberships to all hosts.

An IGMP or MLD report takes effect immediately. Reports can be lost, so every change is followed by a query, and all
pods are also queried periodically. A membership that no response confirms is removed.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from typing import Final

from msgspec.structs import replace

from gossip.token_bucket import TokenBucket
from weavemesh.base import state_files, supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import and_more
from weavemesh.base.notifier import Notifier
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import HOST_IDENT
from weavemesh.containers.multicast import codes, model, reports
from weavemesh.containers.multicast.addresses import Group, version_of
from weavemesh.containers.multicast.model import Member, Members
from weavemesh.containers.multicast.own_pods import OwnPods
from weavemesh.containers.multicast.slots import Slots
from weavemesh.linux import claims
from weavemesh.linux.netlink.nflog import LoggedPacket, PacketLog
from weavemesh.linux.nftables import kernel_features as features
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.host import Host

QUERY_INTERVAL_S: Final = 60.0
"""Interval between periodic membership queries to all pods. The queries are sent only while at least one pod on this
host has joined a group.
"""
START_PAUSES_S: Final = (1.0, 2.0, 4.0, 8.0)
"""Delays between the membership queries that are sent at startup. The query is repeated because, after `weavemesh
down`, it takes a moment for the pods to be reconnected.
"""
QUERIES: Final = 3
"""Number of consecutive unanswered IGMP or MLD queries after which a pod is removed from a multicast group."""
RESPONSE_S: Final = 0.5
"""Time that pods have to respond to a membership query."""
PUBLISH_INTERVAL_S: Final = 0.05
PUBLISH_BURST, PUBLISH_PER_SECOND = 50, 2
"""Rate limit for publishing membership changes. A pod can join and leave groups very quickly, and each published change
writes a file and makes all hosts update their rules.
"""
SAVE_S: Final = 0.2
"""Maximum time to wait for multicast memberships to be saved before they are published, so that a slow disk does not
delay a pod that joins a group.
"""
LOG_DELAY_S: Final = 0.01
RETRY_S: Final = 10.0


class OwnMembers:
    """Tracks and publishes the multicast memberships of this host's pods."""

    def __init__(self, host: Host, pods: OwnPods, saved: bytes) -> None:
        """Restore the multicast memberships in `saved`, which were written before the agent restarted.

        They are assumed to be valid until IGMP and MLD queries to the pods show otherwise.
        """
        self._host, self._pods = host, pods
        self.members = model.decode(saved)
        self.changed = Notifier[()]("a change of the members on this host")
        self._joined: dict[int, dict[Group, bool]] | None = None
        """Maps each pod's interface index to the multicast groups that the pod has joined. A group's value is False
        while an IGMP or MLD query is waiting for the pod to confirm the membership. None until the pods' interfaces
        have been listed.
        """
        self._slots = Slots(self.members, model.decode_quarantined(saved), asyncio.get_running_loop().time())
        self._to_query: set[int] = set()
        """Indexes of the interfaces that need a membership query."""
        self._queries: dict[int, int] = {}
        """The number of queries sent so far, for each interface that is currently being queried."""
        self._is_listening = False
        self._querier = Reconciler(self._query_round, delay=self._wait_for_responses)
        self._publisher = Reconciler(self._publish, interval_s=PUBLISH_INTERVAL_S, delay=self._wait_for_rate)
        self._publish_rate = TokenBucket(capacity=PUBLISH_BURST, per_second=PUBLISH_PER_SECOND)
        self._refused: list[IPv4Address] = []
        """The pods that have joined more groups than this host's limits allow."""
        self._log_problem: Problem | None = None
        self._guard = NftTableGuard(claims.REPORTS, kernel=host.kernel)
        self._guard.replaced.watch(self._on_reports_lost)
        self._file = Autosave(
            lambda: model.encode(self.members, self._slots.quarantined), partial(host.folder.write, state_files.GROUPS)
        )
        pods.changed.watch(self._on_pods_changed)

    def problems(self) -> Iterator[Problem]:
        """Yield the problems that prevent pods from joining multicast groups."""
        yield from self._guard.problems
        if self._log_problem:
            yield self._log_problem
        if self._refused:
            user = self._host.directory.user(self._refused[0])
            yield codes.TOO_MANY_GROUPS(
                f"the limits of this host do not allow all multicast groups of "
                f"{user[1].display_name if user else self._refused[0]}{and_more(len(self._refused) - 1)}",
                remedy="join fewer groups, or run some members on other hosts",
            )

    async def run(self) -> None:
        """Process membership reports and publish the changes until cancelled."""
        try:
            await supervision.supervise(
                self._listen,
                self._guard.run,
                self._querier.run,
                self._query_periodically,
                self._publisher.run,
                self._file.run,
            )
        finally:
            await self._file.save_now()

    def _on_pods_changed(self) -> None:
        pods = self._pods.by_index
        if self._joined is None:
            saved = {member.address: member.groups for member in self.members.members}
            self._joined = {index: dict.fromkeys(saved.get(pod.address.ipv4, ()), True) for index, pod in pods.items()}
            self._publisher.wake()
        if any(groups for index, groups in self._joined.items() if index not in pods):
            self._publisher.wake()
        self._joined = {index: self._joined.get(index, {}) for index in pods}
        # Even when the last pod has gone, keep the nftables table that logs IGMP and MLD reports. The next pod then
        # does not have to wait for the table to be installed.
        is_wanted = (pods or self._is_listening) and features.has(features.LOG, features.LIMIT)
        self._guard.declare(reports.table() if is_wanted else None)

    def _on_reports_lost(self) -> None:
        """Query all pods again after membership reports were lost.

        The lost reports may have been responses to a query, so all known memberships are marked as confirmed to keep
        them from expiring.
        """
        for groups in (self._joined or {}).values():
            groups.update(dict.fromkeys(groups, True))
        self._schedule_query(self._pods.by_index)

    def _schedule_query(self, indexes: Collection[int]) -> None:
        self._to_query.update(indexes)
        self._querier.wake()

    async def _listen(self) -> None:
        await self._pods.changed.wait_until(lambda: self._pods.by_index)
        while features.has(features.LOG, features.LIMIT):
            try:
                with PacketLog(claims.REPORTS_LOG.value, delay_s=LOG_DELAY_S) as log:
                    self._log_problem = None
                    self._is_listening = True
                    self._schedule_query(self._pods.by_index)
                    while True:
                        self._read(await log.receive())
                        # Yield to other tasks, because `receive` does not yield while packets are queued.
                        await asyncio.sleep(0)
            except UserError as error:
                self._is_listening = False
                sentence = f"{WORKLOAD}s cannot join multicast groups: {error.sentence}"
                self._log_problem = replace(error.problem, sentence=sentence)
                await asyncio.sleep(RETRY_S)

    def _read(self, packets: Collection[LoggedPacket]) -> None:
        if not packets:
            self._on_reports_lost()
        for packet in packets:
            pod = self._pods.by_index.get(packet.interface)
            # Read at most one MTU. No kernel fragments its reports, and a reassembled report could list thousands of
            # groups.
            self._note(packet.interface, reports.changes(packet.content[: pod.mtu if pod else model.MTU_MIN]))

    def _note(self, index: int, changes: Collection[tuple[Group, reports.Change]]) -> None:
        groups = (self._joined or {}).get(index)
        for group, change in changes:
            if groups is None or change != "is member":
                self._schedule_query([index])
            if groups is None:
                # The reporting pod is not known yet. An IGMP and MLD query has just been scheduled to discover its
                # multicast groups.
                return
            count = len(groups)
            if change == "leaves":
                groups.pop(group, None)
            elif change != "may leave" and (count <= model.GROUPS_MAX or group in groups):
                groups[group] = True
            if len(groups) != count:
                self._publisher.wake()

    async def _query_periodically(self) -> None:
        await self._pods.changed.wait_until(lambda: self._pods.is_read)
        for pause_s in START_PAUSES_S if self._pods.by_index else ():
            await asyncio.sleep(pause_s)
            self._schedule_query(self._pods.by_index)
        while True:
            await self.changed.wait_until(lambda: self.members.members)
            await asyncio.sleep(QUERY_INTERVAL_S)
            self._schedule_query(self._pods.by_index)

    async def _wait_for_responses(self) -> None:
        if self._queries:
            await asyncio.sleep(RESPONSE_S)

    async def _query_round(self) -> None:
        if not self._is_listening:
            # Send no IGMP or MLD queries yet, because the pods' responses would be lost. `_listen` queries all pods as
            # soon as it can receive responses.
            return
        await self._guard.wait_applied()
        await self._pods.refresh()
        joined = self._joined or {}
        self._end_queries(joined)
        for index in self._to_query - self._queries.keys():
            self._to_query.remove(index)
            if index in joined:
                joined[index].update(dict.fromkeys(joined[index], False))
                self._queries[index] = 0
        for index in self._queries:
            self._queries[index] += 1
            self._query(index, joined[index])
            # Yield so that `_listen` can read the pod's IGMP and MLD responses before they pile up.
            await asyncio.sleep(0)
        if self._queries:
            self._querier.wake()

    def _end_queries(self, joined: Mapping[int, dict[Group, bool]]) -> None:
        """Stop querying each pod that has confirmed all its multicast groups or has been sent the maximum number of
        queries.

        The memberships that such a pod has not confirmed are removed.
        """
        for index, count in [*self._queries.items()]:
            unconfirmed = [group for group, is_confirmed in joined.get(index, {}).items() if not is_confirmed]
            if not unconfirmed or count == QUERIES:
                del self._queries[index]
                for group in unconfirmed:
                    del joined[index][group]
                    self._publisher.wake()

    def _query(self, index: int, groups: dict[Group, bool]) -> None:
        source = self._host.pool.address_of(HOST_IDENT)
        for version in (4, 6):
            with suppress(OSError):
                if source is not None:
                    reports.query(index, version, source=source)
                    continue
            # The query could not be sent, perhaps because of a firewall, so the lack of a response is meaningless.
            groups.update({group: True for group in groups if version_of(group) == version})

    async def _wait_for_rate(self) -> None:
        now = asyncio.get_running_loop().time()
        await asyncio.sleep(self._publish_rate.ready_at(now, count=1) - now)

    async def _publish(self) -> None:
        if (allowed := self._allowed()) == self.members:
            return
        self.members = allowed
        self._file.changed()
        # Save before publishing. Otherwise a restarted agent would withdraw the unsaved memberships until the pods
        # respond to its queries.
        with suppress(TimeoutError):
            async with asyncio.timeout(SAVE_S):
                await self._file.save_now()
        self._host.directory.attach(model.ATTACHMENT, model.encode(allowed))
        self.changed.notify()
        self._publish_rate.spend(asyncio.get_running_loop().time(), count=1)

    def _allowed(self) -> Members:
        """Number the pods that have joined multicast groups, and return the memberships that fit this host's limits.

        The limits cap the number of pods, groups and memberships. Pods that lose a group are recorded in `_refused`.
        """
        pods = self._pods.by_index
        joined = {pods[index]: tuple(groups) for index, groups in (self._joined or {}).items() if groups}
        self._slots.assign(
            [pod.address.ipv4 for pod in joined],
            asyncio.get_running_loop().time(),
            all_hosts_reachable=not self._host.peers.ranges.keys()
            - {self._host.peers.own_name, *self._host.mesh.core.reachable()},
        )
        wanted = {pod.address.ipv4: groups for pod, groups in joined.items()}
        members = (Member(address, slot, wanted[address]) for address, slot in self._slots.used.items())
        allowed = model.within_limits(members, mtu=min((pod.mtu for pod in joined), default=0))
        served = {member.address: member.groups for member in allowed.members}
        self._refused = [address for address, groups in wanted.items() if served.get(address) != groups]
        return allowed
