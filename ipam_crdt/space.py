"""The addresses of our own blocks: which one a pod gets next, and which block another peer gets.

An address of ours is in one of four states:

- `taken`: an ident has it.
- `freed`: it was released lately. The last `FREED_MAX` of these are kept in order.
- `fresh`: all other free addresses, as a few intervals.
- reserved: never used. These are the first and the last address of the universe. A subnet has three more: its first,
  its second (by custom the gateway), and its last.

**The next address for a pod** is the lowest fresh one of the subnet. If there is none, it is the one that was freed
longest ago. So an address is not reused before `FREED_MAX` others were released, if any others are left.

**The block for another peer** is the highest one of the wanted size (`block_size.py`) without taken addresses. If there
is none, it is the largest one. If it has more than two thirds of our free addresses, only its upper half is given. A
host always keeps enough addresses for its own pods (`KEPT_BACK_MAX`).
"""

from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence

from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.interval_set import IntervalSet

FREED_MAX = 1_024
"""Nine times the 110 pods that Kubernetes runs on a host. So all pods are replaced nine times before an address
returns.
"""

KEPT_BACK_MAX = 128
"""A host keeps this many addresses for its own pods. Kubernetes runs 110 pods on a host."""
KEPT_BACK_SHARE = 64
"""In a small universe, a host keeps at most this fraction of it."""


class Space:
    """The addresses of our own blocks. Every method except `set_owned` and `donation` takes microseconds."""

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
        """Restore the space from a snapshot. No two idents may have the same address."""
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
        """How many addresses are free."""
        return self._fresh.total + len(self._freed)

    @property
    def allocations(self) -> Mapping[str, int]:
        """The address of each ident. This is the live dictionary: do not keep it."""
        return self._allocations

    @property
    def blocks(self) -> tuple[Block, ...]:
        """The blocks that we own and use."""
        return self._blocks

    @property
    def freed(self) -> Iterable[int]:
        """The addresses released lately, the oldest first."""
        return self._freed

    def __contains__(self, address: int) -> bool:
        """Whether the address is in one of our blocks."""
        return address in self._owned

    def ident_at(self, address: int) -> str | None:
        """Return the ident that has this address; None if it is free."""
        return self._taken.get(address)

    def is_reserved(self, address: int) -> bool:
        """Whether the address is never used."""
        return address in self._reserved

    def lost_allocations(self) -> list[int]:
        """Return the addresses of our pods that are not in our blocks any more. There are some only after another peer
        has reclaimed a block.
        """
        return [address for address in sorted(self._taken) if address not in self._owned]

    def allocate(self, ident: str) -> int | None:
        """Give the next address of the subnet to an ident that has none; None if all are in use."""
        assert ident not in self._allocations, ident
        address = self._fresh.lowest_from(self._subnet.start)
        if address is not None and self._subnet.holds(address):
            self._fresh.discard(address, address + 1)
        else:
            address = next((freed for freed in self._freed if self._subnet.holds(freed)), None)
            if address is None:
                return None
            del self._freed[address]
        self._taken[address] = ident
        self._allocations[ident] = address
        return address

    def claim(self, ident: str, address: int) -> bool:
        """Give this address to an ident that has none; False if it is not ours, reserved or taken."""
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
        """Take back the address of an ident and return it; None if it has none."""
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
        """Set our blocks. New addresses become fresh. Addresses of lost blocks are not given to pods any more."""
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
        """Return the block for a peer that asks for space within a range; None if there is none to spare.

        `smallest` is the prefix length of the smallest block that can be given. `size` is the wanted number of
        addresses. This changes nothing.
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
        """Return violated invariants as sentences. There are none unless this module has a bug."""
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
        """Return the highest block within a range that has at least this size, a usable address and no taken one. If
        all are smaller, return the largest.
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
