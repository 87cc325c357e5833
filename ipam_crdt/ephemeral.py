"""Lets the blocks of an *ephemeral* peer be reclaimed without an operator, although a partition looks like its death.

An operator who removes a peer promises that it no longer runs. Nobody promises that of an ephemeral peer, so both sides
keep a rule instead. All other peers that own blocks are *permanent*.

- An ephemeral peer that has reached no permanent peer for a lease stops using its addresses (`OwnLease`).
- A successor reclaims its blocks only after it has reached *all* permanent peers for a lease, but not the ephemeral
  one (`Absences`). Its own view is not enough, because the peer may run beside a permanent peer in another partition.

The ephemeral peer has therefore stopped before its blocks are reclaimed. Both sides measure durations, so their clocks
need not agree, and the hold of `reclaim.py` covers the time in which they notice a partition.

A peer whose agent is stopped cannot keep its rule. If the caller knows that its pods still run, it does not count as
absent (`Absences.running`).

An ephemeral peer neither gives blocks to a running peer nor takes any over. Its successors might not hear of such a
transfer, and would reclaim addresses that are in use. The exception is a mesh whose permanent peers were all removed.
Nobody reclaims anything there, and a new permanent peer can get its first block only from an ephemeral one.
"""

from collections.abc import Collection, Iterable

from ipam_crdt.clock import Clock
from ipam_crdt.state import AllocatorState
from ipam_crdt.statements import CATCH_UP_S, Statements
from ipam_crdt.types import Owner

CONFIRMED_AFTER_LEASES = 0.25
"""Fraction of the lease after which a contact renews it, if that is sooner than CATCH_UP_S."""
STALE_AFTER_LEASES = 0.25
"""Fraction of the lease for which a suspension can go unnoticed, because successors wait for more than a lease."""
STALE_CONTACT_S = 45.0
"""How long peers can still seem reachable after a suspension. The link to a hung neighbour takes longest to close."""


class OwnLease:
    """Decides when this peer, if it is ephemeral, must stop using its addresses, and when it may resume."""

    def __init__(self, state: AllocatorState, statements: Statements, clock: Clock) -> None:
        self._state = state
        self._statements = statements
        self._clock = clock
        self.is_expired = False
        """True while this peer must not use its addresses."""
        self._wall_offset, self._updated_at = clock.wall_offset, clock.now
        self._connected_at: float | None = None
        """Monotonic time from which our contact with a permanent peer counts, or None if we reach none."""
        self._confirmed_at = clock.now
        """Monotonic time from which the current contact renews the lease."""
        self._ends_at: float | None = None
        """Monotonic time at which the lease ends, or None before we have first reached a permanent peer."""
        if state.written_at:
            # Of our earlier contacts, only the last statement is on disk. The time since then has passed on the wall
            # clock alone.
            silent_s = max(0.0, clock.now + clock.wall_offset - state.written_at)
            self._ends_at = clock.now + state.lease_s - silent_s

    @property
    def is_connected(self) -> bool:
        """True if this peer is ephemeral and reaches a permanent one."""
        return self._connected_at is not None

    @property
    def is_confirmed(self) -> bool:
        """True if we have reached a permanent peer for long enough to renew the lease.

        A moment is not enough. Outdated records can show a route that no longer exists, as after a restart, and a link
        can end before our successors hear of it. They would keep counting while we began a new lease.
        """
        return self.is_connected and self._clock.now >= self._confirmed_at

    def deadline(self) -> float | None:
        """Return the monotonic time at which the lease ends unless we reach a permanent peer, or None if it is not
        running out.
        """
        if not self._state.is_ephemeral or self.is_connected or self.is_expired:
            return None
        return self._ends_at

    def update(self) -> None:
        """Extend the lease if we reach a permanent peer, or let it expire. Call this after each input and tick."""
        if not self._state.is_ephemeral:
            return
        now = self._clock.now
        self._count_suspension()
        if not any(map(self._statements.is_permanent, self._state.reachable)):
            self._connected_at = None
        elif self._connected_at is None:
            self._connected_at = now
            self._confirmed_at = now + self._confirmation_s()
        if self._ends_at is None:
            # A peer that has lost its state cannot know how long it was away.
            has_ended = bool(self._state.space.blocks) and not self.is_connected
        else:
            has_ended = now >= self._ends_at
        if has_ended:
            self.is_expired = True
        elif self.is_confirmed and not self.is_expired:
            self._ends_at = now + self._state.lease_s

    def resume(self) -> None:
        """Begin a new lease if ours has expired, once we know which of our blocks were reclaimed."""
        if not self.is_expired or self._connected_at is None:
            return
        now = self._clock.now
        has_lost_all = not self._state.space.blocks
        if has_lost_all or now >= self._connected_at + CATCH_UP_S:
            self.is_expired = False
            self._ends_at = now + self._state.lease_s

    def _confirmation_s(self) -> float:
        """Return how long a new contact must last. A new peer has no lease to extend, and must name successors now."""
        if self._ends_at is None:
            return 0.0
        return min(CATCH_UP_S, CONFIRMED_AFTER_LEASES * self._state.lease_s)

    def _count_suspension(self) -> None:
        """Shorten the lease by a forward jump of the wall clock, because the monotonic clock stops in a suspension.

        After a long suspension, or a long pause of this process, the peers that still seem reachable may be gone. That
        contact therefore counts only once dead links would have closed.
        """
        now = self._clock.now
        jump_s = max(0.0, self._clock.wall_offset - self._wall_offset)
        pause_s = now - self._updated_at + jump_s
        self._wall_offset, self._updated_at = self._clock.wall_offset, now
        if self._ends_at is not None:
            self._ends_at -= jump_s
        if self.is_connected and pause_s > STALE_AFTER_LEASES * self._state.lease_s:
            self._connected_at = self._confirmed_at = now + STALE_CONTACT_S


