"""Finds a path to each peer, preferably a direct path, and replaces it when it fails.

This is a sans-I/O state machine. `events` defines its inputs and outputs, and `peer_path` the phases of a single path.
`service` performs the outputs, `relay` forwards packets for other peers, and `tunnel_prober` probes the tunnels.

*Search.* Connectivity checks are sent to all candidate endpoints of a peer in several short rounds. A *signal*, which
is a message sent over the control links, asks the peer to do the same, because hole punching requires both ends to send
at about the same time. A check from an unknown endpoint triggers a check to that endpoint. A response proves that the
path works in both directions, and the first endpoint to respond is used. A failed search is retried with exponential
backoff.

*Relay.* If no response arrives within `RELAY_AFTER_S`, the path goes through a relay. The *controlling* end, which is
the peer whose name sorts first, picks the relay with the lowest total round-trip time among those that both ends reach
directly. The controlling end signals its choice, and both ends request an allocation there. Once both hold an
allocation, the controlling end starts sending through the relay and the other end follows. Every later signal names the
relay again, in case the other end has restarted. Relays are never reached through other relays, so there can be no
loops.

*Switching.* Only endpoints that are known to work are set on the device. WireGuard also roams on its own to the source
of the last packet, so late packets from the old path could undo a switch. The new endpoint is therefore reapplied a few
times.

*Failure.* A search starts when the tunnel stops answering probes, or when the peer signals that it has no path or is
using a relay. Unless the direct path then answers a check, a relay is chosen. A failed relay is avoided if another
relay is available. The failed relay becomes eligible again after a timeout, or when the peer or that relay becomes
reachable again. When one direct path replaces another (a VPN taking over from a LAN, for example), the failed path is
still checked and is used again once it responds.

*Streams.* If there is neither a direct nor a relayed path, `stream_demand` opens TCP connections to carry the
datagrams. A stream to the peer becomes the path once a check succeeds over it, and a stream to a relay carries
allocations just as UDP does. Searches continue in the meantime, and `PathKind` defines which path is preferred.

*Limits.* Search checks, signals and new allocations each have a rate limit that is shared fairly among all peers. If a
peer is new, or failed to allocate at the last relay, no relay is chosen until that peer has sent a signal. Otherwise
every host would cycle through its relays for a peer that is merely slow. No search runs for an unproven peer that has
never been heard from and is unreachable over the control links. In a large mesh, hosts retry slowly with a new peer and
leave the first signal to it, because their combined retries would overload it.
"""

from collections.abc import Mapping
from math import inf
from random import Random
from typing import assert_never

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity import events, peer_path, relay_selection, timing
from weavemesh.mesh.connectivity.observed_endpoints import ObservedEndpoints
from weavemesh.mesh.connectivity.outbox import Outbox
from weavemesh.mesh.connectivity.path import Path, PathKind
from weavemesh.mesh.connectivity.peer_path import OpenedStream, PeerPath, RelayAllocation, Search, Trigger
from weavemesh.mesh.connectivity.stream_demand import StreamDemand
from weavemesh.mesh.connectivity.timers import Timers
from weavemesh.mesh.limits.fair_queue import FairQueue
from weavemesh.mesh.limits.lineages import LineageOf, is_unproven, unrelated
from weavemesh.mesh.limits.timeouts import SharedTimeouts
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address


