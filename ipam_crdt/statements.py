"""The newest statement of each peer, and whose statements count for the blocks of an owner.

Each statement contains a *lease*: how long its peer may be silent. It also names up to three *successors*. These are
peers that it was told to join. The peer that created the mesh was told to join none: its successors are the first three
peers that got addresses from it. If all successors are gone, their own successors take their place.

    the owner is silent for     these statements count for its blocks
    less than a lease           its own
    more than a lease           also those of its successors
    more than 12 leases         also those of all other peers

The last line applies after a single lease in two cases: the owner has never sent a statement, or it cannot prove any
more that it is a member. Such a peer may have named only accomplices as successors.

All peers read the same statements and apply the same rules, also to themselves. The last line has one more condition: a
peer applies it to others only after it has itself listened for one lease. Before that, what it knows may be old.
"""

from collections.abc import Callable, Iterable, Iterator
from random import Random

from msgspec.structs import replace

from ipam_crdt.block import Block
from ipam_crdt.ring import Change, Ownership, OwnershipMap, Ring
from ipam_crdt.state import AllocatorState
from ipam_crdt.types import Owner
from ipam_crdt.wire import Statement

ORPHANED_LEASES = 12
"""After so many leases of silence, a block is orphaned: the statements of all peers count for it."""
LISTENED_S_MAX = 43_200
"""A peer listens for one lease before it treats others as silent, but never longer than this."""
CLOCK_ERROR_S_MAX = 86_400
"""Certificates do not tolerate a greater difference between two clocks, either."""
NON_OWNERS_MAX, NON_OWNER_BYTES_MAX = 512, 1_024
"""How many statements of peers without addresses are kept, and their greatest length. Such peers may be invented."""
DISPUTED_MAX = 32
"""Blocks kept of a statement that contradicts the ring; also the number of such statements that a review uses."""

NOTHING = OwnershipMap()


