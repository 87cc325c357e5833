"""The paths to all peers, and the few ways in which one changes. The parts of `path_finder` share this table."""

from collections.abc import Container
from math import inf

from gossip import FairBucket, PeerName
from weavemesh.mesh.connectivity import events, relay_selection, timing
from weavemesh.mesh.connectivity.outbox import Outbox
from weavemesh.mesh.connectivity.path import Path, PathKind
from weavemesh.mesh.connectivity.peer_path import PeerPath, RelayAllocation, Search
from weavemesh.mesh.limits.lineages import LineageOf
from weavemesh.mesh.limits.timeouts import SharedTimeouts


class PathTable:
    """Ranks, switches and fails the paths of this host. It does no I/O."""

    def __init__(self, name: PeerName, *, outbox: Outbox, timeouts: SharedTimeouts, lineage_of: LineageOf) -> None:
        self.name, self.outbox, self.timeouts, self.lineage_of = name, outbox, timeouts, lineage_of
        self.paths: dict[PeerName, PeerPath] = {}
        self.used: Container[str] = ()
        """The peers whose tunnels carry traffic."""
        self.touched: list[PeerName] = []
        """The peers whose timers must be recomputed."""
        self.urgent_checks = FairBucket(burst=timing.URGENT_CHECKS_MAX, per_second=timing.URGENT_CHECKS_PER_SECOND)

    def is_controlling(self, path: PeerPath) -> bool:
        """Return whether this end of the path chooses its relay and leads its trials."""
        return self.name < path.name

    def first_retry_s(self, path: PeerPath) -> float:
        """Return the shortest interval of a search. It grows with the load, and for idle tunnels with the mesh."""
        idle_s = min(len(self.paths) * timing.IDLE_RETRY_S_PER_PEER, timing.IDLE_RETRY_S_MAX)
        return self.timeouts.extend(timing.RETRY_S + (0.0 if path.name in self.used else idle_s))

    def is_down_for(self, path: PeerPath, seconds: float, now: float) -> bool:
        return now >= path.down_since + self.timeouts.extend(seconds)

    def may_take_over(self, path: PeerPath, new: Path, now: float) -> bool:
        """Return whether a candidate that has just answered replaces a path that is down."""
        if new.relay is not None or (path.endpoint or path.device_endpoint) in (None, new.endpoint):
            return True
        if new.kind is PathKind.DIRECT and path.kind is not PathKind.DIRECT and path.needs_trials:
            return self.is_down_for(path, timing.LAST_RESORT_AFTER_S, now)
        # The last endpoint gets a head start over a stream, and after a restart over all others.
        return (path.current is not None and not new.uses_tcp) or self.is_down_for(path, timing.RELAY_AFTER_S, now)

    def is_better(self, path: PeerPath, new: Path, rtt_s: float, now: float) -> bool:
        """Return whether a candidate is preferable to the current path if neither loses packets."""
        assert path.kind is not None
        if new.kind is not path.kind:
            return new.kind < path.kind
        if new.relay is not None:
            return relay_selection.is_better_relay(self.paths, path.name, new.relay, now, self.lineage_of)
        return new.endpoint == path.former and rtt_s <= (path.rtt_s or inf) + timing.RETURN_RTT_MARGIN_S

    def search(self, path: PeerPath, now: float) -> None:
        """Start the retry schedule from its beginning."""
        self.touched.append(path.name)
        path.search = Search(now)

    def suspect(self, path: PeerPath, now: float) -> None:
        """Treat the current path as failed until it is shown to work, and search for another."""
        self.end_trial(path, now)
        if path.works:
            path.down_since, path.verify_by, path.is_alive = now, inf, False
            path.fallback_at = now + max(self.timeouts.extend(timing.RELAY_AFTER_S), self.first_retry_s(path))
            self.outbox.emit(events.PathsChanged())
            if path.relay is not None:
                path.relays.note_failure(path.relay, now)
        self.search(path, now)

    def suspect_paths_over(self, relay: PeerName, now: float) -> None:
        """Fail every path that reaches `relay` over UDP, because there is no direct path to that relay."""
        for path in self.paths.values():
            if path.relay == relay and path.works and not path.enters_stream:
                self.suspect(path, now)

    def use(self, path: PeerPath, new: Path, now: float, *, is_carrying: bool = False) -> None:
        """Make `new` the working path. With `is_carrying`, the tunnel has just answered over it."""
        self.touched.append(path.name)
        is_back = new.kind is PathKind.DIRECT and path.current is not None and not path.is_direct
        if path.current != new:
            self._leave(path, new, now)
        path.down_since = path.fallback_at = path.verify_by = inf
        path.trial = None
        path.relays.keep_only(new.relay)
        self.outbox.emit(events.PathsChanged())
        if not is_carrying:
            self.set_endpoint(path, send_keepalive=True)
        if new.relay is not None:
            path.relays.failed_at.pop(new.relay, None)
            # Frequent requests tell the peer that this host now sends through the relay.
            path.relays.allocations[new.relay] = RelayAllocation(new.endpoint, now, now, answered_at=now)
        if new.kind is PathKind.DIRECT:
            path.direct_loss = 0.0
            path.schedule_refresh(now)
        else:
            self.suspect_paths_over(path.name, now)
        if is_back or path.is_stream:
            self._retry_paths_over(path, now)
        if path.is_settled:
            path.search = None
        elif path.search is None or path.is_stream:
            # The peer may have ignored earlier checks because it did not know this host yet.
            self.search(path, now)
        if path.is_stream and path.stream is not None:
            path.stream.note_use(now)

    def _leave(self, path: PeerPath, new: Path, now: float) -> None:
        if path.current is not None:
            path.reapply_at = tuple(now + after for after in timing.REAPPLY_AFTER_S)
            path.needs_trials |= not path.works and path.signal.loss is not None
        if path.kind is PathKind.DIRECT and (path.trial or not path.works) and path.former not in path.peer.endpoints:
            path.former = path.endpoint
        if new.kind is PathKind.DIRECT and path.former is not None and path.former.address == new.endpoint.address:
            path.former = None
        path.current, path.since, path.rtt_s = new, now, None

    def _retry_paths_over(self, relay: PeerPath, now: float) -> None:
        """Search again for the paths that the new path to `relay` may improve."""
        if relay.stream is not None and relay.is_direct:
            relay.stream.used_since = inf
        for path in self.paths.values():
            was_cut = path.relay == relay.name and (not path.works or path.kind is PathKind.RELAYED_STREAM)
            if was_cut or (path.loss and relay.name in path.relays.failed_at):
                path.relays.failed_at.pop(relay.name, None)
                self.search(path, now)

    def set_endpoint(self, path: PeerPath, *, send_keepalive: bool = False, renew_session: bool = False) -> None:
        assert path.carrier is not None
        path.device_endpoint = path.carrier.endpoint
        self.outbox.emit(events.SetEndpoint(path.name, path.device_endpoint, send_keepalive, renew_session))

    def end_trial(self, path: PeerPath, now: float) -> None:
        """End any trial, return to the current path, and tell the peer."""
        trial, path.trial = path.trial, None
        if trial is None:
            return
        path.trial_ended_at = now
        path.relays.keep_only(path.relay)
        if trial.tested is not None:
            path.reapply_at = tuple(now + after for after in timing.REAPPLY_AFTER_S)
            # A lossy path might lose the handshake, so it takes over the session of the test.
            renews_session = trial.renews_session and not 0 < trial.loss_before < 1
            self.set_endpoint(path, send_keepalive=True, renew_session=renews_session)
        if trial.tested is not None or self.is_controlling(path):
            self.outbox.signal(path.name)
