"""The state that `path_finder` keeps for the path to one peer. `TRANSITIONS` defines its state machine."""

from collections.abc import Collection, Iterable, Mapping
from enum import Enum, auto
from math import inf
from typing import Final

from msgspec import Struct, field

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.events import PathView
from weavemesh.mesh.connectivity.path import Path, PathKind
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address

CANDIDATES_MAX = 10
"""Maximum number of a peer's endpoints to which connectivity checks are sent at the same time."""
LEARNED_MAX = 6
"""Maximum number of endpoints to remember from a peer's checks and from its `SignalMessage`s. The newest are kept."""
FAILED_RELAYS_MAX = 8


class Phase(Enum):
    """The kind of path in use and whether it works.

    A path is *in doubt* if it may have failed. WireGuard keeps sending over it until another path is known to work.
    """

    SEARCHING = auto()
    DIRECT = auto()
    RELAYED = auto()
    """The path goes through a relay, over either UDP or streams."""
    STREAM = auto()
    SEARCHING_IN_DOUBT = auto()
    """No path has been chosen, and the endpoint that the device currently has may have stopped working."""
    DIRECT_IN_DOUBT = auto()
    RELAYED_IN_DOUBT = auto()
    STREAM_IN_DOUBT = auto()


class Trigger(Enum):
    """An event in the state machine that tracks which kind of path to a peer is in use and whether it works."""

    DIRECT_PROVEN = auto()
    """The peer has answered a connectivity check."""
    RELAY_PROVEN = auto()
    """A relay has been chosen, and both ends hold an allocation there."""
    STREAM_PROVEN = auto()
    """The peer has answered a connectivity check over its stream, and no better path works."""
    DEVICE_FOUND = auto()
    """The event that adopts WireGuard's own endpoint for the peer as the direct path, because the tunnel works with it.

    WireGuard learned that endpoint by roaming, or kept it from before an agent restart.
    """
    TUNNEL_ANSWERED = auto()
    SUSPECTED = auto()
    """The event that marks the current path as possibly failed. It occurs when the tunnel goes silent, when the peer or
    relay reports a failure, or when this host's addresses change.
    """
    PORT_LOST = auto()
    """The relay port that this path used has been reassigned to another peer."""


TRANSITIONS: Final[Mapping[Phase, Mapping[Trigger, Phase]]] = {
    Phase.SEARCHING: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.RELAY_PROVEN: Phase.RELAYED,
        Trigger.STREAM_PROVEN: Phase.STREAM,
        Trigger.DEVICE_FOUND: Phase.DIRECT,
        Trigger.TUNNEL_ANSWERED: Phase.SEARCHING,
        Trigger.SUSPECTED: Phase.SEARCHING_IN_DOUBT,
    },
    Phase.DIRECT: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.TUNNEL_ANSWERED: Phase.DIRECT,
        Trigger.SUSPECTED: Phase.DIRECT_IN_DOUBT,
    },
    Phase.RELAYED: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.RELAY_PROVEN: Phase.RELAYED,
        Trigger.STREAM_PROVEN: Phase.STREAM,
        Trigger.TUNNEL_ANSWERED: Phase.RELAYED,
        Trigger.SUSPECTED: Phase.RELAYED_IN_DOUBT,
    },
    Phase.STREAM: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.RELAY_PROVEN: Phase.RELAYED,
        Trigger.TUNNEL_ANSWERED: Phase.STREAM,
        Trigger.SUSPECTED: Phase.STREAM_IN_DOUBT,
    },
    Phase.SEARCHING_IN_DOUBT: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.RELAY_PROVEN: Phase.RELAYED,
        Trigger.STREAM_PROVEN: Phase.STREAM,
        Trigger.DEVICE_FOUND: Phase.DIRECT_IN_DOUBT,
        Trigger.TUNNEL_ANSWERED: Phase.SEARCHING,
    },
    # A response to a tunnel probe does not show that a suspected direct path works. The response may be late, or may
    # have come through a relay that the peer is using.
    Phase.DIRECT_IN_DOUBT: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.RELAY_PROVEN: Phase.RELAYED,
        Trigger.STREAM_PROVEN: Phase.STREAM,
    },
    Phase.RELAYED_IN_DOUBT: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.RELAY_PROVEN: Phase.RELAYED,
        Trigger.STREAM_PROVEN: Phase.STREAM,
        Trigger.TUNNEL_ANSWERED: Phase.RELAYED,
        Trigger.PORT_LOST: Phase.SEARCHING_IN_DOUBT,
    },
    Phase.STREAM_IN_DOUBT: {
        Trigger.DIRECT_PROVEN: Phase.DIRECT,
        Trigger.RELAY_PROVEN: Phase.RELAYED,
        Trigger.STREAM_PROVEN: Phase.STREAM,
    },
}
"""Maps each phase to the triggers that it accepts and the phase that each trigger leads to."""

