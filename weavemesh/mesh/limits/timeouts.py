"""Timeouts that grow when peers respond slowly, but not when only one peer does. This module does no I/O."""

from gossip import Lineage
from gossip.adaptive_timeout import AdaptiveTimeout
from weavemesh.mesh.limits.lineages import is_unproven

LOAD_FACTOR_MAX = 8.0
"""An attempt costs up to this many tokens, so its bucket needs at least this burst."""
HARMLESS_EXTRA_S = 1.0
"""Extension of the timeouts that is no sign of overload. A satellite link or one late timer can cause as much."""
CROWD_FACTOR_PER_PEER = 0.25
"""Multiple of any further extension that each peer in the mesh adds to the delay of gossip."""
CROWD_FACTOR_MAX = 12.0
"""The largest such multiple. It allows for almost two minutes, and a starved crowd of 70 hosts needs up to one."""
BRANCH_LENGTH = 2
"""Number of peers at the start of a lineage that tell whether two peers are related. One is not enough, because every
lineage may start with the host that created the mesh.
"""


class SharedTimeouts(AdaptiveTimeout):
    """Timeouts for connectivity checks or probes, which apply to all peers and grow when responses are slow.

    A slow response extends them only if a peer of a different lineage was also slow.
    """

    def __init__(self) -> None:
        super().__init__()
        self._last_branch: Lineage = ()
        self._last_s: float | None = None
        """How long the latest response took, which came from `_last_branch`. None before the first response."""
        self._unrelated_s: float | None = None
        """How long the latest response from any other branch took, or None if there has been none."""

    def load_factor(self) -> float:
        """Return by how much to slow down the search for paths. It is 1 unless hosts are busy.

        Overloaded hosts miss each other's checks, and attempts at the full rate would keep them overloaded.
        """
        return min(self.extend(1.0), LOAD_FACTOR_MAX)

    def gossip_delay_s(self, peer_count: int) -> float:
        """Return how much longer than usual a peer may need to hear of this host. It is 0 unless hosts are overloaded.

        A response waits for the CPU on two hosts. A record waits on every hop, and behind the records of all peers.
        """
        overload_s = max(0.0, self.extend(0.0) - HARMLESS_EXTRA_S)
        crowd_factor = min(peer_count * CROWD_FACTOR_PER_PEER, CROWD_FACTOR_MAX)
        return crowd_factor * overload_s

    def answered_by(self, lineage: Lineage, after_s: float) -> None:
        """Record that the peer with `lineage` took `after_s` seconds to respond.

        If every response counted in full, one peer and its Sybil hosts could extend the timeouts for all others by
        responding slowly. A response therefore counts as no slower than the latest one from an unrelated peer.
        """
        # The lineage of an unproven peer starts with a marker.
        peers = lineage[1:] if is_unproven(lineage) else lineage
        branch = peers[:BRANCH_LENGTH]
        if branch != self._last_branch:
            self._unrelated_s = self._last_s
        self._last_branch = branch
        self._last_s = after_s
        self.answered(after_s if self._unrelated_s is None else min(after_s, self._unrelated_s))
