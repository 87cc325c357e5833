"""Decides when the path finder opens and closes streams. This module does no I/O.

A *stream* is a TLS connection that carries the datagrams for one peer's WireGuard port and relay ports (see `stream`).
This host dials a stream to a peer only if there is no path to that peer at all. If this host cannot use any of the
relays that the peer reaches, it also dials one of those relays.

Peers to which this host has an outbound control link are dialled first. A second connection to such a peer is likely to
succeed, and that peer can often relay packets to all the others.
"""

from collections.abc import Mapping
from math import inf

from gossip import FairBucket, PeerName
from gossip.adaptive_timeout import AdaptiveTimeout
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.outbox import Outbox
from weavemesh.mesh.connectivity.peer_path import PeerPath
from weavemesh.mesh.limits.lineages import LineageOf


class StreamDemand:
    """Decides when to open a stream because a peer is unreachable over UDP, and when to close an unused stream."""

    def __init__(
        self, paths: Mapping[PeerName, PeerPath], outbox: Outbox, timeouts: AdaptiveTimeout, lineage_of: LineageOf
    ) -> None:
        self._paths, self._outbox, self._timeouts, self._lineage_of = paths, outbox, timeouts, lineage_of
        self._dials = FairBucket(burst=timing.STREAM_DIALS_MAX, per_second=timing.STREAM_DIALS_PER_SECOND)

    def schedule(self, path: PeerPath, now: float) -> None:
        """Schedule the fallback to streams for a path that is down, without delay if the path last used a stream."""
        if not path.works:
            wait_s = 0.0 if path.enters_stream else self._timeouts.extend(timing.STREAM_AFTER_S)
            path.search.stream_at = min(path.search.stream_at, now + wait_s)

    def consider(self, peer: PeerName, now: float) -> None:
        """Open any streams that could provide a path to the peer, if it still has no path."""
        path, search = self._paths[peer], self._paths[peer].search
        search.stream_at = inf
        if path.works or not path.peer.reachable:
            return
        is_late = now - max(search.since, path.suspected_at) >= self._timeouts.extend(timing.OTHER_STREAMS_AFTER_S)
        if not is_late or (search.round is not None and not search.is_waiting):
            search.stream_at = now + timing.STREAM_POLL_INTERVAL_S + path.pause_s
        # A peer that owes this host a signaling message either does not know this host yet, or is overloaded. It would
        # not answer checks over a stream, and TLS handshakes from all its peers would only add to its load.
        if path.relays.awaits_signal and not path.enters_stream:
            return
        self._dial(peer, for_peer=peer, is_late=is_late, now=now)
        for relay in self._relays_to_dial(path):
            if self._dial(relay, for_peer=peer, is_late=is_late, now=now):
                break

    def review(self, peer: PeerName, now: float) -> None:
        """Check whether the stream to `peer` still carries traffic, and close a stream that has long been idle."""
        path = self._paths[peer]
        assert path.stream is not None
        path.stream.review_at = now + timing.STREAM_REVIEW_INTERVAL_S
        if path.is_stream:
            path.stream.note_use(now)
        if self.is_needed(path, now):
            path.stream_backoff_s = 0.0
        elif now - path.stream.used_at > timing.STREAM_IDLE_S:
            self._outbox.emit(events.CloseStream(peer))

    def is_needed(self, path: PeerPath, now: float) -> bool:
        """Return whether the stream to a peer has been in use for so long that UDP evidently does not work."""
        if path.stream is None or now - path.stream.used_at > timing.STREAM_USE_GAP_S:
            return False
        return path.stream.used_at - path.stream.used_since >= self._timeouts.extend(timing.STREAM_NEEDED_AFTER_S)

    def _relays_to_dial(self, path: PeerPath) -> list[PeerName]:
        """Return the relays that this host could open a stream to in order to reach the peer of `path`.

        The candidates are the relays that the peer has announced. Return an empty list if one of them is already
        usable.
        """
        relays = {name: self._paths[name] for name in path.relays.announced or () if name in self._paths}
        if any(relay.stream or (relay.is_direct and not relay.is_relay_silent) for relay in relays.values()):
            return []
        return sorted(relays, key=lambda name: not relays[name].peer.is_dialled)

    def _dial(self, peer: PeerName, *, for_peer: PeerName, is_late: bool, now: float) -> bool:
        """Dial a stream to `peer` if the rate limit and the backoff allow it, and return whether a dial was started.

        `for_peer` is the peer that needs a path. For rate limiting, the dial is charged to the lineage of `for_peer`.
        """
        path = self._paths[peer]
        if (
            path.stream is not None
            or now < path.stream_dial_at
            or not (path.peer.accepts_streams and path.peer.reachable)
        ):
            return False
        is_due = is_late or (path.enters_stream and path.relay is None)
        if not path.peer.is_dialled and not (is_due and self._dials.take(self._lineage_of(for_peer), now)):
            return False
        path.stream_backoff_s = min(timing.STREAM_BACKOFF_MAX_S, 2 * path.stream_backoff_s or timing.STREAM_BACKOFF_S)
        path.stream_dial_at = now + path.stream_backoff_s
        self._outbox.emit(events.OpenStream(peer))
        return True
