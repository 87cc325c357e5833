"""Chooses the path to a peer. These are pure functions: `PathFinder` carries out what they decide.

The obvious rule is to take the best path that answers a check. It fails in three ways:

- A path can answer checks and still lose the tunnel's packets, so the rule would return to a bad path again and again.
  After a first failure, a better path must pass a trial. Only following the peer needs none: to its new endpoint, to
  its relay, or to the path that it names.
- WireGuard *roams*: it sends to wherever the peer's last packet came from. Two ends that chose different relays would
  keep undoing each other's choice. So the controlling end chooses the relay, and the other end follows.
- Which path answers first is partly luck. A restart or a lost check must not move a tunnel that works, and luck must
  not keep it on a public network either. So `networks` ranks the direct paths, and only a better rank moves a tunnel.

Each reason to change the path is therefore an `Offer`: a candidate with the evidence for it. `choose` weighs them all.
"""

from collections.abc import Mapping
from enum import Enum, auto
from typing import assert_never

from msgspec import Struct

from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.finding import relay_selection
from weavemesh.mesh.connectivity.finding.networks import Network
from weavemesh.mesh.connectivity.finding.path_state import PathState
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath


class CheckPassed(Struct, frozen=True):
    """The peer has answered a check over a direct path, or over the stream to it."""

    candidate: Candidate
    rtt_s: float


class RelayReady(Struct, frozen=True):
    """A relay has answered that both ends hold an allocation there."""

    candidate: Candidate
    is_used_by_peer: bool


class TunnelAnswers(Struct, frozen=True):
    """The tunnel answers probes although no path is known to work. The candidate is where WireGuard last sent."""

    candidate: Candidate


class NamedByPeer(Struct, frozen=True):
    """The controlling end says outside a trial that it uses the candidate."""

    candidate: Candidate


class TrialPassed(Struct, frozen=True):
    """The candidate has carried the tunnel in a test, and both ends have found it sound."""

    candidate: Candidate


Offer = CheckPassed | RelayReady | TunnelAnswers | NamedByPeer | TrialPassed


class Decision(Enum):
    """What to do with a candidate."""

    IGNORE = auto()
    CONFIRM = auto()
    """The candidate is the current path, which therefore still works."""
    SWITCH = auto()
    """Make the candidate the current path, and point WireGuard at it."""
    ADOPT = auto()
    """Make the candidate the current path. WireGuard is already using it."""
    START_TRIAL = auto()
    """The candidate seems better, but has to prove that in the tunnel."""


def choose(table: PathTable, path: PeerPath, offer: Offer, now: float) -> Decision:
    """Decide what to do with a candidate for the path to a peer."""
    match offer:
        case CheckPassed():
            return _after_response(table, path, offer.candidate, offer.rtt_s, now)
        case RelayReady():
            return _after_relay_is_ready(table, path, offer, now)
        case TunnelAnswers():
            return Decision.ADOPT if _carries_tunnel(table, path, offer.candidate) else Decision.IGNORE
        case NamedByPeer():
            return Decision.SWITCH if _has_missed_switch(path, offer.candidate, now) else Decision.IGNORE
        case TrialPassed():
            return Decision.SWITCH
        case _:
            assert_never(offer)


def candidate_to_test(
    table: PathTable, path: PeerPath, sound: Mapping[Candidate, float], now: float
) -> Candidate | None:
    """Return the candidate that a trial should test, or None if none is worth it.

    `sound` has the round-trip time of each candidate that has passed this end's screening. Any of them is better than a
    path that loses packets. If the loss has ceased, only a preferred one is.
    """
    is_lossy = path.worst_loss(now) is not None
    eligible = []
    for candidate, rtt_s in sound.items():
        # The peer has dropped its allocations at the relays that failed its own screening.
        is_sound_for_peer = candidate.relay is None or candidate.relay in path.signal.allocations
        if is_sound_for_peer and (is_lossy or is_preferred(table, path, candidate, rtt_s, now)):
            eligible.append(candidate)

    def order(candidate: Candidate) -> tuple[PathKind, bool, Network, float]:
        # A private network that passes checks but fails each test must not keep the other direct paths from theirs.
        has_failed = candidate == path.history.failed_test
        is_direct = candidate.kind is PathKind.DIRECT
        network = table.network_of(path, candidate.endpoint) if is_direct else Network.OTHER
        return candidate.kind, has_failed, network, sound[candidate]

    return min(eligible, key=order, default=None)


