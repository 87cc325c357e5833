"""Stores the newest statement of each peer, and decides whose statements are authoritative for an owner's blocks.

A *statement* is the signed list of the blocks that a peer owns or has transferred (`ring.py`). It contains a *lease*,
the time for which its author may be silent. It also names up to three *successors*, chosen from the peers that the
author was told to join. The peer that created the mesh joined nobody, so its successors are the first three peers that
got addresses from it. If all successors are gone, their own successors replace them.

    the owner has been silent for     statements that are authoritative for its blocks
    less than a lease                 its own
    more than a lease                 also those of its successors
    more than 12 leases               also those of all other peers (the blocks are *orphaned*)

Blocks are orphaned after a single lease if their owner has never sent a statement or can no longer prove its
membership. Such a peer may have been expelled, and the successors that it named may be its accomplices.

All peers read the same statements and apply the same rules, including to themselves. However, a peer treats another
peer's blocks as orphaned only after it has itself been connected to the mesh for one lease, because until then its
information may be stale.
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
"""Number of lease periods for which an owner must be silent before any peer may reclaim its (orphaned) blocks."""
LISTENED_S_MAX = 43_200
"""Upper bound on how long we must be connected to the mesh before we treat another peer's lease as expired. The
required time is one lease period, up to this bound.
"""
CATCH_UP_S = 20.0
"""How long a peer must be connected before it assumes that it has every other peer's newest statement."""
NON_OWNERS_MAX, NON_OWNER_BYTES_MAX = 512, 1_024
"""Maximum number and size of the statements kept from peers that own no addresses, which may be Sybil hosts."""
DISPUTED_MAX = 32
"""Maximum number of blocks that we remember from one peer's statement where the statement disagrees with our ring.

It is also the maximum number of peers whose claims are considered for a block that any peer may reclaim.
"""
ALL_DISPUTED_MAX = 2_048
"""Maximum total number of stored statement entries that disagree with our ring, across all peers.

Above this limit, each peer's entries are cut to a number proportional to the peer's share of our resources
(`shares.py`). At least one entry per peer is kept.
"""

NO_BLOCKS = OwnershipMap()


