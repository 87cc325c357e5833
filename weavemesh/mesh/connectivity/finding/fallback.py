"""Decides when a path that is down falls back to relays, and then to streams. This module does no I/O.

The obvious rule is to fall back whenever checks go unanswered. But an overloaded peer does not answer either, and each
relay request and TLS handshake would add to its load. So this host waits until the peer's signals say that it has no
path either. They prove that its agent is responsive, and that the network is at fault. That holds only if both ends
have checked in vain, so neither signals nor falls back while the other is new to it.

The one exception is a path that has just failed. The same fault may have broken the control link, so that path gets one
attempt without a signal.
"""

from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath
from weavemesh.mesh.connectivity.finding.relay_client import RelayClient
from weavemesh.mesh.connectivity.finding.stream_demand import StreamDemand


class Fallback:
    """Asks `relay_client` and `stream_demand` for candidates while a path is down."""

    def __init__(self, table: PathTable, *, relays: RelayClient, streams: StreamDemand) -> None:
        self._table = table
        self._relays = relays
        self._streams = streams

    def tick(self, path: PeerPath, now: float) -> None:
        if path.fallback_at is None or now < path.fallback_at:
            return
        path.fallback_at = None
        # Only a signal sets this timer again, so a peer that stays silent gets a single attempt.
        is_first_attempt = path.current is not None and not path.has_signalled_since_failure
        self.consider(path, now, is_first_attempt=is_first_attempt)

    def consider(self, path: PeerPath, now: float, *, is_first_attempt: bool = False) -> None:
        """Take the steps that are due if the path is down, and set the timer for the next step."""
        if path.down_since is None or not path.peer.reachable or self._table.awaits_first_response(path, now):
            return
        is_wanted = path.peer_wants_fallback(now)
        if is_wanted:
            path.fallback_at = self._next_step_at(path.down_since, now)
        if is_first_attempt or (is_wanted and self._table.is_down_for(path, timing.RELAY_AFTER_S, now)):
            self._relays.follow_peer(path, now)
            self._relays.try_best(path, now)
        self._streams.consider(path, now)

    def _next_step_at(self, down_since: float, now: float) -> float | None:
        """Return when the next step is due. After the last one, the rounds of the search repeat the attempts."""
        for after_s in (timing.RELAY_AFTER_S, timing.STREAM_AFTER_S, timing.ANY_STREAM_AFTER_S):
            due_at = down_since + self._table.timeouts.extend(after_s)
            if due_at > now:
                return due_at
        return None
