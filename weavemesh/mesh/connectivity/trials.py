"""Replaces a working path only with one that has proven better in the tunnel. This module does no I/O.

A *trial* starts if the path loses packets, or if a preferred path that failed earlier answers again. WireGuard has one
endpoint for each peer, and roams, so both ends must switch together. Each signal states its sender's step:

    step        the controlling end                        the other end
    SCREENING   sends checks to all candidates             sends checks to the candidate relays
    SCREENED    waits, then picks the best sound one       drops the relays that lost checks
    TESTING     moves the tunnel there, and probes it      does the same
    PASSED      waits, then keeps the new path             keeps it once the controlling end does

Any failure or timeout restores the old path. A failed test loses packets, so that kind of path is avoided ever longer.
"""

from math import inf

from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.events import TrialStep
from weavemesh.mesh.connectivity.path import Path, PathKind
from weavemesh.mesh.connectivity.path_table import PathTable
from weavemesh.mesh.connectivity.peer_path import PeerPath, Trial
from weavemesh.mesh.connectivity.relay_client import RelayClient
from weavemesh.mesh.connectivity.stream_demand import StreamDemand

SOUND_LOSS_MAX = 0.08
"""Loss up to which a candidate always passes. It is half of the loss at which a path is left."""
LOSS_REDUCTION = 4
"""A candidate with more loss passes if the current path loses this many times as much."""


