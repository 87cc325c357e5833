"""How many addresses a peer gets when it asks for a block.

A peer that vanishes keeps its block for two leases or longer, so blocks must be small. The mesh must also grow while
its largest owner is away, so each peer needs some addresses to spare.
"""

FIRST_BLOCK_MAX = 4_096
"""Addresses for a new peer: enough for its pods, and for 15 further peers in the default range."""
OWNERS_MIN = 16
"""A smaller mesh counts as this large. So a new peer gets at most a sixteenth of a small range."""
REACHABLE_MIN = 1 / 8
"""At least this part of the range counts as reachable. So new peers get addresses to spare while the largest owner is
away: all hosts may be replaced in this time.
"""


def block_size(*, range_size: int, reachable: int, owner_count: int, owned: int, free: int, entries_left: int) -> int:
    """Return the size of the block, a power of two. It is the greatest of three numbers:

    - An equal share of the addresses that `reachable` peers own. It shrinks with each peer that vanishes.
    - What the asking peer has already (`owned`). So a peer with many pods asks only a few times.
    - What spreads the `free` addresses of the donor over the `entries_left` in its statement. Each transfer needs an
      entry, and a donor with a full statement could not give the rest away.

    >>> block_size(range_size=2**20, reachable=2**20, owner_count=1, owned=0, free=2**20, entries_left=447)
    4096
    >>> block_size(range_size=256, reachable=256, owner_count=1, owned=0, free=253, entries_left=447)
    16
    """
    share = min(FIRST_BLOCK_MAX, max(reachable, int(range_size * REACHABLE_MIN)) // max(OWNERS_MIN, owner_count))
    rounded_down = 1 << (max(1, share, owned).bit_length() - 1)
    spread = min(free, range_size) // max(1, entries_left)
    rounded_up = 1 << max(0, spread - 1).bit_length()
    return max(rounded_down, rounded_up)
