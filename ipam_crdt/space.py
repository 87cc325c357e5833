"""Tracks the addresses in our own blocks, and chooses the next address for a pod and the block to give to a peer.

Each of our addresses is in one of four states:

- `taken`: assigned to an ident.
- `freed`: recently released. The last `FREED_MAX` released addresses are kept in order.
- `fresh`: any other free address. These are stored as intervals.
- reserved: never assigned. The first and last addresses of the mesh's range are reserved. A subnet reserves three more:
  its first, its second (conventionally the gateway) and its last.

**The next address for a pod** is the lowest fresh address of the subnet or, if there is none, the least recently freed
address. As long as other addresses are free, an address is therefore not reused until `FREED_MAX` others have been
released.

**The block for another peer** must not contain taken addresses. It is the highest such block of the desired size
(`block_size.py`) or, if there is none, the largest smaller one. If the block contains more than two thirds of our free
addresses, only its upper half is given away. A host always keeps enough addresses for its own pods (`KEPT_BACK_MAX`).
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Container, Iterable, Mapping, Sequence

from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.interval_set import IntervalSet

FREED_MAX = 1_024
"""Number of released addresses whose reuse is delayed. Kubernetes runs up to 110 pods per host, so all pods can be
replaced nine times before an address is reused.
"""

KEPT_BACK_MAX = 128
"""Number of addresses that a host keeps for its own pods when other peers ask it for blocks. Kubernetes runs up to 110
pods per host.
"""
KEPT_BACK_SHARE = 64
"""When other peers ask for blocks, a host keeps back at most 1/KEPT_BACK_SHARE of the mesh's range for its own pods.
This cap matters only in ranges of fewer than 8,192 addresses.
"""


class Space:
    """Tracks which addresses in our own blocks are free and which are assigned to pods.

    All methods except `set_owned` and `donation` run in a few microseconds.
    """

    def __init__(self, universe: Block, subnet: Block) -> None:
        gateway = () if subnet == universe else (subnet.start, subnet.start + 1, subnet.end - 1)
        self._reserved = tuple(sorted({universe.start, universe.end - 1, *gateway}))
        self._subnet = subnet
        self._kept_back = min(KEPT_BACK_MAX, universe.size // KEPT_BACK_SHARE)
        self._owned = IntervalSet()
        self._blocks: tuple[Block, ...] = ()
        self._fresh = IntervalSet()
        self._freed: OrderedDict[int, None] = OrderedDict()
        self._taken: dict[int, str] = {}
        self._allocations: dict[str, int] = {}

    @classmethod
    def restored(
        cls,
        universe: Block,
        subnet: Block,
        blocks: Sequence[Block],
        allocations: Mapping[str, int],
        freed: Iterable[int],
    ) -> "Space":
        """Rebuild the record of free and assigned addresses from saved state. The addresses in `allocations` must be
        distinct.
        """
        space = cls(universe, subnet)
        space._allocations = dict(allocations)
        space._taken = {address: ident for ident, address in allocations.items()}
        assert len(space._taken) == len(space._allocations)
        space.set_owned(blocks)
        for address in freed:
            if address in space._fresh:
                space._fresh.discard(address, address + 1)
                space._freed[address] = None
        return space

    @property
    def free_count(self) -> int:
        """The number of free addresses in our blocks."""
        return self._fresh.total + len(self._freed)

    @property
    def allocations(self) -> Mapping[str, int]:
        """The address of each ident. This is the live dictionary, so callers must not retain it."""
        return self._allocations

    @property
    def blocks(self) -> tuple[Block, ...]:
        """The blocks that we own and use."""
        return self._blocks

    @property
    def freed(self) -> Iterable[int]:
        """The recently released addresses, oldest first."""
        return self._freed

    def __contains__(self, address: int) -> bool:
        """Return whether the address is in one of our blocks."""
        return address in self._owned

    def ident_at(self, address: int) -> str | None:
        """Return the ident that holds this address, or None if it is not assigned."""
        return self._taken.get(address)

    def is_reserved(self, address: int) -> bool:
        """Return whether the address is reserved as a network, broadcast or gateway address."""
        return address in self._reserved

    def lost_allocations(self) -> list[int]:
        """Return our pods' addresses that are no longer in our blocks, for example because a peer reclaimed them."""
        return [address for address in sorted(self._taken) if address not in self._owned]

    def allocate(self, ident: str, *, avoided: Container[int] = ()) -> int | None:
        """Assign the subnet's next free address to an ident that has none, and return it; None if all are in use."""
        assert ident not in self._allocations, ident
        address = self._fresh.lowest_from(self._subnet.start)
        while address is not None and address in avoided:
            address = self._fresh.lowest_from(address + 1)
        if address is not None and self._subnet.holds(address):
            self._fresh.discard(address, address + 1)
        else:
            address = next((freed for freed in self._freed if self._subnet.holds(freed) and freed not in avoided), None)
            if address is None:
                return None
            del self._freed[address]
        self._taken[address] = ident
        self._allocations[ident] = address
        return address

    def claim(self, ident: str, address: int) -> bool:
        """Assign `address` to an ident that has none. Return False if the address is reserved, already assigned, or
        outside our blocks.
        """
        assert ident not in self._allocations, ident
        if address in self._freed:
            del self._freed[address]
        elif address in self._fresh:
            self._fresh.discard(address, address + 1)
        else:
            return False
        self._taken[address] = ident
        self._allocations[ident] = address
        return True

    def release(self, ident: str) -> int | None:
        """Release an ident's address and return it, or return None if the ident has no address."""
        address = self._allocations.pop(ident, None)
        if address is None:
            return None
        del self._taken[address]
        if address in self._owned and not self.is_reserved(address):
            self._freed[address] = None
            if len(self._freed) > FREED_MAX:
                oldest, _ = self._freed.popitem(last=False)
                self._fresh.add(oldest, oldest + 1)
        return address

    def set_owned(self, blocks: Sequence[Block]) -> None:
        """Replace our set of blocks. Addresses in blocks that we have lost are no longer assigned to pods."""
        owned = IntervalSet((block.start, block.end) for block in blocks)
        for start, end in self._owned.minus(owned):
            self._fresh.discard(start, end)
            for address in [address for address in self._freed if start <= address < end]:
                del self._freed[address]
        for start, end in owned.minus(self._owned):
            self._fresh.add(start, end)
            for address in (*self._reserved, *self._taken):
                if start <= address < end:
                    self._fresh.discard(address, address + 1)
        self._owned = owned
        self._blocks = tuple(blocks)

    def donation(self, within: Block, smallest: int = ADDRESS_BITS, *, size: int = 2**ADDRESS_BITS) -> Block | None:
        """Return the block to give to a peer that requests addresses in `within`, or None if we have none to spare.

        `smallest` is the prefix length of the smallest transferable block, and `size` is the desired number of
        addresses. The address space is not modified.
        """
        block = self._free_block(within, smallest, size)
        spare = self._owned.total - self._kept_back
        while block is not None and (block.size > min(size, spare) or 3 * self._usable(block) > 2 * self.free_count):
            if block.length >= smallest:
                return block if block.size <= spare else None
            lower, upper = block.halves()
            block = upper if self._usable(upper) else lower
        return block

    def check(self) -> list[str]:
        """Return a description of each violated invariant. The list is empty unless this module has a bug."""
        violations = self._fresh.check() + self._owned.check()
        if {ident: address for address, ident in self._taken.items()} != self._allocations:
            violations.append("taken addresses and allocations differ")
        held = {*self._freed, *(address for address in self._taken if address in self._owned)}
        if any(address in self._fresh for address in (*held, *self._reserved)):
            violations.append("an address is fresh that is taken, freed or reserved")
        if any(address in self._taken or address not in self._owned for address in self._freed):
            violations.append("an address is freed that is taken or not ours")
        reserved = sum(1 for address in self._reserved if address in self._owned and address not in self._taken)
        if self._fresh.total + len(held) + reserved != self._owned.total:
            violations.append("addresses are neither taken, freed, fresh nor reserved")
        return violations

    def _usable(self, block: Block) -> int:
        return block.size - sum(1 for address in self._reserved if block.holds(address))

    def _free_block(self, within: Block, smallest: int, size: int) -> Block | None:
        """Find one of our blocks in `within` that has no assigned addresses and does not consist only of reserved ones.

        Return the highest such block with at least `size` addresses or, if none is that large, the largest.
        """
        taken = sorted(self._taken)
        best: Block | None = None
        within = within.widened(smallest)
        ours = [within if block.covers(within) else block for block in self._blocks]
        stack = [(block, 0, len(taken)) for block in ours if within.covers(block)]
        while stack and (best is None or best.size < size):
            block, low, high = stack.pop()
            if best is not None and block.size <= best.size:
                continue
            low = bisect_left(taken, block.start, low, high)
            high = bisect_left(taken, block.end, low, high)
            if low == high:
                best = block if self._usable(block) else best
            elif block.length < smallest:
                stack.extend((half, low, high) for half in block.halves())
        return best
