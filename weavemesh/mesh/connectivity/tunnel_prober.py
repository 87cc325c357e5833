"""Probes the tunnel to each peer, and judges whether it carries packets. This module does no I/O.

The peer's agent answers probes. Once one is unanswered, each further probe comes with an ICMP echo request, which the
peer's kernel answers. Either response shows that the tunnel works. Without both, it is *silent* after a few retries.

A tunnel in use is probed about once a second, and any tunnel faster after a loss. Idle tunnels share one rate, so that
their cost does not grow with the mesh. First probes are rate-limited, because each needs a handshake. In a large mesh,
an unproven peer without a path is hardly probed, since it may be a Sybil host.
"""

from collections.abc import Mapping
from ipaddress import IPv4Address
from math import ceil, inf
from random import Random
from typing import assert_never

from msgspec import Struct, field

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.path_mtu import MtuOutput, PathMtus, SendProbe
from weavemesh.mesh.connectivity.probe_history import HEAVY_LOSS, WINDOW_S, Probe, ProbeHistory
from weavemesh.mesh.connectivity.timers import Timers, earliest
from weavemesh.mesh.limits.fair_queue import FairQueue
from weavemesh.mesh.limits.lineages import LineageOf, is_unproven, unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts

SETTLE_S = 1.0
"""Delay before the first probe to a new peer. An earlier handshake would collide with the one on the first path."""
FIRST_INTERVAL_S = 0.5
"""Shortest interval between probes while a tunnel is silent or new."""
BURST, PROBES_PER_SECOND_MAX = 16, 20.0
"""Burst and rate of the probes to peers that have never answered."""
SPECULATIVE_PROBES_PER_SECOND = 0.05
"""Rate of probes to unproven peers without a path. Each makes WireGuard retry its handshake for 90 s."""
LATER_PROBES_PER_SECOND_MAX = 300.0
"""Burst and rate of all other probes. If the tunnels in use need more, each is probed less often."""
USED_INTERVAL_S = 0.94
"""Interval between probes on a tunnel in use. It finds a reduced MTU before TCP's third retransmission after 1.4 s,
and so avoids a stall of 3 s (RFC 6298 §5, with Linux's minimum timeout).
"""
IDLE_PROBES_PER_SECOND = 0.5
"""Rate of probes on all idle tunnels together. They only keep `weavemesh status` up to date."""
WATCHED_PROBES_PER_SECOND, SPARING_PROBES_PER_SECOND = 50.0, 1.5
"""That rate while a command is waiting for the tunnels, and while a long-running client such as the map shows them."""
WATCHED_FOR_S = 15.0
OVERDUE_AFTER_S = 0.3
"""Minimum time after which a response is overdue."""
RETRY_INTERVAL_S = 0.15
"""Interval between probes after an overdue response or a loss."""
SILENT_AFTER_PROBES = 4
"""Number of unanswered probes in a row that make a tunnel silent. Each recent loss adds one."""
BLOCKED_AFTER_S = 7.0
"""How long a tunnel may take to answer on a path that answers checks. WireGuard retries a handshake after 5 s."""
RTT_SMOOTHING = 0.25
"""Weight of a new sample in the smoothed round-trip time. RFC 6298 uses 1/8, but probes are rarer than TCP segments."""
TEST_BYTES = 944
"""Size of the probes in a trial. They fit nearly any path, and still meet limits on bandwidth."""


class ProbeTargets(Struct, frozen=True):
    """Input: the complete set of peers to probe, with their mesh addresses."""

    addresses: Mapping[PeerName, IPv4Address]


class ProbeAnswered(Struct, frozen=True):
    """Input: a response has arrived from the mesh address of `peer`."""

    peer: PeerName
    nonce: int
    is_echo: bool = False


class PathSet(Struct, frozen=True):
    """Input: the device has been given an endpoint that has answered a check."""

    peer: PeerName
    endpoint: Endpoint


class Watched(Struct, frozen=True):
    """Input: a client is watching, so the idle tunnels share this rate for `WATCHED_FOR_S`."""

    probes_per_s: float = WATCHED_PROBES_PER_SECOND


