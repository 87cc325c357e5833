"""What `path_finder` remembers about the path to one peer. `path_state` has the overview.

`PeerPath` holds the `Candidate` that is the current path, and one part for each activity. Each part names the
module that keeps it.
"""

from collections.abc import Collection
from typing import Final

from msgspec import Struct, field

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import TOTAL_LOSS, Loss, PathView, RelayDistance, SignalMessage, TrialStep
from weavemesh.mesh.connectivity.finding.path_state import PathState
from weavemesh.mesh.connectivity.timers import earliest
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address

CANDIDATES_MAX = 10
"""Maximum number of a peer's endpoints to which connectivity checks are sent at the same time."""
LEARNED_MAX = 6
"""Maximum number of endpoints to remember from a peer's checks and signals. The newest are kept."""
CHECKED_MAX = 6
"""Maximum number of endpoints to remember at which a peer has answered. The newest are kept."""
FAILED_RELAYS_MAX = 8
"""Maximum number of failed relays to remember for one path. The newest are kept."""
ENDPOINTS_SHOWN_MAX = 4
"""Maximum number of unanswered endpoints that `weavemesh status` names."""

_NO_SIGNAL: Final = SignalMessage((), (), (), has_no_path=False, wants_reply=False)
"""What a peer is assumed to say until its first signal: all is well."""


class TunnelReport(Struct):
    """What is known about the tunnel on the current path. `PathFinder` takes it from the prober's reports."""

    is_alive: bool = False
    """True if the tunnel answers, which it may do over another path than the current one."""
    heavy_loss: Loss | None = None
    """None unless the tunnel is blocked, or is in use and its loss is heavy."""
    passed_in_a_row: int = 0
    """Number of probes that have passed since the last lost one, or 0 if there is no loss."""

    @property
    def is_blocked(self) -> bool:
        return self.heavy_loss == TOTAL_LOSS

    def note_silence(self) -> None:
        """Count the tunnel as silent until its next response."""
        self.is_alive = False

    def forget_loss(self) -> None:
        """Forget the loss of a path that the tunnel has left."""
        self.heavy_loss = None


class Search(Struct):
    """The schedule of the rounds of checks and signals that look for a better path. `search` keeps it."""

    next_at: float | None
    """Time of the next round, or None while that round is queued behind the rate limit."""
    since: float | None = None
    """Time of the first round, or None before it."""
    is_quiet: bool = True
    """True if the next round sends no signal, because it is the first or because the peer has triggered it."""


class RelayAllocation(Struct):
    """An allocation that this host holds or has requested at a relay, for traffic to and from one peer."""

    endpoint: Endpoint
    """The relay's port that this host uses for the peer."""
    started_at: float
    next_at: float
    """When to send the next request."""
    answered_at: float | None = None
    """When the relay has last answered, or None if it never has."""
    both_allocated: bool = False
    """True if the peer holds an allocation there too, so that the relay forwards."""
    other_uses_stream: bool = False
    """True if the peer reaches the relay over a stream."""

    def candidate(self, relay: PeerName) -> Candidate:
        """Return the candidate that this allocation provides."""
        uses_tcp = self.other_uses_stream or is_stream_address(self.endpoint.address)
        return Candidate(PathKind.RELAYED_STREAM if uses_tcp else PathKind.RELAYED, self.endpoint, relay)


