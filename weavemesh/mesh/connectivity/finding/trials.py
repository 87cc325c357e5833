"""Replaces a working path only with one that has proven better in the tunnel. This module does no I/O.

A *trial* starts if a signal arrives while either end sees heavy loss, or if a preferred path answers and has to prove
itself. It *screens* all candidates with checks, and then *tests* the best one with probes through the tunnel. A failed
test loses packets, so that kind of path is avoided ever longer. A failed screening loses none, but sends hundreds of
checks. So its repetitions become ever rarer too, until something changes.

This module acts. `trial_protocol` decides what each end does next, `screening` evaluates the checks, and `choice` picks
the candidate.
"""

from collections.abc import Callable
from typing import assert_never

from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import TOTAL_LOSS, Loss, TrialStep
from weavemesh.mesh.connectivity.finding import choice, screening, trial_protocol
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, Trial
from weavemesh.mesh.connectivity.finding.relay_client import RelayClient
from weavemesh.mesh.connectivity.finding.stream_demand import StreamDemand
from weavemesh.mesh.connectivity.finding.trial_protocol import Action


class Trials:
    """Runs the trials of all paths. A candidate that should become the current path is passed to `offer`."""

    def __init__(
        self,
        table: PathTable,
        *,
        relays: RelayClient,
        streams: StreamDemand,
        offer: Callable[[PeerPath, choice.Offer, float], None],
    ) -> None:
        self._table = table
        self._outbox = table.outbox
        self._relays = relays
        self._streams = streams
        self._offer = offer

    # -- inputs ---------------------------------------------------------------------------------------

    def start(self, path: PeerPath, now: float) -> None:
        """Start screening the candidates, unless the peer is unreachable or the rate limit on checks forbids it."""
        if not path.peer.reachable:
            return
        checks = timing.SCREENING_ROUNDS * (len(path.checked) + timing.CONCURRENT_RELAYS_MAX)
        if not self._table.urgent_checks.take(self._table.lineage_of(path.name), now, count=checks):
            return
        self._table.begin_trial(path, now)
        if self._table.is_controlling(path):
            self._outbox.signal(path.name, wants_reply=True)
        else:
            self._relays.follow_peer(path, now)
        if path.worst_loss(now) is not None:
            self._add_ways_around_loss(path, now)

    def signal_received(self, path: PeerPath, now: float) -> None:
        signal = path.signal
        if signal.needs_trials:
            path.history.require_trials()
        if self._table.is_controlling(path):
            self._act(path, trial_protocol.at_controlling_end(path, now), now)
        elif path.works:
            if signal.step is None and signal.path_label in signal.allocations:
                # The peer uses a relay, which is a candidate only once this end has an allocation there.
                self._relays.follow_peer(path, now)
            self._act(path, trial_protocol.at_other_end(path.trial, signal), now)

    def check_answered(self, path: PeerPath, nonce: int, rtt_s: float) -> None:
        if path.trial is not None:
            path.trial.rtts[nonce] = rtt_s

    def device_was_read(self, path: PeerPath, now: float) -> None:
        """Repeat the test of a better network with a new session if WireGuard has roamed back to the current path.

        Under heavy traffic, the next packet on the old path undoes each change of the endpoint. The test would then
        pass without ever using the candidate.
        """
        trial = _running(path)
        if trial.tested is None or trial.renews_session or path.device_endpoint != path.endpoint:
            return
        if self._table.is_controlling(path) and self._table.improves_network(path, trial.tested):
            self._table.touch(path.name)
            self._test(path, trial, trial.tested, now, has_roamed_back=True)

    def tunnel_tested(self, path: PeerPath, event: events.TunnelTested, now: float) -> None:
        if path.trial is None or path.trial.step is not TrialStep.TESTING:
            return
        if event.has_passed:
            self._finish_step(path, path.trial, TrialStep.PASSED, now)
        else:
            self._fail(path, path.trial, now)

    def tick(self, path: PeerPath, now: float) -> None:
        trial = path.trial
        if trial is None or now < trial.next_at:
            return
        if trial.step is not TrialStep.SCREENING:
            # The step has timed out.
            self._fail(path, trial, now)
        elif trial.rounds < timing.SCREENING_ROUNDS:
            self._send_round(path, trial, now)
        else:
            trial.has_loss_ceased = path.tunnel.passed_in_a_row >= timing.LOSS_CEASED_AFTER_PROBES
            self._drop_lossy_relays(path, trial, now)
            self._finish_step(path, trial, TrialStep.SCREENED, now)

    # -- steps ----------------------------------------------------------------------------------------

    def _act(self, path: PeerPath, action: Action, now: float) -> None:
        match action:
            case Action.WAIT:
                pass
            case Action.START:
                self.start(path, now)
            case Action.PICK:
                self._pick(path, _running(path), now)
            case Action.TEST_NAMED:
                if (named := screening.named_candidate(path)) is not None:
                    self._test(path, _running(path), named, now)
            case Action.KEEP:
                self._keep(path, _running(path), now)
            case Action.END:
                self._table.end_trial(path, now)
            case Action.FAIL:
                self._fail(path, _running(path), now)
            case Action.OFFER_NAMED:
                if (named := screening.named_candidate(path)) is not None:
                    self._offer(path, choice.NamedByPeer(named), now)
            case _:
                assert_never(action)

    def _finish_step(self, path: PeerPath, trial: Trial, step: TrialStep, now: float) -> None:
        """Enter a step in which this end waits for the other one, which may already be there."""
        trial.step = step
        trial.next_at = now + self._table.timeouts.extend(timing.TRIAL_STEP_TIMEOUT_S)
        if self._table.is_controlling(path):
            self._act(path, trial_protocol.compare_steps(trial, path.signal), now)
        else:
            self._outbox.signal(path.name)

    # -- the screening --------------------------------------------------------------------------------

    def _add_ways_around_loss(self, path: PeerPath, now: float) -> None:
        """Request relays as candidates, and a stream if there is no relay or an earlier trial has found nothing."""
        if self._table.is_controlling(path):
            self._relays.try_sound(path, now)
        failed_at = path.history.trial_failed_at
        has_failed_recently = failed_at is not None and now < failed_at + timing.FAILED_TRIAL_KEPT_S
        needs_stream = has_failed_recently or not path.relays.allocations
        if needs_stream and not path.history.is_avoided(PathKind.STREAM, now):
            self._streams.dial(path, for_peer=path.name, is_last_resort=True, now=now)

    def _send_round(self, path: PeerPath, trial: Trial, now: float) -> None:
        for candidate in screening.candidates(path):
            if self._is_screened_here(path, candidate, now):
                nonce = self._send_check(path, candidate, now)
                trial.checks.setdefault(candidate.endpoint, []).append(nonce)
        if path.tunnel.heavy_loss is not None and trial.rounds % timing.SCREENING_ROUNDS_PER_PROBE == 0:
            self._outbox.emit(events.ProbeTunnel(path.name))
        trial.rounds += 1
        trial.next_at = now + timing.SCREENING_INTERVAL_S
        if trial.rounds == timing.SCREENING_ROUNDS:
            # The last responses need time to arrive.
            slowest_s = max(trial.rtts.values(), default=0.0)
            trial.next_at += self._table.timeouts.extend(slowest_s)

    def _is_screened_here(self, path: PeerPath, candidate: Candidate, now: float) -> bool:
        """Return whether this end sends checks to a candidate.

        A check to the peer covers the whole path, so the controlling end alone screens direct paths and streams. A
        check to a relay covers only one leg, so each end screens its own.
        """
        if candidate.endpoint == path.endpoint or path.history.is_avoided(candidate.kind, now):
            return False
        return candidate.relay is not None or self._table.is_controlling(path)

    def _send_check(self, path: PeerPath, candidate: Candidate, now: float) -> int:
        if candidate.relay is None:
            return self._outbox.send_check(path.name, candidate.endpoint, now)
        return self._relays.screen(path, candidate.relay, now)

    def _sound_candidates(self, path: PeerPath, trial: Trial, now: float) -> dict[Candidate, float]:
        """Return the candidates that have passed, with their round-trip times. Note the loss of a failed direct one."""
        loss_max = screening.loss_max(path.worst_loss(now))
        sound = {}
        for screened in screening.results(path, trial):
            if screened.loss <= loss_max:
                sound[screened.candidate] = screened.rtt_s
            elif screened.candidate.kind is PathKind.DIRECT:
                path.history.direct_loss = Loss(screened.loss)
        return sound

    def _drop_lossy_relays(self, path: PeerPath, trial: Trial, now: float) -> None:
        """Drop the allocations at the relays that have failed. The next signal thus lists only the sound ones."""
        sound_relays = {candidate.relay for candidate in self._sound_candidates(path, trial, now)}
        for relay in list(path.relays.allocations):
            if relay != path.relay and relay not in sound_relays:
                path.relays.note_failure(relay, now)

    # -- the test -------------------------------------------------------------------------------------

    def _pick(self, path: PeerPath, trial: Trial, now: float) -> None:
        candidate = choice.candidate_to_test(self._table, path, self._sound_candidates(path, trial, now), now)
        if candidate is None:
            path.history.note_failed_screening(now)
            self._table.end_trial(path, now)
        else:
            self._test(path, trial, candidate, now)

    def _test(
        self, path: PeerPath, trial: Trial, candidate: Candidate, now: float, *, has_roamed_back: bool = False
    ) -> None:
        """Move the tunnel to a candidate, and ask the prober to measure its loss there."""
        loss = path.worst_loss(now)
        trial.loss_before = loss
        needs_new_session = has_roamed_back or _needs_new_session(path, candidate, loss, now)
        trial.renews_session = self._table.is_controlling(path) and needs_new_session
        self._table.begin_test(path, candidate, now)

        rtt_s = _expected_rtt_s(path, trial, candidate)
        warm_up_s = _warm_up_s(loss, rtt_s)
        self._outbox.emit(events.TestTunnel(path.name, screening.loss_max(loss), rtt_s, warm_up_s))
        trial.step = TrialStep.TESTING
        trial.next_at = now + self._table.timeouts.extend(timing.TRIAL_STEP_TIMEOUT_S) + warm_up_s
        self._outbox.signal(path.name)

    # -- the result -----------------------------------------------------------------------------------

    def _keep(self, path: PeerPath, trial: Trial, now: float) -> None:
        assert path.current is not None and trial.tested is not None
        if trial.loss_before is not None:
            self._avoid(path, path.current, now)
            if path.works_directly:
                path.history.direct_loss = trial.loss_before
        path.tunnel.forget_loss()
        self._offer(path, choice.TrialPassed(trial.tested), now)
        if self._table.is_controlling(path):
            self._outbox.signal(path.name)

    def _fail(self, path: PeerPath, trial: Trial, now: float) -> None:
        if trial.tested is not None:
            path.history.failed_test = trial.tested
            self._avoid(path, trial.tested, now)
        self._table.end_trial(path, now)

    def _avoid(self, path: PeerPath, lossy: Candidate, now: float) -> None:
        if lossy.relay is not None:
            path.relays.note_failure(lossy.relay, now)
        if self._table.is_controlling(path):
            path.history.avoid(lossy.kind, now)