PROOFS: Final = {
    PathKind.DIRECT: Trigger.DIRECT_PROVEN,
    PathKind.RELAYED: Trigger.RELAY_PROVEN,
    PathKind.STREAM: Trigger.STREAM_PROVEN,
    PathKind.RELAYED_STREAM: Trigger.RELAY_PROVEN,
}
"""Maps each kind of path to the state machine event that occurs when such a path is shown to work."""


class Search(Struct):
    """The state of the search for a direct path, and the deadlines for falling back to a relay or a stream.

    Initially, no search is running.
    """

    round: int | None = None
    """Index of the next batch of checks in the search for a direct path, or None while no search is running."""
    next_at: float = inf
    """When to send the next batch of checks to the peer's endpoints, or to start the next search for a direct path."""
    is_waiting: bool = False
    """True if the next batch of checks to the peer's endpoints is queued behind the rate limit."""
    backoff_s: float = 0.0
    since: float = inf
    signal_at: float = inf
    """When to ask the peer, over the control links, to look for a path from its end too. `inf` if that is not
    scheduled.
    """
    relay_at: float = inf
    """Time at which to fall back to a relay, or `inf` if that is not scheduled."""
    stream_at: float = inf
    """Time at which to consider opening a stream, or `inf` if that is not scheduled."""

    def start_rounds(self, now: float) -> None:
        """Restart the search for a direct path from its first batch of checks, unless it has only just started."""
        if self.round is None or self.round > 1:
            self.round, self.next_at, self.since = 0, now, min(self.since, now)

    def postpone_fallbacks(self, until: float) -> None:
        """Delay any scheduled signal, relay and stream until at least the given time. Checks continue."""
        self.signal_at, self.relay_at = max(self.signal_at, until), max(self.relay_at, until)
        self.stream_at = max(self.stream_at, until)


class FormerPath(Struct):
    """A direct path that has failed. It was once the fastest to respond, so it may be better than its successor."""

    endpoint: Endpoint
    check_at: float
    backoff_s: float = timing.SEARCH_INTERVAL_S


class RelayAllocation(Struct):
    """An allocation that this host holds or has requested at a relay, for traffic to and from one peer."""

    endpoint: Endpoint
    started_at: float
    next_at: float
    answered_at: float | None = None
    both_allocated: bool = False
    other_uses_stream: bool = False

    def path(self, relay: PeerName) -> Path:
        """Return the path that this allocation provides."""
        uses_tcp = self.other_uses_stream or is_stream_address(self.endpoint.address)
        return Path(PathKind.RELAYED_STREAM if uses_tcp else PathKind.RELAYED, self.endpoint, relay)


class Relays(Struct):
    """The state of relay selection for the path to one peer."""

    announced: dict[PeerName, float] | None = None
    """Maps each relay that the peer reaches directly to the peer's round-trip time to it, in seconds. None until the
    peer has sent this list.
    """
    allocations: dict[PeerName, RelayAllocation] = field(default_factory=dict)
    avoided_until: dict[PeerName, float] = field(default_factory=dict)
    """Time until which each failed relay is excluded from selection."""
    failed_at: dict[PeerName, float] = field(default_factory=dict)
    """Maps each relay that has failed recently to the time of the failure, oldest first."""
    awaits_signal: bool = True
    """True if no relay is tried until the peer sends a `SignalMessage` over the control links.

    This applies to a new peer, and to a peer that did not request an allocation when this host last tried a relay.
    """

    def note_failure(self, relay: PeerName, now: float, *, avoid_s: float) -> None:
        """Record that a relay has failed: drop its allocation and avoid it for `avoid_s` seconds."""
        self.allocations.pop(relay, None)
        self.avoided_until = {name: until for name, until in self.avoided_until.items() if until > now}
        self.avoided_until[relay] = now + avoid_s
        self.failed_at.pop(relay, None)
        self.failed_at[relay] = now
        if len(self.failed_at) > FAILED_RELAYS_MAX:
            del self.failed_at[next(iter(self.failed_at))]

    def announce(self, relays: Iterable[tuple[PeerName, float]]) -> bool:
        """Store the relays that the peer says it reaches. Return whether the peer has a new stream to any of them."""
        before, self.announced = self.announced or {}, dict(relays)
        self.awaits_signal = False
        streamed = [
            name for name, rtt_s in self.announced.items() if before.get(name, 0.0) < timing.STREAM_COST_S <= rtt_s
        ]
        for name in streamed:
            self.clear_failures(name)
        return bool(streamed)

    def clear_failures(self, relay: PeerName) -> None:
        """Forget a relay's past failures, so that it can be selected again."""
        self.avoided_until.pop(relay, None)
        self.failed_at.pop(relay, None)

    def note_recovery(self, relay: PeerName, endpoint: Endpoint, now: float) -> None:
        """Record that a relay that seemed to have failed is forwarding after all, and restore the allocation at
        `endpoint`.
        """
        self.clear_failures(relay)
        self.allocations.setdefault(relay, RelayAllocation(endpoint, started_at=now, next_at=now))


