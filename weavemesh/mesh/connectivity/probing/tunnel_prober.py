"""Probes the tunnel to each peer, and judges whether it carries packets. This module does no I/O.

The peer's agent answers probes. But a busy or stopped agent has working tunnels, so its silence proves nothing. Once a
probe is unanswered, each further one therefore comes with an ICMP echo request, which the peer's kernel answers. Either
response shows that the tunnel works. Without both, it is *silent* after a few retries.

`Prober` receives the inputs, keeps the timers and rate limits, and acts on what these modules decide:

    tunnel_state      the states of a tunnel, and when it is silent or blocked. Read this first.
    probe_schedule    when a tunnel is probed next
    probe_history     which probes were lost, and whether the loss is heavy
    trial_probes      whether the path of a trial passes its test
    path_mtu          to which size a probe is padded, and which MTU follows from the responses

`probe_service` sends the probes, and `path_finder` replaces the path of a tunnel that is silent, or lossy and in use.
"""

from collections.abc import Mapping
from ipaddress import IPv4Address
from random import Random
from typing import assert_never

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events
from weavemesh.mesh.connectivity.probing import probe_schedule, trial_probes, tunnel_state
from weavemesh.mesh.connectivity.probing.path_mtu import MtuOutput, PathMtus, SendProbe
from weavemesh.mesh.connectivity.probing.probe_history import Probe
from weavemesh.mesh.connectivity.probing.probe_schedule import ProbeSchedule
from weavemesh.mesh.connectivity.probing.trial_probes import TrialAction, TrialProbes
from weavemesh.mesh.connectivity.probing.tunnel_state import Tunnel, TunnelState, Verdict
from weavemesh.mesh.connectivity.timers import Timers, earliest
from weavemesh.mesh.limits.fair_queue import FairQueue
from weavemesh.mesh.limits.lineages import LineageOf, unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts

FIRST_PROBES_BURST = 16
"""Number of probes to peers that have never answered that may be sent at once."""
FIRST_PROBES_PER_SECOND_MAX = 20.0
"""Rate limit on the probes to peers that have never answered. It is low because each needs a handshake."""
LATER_PROBES_BURST = 300.0
"""Number of probes to all other peers that may be sent at once."""
LATER_PROBES_PER_SECOND_MAX = 300.0
"""Rate limit on the probes to all other peers. If the tunnels in use need more, each is probed less often."""
WATCHED_PROBES_PER_SECOND = 50.0
"""Rate of probes on all idle tunnels together while a command is waiting for the tunnels."""
SPARING_PROBES_PER_SECOND = 1.5
"""That rate while a long-running client such as the map shows them. Each probe costs up to 2 ms of CPU time."""
EARLY_PATH_KEPT_S = 600.0
"""How long a path is remembered if it is found before its peer is among the `ProbeTargets`."""
NONCE_BITS = 64
"""Size of the random number that ties a response to its probe."""


class ProbeTargets(Struct, frozen=True):
    """Input: the complete set of peers to probe, with their mesh addresses."""

    addresses: Mapping[PeerName, IPv4Address]


class ProbeAnswered(Struct, frozen=True):
    """Input: a response has arrived from the mesh address of `peer`."""

    peer: PeerName
    nonce: int
    is_echo: bool = False
    """True for an ICMP echo reply from the peer's kernel, and False for a response from its agent."""


class PathSet(Struct, frozen=True):
    """Input: the device has been given an endpoint that has answered a check."""

    peer: PeerName
    endpoint: Endpoint


class Watched(Struct, frozen=True):
    """Input: a client is watching, so the idle tunnels share this rate for `probe_schedule.WATCHED_FOR_S`."""

    probes_per_s: float = WATCHED_PROBES_PER_SECOND


_PeerInput = ProbeAnswered | PathSet | events.ProbeTunnel | events.TrafficUnanswered | events.TestTunnel
ProbeInput = ProbeTargets | events.TunnelsInUse | Watched | _PeerInput
ProbeOutput = MtuOutput | events.TunnelVerdict