def is_preferred(table: PathTable, path: PeerPath, candidate: Candidate, rtt_s: float, now: float) -> bool:
    """Return whether a candidate is preferable to the current path if neither loses packets.

    Between two direct paths, the network decides. Speed alone decides nothing, because the tunnel would follow each
    fluctuation. Among equal networks, it only returns to the endpoint that it was forced to leave.
    """
    assert path.current is not None
    if candidate.kind is not path.current.kind:
        return candidate.kind < path.current.kind
    if candidate.relay is not None:
        return relay_selection.is_better_relay(table.paths, path.name, candidate.relay, now, table.lineage_of)
    if table.improves_network(path, candidate):
        return not path.history.is_held_down(now)
    if candidate.endpoint != path.history.former:
        return False
    if table.is_better_network(path, path.current.endpoint, than=candidate.endpoint):
        return False
    return not path.rtt_s or rtt_s <= path.rtt_s + timing.RETURN_RTT_MARGIN_S


def _after_response(table: PathTable, path: PeerPath, candidate: Candidate, rtt_s: float, now: float) -> Decision:
    """Decide about a candidate that has just answered, after `rtt_s`."""
    match path.state:
        case PathState.NO_PATH | PathState.DOWN:
            return Decision.SWITCH if _may_take_over(table, path, candidate, now) else Decision.IGNORE
        case _ if candidate == path.current:
            return Decision.CONFIRM
        case PathState.ON_TRIAL:
            # The trial compares the candidates.
            return Decision.IGNORE
        case PathState.WORKING | PathState.VERIFYING:
            return _rival_of_working_path(table, path, candidate, rtt_s, now)


def _may_take_over(table: PathTable, path: PeerPath, candidate: Candidate, now: float) -> bool:
    """Return whether a candidate that has just answered replaces a path that is down, or is the first path.

    Any path is better than none, so the first response usually wins. A doubtful candidate is refused for a short time,
    in which a better one can answer. It answers again in a later round.
    """
    last_endpoint = path.endpoint or path.device_endpoint
    if last_endpoint is None or candidate.endpoint == last_endpoint:
        return True
    if candidate.relay is not None:
        # Relays are only asked after the direct paths have had their time.
        return True
    if candidate.kind is PathKind.DIRECT and path.kind is not PathKind.DIRECT and path.history.needs_trials:
        # The direct path was left for a reason that checks may not show, so another relay or a stream goes first.
        # The wait is limited even if no relay could be asked yet, because a lossy path is better than none.
        return table.is_down_for(path, timing.BAD_DIRECT_PATH_AFTER_S, now)
    if path.state is PathState.NO_PATH or candidate.uses_tcp:
        # The last endpoint probably still works if the agent has merely restarted. It is also better than a stream.
        return table.is_down_for(path, timing.LAST_ENDPOINT_HEAD_START_S, now)
    return True


def _rival_of_working_path(
    table: PathTable, path: PeerPath, candidate: Candidate, rtt_s: float, now: float
) -> Decision:
    if _has_peer_moved(table, path, candidate):
        return Decision.SWITCH
    if not is_preferred(table, path, candidate, rtt_s, now):
        return Decision.IGNORE
    if table.improves_network(path, candidate):
        return _move_to_better_network(table, path, candidate, rtt_s, now)
    if not path.history.needs_trials:
        return Decision.SWITCH
    if candidate.relay is not None and path.signal.has_no_path and path.has_recent_signal(now):
        # A peer that has lost its relay cannot join a trial, which needs a working path at both ends.
        return Decision.SWITCH
    return _trial_if_due(table, path, candidate, rtt_s, now)


