"""The address ring: which peer owns each block of the mesh's address range, and why.

How a block gets its owner
--------------------------
No peer and no server keeps a common table. Each peer signs a *statement* and sends it to all others. The statement
lists the blocks that the peer owns. It also lists the blocks that the peer has transferred, with their new owners.
Each peer builds its own ring from these statements, by one rule:

    A block changes its owner only if its present owner states so.

Three things follow:

- A peer that owns nothing cannot take addresses, whatever it states.
- An owner cannot take back a block that it has transferred.
- No two peers own the same address, even while the network between them is cut.

For example, anne owns 10.0.0.0/24 and transfers the upper half to bert:

    anne states    10.0.0.0/25: anne, version 1    10.0.0.128/25: bert, version 5

A peer that has missed several transfers follows the statements from owner to owner, up to the present one.

There are two exceptions:

- A new peer has no ring yet. It copies the ring of the peers that it was told to join (`joining.py`).
- If an owner is silent for longer than its lease, statements of other peers count, too (`statements.py`). So its
  addresses can be reclaimed (`reclaim.py`).

Donors
------
The ring also remembers the former owners of each block, its *donors*. They do not matter for who owns it. They show
which owners came through which member, so that limits can count invented peers together.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import filterfalse
from typing import NamedTuple

from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.block_map import BlockMap
from ipam_crdt.types import Owner

RING_ID_BYTES = 16
DIVISIONS_MAX = 12
"""A block that changes its owner is at least 1/2**12 of the address range: a /24 in a /12. This limits the entries and
the owners of a ring, even if an attacker invents peers.
"""
DONORS_MAX = 6
"""For each block. In a mesh of a thousand peers, a block has had two or three owners."""
DONORS_KEPT = 3
"""The earliest donors are never left out. Otherwise a member could hide behind a chain of invented peers."""
FURTHER_CHANGES_MAX = 512
"""Changes that one call follows beyond the next owner of each block. Blocks can pass through many invented peers."""


class Ownership(NamedTuple):
    """Who owns a block. Of two ownerships, the one with the greater version is newer."""

    version: int
    """When the block was transferred, in seconds since 1970 (`clock.py`). It is at least one more than the version
    before. 1 in a new ring.
    """
    owner: Owner
    """Only this peer gives the addresses to its pods, and only this peer can transfer the block."""


OwnershipMap = BlockMap[Ownership]
Donors = tuple[Owner, ...]
"""The former owners of a block, the earliest first."""


class Change(NamedTuple):
    """A block whose ownership has changed."""

    block: Block
    before: Ownership
    after: Ownership
    source: Owner
    """The peer that stated the change."""


class Ring:
    """The ownership of every address of the mesh's address range, which is called the universe."""

    def __init__(
        self,
        ring_id: bytes,
        universe: Block,
        ownerships: Iterable[tuple[Block, Ownership]],
        donors: Iterable[tuple[Block, Donors]] = (),
    ) -> None:
        """The ownerships must cover the universe."""
        self.ring_id = ring_id
        self.universe = universe
        self._ownerships = OwnershipMap()
        self._blocks: dict[Owner, BlockMap[None]] = {}
        """The same by owner, without versions."""
        self.donors = BlockMap[Donors]([(universe, ()), *donors])
        """Read-only."""
        self._donors_by_owner: Mapping[Owner, Donors] | None = None
        for block, ownership in ownerships:
            self.put(block, ownership)

    @classmethod
    def create(cls, ring_id: bytes, universe: Block, founders: Sequence[Owner]) -> "Ring":
        """Return the ring of a new mesh. It gives each founder a share; no share is more than twice as large as
        another.

        If there are fewer addresses than founders, the last founders get none.
        """
        shares = [universe]
        while len(shares) < len(founders) and shares[0].size > 1:
            shares += shares.pop(0).halves()
        owned = zip(sorted(shares), founders, strict=False)
        return cls(ring_id, universe, ((block, Ownership(1, owner)) for block, owner in owned))

    def __iter__(self) -> Iterator[tuple[Block, Ownership]]:
        return iter(self._ownerships)

    def __contains__(self, peer: object) -> bool:
        """Whether a peer owns a block."""
        return peer in self._blocks

    def non_owners(self, peers: Iterable[Owner]) -> list[Owner]:
        """Return those of the peers that own no block."""
        return [*filterfalse(self._blocks.__contains__, peers)]

    def within(self, block: Block) -> list[tuple[Block, Ownership]]:
        """Return the ownerships of the addresses of a block."""
        return self._ownerships.within(block)

    def owned_within(self, owner: Owner, block: Block) -> list[tuple[Block, Ownership]]:
        """Return the ownerships of one peer within a block, without a look at those of others."""
        parts = self._blocks[owner].within(block) if owner in self._blocks else ()
        return [entry for part, _ in parts for entry in self.within(part)]

    def version(self, block: Block) -> int:
        """Return the greatest version within a block."""
        return max(ownership.version for _, ownership in self.within(block))

    def owner_at(self, address: int) -> Owner:
        """Return the owner of an address."""
        return self.within(Block(address, ADDRESS_BITS))[0][1].owner

    def blocks_of(self, owner: Owner) -> tuple[Block, ...]:
        """Return what a peer owns, in the fewest blocks."""
        return tuple(block for block, _ in self._blocks.get(owner, ()))

    def size_of(self, owner: Owner) -> int:
        """Return how many addresses a peer owns."""
        return sum(block.size for block, _ in self._blocks.get(owner, ()))

    @property
    def owner_count(self) -> int:
        """How many peers own a block."""
        return len(self._blocks)

    def owners(self) -> tuple[Owner, ...]:
        """Return all peers that own a block, sorted."""
        return tuple(sorted(self._blocks))

    def owners_within(self, block: Block) -> tuple[Owner, ...]:
        """Return all peers that own a part of this block, sorted."""
        return self.owners() if block == self.universe else tuple(sorted({t.owner for _, t in self.within(block)}))

    def donors_by_owner(self) -> Mapping[Owner, Donors]:
        """Return the donors of each owner.

        If its blocks have different ones, those with the fewest owners behind them count. Otherwise any peer could
        make another one count with it, by a transfer that the other has not asked for.
        """
        if self._donors_by_owner is None:
            self._donors_by_owner = self._choose_donors()
        return self._donors_by_owner

    def _choose_donors(self) -> Mapping[Owner, Donors]:
        choices: dict[Owner, dict[Donors, None]] = {}
        for block, donors in self.donors:
            for _, ownership in self.within(block):
                choices.setdefault(ownership.owner, {})[donors] = None
        behind = Counter[Donors]()
        for donors, count in Counter(donors for choice in choices.values() for donors in choice).items():
            for beginning in _beginnings(donors):
                behind[beginning] += count

        def crowd(donors: Donors) -> list[int]:
            return [behind[beginning] for beginning in _beginnings(donors)]

        return {
            owner: min(lineages, key=crowd) if len(lineages) > 1 else next(iter(lineages))
            for owner, lineages in choices.items()
        }

    def put(self, block: Block, ownership: Ownership) -> None:
        """Set the ownership of a block."""
        owner = ownership.owner
        for part, (_, former) in self.within(block):
            if former != owner:
                self._blocks[former].remove(part)
                if not self._blocks[former]:
                    del self._blocks[former]
                for piece, donors in self.donors.within(part):
                    self.donors.put(piece, self._passed_on((*donors, former), to=owner))
                self._donors_by_owner = None
        self._ownerships.put(block, ownership)
        if owner not in self._blocks:
            self._blocks[owner] = BlockMap([(block, None)])
        elif self._blocks[owner].within(block) != [(block, None)]:
            self._blocks[owner].put(block, None)

    def _passed_on(self, donors: Donors, *, to: Owner) -> Donors:
        """Return the donors of a block after a transfer. Of too many, one that owns nothing is left out first."""
        if to in donors:
            return donors[: donors.index(to)]
        if len(donors) <= DONORS_MAX:
            return donors
        left_out = next((donor for donor in donors[DONORS_KEPT:] if donor not in self._blocks), donors[-1])
        return tuple(donor for donor in donors if donor != left_out)

    def follow(
        self,
        blocks: Iterable[Block],
        authorities: Callable[[Owner], Iterable[Owner]],
        stated_by: Callable[[Owner], OwnershipMap],
        latest: int,
    ) -> list[Change]:
        """Update these blocks from the statements of the peers, and return the changes.

        `authorities` returns the peers whose statements count for the blocks of an owner; the first one that has news
        is followed. `stated_by` returns what a peer states. Versions beyond `latest` are ignored: no transfer could
        follow the greatest possible version. A block that has passed through many owners may need further calls.
        """
        changes: list[Change] = []
        pending, limit = [*blocks], 0
        while pending:
            moved: list[Block] = []
            for part, ownership in (entry for block in pending for entry in self.within(block)):
                if limit and len(changes) >= limit:
                    return changes
                for source in authorities(ownership.owner):
                    if newer := _newer(part, ownership, source, stated_by(source), latest):
                        for change in newer:
                            self.put(change.block, change.after)
                        changes += newer
                        moved.append(part)  # the new owner may have transferred it again
                        break
            pending, limit = moved, limit or len(changes) + FURTHER_CHANGES_MAX
        return changes

    def check(self) -> list[str]:
        """Return violated invariants as sentences. There are none unless this module has a bug."""
        violations = self._ownerships.check()
        if sum(block.size for block, _ in self) != self.universe.size:
            violations.append("the ownerships do not cover the universe")
        if len(self._ownerships) > 2**DIVISIONS_MAX:
            violations.append("the ring has more entries than a ring may have")
        if any(ownership.owner not in self._blocks for _, ownership in self):
            violations.append("an owner is not in the index")
        return violations


def _newer(block: Block, ownership: Ownership, source: Owner, stated: OwnershipMap, latest: int) -> list[Change]:
    """Return what a peer states about a block, as far as it is newer than the present ownership."""
    return [
        Change(part, ownership, after, source)
        for part, after in stated.within(block)
        if ownership < after and after.version <= latest
    ]


def _beginnings(donors: Donors) -> Iterator[Donors]:
    return (donors[: length + 1] for length in range(len(donors)))


def smallest_length(universe: Block) -> int:
    """Return the prefix length of the smallest blocks that can change their owner."""
    return min(ADDRESS_BITS, universe.length + DIVISIONS_MAX)