class TunnelHealth(Struct, frozen=True):
    """The results of probing one tunnel."""

    rtt_s: float | None
    """The smoothed round-trip time, or None if it is unknown."""
    last_answer: float | None
    """When the peer's agent or kernel last responded, or None if neither ever has."""
    loss: float
    """Fraction of the recent probes that were lost in either direction. It is 1 while the tunnel is silent."""
    silent: bool = False
    """True if the latest probes and echoes all went unanswered."""
    is_lossy: bool = False
    """True if the loss is heavy and lasting."""
    agent_silent_since: float | None = None
    """The time since which only the peer's kernel has answered. None if the agent answers, or the tunnel is silent."""
    has_recent_loss: bool = False
    """True if one of the latest probes was lost, or the tunnel is silent."""

    @property
    def is_alive(self) -> bool:
        return self.last_answer is not None and not self.silent

    @property
    def agent_last_seen(self) -> float | None:
        """When the probes last showed a sign of the peer's agent, or None if the tunnel has never answered."""
        return self.last_answer if self.agent_silent_since is None else self.agent_silent_since


class _EarlyPath(Struct, frozen=True):
    endpoint: Endpoint
    set_at: float


class Prober:
    """The sans-I/O state machine that schedules tunnel probes and tracks the health of every tunnel.

    Each tunnel waits in one place for its next probe: first in the timers, and then in a queue if the rate limit
    holds the probe back.
    """

    def __init__(self, mtus: PathMtus, *, rng: Random, lineage_of: LineageOf = unrelated) -> None:
        self.mtus = mtus
        self.timeouts = SharedTimeouts()
        self._rng = rng
        self._lineage_of = lineage_of
        self._tunnels: dict[PeerName, Tunnel] = {}
        self._early_paths: dict[PeerName, _EarlyPath] = {}
        """The paths that were set before their peers became targets."""
        self._schedule = ProbeSchedule(self._tunnels, rng=rng, timeouts=self.timeouts, lineage_of=lineage_of)
        self._timers = Timers[PeerName]()
        self._first_probes = FairQueue[PeerName](burst=FIRST_PROBES_BURST, per_second=FIRST_PROBES_PER_SECOND_MAX)
        self._later_probes = FairQueue[PeerName](burst=LATER_PROBES_BURST, per_second=LATER_PROBES_PER_SECOND_MAX)
        self._outputs: list[ProbeOutput] = []

    def receive(self, event: ProbeInput, now: float) -> None:
        match event:
            case ProbeTargets(addresses=addresses):
                self._set_targets(addresses, now)
            case events.TunnelsInUse(peers=peers):
                self._set_used(peers, now)
            case Watched(probes_per_s=probes_per_s):
                self._watch(probes_per_s, now)
            case _:
                if (tunnel := self._tunnels.get(event.peer)) is not None:
                    self._receive_for_tunnel(event, tunnel, now)
                elif isinstance(event, PathSet):
                    self._early_paths[event.peer] = _EarlyPath(event.endpoint, now)

    def tick(self, now: float) -> None:
        self.timeouts.timer_fired(earliest(self._timers.next_at(), now), now)
        self.mtus.tick(now)
        for name in self._timers.take_due(now):
            tunnel = self._tunnels[name]
            queue = self._later_probes if tunnel.has_answered else self._first_probes
            if tunnel.test is not None:
                self._continue_test(tunnel, tunnel.test, now)
            elif queue.admit(name, self._lineage_of(name), now):
                self._probe(tunnel, now)
        for name in (*self._later_probes.serve(now), *self._first_probes.serve(now)):
            self._probe(self._tunnels[name], now)

    def deadline(self) -> float | None:
        return earliest(
            self._timers.next_at(), self._first_probes.next_at(), self._later_probes.next_at(), self.mtus.deadline()
        )

    def outputs(self) -> list[ProbeOutput]:
        outputs = [*self._outputs, *self.mtus.outputs()]
        self._outputs.clear()
        return outputs

    def health(self, name: PeerName) -> TunnelHealth | None:
        """Return the health of the tunnel to a peer, or None if the peer is not being probed."""
        tunnel = self._tunnels.get(name)
        if tunnel is None:
            return None
        if tunnel.is_silent:
            return TunnelHealth(tunnel.rtt_s, tunnel.last_answer, loss=1.0, silent=True, has_recent_loss=True)
        return TunnelHealth(
            tunnel.rtt_s,
            tunnel.last_answer,
            loss=tunnel.history.loss,
            is_lossy=tunnel.history.is_loss_heavy,
            agent_silent_since=tunnel.agent_silent_since,
            has_recent_loss=tunnel.history.recent_losses > 0,
        )

    # -- inputs ---------------------------------------------------------------------------------------

    def _set_targets(self, addresses: Mapping[PeerName, IPv4Address], now: float) -> None:
        # A peer whose address has changed is removed here, and added again below.
        for tunnel in list(self._tunnels.values()):
            if addresses.get(tunnel.name) != tunnel.address:
                self._remove(tunnel.name)
        # The schedule depends on the size of the mesh, so all new tunnels are added before any is scheduled.
        added = sorted(addresses.keys() - self._tunnels.keys())
        for name in added:
            self._tunnels[name] = Tunnel(name, addresses[name])
            self.mtus.add(name, addresses[name])
        for name in added:
            tunnel = self._tunnels[name]
            if (early := self._early_paths.pop(name, None)) is not None:
                self._set_path(tunnel, early.endpoint, now)
            self._probe_at(name, self._schedule.first_probe_at(tunnel, now))
        self._early_paths = {
            name: early for name, early in self._early_paths.items() if now < early.set_at + EARLY_PATH_KEPT_S
        }

    def _remove(self, name: PeerName) -> None:
        del self._tunnels[name]
        self.mtus.remove(name)
        self._schedule.answered.discard(name)
        self._timers.cancel(name)
        self._leave_queues(name)

    def _set_used(self, peers: frozenset[PeerName], now: float) -> None:
        newly_used = peers - self._schedule.used
        for name in sorted(self._tunnels.keys() & newly_used):
            self._probe_within(self._tunnels[name], probe_schedule.NEWLY_USED_WITHIN_S, now)
        self._schedule.used = peers
        self.mtus.used = peers

    def _watch(self, probes_per_s: float, now: float) -> None:
        shorter_interval_s = self._schedule.watch(probes_per_s, now)
        if shorter_interval_s is not None:
            for name in sorted(self._schedule.answered):
                self._probe_within(self._tunnels[name], shorter_interval_s, now)

    def _receive_for_tunnel(self, event: _PeerInput, tunnel: Tunnel, now: float) -> None:
        match event:
            case ProbeAnswered():
                self._response_arrived(tunnel, event, now)
            case PathSet(endpoint=endpoint):
                self._set_path(tunnel, endpoint, now)
            case events.ProbeTunnel():
                # A new tunnel without a path is left alone, since its handshake would go astray.
                if tunnel.has_answered or tunnel.endpoint is not None:
                    self._probe_within(tunnel, 0.0, now)
            case events.TrafficUnanswered():
                # The handshake for an outstanding probe is no sign that anybody is waiting.
                if not (event.is_only_handshake and tunnel.unanswered > 0):
                    tunnel.note_unanswered_traffic()
                    due = self._schedule.on_demand_at(tunnel, now)
                    self._probe_between(tunnel, due, due, now)
            case events.TestTunnel():
                self._start_test(tunnel, event, now)
            case _:
                assert_never(event)

    def _set_path(self, tunnel: Tunnel, endpoint: Endpoint, now: float) -> None:
        tunnel.set_path(endpoint, now, handshake_due=now + self.timeouts.extend(tunnel_state.BLOCKED_AFTER_S))
        self.mtus.path_changed(tunnel.name)
        self._probe_at(tunnel.name, now)

    # -- timers ---------------------------------------------------------------------------------------

    def _probe_at(self, name: PeerName, when: float) -> None:
        self._leave_queues(name)
        self._timers.set(name, when)

    def _leave_queues(self, name: PeerName) -> None:
        self._first_probes.remove(name)
        self._later_probes.remove(name)

    def _probe_within(self, tunnel: Tunnel, within_s: float, now: float) -> None:
        self._probe_between(tunnel, now, now + within_s, now)

    def _probe_between(self, tunnel: Tunnel, start: float, end: float, now: float) -> None:
        """Bring the next probe forward to a random time from `start` to `end`, unless that would hasten a verdict.

        Verdicts count probes. If every request sent one, a burst of requests would make a working tunnel silent before
        the first response could arrive.
        """
        is_verdict_pending = tunnel.is_verdict_pending(now)
        tunnel.mark_urgent()
        if tunnel.test is not None or is_verdict_pending:
            return
        due = self._timers.get(tunnel.name)
        if due is None:
            # The probe is due already, and waits in a queue.
            return
        # A probe that is due soon enough stays. Otherwise a client that keeps asking would raise the rate of probes.
        if due > end:
            self._timers.set(tunnel.name, self._rng.uniform(start, end))

    def _timeout_s(self, tunnel: Tunnel) -> float:
        """Return the time after which a response is overdue. It is longer while this host or its peers are busy."""
        return self.timeouts.extend(tunnel.overdue_s)

    # -- regular probes -------------------------------------------------------------------------------

    def _probe(self, tunnel: Tunnel, now: float) -> None:
        """Judge the probes so far, send another one, and schedule the next in case this one gets no response."""
        if tunnel.name in self._schedule.used:
            tunnel.mark_urgent()
        verdict = tunnel.verdict(now, gossip_delay_s=self.timeouts.gossip_delay_s(len(self._tunnels)))
        if verdict is not Verdict.TOO_EARLY:
            tunnel.mark_silent()
        if verdict is Verdict.POSTPONE_REPORT:
            tunnel.postpone_report(now)
            self._outputs.append(events.TunnelStalled(tunnel.name))
        if verdict is Verdict.REPORT_SILENCE:
            tunnel.mark_silence_reported()
            is_blocked = tunnel.state(now) is TunnelState.BLOCKED
            self._outputs.append(events.TunnelSilent(tunnel.name, is_blocked=is_blocked))
        probe = self._regular_probe(tunnel, now)
        tunnel.note_probe(probe)
        self._send(tunnel, probe)
        self._probe_at(tunnel.name, self._schedule.after_probe(tunnel, now))

    def _regular_probe(self, tunnel: Tunnel, now: float) -> Probe:
        """Build the next probe of a tunnel that is not on test.

        A padded probe also confirms the MTU. But it is lost if the MTU has shrunk, which must look like neither silence
        nor loss. So retries are short, and fit any path. The MTU of an idle tunnel may be out of date for long, so its
        padded probes are no samples, and only short ones are sent while it loses probes.
        """
        is_used = tunnel.name in self._schedule.used
        is_retry = tunnel.agent_awaited_since is not None or not tunnel.is_alive
        is_idle_with_loss = not is_used and tunnel.history.recent_losses > 0
        packet_bytes = 0 if is_retry or is_idle_with_loss else self.mtus.next_probe_bytes(tunnel.name)
        return Probe(
            nonce=self._rng.getrandbits(NONCE_BITS),
            sent_at=now,
            packet_bytes=packet_bytes,
            has_echo=is_retry,
            is_sample=is_used or packet_bytes == 0,
        )

    def _send(self, tunnel: Tunnel, probe: Probe) -> None:
        self._outputs.append(SendProbe(tunnel.address, probe.nonce, probe.packet_bytes, probe.has_echo))

    # -- the test of a trial --------------------------------------------------------------------------

    def _start_test(self, tunnel: Tunnel, request: events.TestTunnel, now: float) -> None:
        samples_from = now + self.timeouts.extend(request.warm_up_s)
        tunnel.start_test(TrialProbes(loss_max=request.loss_max, rtt_s=request.rtt_s, samples_from=samples_from))
        self._probe_at(tunnel.name, now + trial_probes.INTERVAL_S)

    def _continue_test(self, tunnel: Tunnel, test: TrialProbes, now: float) -> None:
        action = test.next_action(now, overdue_before=now - self._timeout_s(tunnel))
        if action in (TrialAction.PASS, TrialAction.FAIL):
            tunnel.end_test()
            self._outputs.append(events.TunnelTested(tunnel.name, has_passed=action is TrialAction.PASS))
            self._probe_at(tunnel.name, now + probe_schedule.AFTER_TEST_S)
            return
        if action is not TrialAction.WAIT:
            probe = Probe(
                nonce=self._rng.getrandbits(NONCE_BITS),
                sent_at=now,
                packet_bytes=trial_probes.probe_bytes(action, mtu=self.mtus.mtu(tunnel.name)),
                has_echo=True,
                is_sample=action is TrialAction.SEND_SAMPLE,
            )
            test.history.probes.append(probe)
            self._send(tunnel, probe)
        self._probe_at(tunnel.name, now + trial_probes.INTERVAL_S)

    # -- responses ------------------------------------------------------------------------------------

    def _response_arrived(self, tunnel: Tunnel, response: ProbeAnswered, now: float) -> None:
        probe = tunnel.active_history.find(response.nonce)
        if probe is None:
            # The response belongs to a measurement of the MTU, or it is outdated or forged.
            if not response.is_echo:
                self.mtus.answered(tunnel.name, response.nonce, now)
            return
        is_fresh = tunnel.is_fresh_evidence(probe)
        if response.is_echo:
            probe.is_echoed = True
        elif not probe.is_answered:
            tunnel.note_agent_response(probe)
            self.mtus.probe_passed(tunnel.name, probe.packet_bytes, now)
            self._note_skipped_probes(tunnel, probe, now)
        # A response during a test came over the path on trial, so it says nothing about the tunnel's own path.
        if tunnel.test is None:
            self._update_health(tunnel, probe, now, is_fresh=is_fresh)

    def _note_skipped_probes(self, tunnel: Tunnel, answered: Probe, now: float) -> None:
        """Draw conclusions about the unanswered probes before the one that the agent has just answered.

        They may be lost, or a slow agent may have missed them. Only a prompt response shows that the agent keeps up.
        """
        response_s = now - answered.sent_at
        # A probe without an echo was sent while no other probe was outstanding.
        if not answered.has_echo or response_s >= self._timeout_s(tunnel):
            return
        # This limit is not extended while hosts are busy, because what a busy agent misses must not count as loss.
        is_prompt = response_s < tunnel.overdue_s
        # A padded probe points to a smaller MTU only if a short one passed soon after it, and not after an outage.
        soon_s = self.timeouts.extend(tunnel.overdue_s + probe_schedule.USED_INTERVAL_S)
        for skipped in tunnel.active_history.skipped_by(answered):
            skipped.is_overtaken = is_prompt
            if answered.sent_at - skipped.sent_at < soon_s:
                self.mtus.probe_lost(tunnel.name, skipped.packet_bytes, now)

    def _update_health(self, tunnel: Tunnel, probe: Probe, now: float, *, is_fresh: bool) -> None:
        """Update the loss after a response to `probe`. If the response is fresh evidence, the tunnel is alive."""
        history = tunnel.history
        is_first = not tunnel.is_alive
        if is_fresh and is_first:
            history.discount_outage(since=tunnel.last_answer, until=probe.sent_at)
        # If there is no loss and the probe was no retry, the loss is still 0.
        if probe.has_echo or history.loss > 0:
            # Later probes are not judged yet, because they may be the beginning of an outage.
            history.update(now, overdue_before=min(probe.sent_at, now - self._timeout_s(tunnel)))
        if is_fresh:
            self._report_alive(tunnel, now, response_s=now - probe.sent_at, is_first=is_first)
        if tunnel.state(now) is TunnelState.ANSWERING:
            self._probe_at(tunnel.name, self._schedule.after_response(tunnel, now, is_first=is_first))

    def _report_alive(self, tunnel: Tunnel, now: float, *, response_s: float, is_first: bool) -> None:
        # The first response may have waited for a handshake, so it says nothing about how busy the hosts are.
        if not is_first:
            self.timeouts.answered_by(self._lineage_of(tunnel.name), response_s)
        rtt_s = tunnel_state.smoothed_rtt_s(tunnel.rtt_s, response_s)
        tunnel.mark_alive(now, rtt_s=rtt_s)
        self._schedule.answered.add(tunnel.name)
        history = tunnel.history
        # Loss harms nobody on an idle tunnel. On a weak uplink, the search for better paths would never end.
        is_harmful = history.is_loss_heavy and tunnel.name in self._schedule.used
        heavy_loss = events.Loss(history.loss) if is_harmful else None
        self._outputs.append(
            events.TunnelAlive(
                tunnel.name, rtt_s, is_first=is_first, heavy_loss=heavy_loss, passed_in_a_row=history.passed_in_a_row
            )
        )
