"""Finds a path to each peer, preferably a direct one, and replaces it when its tunnel fails or loses packets.

This is a sans-I/O state machine, and `events` defines its inputs and outputs. Only `tunnel_prober` can fail a path that
WireGuard is using: a peer's signal triggers a probe, and a silent agent triggers nothing.

*Search.* Until a path is direct and sound, rounds of connectivity checks go to all of the peer's endpoints, ever more
rarely. From the second round on, a *signal* over the control links asks the peer to do the same, because hole punching
needs both ends. A check from an unknown endpoint triggers a check to that endpoint.

*Fallback.* While both ends say that they have no path, `relay_client` and then `stream_demand` add candidates.

*Choice.* The first candidate that answers replaces a path that is down. `PathKind` ranks the working ones. Once a path
to a peer has failed, an answer is no longer enough to replace a working path, and `trials` decides.
"""

from collections.abc import Mapping
from math import inf
from random import Random
from typing import assert_never

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity import events, peer_path, relay_selection, timing
from weavemesh.mesh.connectivity.observed_endpoints import ObservedEndpoints
from weavemesh.mesh.connectivity.outbox import Outbox
from weavemesh.mesh.connectivity.path import Path, PathKind
from weavemesh.mesh.connectivity.path_table import PathTable
from weavemesh.mesh.connectivity.peer_path import PeerPath, Search
from weavemesh.mesh.connectivity.relay_client import RelayClient
from weavemesh.mesh.connectivity.stream_demand import StreamDemand
from weavemesh.mesh.connectivity.timers import Timers, earliest
from weavemesh.mesh.connectivity.trials import Trials
from weavemesh.mesh.limits.fair_queue import FairQueue
from weavemesh.mesh.limits.lineages import LineageOf, is_unproven, unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address


