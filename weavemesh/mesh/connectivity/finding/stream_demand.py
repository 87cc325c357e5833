"""Decides when the path finder opens and closes streams. This module does no I/O.

A *stream* is a TLS connection that carries the datagrams for one peer's WireGuard port and relay ports (see `stream`).
This host dials a stream to a peer only if no other path to it is sound. If this host cannot use any of the
relays that the peer reaches, it also dials one of those relays. The same goes for a relay that forwards nothing.

Peers to which this host has an outbound control link are dialled first. A second connection to such a peer is likely to
succeed, and that peer can often relay packets to all the others.
"""

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.candidate import PathKind
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import Dials, OpenedStream, PeerPath


class StreamDemand:
    """Decides when to open a stream because a peer is unreachable over UDP, and when to close an unused stream."""

    def __init__(self, table: PathTable) -> None:
        self._table = table
        self._paths = table.paths
        self._outbox = table.outbox
        self._dials = FairBucket(burst=timing.STREAM_DIALS_MAX, per_second=timing.STREAM_DIALS_PER_SECOND)

    # -- opening --------------------------------------------------------------------------------------

    def consider(self, path: PeerPath, now: float) -> None:
        """Open any streams that could replace a path that is down, without delay if it last used a stream."""
        if path.tunnel.is_alive:
            # Some path works, and the search has only to find out which.
            return
        # A silent peer is overloaded or does not know this host yet, and TLS handshakes would only add to its load.
        is_due = path.peer_wants_fallback(now) and self._table.is_down_for(path, timing.STREAM_AFTER_S, now)
        if not path.enters_stream and (not is_due or self._leaves_dialling_to_peer(path, now)):
            return
        # A host that has lost UDP soon searches on all its tunnels. Waiting traffic gets its stream before that rush.
        wait_s = timing.STREAM_AFTER_S if now < path.traffic_waits_until else timing.ANY_STREAM_AFTER_S
        is_last_resort = self._table.is_down_for(path, wait_s, now)
        self.dial(path, for_peer=path.name, is_last_resort=is_last_resort, now=now)

        to_relays = [self._paths[relay] for relay in path.relays.announced if relay in self._paths]
        if any(_can_relay_now(to_relay) for to_relay in to_relays):
            return
        dialled_first = sorted(to_relays, key=lambda to_relay: not to_relay.peer.is_dialled)
        for to_relay in dialled_first:
            if self.dial(to_relay, for_peer=path.name, is_last_resort=is_last_resort, now=now):
                break

    def dial_blocked_relay(self, path: PeerPath, now: float) -> None:
        """Dial the relay of a silent tunnel that has returned there, although the relay forwarded nothing over UDP."""
        relay = path.relay
        if relay not in self._paths or not path.works or path.tunnel.is_alive:
            return
        if path.relays.is_blocked(relay, now):
            self.dial(self._paths[relay], for_peer=path.name, is_last_resort=True, now=now)

    def _leaves_dialling_to_peer(self, path: PeerPath, now: float) -> bool:
        """Return whether it is too early for this host to dial the first stream to a new peer.

        A host that joins a large mesh sets up all its tunnels at once. It says that it has no path, and answers checks
        late, just like a host without UDP. Each of its peers would dial it, and delay it further. But a host without
        UDP dials by itself. So the more direct paths show that UDP works here, the longer this host waits for that.
        """
        if path.current is not None or path.first_signal_at is None:
            return False
        direct_paths = sum(other.works_directly for other in self._paths.values())
        if direct_paths <= timing.FEW_DIRECT_PATHS:
            return False
        wait_s = min((direct_paths - timing.FEW_DIRECT_PATHS) * timing.FIRST_DIAL_S_PER_PATH, timing.FIRST_DIAL_S_MAX)
        return now < path.first_signal_at + self._table.timeouts.extend(wait_s)

    def dial(self, path: PeerPath, *, for_peer: PeerName, is_last_resort: bool, now: float) -> bool:
        """Dial a stream if the limits allow it, and return whether they did. The lineage of `for_peer` is charged.

        A peer without an outbound control link may well be behind a firewall. It is dialled only as a last resort, or
        to restore a stream that carried its tunnel.
        """
        if path.stream is not None or not path.peer.reachable:
            return False
        dials = path.dials
        if dials.not_before is not None and now < dials.not_before:
            return False
        if not path.peer.is_dialled:
            had_own_stream = path.enters_stream and path.relay is None
            if not is_last_resort and not had_own_stream:
                return False
            if not self._dials.take(self._table.lineage_of(for_peer), now, count=self._table.timeouts.load_factor()):
                return False
        if dials.since is None:
            dials.since = now
        dials.not_before = now + timing.retry_s(
            now - dials.since, shortest_s=timing.DIAL_INTERVAL_S_MIN, longest_s=timing.DIAL_INTERVAL_S_MAX
        )
        self._outbox.emit(events.OpenStream(path.name))
        return True

    def peer_returned(self, path: PeerPath) -> None:
        """Forget the dials that have failed while the peer was away."""
        path.dials = Dials()

    def changed(self, path: PeerPath, endpoint: Endpoint | None, now: float) -> None:
        """Handle a stream that has been opened at `endpoint`, or closed."""
        if endpoint is None:
            self.closed(path, now)
        else:
            self._opened(path, endpoint, now)

    def _opened(self, path: PeerPath, endpoint: Endpoint, now: float) -> None:
        """Handle a stream that either end has opened. It may lead to the peer itself, and to the peer's relay."""
        path.stream = OpenedStream(endpoint, review_at=now, used_at=now)
        self.check(path, now)
        if not path.peer.relay_ports:
            return
        for other in self._paths.values():
            if other is not path and not other.works:
                other.relays.forget_failure(path.name)
                self._outbox.signal(other.name, wants_reply=True)

    def check(self, path: PeerPath, now: float) -> None:
        """Send a check over the stream to a peer, if that would be a better path."""
        if path.stream is not None and (not path.works or path.kind is PathKind.RELAYED_STREAM):
            self._outbox.send_check(path.name, path.stream.endpoint, now)

    # -- closing --------------------------------------------------------------------------------------

    def closed(self, path: PeerPath, now: float) -> None:
        """Fail all paths that have used the stream to a peer, which has closed."""
        if path.stream is None:
            return
        address = path.stream.endpoint.address
        path.stream = None
        for other in self._paths.values():
            if other.works and other.endpoint is not None and other.endpoint.address == address:
                self._table.mark_down(other, now)

    def tick(self, path: PeerPath, now: float) -> None:
        """Close the stream to a peer if it has long been idle."""
        stream = path.stream
        if stream is None or now < stream.review_at:
            return
        stream.review_at = now + timing.STREAM_REVIEW_INTERVAL_S
        if path.works_over_stream:
            stream.note_use(now)
        if self.is_needed(path, now):
            # If this stream breaks, it must be replaced quickly.
            path.dials.since = None
        elif now - stream.used_at > timing.STREAM_IDLE_S and path.trial is None:
            self._outbox.emit(events.CloseStream(path.name))

    def is_needed(self, path: PeerPath, now: float) -> bool:
        """Return whether the stream to a peer has been in use for so long that UDP evidently does not work."""
        stream = path.stream
        if stream is None or stream.used_since is None or stream.is_idle(now):
            return False
        used_until = now if path.works_over_stream else stream.used_at
        return used_until - stream.used_since >= self._table.timeouts.extend(timing.STREAM_NEEDED_AFTER_S)


def _can_relay_now(to_relay: PeerPath) -> bool:
    """Return whether this host can send requests to a relay without dialling it."""
    return to_relay.stream is not None or (to_relay.works_directly and not to_relay.is_relay_silent)
