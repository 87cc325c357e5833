"""Finds a path to each peer, preferably a direct one, and replaces it when its tunnel fails or loses packets.

This is a sans-I/O state machine, and `events` defines its inputs and outputs. `path_state` explains the states of a
path and the terms, so read it first. This module passes each input and timer on to the parts:

    they find candidates      `search` and `rechecks` (direct paths), and through `fallback`: `relay_client` and
                              `stream_demand`
    they decide               `choice` (which path to use), `roaming` (when WireGuard has moved by itself)
    it proves a candidate     `trials`
    it changes the state      `path_table`; the state itself is in `peer_path`

Every candidate passes through `PathFinder._offer`, which is the only place that makes one the current path.
"""

from collections.abc import Iterable, Mapping
from random import Random
from typing import assert_never

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.finding import choice, relay_selection, screening
from weavemesh.mesh.connectivity.finding.choice import Decision
from weavemesh.mesh.connectivity.finding.fallback import Fallback
from weavemesh.mesh.connectivity.finding.networks import Network, OwnNetworks
from weavemesh.mesh.connectivity.finding.observed_endpoints import ObservedEndpoints
from weavemesh.mesh.connectivity.finding.outbox import AnsweredCheck, Outbox
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, TunnelReport
from weavemesh.mesh.connectivity.finding.rechecks import Rechecks
from weavemesh.mesh.connectivity.finding.relay_client import RelayClient
from weavemesh.mesh.connectivity.finding.roaming import Reaction, react_to_roaming
from weavemesh.mesh.connectivity.finding.search import Searches
from weavemesh.mesh.connectivity.finding.stream_demand import StreamDemand
from weavemesh.mesh.connectivity.finding.trials import Trials
from weavemesh.mesh.connectivity.timers import Timers, earliest
from weavemesh.mesh.limits.lineages import LineageOf, unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address