_Request = PathSet | events.ProbeTunnel | events.TestTunnel
ProbeInput = ProbeTargets | events.TunnelsInUse | ProbeAnswered | Watched | _Request
ProbeOutput = MtuOutput | events.TunnelVerdict


class TunnelHealth(Struct, frozen=True):
    """The results of probing one tunnel."""

    rtt_s: float | None
    last_answer: float | None
    loss: float
    """Fraction of the recent probes that were lost in either direction. It is 1 while the tunnel is silent."""
    silent: bool = False
    """True if the latest probes and echoes all went unanswered."""
    is_lossy: bool = False
    """True if the loss is heavy and lasting."""
    agent_silent_since: float = inf
    """The time since which only the peer's kernel has answered."""

    @property
    def is_alive(self) -> bool:
        return self.last_answer is not None and not self.silent


class _Test(Struct):
    request: events.TestTunnel
    counts_from: float
    history: ProbeHistory = field(default_factory=ProbeHistory)


class _Target(Struct):
    name: PeerName
    address: IPv4Address
    history: ProbeHistory = field(default_factory=ProbeHistory)
    test: _Test | None = None
    endpoint: Endpoint | None = None
    rtt_s: float | None = None
    last_answer: float | None = None
    unanswered: int = 0
    """Number of probes since the last response or the last path."""
    waiting_since: float = inf
    """When the first probe was sent that the agent has yet to answer."""
    silent: bool = False
    report_from: float = -inf
    """Earliest time at which to report silence. It is `inf` once that has been done."""
    blocked_at: float = inf
    """When a silent tunnel counts as blocked. It is `inf` unless a path was set after the last response."""

    @property
    def is_alive(self) -> bool:
        return self.last_answer is not None and not self.silent

    @property
    def overdue_s(self) -> float:
        return max(OVERDUE_AFTER_S, 3 * (self.test.request.rtt_s if self.test else self.rtt_s or 0.0) + 0.1)


