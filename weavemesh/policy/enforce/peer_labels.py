"""Feeds the pod labels of all hosts from the directory into the rules, in short steps and within shared limits.

The directory reports which pods have changed, and only those are processed. All pods of a host are read again if the
directory asks for that, and to find those that a limit has held back.

A pod that is delayed by a limit is not in any nftables set yet. It fails closed: no selector in an accept rule matches
it, and every deny rule that might match it applies. Unchanged pods of the same host stay in their sets.
`weavemesh.policy.enforce.members` defines the unit of work.
"""

import asyncio
from collections.abc import Callable
from math import inf
from typing import Final

from msgspec.structs import replace

from gossip import UNPROVEN, FairBucket, FairShare, Lineage, PeerName
from weavemesh.mesh.directory.model import UsersChange
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.policy.enforce.members import USUAL_WORK, Progress
from weavemesh.policy.enforce.pending_changes import PendingChanges
from weavemesh.policy.enforce.rules import PolicyRules

WORK_BURST: Final = 1_000_000
"""Burst size of the rate limit on matching pods against selectors, enough for 1,100 new hosts with 110 pods each."""
WORK_PER_SECOND: Final = 8_000
"""Sustained rate limit on matching pods against selectors, which takes 2 % of a core.

It allows about 1,000 ordinary new pods per second, and 100 of the most expensive ones that do not count as costly.
"""
COSTLY_BURST, COSTLY_PER_SECOND = 300_000, 500
"""Rate limit on matching *costly* pods against selectors. A pod is costly if unusually many selectors could match it.

The unit is one selector tested or one nftables set element added. The limit for all pods applies as well.
"""
UNPROVEN_COSTLY_BURST, UNPROVEN_COSTLY_PER_SECOND = 20_000, 20
"""Rate limit on matching the pods of unproven peers against selectors, for pods that unusually many selectors could
match.

The limit can be low, because pods behind a tunnel that has never answered have few connections that a delay could
affect.
"""
READ_WORK: Final = 2
"""The work that is charged for each pod of a host whose document is read again to find the pods that wait."""
STEP_WORK_MAX: Final = 2_000
"""Maximum number of selector tests and nftables set additions between two yields to the event loop.

This many take a few milliseconds.
"""
ROUND_WORK_MAX: Final = 10_000
"""Maximum number of selector tests and set additions in one update of the nftables table for network policies.

The limit exists because a new pod may have to wait for that update.
"""
ELEMENTS_MAX: Final = 2_000_000
"""Maximum number of elements in all nftables sets of pod addresses together: 16 per pod in a mesh of 1,100 hosts."""
HOST_ELEMENTS_MAX: Final = 32_768
"""Maximum number of elements that one host's pods may have in the nftables sets of pod addresses.

The limit exists because the agent iterates over all of these elements whenever one of the pods changes.
"""
RETRY_S: Final = 1.0
"""How often the agent retries adding pods to the nftables sets after a rate limit or size limit has held them back."""
CHANGES_BURST, CHANGES_PER_SECOND = 100, 4
"""Rate limit on updating the firewall immediately when the pods of another host change.

Changes above the limit are batched, because each update of the nftables table takes a few milliseconds, however little
it changes. After a removal, it also makes the kernel evaluate all open connections again.
"""
COLLECT_S: Final = 0.25
_LIMIT_NAME: Final = "labels for network policies"


