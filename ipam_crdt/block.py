"""A block: a CIDR range of IPv4 addresses as two integers.

`ipaddress` is too slow here, because a ring compares and splits thousands of blocks. `Block.network` converts to it.
"""

from functools import lru_cache
from ipaddress import IPv4Network
from typing import NamedTuple, Self

ADDRESS_BITS = 32
NETWORKS_KEPT = 4096
"""Networks in the cache, 200 bytes each. After each change, the agent asks for all of them."""


@lru_cache(maxsize=NETWORKS_KEPT)
def _network(start: int, length: int) -> IPv4Network:
    return IPv4Network((start, length))


class Block(NamedTuple):
    """A CIDR range. Blocks sort by their first address, then the larger one first."""

    start: int
    """The first address as an integer; a multiple of the size."""
    length: int
    """The prefix length, 0 to 32."""

    @classmethod
    def of(cls, network: IPv4Network) -> Self:
        """Return a network as a block."""
        return cls(int(network.network_address), network.prefixlen)

    @property
    def size(self) -> int:
        """The number of addresses."""
        return 1 << (ADDRESS_BITS - self.length)

    @property
    def end(self) -> int:
        """The first address after the block."""
        return self.start + self.size

    @property
    def is_aligned(self) -> bool:
        """Whether the numbers are a valid CIDR range: a prefix length, and a start without host bits."""
        return 0 <= self.length <= ADDRESS_BITS and self.start >= 0 and self.start % self.size == 0

    def covers(self, block: "Block") -> bool:
        """Whether the other block is completely within this one."""
        return self.length <= block.length and self.start <= block.start < self.end

    def holds(self, address: int) -> bool:
        """Whether the address is in this block."""
        return self.start <= address < self.end

    def halves(self) -> "tuple[Block, Block]":
        """Return the lower and the upper half. The block must have more than one address."""
        assert self.length < ADDRESS_BITS, self
        length = self.length + 1
        return Block(self.start, length), Block(self.start + (self.size >> 1), length)

    def is_buddy_of(self, block: "Block") -> bool:
        """Whether the two are the halves of one block."""
        return self.length == block.length and self.start ^ block.start == self.size

    def parent(self) -> "Block":
        """Return the block of which this one is a half."""
        assert self.length > 0, self
        return Block(self.start & ~self.size, self.length - 1)

    def widened(self, length: int) -> "Block":
        """Return the block with this prefix length that contains this one; itself if it is not smaller."""
        length = min(length, self.length)
        return Block(self.start >> (ADDRESS_BITS - length) << (ADDRESS_BITS - length), length)

    def network(self) -> IPv4Network:
        """Return the block as an `IPv4Network`."""
        return _network(self.start, self.length)

    def __str__(self) -> str:
        return str(self.network())


def carve(outer: Block, inner: Block) -> list[Block]:
    """Split the outer block into the fewest blocks of which one is the inner block, in order of address."""
    lower: list[Block] = []
    upper: list[Block] = []
    rest = outer
    while rest.length < inner.length:
        low, high = rest.halves()
        if inner.start >= high.start:
            lower.append(low)
            rest = high
        else:
            upper.append(high)
            rest = low
    return [*lower, inner, *reversed(upper)]
