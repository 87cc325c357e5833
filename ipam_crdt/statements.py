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
from itertools import islice
from operator import itemgetter
from random import Random
from typing import cast

from msgspec.structs import replace

from ipam_crdt.block import Block
from ipam_crdt.clock import Clock
from ipam_crdt.ring import Change, Ownership, OwnershipMap, Ring
from ipam_crdt.shares import Shares
from ipam_crdt.state import AllocatorState
from ipam_crdt.types import Owner
from ipam_crdt.wire import Statement

ORPHANED_LEASES = 12
"""After so many leases of silence, a block is orphaned: the statements of all peers count for it."""
LISTENED_S_MAX = 43_200
"""A peer listens for one lease before it treats others as silent, but never longer than this."""
RETURN_S = 20.0
"""After a start, a peer has the newest statements of all others within this time."""
NON_OWNERS_MAX, NON_OWNER_BYTES_MAX = 512, 1_024
"""How many statements of peers without addresses are kept, and their greatest length. Such peers may be invented."""
DISPUTED_MAX = 32
"""Blocks kept of a statement that contradicts the ring. Also how many such statements count for orphaned blocks."""
ALL_DISPUTED_MAX = 2_048
"""If all statements together have more of these blocks, each keeps only its share, and at least one."""

NOTHING = OwnershipMap()