class Trials:
    """Runs the trials of all paths."""

    def __init__(self, table: PathTable, *, relays: RelayClient, streams: StreamDemand) -> None:
        self._table, self._outbox, self._relays, self._streams = table, table.outbox, relays, streams

    def start(self, path: PeerPath, now: float) -> None:
        """Start screening the candidates, unless that would exceed the rate limit on checks."""
        count = timing.TRIAL_PACKETS * (len(path.checked) + timing.CONCURRENT_RELAYS_MAX)
        if not path.peer.reachable or not self._table.urgent_checks.take(
            self._table.lineage_of(path.name), now, count=count
        ):
            return
        path.trial, path.needs_trials, loss = Trial(now), True, _loss(path, now)
        self._relays.follow(path, now)
        if self._table.is_controlling(path):
            self._outbox.signal(path.name, wants_reply=True)
            for relay in self._relays.ranked(path, now) if loss else ():
                if len(path.relays.allocations) < timing.CONCURRENT_RELAYS_MAX and not self._table.paths[relay].loss:
                    self._relays.allocate(path, relay, now)
        has_failed = now < path.trial_ended_at + timing.FAILURE_KEPT_S
        if loss and (has_failed or not path.relays.allocations) and not path.is_avoided(PathKind.STREAM, now):
            self._streams.dial(path, for_peer=path.name, is_late=True, now=now)

    def signal_received(self, path: PeerPath, now: float) -> None:
        path.needs_trials |= path.signal.carrier is not None
        if path.signal.loss is None:
            # Releases before 0.5 take any better path that answers a check, so this host must do the same.
            path.needs_trials = False
            self._table.end_trial(path, now)
        elif not self._table.is_controlling(path):
            if path.works:
                self._follow(path, now)
        elif path.signal.has_no_path:
            self._table.end_trial(path, now)
        elif path.trial is not None:
            self._lead(path, path.trial, now)
        elif path.works and path.signal.step is None and _loss(path, now):
            self.start(path, now)

    def tested(self, path: PeerPath, event: events.TunnelTested, now: float) -> None:
        if path.trial is None or path.trial.step is not TrialStep.TESTING:
            return
        if event.has_passed:
            self._reach(path, path.trial, TrialStep.PASSED, now)
        else:
            self._fail(path, path.trial, now)

    def tick(self, path: PeerPath, trial: Trial, now: float) -> None:
        if trial.step is not TrialStep.SCREENING:
            self._fail(path, trial, now)
        elif trial.rounds < timing.TRIAL_PACKETS:
            self._screen(path, trial, now)
        else:
            sound = {path.relay, *(candidate.relay for candidate in self._sound(path, trial, now))}
            for relay in [relay for relay in path.relays.allocations if relay not in sound]:
                path.relays.note_failure(relay, now)
            self._reach(path, trial, TrialStep.SCREENED, now)

    def _screen(self, path: PeerPath, trial: Trial, now: float) -> None:
        for candidate in _candidates(path):
            is_ours = candidate.relay is not None or self._table.is_controlling(path)
            if is_ours and candidate.endpoint != path.endpoint and not path.is_avoided(candidate.kind, now):
                receiver, far_peer = (candidate.relay, path.name) if candidate.relay else (path.name, None)
                nonce = self._outbox.send_check(receiver, candidate.endpoint, now, allocate_for=far_peer)
                trial.checks.setdefault(candidate.endpoint, []).append(nonce)
                if candidate.relay is not None:
                    # A relay ignores a request that a refresh has overtaken.
                    path.relays.allocations[candidate.relay].next_at = now + timing.RETRY_S
        if path.loss and trial.rounds % 4 == 0:
            self._outbox.emit(events.ProbeTunnel(path.name))
        trial.rounds += 1
        trial.next_at = now + timing.TRIAL_INTERVAL_S
        if trial.rounds == timing.TRIAL_PACKETS:
            trial.next_at += self._table.timeouts.extend(max(trial.rtts.values(), default=0.0))

    def _sound(self, path: PeerPath, trial: Trial, now: float) -> dict[Path, float]:
        """Return the candidates that have passed the screening, with their round-trip times."""
        sound = {}
        for candidate in _candidates(path):
            nonces = trial.checks.get(candidate.endpoint, ())
            rtts = sorted(trial.rtts[nonce] for nonce in nonces if nonce in trial.rtts)
            loss = 1 - len(rtts) / max(len(nonces), timing.TRIAL_PACKETS / 2)
            if loss <= _loss_max(_loss(path, now)):
                sound[candidate] = rtts[0]
            elif rtts and candidate.kind is PathKind.DIRECT:
                path.direct_loss = loss
        return sound

    def _reach(self, path: PeerPath, trial: Trial, step: TrialStep, now: float) -> None:
        trial.step, trial.next_at = step, now + self._table.timeouts.extend(timing.ANSWER_TIMEOUT_S)
        if self._table.is_controlling(path):
            self._lead(path, trial, now)
        else:
            self._outbox.signal(path.name)

    def _lead(self, path: PeerPath, trial: Trial, now: float) -> None:
        if trial.tested is not None and path.signal.step is None:
            self._fail(path, trial, now)
        elif trial.step is path.signal.step is TrialStep.PASSED:
            self._keep(path, trial, now)
            self._outbox.signal(path.name)
        elif trial.step is path.signal.step is TrialStep.SCREENED:
            rtts = {
                candidate: rtt_s
                for candidate, rtt_s in self._sound(path, trial, now).items()
                if candidate.relay in (None, *path.signal.allocations)
                and (_loss(path, now) or self._table.is_better(path, candidate, rtt_s, now))
            }
            if rtts:
                self._test(path, trial, min(rtts, key=lambda candidate: (candidate.kind, rtts[candidate])), now)
            else:
                self._table.end_trial(path, now)

    def _follow(self, path: PeerPath, now: float) -> None:
        step, trial = path.signal.step, path.trial
        if step is None and path.signal.carrier in path.signal.allocations:
            self._relays.follow(path, now)
        named = next((candidate for candidate in _candidates(path) if candidate.label() == path.signal.carrier), None)
        if trial is None:
            if step is TrialStep.SCREENING:
                self.start(path, now)
            elif step is None and named is not None and _has_missed_switch(path, named, now):
                self._table.use(path, named, now)
        elif step is None and trial.tested is not None and trial.tested.label() == path.signal.carrier:
            self._keep(path, trial, now)
        elif step is None:
            self._table.end_trial(path, now)
        elif step is TrialStep.TESTING and trial.tested is None and named is not None:
            self._test(path, trial, named, now)

    def _test(self, path: PeerPath, trial: Trial, candidate: Path, now: float) -> None:
        loss = _loss(path, now)
        trial.tested, trial.loss_before, path.verify_by = candidate, loss, inf
        # A new session shows that handshakes pass, and keeps packets in flight from making WireGuard roam back. It
        # loses those packets, so a path that was simply cut does without it. A pair that leaves a direct path
        # as soon as it has taken it may be returning to one that passes only probes.
        is_new = path.is_direct and now < (path.since or 0.0) + timing.ANSWER_TIMEOUT_S
        is_suspect = candidate.kind in path.avoided or is_new
        trial.renews_session = self._table.is_controlling(path) and (loss > 0 or is_suspect)
        path.reapply_at = tuple(now + after for after in timing.REAPPLY_AFTER_S)
        self._table.set_endpoint(path, renew_session=trial.renews_session)
        rtt_s = max([path.rtt_s or 0.0, *trial.rtts.values()])
        if candidate.relay is not None:
            rtt_s += path.relays.announced.get(candidate.relay, 0.0) % timing.STREAM_COST_S
        # A tunnel that carries nothing can afford to wait for a second handshake.
        settle_s = 2 * (timing.RENEW_AFTER_S if loss == 1 else rtt_s) + timing.RETRY_S
        self._outbox.emit(events.TestTunnel(path.name, _loss_max(loss), rtt_s, settle_s))
        self._outbox.signal(path.name)
        self._reach(path, trial, TrialStep.TESTING, now)
        trial.next_at += settle_s

    def _keep(self, path: PeerPath, trial: Trial, now: float) -> None:
        assert path.current is not None and trial.tested is not None
        if trial.loss_before:
            self._avoid(path, path.current, now)
            path.direct_loss = trial.loss_before if path.is_direct else path.direct_loss
        path.loss = 0.0
        self._table.use(path, trial.tested, now)

    def _fail(self, path: PeerPath, trial: Trial, now: float) -> None:
        if trial.tested is not None:
            self._avoid(path, trial.tested, now)
        self._table.end_trial(path, now)

    def _avoid(self, path: PeerPath, bad: Path, now: float) -> None:
        if bad.relay is not None:
            path.relays.note_failure(bad.relay, now)
        if self._table.is_controlling(path):
            is_repeated = path.is_avoided(bad.kind, now - timing.FAILURE_KEPT_S)
            avoid_s = timing.AVOID_FACTOR * path.avoided[bad.kind][1] if is_repeated else timing.AVOID_S
            path.avoided[bad.kind] = now, min(avoid_s, timing.FAILURE_KEPT_S)


def _candidates(path: PeerPath) -> list[Path]:
    candidates = [Path(PathKind.DIRECT, endpoint) for endpoint in path.checked]
    candidates += [allocation.path(relay) for relay, allocation in path.relays.allocations.items()]
    return candidates if path.stream is None else [*candidates, Path(PathKind.STREAM, path.stream.endpoint)]


def _loss(path: PeerPath, now: float) -> float:
    """Return the heavy loss that either end sees. Only the sender notices if just large packets are lost."""
    is_recent = now < path.signal_at + timing.ANSWER_TIMEOUT_S
    return max(path.ongoing_loss(now), is_recent * (path.signal.loss or 0.0))


def _loss_max(current_loss: float) -> float:
    return max(SOUND_LOSS_MAX, current_loss / LOSS_REDUCTION)


def _has_missed_switch(path: PeerPath, named: Path, now: float) -> bool:
    """Return whether the controlling end uses another path, and cannot merely be unaware of a recent failure."""
    differs = named.relay != path.relay or (named.relay is None and named != path.current)
    return differs and path.since is not None and now > path.since + timing.ANSWER_TIMEOUT_S
