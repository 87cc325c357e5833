"""Finds a path to each peer, direct if possible, and replaces it when it fails.

This is a pure state machine. `events` has its inputs and outputs, and `peer_path` its state for one peer. `service`
performs the outputs, `relay` forwards packets for others, and `tunnel_prober` sends probes through the tunnels.

*Search.* Connectivity checks go to all endpoints at which a peer may be reached, in several short rounds. The peer is
signalled over the mesh to do the same: two NATs open when both ends send at about the same time. A check from an
unknown endpoint triggers a check to that endpoint. An answer proves the path in both directions, and the first endpoint
that answers is used. A search without success is repeated, at growing intervals.

*Relay.* If no answer arrives within `RELAY_AFTER_S`, a relay is used. The *controlling* end chooses it: the one with
the smaller name. It takes the relay with the smallest sum of round-trip times among those that both ends reach
directly. It signals its choice, and both ends request an allocation there. When both have one, the controlling end
sends over this relay, and the other end follows. Each later signal names the relay again, for an end that has
restarted. A relay is always reached directly, so there are no loops.

*Switching.* The device only gets endpoints that were proven. WireGuard also changes the endpoint by itself, to the
source of the last packet. Late packets from the old path would change it back, so it is set again a few times.

*Failure.* A search starts when the tunnel no longer answers probes, or when the peer signals that it has no path or
uses a relay. A relay is then chosen, unless the direct path answers a check. A relay that failed is avoided for a
while if there is another one, and until the peer or the relay is back.

*Limits.* A token bucket limits the checks of searches. Each relayed peer has at most two allocations.
"""

from collections.abc import Mapping
from math import inf
from typing import assert_never

from gossip import PeerName
from gossip.adaptive_timeout import AdaptiveTimeout
from gossip.token_bucket import TokenBucket
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.connectivity import events, timing
from weavemesh.connectivity.events import DIRECT
from weavemesh.connectivity.observed_endpoints import ObservedEndpoints
from weavemesh.connectivity.outbox import Outbox
from weavemesh.connectivity.peer_path import PeerPath, RelayAllocation
from weavemesh.connectivity.relay_selection import common_relays, free_relay_port, is_better_relay, is_relay_direct
from weavemesh.peers.peer import PathPeer


