"""Sends the connectivity checks that find direct paths to each peer, and keep them open. This module does no I/O.

A check to each of the peer's endpoints is not enough. A NAT admits a packet only from where its own host has sent one,
so both ends must send at about the same time (hole punching). The peer may also be at an endpoint that it does not know
itself. So a search works as in ICE (RFC 8445):

- Each *round* sends a check to all known endpoints. The interval between the rounds doubles.
- From the second round on, a signal over the control links asks the peer for a round of its own. A new peer first
  gets the time to hear of this host (`PathTable.awaits_first_response`).
- A check from the peer *triggers* a check to where it came from.

A response goes to `choice`. The search ends when the path is settled. From then on, only `rechecks` looks for a better
network.
"""

from random import Random

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.finding.fallback import Fallback
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import CANDIDATES_MAX, PeerPath, Search
from weavemesh.mesh.connectivity.finding.stream_demand import StreamDemand
from weavemesh.mesh.limits.fair_queue import FairQueue
from weavemesh.mesh.limits.lineages import is_unproven
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address


class Searches:
    """Runs the searches of all paths, within one rate limit."""

    def __init__(self, table: PathTable, *, fallback: Fallback, streams: StreamDemand, jitter: Random) -> None:
        self._table = table
        self._outbox = table.outbox
        self._fallback = fallback
        self._streams = streams
        self._jitter = jitter
        self._rounds = FairQueue[PeerName](burst=timing.CHECKS_MAX, per_second=timing.CHECKS_PER_SECOND)
        """The peers whose next round is due, but waits for the rate limit."""

    # -- inputs ---------------------------------------------------------------------------------------

    def peer_changed(self, path: PeerPath, before: PathPeer, now: float) -> None:
        """Restart the search if the peer has returned or has a new endpoint, and stop it if it has become hopeless."""
        has_returned = path.peer.reachable and not before.reachable
        has_new_endpoint = any(endpoint not in before.endpoints for endpoint in path.peer.endpoints[:CANDIDATES_MAX])
        if has_returned or has_new_endpoint:
            self._table.restart_search(path, now)
        elif self._is_hopeless(path):
            self._table.touch(path.name)
            path.search = None

    def signal_received(self, path: PeerPath, now: float) -> None:
        """Learn the peer's endpoints, and send a round at once if the peer is sending one or has a new endpoint."""
        has_new_endpoint = False
        # The peer lists its most likely endpoint first, and the endpoint that is learned last is checked first.
        for endpoint in reversed(path.signal.endpoints):
            if path.learn(endpoint):
                has_new_endpoint = True
        if path.search is not None and (path.signal.wants_reply or has_new_endpoint):
            path.search.next_at = now
            # If this round asked for a reply too, the ends would trigger each other's rounds forever.
            path.search.is_quiet = True

    def check_received(self, path: PeerPath, source: Endpoint, now: float) -> None:
        """Send a check to where the peer's check has come from, if its response could improve the path."""
        is_new = path.learn(source)
        # `ConnectivityService` has already answered this check, so packets have flowed in both directions.
        path.postpone_refresh(source, now)
        has_peer_moved = is_new and source != path.endpoint
        # Without the interval, two overloaded hosts could trigger each other's checks forever.
        is_too_soon = path.triggered_check_not_before is not None and now < path.triggered_check_not_before
        is_worth_checking = _is_worth_checking(path, source) or self._may_be_better_network(path, source)
        if has_peer_moved or (is_worth_checking and not is_too_soon):
            path.triggered_check_not_before = now + self._table.timeouts.extend(timing.TRIGGERED_CHECK_INTERVAL_S)
            self._outbox.send_check(path.name, source, now)

    def _may_be_better_network(self, path: PeerPath, source: Endpoint) -> bool:
        """Return whether a check from `source` may be the other end's recheck, on which only this end can act."""
        if not self._table.is_controlling(path) or is_stream_address(source.address) or source == path.endpoint:
            return False
        return source not in path.checked or self._table.improves_network(path, Candidate(PathKind.DIRECT, source))

    # -- timers ---------------------------------------------------------------------------------------

    def tick(self, path: PeerPath, now: float) -> None:
        """If a round is due, send it, queue it behind the rate limit, or end the search."""
        search = path.search
        if search is None or search.next_at is None or now < search.next_at:
            return
        if path.is_settled or self._is_hopeless(path):
            path.search = None
            return
        lineage = self._table.lineage_of(path.name)
        # A round without endpoints still sends a signal.
        cost = max(1, len(path.endpoints_to_check()))
        search.next_at = None
        may_skip_queue = _is_urgent(path, now) and self._table.urgent_checks.take(lineage, now, count=cost)
        if may_skip_queue or self._rounds.admit(path.name, lineage, now, count=cost):
            self._send_round(path, search, now)

    def refresh(self, path: PeerPath, now: float) -> None:
        """Send the check that keeps NATs and firewalls open for a direct path. A missing response fails nothing."""
        if path.verify_by is not None:
            self._table.send_verifying_check(path, now)
            return
        path.schedule_refresh(now)
        if path.works_directly and path.endpoint is not None:
            self._outbox.send_check(path.name, path.endpoint, now)

    def queue_deadline(self) -> float | None:
        """Return when the rate limit allows the next queued round, or None if none is queued."""
        return self._rounds.next_at()

    def serve_queue(self, now: float) -> None:
        """Send the queued rounds that the rate limit now allows."""
        for peer in self._rounds.serve(now):
            self._table.touch(peer)
            path = self._table.paths[peer]
            if path.search is not None:
                self._send_round(path, path.search, now)

    def update_queue(self, peer: PeerName) -> None:
        """Drop a peer's queued round if the peer is gone, or if its search has since ended or been rescheduled."""
        path = self._table.paths.get(peer)
        is_waiting = path is not None and path.search is not None and path.search.next_at is None
        if not is_waiting:
            self._rounds.remove(peer)

    # -- a round --------------------------------------------------------------------------------------

    def _send_round(self, path: PeerPath, search: Search, now: float) -> None:
        for endpoint in path.endpoints_to_check():
            self._outbox.send_check(path.name, endpoint, now)
        if path.works_directly and path.tunnel.is_blocked and path.trial is None:
            # Probes already fail on a blocked path, so only a check can tell when it is cut altogether.
            self._table.verify(path, now)
        self._streams.check(path, now)
        self._fallback.consider(path, now)

        if search.since is None:
            search.since = now
        shortest_s = self._table.first_round_interval_s(path, now)
        # If this host has become busy since the first round, the responses are probably just waiting to be read.
        has_first_round_failed = now >= search.since + shortest_s
        if has_first_round_failed and not search.is_quiet and not self._table.awaits_first_response(path, now):
            self._outbox.signal(path.name, wants_reply=True)
        search.is_quiet = False

        if not path.works and path.peer_wants_fallback(now):
            longest_s = timing.ROUND_INTERVAL_WITHOUT_PATH_S_MAX
        else:
            longest_s = timing.ROUND_INTERVAL_S_MAX
        interval_s = timing.retry_s(now - search.since, shortest_s=shortest_s, longest_s=longest_s)
        search.next_at = now + interval_s * self._jitter.uniform(1.0, timing.ROUND_JITTER_MAX)

    def _is_hopeless(self, path: PeerPath) -> bool:
        """Return whether a peer is unproven and has shown no sign of life, like a Sybil host."""
        has_shown_life = path.peer.reachable or path.current is not None or bool(path.learned)
        return not has_shown_life and is_unproven(self._table.lineage_of(path.name))


def _is_urgent(path: PeerPath, now: float) -> bool:
    """Return whether a round may skip the queue, in which it could wait behind the searches for many absent peers.

    That is for peers that evidently exist: this host has dialled them, has a path to them, or has just lost one.
    """
    if path.peer.is_dialled or path.down_since is None:
        return True
    return path.current is not None and now - path.down_since < timing.URGENT_FOR_S


def _is_worth_checking(path: PeerPath, source: Endpoint) -> bool:
    """Return whether a response from `source` could lead to a better path."""
    if not path.works:
        return True
    if is_stream_address(source.address):
        # A stream to the peer is only better than a stream to a relay, and a trial sends its own checks.
        return path.kind is PathKind.RELAYED_STREAM and not path.history.needs_trials
    if path.history.needs_trials:
        # A trial screens all endpoints that have ever answered. The next round notices when such an endpoint recovers.
        return source not in path.checked
    return not path.works_directly
