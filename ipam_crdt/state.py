"""The state of one peer: its ring, its ownership statement, its pods' addresses, and the snapshot of all three.

The statement is the signed list of the blocks that the peer owns or has transferred (`ring.py`). The allocator and its
components make the decisions. This module keeps the three parts consistent, and tracks whether a new snapshot or
statement is due.

A peer uses only blocks that it has requested or that come from a join target (a peer that it was told to join). The
sender of any other block might transfer the same block to two peers, or later deny the transfer.
"""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from ipam_crdt import wire
from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.block_map import BlockMap
from ipam_crdt.block_size import block_size
from ipam_crdt.clock import CLOCK_ERROR_S_MAX
from ipam_crdt.errors import SnapshotForeign, UniverseMismatch
from ipam_crdt.reason import Title
from ipam_crdt.ring import Change, Ownership, OwnershipMap, Ring, smallest_length
from ipam_crdt.snapshot import Snapshot, read_snapshot, write_snapshot, write_votes
from ipam_crdt.space import Space
from ipam_crdt.types import Owner
from ipam_crdt.wire import STATEMENT_BLOCKS_MAX, DenyReason, Statement

ASKED_S = 3_600
"""How long after asking a peer for a block we still accept one from it. A response normally takes seconds, but a
partition can delay it much longer.
"""
ASKED_AGAIN_S = 60
"""Minimum interval between updates to the stored time at which we last asked a peer for a block. That time must survive
a restart, so each update costs a disk write.
"""
BLOCKS_MAX = STATEMENT_BLOCKS_MAX // 2
"""Maximum number of blocks that a peer accepts, so that they always fit in its statement."""
TRANSFERS_MAX = STATEMENT_BLOCKS_MAX - ADDRESS_BITS
"""Number of entries in our statement at which we stop splitting blocks to give parts away. It leaves a margin below the
maximum size of a statement, because one split can add an entry for each bit of an address.
"""
TRANSFERS_PLANNED = TRANSFERS_MAX - ADDRESS_BITS
"""Target size of our statement, in entries. Each transfer adds an entry, so we make blocks large enough that we can
give away all our free addresses before the statement reaches this size.

Beyond this size, requests for a specific address or subnet are denied, but other requests are still granted.
"""
SMALL_TRANSFERS_MAX = STATEMENT_BLOCKS_MAX // 2
"""Maximum number of minimum-size blocks in our statement, above which we deny requests for a specific address or
subnet. Granting such a request adds a whole entry for only a few addresses, so without a limit these requests could
fill the statement.
"""
RESERVE_SHARE, RESERVE_ENTRIES = 16, 32
"""Size of the reserve that we withhold from possible Sybil hosts, so that real hosts can still get blocks from us.

It consists of 1/RESERVE_SHARE of all addresses that we have ever owned, and RESERVE_ENTRIES unused entries in our
statement.
"""
UNPROVEN_RECEIVERS_MAX = 3
"""Number of unproven peers that may hold blocks from us before we reserve our last free addresses for proven peers."""
GIVEN_MAX, GIVEN_ENTRIES_MAX = 16_384, 64
"""Once we have given a peer GIVEN_MAX addresses or GIVEN_ENTRIES_MAX blocks, we keep the last of our free addresses for
other peers.
"""