class Relays(Struct):
    """The relays that could carry the path to one peer. `relay_client` keeps this."""

    announced: dict[PeerName, RelayDistance] = field(default_factory=dict)
    """The peer's distance to each relay that it reaches, from its last signal."""
    allocations: dict[PeerName, RelayAllocation] = field(default_factory=dict)
    failed_at: dict[PeerName, float] = field(default_factory=dict)
    """The time of each relay's last failure, oldest first."""
    blocked: dict[PeerName, "Avoidance"] = field(default_factory=dict)
    """The relays that have answered but forwarded nothing over UDP, each with the latest period in which to use TCP."""

    def is_announced_over_stream(self, relay: PeerName) -> bool:
        return relay in self.announced and self.announced[relay].uses_stream

    def note_failure(self, relay: PeerName, now: float) -> None:
        """Record that a relay has failed, and drop its allocation."""
        self.allocations.pop(relay, None)
        self.forget_failure(relay)
        self.failed_at[relay] = now
        if len(self.failed_at) > FAILED_RELAYS_MAX:
            oldest = next(iter(self.failed_at))
            del self.failed_at[oldest]

    def forget_failure(self, relay: PeerName) -> None:
        self.failed_at.pop(relay, None)

    def note_silence(self, relay: PeerName, now: float, *, is_blocked: bool) -> None:
        """Record that the tunnel is silent through a relay that both ends reach over UDP.

        The relay's kernel may forward nothing although its agent answers. Over a stream, that agent forwards by itself.
        A relay that was recently blocked gets no second wait for a handshake.
        """
        self.blocked = {name: period for name, period in self.blocked.items() if period.is_recent(now)}
        if (is_blocked or relay in self.blocked) and not self.is_blocked(relay, now):
            self.blocked[relay] = _next_avoidance(self.blocked.get(relay), now)

    def is_blocked(self, relay: PeerName, now: float) -> bool:
        return relay in self.blocked and now < self.blocked[relay].until

    def note_use(self, relay: PeerName, endpoint: Endpoint, now: float) -> None:
        """Record that the path now leads through a relay.

        The allocation starts afresh, so its requests are frequent again. They tell the peer at once to follow.
        """
        self.forget_failure(relay)
        self.allocations[relay] = RelayAllocation(endpoint, started_at=now, next_at=now, answered_at=now)

    def keep_only(self, kept: PeerName | None) -> None:
        """Drop all other allocations. They expire at their relays, which still deliver the packets in flight."""
        self.allocations = {relay: allocation for relay, allocation in self.allocations.items() if relay == kept}


class OpenedStream(Struct):
    """An open stream to a peer. It is in use if it carries the tunnel to that peer, or relayed traffic."""

    endpoint: Endpoint
    """The loopback endpoint at which WireGuard's packets enter the stream."""
    review_at: float
    used_at: float
    """Time at which the stream was last seen in use, or at which it was opened if it has not been used."""
    used_since: float | None = None
    """When the stream last came into use after being idle, or None if no use counts."""

    def note_use(self, now: float) -> None:
        if self.used_since is None or self.is_idle(now):
            self.used_since = now
        self.used_at = now

    def forget_use(self) -> None:
        """Stop counting the use so far as evidence that UDP is blocked."""
        self.used_since = None

    def is_idle(self, now: float) -> bool:
        return now - self.used_at > timing.STREAM_USE_GAP_S


class Dials(Struct):
    """The back-off of the attempts to open a stream to one peer. `stream_demand` keeps it."""

    since: float | None = None
    """Time of the first attempt, or None if the next attempt counts as the first."""
    not_before: float | None = None
    """Earliest time of the next attempt, or None if it need not wait."""


class Trial(Struct):
    """An attempt to replace a working path. `trials` keeps it."""

    next_at: float
    """During the screening, the time of its next round. Afterwards, the time at which the step has failed."""
    step: TrialStep = TrialStep.SCREENING
    rounds: int = 0
    """Number of rounds that the screening has sent."""
    checks: dict[Endpoint, list[int]] = field(default_factory=dict)
    """The nonces of the checks that were sent to each candidate."""
    rtts: dict[int, float] = field(default_factory=dict)
    """The round-trip time of each answered check, by nonce."""
    has_loss_ceased: bool = False
    """True if the current path had stopped losing probes when the screening ended.

    This is decided once, because the other end acts on what this end has signalled.
    """
    tested: Candidate | None = None
    """The candidate that carries the tunnel for now, or None before the test."""
    loss_before: Loss | None = None
    """The heavy loss of the current path when the test began. None if the trial only seeks a preferred path."""
    renews_session: bool = False
    """True if this end has started a new WireGuard session for the test."""


class Avoidance(Struct, frozen=True):
    """A period in which some paths are not tried, because such a path has lost packets or has not lasted."""

    since: float
    duration_s: float

    @property
    def until(self) -> float:
        return self.since + self.duration_s

    def is_recent(self, now: float) -> bool:
        return now - timing.AVOID_RESET_AFTER_S < self.until


