"""Decides when the path finder opens and closes streams. This module does no I/O.

A *stream* is a TLS connection that carries the datagrams for one peer's WireGuard port and relay ports (see `stream`).
This host dials a stream to a peer only if no other path to it is sound. If this host cannot use any of the
relays that the peer reaches, it also dials one of those relays.

Peers to which this host has an outbound control link are dialled first. A second connection to such a peer is likely to
succeed, and that peer can often relay packets to all the others.
"""

from math import inf

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.path import PathKind
from weavemesh.mesh.connectivity.path_table import PathTable
from weavemesh.mesh.connectivity.peer_path import OpenedStream, PeerPath


class StreamDemand:
    """Decides when to open a stream because a peer is unreachable over UDP, and when to close an unused stream."""

    def __init__(self, table: PathTable) -> None:
        self._table, self._paths, self._outbox = table, table.paths, table.outbox
        self._dials = FairBucket(burst=timing.STREAM_DIALS_MAX, per_second=timing.STREAM_DIALS_PER_SECOND)

    def consider(self, path: PeerPath, now: float) -> None:
        """Open any streams that could replace a path that is down, without delay if it last used a stream."""
        # A silent peer is overloaded or does not know this host yet, and TLS handshakes would only add to its load.
        is_due = path.is_asked(now) and self._table.is_down_for(path, timing.STREAM_AFTER_S, now)
        if path.is_alive or not (is_due or path.enters_stream):
            return
        is_late = self._table.is_down_for(path, timing.LAST_RESORT_AFTER_S, now)
        self.dial(path, for_peer=path.name, is_late=is_late, now=now)
        relays = [self._paths[name] for name in path.relays.announced if name in self._paths]
        if any(relay.stream or (relay.is_direct and not relay.is_relay_silent) for relay in relays):
            return
        for relay in sorted(relays, key=lambda relay: not relay.peer.is_dialled):
            if self.dial(relay, for_peer=path.name, is_late=is_late, now=now):
                break

    def dial(self, path: PeerPath, *, for_peer: PeerName, is_late: bool, now: float) -> bool:
        """Dial a stream if the limits allow it, and return whether they did. The lineage of `for_peer` is charged."""
        if path.stream is not None or now < path.dial_at or not (path.peer.accepts_streams and path.peer.reachable):
            return False
        is_due = is_late or (path.enters_stream and path.relay is None)
        lineage, cost = self._table.lineage_of(for_peer), self._table.timeouts.load_factor()
        if not path.peer.is_dialled and not (is_due and self._dials.take(lineage, now, count=cost)):
            return False
        path.dialling_since = min(path.dialling_since, now)
        path.dial_at = now + timing.retry_s(now - path.dialling_since)
        self._outbox.emit(events.OpenStream(path.name))
        return True

    def changed(self, path: PeerPath, endpoint: Endpoint | None, now: float) -> None:
        """Handle a stream that has been opened at `endpoint`, or closed."""
        before = path.stream
        path.stream = None if endpoint is None else OpenedStream(endpoint, review_at=now, used_at=now)
        self.check(path, now)
        for other in self._paths.values():
            if endpoint is None:
                if before and other.works and other.endpoint and other.endpoint.address == before.endpoint.address:
                    self._table.suspect(other, now)
            elif path.peer.relay_ports and other is not path and not other.works:
                other.relays.failed_at.pop(path.name, None)
                self._outbox.signal(other.name, wants_reply=True)

    def check(self, path: PeerPath, now: float) -> None:
        """Send a check over the stream to a peer, if that would be a better path."""
        if path.stream is not None and (not path.works or path.kind is PathKind.RELAYED_STREAM):
            self._outbox.send_check(path.name, path.stream.endpoint, now)

    def tick(self, path: PeerPath, now: float) -> None:
        """Close the stream to a peer if it has long been idle."""
        if path.stream is None or now < path.stream.review_at:
            return
        if path.is_stream:
            path.stream.note_use(now)
        path.stream.review_at = now + timing.STREAM_USE_GAP_S / 2
        if self.is_needed(path, now):
            path.dialling_since = inf
        elif now - path.stream.used_at > timing.STREAM_IDLE_S and path.trial is None:
            self._outbox.emit(events.CloseStream(path.name))

    def is_needed(self, path: PeerPath, now: float) -> bool:
        """Return whether the stream to a peer has been in use for so long that UDP evidently does not work."""
        if path.stream is None or now - path.stream.used_at > timing.STREAM_USE_GAP_S:
            return False
        used_s = (now if path.is_stream else path.stream.used_at) - path.stream.used_since
        return used_s >= self._table.timeouts.extend(timing.LAST_RESORT_AFTER_S)
