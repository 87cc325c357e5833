"""Decides which conflicting claims to a block are reported as disputes.

A transfer changes two statements, the donor's and the receiver's, and gossip delivers them in any order. A third peer
that has only one of them sees an honest peer claim a block of another. It cannot tell this from a false claim, so it
reports the conflict only if the other statement does not follow. The owner of the block need not wait, because it knows
that it has made no transfer.
"""

from collections.abc import Iterator
from itertools import islice

from ipam_crdt.block import Block
from ipam_crdt.reclaim import REVIEW_S
from ipam_crdt.statements import Statements
from ipam_crdt.types import Owner

LASTING_S = 120.0
"""A conflict between two other peers is reported after this time. Statements usually arrive within seconds."""
CLAIMANTS_MAX = 8
"""Maximum number of reported peers that claim our blocks, and of those that claim the blocks of others."""


class Disputes:
    """Measures for how long each peer has claimed a block of another."""

    def __init__(self, owner: Owner, statements: Statements, now: float) -> None:
        self._owner = owner
        self._statements = statements
        self._reviewed_at = now
        self._lasted_s: dict[Owner, float] = {}

    def review(self, now: float) -> None:
        """Note which conflicts still exist. The time by which a review is late does not count, because a suspended or
        overloaded peer has not read its statements meanwhile.
        """
        step_s, self._reviewed_at = min(now - self._reviewed_at, REVIEW_S), now
        self._lasted_s = {
            source: self._lasted_s[source] + step_s if source in self._lasted_s else 0.0
            for source, _, _ in islice(self._statements.disputes(), CLAIMANTS_MAX)
        }

    def reported(self) -> Iterator[tuple[Owner, Block, Owner]]:
        """Yield at most one dispute for each claimant: the claimant, the block, and the owner of the block."""
        ours = dict(islice(self._statements.claims_to_our_blocks(), CLAIMANTS_MAX))
        for source, block in ours.items():
            yield source, block, self._owner
        for source, block, owner in islice(self._statements.disputes(), CLAIMANTS_MAX):
            if source not in ours and self._lasted_s.get(source, 0.0) >= LASTING_S:
                yield source, block, owner
