"""Renews our own lease, and reclaims the addresses of peers that are gone.

Our own lease
-------------
A peer renews its lease by publishing its ownership statement (`ring.py`), four times per lease period. If it has been
silent for longer than the lease, other peers may have reclaimed its blocks, so it *listens* for a few seconds: it waits
for their statements before it assigns addresses to pods.

Reclaiming a peer's blocks
--------------------------
1. The peer is declared gone: by an operator (`weavemesh rmpeer`), by Kubernetes, or by itself when it leaves and no
   peer accepts its blocks (`handover.py`). Statements propagate the declaration. A peer that is merely silent keeps its
   blocks, unless it is ephemeral: it is then gone when its lease has expired.
2. The peer stays silent for 1.5 leases. The rule in `statements.py` requires one lease; the rest allows for clock skew.
3. The first of the *successors* that the peer has named publishes a claim to the blocks. Each subsequent successor
   waits a minute longer. If all successors are gone too, any other peer may claim the blocks after 18 leases.
4. The new owner keeps the blocks on hold for a while before it uses them. If two peers have reclaimed the same block,
   one of them yields during the hold.

A peer that cannot reach any other peer reclaims nothing, because it may be the one that is partitioned. For the blocks
of ephemeral peers, the stricter rule of `ephemeral.py` applies instead.
"""

from collections.abc import Sequence
from random import Random

from ipam_crdt.block import Block
from ipam_crdt.clock import CLOCK_ERROR_S_MAX, STEP_S_MAX, Clock
from ipam_crdt.ephemeral import Absences, OwnLease
from ipam_crdt.ring import Change, Ownership, OwnershipMap, Ring
from ipam_crdt.shares import Shares
from ipam_crdt.state import AllocatorState
from ipam_crdt.statements import Statements
from ipam_crdt.successors import Successors
from ipam_crdt.types import Owner
from ipam_crdt.wire import GONE_MAX, SUCCESSORS_MAX, Statement

REVIEW_S = 5.0
"""Interval between checks for expired leases.

A peer whose own lease has expired also waits for one interval before it uses its addresses again, to learn from other
peers' records whether the addresses were reclaimed. The records arrive within two or three seconds after the first
control link is established.
"""
ISOLATED_WAIT_S = 60.0
"""How long after startup a peer waits to reach another peer before it looks for expired leases anyway. If its own lease
has expired, it assigns no addresses during this wait.
"""
REDATE_AFTER_S = 60.0
"""How long to wait, after the wall clock is set back, before resetting block versions (timestamps) that now lie in the
future.

If the clocks of all hosts were set back by mistake, those versions are actually valid. The delay leaves time to correct
the clocks before the versions are changed.
"""
RENEWALS_PER_LEASE = 4
"""Number of times per lease period that a peer renews its lease by republishing its ownership statement."""
RECLAIM_LEASES, USE_LEASES = 1.5, 2
"""How long a departed peer must be silent, in lease periods, before its blocks are reclaimed (RECLAIM_LEASES) and
before they are used again (USE_LEASES).
"""
SUCCESSOR_DELAY_S = 60.0
"""How much longer each of a departed peer's successors waits than the previous one before it reclaims the blocks.

The delay lets the previous successor's claim reach all peers, which takes a few seconds.
"""
ANY_PEER_DELAY_S = 60.0, 3_600.0
"""Shortest and longest random delay before we reclaim the blocks of a departed peer that did not name us as a
successor. All peers compete for such blocks, and the delay lets one of them act first.
"""
HOLD_S_MAX = 3_600.0
"""Upper bound on the hold period, normally half a lease, during which a reclaimed block is not yet used.

If the network was partitioned and two peers reclaimed the same block, the hold gives them time to find out.
"""
VERSION_STEP = 100
"""Amount by which reclaiming increases a block's version, which is a timestamp in seconds.

The step is well above 1, the amount added when one reclaiming peer yields the block to another. The step is also less
than the time for which the former owner must have been silent, so the new version never lies in the future.
"""
RECLAIMED_MAX = 64
"""Maximum number of reclaimed blocks that a peer may have on hold. A block is held unused for a while, in case another
peer has reclaimed it too.

At the limit, a peer still reclaims blocks that it once gave away itself, because those add no entries to its statement.
"""
RECLAIMED_RESERVE = 16
"""Number of slots that are reserved for reclaiming the blocks of proven peers, so that Sybil hosts cannot take them
all.

The slots are reserved both in our statement and in the limited list of blocks that we have reclaimed but do not use
yet.
"""