def _next_avoidance(last: Avoidance | None, now: float) -> Avoidance:
    """Return a period of 30 s, or of 2, 8 and then 10 minutes if the last one was recent."""
    if last is not None and last.is_recent(now):
        return Avoidance(now, min(timing.AVOID_FACTOR * last.duration_s, timing.AVOID_S_MAX))
    return Avoidance(now, timing.AVOID_S_MIN)


class FailedScreenings(Struct, frozen=True):
    """A series of trials whose screenings have found no candidate to test."""

    first_at: float
    retry_at: float
    """Earliest time of the next trial."""


class PathHistory(Struct):
    """What earlier failures have taught about the paths to one peer."""

    needs_trials: bool = False
    """True if a response to a check is no longer enough to replace a working path.

    A path that answers checks may still lose the tunnel's packets. Returning to it on each response would break the
    tunnel again and again. So once either end has seen a path fail, a better path must pass a trial.

    This never expires, because a firewall or a bad link does not either, and a trial of a sound path loses no packet.
    Signals carry it, so it survives the restart of one agent.
    """
    avoided: dict[PathKind, Avoidance] = field(default_factory=dict)
    """The latest avoidance of each kind, also after it has ended. Only the controlling end avoids paths."""
    trial_failed_at: float | None = None
    """When a trial has last ended without a new path, or None if none has."""
    failed_screenings: FailedScreenings | None = None
    """None unless a screening has failed since the path or its circumstances last changed."""
    direct_loss: Loss | None = None
    """The loss because of which the direct path was left or rejected, or None. `weavemesh status` shows it."""
    former: Endpoint | None = None
    """The direct endpoint that failed first, or None. It was once the fastest, so it may be worth returning to."""
    failed_test: Candidate | None = None
    """The candidate that has last failed its test in the tunnel, or None if none has."""
    firewall_until: float = 0.0
    """Until when the direct path is taken to cross a firewall that soon forgets it."""
    hold_down: Avoidance | None = None
    """The period after the last move to a better network, in which no other follows. None before the first move."""

    def require_trials(self) -> None:
        self.needs_trials = True

    def note_failed_screening(self, now: float) -> None:
        """Postpone the next trial by as long as screenings have been failing, so that the pause keeps doubling.

        The first failure thus postpones nothing. The second trial must follow soon, because it also tries a stream.
        """
        first_at = now if self.failed_screenings is None else self.failed_screenings.first_at
        pause_s = timing.retry_s(now - first_at, shortest_s=0.0, longest_s=timing.SCREENING_PAUSE_S_MAX)
        self.failed_screenings = FailedScreenings(first_at, retry_at=now + pause_s)

    def forget_failed_screenings(self) -> None:
        self.failed_screenings = None

    def is_avoided(self, kind: PathKind, now: float) -> bool:
        return kind in self.avoided and now < self.avoided[kind].until

    def avoid(self, kind: PathKind, now: float) -> None:
        """Avoid a kind of path for 30 s, or after repeated failures for 2, 8 and then 10 minutes.

        The whole kind is avoided, because each failed test loses packets, and there may be many such paths.
        """
        self.avoided[kind] = _next_avoidance(self.avoided.get(kind), now)

    def is_held_down(self, now: float) -> bool:
        return self.hold_down is not None and now < self.hold_down.until

    def has_moved_recently(self, now: float) -> bool:
        """Return whether the tunnel has recently moved to a better network."""
        return self.hold_down is not None and self.hold_down.is_recent(now)

    def note_better_network(self, now: float) -> None:
        """Hold back the next move to a better network, ever longer, so that a link that keeps failing is left alone."""
        self.hold_down = _next_avoidance(self.hold_down, now)


