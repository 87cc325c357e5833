"""The state that `path_finder` keeps for the path to one peer."""

from collections.abc import Collection
from math import inf

from msgspec import Struct, field

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.events import PathView, SignalMessage, TrialStep
from weavemesh.mesh.connectivity.path import Path, PathKind
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address

CANDIDATES_MAX = 10
"""Maximum number of a peer's endpoints to which connectivity checks are sent at the same time."""
LEARNED_MAX = 6
"""Maximum number of endpoints to remember from a peer's checks and signals. The newest are kept."""
FAILED_RELAYS_MAX = 8


class Search(Struct):
    """The schedule of the rounds of checks and signals that look for a better path."""

    next_at: float
    """Time of the next round, or `inf` while that round is queued behind the rate limit."""
    since: float = inf
    """Time of the first round."""
    is_quiet: bool = True
    """True if the next round sends no signal, because it is the first or because the peer has triggered it."""


class RelayAllocation(Struct):
    """An allocation that this host holds or has requested at a relay, for traffic to and from one peer."""

    endpoint: Endpoint
    started_at: float
    next_at: float
    answered_at: float = -inf
    both_allocated: bool = False
    other_uses_stream: bool = False

    def path(self, relay: PeerName) -> Path:
        """Return the path that this allocation provides."""
        uses_tcp = self.other_uses_stream or is_stream_address(self.endpoint.address)
        return Path(PathKind.RELAYED_STREAM if uses_tcp else PathKind.RELAYED, self.endpoint, relay)


class Relays(Struct):
    """The state of relay selection for the path to one peer."""

    announced: dict[PeerName, float] = field(default_factory=dict)
    """The peer's round-trip time to each relay that it reaches directly."""
    allocations: dict[PeerName, RelayAllocation] = field(default_factory=dict)
    failed_at: dict[PeerName, float] = field(default_factory=dict)
    """The time of each relay's last failure, oldest first."""

    def note_failure(self, relay: PeerName, now: float) -> None:
        """Record that a relay has failed, and drop its allocation."""
        self.allocations.pop(relay, None)
        self.failed_at.pop(relay, None)
        self.failed_at[relay] = now
        if len(self.failed_at) > FAILED_RELAYS_MAX:
            del self.failed_at[next(iter(self.failed_at))]

    def keep_only(self, kept: PeerName | None) -> None:
        """Drop all other allocations. They expire at their relays, which still deliver the packets in flight."""
        self.allocations = {relay: allocation for relay, allocation in self.allocations.items() if relay == kept}


class OpenedStream(Struct):
    """An open stream to a peer. It is in use if it carries the tunnel to that peer or relayed traffic."""

    endpoint: Endpoint
    review_at: float
    used_at: float
    """Time at which the stream was last seen in use, or at which it was opened if it has not been used."""
    used_since: float = inf
    """When the stream last came into use after being idle, or `inf` if no use has been recorded."""

    def note_use(self, now: float) -> None:
        if now - self.used_at > timing.STREAM_USE_GAP_S or self.used_since == inf:
            self.used_since = now
        self.used_at = now


class Trial(Struct):
    """An attempt to replace a working path (see `trials`)."""

    next_at: float
    step: TrialStep = TrialStep.SCREENING
    rounds: int = 0
    checks: dict[Endpoint, list[int]] = field(default_factory=dict)
    """The nonces of the checks that were sent to each candidate."""
    rtts: dict[int, float] = field(default_factory=dict)
    """The round-trip time of each answered check, by nonce."""
    tested: Path | None = None
    """The candidate that carries the tunnel for now."""
    loss_before: float = 0.0
    renews_session: bool = False


