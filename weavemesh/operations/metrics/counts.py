"""Defines the metrics that are read from the kernel at each scrape, and are no part of the status."""

from collections.abc import Sequence

from msgspec import Struct

from weavemesh.linux.nftables.counters import Labels
from weavemesh.linux.nftables.rules import Count


class Counts(Struct, frozen=True, kw_only=True):
    """What the kernel has counted by namespace."""

    own_place: str
    traffic: Sequence[tuple[Labels, Count]]
    """The packets in the tunnels. The subject of a counter is the place of the other side."""
    denied: Sequence[tuple[Labels, Count]]
    """The packets that policies have denied. The subject of a counter is a policy, or several."""