class Contact(Struct):
    """What is known about a peer's endpoints and NATs, and the timestamps that are used to throttle messages to the
    peer.
    """

    learned: tuple[Endpoint, ...] = ()
    """Endpoints from which the peer's checks have arrived, or that it has reported over the control links, newest
    first.
    """
    checked: tuple[Endpoint, ...] = ()
    """Endpoints at which the peer has answered a check and is therefore known to receive packets, newest first."""
    has_nat: bool = True
    """True if either end may be behind a NAT."""
    triggered_check_at: float = -inf
    """Earliest time at which an incoming check from a known endpoint may trigger another check in return."""
    signalled_at: float = -inf


class OpenedStream(Struct):
    """An open stream to a peer, with a record of its recent use.

    A stream is in use if it carries the tunnel to that peer or relayed traffic.
    """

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


class PeerPath(Struct):
    """The current path to one peer, and the state of the efforts to find a better one.

    Do not assign to the fields `phase` and `current` directly; use the methods.
    """

    peer: PathPeer
    phase: Phase = Phase.SEARCHING
    current: Path | None = None
    """The path in use, even if it is suspected to have failed. None while there is no path."""
    device_endpoint: Endpoint | None = None
    """The peer's endpoint as last read from the WireGuard device, where it survives a restart of the agent."""
    since: float | None = None
    """Time at which the current path came into use."""
    suspected_at: float = -inf
    proven_at: float = -inf
    """Time at which the current path was last known to carry packets in both directions."""
    rtt_s: float | None = None
    """Round-trip time of the current path, or None if the path is relayed or has not been measured."""
    has_answered: bool = False
    """True if the peer has ever answered a probe through the tunnel."""
    refresh_at: float = inf
    """Time at which to check the current endpoint again, to keep NAT mappings alive."""
    reapply_at: tuple[float, ...] = ()
    """Times at which to set the endpoint again, in case late packets from the old path made WireGuard roam back."""
    pause_s: float = 0.0
    """Extra delay between retries to a new peer in a large mesh. A path or a signal from the peer resets it to 0."""
    former: FormerPath | None = None
    contact: Contact = field(default_factory=Contact)
    search: Search = field(default_factory=Search)
    relays: Relays = field(default_factory=Relays)
    stream: OpenedStream | None = None
    stream_dial_at: float = -inf
    """Earliest time at which a stream to the peer may be dialled again."""
    stream_backoff_s: float = 0.0
    is_relay_silent: bool = False
    """True if a firewall may be blocking the UDP ports on which this peer relays traffic for others. Any response from
    those ports over UDP clears the flag.
    """

    # -- phases ---------------------------------------------------------------------------------------

    def accepts(self, trigger: Trigger) -> bool:
        """Return whether the path's state machine allows the event `trigger` now. Check this before making a
        transition.
        """
        return trigger in TRANSITIONS[self.phase]

    def use(self, trigger: Trigger, new: Path, now: float) -> None:
        """Make `new` the current path. If it is direct, stop searching for a better path."""
        self.phase, self.pause_s = TRANSITIONS[self.phase][trigger], 0.0
        is_direct = new.kind is PathKind.DIRECT
        if self.current != new:
            if self.kind is PathKind.DIRECT and self.endpoint is not None and self.return_endpoint is None:
                self.former = FormerPath(self.endpoint, check_at=now + timing.SEARCH_INTERVAL_S)
            if is_direct and self.former is not None and self.former.endpoint.address == new.endpoint.address:
                self.former = None
            self.current, self.since, self.rtt_s = new, now, None
        if is_direct:
            self.search = Search()
            self.refresh_at = now + self.refresh_interval_s

    def suspect(self, now: float) -> None:
        """Treat the current path as failed until it is shown to work again."""
        self.phase, self.suspected_at = TRANSITIONS[self.phase][Trigger.SUSPECTED], now

    def tunnel_answered(self, rtt_s: float, now: float) -> None:
        """Record that a tunnel probe was answered, which shows that the current path works."""
        if self.is_in_doubt and self.relay is not None and self.endpoint is not None:
            self.relays.note_recovery(self.relay, self.endpoint, now)
        self.phase, self.proven_at = TRANSITIONS[self.phase][Trigger.TUNNEL_ANSWERED], now
        if self.is_direct or self.is_stream:
            self.rtt_s = rtt_s
            self.postpone_refresh(self.endpoint, now)

    def lose_port(self) -> None:
        """Drop the current path, because the relay port on this path has been reassigned to another peer."""
        self.phase = TRANSITIONS[self.phase][Trigger.PORT_LOST]
        self.current = None

    @property
    def is_direct(self) -> bool:
        return self.phase is Phase.DIRECT

    @property
    def is_relayed(self) -> bool:
        return self.phase is Phase.RELAYED

    @property
    def is_stream(self) -> bool:
        return self.phase is Phase.STREAM

    @property
    def works(self) -> bool:
        return self.phase in (Phase.DIRECT, Phase.RELAYED, Phase.STREAM)

    @property
    def is_in_doubt(self) -> bool:
        return not self.works and self.phase is not Phase.SEARCHING

    @property
    def prefers_stream(self) -> bool:
        """Whether a stream to the peer would be better than the current path."""
        return not self.works or self.kind is PathKind.RELAYED_STREAM

    @property
    def enters_stream(self) -> bool:
        """Whether this host sends the peer's packets into a stream, which leads either to the peer or to a relay.

        If there is no current path, as after an agent restart, the answer is based on the endpoint that WireGuard has
        for the peer.
        """
        endpoint = self.endpoint or self.device_endpoint
        return endpoint is not None and is_stream_address(endpoint.address)

    @property
    def relay_address(self) -> IPAddress | None:
        """The address to which this host sends packets in order to use this peer as a relay.

        None if this host has neither a direct path nor a stream to the peer.
        """
        if self.stream is not None and (self.is_relay_silent or not self.is_direct):
            return self.stream.endpoint.address
        return self.current.endpoint.address if self.current and self.kind is PathKind.DIRECT else None

    @property
    def kind(self) -> PathKind | None:
        return None if self.current is None else self.current.kind

    @property
    def endpoint(self) -> Endpoint | None:
        return None if self.current is None else self.current.endpoint

    @property
    def relay(self) -> PeerName | None:
        """The relay of the current path, even if the path is suspected to have failed. None if it has no relay."""
        return None if self.current is None else self.current.relay

    @property
    def return_endpoint(self) -> Endpoint | None:
        """The endpoint of an earlier direct path that failed, to which this host may switch back if it recovers.

        None if there is no such path, or if the peer no longer publishes that endpoint.
        """
        return self.former.endpoint if self.former and self.former.endpoint in self.peer.endpoints else None

    def should_switch_back(self, endpoint: Endpoint, rtt_s: float) -> bool:
        """Return whether to switch back to a direct path that failed earlier, now that `endpoint` has answered a check.

        That requires `endpoint` to belong to that path, and `rtt_s` to be no worse than on the current path, within a
        small margin.
        """
        return endpoint == self.return_endpoint and (
            self.rtt_s is None or rtt_s <= self.rtt_s + timing.RETURN_RTT_MARGIN_S
        )

    # -- timers ---------------------------------------------------------------------------------------

    @property
    def is_on_hold(self) -> bool:
        """Whether the very first checks to the peer are still queued behind the rate limit.

        Until they are sent, this host neither asks the peer to look for a path nor falls back to a relay or a stream.
        """
        return self.search.is_waiting and self.current is None and self.search.round == 0

    def is_urgent(self, now: float) -> bool:
        """Return whether checks to the peer get priority.

        They do if the path works or has only just failed, or if this host has dialled a control link to the peer.
        """
        return (
            self.works
            or self.peer.is_dialled
            or (self.current is not None and now - self.suspected_at < timing.URGENT_S)
        )

    @property
    def refresh_interval_s(self) -> float:
        """Interval between keepalive checks on the current direct path."""
        return timing.REFRESH_INTERVAL_S if self.contact.has_nat else timing.REFRESH_WITHOUT_NAT_S

    def postpone_refresh(self, endpoint: Endpoint | None, now: float) -> None:
        """Postpone the periodic check that keeps firewalls open for the direct path, because traffic has just done so.

        Behind a NAT the check is never postponed, since it also reveals whether the NAT's mapping has changed.
        """
        if self.is_direct and endpoint == self.endpoint and not self.contact.has_nat:
            self.refresh_at = max(self.refresh_at, now + timing.REFRESH_WITHOUT_NAT_S)

    def deadline(self) -> float:
        """Return the time of the earliest pending timer for this path, or `inf` if there is none."""
        search = self.search
        soonest = min(self.refresh_at, inf if search.is_waiting else search.next_at)
        if not self.is_on_hold:
            soonest = min(soonest, search.relay_at, search.signal_at, search.stream_at)
        if self.stream is not None:
            soonest = min(soonest, self.stream.review_at)
        if self.former is not None and self.is_direct:
            soonest = min(soonest, self.former.check_at)
        if self.reapply_at:
            soonest = min(soonest, self.reapply_at[0])
        for allocation in self.relays.allocations.values():
            soonest = min(soonest, allocation.next_at)
        return soonest

    # -- endpoints ------------------------------------------------------------------------------------

    def candidates(self) -> list[Endpoint]:
        """Return the peer's endpoints to check, most likely first.

        The current direct endpoint comes first, then those learned from the peer's checks and messages, then those in
        its record.
        """
        used = [self.endpoint] if self.kind is PathKind.DIRECT and self.endpoint else []
        published = self.peer.endpoints[:CANDIDATES_MAX]
        return list(dict.fromkeys((*used, *self.contact.learned, *published)))[:CANDIDATES_MAX]

    def learn(self, endpoint: Endpoint) -> bool:
        """Remember a candidate endpoint for the peer, and return whether it was previously unknown."""
        if is_stream_address(endpoint.address):
            return False
        is_new = endpoint not in self.contact.learned and endpoint not in self.peer.endpoints
        self.contact.learned = _with_newest(endpoint, self.contact.learned)
        return is_new

    def note_answer(self, endpoint: Endpoint, *, has_nat: bool) -> None:
        """Record that the peer has answered a check at `endpoint`."""
        self.contact.checked, self.contact.has_nat = _with_newest(endpoint, self.contact.checked), has_nat

    def allocated_relays(self) -> tuple[PeerName, ...]:
        """Return the relays with an allocation for this peer: the relay in use first, then the rest, newest first."""
        newest_first = reversed(self.relays.allocations)
        return tuple(sorted(newest_first, key=lambda relay: relay != self.relay))

    def view(self, own: Collection[IPAddress]) -> PathView:
        """Return a snapshot for `weavemesh status`. `own` holds this host's addresses, or is empty if unknown."""
        if self.is_direct:
            return PathView(self.current, self.since)
        tried = tuple(self.candidates())
        return PathView(self.current, self.since, tried, self._why_not_direct(tried, own))

    def _why_not_direct(self, tried: tuple[Endpoint, ...], own: Collection[IPAddress]) -> str:
        if self.phase is Phase.DIRECT_IN_DOUBT:
            return "the direct path no longer answers"
        if not tried:
            return "it announces no endpoint, and has not reached this host"
        versions = {endpoint.address.version for endpoint in tried}
        if own and versions.isdisjoint(address.version for address in own):
            version = versions.pop()
            return f"it has only IPv{version} endpoints, and this host has no IPv{version}"
        shown = ", ".join(endpoint.text() for endpoint in tried[:4])
        return f"no answer from {shown}{' and others' if len(tried) > 4 else ''}"


def _with_newest(endpoint: Endpoint, endpoints: tuple[Endpoint, ...]) -> tuple[Endpoint, ...]:
    return (endpoint, *(older for older in endpoints if older != endpoint))[:LEARNED_MAX]