def _move_to_better_network(
    table: PathTable, path: PeerPath, candidate: Candidate, rtt_s: float, now: float
) -> Decision:
    """Decide how a tunnel gets from a working direct path to a better network.

    It normally takes a trial, even if no failure is known: the agent may have restarted since it left that network, and
    under traffic WireGuard roams back unless both ends move together.
    """
    assert path.since is not None
    if path.is_first_path_open(now):
        # Both ends are getting their first responses. A trial for each new pair would overload a large mesh.
        return Decision.SWITCH
    if not path.history.needs_trials and now < path.since + timing.NEW_PATH_S:
        # A trial would now start a new session, which loses packets. A recheck follows.
        return Decision.IGNORE
    return _trial_if_due(table, path, candidate, rtt_s, now)


def _trial_if_due(table: PathTable, path: PeerPath, candidate: Candidate, rtt_s: float, now: float) -> Decision:
    """Start a trial for a preferred candidate, unless that is up to the peer or earlier failures hold it back."""
    if not table.is_controlling(path) or path.history.is_avoided(candidate.kind, now):
        return Decision.IGNORE
    if path.is_trial_postponed(now):
        return Decision.IGNORE
    # A late response to a check of the last trial must not start the next one.
    sent_at = now - rtt_s
    failed_at = path.history.trial_failed_at
    if failed_at is not None and sent_at <= failed_at:
        return Decision.IGNORE
    return Decision.START_TRIAL


def _has_peer_moved(table: PathTable, path: PeerPath, candidate: Candidate) -> bool:
    """Return whether WireGuard has followed the peer from one direct endpoint to another, which is the candidate.

    Packets from the endpoint that has failed before prove nothing, so a return to it needs a trial. Neither do the late
    packets from a worse network that the tunnel has only just left.
    """
    assert path.current is not None
    are_both_direct = path.kind is PathKind.DIRECT and candidate.kind is PathKind.DIRECT
    if not are_both_direct or candidate.endpoint != path.device_endpoint:
        return False
    if path.reapply_at and table.is_better_network(path, path.current.endpoint, than=candidate.endpoint):
        return False
    return candidate.endpoint != path.history.former


def _after_relay_is_ready(table: PathTable, path: PeerPath, offer: RelayReady, now: float) -> Decision:
    candidate = offer.candidate
    if path.state is PathState.ON_TRIAL or path.works_directly:
        return Decision.IGNORE
    if path.works_over_stream and candidate.uses_tcp:
        return Decision.IGNORE
    if path.works_through_relay and candidate.relay == path.relay:
        # The relay stays, but one end may have moved between UDP and a stream.
        return Decision.IGNORE if candidate == path.current else Decision.SWITCH
    if table.is_controlling(path):
        # The response shows the time to the relay, not to the peer. `relay_selection` compares the speed of relays.
        return _after_response(table, path, candidate, 0.0, now)
    # This end follows once the controlling end sends through the relay. Either the relay or WireGuard shows that.
    has_roamed = candidate.endpoint == path.device_endpoint and candidate.endpoint != path.endpoint
    return Decision.SWITCH if offer.is_used_by_peer or has_roamed else Decision.IGNORE


def _carries_tunnel(table: PathTable, path: PeerPath, candidate: Candidate) -> bool:
    """Return whether the tunnel's responses prove that the candidate works.

    A response does not say which way it came, and the device's endpoint is read only now and then. While a stream is
    open or a relay forwards, WireGuard may have roamed there since, and the candidate may well be dead.
    """
    is_relay_forwarding = any(allocation.both_allocated for allocation in path.relays.allocations.values())
    if path.stream is not None or is_relay_forwarding:
        return False
    if candidate.kind is PathKind.DIRECT:
        return True
    # The candidate is the path that has failed, and it can only work if its stream or the way to its relay does.
    has_lost_stream = candidate.kind is PathKind.STREAM
    return not has_lost_stream and relay_selection.is_relay_direct(table.paths, path)


def _has_missed_switch(path: PeerPath, named: Candidate, now: float) -> bool:
    """Return whether the controlling end has moved to another path, and this end has lost the signals about that.

    If this end has only just switched, it is more likely that the controlling end has yet to notice a failure.
    """
    is_same_path = named.relay == path.relay if named.relay is not None else named == path.current
    is_recent = path.since is None or now <= path.since + timing.FOLLOW_PEER_AFTER_S
    return not is_same_path and not is_recent