class PeerLabels:
    """Keeps the nftables sets of pod addresses up to date with the pods and labels that all hosts publish.

    It does nothing unless a policy uses label selectors or named ports.
    """

    def __init__(self, directory: Directory, peers: PeerTable, rules: PolicyRules, *, wake: Callable[[], None]) -> None:
        """Initialize the object. It calls `wake` when there are pods to process; the caller must then call `follow`."""
        self._directory, self._peers, self._rules, self._wake = directory, peers, rules, wake
        self._clock = asyncio.get_running_loop().time
        self._is_needed = False
        self._unread: set[PeerName] = set()
        """The hosts whose pods have yet to be added again since a change of the policies removed them."""
        self._pending = PendingChanges()
        self._waiting: dict[PeerName, bool] = {}
        """The hosts with pods that a rate limit or size limit has kept out of the nftables sets so far.

        A host maps to True if its only remaining pods are those that unusually many selectors could match.
        """
        self._retry_at = self._reported_at = -inf
        self._timer: asyncio.TimerHandle | None = None
        self._changes = FairBucket(burst=CHANGES_BURST, per_second=CHANGES_PER_SECOND)
        self._reset_limits()

    def _reset_rates(self) -> None:
        self._work = FairBucket(burst=WORK_BURST, per_second=WORK_PER_SECOND)
        self._proven_costly = FairBucket(burst=COSTLY_BURST, per_second=COSTLY_PER_SECOND)
        self._unproven_costly = FairBucket(burst=UNPROVEN_COSTLY_BURST, per_second=UNPROVEN_COSTLY_PER_SECOND)

    def _reset_limits(self) -> None:
        self._reset_rates()
        self._element_quota = FairShare[PeerName](limit=ELEMENTS_MAX)
        self._full: set[PeerName] = set()
        """The hosts whose pods have reached the per-host limit on elements in the nftables sets of pod addresses."""

    def changed(self, peer: PeerName, change: UsersChange | None) -> None:
        """Record a change of a host's pods, and schedule an update. None means that any of them may have changed."""
        if not self._is_needed:
            return
        self._pending.add(peer, change)
        if self._changes.take(self._peers.lineages.of(peer), self._clock()):
            self._wake()
        else:
            self._wake_within(COLLECT_S)

    def restart(self) -> None:
        """Mark the pods of all hosts as unprocessed, and reset the limits. Call `complete` next.

        This is needed after a change of selectors has emptied the nftables sets of pod addresses.
        """
        self._is_needed = self._rules.needs_pods
        self._unread = {self._peers.own_name, *self._directory.hosts()} if self._is_needed else set()
        self._pending = PendingChanges()
        self._waiting = {}
        self._reset_limits()

    async def complete(self) -> None:
        """Add the pods that must be in the nftables sets before the firewall is next updated.

        These are the local pods, and those that a change of the policies has removed from the sets.
        """
        if outdated := self._rules.pop_outdated_hosts():
            self._unread |= outdated
            # The hosts have not caused this work, so what they have used earlier must not keep their pods out.
            self._reset_rates()
        own = self._peers.own_name
        for peer, elements in self._rules.pop_resized_hosts().items():
            # The quota may just have evicted this host to make room for an earlier one.
            is_evicted = peer in self._waiting and peer not in self._element_quota
            if peer != own and not is_evicted:
                self._record_size(peer, elements)
        for peer in self._unread - {own}:
            self._pending.pop(peer)
            pods = self._directory.users(peer)
            # Add pods that match a normal number of selectors regardless of the shared rate limits. Otherwise a policy
            # change would cut these pods off whenever other hosts have exhausted those limits.
            self._record_progress(
                peer, self._rules.set_pods(peer, pods, work_max=USUAL_WORK * len(pods), with_costly=False)
            )
            await asyncio.sleep(0)
            while peer in self._waiting and peer in self._element_quota and self._may_resume(peer):
                self._resume(peer, STEP_WORK_MAX)
                await asyncio.sleep(0)
            self._unread.remove(peer)
        if own in self._pending.hosts or own in self._unread:
            self._rules.set_pods(own, self._directory.users(own))
            self._pending.pop(own)
            self._unread.discard(own)
        if self._waiting:
            self._wake_within(RETRY_S)

    async def follow(self) -> None:
        """Update the nftables sets for remote hosts whose pods have changed, or whose pods a limit held back earlier.

        Hosts that have recently caused the least work are processed first.
        """
        # This update includes the changes that the timer was collecting.
        self._cancel_timer()
        now = self._clock()
        resumed = self._hosts_to_resume(now)
        peers = (resumed | self._pending.hosts) - {self._peers.own_name}
        work = 0
        for peer in sorted(peers, key=lambda peer: self._usage(peer, now)):
            may_work = self._may_work(peer)
            work_max = max(1, min(STEP_WORK_MAX, ROUND_WORK_MAX - work)) if may_work else 0
            if peer in resumed and work < ROUND_WORK_MAX and self._may_resume(peer):
                work += self._resume(peer, work_max)
                await asyncio.sleep(0)
            elif peer in self._pending.hosts:
                work += self._apply_changes(peer, work_max)
                await asyncio.sleep(0)
            if peer not in self._waiting:
                continue
            if may_work and peer in self._element_quota and self._may_resume(peer):
                self._retry_at = now
            else:
                self._report_excess(peer)
        if self._waiting:
            self._wake_within(self._retry_at - self._clock())

    def _hosts_to_resume(self, now: float) -> set[PeerName]:
        """If a retry is due, return the hosts with pods that a limit has held back and now allows."""
        if now < self._retry_at:
            return set()
        self._retry_at = now + RETRY_S
        resumed = set(filter(self._may_resume, self._waiting))
        if blocked := self._waiting.keys() - resumed:
            self._report_excess(blocked.pop())
        return resumed

    def _usage(self, peer: PeerName, now: float) -> float:
        """Return a number that grows with the part of the rate limit that a host has recently used."""
        # The more a host has used, the later it could take more tokens than the bucket holds.
        return self._work.ready_at(self._peers.lineages.of(peer), now, count=2 * WORK_BURST)

    def _costly(self, peer: PeerName) -> FairBucket:
        return self._unproven_costly if self._peers.lineages.of(peer)[0] == UNPROVEN else self._proven_costly

    def _is_ready(self, bucket: FairBucket, peer: PeerName) -> bool:
        now = self._clock()
        return bucket.ready_at(self._peers.lineages.of(peer), now, count=STEP_WORK_MAX) <= now

    def _may_work(self, peer: PeerName) -> bool:
        """Return whether the rate and size limits allow adding more of the peer's pods to the nftables sets now."""
        return peer not in self._full and self._is_ready(self._work, peer)

    def _may_add_costly(self, peer: PeerName) -> bool:
        return self._is_ready(self._costly(peer), peer)

    def _may_resume(self, peer: PeerName) -> bool:
        """Return whether the limits now allow adding the pods of this peer that they have held back."""
        only_costly_wait = self._waiting.get(peer, False)
        if only_costly_wait and not self._may_add_costly(peer):
            return False
        return self._may_work(peer)

    def _apply_changes(self, peer: PeerName, work_max: int) -> int:
        """Update the nftables sets of pod addresses with a host's pending changes, and return the work done."""
        with_costly = self._may_add_costly(peer)
        changed = self._pending.pop(peer)
        if changed is None:
            pods = self._directory.users(peer)
            progress = self._rules.set_pods(peer, pods, work_max=work_max, with_costly=with_costly)
        else:
            progress = self._rules.change_pods(peer, changed, work_max=work_max, with_costly=with_costly)
            # The pods that were held back earlier still wait.
            if peer in self._waiting and progress.left != "any":
                progress = replace(progress, left="costly" if self._waiting[peer] else "any")
        if work_max:
            self._charge(peer, progress)
        self._record_progress(peer, progress)
        return progress.work

    def _resume(self, peer: PeerName, work_max: int) -> int:
        """Read all pods of a host to add those that were held back, and return the work done."""
        self._pending.pop(peer)
        pods = self._directory.users(peer)
        progress = self._rules.set_pods(peer, pods, work_max=work_max, with_costly=self._may_add_costly(peer))
        progress = replace(progress, work=progress.work + READ_WORK * len(pods))
        self._charge(peer, progress)
        self._record_progress(peer, progress)
        return progress.work

    def _charge(self, peer: PeerName, progress: Progress) -> None:
        lineage = self._peers.lineages.of(peer)
        if progress.work:
            self._work.spend(lineage, self._clock(), count=progress.work)
        if progress.costly_work:
            self._costly(peer).spend(lineage, self._clock(), count=progress.costly_work)

    def _record_progress(self, peer: PeerName, progress: Progress) -> None:
        """Record whether a host still has pods to add to the nftables sets, and how many set elements its pods have."""
        self._waiting.pop(peer, None)
        if progress.left != "nothing":
            self._waiting[peer] = progress.left == "costly"
        self._record_size(peer, progress.elements)

    def _record_size(self, peer: PeerName, elements: int) -> None:
        """If the sets now have too many elements, remove the pods of hosts that use more than their fair share."""
        (self._full.add if elements >= HOST_ELEMENTS_MAX else self._full.discard)(peer)
        if peer not in self._waiting and not elements:
            self._element_quota.remove(peer)
            return
        self._element_quota.limit = int(ELEMENTS_MAX * self._peers.lineages.scale())
        for lost in self._element_quota.put(peer, self._peers.lineages.group_of(peer), elements):
            self._rules.set_pods(lost, ())
            self._waiting[lost] = False
            self._full.discard(lost)

    def _report_excess(self, peer: PeerName) -> None:
        """Report who has exhausted the limit that keeps this peer's pods out of the nftables sets."""
        now = self._clock()
        if now >= self._reported_at + RETRY_S:
            self._reported_at = now
            self._peers.excess.note(self._culprit(peer), _LIMIT_NAME)

    def _culprit(self, peer: PeerName) -> Lineage:
        """Return the lineage that is to blame if this peer's pods wait. It is empty for the mesh as a whole."""
        lineage = self._peers.lineages.of(peer)
        owners = self._peers.lineages.placed.values()
        if peer in self._full:
            return lineage
        if peer in self._element_quota:
            bucket = self._costly(peer) if self._is_ready(self._work, peer) else self._work
            return bucket.culprit(owners)
        # The quota has evicted this peer as its largest user, and no longer lists it. The others share the blame only
        # if the peer belongs to their lineage.
        largest = self._element_quota.largest()
        if largest and largest == lineage[: len(largest)]:
            return self._element_quota.culprit(owners)
        return lineage

    def _wake_within(self, seconds: float) -> None:
        at = self._clock() + seconds
        if self._timer is None or at < self._timer.when():
            self._cancel_timer()
            self._timer = asyncio.get_running_loop().call_at(at, self._on_timer)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        self._wake()