class Statements:
    """The newest statement of each peer. Of its blocks, only those are kept that differ from the ring."""

    def __init__(self, state: AllocatorState, clock: Clock, shares: Shares, rng: Random) -> None:
        self._state = state
        self._clock = clock
        self._shares = shares
        self._rng = rng
        self._latest: dict[Owner, Statement] = {}
        """In the order in which they were received. Their `gone` has at most the peer itself."""
        self._declared: dict[Owner, str] = {}
        """The peers that each statement declares gone, with blanks between them. That needs a quarter of the memory."""
        self._disputed_count = 0
        self._may_be_cut: set[Owner] = set()
        self._non_members: set[Owner] = set()
        """The peers that cannot prove any more that they are members."""
        self._any_peers: list[Owner] = []
        self._expired_at = state.written_at + state.lease_s if state.written_at else None
        """When the lease of our last run ends. None once we have heard what happened since."""
        self._unheard: frozenset[Owner] = frozenset()
        self._audible_at: dict[Owner, float] = {}
        """Since when we wait for a statement of these owners, on the clock of `now`. Earlier silence is unknown."""
        self.donors: set[Owner] = set()
        """The peers that state that they have transferred one of our blocks to us."""
        self.listening_since = clock.now
        """Since when this peer listens to others, on the clock of `now`. `Reclaim` sets it."""

    def __iter__(self) -> Iterator[tuple[Owner, Statement]]:
        return iter(self._latest.items())

    def of(self, owner: Owner) -> Statement:
        """Return the statement of a peer, also our own. A peer without a statement counts as silent since we began to
        listen for one.
        """
        if owner == self._state.owner:
            return self._state.statement
        if owner in self._latest:
            return self._latest[owner]
        since = max(self.listening_since, self._audible_at.get(owner, self.listening_since))
        return Statement(b"", NOTHING, int(since + self._clock.offset), self._state.lease_s, (), ())

    def declared_by(self, source: Owner) -> list[Owner]:
        """Return the peers that another one declares gone."""
        return cast("list[Owner]", self._declared.get(source, "").split())

    def has_left(self, owner: Owner) -> bool:
        """Whether a peer states that it has left."""
        return owner in self.of(owner).gone

    def may_be_cut(self, source: Owner) -> bool:
        """Whether more of the statement of another peer may differ from the ring than is kept, now or later."""
        return source in self._may_be_cut

    def set_unheard(self, owners: frozenset[Owner]) -> None:
        """We get no statements of these owners, so we cannot tell whether they are silent."""
        self._audible_at |= dict.fromkeys(self._unheard - owners, self._clock.now)
        self._unheard = owners - {self._state.owner}

    def note_new_block(self, owner: Owner) -> None:
        """A peer has got a block. If we have no statement of it, one will follow."""
        if owner not in self._latest and owner != self._state.owner:
            self._audible_at.setdefault(owner, self._clock.now)

    # Receive statements

    def receive(self, source: Owner, statement: Statement, *, is_member: bool) -> list[Change]:
        """Store the newest statement of a peer, and update the blocks that this peer owns. Return the changes."""
        us, ring, latest = self._state.owner, self._ring, self._clock.latest
        if source != us or statement.written_at >= self._state.written_at:  # any peer can replay an old one of ours
            (self._non_members.discard if is_member else self._non_members.add)(source)
        if source == us:
            self._state.merge_statement(statement, latest)
            return self._follow(ring.blocks_of(source), lambda owner: [owner])
        is_new = source not in self._latest
        self._forget(source)
        self._audible_at.pop(source, None)
        self._latest[source] = statement
        news, differing = self._compare(source, statement)
        changes = self._follow(news, lambda owner: [owner])
        gone = (source,) if source in statement.gone else ()
        written_at = max(1, statement.written_at)
        self._latest[source] = replace(statement, blocks=NOTHING, written_at=written_at, gone=gone, clock=None)
        self._keep(source, differing, DISPUTED_MAX)
        if len(self._latest[source].blocks) > 1:
            self._may_be_cut.add(source)
        if statement.gone:
            self._declared[source] = " ".join(statement.gone)
        given = (block for block, stated in statement.blocks if stated.owner == us)
        if any(ring.owned_within(us, block) for block in given):
            self.donors.add(source)
        if is_new and source not in ring:
            self._limit_non_owners()
        if self._disputed_count > ALL_DISPUTED_MAX + len(self._latest):
            self._limit_disputed()
        return changes

    def _compare(self, source: Owner, statement: Statement) -> tuple[list[Block], list[tuple[Block, Ownership]]]:
        """Return the blocks of a peer for which its statement has news, and the entries that differ from the ring."""
        news, differing, latest = list[Block](), list[tuple[Block, Ownership]](), self._clock.latest
        for block, stated in statement.blocks:
            present = self._ring.within(block)
            if present != [(block, stated)]:
                differing.append((block, stated))
                theirs = self._ring.owned_within(source, block)
                news += [part for part, ownership in theirs if ownership < stated]
                if stated.owner == source and any(stated.version <= latest < known.version for _, known in theirs):
                    self._state.redate_ring(block, stated, latest)
        return news, differing

    def _keep(self, source: Owner, entries: Iterable[tuple[Block, Ownership]], count: int) -> None:
        """Keep so many of these entries of a statement, of those that the ring may have to follow later. First come
        the blocks that the peer claims for itself.
        """
        claims_first = sorted(entries, key=lambda entry: entry[1].owner != source)
        disputed = [*islice((entry for entry in claims_first if self._is_disputed(source, *entry)), count)]
        before, blocks = self._latest[source], OwnershipMap(sorted(disputed)) if disputed else NOTHING
        self._disputed_count += len(blocks) - len(before.blocks)
        self._latest[source] = replace(before, blocks=blocks)

    def _follow(self, blocks: Iterable[Block], authorities: Callable[[Owner], Iterable[Owner]]) -> list[Change]:
        return self._ring.follow(blocks, authorities, self._blocks_stated_by, self._clock.latest)

    def _blocks_stated_by(self, source: Owner) -> OwnershipMap:
        return self.of(source).blocks if source in self._latest or source == self._state.owner else NOTHING

    def _is_disputed(self, source: Owner, block: Block, stated: Ownership) -> bool:
        """Whether the ring may have to follow an entry later. That is assumed if it covers many blocks."""
        present = self._ring.within(block)
        return len(present) > DISPUTED_MAX or any(
            known < stated or known.owner != source == stated.owner for _, known in present
        )

    def _limit_disputed(self) -> None:
        for source, statement in [*self._latest.items()]:
            if len(statement.blocks) > 1:
                count = max(1, int(self._shares.of(source) * ALL_DISPUTED_MAX / 2))
                if len(statement.blocks) > count:
                    self._keep(source, statement.blocks, count)

    def _limit_non_owners(self) -> None:
        non_owners = self._ring.non_owners(self._latest)
        for _ in range(len(non_owners) - NON_OWNERS_MAX):
            forgotten = next((name for name in non_owners if not self._state.is_proven(name)), non_owners[0])
            non_owners.remove(forgotten)
            self._forget(forgotten)
            self._non_members.discard(forgotten)

    def _forget(self, source: Owner) -> None:
        if source in self._latest:
            self._disputed_count -= len(self._latest.pop(source).blocks)
        self._declared.pop(source, None)
        self._may_be_cut.discard(source)
        self.donors.discard(source)

    # Whose statements count

    def follow_all(self) -> list[Change]:
        """Update the whole ring: an owner may have become silent for long enough since the last call."""
        us, ring = self._state.owner, self._ring
        self._forget_the_past()
        members = self._claimants()
        if len(members) > DISPUTED_MAX:
            least = 1 / len(members) ** 2
            members.sort(key=lambda name: self._rng.expovariate(1) / (self._shares.of(name) or least))
        self._any_peers = sorted([*members[:DISPUTED_MAX], us], reverse=True)
        # A block can only change if a statement that counts for it has a newer version.
        due = [*ring.blocks_of(us), *(block for block, _ in self._outdated(self._state.statement.blocks))]
        for owner, statement in self._latest.items():
            for source in (owner, *statement.successors):
                stated = self._latest[source].blocks if source in self._latest else NOTHING
                if stated and (source == owner or self.is_silent(owner)):
                    due += (block for block, _ in self._outdated(stated, owner))
        claims = (entry for source in members[:DISPUTED_MAX] for entry in self._latest[source].blocks)
        newest = OwnershipMap(
            sorted((claim for claim in claims if claim[1].version <= self._clock.latest), key=itemgetter(1))
        )
        due += (block for block, ownership in self._outdated(newest) if self._is_orphaned(ownership.owner))
        return self._follow(dict.fromkeys(due), self.authorities)

    def _outdated(self, stated: OwnershipMap, owner: Owner | None = None) -> list[tuple[Block, Ownership]]:
        """Return the entries of the ring, or those of one owner, that are older than these."""
        ring, latest = self._ring, self._clock.latest
        return [
            entry
            for block, newer in stated
            if newer.version <= latest
            for entry in (ring.within(block) if owner is None else ring.owned_within(owner, block))
            if entry[1] < newer
        ]

    def _forget_the_past(self) -> None:
        if self._state.reachable and self._clock.now > self.listening_since + RETURN_S:
            self._expired_at = None
        self._limit_non_owners()
        self._clock.keep_only(self._latest)
        self._audible_at = {owner: at for owner, at in self._audible_at.items() if owner in self._ring}

    def rejoin(self) -> None:
        """Count ourselves as a member again: what we publish from now on proves it."""
        self._non_members.discard(self._state.owner)

    def authorities(self, owner: Owner) -> Iterator[Owner]:
        """Yield the peers whose statements count for the blocks of this owner, the most important one first."""
        yield owner
        if self.is_silent(owner) or (owner == self._state.owner and self._was_away()):
            yield from self.of(owner).successors
        if self._is_orphaned(owner):
            yield from self._any_peers

    def _is_orphaned(self, owner: Owner) -> bool:
        is_silent = self.is_silent(owner, self.orphaned_leases(owner))
        return is_silent and (owner == self._state.owner or self.has_listened(owner))

    def _was_away(self) -> bool:
        """Whether our lease ended before this run, as all others count. A slow clock does not show that."""
        return self._expired_at is not None and self._clock.have_all_passed(self._expired_at)

    def is_silent(self, owner: Owner, leases: float = 1, plus_s: float = 0.0) -> bool:
        """Whether a peer has been silent for this many leases. We are not, if no other peer could ever hear us."""
        stated = self.of(owner)
        silent_s = self._clock.unix - stated.written_at
        if owner in self._audible_at:
            silent_s = min(silent_s, self._clock.now - self._audible_at[owner])
        return stated.written_at > 0 and silent_s >= leases * stated.lease_s + plus_s and owner not in self._unheard

    def has_listened(self, owner: Owner) -> bool:
        """Whether we have listened for a lease of this peer. Before that, what we know about it may be old."""
        return self._clock.now >= self.listening_since + self.listening_s(owner)

    def listening_s(self, owner: Owner) -> int:
        """Return for how long we must listen to other peers before we treat this one as silent."""
        return min(self.of(owner).lease_s, LISTENED_S_MAX)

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

    def disputes(self, within: Block | None = None) -> Iterator[tuple[Owner, Block, Owner]]:
        """Yield each block that a peer claims and that belongs to another: the peer, the block, its owner. Without a
        range, yield only one for each peer. Peers with a larger share come first.

        An old statement of a peer that is gone still claims what others have got since. That is no dispute.
        """
        for source in self._shares.largest_first(self._claimants()):
            disputed = (
                (source, part, ownership.owner)
                for part, ownership, stated in self._claimed(source, within or self._ring.universe)
                if ownership < stated or source in self._state.reachable
            )
            yield from disputed if within else islice(disputed, 1)

    def claims_to_our_blocks(self) -> Iterator[tuple[Owner, Block]]:
        """Yield each peer that claims a block of ours with a newer version than ours, with one such block. Peers with a
        larger share come first.
        """
        for source in self._shares.largest_first(self._claimants()):
            claimed = (
                (source, part)
                for block, stated in self._own_entries(source)
                for part, ownership in self._ring.owned_within(self._state.owner, block)
                if ownership < stated
            )
            yield from islice(claimed, 1)

    def claims(self) -> list[tuple[Block, Ownership]]:
        """Return what reachable peers claim for themselves, and the ring may not show."""
        reachable, latest = self._state.reachable, self._clock.latest
        claims = (entry for name in self._claimants() if name in reachable for entry in self._own_entries(name))
        return [entry for entry in claims if entry[1].version <= latest]

    def future_transfers(self) -> Iterator[tuple[Owner, Block, int]]:
        """Yield a block of each owner whose transfer is ignored, because its version is from the future."""
        latest = self._clock.latest
        for source, statement in self._latest.items():
            for block, stated in statement.blocks:
                if stated.version > latest and stated.owner != source == self._ring.owner_at(block.start):
                    yield source, block, stated.version
                    break

    def _claimants(self) -> list[Owner]:
        return [name for name, stated in self._latest.items() if stated.blocks and name not in self._non_members]

    def _own_entries(self, source: Owner) -> list[tuple[Block, Ownership]]:
        return [entry for entry in self._latest[source].blocks if entry[1].owner == source]

    def _claimed(self, source: Owner, within: Block) -> Iterator[tuple[Block, Ownership, Ownership]]:
        """Yield each block that a peer claims and that belongs to another, with both ownerships: ring, statement."""
        for block, stated in self._latest[source].blocks.within(within):
            for part, ownership in self._ring.within(block) if stated.owner == source else ():
                if ownership.owner != source:
                    yield part, ownership, stated

    @property
    def _ring(self) -> Ring:
        assert self._state.ring is not None
        return self._state.ring