class PathFinder:
    """See the description of the module."""

    def __init__(self, *, name: PeerName, nonce: int) -> None:
        """`nonce` belongs to time 0 of the clock. Now it is greater than all nonces from before the last restart."""
        self._name = name
        self._paths: dict[PeerName, PeerPath] = {}
        self._check_tokens = TokenBucket(capacity=timing.CHECKS_MAX, per_second=timing.CHECKS_PER_SECOND)
        self._timeouts = AdaptiveTimeout()
        self._own_addresses: frozenset[IPAddress] = frozenset()
        self._next_deadline: float | None = None
        """No path has anything to do before this time. None: compute it again."""
        self.observed = ObservedEndpoints()
        """Where others see our packets come from. Read-only."""
        self._outbox = Outbox(self.observed.endpoints, self._timeouts, nonce=nonce)

    def receive(self, event: events.PathInput, now: float) -> None:
        match event:
            case events.PathPeers(peers=peers):
                self._set_peers(peers, now)
            case events.AddressesChanged(addresses=addresses):
                self._own_addresses, self._next_deadline = frozenset(addresses), None
                self.observed.clear()
                for peer in list(self._paths):
                    self._suspect(peer, now)
            case events.DeviceEndpoints(endpoints=endpoints):
                for peer in [peer for peer in endpoints if peer in self._paths]:
                    self._device_endpoint_changed(peer, endpoints[peer], now)
            case _:
                if (path := self._paths.get(event.peer)) is not None:
                    self._receive_from_peer(event, path, now)
                    if self._next_deadline is not None:
                        self._next_deadline = min(self._next_deadline, path.deadline())

    def tick(self, now: float) -> None:
        self._timeouts.timer_fired(self.deadline(), now)
        for peer, path in self._paths.items():
            if path.deadline() <= now:
                self._tick_path(peer, path, now)
        self._next_deadline = None

    def deadline(self) -> float | None:
        if self._next_deadline is None:
            self._next_deadline = min((path.deadline() for path in self._paths.values()), default=inf)
        return None if self._next_deadline == inf else self._next_deadline

    def outputs(self) -> list[events.PathOutput]:
        return self._outbox.outputs()

    def view(self, peer: PeerName) -> events.PathView | None:
        """The path to this peer; None for an unknown peer."""
        return self._paths[peer].view(self._own_addresses) if peer in self._paths else None

    def via(self, peer: PeerName) -> str | None:
        """DIRECT, or the name of the relay; None while no path is known to work."""
        path = self._paths.get(peer)
        return path.via if path is not None and path.silent_since is None else None

    # -- inputs ---------------------------------------------------------------------------------------

    def _set_peers(self, peers: Mapping[PeerName, PathPeer], now: float) -> None:
        self._next_deadline = None
        for peer in [peer for peer in self._paths if peer not in peers]:
            del self._paths[peer]
            self.observed.forget(peer)
            self._suspect_paths_over(peer, now)
            self._outbox.emit(events.PathsChanged())
        for name in sorted(peers):
            known, path = peers[name], self._paths.get(name)
            if path is None:
                self._paths[name] = path = PeerPath(known)
                self._search(path, now, signal_after_s=timing.SIGNAL_AFTER_S)
                continue
            before, path.peer = path.peer, known
            appeared = set(known.endpoints) - set(before.endpoints)
            if not path.is_direct and (appeared or (known.reachable and not before.reachable)):
                path.avoided_until.clear()
                self._search(path, now)

    def _receive_from_peer(self, event: events.PeerEvent, path: PeerPath, now: float) -> None:
        match event:
            case events.CheckReceived(peer=peer, source=source):
                is_new = path.learn(source, now)
                path.postpone_refresh(source, now)  # the service has answered the check
                if (is_new and source != path.endpoint) or (not path.is_direct and path.triggered_check_at <= now):
                    path.triggered_check_at = now + self._timeouts.extend(timing.TRIGGERED_CHECK_INTERVAL_S)
                    self._outbox.send_check(peer, source, now)
            case events.CheckAnswered():
                self._check_answered(event, path, now)
            case events.SignalReceived(peer=peer, signal=signal):
                self._signal_received(peer, path, signal, now)
            case events.TunnelAnswered(rtt_s=rtt_s):
                if not is_relay_direct(self._paths, path) or (path.via == DIRECT and not path.is_direct):
                    return  # a late answer, or one over the relay that the peer uses
                if path.silent_since is not None:
                    path.recover(now)
                    self._retry_paths_over(event.peer, now)
                    self._outbox.emit(events.PathsChanged())
                path.proven_at = now
                if path.via == DIRECT and path.endpoint is not None:
                    path.rtt[path.endpoint] = rtt_s
                    path.postpone_refresh(path.endpoint, now)
            case events.TunnelSilent(peer=peer):
                if path.silent_since is None:
                    self._suspect(peer, now)
            case _:
                assert_never(event)

    def _suspect(self, peer: PeerName, now: float) -> None:
        """Treat the path in use as failed until it is proven again, and search for another one."""
        path = self._paths[peer]
        if path.silent_since is None:
            path.silent_since = now
            self._outbox.emit(events.PathsChanged())
        if path.via is not None and path.via != DIRECT:
            relay = PeerName(path.via)
            path.avoided_until[relay] = now + timing.AVOID_S
            path.allocations.pop(relay, None)
            if not common_relays(self._paths, peer, now):
                # There is no other relay, and the cause may have been one of the two ends.
                del path.avoided_until[relay]
        path.backoff_s = 0.0
        self._search(path, now)

    def _suspect_paths_over(self, relay: PeerName, now: float) -> None:
        """Suspect all paths over this relay, because it is not reached directly any more."""
        self._next_deadline = None
        for other, dependent in self._paths.items():
            if dependent.via == relay and dependent.silent_since is None:
                self._suspect(other, now)

    def _retry_paths_over(self, relay: PeerName, now: float) -> None:
        """Search at once for the paths that have failed together with the one to this relay, which works again."""
        self._next_deadline = None
        for dependent in self._paths.values():
            if dependent.via == relay and dependent.silent_since is not None:
                dependent.avoided_until.pop(relay, None)
                dependent.backoff_s = 0.0
                self._search(dependent, now)

    def _signal_received(self, peer: PeerName, path: PeerPath, signal: events.SignalMessage, now: float) -> None:
        is_news = [path.learn(endpoint, now) for endpoint in reversed(signal.endpoints)]
        path.announced_relays = dict(signal.relays)
        if path.is_direct and (signal.has_no_path or signal.allocations):
            # If this check is answered, the direct path works. An answer through the tunnel does not prove that: it may
            # come over a relay.
            self._outbox.send_check(peer, path.endpoint, now)
            path.relay_at = min(path.relay_at, now + self._relay_after_s())
        elif signal.has_no_path and path.is_relayed and now - path.proven_at > 1.0:
            self._suspect(peer, now)
        elif not path.is_direct and (any(is_news) or signal.has_no_path or path.next_round_at == inf):
            self._start_rounds(path, now)
        if signal.wants_reply:
            self._outbox.send_signal(self._paths, peer, now, wants_reply=False)
        is_late = now - path.searching_since >= self._relay_after_s()
        if is_late and not (path.is_direct or path.is_relayed or path.allocations):
            path.relay_at = now
        for relay in signal.allocations[: timing.RELAYS_AT_ONCE]:
            if not self._is_controlling(peer) and relay not in path.allocations:
                self._allocate(peer, path, relay, now)

    def _check_answered(self, event: events.CheckAnswered, path: PeerPath, now: float) -> None:
        sent = self._outbox.match_answer(event.peer, event.nonce, now)
        if sent is None:
            return  # late, duplicated or forged
        endpoint, allocated_for, rtt_s = sent
        self._timeouts.answered(rtt_s)
        if self.observed.observe(event.peer, event.observed_endpoint, at_relay=allocated_for is not None):
            self._outbox.emit(events.ObservedEndpointsChanged())
        if allocated_for is not None:
            if allocated_for in self._paths:
                self._allocation_answered(event.peer, allocated_for, event, now)
            return
        path.rtt[endpoint] = rtt_s
        path.has_nat = endpoint not in path.peer.own or event.observed_endpoint.address not in self._own_addresses
        if path.is_direct and path.endpoint != endpoint and now - path.proven_at < timing.REFRESH_INTERVAL_S * 2:
            return  # the path in use works
        self._use(event.peer, path, DIRECT, endpoint, now)

    def _device_endpoint_changed(self, peer: PeerName, endpoint: Endpoint, now: float) -> None:
        path = self._paths[peer]
        if endpoint == path.endpoint:
            return
        self._next_deadline = None
        for relay, allocation in path.allocations.items():
            if allocation.endpoint == endpoint:
                if path.is_direct and path.endpoint is not None:
                    self._outbox.send_check(peer, path.endpoint, now)  # its answer sets the endpoint again
                    path.proven_at = -inf
                elif not self._is_controlling(peer) and self._paths[relay].is_direct:
                    self._use(peer, path, relay, endpoint, now)
                return
        if any(endpoint.port in other.peer.relay_ports for other in self._paths.values()):
            return  # a relay from before a restart, or chosen by the peer: continue the search
        if path.via is None and now - path.proven_at < timing.REFRESH_INTERVAL_S:
            path.adopt(endpoint, now)  # found by the device, or before a restart
            self._outbox.emit(events.PathsChanged())
        elif path.learn(endpoint, now) or not path.is_direct:
            self._outbox.send_check(peer, endpoint, now)
            path.proven_at = -inf

    # -- searching ------------------------------------------------------------------------------------

    def _search(self, path: PeerPath, now: float, *, signal_after_s: float = 0.0) -> None:
        self._start_rounds(path, now)
        if not path.is_relayed:
            path.relay_at = min(path.relay_at, now + self._relay_after_s())
        path.signal_at = now + (self._timeouts.extend(signal_after_s) if signal_after_s else 0.0)

    def _relay_after_s(self) -> float:
        return self._timeouts.extend(timing.RELAY_AFTER_S)

    def _start_rounds(self, path: PeerPath, now: float) -> None:
        if path.next_round_at == inf or path.round > 1:
            path.round, path.next_round_at = 0, now
            path.searching_since = min(path.searching_since, now)
        path.next_search_at = inf

    def _tick_path(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if path.next_search_at <= now:
            if path.silent_since is not None or path.via is None:
                path.avoided_until.clear()  # no path works: try these relays again
            self._search(path, now)
            self._look_for_better_relay(peer, path, now)
        if path.next_round_at <= now:
            self._next_round(peer, path, now)
        if path.signal_at <= now:
            path.signal_at = inf
            self._outbox.send_signal(self._paths, peer, now, wants_reply=True)
        if path.relay_at <= now:
            path.relay_at = inf
            self._choose_relay(peer, path, now)
        if path.refresh_at <= now:
            path.refresh_at = now + path.refresh_interval_s
            if path.via == DIRECT:
                self._outbox.send_check(peer, path.endpoint, now)
        if path.reapply_at and path.reapply_at[0] <= now:
            path.reapply_at = path.reapply_at[1:]
            if path.endpoint is not None and (path.is_direct or path.is_relayed):
                self._outbox.emit(events.SetEndpoint(peer, path.endpoint, send_keepalive=False))
        for relay, allocation in list(path.allocations.items()):
            if allocation.next_at <= now:
                self._refresh_allocation(peer, path, relay, allocation, now)

    def _next_round(self, peer: PeerName, path: PeerPath, now: float) -> None:
        candidates = path.candidates()
        # The limit does not hold for a path in use that has just failed.
        if not self._check_tokens.take(now, count=len(candidates)) and not path.is_urgent(now):
            path.next_round_at = now + timing.POSTPONE_S
            if path.via is None and path.relay_at != inf:  # first try these endpoints
                path.relay_at = path.next_round_at + self._relay_after_s()
            return
        for endpoint in candidates:
            self._outbox.send_check(peer, endpoint, now)
        if path.round < len(timing.ROUND_INTERVALS_S):
            path.next_round_at = now + self._timeouts.extend(timing.ROUND_INTERVALS_S[path.round])
            path.round += 1
            return
        path.next_round_at = inf
        if not path.is_direct:
            is_urgent = path.peer.reachable and not path.is_relayed
            most = timing.SEARCH_INTERVAL_URGENT_MAX_S if is_urgent else timing.SEARCH_INTERVAL_MAX_S
            path.backoff_s = min(most, path.backoff_s * 2 or timing.SEARCH_INTERVAL_S)
            path.next_search_at = now + self._timeouts.extend(path.backoff_s)

    def _use(self, peer: PeerName, path: PeerPath, via: str, endpoint: Endpoint, now: float) -> None:
        """Send over this path from now on. It was proven."""
        is_other, is_first = (path.via, path.endpoint) != (via, endpoint), path.via is None
        was_silent = path.silent_since is not None
        must_reapply = path.proven_at == -inf
        if is_other:
            path.via, path.endpoint, path.since = via, endpoint, now
        path.silent_since, path.proven_at = None, now
        if via == DIRECT:
            path.adopt(endpoint, now)
            if was_silent:
                self._retry_paths_over(peer, now)
            path.allocations.clear()  # they expire at the relay; packets under way still arrive
        else:
            self._suspect_paths_over(peer, now)
        if is_other or was_silent or must_reapply:
            self._outbox.emit(events.SetEndpoint(peer, endpoint, send_keepalive=is_other or was_silent))
        if is_other:
            delays = timing.REAPPLY_FIRST_AFTER_S if is_first else timing.REAPPLY_AFTER_S
            path.reapply_at = tuple(now + after for after in delays)
        if is_other or was_silent:
            self._outbox.emit(events.PathsChanged())

    # -- relays ---------------------------------------------------------------------------------------

    def _choose_relay(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if path.is_direct:
            self._suspect(peer, now)
        if path.is_relayed:
            return
        # The controlling end chooses. The other end chooses too, in case the signal is lost: it often finds the same
        # relays.
        for relay in list(common_relays(self._paths, peer, now))[: timing.RELAYS_AT_ONCE]:
            if relay not in path.allocations:
                self._allocate(peer, path, relay, now)
        if path.allocations and self._is_controlling(peer):
            self._outbox.send_signal(self._paths, peer, now, wants_reply=path.announced_relays is None, at_once=True)
        else:
            # Perhaps the relays have no direct path to both ends yet: ask the peer again.
            self._outbox.send_signal(self._paths, peer, now, wants_reply=True)
            path.relay_at = inf if path.allocations or path.next_round_at == inf else now + self._relay_after_s()

    def _look_for_better_relay(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if not path.is_relayed or not self._is_controlling(peer):
            return
        best = next(iter(common_relays(self._paths, peer, now)), None)
        if best is not None and best not in path.allocations and is_better_relay(self._paths, peer, best, now):
            self._allocate(peer, path, best, now)
            self._outbox.send_signal(self._paths, peer, now, wants_reply=False, at_once=True)

    def _allocate(self, peer: PeerName, path: PeerPath, relay: PeerName, now: float) -> None:
        endpoint = free_relay_port(self._paths, relay, peer=peer)
        if endpoint is not None:
            path.allocations[relay] = allocation = RelayAllocation(endpoint, started_at=now, next_at=now)
            self._refresh_allocation(peer, path, relay, allocation, now)

    def _refresh_allocation(
        self, peer: PeerName, path: PeerPath, relay: PeerName, allocation: RelayAllocation, now: float
    ) -> None:
        is_used = path.via == relay
        last = allocation.started_at if allocation.answered_at is None else allocation.answered_at
        if is_used and now - last > timing.RELAY_TIMEOUT_S:
            self._abandon_relay(peer, path, relay, now)
            return
        if not is_used and now - allocation.started_at > self._timeouts.extend(timing.ALLOCATION_TIMEOUT_S):
            if not allocation.both_allocated and self._is_controlling(peer):
                self._abandon_relay(peer, path, relay, now)
            else:
                del path.allocations[relay]
            return
        is_settled = is_used and path.since is not None and now - path.since > timing.SETTLE_S
        short_interval_s = self._timeouts.extend(timing.ALLOCATION_INTERVAL_S)
        allocation.next_at = now + (timing.ALLOCATION_REFRESH_INTERVAL_S if is_settled else short_interval_s)
        self._outbox.send_check(relay, allocation.endpoint, now, allocate_for=peer, uses_relay=is_used)

    def _abandon_relay(self, peer: PeerName, path: PeerPath, relay: PeerName, now: float) -> None:
        allocation = path.allocations.pop(relay, None)
        answers = allocation is not None and allocation.answered_at is not None
        is_peer_late = answers and path.via != relay
        path.avoided_until[relay] = now + (timing.AVOID_LATE_PEER_S if is_peer_late else timing.AVOID_S)
        if path.via == relay:
            self._suspect(peer, now)
        if not path.is_direct and not path.is_relayed and not path.allocations:
            path.relay_at = now

    def _allocation_answered(self, relay: PeerName, peer: PeerName, event: events.CheckAnswered, now: float) -> None:
        self._next_deadline = None
        path = self._paths[peer]
        allocation = path.allocations.get(relay)
        if allocation is None:
            return
        if event.refused:
            self._abandon_relay(peer, path, relay, now)
            return
        allocation.both_allocated = event.both_allocated
        if event.both_allocated or path.via != relay:  # one allocation without the other is no path
            allocation.answered_at = now
        is_path = event.both_allocated and self._paths[relay].is_direct
        if path.is_direct or not is_path or (path.via == relay and path.silent_since is None):
            return
        if self._is_controlling(peer):
            if not path.is_relayed or is_better_relay(self._paths, peer, relay, now):
                self._switch_to_relay(relay, peer, path, allocation, now)
        elif event.other_uses_relay:
            self._switch_to_relay(relay, peer, path, allocation, now)

    def _switch_to_relay(
        self, relay: PeerName, peer: PeerName, path: PeerPath, allocation: RelayAllocation, now: float
    ) -> None:
        self._use(peer, path, relay, allocation.endpoint, now)
        for other in [name for name in path.allocations if name != relay]:
            del path.allocations[other]
        self._refresh_allocation(peer, path, relay, allocation, now)

    def _is_controlling(self, peer: PeerName) -> bool:
        return self._name < peer