class PathFinder:
    """The sans-I/O state machine that finds and maintains a path to every peer."""

    def __init__(
        self,
        *,
        name: PeerName,
        nonce: int,
        advertised: Iterable[IPAddress] = (),
        lineage_of: LineageOf = unrelated,
        rng: Random | None = None,
        timeouts: SharedTimeouts | None = None,
    ) -> None:
        """Create the state machine for the peer `name`. `timeouts` is the prober's estimate of the load.

        Requests to relays carry increasing nonces, computed as `nonce` plus the current time in nanoseconds. The caller
        must choose `nonce` so that they exceed all nonces used before the last restart.
        """
        self._lineage_of = lineage_of
        self._timeouts = timeouts or SharedTimeouts()
        self._timers = Timers[PeerName]()
        self.observed = ObservedEndpoints(lineage_of)
        """The endpoints at which other peers see this host. Read-only."""
        self._outbox = Outbox(self.observed.endpoints, self._timeouts, nonce=nonce, lineage_of=lineage_of, rng=rng)
        self._table = PathTable(name, outbox=self._outbox, timeouts=self._timeouts, lineage_of=lineage_of)
        self._table.own = OwnNetworks(advertised=frozenset(advertised))
        self._paths = self._table.paths
        self._relays = RelayClient(self._table)
        self._streams = StreamDemand(self._table)
        self._fallback = Fallback(self._table, relays=self._relays, streams=self._streams)
        jitter = rng or Random(name)
        self._searches = Searches(self._table, fallback=self._fallback, streams=self._streams, jitter=jitter)
        self._rechecks = Rechecks(self._table, jitter=jitter)
        self._trials = Trials(self._table, relays=self._relays, streams=self._streams, offer=self._offer)

    def receive(self, event: events.PathInput, now: float) -> None:
        match event:
            case events.PathPeers(peers=peers):
                self._set_peers(peers, now)
            case events.TunnelsInUse(peers=used):
                self._set_used(used, now)
            case events.AddressesChanged():
                self._addresses_changed(event, now)
            case events.DeviceEndpoints(endpoints=endpoints):
                for peer, endpoint in endpoints.items():
                    if peer in self._paths:
                        self._device_was_read(self._paths[peer], endpoint, now)
            case _:
                if event.peer in self._paths:
                    self._table.touch(event.peer)
                    self._receive_about_peer(self._paths[event.peer], event, now)
        self._outbox.send_signals(self._paths, now)

    def tick(self, now: float) -> None:
        self._set_timers()
        # A timer that fires late shows that this host is busy.
        self._timeouts.timer_fired(self._timers.next_at(), now)
        for peer in self._timers.take_due(now):
            self._table.touch(peer)
            self._tick_path(self._paths[peer], now)
        self._searches.serve_queue(now)
        self._outbox.send_signals(self._paths, now)

    def deadline(self) -> float | None:
        self._set_timers()
        return earliest(self._timers.next_at(), self._searches.queue_deadline())

    def outputs(self) -> list[events.PathOutput]:
        return self._outbox.outputs()

    # -- queries --------------------------------------------------------------------------------------

    def view(self, peer: PeerName) -> events.PathView | None:
        """Return a snapshot of the path to a peer, or None if the peer is unknown."""
        return self._paths[peer].view(self._table.own.addresses) if peer in self._paths else None

    def working(self, peer: PeerName) -> Candidate | None:
        """Return the path to this peer, or None unless it works. A blocked path counts as working."""
        path = self._paths.get(peer)
        return path.current if path is not None and path.works else None

    def carrier(self, peer: PeerName) -> Candidate | None:
        """Return the path that WireGuard should use now, which may have failed or be under test."""
        return self._paths[peer].carrier if peer in self._paths else None

    def suspect_relays(self) -> set[PeerName]:
        """Return the relays that lossy paths use or have tried. The way to them may be what loses the packets.

        The prober treats their tunnels as in use. Only paths with real traffic count here, or else the relays behind a
        weak uplink would keep each other suspect forever.
        """
        relays: set[PeerName] = set()
        for path in self._paths.values():
            if path.tunnel.heavy_loss is not None and path.tunnel.is_alive and path.name in self._table.used:
                relays.update(path.relays.failed_at)
                if path.relay is not None:
                    relays.add(path.relay)
        return relays

    def is_on_trial(self, peer: PeerName) -> bool:
        return peer in self._paths and self._paths[peer].trial is not None

    def suspects_full_link(self, peer: PeerName, now: float) -> bool:
        """Return whether a trial is running because of a loss that a full link could explain."""
        loss = self._paths[peer].worst_loss(now) if self.is_on_trial(peer) else None
        return loss is not None and loss.share < screening.FULL_LINK_LOSS_MAX

    def indirect(self) -> list[PeerName]:
        """Return the peers that are reached indirectly, or not at all although their agents answer."""
        peers = []
        for path in self._paths.values():
            is_cut_off = path.peer.reachable and path.has_signalled_since_failure
            if is_cut_off or (path.works and not path.works_directly):
                peers.append(path.name)
        return peers

    def needs_stream(self, peer: PeerName, now: float) -> bool:
        """Return whether UDP has failed and traffic therefore depends on the stream to this peer."""
        return peer in self._paths and self._streams.is_needed(self._paths[peer], now)

    def checked(self, peer: PeerName) -> tuple[Endpoint, ...]:
        """Return the endpoints at which a peer has most recently answered checks, newest first."""
        return tuple(self._paths[peer].checked) if peer in self._paths else ()

    # -- choosing a path ------------------------------------------------------------------------------

    def _offer(self, path: PeerPath, offer: choice.Offer, now: float) -> None:
        """Let `choice` decide about a candidate, and carry out its decision."""
        decision = choice.choose(self._table, path, offer, now)
        match decision:
            case Decision.IGNORE:
                pass
            case Decision.CONFIRM:
                self._table.confirm(path, now)
            case Decision.SWITCH:
                self._table.use(path, offer.candidate, now)
            case Decision.ADOPT:
                is_new = offer.candidate != path.current
                self._table.use(path, offer.candidate, now, is_on_device=True)
                if is_new:
                    # Only the response to a check tells at which endpoint the peer sees this host.
                    path.refresh_at = now
            case Decision.START_TRIAL:
                self._trials.start(path, now)
            case _:
                assert_never(decision)

    def _offer_device_endpoint(self, path: PeerPath, now: float) -> None:
        """Offer the way that WireGuard is using, because the tunnel answers although no path is known to work."""
        endpoint = path.device_endpoint
        if path.current is not None and path.current.endpoint == endpoint:
            self._offer(path, choice.TunnelAnswers(path.current), now)
        elif endpoint is not None and not relay_selection.is_indirect(self._paths, endpoint):
            # Another relay's port would be no candidate, because this host holds no allocation there.
            self._offer(path, choice.TunnelAnswers(Candidate(PathKind.DIRECT, endpoint)), now)

    # -- the mesh and this host -----------------------------------------------------------------------

    def _set_peers(self, peers: Mapping[PeerName, PathPeer], now: float) -> None:
        for name in [name for name in self._paths if name not in peers]:
            self._remove_peer(name, now)
        for name, peer in peers.items():
            path = self._paths.get(name)
            if path is None:
                self._paths[name] = PeerPath(name, peer, down_since=now)
                self._table.restart_search(self._paths[name], now)
            elif path.peer is not peer:
                self._peer_changed(path, peer, now)

    def _remove_peer(self, name: PeerName, now: float) -> None:
        self._table.touch(name)
        self.observed.forget(name)
        path = self._paths.pop(name)
        if path.current is not None:
            self._table.mark_down_paths_through(name, now)
        if path.stream is not None:
            self._streams.closed(path, now)
            self._outbox.emit(events.CloseStream(name))
        self._outbox.emit(events.PathsChanged())

    def _peer_changed(self, path: PeerPath, peer: PathPeer, now: float) -> None:
        before = path.peer
        path.peer = peer
        if peer.reachable != before.reachable:
            # The control links say nothing certain about the tunnel, which also works without the peer's agent.
            self._outbox.emit(events.ProbeTunnel(path.name))
            self._outbox.emit(events.PathsChanged())
        if _addresses_of(peer) != _addresses_of(before):
            self._rechecks.send_soon(path, now)
        if path.is_settled:
            return
        if peer.reachable and not before.reachable:
            self._table.peer_returned(path, now)
            self._streams.peer_returned(path)
        self._searches.peer_changed(path, before, now)

    def _set_used(self, used: frozenset[PeerName], now: float) -> None:
        for name in sorted(name for name in used if name in self._paths and name not in self._table.used):
            self._rechecks.came_into_use(self._paths[name], now)
        self._table.used = used

    def _addresses_changed(self, change: events.AddressesChanged, now: float) -> None:
        """Doubt every path. Those that still work return with the first response to a check or a probe."""
        self._table.own = OwnNetworks(
            addresses=frozenset(change.addresses),
            vpn_addresses=frozenset(change.on_vpns),
            subnets=tuple(interface.network for interface in change.on_lans),
            advertised=self._table.own.advertised,
        )
        self.observed.clear()
        for path in self._paths.values():
            if self._is_on_private_network(path):
                # If this path went down, a public one could answer first and take the tunnel.
                self._table.verify(path, now)
                self._rechecks.send_soon(path, now)
            else:
                self._table.mark_down(path, now)
            self._outbox.emit(events.ProbeTunnel(path.name))

    def _is_on_private_network(self, path: PeerPath) -> bool:
        if not path.works_directly or path.endpoint is None:
            return False
        return self._table.network_of(path, path.endpoint) <= Network.PRIVATE

    def _device_was_read(self, path: PeerPath, endpoint: Endpoint, now: float) -> None:
        """Handle an endpoint to which WireGuard has roamed, or which it has kept over a restart of the agent."""
        is_from_last_run = path.device_endpoint is None and path.signal_at is None
        path.device_endpoint = endpoint
        if path.trial is not None:
            self._trials.device_was_read(path, now)
            return
        if endpoint == path.endpoint:
            return
        self._table.touch(path.name)
        if is_from_last_run and relay_selection.is_indirect(self._paths, endpoint):
            # The previous agent may have left the direct path for a reason that checks do not show.
            path.history.require_trials()
        reaction = react_to_roaming(self._paths, path, endpoint)
        match reaction:
            case Reaction.IGNORE:
                pass
            case Reaction.OFFER:
                self._offer_device_endpoint(path, now)
            case Reaction.VERIFY_CURRENT:
                self._table.verify(path, now)
            case Reaction.RESTORE_CURRENT:
                self._table.set_endpoint(path)
            case Reaction.CHECK_NEW:
                is_new = path.learn(endpoint)
                # While the path is down, the search already checks all known endpoints.
                if is_new or path.works:
                    self._outbox.send_check(path.name, endpoint, now)
            case _:
                assert_never(reaction)

    # -- events about one peer ------------------------------------------------------------------------

    def _receive_about_peer(self, path: PeerPath, event: events.PeerEvent, now: float) -> None:
        match event:
            case events.TunnelAlive():
                self._tunnel_answered(path, event, now)
            case events.TunnelSilent():
                self._tunnel_fell_silent(path, event, now)
            case events.TunnelStalled():
                self._tunnel_stalled(path, now)
            case events.TrafficUnanswered():
                path.note_unanswered_traffic(now, is_only_handshake=event.is_only_handshake)
            case events.TunnelTested():
                self._trials.tunnel_tested(path, event, now)
            case events.CheckReceived(source=source):
                self._searches.check_received(path, source, now)
            case events.CheckAnswered():
                self._check_answered(path, event, now)
            case events.SignalReceived(signal=signal):
                self._signal_received(path, signal, now)
            case events.StreamChanged():
                self._streams.changed(path, event.endpoint, now)
            case events.StreamUsed():
                if path.stream is not None:
                    path.stream.note_use(now)
            case _:
                assert_never(event)

    def _tunnel_answered(self, path: PeerPath, event: events.TunnelAlive, now: float) -> None:
        if event.heavy_loss is not None and path.tunnel.heavy_loss is None:
            # The search finds candidates, and its signals tell the peer about the loss. A signal then starts a trial.
            self._table.restart_search(path, now)
        path.tunnel = TunnelReport(is_alive=True, heavy_loss=event.heavy_loss, passed_in_a_row=event.passed_in_a_row)
        if not path.works:
            self._offer_device_endpoint(path, now)
        elif path.device_endpoint == path.endpoint:
            self._table.confirm(path, now)
        path.rtt_s = event.rtt_s
        path.answered_at = now
        path.postpone_refresh(path.endpoint, now)

    def _tunnel_stalled(self, path: PeerPath, now: float) -> None:
        """Let checks tell a cut from a lost handshake. A relayed path needs none, as its relay is asked anyway."""
        if path.works_directly:
            path.awaited_until = now + timing.AWAITED_FOR_S
            path.note_silence_after_pause(now)
            self._table.verify(path, now, within_s=timing.VERIFY_STALLED_S)

    def _tunnel_fell_silent(self, path: PeerPath, event: events.TunnelSilent, now: float) -> None:
        """Fail the path, unless it is direct and *blocked*: it passes checks, but none of the tunnel's packets.

        If a blocked direct path went down, the next check would bring it back, and no relay would ever be tried. So it
        counts as a working path with total loss, which a trial replaces.
        """
        path.tunnel.note_silence()
        if not path.works:
            return
        path.note_silence_after_pause(now)
        if path.kind is PathKind.RELAYED and path.relay is not None:
            path.relays.note_silence(path.relay, now, is_blocked=event.is_blocked)
        if event.is_blocked and not path.tunnel.is_blocked:
            path.tunnel = TunnelReport(heavy_loss=events.TOTAL_LOSS)
            # Even a path that has lost packets is better than this one.
            path.history.avoided.clear()
            self._table.restart_search(path, now)
        if event.is_blocked and path.works_directly:
            return
        self._table.mark_down(path, now)
        if now < path.awaited_until:
            # The peer may see no traffic, and would notice nothing until the second round's signal.
            self._outbox.signal(path.name, wants_reply=True)

    def _signal_received(self, path: PeerPath, signal: events.SignalMessage, now: float) -> None:
        """Handle the peer's view of the path. Its claim that there is none alone never fails a path that works here."""
        if not path.works and not path.has_signalled_since_failure:
            # The peer now counts as `indirect`.
            self._outbox.emit(events.PathsChanged())
        if signal.heavy_loss is not None and path.signal.heavy_loss is None:
            # The peer may be the only end that sees the loss, or the traffic that suffers from it.
            path.history.forget_failed_screenings()
        path.signal = signal
        path.signal_at = now
        if path.first_signal_at is None:
            path.first_signal_at = now
        # The reply would say that there is no path, and the peer would fall back although checks are still under way.
        if signal.wants_reply and not self._table.awaits_first_response(path, now):
            self._outbox.signal(path.name)
        self._relays.signal_received(path)
        self._searches.signal_received(path, now)
        self._trials.signal_received(path, now)

        if not path.works_directly:
            self._relays.follow_peer(path, now)
        if not path.works:
            self._fallback.consider(path, now)
            return
        if signal.has_no_path:
            self._outbox.emit(events.ProbeTunnel(path.name))
            path.awaited_until = now + timing.AWAITED_FOR_S
            if path.works_directly and path.trial is None:
                # The peer has already waited for its probes, and its agent is responsive, so checks decide sooner.
                self._table.verify(path, now, within_s=timing.VERIFY_DISPUTED_S)
            # A restarted peer follows only to a relay that has just heard from this host.
            self._relays.refresh_now(path, now)
        if self._table.is_controlling(path) and not path.works_directly and path.trial is None:
            self._relays.try_better(path, now)

    def _check_answered(self, path: PeerPath, event: events.CheckAnswered, now: float) -> None:
        """Handle a response. `path` leads to the peer that has answered, which may have been asked as a relay."""
        check = self._outbox.match_answer(event.peer, event.nonce, now)
        if check is None:
            # The response is late, duplicated or forged.
            return
        is_udp = not is_stream_address(check.endpoint.address)
        is_from_relay = check.allocate_for is not None
        if is_udp:
            self._timeouts.answered_by(self._lineage_of(event.peer), check.rtt_s)
            self._observe(path, check, event.observed_endpoint, now)
        if is_from_relay:
            if is_udp:
                path.note_relay_response(check.endpoint.address)
            self._relay_answered(check, event, now)
            return
        self._trials.check_answered(path, event.nonce, check.rtt_s)
        if is_udp:
            self._peer_answered_directly(path, check, event.observed_endpoint, now)
        elif path.stream is not None and path.stream.endpoint == check.endpoint:
            self._offer(path, choice.CheckPassed(Candidate(PathKind.STREAM, check.endpoint), check.rtt_s), now)

    def _observe(self, path: PeerPath, check: AnsweredCheck, observed: Endpoint, now: float) -> None:
        if path.works_directly and check.endpoint != path.endpoint:
            # The peer sees another source in each network, and each change would be published to the whole mesh.
            return
        if self.observed.observe(path.name, observed, at_relay=check.allocate_for is not None, now=now):
            self._outbox.emit(events.ObservedEndpointsChanged())

    def _peer_answered_directly(self, path: PeerPath, check: AnsweredCheck, observed: Endpoint, now: float) -> None:
        path.note_answer(check.endpoint, observed=observed)
        self._offer(path, choice.CheckPassed(Candidate(PathKind.DIRECT, check.endpoint), check.rtt_s), now)
        if check.endpoint == path.endpoint:
            path.rtt_s = check.rtt_s
            self._table.detect_nat(path, check.endpoint)

    def _relay_answered(self, check: AnsweredCheck, event: events.CheckAnswered, now: float) -> None:
        if check.allocate_for not in self._paths:
            # The peer has been removed, or the request has only tested the relay's ports.
            return
        path = self._paths[check.allocate_for]
        self._trials.check_answered(path, event.nonce, check.rtt_s)
        candidate = self._relays.answered(path, event, check.endpoint, now)
        if candidate is not None:
            self._table.touch(path.name)
            self._offer(path, choice.RelayReady(candidate, is_used_by_peer=event.other_uses_relay), now)

    # -- timers ---------------------------------------------------------------------------------------

    def _set_timers(self) -> None:
        """Give each path that may have changed one timer, for the earliest of its deadlines."""
        while self._table.touched:
            peer = self._table.touched.pop()
            deadline = self._paths[peer].deadline() if peer in self._paths else None
            if deadline is None:
                self._timers.cancel(peer)
            else:
                self._timers.set(peer, deadline)
            self._searches.update_queue(peer)

    def _tick_path(self, path: PeerPath, now: float) -> None:
        """Do all that is due for one path."""
        if path.verify_by is not None and path.verify_by <= now:
            self._table.mark_down(path, now)
        self._searches.tick(path, now)
        self._rechecks.tick(path, now)
        self._fallback.tick(path, now)
        if path.refresh_at is not None and path.refresh_at <= now:
            self._searches.refresh(path, now)
        if path.reapply_at and path.reapply_at[0] <= now:
            self._table.reapply_endpoint(path)
        self._trials.tick(path, now)
        self._streams.dial_blocked_relay(path, now)
        self._streams.tick(path, now)
        self._relays.tick(path, now)


def _addresses_of(peer: PathPeer) -> tuple[tuple[Endpoint, ...], ...]:
    """Return all that decides in which networks a peer may be."""
    return peer.advertised, peer.own, peer.on_vpns