class Statements:
    """The newest statement of each peer. Of its blocks, only those are kept that differ from the ring."""

    def __init__(self, state: AllocatorState, *, unix_offset: float, rng: Random, now: float) -> None:
        """`unix_offset` plus `now` is the time in seconds since 1970."""
        self.now = now
        """The caller sets it before each call."""
        self.unix_offset = unix_offset
        self._state = state
        self._rng = rng
        self._latest: dict[Owner, Statement] = {}
        """In the order in which they were received."""
        self._non_members: set[Owner] = set()
        """The peers that cannot prove any more that they are members."""
        self._any_peers: list[Owner] = []
        self.donors: set[Owner] = set()
        """The peers that state that they have transferred one of our blocks to us."""
        self.since = int(self.unix)
        """Since when this peer listens to others, in seconds since 1970. `Reclaim` sets it."""

    def __iter__(self) -> Iterator[tuple[Owner, Statement]]:
        return iter(self._latest.items())

    def of(self, owner: Owner) -> Statement:
        """Return the statement of a peer, also our own. A peer without a statement counts as silent since we began to
        listen.
        """
        if owner == self._state.owner:
            return self._state.statement
        return self._latest.get(owner) or Statement(b"", NOTHING, self.since, self._state.lease_s, (), ())

    def has_left(self, owner: Owner) -> bool:
        """Whether a peer states that it has left."""
        return owner in self.of(owner).gone

    def is_cut(self, owner: Owner) -> bool:
        """Whether more of the statement of another peer may differ from the ring than is kept."""
        return owner in self._latest and len(self._latest[owner].blocks) >= DISPUTED_MAX

    @property
    def unix(self) -> float:
        """The time in seconds since 1970."""
        return self.now + self.unix_offset

    # Receive statements

    def receive(self, source: Owner, statement: Statement, *, is_member: bool) -> list[Change]:
        """Store the newest statement of a peer, and update the blocks that this peer owns. Return the changes."""
        is_ours = source == self._state.owner
        if not is_ours or statement.written_at >= self._state.written_at:  # any peer can replay an old one of ours
            (self._non_members.discard if is_member else self._non_members.add)(source)
        if is_ours:
            self._state.merge_statement(statement)
            return self._follow(self._ring.blocks_of(source), lambda owner: [owner])
        self._latest.pop(source, None)
        self._latest[source] = statement
        changes = self._follow(self._ring.blocks_of(source), lambda owner: [owner])
        disputed = [entry for entry in statement.blocks if self._is_disputed(source, *entry)]
        self._latest[source] = replace(
            statement, blocks=OwnershipMap(disputed[:DISPUTED_MAX]), written_at=max(1, statement.written_at)
        )
        ours = (entry for block in self._ring.blocks_of(self._state.owner) for entry in statement.blocks.within(block))
        is_donor = any(ownership.owner == self._state.owner for _, ownership in ours)
        (self.donors.add if is_donor else self.donors.discard)(source)
        self._forget_non_owner()
        return changes

    def _follow(self, blocks: Iterable[Block], authorities: Callable[[Owner], Iterable[Owner]]) -> list[Change]:
        latest = int(self.unix) + CLOCK_ERROR_S_MAX
        return self._ring.follow(blocks, authorities, lambda source: self.of(source).blocks, latest)

    def _is_disputed(self, source: Owner, block: Block, stated: Ownership) -> bool:
        """Whether a statement differs from the ring in such a way that the ring may have to follow it later."""
        return any(
            ownership < stated or ownership.owner != source == stated.owner for _, ownership in self._ring.within(block)
        )

    def _forget_non_owner(self) -> None:
        if len(self._latest) > self._ring.owner_count + NON_OWNERS_MAX:
            forgotten = next(name for name in self._latest if not self._ring.blocks_of(name))
            del self._latest[forgotten]
            self._non_members.discard(forgotten)
            self.donors.discard(forgotten)

    # Whose statements count

    def follow_all(self) -> list[Change]:
        """Update the whole ring: an owner may have become silent for long enough since the last call."""
        disputing = [name for name, stated in self._latest.items() if stated.blocks and name not in self._non_members]
        some = self._rng.sample(disputing, min(len(disputing), DISPUTED_MAX))
        self._any_peers = sorted([*some, self._state.owner], reverse=True)
        return self._follow([self._ring.universe], self.authorities)

    def rejoin(self) -> None:
        """Count ourselves as a member again: what we publish from now on proves it."""
        self._non_members.discard(self._state.owner)

    def authorities(self, owner: Owner) -> Iterator[Owner]:
        """Yield the peers whose statements count for the blocks of this owner, the most important one first."""
        yield owner
        if self.is_silent(owner):
            yield from self.of(owner).successors
        leases, is_ours = self.orphaned_leases(owner), owner == self._state.owner
        if self.is_silent(owner, leases) and (is_ours or self.has_listened(owner)):
            yield from self._any_peers

    def is_silent(self, owner: Owner, leases: float = 1, plus_s: float = 0.0) -> bool:
        """Whether a peer has been silent for this many leases. We are not, if no other peer could ever hear us."""
        stated = self.of(owner)
        return stated.written_at > 0 and self.unix >= stated.written_at + leases * stated.lease_s + plus_s

    def has_listened(self, owner: Owner) -> bool:
        """Whether we have listened for a lease of this peer. Before that, what we know about it may be old."""
        return self.unix >= self.since + min(self.of(owner).lease_s, LISTENED_S_MAX)

    def orphaned_leases(self, owner: Owner) -> int:
        """Return after how many leases of silence the statements of all peers count for the blocks of this owner."""
        is_known = owner == self._state.owner or owner in self._latest
        return ORPHANED_LEASES if is_known and owner not in self._non_members else 1

    def non_members(self) -> Iterator[Owner]:
        """Yield the owners that do not prove that they are members."""
        for owner in self._ring.owners():
            if owner != self._state.owner and (owner in self._non_members or owner not in self._latest):
                yield owner

    def is_claimed(self, block: Block, source: Owner) -> bool:
        """Whether a peer that is not silent states that it owns a part of this block."""
        ownerships = self.of(source).blocks.within(block)
        return any(ownership.owner == source for _, ownership in ownerships) and not self.is_silent(source)

    def disputes(self) -> Iterator[tuple[Owner, Block, Owner]]:
        """Yield each block that a peer claims and that belongs to another: the peer, the block, its owner.

        An old statement of a peer that is gone still claims what others have got since. That is no dispute.
        """
        return (
            (stated.owner, part, ownership.owner)
            for part, ownership, stated in self._disputed()
            if ownership < stated or stated.owner in self._state.reachable
        )

    def claims(self) -> Iterator[tuple[Owner, Block]]:
        """Yield those of the disputed blocks that the ring gives to the claiming peer once they are orphaned."""
        latest = int(self.unix) + CLOCK_ERROR_S_MAX
        return (
            (stated.owner, part)
            for part, ownership, stated in self._disputed()
            if ownership < stated and stated.version <= latest
        )

    def _disputed(self) -> Iterator[tuple[Block, Ownership, Ownership]]:
        """Yield each block that a peer claims and that belongs to another, with both ownerships: ring, statement."""
        for source, statement in self._latest.items():
            for block, stated in () if source in self._non_members else statement.blocks:
                for part, ownership in self._ring.within(block):
                    if ownership.owner != source == stated.owner:
                        yield part, ownership, stated

    @property
    def _ring(self) -> Ring:
        assert self._state.ring is not None
        return self._state.ring