class Statements:
    """Stores the newest statement of each peer. A block is omitted from the stored copy if our ring already agrees with
    what the statement says about it.
    """

    def __init__(self, state: AllocatorState, clock: Clock, shares: Shares, rng: Random) -> None:
        self._state = state
        self._clock = clock
        self._shares = shares
        self._rng = rng
        self._latest: dict[Owner, Statement] = {}
        """Maps each peer to its newest statement, in order of arrival.

        To save memory, a statement's list of departed peers (`gone`) is stored in `_declared`. The copy here lists only
        the peer itself, and only if it has left the mesh.
        """
        self._declared: dict[Owner, str] = {}
        """Maps each peer to the names that its statement lists as no longer in the mesh. The names are joined with
        spaces, because a string takes a quarter of the memory of a tuple.
        """
        self._disputed_count = 0
        self._may_be_trimmed: set[Owner] = set()
        self._non_members: set[Owner] = set()
        """The peers that can no longer prove their membership."""
        self._orphan_authorities: list[Owner] = []
        self._expired_at = state.written_at + state.lease_s if state.written_at else None
        """Unix time at which the lease that we published before this restart expires.

        It becomes None once we have been connected for long enough to have every peer's newest statement, and so know
        whether our blocks were reclaimed.
        """
        self._unheard: frozenset[Owner] = frozenset()
        self._expected_since: dict[Owner, float] = {}
        """Maps each block owner to the monotonic time at which we began to expect a statement from it. Any silence
        before that time does not count against its lease.
        """
        self.donors: set[Owner] = set()
        """The peers that, according to their statements, gave us a block that we still own."""
        self.listening_since = clock.now
        """Monotonic time at which this peer last connected to the mesh, after startup or after being isolated.
        `Reclaim` sets it.
        """

    def __iter__(self) -> Iterator[tuple[Owner, Statement]]:
        return iter(self._latest.items())

    def of(self, owner: Owner) -> Statement:
        """Return the newest statement of `owner`, which may be our own name.

        If we have none, return an empty statement. Its timestamp is the moment when we began to expect a statement, so
        the owner's lease runs from then.
        """
        if owner == self._state.owner:
            return self._state.statement
        if owner in self._latest:
            return self._latest[owner]
        since = max(self.listening_since, self._expected_since.get(owner, self.listening_since))
        return Statement(b"", NO_BLOCKS, int(since + self._clock.offset), self._state.lease_s, (), ())

    def declared_by(self, source: Owner) -> list[Owner]:
        """Return the peers that have left or were removed from the mesh according to the statement of `source`."""
        return cast("list[Owner]", self._declared.get(source, "").split())

    def has_left(self, owner: Owner) -> bool:
        """Return whether a peer's statement says that it has left the mesh."""
        return owner in self.of(owner).gone

    def is_ephemeral(self, owner: Owner) -> bool:
        """Return whether another peer's statement says that it is ephemeral (`ephemeral.py`)."""
        return owner in self._latest and self._latest[owner].is_ephemeral is True

    def is_permanent(self, owner: Owner) -> bool:
        """Return whether another peer owns blocks, and has stated neither that it is ephemeral nor that it has left."""
        if owner not in self._latest or owner not in self._ring:
            return False
        return not self.is_ephemeral(owner) and not self.has_left(owner)

    def knows_ephemeral_peers(self, owner: Owner) -> bool:
        """Return whether another peer has stated that it reclaims the blocks of ephemeral peers.

        That is not so before its statement arrives, or if its stored statement dates from a release up to 0.5.0.
        """
        return owner in self._latest and self._latest[owner].is_ephemeral is not None

    def may_be_trimmed(self, source: Owner) -> bool:
        """Return whether our stored copy of the statement of `source` may lack some of its blocks, now or later,
        because we limit how many blocks we store.
        """
        return source in self._may_be_trimmed

    def set_unheard(self, owners: frozenset[Owner]) -> None:
        """Set the block owners whose records this host drops for lack of room. We cannot see them renew their leases,
        so their leases are not treated as expired.
        """
        self._expected_since |= dict.fromkeys(self._unheard - owners, self._clock.now)
        self._unheard = owners - {self._state.owner}

    def note_new_block(self, owner: Owner) -> None:
        """Record that a peer has received a block. If we have no statement from it, start to expect one."""
        if owner not in self._latest and owner != self._state.owner:
            self._expected_since.setdefault(owner, self._clock.now)

    # Storing the statements that arrive from peers

    def receive(self, source: Owner, statement: Statement, *, is_member: bool) -> list[Change]:
        """Store a peer's newest statement, and update the ring with what it says about the blocks that the peer
        currently owns. Return the resulting changes in block ownership.
        """
        us, ring, latest = self._state.owner, self._ring, self._clock.latest
        # `is_member` says whether the statement came with proof that its author knows the cluster secret. Ignore it for
        # an outdated statement of our own, or any peer could make us a non-member by replaying one.
        if source != us or statement.written_at >= self._state.written_at:
            (self._non_members.discard if is_member else self._non_members.add)(source)
        if source == us:
            self._state.merge_statement(statement, latest)
            return self._follow(ring.blocks_of(source), lambda owner: [owner])
        is_new = source not in self._latest
        self._forget(source)
        self._expected_since.pop(source, None)
        self._latest[source] = statement
        updated, differing = self._compare(source, statement)
        changes = self._follow(updated, lambda owner: [owner])
        gone = (source,) if source in statement.gone else ()
        written_at = max(1, statement.written_at)
        self._latest[source] = replace(statement, blocks=NO_BLOCKS, written_at=written_at, gone=gone, clock=None)
        self._keep(source, differing, DISPUTED_MAX)
        if len(self._latest[source].blocks) > 1:
            self._may_be_trimmed.add(source)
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
        """Compare a peer's statement with our ring, and return two lists.

        The first has the blocks that the peer owns in our ring and for which the statement has newer information. The
        second has all (block, ownership) pairs of the statement that differ from the ring.
        """
        updated, differing, latest = list[Block](), list[tuple[Block, Ownership]](), self._clock.latest
        for block, stated in statement.blocks:
            present = self._ring.within(block)
            if present != [(block, stated)]:
                differing.append((block, stated))
                theirs = self._ring.owned_within(source, block)
                updated += [part for part, ownership in theirs if ownership < stated]
                if stated.owner == source and any(stated.version <= latest < known.version for _, known in theirs):
                    self._state.redate_ring(block, stated, latest)
        return updated, differing

    def _keep(self, source: Owner, entries: Iterable[tuple[Block, Ownership]], count: int) -> None:
        """Store up to `count` of the blocks on which a peer's statement disagrees with our ring. They may take effect
        later, for example when the current owner's lease expires.

        Blocks that the peer claims for itself take priority.
        """
        claims_first = sorted(entries, key=lambda entry: entry[1].owner != source)
        disputed = [*islice((entry for entry in claims_first if self._is_disputed(source, *entry)), count)]
        before, blocks = self._latest[source], OwnershipMap(sorted(disputed)) if disputed else NO_BLOCKS
        self._disputed_count += len(blocks) - len(before.blocks)
        self._latest[source] = replace(before, blocks=blocks)

    def _follow(self, blocks: Iterable[Block], authorities: Callable[[Owner], Iterable[Owner]]) -> list[Change]:
        return self._ring.follow(blocks, authorities, self._blocks_stated_by, self._clock.latest)

    def _blocks_stated_by(self, source: Owner) -> OwnershipMap:
        return self.of(source).blocks if source in self._latest or source == self._state.owner else NO_BLOCKS

    def _is_disputed(self, source: Owner, block: Block, stated: Ownership) -> bool:
        """Return whether to keep the entry for `block` in the statement of `source`, so that the entry can be applied
        to the ring later.

        The entry is kept if it is newer than the ring, or if `source` claims a block that belongs to another peer. It
        is also kept if the ring divides `block` into too many parts to compare.
        """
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
        self._may_be_trimmed.discard(source)
        self.donors.discard(source)

    # Deciding whose statements may change the owner of a block

    def follow_all(self) -> list[Change]:
        """Update the ring from all stored statements, and return the resulting changes in block ownership.

        Once an owner's lease expires, other peers' claims to its blocks take effect even though no new statement has
        arrived.
        """
        us, ring = self._state.owner, self._ring
        self._prune()
        members = self._claimants()
        if len(members) > DISPUTED_MAX:
            least = 1 / len(members) ** 2
            members.sort(key=lambda name: self._rng.expovariate(1) / (self._shares.of(name) or least))
        self._orphan_authorities = sorted([*members[:DISPUTED_MAX], us], reverse=True)
        # Rather than scan the whole ring, check our own blocks, and those that have a newer version in the statement of
        # a peer that is entitled to change their owner.
        due = [*ring.blocks_of(us), *(block for block, _ in self._outdated(self._state.statement.blocks))]
        for owner, statement in self._latest.items():
            for source in (owner, *statement.successors):
                stated = self._latest[source].blocks if source in self._latest else NO_BLOCKS
                if stated and (source == owner or self.is_silent(owner)):
                    due += (block for block, _ in self._outdated(stated, owner))
        claims = (entry for source in members[:DISPUTED_MAX] for entry in self._latest[source].blocks)
        newest = OwnershipMap(
            sorted((claim for claim in claims if claim[1].version <= self._clock.latest), key=itemgetter(1))
        )
        due += (block for block, ownership in self._outdated(newest) if self._is_orphaned(ownership.owner))
        return self._follow(dict.fromkeys(due), self.authorities)

    def _outdated(self, stated: OwnershipMap, owner: Owner | None = None) -> list[tuple[Block, Ownership]]:
        """Return the ring entries that are older than those in `stated`, optionally only the entries of `owner`."""
        ring, latest = self._ring, self._clock.latest
        return [
            entry
            for block, newer in stated
            if newer.version <= latest
            for entry in (ring.within(block) if owner is None else ring.owned_within(owner, block))
            if entry[1] < newer
        ]

    def _prune(self) -> None:
        if self._state.reachable and self._clock.now > self.listening_since + CATCH_UP_S:
            self._expired_at = None
        self._limit_non_owners()
        self._clock.keep_only(self._latest)
        self._expected_since = {owner: at for owner, at in self._expected_since.items() if owner in self._ring}

    def rejoin(self) -> None:
        """Stop treating ourselves as a peer that cannot prove knowledge of the cluster secret.

        Only a statement from an earlier run of the agent can have lacked that proof. Every record that we publish from
        now on includes it.
        """
        self._non_members.discard(self._state.owner)

    def authorities(self, owner: Owner) -> Iterator[Owner]:
        """Yield the peers whose statements are authoritative for the blocks of `owner`, in order of precedence."""
        yield owner
        if self.is_silent(owner) or (owner == self._state.owner and self._expired_while_down()):
            yield from self.of(owner).successors
        if self._is_orphaned(owner):
            yield from self._orphan_authorities

    def _is_orphaned(self, owner: Owner) -> bool:
        is_silent = self.is_silent(owner, self.orphaned_leases(owner))
        return is_silent and (owner == self._state.owner or self.has_listened(owner))

    def _expired_while_down(self) -> bool:
        """Return whether the lease from before our restart has expired according to all reachable peers' clocks.

        Our own clock is not used, because it may be behind.
        """
        return self._expired_at is not None and self._clock.have_all_passed(self._expired_at)

    def is_silent(self, owner: Owner, leases: float = 1, plus_s: float = 0.0) -> bool:
        """Return whether `owner` has been silent for at least `leases` lease periods plus `plus_s` seconds.

        If `owner` is our own name, the answer is False until we have published a statement that could reach other
        peers.
        """
        stated = self.of(owner)
        silent_s = self._clock.unix - stated.written_at
        if owner in self._expected_since:
            silent_s = min(silent_s, self._clock.now - self._expected_since[owner])
        return stated.written_at > 0 and silent_s >= leases * stated.lease_s + plus_s and owner not in self._unheard

    def has_listened(self, owner: Owner) -> bool:
        """Return whether we have been connected to the mesh for long enough to judge whether `owner` is silent.

        Until then, we may simply have missed its latest statement.
        """
        return self._clock.now >= self.listening_since + self.listening_s(owner)

    def listening_s(self, owner: Owner) -> int:
        """Return how long we must be connected to the mesh before we may treat `owner` as silent."""
        return min(self.of(owner).lease_s, LISTENED_S_MAX)

    def orphaned_leases(self, owner: Owner) -> int:
        """Return the number of lease periods that `owner` must stay silent before any peer may reclaim its blocks."""
        is_known = owner == self._state.owner or owner in self._latest
        return ORPHANED_LEASES if is_known and owner not in self._non_members else 1

    def non_members(self) -> Iterator[Owner]:
        """Yield the peers, other than us, that own blocks but have sent no statement or cannot prove that they know the
        cluster secret.
        """
        for owner in self._ring.owners():
            if owner != self._state.owner and (owner in self._non_members or owner not in self._latest):
                yield owner

    def is_claimed(self, block: Block, source: Owner) -> bool:
        """Return whether `source` claims to own part of `block` and its lease has not expired."""
        ownerships = self.of(source).blocks.within(block)
        return any(ownership.owner == source for _, ownership in ownerships) and not self.is_silent(source)

    def disputes(self, within: Block | None = None) -> Iterator[tuple[Owner, Block, Owner]]:
        """Yield (claimant, block, owner) for each block that a peer claims but the ring assigns to another peer.

        Claimants with a larger fair share (`shares.py`) come first. Without `within`, only one block is yielded per
        claimant. Outdated claims of unreachable peers are skipped, because the last statement of a departed peer still
        lists blocks that others have since taken over.
        """
        for source in self._shares.largest_first(self._claimants()):
            disputed = (
                (source, part, ownership.owner)
                for part, ownership, stated in self._claimed(source, within or self._ring.universe)
                if ownership < stated or source in self._state.reachable
            )
            yield from disputed if within else islice(disputed, 1)

    def claims_to_our_blocks(self) -> Iterator[tuple[Owner, Block]]:
        """Yield (peer, block) for each peer that claims one of our blocks, if its claim is newer than our ownership.

        Only one block is yielded per peer. Peers with a larger share of our resources (`shares.py`) come first.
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
        """Return the blocks that reachable peers claim as their own, although our ring may disagree."""
        reachable, latest = self._state.reachable, self._clock.latest
        claims = (entry for name in self._claimants() if name in reachable for entry in self._own_entries(name))
        return [entry for entry in claims if entry[1].version <= latest]

    def future_transfers(self) -> Iterator[tuple[Owner, Block, int]]:
        """Yield (owner, block, timestamp) for block transfers that we ignore because their timestamps lie too far in
        the future. At most one is yielded per owner.
        """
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
        """Yield each block that `source` claims in its statement although our ring assigns it to another peer.

        Each item is (block, ownership according to the ring, ownership according to the statement).
        """
        for block, stated in self._latest[source].blocks.within(within):
            for part, ownership in self._ring.within(block) if stated.owner == source else ():
                if ownership.owner != source:
                    yield part, ownership, stated

    @property
    def _ring(self) -> Ring:
        assert self._state.ring is not None
        return self._state.ring