class Absences:
    """Decides when an ephemeral peer that we cannot reach has certainly stopped using its addresses."""

    def __init__(self, state: AllocatorState, statements: Statements, clock: Clock) -> None:
        self._state = state
        self._statements = statements
        self._clock = clock
        self.missing: tuple[Owner, ...] = ()
        """The permanent peers that we cannot reach, although they have neither left nor been removed."""
        self.are_all_permanent_gone = False
        """True if each owner is ephemeral or no longer in the mesh."""
        self.running: frozenset[Owner] = frozenset()
        """The ephemeral peers that are known to use their addresses, whether or not they renew their leases."""
        self._complete_since = clock.now
        """Monotonic time since which no permanent peer has been missing."""
        self._lost_at: dict[Owner, float] = {}
        """Maps each ephemeral owner to the monotonic time at which it last became unreachable."""

    def note_lost(self, owners: Collection[Owner]) -> None:
        """Record that these peers have just become unreachable."""
        ring = self._state.ring
        for owner in owners:
            if self._statements.is_ephemeral(owner):
                self._lost_at[owner] = self._clock.now
            elif ring is not None and owner in ring and not self._statements.has_left(owner):
                self._complete_since = self._clock.now

    def set_running(self, owners: Iterable[Owner]) -> None:
        """Replace `running`. A peer that drops out gets a whole lease, because its path may only be interrupted."""
        before, self.running = self.running, frozenset(filter(self._statements.is_ephemeral, owners))
        self.note_lost(before - self.running)

    def review(self, *, gone: Collection[Owner]) -> None:
        """Find the missing permanent peers. `gone` holds the owners that are no longer in the mesh."""
        ring = self._state.ring
        assert ring is not None
        present = {self._state.owner, *self._state.reachable, *gone}
        # An owner whose statement we lack may be permanent.
        missing = (owner for owner in ring.owners() if owner not in present)
        was_incomplete = bool(self.missing)
        self.missing = tuple(owner for owner in missing if not self._statements.is_ephemeral(owner))
        staying = set(ring.owners()).difference(gone)
        self.are_all_permanent_gone = all(map(self._is_ephemeral, staying))
        if self.missing or was_incomplete:
            self._complete_since = self._clock.now
        self._lost_at = {owner: at for owner, at in self._lost_at.items() if owner in ring}

    def _is_ephemeral(self, owner: Owner) -> bool:
        return self._state.is_ephemeral if owner == self._state.owner else self._statements.is_ephemeral(owner)

    def stopped_at(self, owner: Owner) -> float:
        """Return the earliest monotonic time at which we can know that the ephemeral peer `owner` has stopped."""
        since = max(self._complete_since, self._lost_at.get(owner, self._complete_since))
        return since + self._statements.of(owner).lease_s

    def is_claim_known(self, former: Owner) -> bool:
        """Return whether all permanent peers have had time to hear of our claim to the blocks of `former`.

        If `former` returns to a peer that has not heard of it, it uses the blocks again.
        """
        return self._clock.now >= self._complete_since + self._statements.listening_s(former)