class PathFinder:
    """The sans-I/O state machine that finds and maintains a path to every peer."""

    def __init__(
        self,
        *,
        name: PeerName,
        nonce: int,
        lineage_of: LineageOf = unrelated,
        rng: Random | None = None,
        timeouts: SharedTimeouts | None = None,
    ) -> None:
        """Create the state machine for the peer `name`. `timeouts` is the prober's estimate of the load.

        Requests to relays carry increasing nonces, computed as `nonce` plus the current time in nanoseconds. The caller
        must choose `nonce` so that they exceed all nonces used before the last restart.
        """
        self._lineage_of, self._timeouts = lineage_of, timeouts or SharedTimeouts()
        self._jitter = rng or Random(name)
        self._rounds = FairQueue[PeerName](burst=timing.CHECKS_MAX, per_second=timing.CHECKS_PER_SECOND)
        self._own_addresses: frozenset[IPAddress] = frozenset()
        self._timers = Timers[PeerName]()
        self.observed = ObservedEndpoints(lineage_of)
        """The endpoints at which other peers see this host. Read-only."""
        self._outbox = Outbox(self.observed.endpoints, self._timeouts, nonce=nonce, lineage_of=lineage_of, rng=rng)
        self._table = PathTable(name, outbox=self._outbox, timeouts=self._timeouts, lineage_of=lineage_of)
        self._paths = self._table.paths
        self._relays, self._streams = RelayClient(self._table), StreamDemand(self._table)
        self._trials = Trials(self._table, relays=self._relays, streams=self._streams)

    def receive(self, event: events.PathInput, now: float) -> None:
        match event:
            case events.PathPeers(peers=peers):
                self._set_peers(peers, now)
            case events.TunnelsInUse(peers=used):
                self._table.used = used
            case events.AddressesChanged(addresses=addresses):
                self._own_addresses = frozenset(addresses)
                self.observed.clear()
                for path in self._paths.values():
                    self._table.suspect(path, now)
                    self._outbox.emit(events.ProbeTunnel(path.name))
            case events.DeviceEndpoints(endpoints=endpoints):
                for peer in [peer for peer in endpoints if peer in self._paths]:
                    self._device_was_read(self._paths[peer], endpoints[peer], now)
            case _:
                if event.peer in self._paths:
                    self._table.touched.append(event.peer)
                    self._receive_from_peer(event, self._paths[event.peer], now)
        self._outbox.send_signals(self._paths, now)

    def tick(self, now: float) -> None:
        self._set_timers()
        self._timeouts.timer_fired(earliest(self._timers.next_at(), now), now)
        for peer in self._timers.take_due(now):
            self._table.touched.append(peer)
            self._tick_path(self._paths[peer], now)
        for peer in self._rounds.serve(now):
            self._table.touched.append(peer)
            if (search := self._paths[peer].search) is not None:
                self._send_round(self._paths[peer], search, now)
        self._outbox.send_signals(self._paths, now)

    def deadline(self) -> float | None:
        self._set_timers()
        return earliest(self._timers.next_at(), self._rounds.next_at())

    def _set_timers(self) -> None:
        while self._table.touched:
            peer = self._table.touched.pop()
            path = self._paths.get(peer)
            if path is None or (deadline := path.deadline()) == inf:
                self._timers.cancel(peer)
            else:
                self._timers.set(peer, deadline)
            if path is None or path.search is None or path.search.next_at < inf:
                self._rounds.remove(peer)

    def outputs(self) -> list[events.PathOutput]:
        return self._outbox.outputs()

    def view(self, peer: PeerName) -> events.PathView | None:
        """Return a snapshot of the path to a peer, or None if the peer is unknown."""
        return self._paths[peer].view(self._own_addresses) if peer in self._paths else None

    def working(self, peer: PeerName) -> Path | None:
        """Return the path to this peer, or None while no path is known to work."""
        path = self._paths.get(peer)
        return path.current if path is not None and path.works else None

    def carrier(self, peer: PeerName) -> Path | None:
        """Return the path that WireGuard should use now, which may have failed or be under test."""
        return self._paths[peer].carrier if peer in self._paths else None

    def suspect_relays(self) -> set[PeerName]:
        """Return the relays that lossy paths use or have tried. The way to them may be what loses the packets."""
        lossy = (path for path in self._paths.values() if path.loss and path.is_alive)
        return {relay for path in lossy for relay in (path.relay, *path.relays.failed_at) if relay}

    def is_on_trial(self, peer: PeerName) -> bool:
        return peer in self._paths and self._paths[peer].trial is not None

    def indirect(self) -> list[PeerName]:
        """Return the peers that are reached indirectly, or not at all although their agents answer."""
        others = (path for path in self._paths.values() if not path.is_direct)
        return [
            path.name for path in others if path.works or (path.peer.reachable and path.signal_at >= path.down_since)
        ]

    def needs_stream(self, peer: PeerName, now: float) -> bool:
        """Return whether UDP has failed and traffic therefore depends on the stream to this peer."""
        return peer in self._paths and self._streams.is_needed(self._paths[peer], now)

    def checked(self, peer: PeerName) -> tuple[Endpoint, ...]:
        """Return the endpoints at which a peer has most recently answered checks, newest first."""
        return tuple(self._paths[peer].checked) if peer in self._paths else ()

    # -- inputs ---------------------------------------------------------------------------------------

    def _set_peers(self, peers: Mapping[PeerName, PathPeer], now: float) -> None:
        for peer in [peer for peer in self._paths if peer not in peers]:
            self._table.touched.append(peer)
            self.observed.forget(peer)
            removed = self._paths.pop(peer)
            if removed.current is not None:
                self._table.suspect_paths_over(peer, now)
            if removed.stream is not None:
                self._streams.changed(removed, None, now)
                self._outbox.emit(events.CloseStream(peer))
            self._outbox.emit(events.PathsChanged())
        for name, known in peers.items():
            if (path := self._paths.get(name)) is None:
                self._paths[name] = PeerPath(name, known, down_since=now)
                self._table.search(self._paths[name], now)
            elif path.peer is not known:
                self._peer_changed(path, known, now)

    def _peer_changed(self, path: PeerPath, known: PathPeer, now: float) -> None:
        before, path.peer = path.peer, known
        if known.reachable != before.reachable:
            self._outbox.emit(events.ProbeTunnel(path.name))
            self._outbox.emit(events.PathsChanged())
        if path.is_settled:
            return
        has_returned = known.reachable and not before.reachable
        if has_returned:
            path.down_since, path.dialling_since, path.dial_at = max(path.down_since, now), inf, now
        if has_returned or not set(known.endpoints[: peer_path.CANDIDATES_MAX]) <= set(before.endpoints):
            self._table.search(path, now)
        elif self._is_hopeless(path):
            self._table.touched.append(path.name)
            path.search = None

    def _receive_from_peer(self, event: events.PeerEvent, path: PeerPath, now: float) -> None:
        match event:
            case events.TunnelAlive():
                self._tunnel_answered(path, event, now)
            case events.TunnelDead(is_blocked=is_blocked):
                self._tunnel_failed(path, now, is_blocked=is_blocked)
            case events.TunnelTested():
                self._trials.tested(path, event, now)
            case events.CheckReceived(source=source):
                self._check_received(path, source, now)
            case events.CheckAnswered():
                self._check_answered(event, path, now)
            case events.SignalReceived(signal=signal):
                self._signal_received(path, signal, now)
            case events.StreamChanged(endpoint=endpoint):
                self._streams.changed(path, endpoint, now)
            case events.StreamUsed():
                if path.stream is not None:
                    path.stream.note_use(now)
            case _:
                assert_never(event)

    def _tunnel_answered(self, path: PeerPath, event: events.TunnelAlive, now: float) -> None:
        if event.loss and not path.loss:
            self._table.search(path, now)
        path.is_alive, path.loss = True, event.loss
        path.lost_at = -inf if event.lost_at is None else event.lost_at
        if not path.works:
            self._adopt_device_path(path, now)
        path.rtt_s = event.rtt_s
        path.postpone_refresh(path.endpoint, now)

    def _adopt_device_path(self, path: PeerPath, now: float) -> None:
        """Accept the endpoint over which the tunnel answers, unless the answers may come through a fallback."""
        endpoint = path.device_endpoint
        if endpoint is None or path.stream or any(other.both_allocated for other in path.relays.allocations.values()):
            return
        if path.current is not None and endpoint == path.endpoint:
            if path.kind is not PathKind.STREAM and relay_selection.is_relay_direct(self._paths, path):
                self._table.use(path, path.current, now, is_carrying=True)
        elif not relay_selection.is_indirect(self._paths, endpoint):
            self._table.use(path, Path(PathKind.DIRECT, endpoint), now, is_carrying=True)
            # The response tells at which endpoint the peer sees this host.
            path.refresh_at = now

    def _tunnel_failed(self, path: PeerPath, now: float, *, is_blocked: bool) -> None:
        path.is_alive = False
        if not path.works:
            return
        if is_blocked and path.loss < 1:
            path.loss, path.lost_at = 1.0, inf
            path.avoided.clear()
            self._table.search(path, now)
        # Another check would only confirm a blocked direct path again, so trials have to replace it.
        if not (is_blocked and path.is_direct):
            self._table.suspect(path, now)

    def _check_received(self, path: PeerPath, source: Endpoint, now: float) -> None:
        is_new = path.learn(source)
        # `ConnectivityService` has already answered this check, so packets have flowed in both directions.
        path.postpone_refresh(source, now)
        if is_stream_address(source.address):
            is_useful = path.kind is PathKind.RELAYED_STREAM and not path.needs_trials
        else:
            is_useful = source not in path.checked if path.needs_trials else not path.is_direct
        if (is_new and source != path.endpoint) or ((is_useful or not path.works) and path.triggered_check_at <= now):
            # Without the interval, two overloaded hosts could trigger each other's checks forever.
            path.triggered_check_at = now + self._timeouts.extend(timing.RETRY_S)
            self._outbox.send_check(path.name, source, now)

    def _signal_received(self, path: PeerPath, signal: events.SignalMessage, now: float) -> None:
        are_new = [path.learn(endpoint) for endpoint in reversed(signal.endpoints)]
        for relay, rtt_s in signal.relays:
            if path.relays.announced.get(relay, 0.0) < timing.STREAM_COST_S <= rtt_s:
                # The peer has a new stream to this relay.
                path.relays.failed_at.pop(relay, None)
        if not path.works and path.signal_at < path.down_since:
            self._outbox.emit(events.PathsChanged())
        path.signal, path.signal_at, path.relays.announced = signal, now, dict(signal.relays)
        if signal.wants_reply:
            self._outbox.signal(path.name)
        if path.search is not None and (signal.wants_reply or any(are_new)):
            path.search.next_at, path.search.is_quiet = now, True
        self._trials.signal_received(path, now)
        if not path.is_direct:
            self._relays.follow(path, now)
        if not path.works:
            self._fall_back(path, now)
        elif signal.has_no_path:
            self._outbox.emit(events.ProbeTunnel(path.name))
            # A restarted peer follows only to a relay that has just heard from this host.
            for allocation in path.relays.allocations.values():
                allocation.next_at = now
        if path.works and not path.is_direct and path.trial is None and self._table.is_controlling(path):
            self._relays.look_for_better(path, now)

    def _check_answered(self, event: events.CheckAnswered, path: PeerPath, now: float) -> None:
        sent = self._outbox.match_answer(event.peer, event.nonce, now)
        if sent is None:
            # The response is late, duplicated or forged.
            return
        endpoint, far_peer, rtt_s = sent
        is_udp = not is_stream_address(endpoint.address)
        if is_udp:
            self._timeouts.answered_by(self._lineage_of(event.peer), rtt_s)
            if self.observed.observe(event.peer, event.observed_endpoint, at_relay=far_peer is not None, now=now):
                self._outbox.emit(events.ObservedEndpointsChanged())
        subject = self._paths.get(far_peer or path.name)
        if subject is not None and subject.trial is not None:
            subject.trial.rtts[event.nonce] = rtt_s
        if far_peer is not None:
            path.is_relay_silent &= not is_udp
            if subject is not None and (new := self._relays.answered(subject, event, endpoint, now)):
                self._relay_is_ready(subject, new, now, is_peer_there=event.other_uses_relay)
        elif is_udp:
            path.note_answer(endpoint, observed=event.observed_endpoint)
            path.has_nat = endpoint not in path.peer.own or event.observed_endpoint.address not in self._own_addresses
            self._consider(path, Path(PathKind.DIRECT, endpoint), rtt_s, now)
            path.rtt_s = rtt_s if endpoint == path.endpoint else path.rtt_s
        elif path.stream is not None and path.stream.endpoint == endpoint:
            self._consider(path, Path(PathKind.STREAM, endpoint), rtt_s, now)

    def _device_was_read(self, path: PeerPath, endpoint: Endpoint, now: float) -> None:
        """Handle an endpoint to which WireGuard has roamed, or which it has kept over a restart of the agent."""
        is_first, path.device_endpoint = path.device_endpoint is None, endpoint
        if endpoint == path.endpoint or path.trial is not None:
            return
        self._table.touched.append(path.name)
        is_indirect = relay_selection.is_indirect(self._paths, endpoint)
        # The previous agent may have left the direct path for a reason that checks do not show.
        path.needs_trials |= is_first and is_indirect and path.signal_at == -inf
        if path.is_alive and not path.works:
            self._adopt_device_path(path, now)
        elif path.is_direct and (is_indirect or (path.needs_trials and endpoint == path.former)):
            self._verify(path, now)
        elif path.works and path.needs_trials and not path.is_direct:
            self._table.set_endpoint(path)
        elif not is_indirect and (path.learn(endpoint) or path.works):
            self._outbox.send_check(path.name, endpoint, now)

    # -- choosing -------------------------------------------------------------------------------------

    def _consider(self, path: PeerPath, new: Path, rtt_s: float, now: float) -> None:
        """Decide what to do with a candidate that has just answered a check."""
        if not path.works:
            if self._table.may_take_over(path, new, now):
                self._table.use(path, new, now)
        elif new == path.current:
            if path.verify_by < inf and path.device_endpoint != new.endpoint:
                self._table.set_endpoint(path)
            path.verify_by = inf
        elif path.trial is not None:
            return
        elif path.kind is new.kind is PathKind.DIRECT and new.endpoint == path.device_endpoint != path.former:
            # The peer has moved, and WireGuard has followed it.
            self._table.use(path, new, now)
        elif self._table.is_better(path, new, rtt_s, now):
            # A peer that has lost its relay cannot join a trial.
            if not path.needs_trials or (new.relay and path.signal.has_no_path and path.is_asked(now)):
                self._table.use(path, new, now)
            elif (
                self._table.is_controlling(path)
                and not path.is_avoided(new.kind, now)
                and now - rtt_s > path.trial_ended_at
            ):
                self._trials.start(path, now)

    def _relay_is_ready(self, path: PeerPath, new: Path, now: float, *, is_peer_there: bool) -> None:
        self._table.touched.append(path.name)
        if path.trial is not None or path.is_direct or (path.is_stream and new.uses_tcp):
            return
        if path.is_relayed and new.relay == path.relay:
            # One end may have moved between UDP and a stream.
            if new != path.current:
                self._table.use(path, new, now)
        elif self._table.is_controlling(path):
            self._consider(path, new, 0.0, now)
        elif is_peer_there or new.endpoint == path.device_endpoint != path.endpoint:
            self._table.use(path, new, now)

    def _verify(self, path: PeerPath, now: float) -> None:
        """Check a direct path on which the tunnel gives no evidence, and fail it unless it answers."""
        assert path.endpoint is not None
        self._outbox.send_check(path.name, path.endpoint, now)
        timeout_s = self._timeouts.extend(timing.RELAY_AFTER_S) + (path.rtt_s or 0.0)
        path.verify_by = min(path.verify_by, now + timeout_s)

    def _fall_back(self, path: PeerPath, now: float, *, is_unasked: bool = False) -> None:
        """Try relays, and later streams, for a path that is down. A silent peer gets one attempt at most."""
        if path.works or not path.peer.reachable:
            return
        if path.is_asked(now):
            steps = (timing.RELAY_AFTER_S, timing.STREAM_AFTER_S, timing.LAST_RESORT_AFTER_S)
            times = (path.down_since + self._timeouts.extend(after_s) for after_s in steps)
            path.fallback_at = next((at for at in times if at > now), inf)
        if is_unasked or (path.is_asked(now) and self._table.is_down_for(path, timing.RELAY_AFTER_S, now)):
            self._relays.follow(path, now)
            self._relays.choose(path, now)
        self._streams.consider(path, now)

    # -- timers ---------------------------------------------------------------------------------------

    def _tick_path(self, path: PeerPath, now: float) -> None:
        if path.verify_by <= now:
            self._table.suspect(path, now)
        if path.search is not None and path.search.next_at <= now:
            self._next_round(path, path.search, now)
        if path.fallback_at <= now:
            path.fallback_at = inf
            # The failure may have broken the control link too, so the first attempt does not wait for a signal.
            self._fall_back(path, now, is_unasked=path.current is not None and path.signal_at < path.down_since)
        if path.refresh_at <= now:
            path.schedule_refresh(now)
            if path.is_direct and path.endpoint is not None:
                self._outbox.send_check(path.name, path.endpoint, now)
        if path.reapply_at and path.reapply_at[0] <= now:
            path.reapply_at = path.reapply_at[1:]
            if path.works:
                self._table.set_endpoint(path)
        if path.trial is not None and path.trial.next_at <= now:
            self._trials.tick(path, path.trial, now)
        self._streams.tick(path, now)
        self._relays.tick(path, now)

    def _next_round(self, path: PeerPath, search: Search, now: float) -> None:
        if path.is_settled or self._is_hopeless(path):
            path.search = None
            return
        lineage, count = self._lineage_of(path.name), len(path.candidates()) or 1
        is_urgent = path.peer.is_dialled or (path.current is not None and now - path.down_since < timing.URGENT_S)
        is_urgent = is_urgent and self._table.urgent_checks.take(lineage, now, count=count)
        search.next_at = inf
        if is_urgent or self._rounds.admit(path.name, lineage, now, count=count):
            self._send_round(path, search, now)

    def _is_hopeless(self, path: PeerPath) -> bool:
        """Return whether a peer is unproven and unreachable, and has never shown a sign of life."""
        return not (path.peer.reachable or path.current or path.learned) and is_unproven(self._lineage_of(path.name))

    def _send_round(self, path: PeerPath, search: Search, now: float) -> None:
        for endpoint in path.candidates():
            self._outbox.send_check(path.name, endpoint, now)
        if path.is_direct and path.loss == 1 and path.trial is None:
            self._verify(path, now)
        self._streams.check(path, now)
        self._fall_back(path, now)
        search.since, shortest_s = min(search.since, now), self._table.first_retry_s(path)
        # If this host has become busy since the last round, the responses are probably just waiting to be read.
        if not search.is_quiet and now >= search.since + shortest_s:
            self._outbox.signal(path.name, wants_reply=True)
        longest_s = timing.RETRY_ASKED_MAX_S if path.is_asked(now) and not path.works else timing.RETRY_MAX_S
        interval_s = timing.retry_s(now - search.since, shortest_s=shortest_s, longest_s=longest_s)
        search.next_at, search.is_quiet = now + interval_s * self._jitter.uniform(1.0, 1.1), False