class AllocatorState:
    """The ring, statement and address space of one peer. `ring` is None until the peer has created or copied a ring."""

    def __init__(
        self, owner: Owner, universe: Block, subnet: Block, lease_s: int, *, is_ephemeral: bool = False
    ) -> None:
        """Create an empty state. Pods get their addresses from `subnet`, which may be the mesh's whole range."""
        self.title: Title = str
        self.owner = owner
        self.universe = universe
        self.subnet = subnet
        self.lease_s = lease_s
        """The lease that we last published: how long we may be silent before others can reclaim our blocks."""
        self.wanted_lease_s = lease_s
        """The lease that the current options specify. It replaces `lease_s` the next time that we publish our statement
        while connected to another peer.
        """
        self.is_ephemeral = is_ephemeral
        self.ring: Ring | None = None
        self.space = Space(universe, subnet)
        self.written_at = 0
        """Unix time at which we last published our statement while connected to another peer; 0 if we never have."""
        self.successors: tuple[Owner, ...] = ()
        """The peers that may reclaim our blocks when our lease expires."""
        self.gone: tuple[Owner, ...] = ()
        """The peers that we announce as removed from the mesh, including this peer if it has left. If the list is too
        long for our statement, only its beginning is published.
        """
        self.are_non_members_gone = False
        """True if our statement announces that all peers that cannot prove knowledge of the cluster secret are removed
        from the mesh.
        """
        self.targets: frozenset[Owner] = frozenset()
        """Our join targets: the peers that we were told to join."""
        self.reachable: frozenset[Owner] = frozenset()
        """The other peers to which messages can currently be delivered."""
        self.proven: frozenset[Owner] | None = None
        """The peers that are known to be real hosts. None means that all peers are treated as proven."""
        self.reclaimed: Mapping[Block, tuple[Owner, int]] = {}
        """Maps each block that we have reclaimed but do not use yet to its former owner and the Unix time at which we
        may start to use it.
        """
        self.is_paused = False
        """True while no addresses may be assigned to pods."""
        self.avoided: frozenset[int] = frozenset()
        """The addresses that are assigned only if they are claimed. They are not stored."""
        self._stated = OwnershipMap()
        """The entries of our own statement: the blocks that we own and the blocks that we have transferred."""
        self._asked: dict[Owner, int] = {}
        self._votes = b""
        self._ring_payload: bytes | None = None
        self._must_persist = False
        self._must_publish = False

    def set_votes(self, votes: bytes) -> None:
        """Store the encoded Paxos votes on the mesh's first ring. They are persisted until we have a ring."""
        self._votes = votes
        self._must_persist = True

    def set_ring(self, ring: Ring) -> None:
        """Adopt a ring that was just created or copied from other peers."""
        assert self.ring is None
        self.ring = ring
        self._stated = OwnershipMap(entry for block in ring.blocks_of(self.owner) for entry in ring.within(block))
        self._statement_changed()

    def restore(self, snapshot: bytes) -> None:
        """Restore the state from a snapshot.

        Raises SnapshotCorrupt if it cannot be decoded, SnapshotForeign if another peer wrote it, and UniverseMismatch
        if it is for a different address range.
        """
        saved = read_snapshot(snapshot)
        if saved.owner != self.owner:
            raise SnapshotForeign(f"it belongs to host {saved.owner}, not to {self.owner}", saved.owner)
        if saved.ring.universe != self.universe:
            raise UniverseMismatch(saved.ring.universe.network(), self.universe.network())
        self.ring = saved.ring
        self._stated = saved.statement.blocks
        self.written_at, self.successors = saved.statement.written_at, saved.statement.successors
        self.lease_s = saved.statement.lease_s if self.written_at else self.wanted_lease_s
        self.gone = (*saved.statement.gone, *saved.more_gone)
        self.are_non_members_gone = saved.statement.are_non_members_gone
        self._asked = dict(saved.asked)
        self.reclaimed = saved.reclaimed
        self.space = Space.restored(self.universe, self.subnet, self._usable(), saved.allocations, saved.freed)
        self._must_publish = True

    def hold(self, allocations: Mapping[str, int]) -> None:
        """Record allocations that exist before there is a ring, so that their addresses are not assigned again."""
        self.space = Space.restored(self.universe, self.subnet, (), allocations, ())

    @property
    def has_left(self) -> bool:
        """True if this peer has left the mesh and permanently given up its blocks."""
        return self.owner in self.gone

    def is_proven(self, peer: Owner) -> bool:
        """Return whether a peer is known to be a real host. Join targets always are."""
        return self.proven is None or peer in self.proven or peer in self.targets

    # The ring and our statement

    def apply(self, changes: Iterable[Change], unix: int) -> None:
        """Update our statement, and the set of addresses that we may assign to pods, to reflect changes in the ring."""
        assert self.ring is not None
        self._ring_payload = None
        ours = [change for change in changes if self.owner in (change.before.owner, change.after.owner)]
        slots = TRANSFERS_PLANNED - sum(owner == self.owner for _, (_, owner) in self._stated) if ours else 0
        accepted = False
        for change in ours:
            is_incoming = change.after.owner == self.owner != change.source
            if not is_incoming or (slots > 0 and self._is_trusted(change.source, unix)):
                self._stated.put(change.block, change.after)
                slots, accepted = slots - is_incoming, True
        if accepted:
            self._statement_changed()
        elif ours:
            self.space.set_owned(self._usable())

    def unused(self, source: Owner, given: Iterable[tuple[Block, Ownership]]) -> list[Change]:
        """Return the transfers of blocks from `source` to us that the ring records but that we have not accepted.

        These blocks were unsolicited when they arrived, and we accept only blocks that we have requested. If we have
        since requested a block from `source`, pass the result to `apply` to accept them.
        """
        assert self.ring is not None
        return [
            Change(part, ownership, ownership, source)
            for block, stated in given
            for part, ownership in self.ring.owned_within(self.owner, block)
            if ownership == stated and all(ours < stated for _, ours in self._stated.within(part))
        ]

    def set_ownership(self, block: Block, ownership: Ownership) -> list[Change]:
        """Set the ownership of a block in the ring. The caller must pass the returned changes to `apply`."""
        assert self.ring is not None
        changes = [Change(part, before, ownership, self.owner) for part, before in self.ring.within(block)]
        self.ring.put(block, ownership)
        return changes

    def transfer(self, block: Block, to: Owner, unix: int) -> list[Change]:
        """Transfer one of our blocks to another peer. The caller must pass the returned changes to `apply`."""
        assert self.ring is not None
        return self.set_ownership(block, Ownership(max(unix, self.ring.version(block) + 1), to))

    def renew(self, successors: tuple[Owner, ...]) -> None:
        """Schedule our statement to be persisted and republished with the given successors."""
        self.successors = successors
        self._must_publish = self._must_persist = True

    def declare_gone(self, owners: Iterable[Owner], *, non_members: bool) -> None:
        """Set the peers that our statement announces as removed from the mesh to `owners`.

        If `non_members` is true, the announcement also covers all peers that cannot prove that they know the cluster
        secret.
        """
        gone = tuple(owners)
        if (gone, non_members) != (self.gone, self.are_non_members_gone):
            self.gone, self.are_non_members_gone = gone, non_members
            self._must_publish = self._must_persist = True

    def note_request(self, donor: Owner, unix: int) -> None:
        """Record that we asked `donor` for a block, so that its transfer is accepted even after a restart."""
        assert self.ring is not None
        if 0 <= unix - self._asked.get(donor, -ASKED_S) < ASKED_AGAIN_S:
            return
        recent = {name: at for name, at in self._asked.items() if abs(unix - at) < ASKED_S and name in self.ring}
        self._asked = recent | {donor: unix}
        self._must_persist = True

    def has_room_for(self, blocks: Sequence[Block]) -> bool:
        """Return whether we can take over these blocks from another peer without exceeding the size limits of our
        statement.
        """
        return len(self.space.blocks) + len(blocks) <= BLOCKS_MAX and self._fits(blocks, TRANSFERS_MAX)

    @property
    def reclaim_capacity(self) -> int:
        """The number of additional blocks that we can reclaim before our statement reaches its size limit."""
        return min(BLOCKS_MAX - len(self.space.blocks) - len(self.reclaimed), STATEMENT_BLOCKS_MAX - len(self._stated))

    def has_entry(self, block: Block) -> bool:
        """Return whether exactly this block is an entry of our statement, so that a change of owner adds no entry."""
        return block in self._stated

    def compact(self, unix: int) -> list[Change]:
        """Reduce the number of entries in our statement. The caller must pass the returned changes to `apply`.

        Our adjacent blocks are given the same version, so that they merge into one entry in our statement and in every
        ring. Blocks with a future-dated version are left alone. If the statement is nearly full, old transfers to peers
        that no longer own anything are dropped.
        """
        assert self.ring is not None
        for block, (version, owner) in [*self._stated] if len(self._stated) > TRANSFERS_PLANNED else ():
            if version < unix - wire.LEASE_S_MAX and owner not in self.ring:
                self._stated.remove(block)
                self._must_persist = self._must_publish = True
        changes: list[Change] = []
        for block in self.space.blocks:
            if len(self.ring.within(block)) > 1 and (version := self.ring.version(block)) <= unix:
                changes += self.set_ownership(block, Ownership(version, self.owner))
        return changes

    def redate(self, unix: int) -> None:
        """Reset the timestamps (versions) of blocks in our statement to the current time if they lie far in the future.

        Other peers ignore a transfer with such a timestamp, so the block would remain unusable. Only the timestamp is
        changed: the transfer is not undone, because the recipient may already have seen it.
        """
        assert self.ring is not None
        future = [entry for entry in self._stated if entry[1].version > unix + CLOCK_ERROR_S_MAX]
        for block, stated in future:
            self._stated.put(block, Ownership(unix, stated.owner))
            self.redate_ring(block, Ownership(unix, stated.owner), unix + CLOCK_ERROR_S_MAX)
        if future:
            self._statement_changed()

    def redate_ring(self, block: Block, ownership: Ownership, latest: int) -> None:
        """Correct timestamps in the ring that a wrong clock has put in the future.

        Each part of `block` that belongs to `ownership.owner` and is dated after `latest` gets the timestamp
        `ownership.version`.
        """
        assert self.ring is not None
        for part, (version, owner) in self.ring.within(block):
            if version > latest and owner == ownership.owner:
                self.ring.put(part, ownership)
                self._ring_payload = None

    def merge_statement(self, statement: Statement, latest: int) -> None:
        """Merge a statement that we published earlier, and that other peers have kept, into our current statement.

        If our disk was restored from a backup, that statement may be newer than the one on disk. `latest` is the
        highest timestamp that is plausible for the statement and its blocks.
        """
        if latest >= statement.written_at > self.written_at:
            self.written_at, self.successors = statement.written_at, statement.successors
            self.lease_s = statement.lease_s
            self._must_persist = self._must_publish = True
        earlier = [
            (block, stated)
            for block, stated in statement.blocks
            if stated.version <= latest or {ours.owner for _, ours in self._stated.within(block)} != {stated.owner}
        ]
        stated = OwnershipMap(sorted((*self._stated, *earlier), key=lambda entry: entry[1].version))
        if [*stated] != [*self._stated]:
            self._stated = stated
            self._statement_changed()

    def set_reclaimed(self, reclaimed: Mapping[Block, tuple[Owner, int]]) -> None:
        """Replace the set of blocks that we have reclaimed but do not use yet."""
        if reclaimed != self.reclaimed:
            self.reclaimed = reclaimed
            self._statement_changed()

    def give_up_disputed(self) -> None:
        """Give up blocks that our statement claims but the ring assigns to others, as after restoring a backup."""
        assert self.ring is not None
        for block, mine in [entry for entry in self._stated if entry[1].owner == self.owner]:
            for part, ownership in self.ring.within(block):
                if ownership.owner != self.owner:
                    theirs = Ownership(max(mine.version, ownership.version) + 1, ownership.owner)
                    self.ring.put(part, theirs)
                    self._stated.put(part, theirs)
                    self._must_persist = self._must_publish = True

    @property
    def statement(self) -> Statement:
        """Our current statement."""
        assert self.ring is not None
        return Statement(
            self.ring.ring_id,
            self._stated,
            self.written_at,
            self.lease_s,
            self.successors,
            self.gone[: wire.GONE_MAX],
            self.are_non_members_gone,
            is_ephemeral=self.is_ephemeral,
        )

    def _is_trusted(self, source: Owner, unix: int) -> bool:
        """Return whether we accept a block from `source`. We do if we have room for it, and `source` is one of our
        targets or we recently asked it for a block.
        """
        is_asked = source in self._asked and -CLOCK_ERROR_S_MAX < unix - self._asked[source] < ASKED_S
        is_expected = is_asked or source in self.targets
        return is_expected and len(self.space.blocks) < BLOCKS_MAX

    def _fits(self, blocks: Sequence[Block], entries_max: int) -> bool:
        """Return whether our statement has room to record new owners for `blocks`.

        It has room if it already lists all of these blocks, or if it would have at most `entries_max` entries
        afterwards.
        """
        added = sum(not self.has_entry(block) for block in blocks)
        return not added or len(self._stated) + added <= entries_max

    def _statement_changed(self) -> None:
        # If the statement is too long, drop the oldest transfers.
        if len(self._stated) > STATEMENT_BLOCKS_MAX:
            newest = sorted(self._stated, key=lambda entry: (entry[1].owner == self.owner, entry[1].version))
            self._stated = OwnershipMap(newest[-STATEMENT_BLOCKS_MAX:])
        self.space.set_owned(self._usable())
        self._must_persist = self._must_publish = True

    def _usable(self) -> tuple[Block, ...]:
        """Return the blocks from which we may assign addresses: those that are ours in both the ring and our statement.

        Recently reclaimed blocks are excluded while we wait to learn whether another peer has reclaimed them too.
        """
        assert self.ring is not None
        ours = self.ring.blocks_of(self.owner)
        stated = (entry for block in ours for entry in self._stated.within(block))
        usable = BlockMap((block, None) for block, ownership in stated if ownership.owner == self.owner)
        for block in self.reclaimed:
            usable.remove(block)
        return tuple(block for block, _ in usable)

    # Addresses

    def own_within(self, block: Block) -> list[Block]:
        """Return the parts of `block` that the ring assigns to us.

        The result includes blocks that we were given without asking, although we do not use them. It excludes recently
        reclaimed blocks while we wait to learn whether another peer has reclaimed them too.
        """
        assert self.ring is not None
        parts = [part for part, ownership in self.ring.within(block) if ownership.owner == self.owner]
        return [part for part in parts if not any(part.covers(held) or held.covers(part) for held in self.reclaimed)]

    def allocate(self, ident: str) -> int | None:
        """Assign the next free address to an ident and return it.

        Return None if no address is free, or if we may not assign any because we are leaving the mesh or our lease has
        expired.
        """
        address = None if self.is_paused else self.space.allocate(ident, avoided=self.avoided)
        self._must_persist |= address is not None
        return address

    def claim(self, ident: str, address: int) -> bool:
        """Assign `address` to an ident. Return False if it is not free or not ours, or if allocation is paused."""
        is_taken = not self.is_paused and self.space.claim(ident, address)
        self._must_persist |= is_taken
        return is_taken

    def release(self, ident: str) -> None:
        """Release the address of an ident, if it has one."""
        self._must_persist |= self.space.release(ident) is not None

    def donation(self, address: int | None, subnet: Block, to: Owner) -> tuple[Block | None, DenyReason]:
        """Choose the block for a peer that requests `address`, or any part of `subnet` if `address` is None.

        Return the block, or None and the reason for the denial. The state is not modified.
        """
        smallest = smallest_length(self.universe)
        is_small = address is not None or subnet != self.universe
        small_count = sum(block.length == smallest for block, _ in self._stated) if is_small else 0
        is_limited = self._is_barred_from_reserve(to)
        is_short = (
            len(self._stated) > TRANSFERS_PLANNED - RESERVE_ENTRIES
            or small_count > SMALL_TRANSFERS_MAX - RESERVE_ENTRIES
        )
        spare = self.space.free_count - sum(block.size for block, _ in self._stated) // RESERVE_SHARE
        if small_count > SMALL_TRANSFERS_MAX or (is_limited and (is_short or spare <= 0)):
            return None, DenyReason.FULL
        if address is None:
            size = self._size_for(to, subnet)
            block = self.space.donation(subnet, smallest, size=min(size, spare) if is_limited else size)
        elif address not in self.space:
            return None, DenyReason.NOT_MINE
        else:
            block = Block(address, ADDRESS_BITS).widened(smallest)
            if self.space.is_reserved(address) or self.space.donation(block, smallest) != block:
                return None, DenyReason.TAKEN
        fits = block is not None and self._fits([block], TRANSFERS_PLANNED if is_small else TRANSFERS_MAX)
        return block if fits else None, DenyReason.FULL

    def _is_barred_from_reserve(self, asker: Owner) -> bool:
        """Return whether `asker` is denied the last of our free addresses, which we withhold from possible Sybil hosts.

        A peer is denied if we have already given it many addresses. An unproven peer is also denied if several unproven
        peers already hold blocks from us.
        """
        given = [block.size for block, ownership in self._stated if ownership.owner == asker]
        if sum(given) >= GIVEN_MAX or len(given) >= GIVEN_ENTRIES_MAX:
            return True
        if self.is_proven(asker):
            return False
        assert self.ring is not None
        receivers = {ownership.owner for _, ownership in self._stated if ownership.owner in self.ring}
        return len(receivers - (self.proven or frozenset()) - {self.owner}) >= UNPROVEN_RECEIVERS_MAX

    def _size_for(self, to: Owner, subnet: Block) -> int:
        assert self.ring is not None
        present = self.reachable | {self.owner}
        return block_size(
            range_size=subnet.size,
            reachable=sum(part.size for part, (_, owner) in self.ring.within(subnet) if owner in present),
            owner_count=self.ring.owner_count,
            owned=self.ring.size_of(to),
            free=self.space.free_count,
            entries_left=TRANSFERS_PLANNED - len(self._stated),
        )

    # Encoding the state for the disk and for other peers

    def take_snapshot(self) -> bytes | None:
        """Return the allocator's state, encoded for the disk, if it has changed since the last call, and otherwise
        None.

        Transfers between other peers do not count as changes, because we learn of them again through gossip after a
        restart.
        """
        if not self._must_persist:
            return None
        self._must_persist = False
        if self.ring is None:
            return write_votes(self._votes) if self._votes else None
        allocations, freed = self.space.allocations, [*self.space.freed]
        reclaimed = [(*block, former, until) for block, (former, until) in self.reclaimed.items()]
        ring, statement, more_gone = (
            self.ring_payload(),
            wire.encode_statement(self.statement),
            self.gone[wire.GONE_MAX :],
        )
        return write_snapshot(
            Snapshot(self.owner, ring, statement, allocations, freed, reclaimed, more_gone, self._asked)
        )

    def take_statement(self, unix: int, *, is_heard: bool, wall_ahead_s: int = 0) -> bytes | None:
        """Return our encoded statement if it needs publishing, otherwise None.

        If `is_heard` is true, the statement will reach other peers, so it renews our lease. Call this before
        `take_snapshot`, so that the snapshot includes the renewal. `wall_ahead_s` is how far the wall clock is ahead of
        `unix`.
        """
        if not self._must_publish or self.ring is None:
            return None
        self._must_publish = False
        if is_heard:
            self._must_persist |= self.lease_s != self.wanted_lease_s
            self.written_at, self.lease_s = unix, self.wanted_lease_s
        clock = max(0, unix + wall_ahead_s), wall_ahead_s
        return wire.encode_statement(replace(self.statement, written_at=self.written_at or unix, clock=clock))

    def ring_payload(self) -> bytes:
        """Return our encoded ring for new peers.

        If we have no ring, return the Paxos votes on the mesh's first ring or, if there are none, only our address
        range.
        """
        if self.ring is None:
            return self._votes or wire.encode_ring(None, self.universe)
        if self._ring_payload is None:
            self._ring_payload = wire.encode_ring(self.ring, self.universe)
        return self._ring_payload

    def check(self) -> list[str]:
        """Return a description of each violated invariant. The list is empty unless this package has a bug."""
        violations = self.space.check() + self._stated.check()
        if self.ring is not None:
            violations += self.ring.check()
            if self.space.blocks != self._usable():
                violations.append("the space is not what is ours in the ring and in our statement")
        return violations