class PeerPath(Struct):
    """The current path to one peer, and the efforts to find a better one. `PathTable` changes the path."""

    name: PeerName
    peer: PathPeer
    current: Path | None = None
    """The path in use. After it has failed, WireGuard keeps sending over it until another path is known to work."""
    down_since: float = 0.0
    """When the current path failed, or the peer appeared or returned. It is `inf` while the path works."""
    since: float | None = None
    """Time at which the current path came into use."""
    rtt_s: float | None = None
    is_alive: bool = False
    """True if the tunnel answers, which it may do over another path than the current one."""
    loss: float = 0.0
    """The tunnel's loss if that is heavy, and otherwise 0. It is 1 if checks pass but the tunnel carries nothing."""
    lost_at: float = -inf
    direct_loss: float = 0.0
    """The loss because of which the direct path was left or rejected."""
    device_endpoint: Endpoint | None = None
    """The peer's endpoint on the WireGuard device, where it roams, and survives a restart of the agent."""
    former: Endpoint | None = None
    """The direct endpoint that was left first. It was once the fastest to respond, so it may be worth returning to."""

    learned: tuple[Endpoint, ...] = ()
    """Endpoints from the peer's checks and signals, newest first."""
    checked: dict[Endpoint, Endpoint] = field(default_factory=dict)
    """Maps each endpoint at which the peer has answered a check to the source that it saw, newest first."""
    has_nat: bool = True
    """True if either end may be behind a NAT."""
    signal: SignalMessage = SignalMessage((), (), (), has_no_path=False, wants_reply=False, loss=0.0)
    """The peer's last signal."""
    signal_at: float = -inf

    search: Search | None = None
    relays: Relays = field(default_factory=Relays)
    stream: OpenedStream | None = None
    is_relay_silent: bool = False
    """True if a firewall may be blocking the UDP ports on which this peer relays traffic for others."""
    trial: Trial | None = None
    needs_trials: bool = False
    """True if a path to the peer has failed before, so that a working path is left only after a trial."""
    avoided: dict[PathKind, tuple[float, float]] = field(default_factory=dict)
    """When each kind of path last lost packets in the tunnel, and for how many seconds it is therefore avoided."""

    fallback_at: float = inf
    """When to consider relays and streams."""
    verify_by: float = inf
    """When the direct path counts as failed unless it has answered a check, because WireGuard has left it."""
    refresh_at: float = inf
    reapply_at: tuple[float, ...] = ()
    triggered_check_at: float = -inf
    """Earliest time at which an incoming check may trigger another check in return."""
    trial_ended_at: float = -inf
    dialling_since: float = inf
    dial_at: float = -inf
    """Earliest time at which a stream to the peer may be dialled again."""

    @property
    def works(self) -> bool:
        return self.down_since == inf

    @property
    def kind(self) -> PathKind | None:
        return None if self.current is None else self.current.kind

    @property
    def endpoint(self) -> Endpoint | None:
        return None if self.current is None else self.current.endpoint

    @property
    def relay(self) -> PeerName | None:
        return None if self.current is None else self.current.relay

    @property
    def is_direct(self) -> bool:
        return self.works and self.kind is PathKind.DIRECT

    @property
    def is_relayed(self) -> bool:
        return self.works and self.relay is not None

    @property
    def is_stream(self) -> bool:
        return self.works and self.kind is PathKind.STREAM

    @property
    def carrier(self) -> Path | None:
        """The path that WireGuard should use now: the one under test, or else the current one."""
        return (self.trial and self.trial.tested) or self.current

    @property
    def is_settled(self) -> bool:
        """Whether there is no better path to search for."""
        return self.is_direct and not self.loss and self.former not in self.peer.endpoints

    @property
    def enters_stream(self) -> bool:
        """Whether WireGuard sends the peer's packets into a stream, which leads to the peer or to a relay."""
        endpoint = self.endpoint or self.device_endpoint
        return endpoint is not None and is_stream_address(endpoint.address)

    @property
    def relay_address(self) -> IPAddress | None:
        """The address at which this host can use this peer as a relay. None without a direct path or a stream."""
        if self.stream is not None and (self.is_relay_silent or not self.is_direct):
            return self.stream.endpoint.address
        return self.current.endpoint.address if self.current and self.kind is PathKind.DIRECT else None

    def schedule_refresh(self, now: float) -> None:
        # The checks of one second share a wake-up.
        self.refresh_at = now // 1 + (timing.REFRESH_INTERVAL_S if self.has_nat else timing.REFRESH_WITHOUT_NAT_S)

    def postpone_refresh(self, endpoint: Endpoint | None, now: float) -> None:
        """Postpone the check that keeps firewalls open for the direct path, because traffic has just done so.

        Behind a NAT the check is never postponed, since it also reveals whether the NAT's mapping has changed.
        """
        if not self.has_nat and self.is_direct and endpoint == self.endpoint:
            self.schedule_refresh(now)

    def deadline(self) -> float:
        """Return the time of the earliest pending timer for this path, or `inf` if there is none."""
        timed = (self.search, self.trial, *self.relays.allocations.values())
        return min(
            self.fallback_at,
            self.verify_by,
            self.refresh_at,
            inf if self.stream is None else self.stream.review_at,
            *self.reapply_at,
            *(part.next_at for part in timed if part is not None),
        )

    def is_asked(self, now: float) -> bool:
        """Return whether the peer has just said that it has no direct path either."""
        is_recent = now < self.signal_at + timing.ANSWER_TIMEOUT_S
        return is_recent and (self.signal.has_no_path or bool(self.signal.allocations))

    def is_avoided(self, kind: PathKind, now: float) -> bool:
        return kind in self.avoided and now < sum(self.avoided[kind])

    def ongoing_loss(self, now: float) -> float:
        """Return the heavy loss, or 0 if it has ceased during a screening."""
        is_screened = self.trial is not None and self.trial.step is TrialStep.SCREENED
        return 0.0 if is_screened and now > self.lost_at + timing.TRIAL_PACKETS * timing.TRIAL_INTERVAL_S else self.loss

    def candidates(self) -> list[Endpoint]:
        """Return the endpoints to check: the one in use, then the learned ones, then those in the peer's record."""
        used = [self.endpoint] if self.kind is PathKind.DIRECT and self.endpoint else []
        published = self.peer.endpoints[:CANDIDATES_MAX]
        return list(dict.fromkeys((*used, *self.learned, *published)))[:CANDIDATES_MAX]

    def learn(self, endpoint: Endpoint) -> bool:
        """Remember a candidate endpoint for the peer, and return whether it was previously unknown."""
        if is_stream_address(endpoint.address):
            return False
        is_new = endpoint not in self.learned and endpoint not in self.peer.endpoints
        self.learned = tuple(dict.fromkeys((endpoint, *self.learned)))[:LEARNED_MAX]
        return is_new

    def note_answer(self, endpoint: Endpoint, *, observed: Endpoint) -> None:
        self.checked.pop(endpoint, None)
        self.checked = dict([(endpoint, observed), *self.checked.items()][:LEARNED_MAX])

    def allocated_relays(self) -> tuple[PeerName, ...]:
        """Return the relays with an allocation for this peer: the relay in use first, then the rest, newest first."""
        newest_first = reversed(self.relays.allocations)
        return tuple(sorted(newest_first, key=lambda relay: relay != self.relay))

    def view(self, own: Collection[IPAddress]) -> PathView:
        """Return a snapshot for `weavemesh status`. `own` holds this host's addresses, or is empty if unknown."""
        if self.is_direct:
            return PathView(self.current, self.since, direct_loss=self.loss)
        return PathView(self.current, self.since, self._why_not_direct(own), self.direct_loss)

    def _why_not_direct(self, own: Collection[IPAddress]) -> str:
        if self.kind is PathKind.DIRECT:
            return "the direct path no longer answers"
        if self.direct_loss == 1:
            return "its UDP port is open, but WireGuard's packets are dropped"
        if self.direct_loss:
            return f"it lost {100 * self.direct_loss:.0f} % of the packets"
        if not (tried := self.candidates()):
            return "it announces no endpoint, and has not reached this host"
        versions = {endpoint.address.version for endpoint in tried}
        if own and versions.isdisjoint(address.version for address in own):
            version = versions.pop()
            return f"it has only IPv{version} endpoints, and this host has no IPv{version}"
        shown = ", ".join(endpoint.text() for endpoint in tried[:4])
        return f"no answer from {shown}{' and others' if len(tried) > 4 else ''}"
