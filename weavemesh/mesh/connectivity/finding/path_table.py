"""The paths to all peers, and the transitions between their states (see `path_state`). This module does no I/O.

The parts of `path_finder` share this table. They decide when a transition happens. The table does all that follows
from it: it sets the device and the timers, notes failures, and updates the paths that depend on this one.
"""

from collections.abc import Container

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.finding import networks
from weavemesh.mesh.connectivity.finding.networks import Network, OwnNetworks
from weavemesh.mesh.connectivity.finding.outbox import Outbox
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, Search, Trial
from weavemesh.mesh.connectivity.timers import earliest
from weavemesh.mesh.limits.lineages import LineageOf
from weavemesh.mesh.limits.timeouts import SharedTimeouts


class PathTable:
    """The paths of the host `name`, and what the parts of `path_finder` need to act on them."""

    def __init__(self, name: PeerName, *, outbox: Outbox, timeouts: SharedTimeouts, lineage_of: LineageOf) -> None:
        self.name = name
        self.outbox = outbox
        self.timeouts = timeouts
        self.lineage_of = lineage_of
        self.paths: dict[PeerName, PeerPath] = {}
        self.own = OwnNetworks()
        self.used: Container[str] = ()
        """The peers whose tunnels carry traffic."""
        self.touched: list[PeerName] = []
        """The peers whose timers may have changed. A large mesh cannot afford a pass over all peers for each event."""
        self.urgent_checks = FairBucket(burst=timing.URGENT_CHECKS_MAX, per_second=timing.URGENT_CHECKS_PER_SECOND)

    def touch(self, peer: PeerName) -> None:
        """Note that the deadline of the path to a peer must be computed again."""
        self.touched.append(peer)

    # -- queries --------------------------------------------------------------------------------------

    def is_controlling(self, path: PeerPath) -> bool:
        """Return whether this end of the path chooses its relay and leads its trials."""
        return self.name < path.name

    def network_of(self, path: PeerPath, endpoint: Endpoint) -> Network:
        """Return the network of a peer's direct endpoint: the proven one, or the expected one until it has answered."""
        if (source := path.checked.get(endpoint)) is None:
            return networks.expected_network(self.own, path.peer, endpoint)
        return networks.network_of(self.own, path.peer, endpoint, source=source.address)

    def is_better_network(self, path: PeerPath, endpoint: Endpoint, *, than: Endpoint) -> bool:
        return self.network_of(path, endpoint) < self.network_of(path, than)

    def improves_network(self, path: PeerPath, candidate: Candidate) -> bool:
        """Return whether a candidate and the current path are both direct, and the candidate's network is better."""
        if path.current is None or path.kind is not PathKind.DIRECT or candidate.kind is not PathKind.DIRECT:
            return False
        return self.is_better_network(path, candidate.endpoint, than=path.current.endpoint)

    def is_down_for(self, path: PeerPath, seconds: float, now: float) -> bool:
        """Return whether there has been no path for this long, plus the extra time that busy hosts need."""
        return path.down_since is not None and now >= path.down_since + self.timeouts.extend(seconds)

    def first_round_interval_s(self, path: PeerPath, now: float) -> float:
        """Return the shortest interval of a search. It grows with the load, and for idle tunnels with the mesh."""
        interval_s = timing.ROUND_INTERVAL_S_MIN
        if path.name not in self.used and now >= path.awaited_until:
            interval_s += min(len(self.paths) * timing.IDLE_DELAY_S_PER_PEER, timing.IDLE_DELAY_S_MAX)
        return self.timeouts.extend(interval_s)

    def awaits_first_response(self, path: PeerPath, now: float) -> bool:
        """Return whether a peer is so new that its silence says nothing about the network.

        A peer ignores checks until gossip has told it about this host. That is normally a matter of milliseconds, but
        can take a minute if a crowd of hosts starts on few CPUs. Signals would be ignored too, and they are the most
        expensive way to wait: every host on their route verifies them, which delays the gossip further. Once the peer
        knows this host, its own first check finds the path. So until then, this host neither signals nor falls back.
        """
        if path.current is not None or path.device_endpoint is not None:
            return False
        gossip_delay_s = self.timeouts.gossip_delay_s(len(self.paths))
        return not self.is_down_for(path, timing.FIRST_RESPONSE_S + gossip_delay_s, now)

    # -- a path comes into use ------------------------------------------------------------------------

    def use(self, path: PeerPath, new: Candidate, now: float, *, is_on_device: bool = False) -> None:
        """Make `new` the working path. With `is_on_device`, WireGuard is already using it.

        The peer may itself be the relay of other paths, so this can also fail those, or restart their searches.
        """
        self.touch(path.name)
        is_direct_again = new.kind is PathKind.DIRECT and path.current is not None and not path.works_directly
        if new != path.current:
            self._limit_next_move(path, new, now)
            _replace_current(path, new, now, is_down=not path.works or self._has_peer_left(path, new, now))
        elif now < path.reopened_by:
            path.history.firewall_until = now + timing.FIREWALL_KEPT_S
        path.down_since = None
        path.fallback_at = None
        path.verify_by = None
        path.trial = None
        path.relays.keep_only(new.relay)
        self.outbox.emit(events.PathsChanged())
        if not is_on_device:
            # Only the controlling end can be the first to use a relay, so no handshake from the peer can cross its own.
            is_urgent = new.relay is not None and self.is_controlling(path) and now < path.awaited_until
            self.set_endpoint(path, send_keepalive=True, is_urgent=is_urgent)

        if new.relay is not None:
            path.relays.note_use(new.relay, new.endpoint, now)
        if new.kind is PathKind.DIRECT:
            self._begin_direct_path(path, new.endpoint, now)
        else:
            self.mark_down_paths_through(path.name, now)
        if is_direct_again or new.kind is PathKind.STREAM:
            self._search_again_through(path, now)
        if path.stream is not None and new.kind is PathKind.STREAM:
            path.stream.note_use(now)
        elif path.stream is not None and is_direct_again:
            path.stream.forget_use()

        if path.is_settled:
            path.search = None
        elif path.search is None:
            self.restart_search(path, now)
        elif new.kind is PathKind.STREAM:
            # UDP may work after all: the peer has ignored the earlier checks if it did not know this host yet.
            self.restart_search(path, now)

    def _limit_next_move(self, path: PeerPath, new: Candidate, now: float) -> None:
        """Note how soon a better network may replace `new`, which is about to become the current path."""
        if path.current is None and path.device_endpoint is None:
            path.open_until = now + self.timeouts.extend(timing.FIRST_PATH_OPEN_S)
        elif path.works and self.improves_network(path, new) and not path.is_first_path_open(now):
            path.history.note_better_network(now)

    def _has_peer_left(self, path: PeerPath, new: Candidate, now: float) -> bool:
        """Return whether the peer has seen the direct path fail first, and has taken the tunnel to another address.

        Only the controlling end asks, because it alone can bring the tunnel back.
        """
        if path.endpoint is None or not (path.works_directly and path.trial is None and self.is_controlling(path)):
            return False
        has_moved = new.endpoint == path.device_endpoint and new.endpoint.address != path.endpoint.address
        return has_moved and not (path.is_first_path_open(now) or self.improves_network(path, new))

    def _begin_direct_path(self, path: PeerPath, endpoint: Endpoint, now: float) -> None:
        history = path.history
        history.direct_loss = None
        if history.former is not None and self.is_better_network(path, endpoint, than=history.former):
            # The tunnel would not return there.
            history.former = None
        self.detect_nat(path, endpoint)
        path.schedule_refresh(now)
        path.recheck_at = now + timing.FIRST_RECHECK_S

    def detect_nat(self, path: PeerPath, endpoint: Endpoint) -> None:
        """Conclude from the last response at the path's direct `endpoint` whether a NAT may lie on the way."""
        source = path.checked.get(endpoint)
        is_peer_translated = endpoint not in path.peer.own
        is_this_host_translated = source is None or source.address not in self.own.addresses
        path.has_nat = is_peer_translated or is_this_host_translated

    def _search_again_through(self, to_relay: PeerPath, now: float) -> None:
        """Give a peer that has just become usable as a relay another chance with the paths that it may improve."""
        relay = to_relay.name
        for path in self.paths.values():
            has_lost_relay = path.relay == relay and (not path.works or path.kind is PathKind.RELAYED_STREAM)
            has_failed_to_escape = path.tunnel.heavy_loss is not None and relay in path.relays.failed_at
            if has_lost_relay or has_failed_to_escape:
                path.relays.forget_failure(relay)
                self.restart_search(path, now)

    # -- a path fails ---------------------------------------------------------------------------------

    def mark_down(self, path: PeerPath, now: float) -> None:
        """Treat the current path as failed until it is shown to work, and search for another."""
        self.end_trial(path, now)
        if path.works:
            path.down_since = now
            path.verify_by = None
            path.tunnel.note_silence()
            # The first round of checks gets its time to find a direct path.
            first_round_s = self.first_round_interval_s(path, now)
            path.fallback_at = now + max(self.timeouts.extend(timing.RELAY_AFTER_S), first_round_s)
            self.outbox.emit(events.PathsChanged())
            if path.relay is not None:
                path.relays.note_failure(path.relay, now)
        self.restart_search(path, now)

    def mark_down_paths_through(self, relay: PeerName, now: float) -> None:
        """Fail every path that reaches `relay` over UDP, because there is no direct path to that relay."""
        for path in self.paths.values():
            if path.relay == relay and path.works and not path.enters_stream:
                self.mark_down(path, now)

    def forget(self, path: PeerPath) -> None:
        """Forget a path that is down, so that it no longer reserves its port at its relay."""
        path.current = None

    def peer_returned(self, path: PeerPath, now: float) -> None:
        """Count the time without a path from now, so that a peer that was away gets the chance to answer checks."""
        if not path.works:
            path.down_since = now

    def restart_search(self, path: PeerPath, now: float) -> None:
        """Send a round of checks at once, and start the intervals of rounds and of trials from their shortest."""
        self.touch(path.name)
        path.history.forget_failed_screenings()
        path.search = Search(next_at=now)

    # -- verification ---------------------------------------------------------------------------------

    def verify(self, path: PeerPath, now: float, *, within_s: float = timing.VERIFY_TIMEOUT_S) -> None:
        """Send checks over a direct path that probes cannot judge, and set a deadline for a response.

        A few lost checks thus take the path down. That costs little, because the next response brings it back.
        """
        self.send_verifying_check(path, now)
        timeout_s = self.timeouts.extend(within_s) + (path.rtt_s or 0.0)
        path.verify_by = earliest(path.verify_by, now + timeout_s)

    def send_verifying_check(self, path: PeerPath, now: float) -> None:
        """Send a check of a verification, and schedule the next. Busy hosts wait longer, and so send fewer."""
        assert path.endpoint is not None
        self.outbox.send_check(path.name, path.endpoint, now)
        path.refresh_at = now + self.timeouts.extend(timing.VERIFY_INTERVAL_S)

    def confirm(self, path: PeerPath, now: float) -> None:
        """End any verification, and bring WireGuard back to the path if it has left it."""
        if path.verify_by is None:
            return
        if path.device_endpoint != path.endpoint:
            self.set_endpoint(path)
        path.verify_by = None
        path.schedule_refresh(now)

    # -- trials ---------------------------------------------------------------------------------------

    def begin_trial(self, path: PeerPath, now: float) -> None:
        """Begin the screening. A pending verification goes on until the test, and can still fail the path."""
        path.trial = Trial(next_at=now)
        path.history.require_trials()

    def begin_test(self, path: PeerPath, candidate: Candidate, now: float) -> None:
        """Move the tunnel to the candidate of a trial. The current path stays what it is, in case the test fails."""
        assert path.trial is not None
        path.trial.tested = candidate
        path.verify_by = None
        _schedule_reapplying(path, now)
        self.set_endpoint(path, renew_session=path.trial.renews_session)

    def end_trial(self, path: PeerPath, now: float) -> None:
        """End any trial without a new path, move the tunnel back to the current path, and tell the peer."""
        trial = path.trial
        if trial is None:
            return
        path.trial = None
        path.history.trial_failed_at = now
        path.relays.keep_only(path.relay)
        if trial.tested is not None:
            _schedule_reapplying(path, now)
            # A lossy path might lose the handshake, so it takes over the session of the test.
            is_lossy = trial.loss_before is not None and trial.loss_before != events.TOTAL_LOSS
            self.set_endpoint(path, send_keepalive=True, renew_session=trial.renews_session and not is_lossy)
        if trial.tested is not None or self.is_controlling(path):
            self.outbox.signal(path.name)

    # -- the device -----------------------------------------------------------------------------------

    def set_endpoint(
        self, path: PeerPath, *, send_keepalive: bool = False, renew_session: bool = False, is_urgent: bool = False
    ) -> None:
        """Point WireGuard at the path under test, or else at the current path."""
        assert path.carrier is not None
        path.device_endpoint = path.carrier.endpoint
        self.outbox.emit(events.SetEndpoint(path.name, path.device_endpoint, send_keepalive, renew_session, is_urgent))

    def reapply_endpoint(self, path: PeerPath) -> None:
        """Set the endpoint once more, in case a late packet over the old path has made WireGuard roam back."""
        path.reapply_at = path.reapply_at[1:]
        if path.works:
            self.set_endpoint(path)


def _replace_current(path: PeerPath, new: Candidate, now: float, *, is_down: bool) -> None:
    """Replace the current path, and remember what its end says about the paths to this peer."""
    history = path.history
    if path.current is not None:
        _schedule_reapplying(path, now)
        if is_down:
            history.require_trials()
    has_failed = is_down or path.trial is not None
    if path.kind is PathKind.DIRECT and has_failed and not path.has_former_endpoint:
        history.former = path.endpoint
    # The port does not matter, because a NAT may have changed it.
    if new.kind is PathKind.DIRECT and history.former is not None and history.former.address == new.endpoint.address:
        history.former = None
    history.forget_failed_screenings()
    path.current = new
    path.since = now
    path.rtt_s = None
    path.other_relay_address = None


def _schedule_reapplying(path: PeerPath, now: float) -> None:
    path.reapply_at = tuple(now + after_s for after_s in timing.REAPPLY_AFTER_S)