class Reclaim:
    """The periodic work of a peer: renewing its statement and reclaiming the blocks of peers that are gone."""

    def __init__(
        self, state: AllocatorState, statements: Statements, clock: Clock, shares: Shares, rng: Random
    ) -> None:
        self._clock = clock
        self._shares = shares
        self._state = state
        self._statements = statements
        self._successors = Successors(state, statements, rng, gone=self.gone)
        self.own_lease = OwnLease(state, statements, clock)
        self.absences = Absences(state, statements, clock)
        self._delay_s = rng.uniform(*ANY_PEER_DELAY_S)
        self._reviewed_at = self._next_early_review_at = self._redate_at = clock.now
        self._offset, self._stated_wall = clock.offset, (clock.wall_offset, clock.offset)
        self.review_at = self._reviewed_at + ISOLATED_WAIT_S
        self.is_listening = self._has_lease_expired()
        """True while we wait for other peers' statements before using our blocks, because our lease has expired and the
        blocks may have been reclaimed.
        """

    def set_reachable(self, owners: tuple[Owner, ...]) -> None:
        """Replace the set of reachable peers.

        If no peer was reachable until now, allow time for the peers' statements to arrive before treating any lease as
        expired.
        """
        is_first = bool(owners) and not self._state.reachable
        self.absences.note_lost(self._state.reachable.difference(owners))
        self._state.reachable = frozenset(owners)
        self._clock.set_reachable(self._state.reachable)
        if is_first:
            self._statements.listening_since = self._clock.now
            self.review_at = min(self._clock.now, self._reviewed_at + ISOLATED_WAIT_S) + REVIEW_S
            self.is_listening |= self._has_lease_expired()
        if self._state.ring is not None:
            self._listen_if_expired()
            self.follow_own_lease()
            self._renew()

    def follow_own_lease(self) -> None:
        """If we are ephemeral, extend or end our lease, and name successors as soon as we can."""
        if not self._state.is_ephemeral:
            return
        self.own_lease.update()
        self.is_listening |= self.own_lease.is_expired
        # We may vanish before the next review, and our blocks should then return to the peer that gave them to us.
        named, donors = self._state.successors, self._statements.donors
        if not named or (donors and named[0] not in donors):
            self._renew()

    def follow_clock(self) -> bool:
        """Check whether the wall clock, or the clock that measures leases (`clock.py`), has jumped, and republish our
        statement if so.

        Return whether the clock that measures leases has jumped.
        """
        clock, before = self._clock, self._offset
        self._listen_if_expired()
        has_moved = abs(clock.offset - before) > STEP_S_MAX
        if has_moved:
            self._offset = clock.offset
        wall, offset = self._stated_wall
        if clock.wall_offset < wall - STEP_S_MAX:
            self._redate_at = clock.now + REDATE_AFTER_S
        if max(abs(clock.wall_offset - wall), abs(clock.offset - offset)) > STEP_S_MAX:
            self._stated_wall = clock.wall_offset, clock.offset
            self._state.renew(self._state.successors)
        return has_moved

    def _listen_if_expired(self) -> None:
        """If the clock has jumped past the end of our lease, stop using our blocks until we have heard from other
        peers.

        This happens, for example, after the host was suspended.
        """
        if self._clock.offset > self._offset + STEP_S_MAX and not self.is_listening and self._has_lease_expired():
            self.is_listening, self.review_at = True, self._clock.now + REVIEW_S

    def review_early(self) -> None:
        """Schedule an immediate check for expired leases. Other peers can trigger this check, so it is rate-limited.

        No check is scheduled while our own lease has expired and we are waiting to learn from other peers whether our
        blocks were reclaimed.
        """
        now = self._clock.now
        if self._state.has_left or (now >= self._next_early_review_at and not self.is_listening):
            self.review_at, self._next_early_review_at = now, now + REVIEW_S

    def review(self) -> list[Change]:
        """Apply the stored statements to the ring, renew our lease, and reclaim blocks from departed peers that have
        been silent for long enough. Return the resulting changes in block ownership.
        """
        now = self._clock.now
        self._reviewed_at, self.review_at = now, now + REVIEW_S
        self._shares.expire()
        self._renew()
        changes = self._statements.follow_all()
        self.own_lease.resume()
        self.is_listening = self.own_lease.is_expired
        self._renew()
        self.absences.review(gone=self.gone())
        if self.is_heard:
            self._statements.rejoin()
            if now >= self._redate_at and self._clock.is_confirmed():
                self._state.redate(int(self._clock.unix))
        if not self.is_listening and not self._state.has_left:
            changes += self._resolve_reclaimed() + self._reclaim()
        if self.is_heard and len(self._state.gone) > GONE_MAX:
            self._update_gone()
        return changes

    # Our own lease

    @property
    def is_heard(self) -> bool:
        """True if a statement published now would reach other peers and renew our lease.

        If we are ephemeral, it must reach a permanent peer.
        """
        is_connected = self.own_lease.is_confirmed if self._state.is_ephemeral else bool(self._state.reachable)
        return is_connected and not self.is_listening and not self._state.has_left

    def leave(self, successors: Sequence[Owner]) -> None:
        """Give up our remaining blocks, and backdate our statement so that our lease appears to have expired.

        A successor can then reclaim the blocks immediately.
        """
        self._state.written_at = max(1, int(self._clock.unix - USE_LEASES * self._state.lease_s))
        self._state.declare_gone((self._state.owner,), non_members=False)
        self._state.renew(tuple(successors or self._state.successors)[:SUCCESSORS_MAX])

    def _has_lease_expired(self) -> bool:
        """Return whether our lease has expired according to either the allocator's own clock (`clock.py`) or the wall
        clock.

        The wall clock is checked too, because the allocator's clock does not advance while the host is powered off.
        """
        wall_ahead_s = max(0.0, self._clock.ahead_s)
        return self._state.ring is not None and self._statements.is_silent(self._state.owner, 1, -wall_ahead_s)

    def _renew(self) -> None:
        """Republish our statement if our lease is due for renewal or the statement is out of date. Do nothing while
        publishing would not reach any other peer.
        """
        state, successors = self._state, self._successors.choose()
        is_due = not 0 < state.written_at <= self._clock.unix + STEP_S_MAX or self._statements.is_silent(
            state.owner, 1 / RENEWALS_PER_LEASE
        )
        is_better = self._successors.is_better(successors)
        if self.is_heard and (is_due or is_better or state.lease_s != state.wanted_lease_s):
            self._update_gone()
            state.renew(successors)

    # Peers that are gone

    def declare_gone(self, owner: Owner | None) -> None:
        """Announce in our statement that `owner` was removed from the mesh, so that its blocks can be reclaimed.

        If `owner` is None, announce this for all peers that cannot prove that they know the cluster secret.
        """
        state = self._state
        if state.has_left:
            return
        if owner is None:
            state.declare_gone(state.gone, non_members=True)
        elif owner != state.owner and owner not in state.gone:
            state.declare_gone((*state.gone, owner), non_members=state.are_non_members_gone)

    def _update_gone(self) -> None:
        """Prune our list of departed peers to those that still own blocks, and sort it by priority.

        Our statement may not have room for the whole list, so the peers with the largest fair share (`shares.py`) come
        first. Ties go to the peer whose blocks can be reused soonest.
        """
        state, gone = self._state, frozenset(self.gone())
        non_members = state.are_non_members_gone and any(True for _ in self._statements.non_members())
        names = sorted((name for name in state.gone if name in gone), key=self.free_in_s)
        if len(names) > GONE_MAX:
            names = self._shares.largest_first(names)
        state.declare_gone(names, non_members=non_members)

    def gone(self) -> tuple[Owner, ...]:
        """Return the peers that still own blocks but are no longer in the mesh.

        Such a peer has announced that it left. Or it is unreachable, and is either listed as removed in a current
        statement, or ephemeral with an expired lease.
        """
        left = {source for source, stated in self._statements if stated.gone}
        gone, non_members = {*self._state.gone}, self._state.are_non_members_gone
        for source, stated in self._statements:
            declared = self._statements.declared_by(source)
            if (declared or stated.are_non_members_gone) and not self._statements.is_silent(source):
                gone.update(declared)
                non_members |= stated.are_non_members_gone
            may_vanish = stated.is_ephemeral and source in self._ring and source not in self.absences.running
            if may_vanish and self._statements.is_silent(source):
                gone.add(source)
        if non_members:
            gone.update(self._statements.non_members())
        gone -= {self._state.owner, *self._state.reachable}
        return tuple(owner for owner in self._ring.owners() if owner in gone or owner in left)

    def awaited(self) -> tuple[Owner, ...]:
        """Return the unreachable permanent peers that keep the addresses of ephemeral peers from being reused."""
        if not self.absences.missing:
            return ()
        formers = (former for former, _ in self._state.reclaimed.values())
        return self.absences.missing if any(map(self._has_vanished, (*self.gone(), *formers))) else ()

    def _has_vanished(self, owner: Owner) -> bool:
        """Return whether a peer that is gone was ephemeral and did not leave, so that `ephemeral.py` applies."""
        return self._statements.is_ephemeral(owner) and not self._statements.has_left(owner)

    def is_left_to_us(self, owner: Owner) -> bool:
        """Return whether `owner` named us as a successor and left the mesh while we were connected. If so, we can
        reclaim its blocks without waiting for more statements.

        If `owner` left while we were disconnected, another peer may have taken over the blocks without our knowledge.
        """
        stated = self._statements.of(owner)
        is_asked = owner in stated.gone and self._state.owner in stated.successors
        return is_asked and int(self._statements.listening_since + self._clock.offset) <= signed_at(owner, stated)

    def free_in_s(self, owner: Owner) -> float:
        """Return the minimum number of seconds until the addresses of a departed peer can be reused.

        Nothing is reclaimed while we cannot reach any peer. In that case the estimate assumes that we reconnect now.
        """
        stated, state, unix = self._statements.of(owner), self._state, self._clock.unix
        is_successor = state.owner in stated.successors
        other_successors = state.reachable.intersection(stated.successors)
        if self._has_vanished(owner):
            other_successors = frozenset(filter(self._statements.knows_ephemeral_peers, other_successors))
        has_other_successor = bool(other_successors)
        leases = 1 if is_successor or has_other_successor else self._statements.orphaned_leases(owner)
        reclaimed_at = max(unix, stated.written_at + RECLAIM_LEASES * leases * stated.lease_s)
        listening_s = self._statements.listening_s(owner)
        if self._has_vanished(owner):
            # The other hosts may have been connected for longer than this one.
            if is_successor or self.absences.missing:
                reclaimed_at = max(reclaimed_at, self.absences.stopped_at(owner) + self._clock.offset)
        elif not state.reachable:
            reclaimed_at = max(reclaimed_at, unix + listening_s)
        elif is_successor and not has_other_successor and not self.is_left_to_us(owner):
            reclaimed_at = max(reclaimed_at, self._statements.listening_since + self._clock.offset + listening_s)
        return _used_at(stated, reclaimed_at) - unix

    def _reclaim(self) -> list[Change]:
        """Take over the blocks of peers that are gone, if it is our turn, and return the ring's changes.

        A block is skipped if a reachable peer claims it, because we may have missed a transfer to that claimant. Even
        if there was no transfer, the block does not stay unused forever: after a long enough silence of the old owner,
        any peer's claim becomes valid, and the claimant gets the block.
        """
        due = [
            (owner, block) for owner in self.gone() if self._is_our_turn(owner) for block in self._ring.blocks_of(owner)
        ]
        if not due or self._clock.is_ahead_of_all():
            return []
        # Reclaim first from the former owners with the largest share of our resources (`shares.py`), and then in
        # address order. Adjacent blocks merge into one entry, which leaves room in our statement for more blocks.
        due.sort(key=lambda entry: (-self._shares.of(entry[0]), entry[1]))
        claims = OwnershipMap(sorted(self._statements.claims(), key=lambda entry: entry[1]))
        reclaimed, changes = dict(self._state.reclaimed), list[Change]()
        slots = min(RECLAIMED_MAX - len(reclaimed), self._state.reclaim_capacity)
        for owner, block in due:
            reserve = 0 if self._state.is_proven(owner) else RECLAIMED_RESERVE
            if (slots <= reserve and not self._state.has_entry(block)) or self._is_claimed(block, claims):
                continue
            slots -= 1
            stated = self._statements.of(owner)
            reclaimed[block] = owner, int(_used_at(stated, self._clock.unix))
            ownership = Ownership(self._ring.version(block) + VERSION_STEP, self._state.owner)
            changes += self._state.set_ownership(block, ownership)
        self._state.set_reclaimed(reclaimed)
        return changes

    def _is_claimed(self, block: Block, claims: OwnershipMap) -> bool:
        return any(
            ownership < claim and ownership.owner != claim.owner
            for claimed, claim in claims.within(block)
            for _, ownership in self._ring.within(claimed)
        )

    def _is_our_turn(self, owner: Owner) -> bool:
        stated, us = self._statements.of(owner), self._state.owner
        if self._state.is_ephemeral:
            return False
        is_successor = us in stated.successors
        leases = 1 if is_successor else self._statements.orphaned_leases(owner)
        delay_s = SUCCESSOR_DELAY_S * stated.successors.index(us) if is_successor else self._delay_s
        if self._has_vanished(owner):
            is_informed = self._clock.now >= self.absences.stopped_at(owner)
        else:
            is_informed = self.is_heard and (self.is_left_to_us(owner) or self._statements.has_listened(owner))
        return is_informed and self._statements.is_silent(owner, RECLAIM_LEASES * leases, delay_s)

    def _resolve_reclaimed(self) -> list[Change]:
        """Start to use the reclaimed blocks for which we have waited long enough to learn of competing claims.

        If another peer has reclaimed the same block and takes precedence over us, yield the block to that peer.
        """
        us, reclaimed, changes = self._state.owner, dict(self._state.reclaimed), list[Change]()
        for block, (former, until) in self._state.reclaimed.items():
            if not self.is_heard and not self._has_vanished(former):
                continue
            at_most = int(_used_at(self._statements.of(former), self._clock.unix))
            # A reclaimed block stays unused until the time `until`. If that time is implausibly far in the future, it
            # was computed with a wrong clock, so recompute it.
            if until > at_most + CLOCK_ERROR_S_MAX:
                reclaimed[block] = former, at_most
            authorities = [*self._statements.authorities(former), us]
            rivals = [owner for owner in authorities if owner != us and self._statements.is_claimed(block, owner)]
            is_known = not self._has_vanished(former) or self.absences.is_claim_known(former)
            if self._ring.owners_within(block) != (us,) or (not rivals and is_known and self._clock.unix >= until):
                del reclaimed[block]
            elif rivals and authorities.index(rivals[0]) < authorities.index(us):
                del reclaimed[block]
                changes += self._state.set_ownership(block, Ownership(self._ring.version(block) + 1, rivals[0]))
        self._state.set_reclaimed(reclaimed)
        return changes

    @property
    def _ring(self) -> Ring:
        assert self._state.ring is not None
        return self._state.ring


def signed_at(source: Owner, stated: Statement) -> int:
    """Return the Unix time at which a peer signed its statement.

    This differs from `written_at` if the peer has left the mesh, because a leaving peer backdates that field to make
    its lease expire immediately.
    """
    return stated.written_at + (USE_LEASES * stated.lease_s if source in stated.gone else 0)


def _used_at(stated: Statement, reclaimed_at: float) -> float:
    """Return the earliest Unix time at which we may use blocks reclaimed from the peer that wrote `stated`."""
    return max(reclaimed_at + min(stated.lease_s / 2, HOLD_S_MAX), stated.written_at + USE_LEASES * stated.lease_s)
