"""Chooses the ring that a new peer copies.

A new peer does not know any owners yet, so it cannot tell whose claims to a block are valid. Instead it collects the
rings of its join targets (the peers that it was told to join), and for each address adopts the ownership that most of
them report. Other peers are ignored, because they may be Sybil hosts.
"""

from collections import Counter
from collections.abc import Iterable
from typing import TypeVar

from ipam_crdt.block import Block
from ipam_crdt.block_map import BlockMap
from ipam_crdt.ring import OwnershipMap, Ring
from ipam_crdt.types import Owner

Value = TypeVar("Value")

CHOICE_S = 1.0
"""How long a new peer waits for more rings after the first one arrives. The wait ends early once all the peers that it
was told to join have responded.
"""


class Joining:
    """Builds a new peer's first ring from the rings that its targets send. Each address gets the owner that most of
    those rings report.
    """

    def __init__(self, targets_count: int | None, ring_id: bytes | None) -> None:
        """Prepare to collect rings from our targets, so that a new peer can build its own ring from them.

        `targets_count` is the number of targets, or None if it is unknown. If `ring_id` is given, rings with another ID
        are ignored.
        """
        self._targets_count = targets_count
        self._ring_id = ring_id
        self._rings: dict[Owner, Ring] = {}
        self._choose_at: float | None = None

    def receive(self, source: Owner, ring: Ring, now: float) -> None:
        """Store the ring that one of our targets has sent, as a candidate for this new peer to copy."""
        if self._ring_id in (None, ring.ring_id):
            self._rings[source] = ring
            self._choose_at = now + CHOICE_S if self._choose_at is None else self._choose_at

    def choose(self, now: float) -> Ring | None:
        """Return the ring to copy, or None if we are still waiting for responses."""
        if self._choose_at is None or (len(self._rings) != self._targets_count and now < self._choose_at):
            return None
        ring_id = _most_common(ring.ring_id for ring in self._rings.values())
        rings = [ring for ring in self._rings.values() if ring.ring_id == ring_id]
        ownerships = _majority_values(rings[0].universe, [OwnershipMap(ring) for ring in rings])
        # A ring stored by release 0.1.0 may not record the former owners of blocks, so ignore such rings when
        # choosing the former owners that most rings agree on.
        donors = [ring.donors for ring in rings if any(lineage for _, lineage in ring.donors)]
        return Ring(
            ring_id, rings[0].universe, ownerships, _majority_values(rings[0].universe, donors) if donors else ()
        )

    def deadline(self) -> float | None:
        """Return when we stop waiting for more rings from our targets, or None if no ring has arrived yet."""
        return self._choose_at


def _majority_values(universe: Block, maps: list[BlockMap[Value]]) -> list[tuple[Block, Value]]:
    """Merge several maps from blocks to values, such as owners. Each part of the range `universe` gets the value that
    most of the maps give it.
    """
    parts: list[tuple[Block, tuple[Value, ...]]] = [(universe, ())]
    for mapping in maps:
        parts = [(part, (*values, value)) for block, values in parts for part, value in mapping.within(block)]
    return [(part, _most_common(values)) for part, values in parts]


def _most_common(values: Iterable[Value]) -> Value:
    """Return the most frequent value. Ties go to the value that occurs first."""
    return Counter(values).most_common(1)[0][0]