class PeerPath(Struct):
    """The current path to one peer, and the efforts to find a better one."""

    name: PeerName
    peer: PathPeer

    # These fields are the state of the path. The transitions of `PathTable` change them.
    current: Candidate | None = None
    """The path in use, even if it is down. None if no path has been found."""
    down_since: float | None = 0.0
    """When the current path failed, or the peer appeared or returned. None while the path works."""
    since: float | None = None
    """When the current path came into use. None until a path has been found."""
    open_until: float | None = None
    """Until when a better network replaces the first path without a trial. None unless this agent began the tunnel."""
    verify_by: float | None = None
    """When the path goes down unless it has answered a check. None unless it is being verified."""
    trial: Trial | None = None
    reapply_at: tuple[float, ...] = ()
    """The remaining times at which to set the endpoint again after a switch."""

    # These fields hold what `PathFinder` has been told.
    tunnel: TunnelReport = field(default_factory=TunnelReport)
    rtt_s: float | None = None
    """The round-trip time of the current path, or None until it has been measured."""
    device_endpoint: Endpoint | None = None
    """The peer's endpoint on the WireGuard device, as last set or read. None until either has happened."""
    signal: SignalMessage = _NO_SIGNAL
    """The peer's last signal."""
    signal_at: float | None = None
    """When that signal arrived, or None if none has."""
    first_signal_at: float | None = None
    """When the peer's first signal arrived, or None if none has."""
    learned: tuple[Endpoint, ...] = ()
    """Endpoints from the peer's checks and signals, newest first."""
    checked: dict[Endpoint, Endpoint] = field(default_factory=dict)
    """Maps each endpoint at which the peer has answered a check to the source that it saw, newest first."""
    has_nat: bool = True
    """True if either end may be behind a NAT."""
    answered_at: float | None = None
    """When the tunnel has last answered a probe, or None if it never has."""
    reopened_by: float = 0.0
    """Until when a return of the failed path means that a firewall had forgotten it."""
    awaited_until: float = 0.0
    """Until when somebody is taken to be waiting for the tunnel, although it is not in use."""
    traffic_waits_until: float = 0.0
    """The same, but only if this host has seen the traffic itself. Neither probes nor the peer's signals set it."""

    # These fields belong to the activities. A time is None while nothing is due.
    search: Search | None = None
    """The running search, or None if there is nothing to look for."""
    triggered_check_not_before: float | None = None
    """Earliest time at which an incoming check may trigger another check in return."""
    refresh_at: float | None = None
    """When to send the next check over a direct path, as a keepalive or to verify it."""
    recheck_at: float | None = None
    """When to check the peer's endpoints in better networks than that of the direct path."""
    fallback_at: float | None = None
    """When to try relays and streams again."""
    relays: Relays = field(default_factory=Relays)
    is_relay_silent: bool = False
    """True if a firewall may be blocking the UDP ports on which this peer relays traffic for others."""
    other_relay_address: IPAddress | None = None
    """Where those ports have answered since, unless that is the address of the direct path."""
    stream: OpenedStream | None = None
    dials: Dials = field(default_factory=Dials)
    history: PathHistory = field(default_factory=PathHistory)

    # -- the current path -----------------------------------------------------------------------------

    @property
    def state(self) -> PathState:
        if self.down_since is not None:
            return PathState.NO_PATH if self.current is None else PathState.DOWN
        if self.trial is not None:
            return PathState.ON_TRIAL
        return PathState.WORKING if self.verify_by is None else PathState.VERIFYING

    @property
    def works(self) -> bool:
        """Whether the state is WORKING, VERIFYING or ON_TRIAL. This includes a blocked path."""
        return self.down_since is None

    @property
    def kind(self) -> PathKind | None:
        """The kind of the current path. Like `endpoint` and `relay`, it stays while the path is down."""
        return None if self.current is None else self.current.kind

    @property
    def endpoint(self) -> Endpoint | None:
        return None if self.current is None else self.current.endpoint

    @property
    def relay(self) -> PeerName | None:
        return None if self.current is None else self.current.relay

    @property
    def works_directly(self) -> bool:
        return self.works and self.kind is PathKind.DIRECT

    @property
    def works_through_relay(self) -> bool:
        return self.works and self.relay is not None

    @property
    def works_over_stream(self) -> bool:
        """Whether the working path is the stream to the peer itself."""
        return self.works and self.kind is PathKind.STREAM

    @property
    def carrier(self) -> Candidate | None:
        """The path that WireGuard should use now: the one under test, or else the current one."""
        if self.trial is not None and self.trial.tested is not None:
            return self.trial.tested
        return self.current

    @property
    def has_former_endpoint(self) -> bool:
        """Whether the peer still publishes the direct endpoint that failed first, so that it may recover."""
        return self.history.former in self.peer.endpoints

    @property
    def is_settled(self) -> bool:
        """Whether there is no better path to search for."""
        return self.works_directly and self.tunnel.heavy_loss is None and not self.has_former_endpoint

    @property
    def enters_stream(self) -> bool:
        """Whether WireGuard sends the peer's packets into a stream, which leads to the peer or to a relay."""
        endpoint = self.endpoint or self.device_endpoint
        return endpoint is not None and is_stream_address(endpoint.address)

    @property
    def relay_address(self) -> IPAddress | None:
        """The address at which this host can use this peer as a relay. None without a direct path or a stream."""
        is_udp_usable = self.works_directly and not self.is_relay_silent
        if self.stream is not None and not is_udp_usable:
            return self.stream.endpoint.address
        if self.current is not None and self.current.kind is PathKind.DIRECT:
            return self.other_relay_address or self.current.endpoint.address
        return None

    def note_relay_response(self, address: IPAddress) -> None:
        """Record that this peer's relay ports have answered over UDP."""
        if self.endpoint is not None and address == self.endpoint.address:
            self.other_relay_address = None
        elif self.is_relay_silent:
            self.other_relay_address = address
        self.is_relay_silent = False

    def is_first_path_open(self, now: float) -> bool:
        """Return whether the responses to a new tunnel's first checks are still coming in, and nothing has failed."""
        return self.open_until is not None and now < self.open_until and not self.history.needs_trials

    def allocated_relays(self) -> tuple[PeerName, ...]:
        """Return the relays with an allocation for this peer: the relay in use first, then the rest, newest first."""
        newest_first = reversed(self.relays.allocations)
        return tuple(sorted(newest_first, key=lambda relay: relay != self.relay))

    # -- what the peer says ---------------------------------------------------------------------------

    @property
    def has_signalled_since_failure(self) -> bool:
        """Whether the path is down, and a signal since then has shown that the peer's agent is responsive."""
        return self.down_since is not None and self.signal_at is not None and self.signal_at >= self.down_since

    def has_recent_signal(self, now: float) -> bool:
        return self.signal_at is not None and now < self.signal_at + timing.SIGNAL_LIFETIME_S

    def peer_wants_fallback(self, now: float) -> bool:
        """Return whether the peer has just said that it has no path, or that it holds allocations at relays."""
        return self.has_recent_signal(now) and (self.signal.has_no_path or bool(self.signal.allocations))

    # -- loss -----------------------------------------------------------------------------------------

    @property
    def own_loss(self) -> Loss | None:
        """Return the heavy loss that this end sees, if any.

        The prober's figure covers half a minute, so it stays high long after a burst of loss. It would make a trial
        leave a path that has recovered. So the screening also finds out whether the loss is over.
        """
        is_over = self.trial is not None and self.trial.step is TrialStep.SCREENED and self.trial.has_loss_ceased
        return None if is_over else self.tunnel.heavy_loss

    def worst_loss(self, now: float) -> Loss | None:
        """Return the heavy loss that either end sees. Only the sender notices if just large packets are lost."""
        peer_loss = self.signal.heavy_loss if self.has_recent_signal(now) else None
        return max((loss for loss in (self.own_loss, peer_loss) if loss is not None), default=None)

    def is_trial_postponed(self, now: float) -> bool:
        """Return whether failed screenings hold back the next trial. A blocked tunnel cannot afford to wait."""
        failed = self.history.failed_screenings
        return failed is not None and now < failed.retry_at and self.worst_loss(now) != TOTAL_LOSS

    # -- the peer's endpoints -------------------------------------------------------------------------

    def endpoints_to_check(self) -> list[Endpoint]:
        """Return the direct endpoint in use, then the learned ones, then those in the peer's record."""
        used = [self.endpoint] if self.kind is PathKind.DIRECT and self.endpoint else []
        published = self.peer.endpoints[:CANDIDATES_MAX]
        distinct = dict.fromkeys((*used, *self.learned, *published))
        return list(distinct)[:CANDIDATES_MAX]

    def learn(self, endpoint: Endpoint) -> bool:
        """Remember a direct endpoint of the peer, and return whether it was previously unknown."""
        if is_stream_address(endpoint.address):
            return False
        is_new = endpoint not in self.learned and endpoint not in self.peer.endpoints
        newest_first = dict.fromkeys((endpoint, *self.learned))
        self.learned = tuple(newest_first)[:LEARNED_MAX]
        return is_new

    def note_answer(self, endpoint: Endpoint, *, observed: Endpoint) -> None:
        """Record that the peer has answered a check to `endpoint`, which it saw coming from `observed`."""
        self.checked.pop(endpoint, None)
        self.checked = {endpoint: observed, **self.checked}
        if len(self.checked) > CHECKED_MAX:
            # The endpoint in use stays, because its source tells the network of the path.
            oldest = next(answered for answered in reversed(self.checked) if answered != self.endpoint)
            del self.checked[oldest]

    # -- timers ---------------------------------------------------------------------------------------

    def schedule_refresh(self, now: float) -> None:
        if self.has_nat:
            interval_s = timing.REFRESH_INTERVAL_S
        elif now < self.history.firewall_until:
            interval_s = timing.REFRESH_BEHIND_FIREWALL_S
        else:
            interval_s = timing.REFRESH_WITHOUT_NAT_S
        # The time is rounded down to a whole second, so that the checks to many peers share a wake-up.
        self.refresh_at = now // 1 + interval_s

    def note_unanswered_traffic(self, now: float, *, is_only_handshake: bool) -> None:
        self.awaited_until = now + timing.AWAITED_FOR_S
        if not is_only_handshake:
            self.traffic_waits_until = self.awaited_until

    def note_silence_after_pause(self, now: float) -> None:
        """Note that a firewall may have forgotten the path, if its tunnel had paused before it stopped answering.

        Such a firewall cannot be told from an open port in advance. It shows when the path comes back at once, because
        a signal has made the peer send a packet.
        """
        if self.answered_at is not None and now > self.answered_at + timing.REFRESH_BEHIND_FIREWALL_S:
            self.reopened_by = now + timing.REOPENED_WITHIN_S

    def postpone_refresh(self, endpoint: Endpoint | None, now: float) -> None:
        """Postpone the check that keeps firewalls open for the direct path, because traffic has just done so.

        Behind a NAT the check is never postponed, since it also reveals whether the NAT's mapping has changed.
        """
        if not self.has_nat and self.works_directly and self.verify_by is None and endpoint == self.endpoint:
            self.schedule_refresh(now)

    def deadline(self) -> float | None:
        """Return the time of the earliest pending timer for this path, or None if there is none."""
        times = [self.fallback_at, self.verify_by, self.refresh_at, self.recheck_at, *self.reapply_at]
        if self.search is not None:
            times.append(self.search.next_at)
        if self.trial is not None:
            times.append(self.trial.next_at)
        if self.stream is not None:
            times.append(self.stream.review_at)
        times += [allocation.next_at for allocation in self.relays.allocations.values()]
        return earliest(*times)

    # -- status ---------------------------------------------------------------------------------------

    def view(self, own: Collection[IPAddress]) -> PathView:
        """Return a snapshot for `weavemesh status`. `own` holds this host's addresses, or is empty if unknown."""
        reason = "" if self.works_directly else self._why_not_direct(own)
        loss = self.tunnel.heavy_loss if self.works_directly else self.history.direct_loss
        share = None if loss is None else loss.share
        is_proven_direct = self.works_directly and self.endpoint in self.checked
        return PathView(self.current, self.since, reason, direct_loss=share, is_proven_direct=is_proven_direct)

    def _why_not_direct(self, own: Collection[IPAddress]) -> str:
        if self.kind is PathKind.DIRECT:
            return "the direct path no longer answers"
        if self.history.direct_loss == TOTAL_LOSS:
            return "its UDP port is open, but WireGuard's packets are dropped"
        if self.history.direct_loss is not None:
            return f"it lost {100 * self.history.direct_loss.share:.0f} % of the packets"
        tried = self.endpoints_to_check()
        if not tried:
            return "it announces no endpoint, and has not reached this host"
        versions = {endpoint.address.version for endpoint in tried}
        if own and versions.isdisjoint(address.version for address in own):
            version = versions.pop()
            return f"it has only IPv{version} endpoints, and this host has no IPv{version}"
        shown = ", ".join(endpoint.text() for endpoint in tried[:ENDPOINTS_SHOWN_MAX])
        others = " and others" if len(tried) > ENDPOINTS_SHOWN_MAX else ""
        return f"no answer from {shown}{others}"