class PathFinder:
    """The sans-I/O state machine that finds and maintains a path to every peer."""

    def __init__(
        self, *, name: PeerName, nonce: int, lineage_of: LineageOf = unrelated, rng: Random | None = None
    ) -> None:
        """Create the state machine for the peer `name`.

        Requests to relays carry increasing nonces, computed as `nonce` plus the current time in nanoseconds. The caller
        must choose `nonce` so that they exceed all nonces used before the last restart.
        """
        self._name, self._lineage_of = name, lineage_of
        self._paths: dict[PeerName, PeerPath] = {}
        self._rounds = FairQueue[PeerName](burst=timing.CHECKS_MAX, per_second=timing.CHECKS_PER_SECOND)
        self._urgent_checks = FairBucket(burst=timing.URGENT_CHECKS_MAX, per_second=timing.URGENT_CHECKS_PER_SECOND)
        self._new_allocations = FairBucket(burst=timing.ALLOCATIONS_MAX, per_second=timing.ALLOCATIONS_PER_SECOND)
        self._timeouts = SharedTimeouts()
        self._own_addresses: frozenset[IPAddress] = frozenset()
        self._timers = Timers[PeerName]()
        self._touched: list[PeerName] = []
        """Peers whose state has changed, so that their timers must be recomputed."""
        self.observed = ObservedEndpoints(lineage_of)
        """The endpoints at which other peers see this host. Read-only."""
        self._outbox = Outbox(self.observed.endpoints, self._timeouts, nonce=nonce, lineage_of=lineage_of, rng=rng)
        self._streams = StreamDemand(self._paths, self._outbox, self._timeouts, lineage_of)
        self._all_verified_at = -inf

    def receive(self, event: events.PathInput, now: float) -> None:
        match event:
            case events.PathPeers(peers=peers):
                self._set_peers(peers, now)
            case events.AddressesChanged(addresses=addresses):
                self._own_addresses = frozenset(addresses)
                self.observed.clear()
                for peer in list(self._paths):
                    self._suspect(peer, now)
            case events.DeviceEndpoints(endpoints=endpoints):
                for peer in [peer for peer in endpoints if peer in self._paths]:
                    self._device_endpoint_changed(peer, endpoints[peer], now)
            case _:
                if (path := self._paths.get(event.peer)) is not None:
                    self._touched.append(event.peer)
                    self._receive_from_peer(event, path, now)

    def tick(self, now: float) -> None:
        self._set_timers()
        self._timeouts.timer_fired(min(self._timers.next_at(), now), now)
        due = self._timers.take_due(now)
        self._touched += due
        for peer in due:
            self._tick_path(peer, self._paths[peer], now)
        for peer in self._rounds.serve(now):
            self._touched.append(peer)
            self._send_queued_round(peer, self._paths[peer], now)

    def deadline(self) -> float | None:
        self._set_timers()
        deadline = min(self._timers.next_at(), self._rounds.next_at())
        return None if deadline == inf else deadline

    def _set_timers(self) -> None:
        while self._touched:
            peer = self._touched.pop()
            path = self._paths.get(peer)
            self._timers.set(peer, inf if path is None else path.deadline())
            if path is None or not path.search.is_waiting:
                self._rounds.remove(peer)

    def outputs(self) -> list[events.PathOutput]:
        return self._outbox.outputs()

    @property
    def timeouts(self) -> SharedTimeouts:
        """The timeouts of connectivity checks, which grow while this host or its peers are busy. Read-only."""
        return self._timeouts

    def view(self, peer: PeerName) -> events.PathView | None:
        """Return a snapshot of the path to a peer, or None if the peer is unknown."""
        return self._paths[peer].view(self._own_addresses) if peer in self._paths else None

    def working(self, peer: PeerName) -> Path | None:
        """Return the path to this peer, or None while no path is known to work."""
        path = self._paths.get(peer)
        return path.current if path is not None and path.works else None

    def indirect(self) -> list[PeerName]:
        """Return the peers that have no working direct path."""
        return [peer for peer, path in self._paths.items() if not path.is_direct]

    def needs_stream(self, peer: PeerName, now: float) -> bool:
        """Return whether UDP has failed and traffic therefore depends on the stream to this peer."""
        return peer in self._paths and self._streams.is_needed(self._paths[peer], now)

    def checked(self, peer: PeerName) -> tuple[Endpoint, ...]:
        """Return the endpoints at which a peer has most recently answered checks, newest first."""
        return self._paths[peer].contact.checked if peer in self._paths else ()

    # -- inputs ---------------------------------------------------------------------------------------

    def _set_peers(self, peers: Mapping[PeerName, PathPeer], now: float) -> None:
        for peer in [peer for peer in self._paths if peer not in peers]:
            self._touched.append(peer)
            self.observed.forget(peer)
            removed = self._paths.pop(peer)
            if removed.current is not None:
                self._suspect_paths_over(peer, now)
            if removed.stream is not None:
                self._suspect_paths_in(removed.stream, now)
                self._outbox.emit(events.CloseStream(peer))
            self._outbox.emit(events.PathsChanged())
        extra_delay_s = min(len(peers) * timing.FIRST_SEARCH_S_PER_PEER, timing.FIRST_SEARCH_S_MAX)
        pause_s = self._new_peer_pause_s() if len(peers) > len(self._paths) else 0.0
        for name, known in peers.items():
            path = self._paths.get(name)
            if path is None:
                self._paths[name] = PeerPath(known, pause_s=pause_s)
                self._search(name, now, signal_after_s=timing.SIGNAL_AFTER_S + extra_delay_s)
                self._paths[name].search.relay_at += extra_delay_s
            elif path.peer is not known:
                before, path.peer = path.peer, known
                if not path.is_direct and _needs_new_search(before, known):
                    path.relays.avoided_until.clear()
                    path.stream_dial_at, path.stream_backoff_s = now, 0.0
                    self._search(name, now)
                elif path.search.is_waiting and self._should_stop_searching(name, path):
                    self._touched.append(name)
                    path.search = Search()

    def _new_peer_pause_s(self) -> float:
        # Unproven peers do not count, because a member can invent any number of them.
        direct = (peer for peer, path in self._paths.items() if path.is_direct)
        excess = sum(not is_unproven(self._lineage_of(peer)) for peer in direct) - timing.SMALL_MESH_PEERS
        return min(max(0, excess) * timing.NEW_PEER_PAUSE_S_PER_PATH, timing.NEW_PEER_PAUSE_S_MAX)

    def _receive_from_peer(self, event: events.PeerEvent, path: PeerPath, now: float) -> None:
        match event:
            case events.CheckReceived(peer=peer, source=source):
                self._check_received(peer, path, source, now)
            case events.CheckAnswered():
                self._check_answered(event, path, now)
            case events.SignalReceived(peer=peer, signal=signal):
                self._signal_received(peer, path, signal, now)
            case events.TunnelAnswered(peer=peer, rtt_s=rtt_s):
                self._tunnel_answered(peer, path, rtt_s, now)
            case events.TunnelSilent(peer=peer):
                if not path.is_in_doubt:
                    self._suspect(peer, now)
            case events.StreamChanged(peer=peer, endpoint=endpoint):
                self._stream_changed(peer, path, endpoint, now)
            case events.StreamUsed():
                if path.stream is not None:
                    path.stream.note_use(now)
            case _:
                assert_never(event)

    def _check_received(self, peer: PeerName, path: PeerPath, source: Endpoint, now: float) -> None:
        is_new = path.learn(source)
        # `ConnectivityService` has already answered this incoming check, so packets have flowed in both directions.
        path.postpone_refresh(source, now)
        would_improve = path.prefers_stream if is_stream_address(source.address) else not path.is_direct
        if (is_new and source != path.endpoint) or (would_improve and path.contact.triggered_check_at <= now):
            path.contact.triggered_check_at = now + self._timeouts.extend(timing.TRIGGERED_CHECK_INTERVAL_S)
            self._outbox.send_check(peer, source, now)

    def _tunnel_answered(self, peer: PeerName, path: PeerPath, rtt_s: float, now: float) -> None:
        path.has_answered = True
        if not path.accepts(Trigger.TUNNEL_ANSWERED) or not relay_selection.is_relay_direct(self._paths, path):
            return
        was_in_doubt = path.is_in_doubt
        path.tunnel_answered(rtt_s, now)
        if was_in_doubt:
            self._retry_paths_over(peer, now)
            self._outbox.emit(events.PathsChanged())

    def _suspect(self, peer: PeerName, now: float) -> None:
        """Treat the current path to the peer as failed until it is shown to work, and start searching for an
        alternative.
        """
        path = self._paths[peer]
        if path.accepts(Trigger.SUSPECTED):
            path.suspect(now)
            self._outbox.emit(events.PathsChanged())
        if path.relay is not None:
            path.relays.note_failure(path.relay, now, avoid_s=timing.AVOID_S)
            if not self._common_relays(peer, now):
                # There is no other relay, so allow this one to be retried. It may well work, because the path could
                # have failed at this host or at the peer instead.
                del path.relays.avoided_until[path.relay]
        path.search.backoff_s = 0.0
        if path.search.is_waiting and path.is_urgent(now):
            path.search.is_waiting, path.search.next_at = False, now
        self._search(peer, now)

    def _verify(self, peer: PeerName, path: PeerPath, now: float) -> None:
        """Send a check over a direct path, and suspect the path unless the response arrives in time.

        A tunnel probe would prove nothing, because its response may come back through a relay.
        """
        self._touched.append(peer)
        self._outbox.send_check(peer, path.endpoint, now)
        path.search.relay_at = min(path.search.relay_at, now + self._relay_after_s())

    def _suspect_paths_over(self, relay: PeerName, now: float) -> None:
        """Treat every path that reaches `relay` over UDP as failed. Called when the direct path to it is lost."""
        for peer, path in self._paths.items():
            if path.relay == relay and path.is_relayed and not path.enters_stream:
                self._suspect(peer, now)

    def _retry_paths_over(self, relay: PeerName, now: float) -> None:
        """Look for a better path to each peer whose path through `relay` has failed or fallen back to TCP.

        Called when the relay becomes reachable again.
        """
        for peer, path in self._paths.items():
            if path.relay == relay and (path.is_in_doubt or path.kind is PathKind.RELAYED_STREAM):
                path.relays.avoided_until.pop(relay, None)
                path.search.backoff_s = 0.0
                self._search(peer, now)

    def _signal_received(self, peer: PeerName, path: PeerPath, signal: events.SignalMessage, now: float) -> None:
        are_new = [path.learn(endpoint) for endpoint in reversed(signal.endpoints)]
        has_new_stream = path.relays.announce(signal.relays)
        if path.pause_s:
            path.pause_s, path.search = 0.0, Search(since=path.search.since)
            self._search(peer, now)
        if path.is_direct and (signal.has_no_path or signal.allocations):
            self._verify(peer, path, now)
        elif signal.has_no_path and path.is_relayed and now - path.proven_at > 1.0:
            self._suspect(peer, now)
        elif not path.is_direct and (any(are_new) or signal.has_no_path or path.search.round is None):
            path.search.start_rounds(now)
        if signal.wants_reply:
            self._outbox.send_signal(self._paths, peer, now, wants_reply=False)
        is_late = now - path.search.since >= self._relay_after_s()
        if is_late and not path.works and (has_new_stream or not path.relays.allocations):
            path.search.relay_at = now
        for relay in signal.allocations[: timing.CONCURRENT_RELAYS_MAX]:
            if not self._is_controlling(peer) and relay not in path.relays.allocations:
                self._allocate(peer, path, relay, now)

    def _check_answered(self, event: events.CheckAnswered, path: PeerPath, now: float) -> None:
        sent = self._outbox.match_answer(event.peer, event.nonce, now)
        if sent is None:
            # The response is late, duplicated or forged.
            return
        endpoint, allocated_for, rtt_s = sent
        if is_stream_address(endpoint.address):
            self._stream_answered(event, path, endpoint, allocated_for, now)
            return
        self._timeouts.answered_by(self._lineage_of(event.peer), rtt_s)
        if self.observed.observe(event.peer, event.observed_endpoint, at_relay=allocated_for is not None, now=now):
            self._outbox.emit(events.ObservedEndpointsChanged())
        if allocated_for is not None:
            path.is_relay_silent = False
            self._allocation_answered(event, allocated_for, endpoint, now)
            return
        has_nat = endpoint not in path.peer.own or event.observed_endpoint.address not in self._own_addresses
        path.note_answer(endpoint, has_nat=has_nat)
        is_proven = path.is_direct and now - path.proven_at < timing.REFRESH_INTERVAL_S * 2
        if is_proven and path.endpoint != endpoint and not path.should_switch_back(endpoint, rtt_s):
            return
        self._use(event.peer, path, Path(PathKind.DIRECT, endpoint), now)
        path.rtt_s = rtt_s

    def _device_endpoint_changed(self, peer: PeerName, endpoint: Endpoint, now: float) -> None:
        path = self._paths[peer]
        path.device_endpoint = endpoint
        if endpoint == path.endpoint:
            return
        self._touched.append(peer)
        for relay, allocation in path.relays.allocations.items():
            if allocation.endpoint == endpoint:
                if path.is_direct:
                    # WireGuard has switched the peer's endpoint to a relay on its own. Check the direct path, and
                    # switch back if the peer answers.
                    self._outbox.send_check(peer, path.endpoint, now)
                    path.proven_at = -inf
                elif not (self._is_controlling(peer) or path.is_stream) and relay_selection.is_reached(
                    self._paths, relay, endpoint
                ):
                    self._use(peer, path, allocation.path(relay), now)
                return
        if is_stream_address(endpoint.address):
            self._device_entered_stream(peer, path, now)
            return
        if relay_selection.is_relay_endpoint(self._paths, endpoint):
            # WireGuard is sending through a relay, because the peer chose that relay or this agent did so before it
            # restarted. Keep searching for a direct path.
            return
        if path.accepts(Trigger.DEVICE_FOUND) and now - path.proven_at < timing.REFRESH_INTERVAL_S:
            path.use(Trigger.DEVICE_FOUND, Path(PathKind.DIRECT, endpoint), now)
            self._outbox.emit(events.PathsChanged())
        elif path.learn(endpoint) or not path.is_direct:
            self._outbox.send_check(peer, endpoint, now)
            path.proven_at = -inf

    # -- searching ------------------------------------------------------------------------------------

    def _search(self, peer: PeerName, now: float, *, signal_after_s: float = 0.0) -> None:
        self._touched.append(peer)
        path = self._paths[peer]
        path.search.start_rounds(now)
        if not path.is_relayed:
            path.search.relay_at = min(path.search.relay_at, now + self._relay_after_s())
        path.search.signal_at = now + (self._timeouts.extend(signal_after_s) if signal_after_s else 0.0)
        self._streams.schedule(path, now)
        if path.pause_s:
            path.search.postpone_fallbacks(now + timing.NEW_PEER_PAUSES_BEFORE_SIGNAL * path.pause_s)

    def _postpone_if_busy(self, path: PeerPath, now: float) -> None:
        """Give a new peer more time to answer checks if this host has become busy since the search began."""
        if path.current is None and len(self._paths) > timing.SMALL_MESH_PEERS:
            extra_s = self._timeouts.extend(0.0)
            if now < path.search.since + timing.BUSY_FALLBACK_FACTOR * extra_s < inf:
                path.search.postpone_fallbacks(now + extra_s)

    def _relay_after_s(self) -> float:
        return self._timeouts.extend(timing.RELAY_AFTER_S)

    def _tick_path(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if path.search.round is None and path.search.next_at <= now:
            if not path.works:
                # There is still no path, so give the failed relays another chance.
                path.relays.avoided_until.clear()
            self._search(peer, now)
            self._look_for_better_relay(peer, path, now)
        if path.search.next_at <= now and not path.search.is_waiting:
            self._next_round(peer, path, now)
        self._postpone_if_busy(path, now)
        if path.search.signal_at <= now and not path.is_on_hold:
            path.search.signal_at = inf
            self._outbox.send_signal(self._paths, peer, now, wants_reply=True)
        if path.search.relay_at <= now and not path.is_on_hold:
            path.search.relay_at = inf
            self._choose_relay(peer, path, now)
        if path.refresh_at <= now:
            path.refresh_at = now + path.refresh_interval_s
            if path.kind is PathKind.DIRECT:
                self._outbox.send_check(peer, path.endpoint, now)
        self._check_former_path(peer, path, now)
        self._tick_stream(peer, path, now)
        if path.reapply_at and path.reapply_at[0] <= now:
            path.reapply_at = path.reapply_at[1:]
            if path.endpoint is not None and path.works:
                self._outbox.emit(events.SetEndpoint(peer, path.endpoint, send_keepalive=False))
        for relay, allocation in list(path.relays.allocations.items()):
            if allocation.next_at <= now:
                self._refresh_allocation(peer, path, relay, allocation, now)

    def _check_former_path(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if (former := path.former) is not None and path.is_direct and former.check_at <= now:
            former.backoff_s = min(timing.SEARCH_INTERVAL_MAX_S, 2 * former.backoff_s)
            former.check_at = now + former.backoff_s
            if path.return_endpoint is not None:
                self._outbox.send_check(peer, former.endpoint, now)

    def _next_round(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if self._should_stop_searching(peer, path):
            path.search = Search()
            return
        lineage, count = self._lineage_of(peer), len(path.candidates()) or 1
        is_urgent = path.is_urgent(now) and self._urgent_checks.take(lineage, now, count=count)
        if is_urgent or self._rounds.admit(peer, lineage, now, count=count):
            self._send_round(peer, path, now)
        else:
            path.search.is_waiting = True

    def _should_stop_searching(self, peer: PeerName, path: PeerPath) -> bool:
        """Return whether to stop looking for a path to a peer, because it is unproven, is unreachable over control
        links, and has never shown any sign of life.
        """
        return (
            not path.peer.reachable
            and path.current is None
            and not path.contact.learned
            and is_unproven(self._lineage_of(peer))
        )

    def _send_queued_round(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if not path.search.is_waiting:
            return
        if path.is_on_hold:
            path.search.signal_at = max(path.search.signal_at, now + self._timeouts.extend(timing.SIGNAL_AFTER_S))
            path.search.relay_at = max(path.search.relay_at, now + self._relay_after_s())
            path.search.stream_at = inf
            self._streams.schedule(path, now)
        path.search.is_waiting = False
        self._send_round(peer, path, now)

    def _send_round(self, peer: PeerName, path: PeerPath, now: float) -> None:
        for endpoint in path.candidates():
            self._outbox.send_check(peer, endpoint, now)
        self._check_stream(peer, path, now)
        search = path.search
        if search.round is not None and search.round < len(timing.ROUND_INTERVALS_S):
            search.next_at = now + self._timeouts.extend(timing.ROUND_INTERVALS_S[search.round]) + path.pause_s
            search.round += 1
            return
        search.round, search.next_at = None, inf
        if not path.is_direct:
            is_urgent = path.peer.reachable and not path.is_relayed
            backoff_max_s = timing.SEARCH_INTERVAL_URGENT_MAX_S if is_urgent else timing.SEARCH_INTERVAL_MAX_S
            search.backoff_s = min(backoff_max_s, search.backoff_s * 2 or timing.SEARCH_INTERVAL_S)
            search.next_at = now + self._timeouts.extend(search.backoff_s)

    def _use(self, peer: PeerName, path: PeerPath, new: Path, now: float) -> None:
        """Switch to the path `new`, which has just been proven to work."""
        is_other, is_first = path.current != new, path.current is None
        was_in_doubt, must_reapply = path.is_in_doubt, path.proven_at == -inf
        is_back = was_in_doubt or path.enters_stream
        path.use(peer_path.PROOFS[new.kind], new, now)
        path.proven_at, path.relays.awaits_signal = now, False
        if new.kind is PathKind.DIRECT:
            if is_back:
                self._retry_paths_over(peer, now)
                if path.stream is not None:
                    path.stream.used_since = inf
            # The allocations need no explicit release, because they expire at the relay. Until then, the relay still
            # delivers packets that are in flight.
            path.relays.allocations.clear()
        else:
            self._suspect_paths_over(peer, now)
        if is_other:
            delays = timing.REAPPLY_FIRST_AFTER_S if is_first else timing.REAPPLY_AFTER_S
            path.reapply_at = tuple(now + after for after in delays)
        if is_other or was_in_doubt:
            self._outbox.emit(events.SetEndpoint(peer, new.endpoint, send_keepalive=True))
            self._outbox.emit(events.PathsChanged())
        elif must_reapply:
            self._outbox.emit(events.SetEndpoint(peer, new.endpoint, send_keepalive=False))

    # -- streams --------------------------------------------------------------------------------------

    def _stream_changed(self, peer: PeerName, path: PeerPath, endpoint: Endpoint | None, now: float) -> None:
        before = path.stream
        path.stream = None if endpoint is None else OpenedStream(endpoint, review_at=now, used_at=now)
        if path.stream is None:
            if before is not None:
                self._suspect_paths_in(before, now)
            return
        self._check_stream(peer, path, now)
        for name, other in self._paths.items() if path.peer.relay_ports else ():
            if name != peer and not other.works and other.peer.reachable:
                self._touched.append(name)
                other.relays.clear_failures(peer)
                other.search.signal_at = now
                other.search.relay_at = min(other.search.relay_at, now + self._relay_after_s())

    def _suspect_paths_in(self, stream: OpenedStream, now: float) -> None:
        """Treat every path over which this host sends into `stream` as failed, because the stream has just closed."""
        for peer, path in self._paths.items():
            if path.works and path.endpoint is not None and path.endpoint.address == stream.endpoint.address:
                self._suspect(peer, now)

    def _check_stream(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if path.stream is not None and path.prefers_stream:
            self._outbox.send_check(peer, path.stream.endpoint, now)

    def _stream_answered(
        self,
        event: events.CheckAnswered,
        path: PeerPath,
        endpoint: Endpoint,
        allocated_for: PeerName | None,
        now: float,
    ) -> None:
        if allocated_for is not None:
            self._allocation_answered(event, allocated_for, endpoint, now)
        elif path.stream is not None and path.stream.endpoint == endpoint and path.prefers_stream:
            self._use(event.peer, path, Path(PathKind.STREAM, endpoint), now)
            path.stream.note_use(now)
            # Earlier UDP checks may have been ignored because the peer did not know this host yet, so retry UDP
            # immediately.
            path.search.backoff_s = 0.0
            self._search(event.peer, now)

    def _device_entered_stream(self, peer: PeerName, path: PeerPath, now: float) -> None:
        """Handle the discovery that WireGuard is unexpectedly sending a peer's packets into a stream.

        Either WireGuard switched to the stream when a packet arrived from it, or the agent chose the stream before it
        restarted.
        """
        if path.is_direct:
            # Check the direct path. If the peer answers, WireGuard is switched back from the stream to that path.
            self._outbox.send_check(peer, path.endpoint, now)
            path.proven_at = -inf
        elif path.current is None and not path.search.is_waiting:
            self._streams.schedule(path, now)

    def _tick_stream(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if path.search.stream_at <= now and not path.is_on_hold:
            self._streams.consider(peer, now)
        if path.stream is not None and path.stream.review_at <= now:
            self._streams.review(peer, now)

    def _relay_was_silent(self, relay: PeerName, path: PeerPath, now: float) -> None:
        """Handle a relay that has not answered any allocation request over UDP.

        If `path` has also just failed, UDP may be blocked entirely, so all direct paths are checked. Without these
        checks, idle tunnels would appear to work for minutes, and this host would try each of their peers as a relay in
        vain.
        """
        self._paths[relay].is_relay_silent = True
        if path.works or now - path.suspected_at > timing.URGENT_S or now - self._all_verified_at < timing.URGENT_S:
            return
        self._all_verified_at = now
        for name, other in self._paths.items():
            if other.is_direct:
                self._verify(name, other, now)
                other.search.stream_at = now + 2 * self._relay_after_s()

    def _follow_relay(self, relay: PeerName, allocation: RelayAllocation, now: float) -> None:
        """Switch a relay allocation between UDP and the stream to the relay, to match how this host now reaches the
        relay.
        """
        to_relay = self._paths.get(relay)
        if to_relay is None or (address := to_relay.relay_address) is None:
            return
        if is_stream_address(address) != is_stream_address(allocation.endpoint.address):
            allocation.endpoint, allocation.started_at = Endpoint(address, allocation.endpoint.port), now
        if to_relay.stream is None or not is_stream_address(address):
            return
        to_relay.stream.note_use(now)
        to_relay.is_relay_silent = True
        if to_relay.is_direct and to_relay.endpoint is not None:
            # Test UDP by sending an allocation request that names this host as both ends. The relay refuses it, but the
            # response shows that the relay ports are reachable.
            over_udp = Endpoint(to_relay.endpoint.address, allocation.endpoint.port)
            self._outbox.send_check(relay, over_udp, now, allocate_for=self._name)

    # -- relays ---------------------------------------------------------------------------------------

    def _choose_relay(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if path.is_direct:
            self._suspect(peer, now)
        if path.is_relayed:
            return
        if path.relays.awaits_signal:
            # The peer may be overloaded, down or a Sybil host. Ask it for a reply over the control links, and try no
            # relay until that reply arrives.
            self._outbox.send_signal(self._paths, peer, now, wants_reply=True)
            return
        # The peer whose name sorts first chooses the relay and tells the other peer. That message may be lost, so the
        # other peer also requests allocations at the relays that it would choose, which are often the same.
        if path.is_stream:
            relays = relay_selection.udp_relays(self._paths, peer, now, self._lineage_of)
        else:
            relays = self._common_relays(peer, now)
        for relay in relays[: timing.CONCURRENT_RELAYS_MAX]:
            if relay not in path.relays.allocations:
                self._allocate(peer, path, relay, now)
        if path.relays.allocations and self._is_controlling(peer):
            self._outbox.send_signal(
                self._paths, peer, now, wants_reply=path.relays.announced is None, immediately=True
            )
        elif not path.is_stream:
            # Ask the peer again which relays it reaches. Its last list may lack relays to which it had not yet found a
            # direct path.
            self._outbox.send_signal(self._paths, peer, now, wants_reply=True)
            is_over = path.relays.allocations or path.search.round is None
            path.search.relay_at = inf if is_over else now + self._relay_after_s()

    def _look_for_better_relay(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if not path.is_relayed or not self._is_controlling(peer):
            return
        best = next(iter(self._common_relays(peer, now)), None)
        if best is not None and best not in path.relays.allocations and self._is_better_relay(peer, best, now):
            self._allocate(peer, path, best, now)
            self._outbox.send_signal(self._paths, peer, now, wants_reply=False, immediately=True)

    def _allocate(self, peer: PeerName, path: PeerPath, relay: PeerName, now: float) -> None:
        if relay == peer or not self._new_allocations.take(self._lineage_of(peer), now):
            return
        endpoint = relay_selection.free_relay_port(self._paths, relay, peer=peer) or self._take_port(peer, relay, now)
        if endpoint is not None:
            path.relays.allocations[relay] = allocation = RelayAllocation(endpoint, started_at=now, next_at=now)
            self._refresh_allocation(peer, path, relay, allocation, now)

    def _take_port(self, peer: PeerName, relay: PeerName, now: float) -> Endpoint | None:
        """Free a port on a full relay by evicting a peer from the lineage that holds the most ports.

        Return the freed endpoint, or None if no peer can be evicted.
        """
        evicted = relay_selection.displaced_peer(self._paths, relay, peer=peer, lineage_of=self._lineage_of)
        if evicted is None:
            return None
        path = self._paths[evicted]
        self._abandon_relay(evicted, path, relay, now)
        if path.relay == relay:
            path.lose_port()
        self._touched.append(evicted)
        return relay_selection.free_relay_port(self._paths, relay, peer=peer)

    def _refresh_allocation(
        self, peer: PeerName, path: PeerPath, relay: PeerName, allocation: RelayAllocation, now: float
    ) -> None:
        self._follow_relay(relay, allocation, now)
        is_used = path.relay == relay
        last = allocation.started_at if allocation.answered_at is None else allocation.answered_at
        # Give up on the relay if the tunnel's very first probe goes unanswered for too long. This needs its own
        # timeout, because probing only reports the failure of tunnels that have answered before.
        is_overdue = path.is_relayed and now - allocation.started_at > self._timeouts.extend(
            timing.FIRST_ANSWER_TIMEOUT_S
        )
        if is_used and (now - last > timing.RELAY_TIMEOUT_S or (is_overdue and not path.has_answered)):
            self._abandon_relay(peer, path, relay, now)
            return
        if not is_used and now - allocation.started_at > self._timeouts.extend(timing.ALLOCATION_TIMEOUT_S):
            if (
                allocation.answered_at is None
                and relay in self._paths
                and not is_stream_address(allocation.endpoint.address)
            ):
                self._relay_was_silent(relay, path, now)
            if not allocation.both_allocated and self._is_controlling(peer):
                self._abandon_relay(peer, path, relay, now)
            else:
                path.relays.awaits_signal |= allocation.answered_at is not None and not allocation.both_allocated
                del path.relays.allocations[relay]
            return
        interval_s = self._timeouts.extend(timing.ALLOCATION_INTERVAL_S)
        if allocation.endpoint == path.endpoint and path.since is not None and now - path.since > timing.SETTLE_S:
            interval_s = timing.ALLOCATION_REFRESH_INTERVAL_S if path.works else timing.ALLOCATION_RETRY_INTERVAL_S
        allocation.next_at = now + interval_s
        self._outbox.send_check(relay, allocation.endpoint, now, allocate_for=peer, uses_relay=is_used)

    def _abandon_relay(self, peer: PeerName, path: PeerPath, relay: PeerName, now: float) -> None:
        allocation = path.relays.allocations.get(relay)
        answers = allocation is not None and allocation.answered_at is not None
        avoid_s = timing.AVOID_S
        if answers and path.relay != relay:
            # The relay responded, but the peer did not request an allocation there in time, so avoid this relay for a
            # while. If the peer has since opened a stream to the relay, the peer's request is about to arrive, so keep
            # the relay eligible.
            has_stream = (path.relays.announced or {}).get(relay, 0.0) >= timing.STREAM_COST_S
            avoid_s = 0.0 if has_stream else timing.AVOID_LATE_PEER_S
            path.relays.awaits_signal = not has_stream
        path.relays.note_failure(relay, now, avoid_s=avoid_s)
        if path.relay == relay:
            self._suspect(peer, now)
        if not path.works and not path.relays.allocations:
            path.search.relay_at = now

    def _allocation_answered(self, event: events.CheckAnswered, peer: PeerName, endpoint: Endpoint, now: float) -> None:
        """Handle a relay's response to a request to forward packets between this host and `peer`."""
        relay, path = event.peer, self._paths.get(peer)
        allocation = None if path is None else path.relays.allocations.get(relay)
        if path is None or allocation is None or allocation.endpoint != endpoint:
            return
        self._touched.append(peer)
        if event.refused:
            self._abandon_relay(peer, path, relay, now)
            return
        allocation.both_allocated, allocation.other_uses_stream = event.both_allocated, event.other_uses_stream
        # For the relay in use, a response counts as a sign of life only if the peer also holds an allocation there.
        if event.both_allocated or path.relay != relay:
            allocation.answered_at = now
        is_path = event.both_allocated and relay_selection.is_reached(self._paths, relay, endpoint)
        new = allocation.path(relay)
        if not is_path or not path.accepts(Trigger.RELAY_PROVEN) or (path.is_stream and new.uses_tcp):
            return
        if path.relay == relay and path.is_relayed:
            # The relay is unchanged, but one end may have moved between UDP and a stream.
            if new != path.current:
                self._use(peer, path, new, now)
        elif self._is_controlling(peer):
            if not path.is_relayed or self._is_better_relay(peer, relay, now):
                self._switch_to_relay(relay, peer, path, allocation, now)
        elif event.other_uses_relay:
            self._switch_to_relay(relay, peer, path, allocation, now)

    def _switch_to_relay(
        self, relay: PeerName, peer: PeerName, path: PeerPath, allocation: RelayAllocation, now: float
    ) -> None:
        self._use(peer, path, allocation.path(relay), now)
        path.relays.allocations = {relay: allocation}
        self._refresh_allocation(peer, path, relay, allocation, now)

    def _common_relays(self, peer: PeerName, now: float) -> list[PeerName]:
        return list(relay_selection.common_relays(self._paths, peer, now, self._lineage_of))

    def _is_better_relay(self, peer: PeerName, relay: PeerName, now: float) -> bool:
        return relay_selection.is_better_relay(self._paths, peer, relay, now, self._lineage_of)

    def _is_controlling(self, peer: PeerName) -> bool:
        return self._name < peer


def _needs_new_search(before: PathPeer, after: PathPeer) -> bool:
    """Return whether to look for a direct path again, because the peer has become reachable or has a new endpoint."""
    old, new = before.endpoints[: peer_path.CANDIDATES_MAX], after.endpoints[: peer_path.CANDIDATES_MAX]
    return (after.reachable and not before.reachable) or (new != old and not set(new) <= set(old))
