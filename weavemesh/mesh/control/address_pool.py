"""Allocates addresses for this host's pods by running the allocator and persisting its state.

The allocation rules are in `ipam_crdt`. This module enforces ordering: a snapshot is on disk before anything that
relies on it is sent to a pod or another peer. A burst of messages causes a single snapshot and a single announcement.
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import nullcontext, suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Network
from logging import ERROR
from math import inf
from typing import Final, assert_never

from msgspec import Struct
from msgspec.structs import replace

import gossip
import ipam_crdt
from gossip import Lineage, PeerName
from ipam_crdt import Allocator, Kind
from weavemesh.base import supervision
from weavemesh.base.codes import REFUSED
from weavemesh.base.debounce import interval_after
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.mesh.control import codes
from weavemesh.mesh.limits.pass_budget import PassBudget
from weavemesh.mesh.peers.codes import WRONG_CLOCK
from weavemesh.mesh.peers.ipv6 import embedded_network, ipv6_prefix

RING_CHANNEL: Final = "ipam"
"""Gossip channel for address management. Rings and votes are broadcast on it, and address requests are unicast."""
SAVE_RETRY_S = 1.0
"""Delay before a failed snapshot write is retried. No new address is handed out until the write succeeds."""
WRITE_INTERVAL_S = 0.2
"""Minimum interval between snapshot writes while no caller is waiting. It batches the frequent changes of the ring
while a mesh forms. The interval is longer on a slow host.
"""
CLOCK_STEP_S = 1.0
"""Smallest jump of the wall clock that is reported to the allocator. The allocator needs the wall clock to measure how
long peers have been silent.
"""
CHANGE_DEADLINE_S = 10.0
"""Maximum time that a caller waits for a change to reach the disk. A write normally takes milliseconds."""


_CODES: Final = {
    Kind.IMPOSSIBLE: REFUSED,
    Kind.HAS_LEFT: codes.HAS_LEFT,
    Kind.NO_RING: codes.NO_RING,
    Kind.INITIAL_PEERS_DIFFER: codes.INITIAL_PEERS_DIFFER,
    Kind.NO_FREE_ADDRESS: codes.NO_FREE_ADDRESS,
    Kind.OWNER_SILENT: codes.OWNER_UNREACHABLE,
    Kind.INVALID_MESSAGE: codes.INVALID_MESSAGE,
    Kind.OTHER_UNIVERSE: codes.OTHER_RANGE,
    Kind.OTHER_RING: codes.OTHER_MESH,
    Kind.LOSS: codes.ADDRESS_RECLAIMED,
    Kind.DISPUTE: codes.BLOCK_DISPUTED,
    Kind.WRONG_CLOCK: WRONG_CLOCK,
    Kind.LEASE_EXPIRED: codes.LEASE_EXPIRED,
}
_STOPPING: Final = REFUSED("the agent is stopping", remedy="try again when it runs")


def problem_of(reason: ipam_crdt.Reason) -> Problem:
    """Convert a failure reason from the allocator into a `Problem` with the matching code."""
    return _CODES[reason.kind](reason.sentence, remedy=reason.remedy, peers=reason.peers)


class PoolError(Exception):
    """Base class for errors of the address pool. `problem` holds the cause and the remedy."""

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem)
        self.problem = problem


class AllocationRefused(PoolError):
    """Raised when an address cannot be allocated within the deadline."""


class NotDurable(PoolError):
    """Raised when a change has taken effect but is not on disk yet, so a crash would undo it. The write is retried."""

    def user_error(self) -> UserError:
        """Return an error that tells the user that their command took effect but could not be saved to disk."""
        sentence = f"the change is in effect but not on disk yet, so a restart would undo it: {self.problem.sentence}"
        return UserError.of(replace(self.problem, sentence=sentence))


class Published(Struct, frozen=True):
    """The address ring as it is shown to other peers. It contains only state that is on disk."""

    digest: bytes
    state: bytes


class AddressPool(Service):
    """The service that runs this host's allocator. It is also the `gossip.Gossiper` for the address ring."""

    def __init__(
        self,
        allocator: Allocator,
        *,
        ipv6_range: IPv6Network | None = None,
        save: Callable[[bytes], None],
        save_urgently: Callable[[bytes], None] | None = None,
        feed: Callable[[gossip.Input], None],
        ranges_changed: Callable[[Mapping[PeerName, tuple[IPv4Network, ...]], Mapping[PeerName, Lineage]], None],
    ) -> None:
        """Create the pool and write the allocator's initial snapshot, if any. Raises UserError if that write fails.

        - `save` writes a snapshot to disk. For all snapshots but the first, `save` runs in a thread and is retried if
          it raises UserError.
        - `ipv6_range` is the /96 for the pods' IPv6 addresses, if the user chose one.
        - `feed` passes events to the gossip core.
        - `ranges_changed` is called with each owner's blocks and the peers through which the owner obtained those
          blocks.
        """
        self.allocator = allocator
        self._display_name: ipam_crdt.Title = str
        self.problem: UserError | None = None
        """The error that currently prevents snapshots from being written, or None."""
        self.former_ula: IPv6Network | None = None
        """The pods' IPv6 /96 prefix from before this host's saved copy of the ring went missing, or None.

        Pods that were started earlier still have addresses with this prefix.
        """
        self.colliding: Mapping[IPAddress, str] = {}
        """The addresses in the range that belong to this host's own networks, each with what it is."""
        self._avoided: frozenset[IPv4Address] = frozenset()
        self._save, self._save_urgently = save, save_urgently or save
        self._ipv6_range = ipv6_range
        self._feed = feed
        self._ranges_changed = ranges_changed
        self._waiting: dict[str, list[asyncio.Future[IPv4Address]]] = {}
        """Futures of the callers that are waiting for an address, keyed by ident."""
        self._disk_waiters: list[asyncio.Future[None]] = []
        """Futures of the callers that are waiting for all changes to reach the disk."""
        self._has_update = asyncio.Event()
        self._is_urgent = asyncio.Event()
        """Set when a caller is waiting on the allocator, so that the allocator's state is saved without delay."""
        self.changed = Notifier[()]("a change of the address ring")
        self._next_write_at = -inf
        self._passes = PassBudget()
        self._unix_offset = inf
        """Offset between the wall clock and the event loop's clock, as last reported to the allocator."""
        self._has_ended = False
        outputs = allocator.outputs()
        for snapshot in _snapshots(outputs):
            save(snapshot)
        self._initial_outputs = outputs
        """Actions, such as messages to send, that the allocator requested before the service started running."""
        self._published = self._current_ring()
        self.report_ranges()

    @property
    def ula(self) -> IPv6Network | None:
        """The IPv6 /96 prefix that contains the pods' addresses, or None until an address ring exists."""
        return ipv6_prefix(self._ipv6_range, self.allocator.ring_id) or self.former_ula

    def networks(self) -> tuple[IPNetwork, ...]:
        """Return the mesh's IPv4 range and, once it is known, the IPv6 range that embeds it."""
        universe, ula = self.allocator.universe, self.ula
        return (universe,) if ula is None else (universe, embedded_network(ula, universe))

    async def run(self) -> None:
        """Save the allocator's state and carry out the actions that it requests, until cancelled.

        On cancellation, callers that are still waiting for a disk write get NotDurable.
        """
        try:
            for output in self._initial_outputs:
                self._perform(output)
            await supervision.supervise(self._follow_allocator)
        finally:
            self._has_ended = True
            for waiter in self._disk_waiters:
                if not waiter.done():
                    waiter.set_exception(NotDurable(_STOPPING))

    def feed(self, event: ipam_crdt.Input, cause: Lineage | None = ()) -> None:
        """Pass an event to the allocator.

        `cause` is the lineage of the peer that triggered the event. The CPU time for processing the event is charged to
        that lineage. Pass an empty lineage if this host triggered the event, or None if the peer is unknown.
        """
        now = asyncio.get_running_loop().time()
        # The host may have been suspended since the last tick, for longer than its lease.
        self._update_clock(now)
        self.allocator.receive(event, now)
        if self._passes.request(cause, now):
            self._has_update.set()
        if self._waiting and not isinstance(
            event, ipam_crdt.RingReceived | ipam_crdt.PeersReachable | ipam_crdt.PeersProven
        ):
            self._has_update.set()
            self._is_urgent.set()
        self.changed.notify()

    def set_display_names(self, display_name: Callable[[PeerName], str]) -> None:
        """Set how the allocator's messages name a peer. By default, they show its ID."""
        self._display_name = lambda owner: display_name(PeerName(owner))
        self.allocator.set_title(self._display_name)

    def set_colliding(self, colliding: Mapping[IPAddress, str], *, avoided: Iterable[IPv4Address]) -> None:
        """Never assign the `colliding` addresses, and assign the `avoided` ones only on request."""
        before, self.colliding = self.colliding, colliding
        self._avoided = frozenset((*avoided, *(address for address in colliding if isinstance(address, IPv4Address))))
        self.allocator.avoid(self._avoided)
        if colliding != before:
            self.changed.notify()

    def set_running(self, peers: Iterable[PeerName]) -> None:
        """Keep the addresses of these hosts reserved, because their tunnels answer although their agents do not."""
        self.allocator.set_running(map(ipam_crdt.Owner, peers), asyncio.get_running_loop().time())

    def replace_allocator(self, allocator: Allocator) -> None:
        """Switch to a new allocator because this host is moving to another mesh. Pending address requests fail."""
        allocator.set_title(self._display_name)
        allocator.avoid(self._avoided)
        self.allocator = allocator
        self.report_ranges()
        self._refuse_allocations(REFUSED("this host is joining another mesh", remedy="try again"))
        self._has_update.set()
        self._is_urgent.set()
        self.changed.notify()

    async def change(self, event: ipam_crdt.Input) -> None:
        """Pass an event to the allocator, and wait until its immediate results are on disk and published.

        Raises NotDurable if the write fails or times out, or if the agent is stopping.
        """
        if self._has_ended:
            raise NotDurable(_STOPPING)
        self.feed(event)
        await self.durable()

    async def durable(self) -> None:
        """Wait until all changes to the allocator's state so far are on disk and visible to other peers.

        Raises NotDurable if the write fails or times out, or if the agent is stopping.
        """
        if self._has_ended:
            raise NotDurable(_STOPPING)
        done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._disk_waiters.append(done)
        self._has_update.set()
        self._is_urgent.set()
        try:
            async with asyncio.timeout(CHANGE_DEADLINE_S):
                await done
        except TimeoutError:
            sentence = f"the write has not finished within {CHANGE_DEADLINE_S:g} s"
            remedy = "the agent keeps trying; unless this host is overloaded, look for disk errors with `dmesg`"
            raise NotDurable(REFUSED(sentence, remedy=remedy)) from None

    async def wait_until(self, condition: Callable[[], bool], *, deadline_s: float) -> bool:
        """Wait up to `deadline_s` seconds for `condition` to become true, and return whether it did.

        The condition is evaluated whenever the allocator's state changes.
        """
        return await self.changed.wait_until(condition, timeout_s=deadline_s)

    async def allocate(self, ident: str, address: IPv4Address | None = None, *, deadline_s: float) -> IPv4Address:
        """Return the address of `ident`, allocating one if it has none. If `address` is given, claim that address.

        Raises AllocationRefused if the request is refused or cannot be met within `deadline_s` seconds.
        """
        if address is not None and address in self.colliding and address != self.address_of(ident):
            raise AllocationRefused(REFUSED(f"{address} is {self.colliding[address]}", remedy="choose another address"))
        loop = asyncio.get_running_loop()
        answer: asyncio.Future[IPv4Address] = loop.create_future()
        self._waiting.setdefault(ident, []).append(answer)
        deadline = loop.time() + deadline_s
        self.feed(ipam_crdt.Allocate(ident, deadline) if address is None else ipam_crdt.Claim(ident, address, deadline))
        try:
            # The allocator itself refuses a request at its deadline, so this timeout only fires if a write hangs.
            async with asyncio.timeout(deadline_s + SAVE_RETRY_S):
                return await answer
        except TimeoutError:
            problem = REFUSED(f"no address after {deadline_s:g} s", remedy="see `weavemesh status ipam`")
            raise AllocationRefused(problem) from None
        finally:
            self._forget(ident, answer)

    async def release(self, ident: str) -> None:
        """Release the address of `ident`, if it has one, and wait until that is on disk.

        Raises NotDurable if the release cannot be written.
        """
        await self.change(ipam_crdt.Release(ident))

    def address_of(self, ident: str) -> IPv4Address | None:
        return self.allocator.address_of(ident)

    def digest(self) -> bytes:
        return self._published.digest

    def state(self) -> bytes:
        return self._published.state

    async def _follow_allocator(self) -> None:
        while True:
            await self._write_and_perform(is_urgent=await self._wait_for_update())

    async def _wait_for_update(self) -> bool:
        """Wait until the allocator has work to do and enough time has passed since its state was last saved.

        Return True if the wait ended early because a caller is waiting on the allocator.
        """
        loop = asyncio.get_running_loop()
        while not self._is_urgent.is_set() and (due_at := self._due_at()) > loop.time():
            self._has_update.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout_at(None if due_at == inf else due_at):
                    await self._has_update.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout_at(self._next_write_at):
                await self._is_urgent.wait()
        is_urgent = self._is_urgent.is_set()
        self._has_update.clear()
        self._is_urgent.clear()
        return is_urgent

    def _due_at(self) -> float:
        deadline = self.allocator.deadline()
        return min(self._passes.due_at, inf if deadline is None else deadline)

    async def _write_and_perform(self, *, is_urgent: bool) -> None:
        """Run the allocator's pending work, save its state to disk, and then carry out the actions that it requested.

        `is_urgent` means that a local caller is waiting. Such work is exempt from the limit on the allocator's CPU
        time, so that starting many pods does not use up the limit and delay updates from peers.
        """
        loop = asyncio.get_running_loop()
        began = loop.time()
        counted = self._passes.running(began)
        with nullcontext() if is_urgent else counted:
            self._tick(began)
            outputs, waiter_count = _coalesce_ownership_changes(self.allocator.outputs()), len(self._disk_waiters)
            published = self._current_ring()
        for snapshot in _snapshots(outputs):
            await self._make_durable(snapshot)
        self._published = published
        for output in outputs:
            counted = self._passes.counted(loop.time())
            with nullcontext() if is_urgent else counted, supervision.contained("the address pool"):
                self._perform(output)
        for waiter in self._disk_waiters[:waiter_count]:
            if not waiter.done():
                waiter.set_result(None)
        del self._disk_waiters[:waiter_count]
        if outputs:
            self._next_write_at = loop.time() + interval_after(loop.time() - began, at_least_s=WRITE_INTERVAL_S)
            self.changed.notify()

    def _tick(self, now: float) -> None:
        was_expired = self.allocator.is_expired
        self._update_clock(now)
        self.allocator.tick(now)
        if self.allocator.is_expired != was_expired:
            self.changed.notify()

    def _current_ring(self) -> Published:
        return Published(self.allocator.digest(), self.allocator.state())

    def _update_clock(self, now: float) -> None:
        offset = time.time() - now
        if abs(offset - self._unix_offset) >= CLOCK_STEP_S:
            self._unix_offset = offset
            self.allocator.receive(ipam_crdt.ClockChanged(offset), now)

    async def _make_durable(self, snapshot: bytes) -> None:
        reported: bytes | None = None
        while True:
            try:
                # A full disk refuses new addresses, but must not hold back a release or the removal of a host.
                await asyncio.to_thread(self._save if self._waiting else self._save_urgently, snapshot)
            except UserError as error:
                if self.problem is None:
                    log(ERROR, Event.STATE_WRITE_FAILED, reason=error)
                self.problem = error
                self._refuse_all(error.problem)
                # Update the routes even though the ring could not be saved. Routes are local and promise nothing to
                # other peers, and pods must still reach blocks that change owner in the meantime.
                if reported != (reported := self.allocator.state()):
                    self.report_ranges()
            except Exception as error:  # noqa: BLE001 - nothing may rely on the snapshot before it is on disk
                supervision.errors.add("the address pool", error)
            else:
                self.problem = None
                return
            await asyncio.sleep(SAVE_RETRY_S)
            # The lease of an ephemeral host must end on time, whatever the disk does.
            self._tick(asyncio.get_running_loop().time())

    def _refuse_all(self, problem: Problem) -> None:
        """Fail all callers that are waiting for an address or a disk write. `problem` is why the write failed."""
        for waiter in self._disk_waiters:
            if not waiter.done():
                waiter.set_exception(NotDurable(problem))
        self._refuse_allocations(problem)

    def _refuse_allocations(self, problem: Problem) -> None:
        for ident in tuple(self._waiting):
            for answer in self._answers(ident):
                answer.set_exception(AllocationRefused(problem))

    def _perform(self, output: ipam_crdt.Output) -> None:
        match output:
            case ipam_crdt.Persist():
                # There is nothing left to do, because the allocator's state is saved before this method is called.
                pass
            case ipam_crdt.Publish(payload=payload):
                self._feed(gossip.PublishAddresses(payload))
            case ipam_crdt.Announce(payload=payload):
                self._feed(gossip.GossipNews(RING_CHANNEL, payload))
            case ipam_crdt.Send(destination=destination, payload=payload):
                self._feed(gossip.SendUnicast(RING_CHANNEL, PeerName(destination), payload))
            case ipam_crdt.Allocated(ident=ident, address=address):
                # Do not hand out the address if it was released while the allocator's state was being saved. If the
                # same ident has requested an address again since, the allocator will answer that request separately.
                for answer in self._answers(ident) if self.address_of(ident) == address else ():
                    answer.set_result(address)
            case ipam_crdt.Refused(ident=ident, reason=reason):
                for answer in self._answers(ident):
                    answer.set_exception(AllocationRefused(problem_of(reason)))
            case ipam_crdt.OwnershipChanged():
                self.report_ranges()
            case _:
                assert_never(output)

    def report_ranges(self) -> None:
        """Pass the ring's current owners to `ranges_changed`, without waiting for a write."""
        donors = {PeerName(owner): lineage for owner, lineage in self.allocator.donors().items()}
        self._ranges_changed({owner: self.allocator.owned(ipam_crdt.Owner(owner)) for owner in donors}, donors)

    def _answers(self, ident: str) -> list[asyncio.Future[IPv4Address]]:
        return [answer for answer in self._waiting.pop(ident, []) if not answer.done()]

    def _forget(self, ident: str, answer: asyncio.Future[IPv4Address]) -> None:
        waiting = self._waiting.get(ident, [])
        if answer in waiting:
            waiting.remove(answer)
            if not waiting:
                del self._waiting[ident]


def _snapshots(outputs: Iterable[ipam_crdt.Output]) -> list[bytes]:
    """Return the snapshots of the allocator's state in `outputs`, which must be saved before any other action."""
    return [output.snapshot for output in outputs if isinstance(output, ipam_crdt.Persist)]


def _coalesce_ownership_changes(outputs: list[ipam_crdt.Output]) -> list[ipam_crdt.Output]:
    """Drop all but the first `OwnershipChanged` event, since the event's handler reads the whole current ring."""
    first = next((output for output in outputs if isinstance(output, ipam_crdt.OwnershipChanged)), None)
    return [output for output in outputs if output is first or not isinstance(output, ipam_crdt.OwnershipChanged)]
