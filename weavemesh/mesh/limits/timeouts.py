"""Timeouts that grow when peers respond slowly, but not when only one peer does. This module does no I/O."""

from math import inf

from gossip import Lineage
from gossip.adaptive_timeout import AdaptiveTimeout
from weavemesh.mesh.limits.lineages import is_unproven

LOAD_FACTOR_MAX = 8.0
"""An attempt costs up to this many tokens, so its bucket needs at least this burst."""


class SharedTimeouts(AdaptiveTimeout):
    """Timeouts for connectivity checks or probes, which apply to all peers and grow when responses are slow.

    A slow response extends them only if a peer of a different lineage was also slow.
    """

    def __init__(self) -> None:
        super().__init__()
        self._last: tuple[Lineage, float] = ((), inf)
        self._unrelated_s = inf

    def load_factor(self) -> float:
        """Return by how much to slow down the search for paths. It is 1 unless hosts are busy.

        Overloaded hosts miss each other's checks, and attempts at the full rate would keep them overloaded.
        """
        return min(self.extend(1.0), LOAD_FACTOR_MAX)

    def answered_by(self, lineage: Lineage, after_s: float) -> None:
        """Record that the peer with `lineage` took `after_s` seconds to respond."""
        # Every lineage may start with the host that created the mesh, so compare the first two peers of the lineages.
        branch = lineage[is_unproven(lineage) :][:2]
        if branch != self._last[0]:
            self._unrelated_s = self._last[1]
        self._last = branch, after_s
        self.answered(min(after_s, self._unrelated_s))