class Prober:
    """The sans-I/O state machine that schedules tunnel probes and tracks the health of every tunnel."""

    def __init__(self, mtus: PathMtus, *, rng: Random, lineage_of: LineageOf = unrelated) -> None:
        self.mtus, self._rng, self._lineage_of = mtus, rng, lineage_of
        self.timeouts = SharedTimeouts()
        self._targets: dict[PeerName, _Target] = {}
        self._used: frozenset[PeerName] = frozenset()
        self._watched_until: dict[float, float] = {}
        """The time until which each rate of `Watched` applies."""
        self._answering: set[PeerName] = set()
        """The peers that have answered at least once."""
        self._early_paths: dict[PeerName, tuple[Endpoint, float]] = {}
        """The paths that were set before their peers became targets, and when."""
        self._timers = Timers[PeerName]()
        self._first_probes = FairQueue[PeerName](burst=BURST, per_second=PROBES_PER_SECOND_MAX)
        rate = LATER_PROBES_PER_SECOND_MAX
        self._later_probes = FairQueue[PeerName](burst=rate, per_second=rate)
        self._outputs: list[ProbeOutput] = []

    def receive(self, event: ProbeInput, now: float) -> None:
        match event:
            case ProbeAnswered():
                if event.peer in self._targets:
                    self._answered(self._targets[event.peer], event, now)
            case ProbeTargets():
                self._set_targets(event.addresses, now)
            case events.TunnelsInUse(peers=peers):
                for name in sorted(self._targets.keys() & peers - self._used):
                    self._probe_within(self._targets[name], RETRY_INTERVAL_S, now)
                self._used = self.mtus.used = peers
            case Watched(probes_per_s=probes_per_s):
                before_s = self._watched_interval_s(now)
                self._watched_until[probes_per_s] = now + WATCHED_FOR_S
                interval_s = self._watched_interval_s(now)
                for name in sorted(self._answering) if interval_s < before_s else ():
                    self._probe_within(self._targets[name], interval_s, now)
            case _ if event.peer in self._targets:
                self._requested(self._targets[event.peer], event, now)
            case PathSet():
                self._early_paths[event.peer] = event.endpoint, now

    def tick(self, now: float) -> None:
        self.timeouts.timer_fired(earliest(self._timers.next_at(), now), now)
        self.mtus.tick(now)
        for name in self._timers.take_due(now):
            target, queue = self._targets[name], self._later_probes if name in self._answering else self._first_probes
            if target.test is not None:
                self._continue_test(target, target.test, now)
            elif queue.admit(name, self._lineage_of(name), now):
                self._probe(target, now)
        for name in (*self._later_probes.serve(now), *self._first_probes.serve(now)):
            self._probe(self._targets[name], now)

    def deadline(self) -> float | None:
        queued_at = earliest(self._first_probes.next_at(), self._later_probes.next_at())
        return earliest(self._timers.next_at(), queued_at, self.mtus.deadline())

    def outputs(self) -> list[ProbeOutput]:
        outputs, self._outputs = self._outputs, []
        return [*outputs, *self.mtus.outputs()]

    def health(self, name: PeerName) -> TunnelHealth | None:
        """Return the health of the tunnel to a peer, or None if the peer is not being probed."""
        if (target := self._targets.get(name)) is None:
            return None
        if target.silent:
            return TunnelHealth(target.rtt_s, target.last_answer, 1.0, silent=True)
        history, only_echoes = target.history, (target.last_answer or -inf) > target.waiting_since + FIRST_INTERVAL_S
        since = target.waiting_since if only_echoes else inf
        return TunnelHealth(target.rtt_s, target.last_answer, history.loss, False, history.heavy_since < inf, since)

    def _set_targets(self, addresses: Mapping[PeerName, IPv4Address], now: float) -> None:
        for name in [name for name, target in self._targets.items() if addresses.get(name) != target.address]:
            del self._targets[name]
            self.mtus.remove(name)
            self._answering.discard(name)
            self._first_probes.remove(name)
            self._later_probes.remove(name)
            self._timers.cancel(name)
        new = [_Target(name, addresses[name]) for name in sorted(addresses.keys() - self._targets.keys())]
        self._targets |= {target.name: target for target in new}
        for target in new:
            self.mtus.add(target.name, target.address)
            if early := self._early_paths.pop(target.name, None):
                self._path_set(target, early[0], now)
            wait_s = self._rng.uniform(0, self._interval_s(target, now)) if self._is_speculative(target) else 0.0
            self._timers.set(target.name, now + SETTLE_S + wait_s)
        early_paths = self._early_paths.items()
        self._early_paths = {name: early for name, early in early_paths if now < early[1] + timing.FAILURE_KEPT_S}

    def _requested(self, target: _Target, request: _Request, now: float) -> None:
        match request:
            case PathSet(endpoint=endpoint):
                self._path_set(target, endpoint, now)
            case events.ProbeTunnel():
                # A new tunnel without a path is left alone, since its handshake would go astray.
                if target.last_answer is not None or target.endpoint is not None:
                    self._probe_within(target, 0.0, now)
            case events.TestTunnel():
                target.test, target.unanswered = _Test(request, now + self.timeouts.extend(request.settle_s)), 0
                self._probe_at(target.name, now + timing.TRIAL_INTERVAL_S)
            case _:
                assert_never(request)

    def _path_set(self, target: _Target, endpoint: Endpoint, now: float) -> None:
        is_new, blocked_at = endpoint != target.endpoint, now + self.timeouts.extend(BLOCKED_AFTER_S)
        # A tunnel that failed on a path that answers checks may only be waiting for a handshake.
        is_patient = target.last_answer is None or (target.silent and (not is_new or now >= target.blocked_at))
        target.report_from, target.blocked_at = blocked_at if is_patient else now, min(target.blocked_at, blocked_at)
        if is_new:
            target.history, target.rtt_s = ProbeHistory(), None if target.silent else target.rtt_s
        target.endpoint, target.test, target.unanswered, target.waiting_since = endpoint, None, 0, inf
        self.mtus.path_changed(target.name)
        self._probe_at(target.name, now)

    def _probe_at(self, name: PeerName, when: float) -> None:
        self._first_probes.remove(name)
        self._later_probes.remove(name)
        self._timers.set(name, when)

    def _probe_within(self, target: _Target, within_s: float, now: float) -> None:
        """Bring the next probe forward, unless that would hasten a verdict."""
        is_retrying = target.test or (target.unanswered and target.report_from <= now)
        due = self._timers.get(target.name)
        if not is_retrying and due is not None and now + within_s < due:
            self._timers.set(target.name, now + self._rng.uniform(0, within_s))

    def _send(self, target: _Target, history: ProbeHistory, probe: Probe) -> None:
        history.probes.append(probe)
        self._outputs.append(SendProbe(target.address, probe.nonce, probe.packet_bytes, probe.has_echo))

    def _probe(self, target: _Target, now: float) -> None:
        """Report silence if the last retry is overdue. Then send a probe, and schedule its retry."""
        needed, is_used = SILENT_AFTER_PROBES + target.history.recent_losses, target.name in self._used
        if target.unanswered >= needed:
            target.silent = True
            if now >= target.report_from:
                target.report_from = inf
                self._outputs.append(events.TunnelDead(target.name, is_blocked=now >= target.blocked_at))
        is_retry = target.waiting_since < inf or not target.is_alive
        is_short = is_retry or (target.history.recent_losses and not is_used)
        packet_bytes = 0 if is_short else self.mtus.next_probe_bytes(target.name)
        # The MTU of an idle tunnel may be out of date for long, so its padded probes say nothing about loss.
        probe = Probe(self._rng.getrandbits(64), now, packet_bytes, is_retry, is_sample=is_used or not packet_bytes)
        self._send(target, target.history, probe)
        target.unanswered, target.waiting_since = target.unanswered + 1, min(target.waiting_since, now)
        if target.is_alive or (target.last_answer is not None and target.report_from <= now):
            pause_s = RETRY_INTERVAL_S if 1 < target.unanswered < needed else self.timeouts.extend(target.overdue_s)
        else:
            pause_s = self.timeouts.extend(self._interval_s(target, now)) * self._rng.uniform(0.9, 1.1)
            pause_s = min(pause_s, target.report_from - now if target.report_from > now else inf)
        self._probe_at(target.name, now + pause_s)

    def _continue_test(self, target: _Target, test: _Test, now: float) -> None:
        overdue_before, probes = now - self.timeouts.extend(target.overdue_s), test.history.probes
        samples = [probe for probe in probes if probe.is_sample]
        # The small echoes count only where no probe passes at all.
        by_echo = not any(probe.is_answered for probe in probes)
        missing = [probe for probe in samples if not (probe.is_echoed if by_echo else probe.is_answered)]
        lost = sum(probe.sent_at < overdue_before for probe in missing)
        has_failed = lost > test.request.loss_max * timing.TRIAL_PACKETS
        if has_failed or (len(samples) == timing.TRIAL_PACKETS and lost == len(missing)):
            target.test = None
            self._outputs.append(events.TunnelTested(target.name, has_passed=not has_failed))
        elif len(samples) < timing.TRIAL_PACKETS:
            # A full-size probe and some short ones come first, in case this path has a smaller MTU.
            mtu, is_sample = self.mtus.mtu(target.name), len(probes) > 1 and now >= test.counts_from
            packet_bytes = is_sample * min(mtu, TEST_BYTES) if probes else mtu
            self._send(target, test.history, Probe(self._rng.getrandbits(64), now, packet_bytes, True, is_sample))
        self._probe_at(target.name, now + (timing.TRIAL_INTERVAL_S if target.test else USED_INTERVAL_S))

    def _answered(self, target: _Target, event: ProbeAnswered, now: float) -> None:
        history = (target.test or target).history
        if (probe := history.find(event.nonce)) is None:
            if not event.is_echo:
                self.mtus.answered(target.name, event.nonce, now)
            return
        # A slow agent's response to an old probe says nothing about the tunnel now.
        is_news = not (probe.is_answered or probe.is_echoed) and probe.sent_at >= (target.last_answer or -inf)
        if event.is_echo:
            probe.is_echoed = True
        elif not probe.is_answered:
            self._agent_answered(target, history, probe, now)
        if target.test is None:
            self._tunnel_answered(target, probe, now, is_news=is_news)

    def _agent_answered(self, target: _Target, history: ProbeHistory, probe: Probe, now: float) -> None:
        probe.is_answered = True
        self.mtus.probe_passed(target.name, probe.packet_bytes, now)
        if probe.has_echo and now - probe.sent_at < self.timeouts.extend(target.overdue_s):
            for skipped in history.skipped_by(probe):
                skipped.is_overtaken = now - probe.sent_at < target.overdue_s
                if probe.sent_at - skipped.sent_at < self.timeouts.extend(target.overdue_s + USED_INTERVAL_S):
                    self.mtus.probe_lost(target.name, skipped.packet_bytes, now)
        if probe.sent_at >= target.waiting_since:
            later = () if probe is history.probes[-1] else history.probes
            target.waiting_since = next((other.sent_at for other in later if other.sent_at > probe.sent_at), inf)

    def _tunnel_answered(self, target: _Target, probe: Probe, now: float, *, is_news: bool) -> None:
        history, sample_s, is_first = target.history, now - probe.sent_at, not target.is_alive
        if is_news and is_first:
            # An outage is not a loss rate.
            for earlier in history.probes:
                earlier.is_sample &= not (target.last_answer or -inf) <= earlier.sent_at < probe.sent_at
        if probe.has_echo or history.loss:
            history.update(now, overdue_before=min(probe.sent_at, now - self.timeouts.extend(target.overdue_s)))
        if is_news:
            # A probe that has waited for a handshake says nothing about the load or the round-trip time.
            if not is_first:
                self.timeouts.answered_by(self._lineage_of(target.name), sample_s)
            is_outdated = target.rtt_s is None or sample_s < target.rtt_s / 2
            target.rtt_s = sample_s + (0.0 if is_outdated else (1 - RTT_SMOOTHING) * ((target.rtt_s or 0.0) - sample_s))
            target.last_answer, target.silent, target.unanswered = now, False, 0
            target.report_from, target.blocked_at = now, inf
            self._answering.add(target.name)
            loss = history.loss if history.heavy_since < inf else 0.0
            self._outputs.append(events.TunnelAlive(target.name, target.rtt_s, is_first, loss, history.lost_at))
        if target.is_alive and not target.unanswered:
            # When a mesh forms, all peers respond for the first time together, so their next probes are spread out.
            share = self._rng.uniform(0.0 if is_first else 0.9, 1.0 if target.name in self._used else 1.1)
            due = max(now, history.probes[-1].sent_at + share * self._interval_s(target, now))
            # Probes that fall into the same slot share a wake-up.
            self._probe_at(target.name, ceil(due / timing.RETRY_S) * timing.RETRY_S)

    def _is_speculative(self, target: _Target) -> bool:
        is_unknown = target.last_answer is None and target.endpoint is None and target.name not in self._used
        return is_unknown and len(self._targets) > BURST and is_unproven(self._lineage_of(target.name))

    def _watched_interval_s(self, now: float) -> float:
        rates = [probes_per_s for probes_per_s, until in self._watched_until.items() if now < until]
        return max(USED_INTERVAL_S, len(self._answering) / max(rates)) if rates else inf

    def _interval_s(self, target: _Target, now: float) -> float:
        waited_s = now - target.waiting_since
        if self._is_speculative(target):
            return len(self._targets) / SPECULATIVE_PROBES_PER_SECOND
        if target.last_answer is None:
            longest_s = len(self._targets) / IDLE_PROBES_PER_SECOND
            if len(self._targets) <= BURST or target.name in self._used:
                return FIRST_INTERVAL_S
            return timing.retry_s(
                waited_s / 2 if target.endpoint else inf, shortest_s=FIRST_INTERVAL_S, longest_s=longest_s
            )
        if target.history.recent_losses and not target.silent:
            # Fast probes would only burden a slow agent, or a path that has long been known to be congested.
            if waited_s >= USED_INTERVAL_S or now >= target.history.heavy_since + WINDOW_S:
                return USED_INTERVAL_S
            # TCP adapts to a throttle and hides most of its loss, so a borderline path gets twice the probes.
            return RETRY_INTERVAL_S / (2 if HEAVY_LOSS / 2 < target.history.loss < 2 * HEAVY_LOSS else 1)
        if target.name in self._used:
            return USED_INTERVAL_S
        idle_s = max(1, len(self._answering) - len(self._used)) / IDLE_PROBES_PER_SECOND
        retry_s = timing.retry_s(waited_s, shortest_s=USED_INTERVAL_S) if waited_s >= 0 else inf
        return min(idle_s, retry_s, self._watched_interval_s(now))
