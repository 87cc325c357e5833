"""Chooses the ring that a new peer copies.

A new peer knows no owner yet, so it cannot check statements. It asks the peers that it was told to join. For each
address, it takes the ownership that most of them have. Other peers do not count, as an attacker can invent them.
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
"""How long a new peer waits for further rings after the first one, unless all of these peers have answered."""


class Joining:
    """The rings of the peers that we were told to join."""

    def __init__(self, targets_count: int | None, ring_id: bytes | None) -> None:
        """`targets_count`: how many peers we were told to join; None if unknown.
        `ring_id`: accept only this ring; None for any.
        """
        self._targets_count = targets_count
        self._ring_id = ring_id
        self._rings: dict[Owner, Ring] = {}
        self._choose_at: float | None = None

    def receive(self, source: Owner, ring: Ring, now: float) -> None:
        """One of these peers has sent its ring."""
        if self._ring_id in (None, ring.ring_id):
            self._rings[source] = ring
            self._choose_at = now + CHOICE_S if self._choose_at is None else self._choose_at

    def choose(self, now: float) -> Ring | None:
        """Return the ring to copy; None if it is too early."""
        if self._choose_at is None or (len(self._rings) != self._targets_count and now < self._choose_at):
            return None
        ring_id = _most_common(ring.ring_id for ring in self._rings.values())
        rings = [ring for ring in self._rings.values() if ring.ring_id == ring_id]
        ownerships = _most_shown(rings[0].universe, [OwnershipMap(ring) for ring in rings])
        # A peer of release 0.1.0 sends no donors.
        donors = [ring.donors for ring in rings if any(lineage for _, lineage in ring.donors)]
        return Ring(ring_id, rings[0].universe, ownerships, _most_shown(rings[0].universe, donors) if donors else ())

    def deadline(self) -> float | None:
        """Return when `choose` has a result at the latest; None if no ring was received."""
        return self._choose_at


def _most_shown(universe: Block, maps: list[BlockMap[Value]]) -> list[tuple[Block, Value]]:
    """Return for each address the value that most of the maps have."""
    parts: list[tuple[Block, tuple[Value, ...]]] = [(universe, ())]
    for shown in maps:
        parts = [(part, (*values, value)) for block, values in parts for part, value in shown.within(block)]
    return [(part, _most_common(values)) for part, values in parts]


def _most_common(values: Iterable[Value]) -> Value:
    """Return the most frequent value; of equal ones the first."""
    return Counter(values).most_common(1)[0][0]