def _running(path: PeerPath) -> Trial:
    assert path.trial is not None
    return path.trial


def _needs_new_session(path: PeerPath, candidate: Candidate, loss: Loss | None, now: float) -> bool:
    """Return whether a test begins with a new WireGuard session.

    With the old session, a candidate that drops only handshakes would pass, and fail at the next rekeying. Packets that
    are still on the old path would also make WireGuard roam back. A new session solves both, but loses those packets.
    So a return to a path that was simply cut does without it.
    """
    has_lost_packets_before = candidate.kind in path.history.avoided
    # A pair that leaves a direct path as soon as it has taken it may be returning to one that passes only probes.
    is_current_new = path.works_directly and path.since is not None and now < path.since + timing.NEW_PATH_S
    # The last move to a better network may have been undone by roaming.
    is_repeated_move = path.works_directly and path.history.has_moved_recently(now)
    return loss is not None or has_lost_packets_before or is_current_new or is_repeated_move


def _expected_rtt_s(path: PeerPath, trial: Trial, candidate: Candidate) -> float:
    """Return a generous round-trip time for the test, so that slow probes do not count as lost."""
    rtt_s = max([path.rtt_s or 0.0, *trial.rtts.values()])
    if candidate.relay is not None and candidate.relay in path.relays.announced:
        # The screening has only measured the leg to the relay.
        rtt_s += path.relays.announced[candidate.relay].rtt_s
    return rtt_s


def _warm_up_s(loss: Loss | None, rtt_s: float) -> float:
    """Return how long the tunnel gets to come up on the candidate, before lost probes count."""
    # A tunnel that carries nothing can afford to wait for a second handshake.
    handshake_s = 2 * timing.RENEW_AFTER_S if loss == TOTAL_LOSS else 2 * rtt_s
    return handshake_s + timing.WARM_UP_MARGIN_S
