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

*Limits.* Checks of searches, signals and new allocations each have a rate that all peers share fairly. A peer that has
never answered gets a relay only after it has signalled, and is not searched for while the mesh does not reach it.
"""

from collections.abc import Mapping
from math import inf
from random import Random
from typing import assert_never

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.connectivity import events, timing
from weavemesh.connectivity.events import DIRECT
from weavemesh.connectivity.fairness import FairQueue, LineageOf, SharedTimeouts, is_unproven, unrelated
from weavemesh.connectivity.observed_endpoints import ObservedEndpoints
from weavemesh.connectivity.outbox import Outbox
from weavemesh.connectivity.peer_path import CANDIDATES_MAX, PeerPath, RelayAllocation
from weavemesh.connectivity.relay import RELAY_PORTS
from weavemesh.connectivity.relay_selection import (
    common_relays,
    displaced_peer,
    free_relay_port,
    is_better_relay,
    is_relay_direct,
)
from weavemesh.connectivity.timers import Timers
from weavemesh.peers.peer import PathPeer


class PathFinder:
    """See the description of the module."""

    def __init__(
        self, *, name: PeerName, nonce: int, lineage_of: LineageOf = unrelated, rng: Random | None = None
    ) -> None:
        """`nonce` belongs to time 0 of the clock. Now it is greater than all nonces from before the last restart."""
        self._name, self._lineage_of = name, lineage_of
        self._paths: dict[PeerName, PeerPath] = {}
        self._rounds = FairQueue[PeerName](burst=timing.CHECKS_MAX, per_second=timing.CHECKS_PER_SECOND)
        self._urgent_checks = FairBucket(burst=timing.URGENT_CHECKS_MAX, per_second=timing.URGENT_CHECKS_PER_SECOND)
        self._new_allocations = FairBucket(burst=timing.ALLOCATIONS_MAX, per_second=timing.ALLOCATIONS_PER_SECOND)
        self._timeouts = SharedTimeouts()
        self._own_addresses: frozenset[IPAddress] = frozenset()
        self._timers = Timers[PeerName]()
        self._touched: list[PeerName] = []
        """Peers whose deadlines may differ from their timers."""
        self.observed = ObservedEndpoints(lineage_of)
        """Where others see our packets come from. Read-only."""
        self._outbox = Outbox(self.observed.endpoints, self._timeouts, nonce=nonce, lineage_of=lineage_of, rng=rng)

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
            self._end_wait(peer, self._paths[peer], now)

    def deadline(self) -> float | None:
        self._set_timers()
        deadline = min(self._timers.next_at(), self._rounds.next_at())
        return None if deadline == inf else deadline

    def _set_timers(self) -> None:
        while self._touched:
            peer = self._touched.pop()
            path = self._paths.get(peer)
            self._timers.set(peer, inf if path is None else path.deadline())
            if path is None or not path.is_waiting:
                self._rounds.remove(peer)

    def outputs(self) -> list[events.PathOutput]:
        return self._outbox.outputs()

    def view(self, peer: PeerName) -> events.PathView | None:
        """The path to this peer; None for an unknown peer."""
        return self._paths[peer].view(self._own_addresses) if peer in self._paths else None

    def via(self, peer: PeerName) -> str | None:
        """DIRECT, or the name of the relay; None while no path is known to work."""
        path = self._paths.get(peer)
        return path.via if path is not None and path.silent_since is None else None

    def indirect(self) -> list[PeerName]:
        """The peers to which no direct path is known to work."""
        return [peer for peer, path in self._paths.items() if not path.is_direct]

    def checked(self, peer: PeerName) -> tuple[Endpoint, ...]:
        """The last endpoints at which this peer has shown that it receives packets."""
        return self._paths[peer].checked if peer in self._paths else ()

    # -- inputs ---------------------------------------------------------------------------------------

    def _set_peers(self, peers: Mapping[PeerName, PathPeer], now: float) -> None:
        for peer in [peer for peer in self._paths if peer not in peers]:
            self._touched.append(peer)
            self.observed.forget(peer)
            if self._paths.pop(peer).via is not None:
                self._suspect_paths_over(peer, now)
            self._outbox.emit(events.PathsChanged())
        for name, known in peers.items():
            path = self._paths.get(name)
            if path is None:
                self._paths[name] = PeerPath(known)
                self._search(name, now, signal_after_s=timing.SIGNAL_AFTER_S)
            elif path.peer is not known:
                before, path.peer = path.peer, known
                if not path.is_direct and _is_worth_a_search(before, known):
                    path.avoided_until.clear()
                    self._search(name, now)
                elif path.is_waiting and self._is_given_up(name, path):
                    self._touched.append(name)
                    path.end_search()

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
                path.has_answered = True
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
            path.avoid(relay, now, for_s=timing.AVOID_S)
            path.note_failure(relay, now)
            path.allocations.pop(relay, None)
            if not common_relays(self._paths, peer, now, self._lineage_of):
                # There is no other relay, and the cause may have been one of the two ends.
                del path.avoided_until[relay]
        path.backoff_s = 0.0
        if path.is_waiting and path.is_urgent(now):
            path.is_waiting, path.next_round_at = False, now
        self._search(peer, now)

    def _suspect_paths_over(self, relay: PeerName, now: float) -> None:
        """Suspect all paths over this relay, because it is not reached directly any more."""
        for other, dependent in self._paths.items():
            if dependent.via == relay and dependent.silent_since is None:
                self._suspect(other, now)

    def _retry_paths_over(self, relay: PeerName, now: float) -> None:
        """Search at once for the paths that have failed together with the one to this relay, which works again."""
        for other, dependent in self._paths.items():
            if dependent.via == relay and dependent.silent_since is not None:
                dependent.avoided_until.pop(relay, None)
                dependent.backoff_s = 0.0
                self._search(other, now)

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
        self._timeouts.answered_by(self._lineage_of(event.peer), rtt_s)
        if self.observed.observe(event.peer, event.observed_endpoint, at_relay=allocated_for is not None, now=now):
            self._outbox.emit(events.ObservedEndpointsChanged())
        if allocated_for is not None:
            if allocated_for in self._paths:
                self._allocation_answered(event.peer, allocated_for, event, now)
            return
        path.note_answer(endpoint, rtt_s)
        path.has_nat = endpoint not in path.peer.own or event.observed_endpoint.address not in self._own_addresses
        if path.is_direct and path.endpoint != endpoint and now - path.proven_at < timing.REFRESH_INTERVAL_S * 2:
            return  # the path in use works
        self._use(event.peer, path, DIRECT, endpoint, now)

    def _device_endpoint_changed(self, peer: PeerName, endpoint: Endpoint, now: float) -> None:
        path = self._paths[peer]
        if endpoint == path.endpoint:
            return
        self._touched.append(peer)
        for relay, allocation in path.allocations.items():
            if allocation.endpoint == endpoint:
                if path.is_direct and path.endpoint is not None:
                    self._outbox.send_check(peer, path.endpoint, now)  # its answer sets the endpoint again
                    path.proven_at = -inf
                elif not self._is_controlling(peer) and self.via(relay) == DIRECT:
                    self._use(peer, path, relay, endpoint, now)
                return
        if endpoint.port in RELAY_PORTS:
            return  # a relay from before a restart, or chosen by the peer: continue the search
        if path.via is None and now - path.proven_at < timing.REFRESH_INTERVAL_S:
            path.adopt(endpoint, now)  # found by the device, or before a restart
            self._outbox.emit(events.PathsChanged())
        elif path.learn(endpoint, now) or not path.is_direct:
            self._outbox.send_check(peer, endpoint, now)
            path.proven_at = -inf

    # -- searching ------------------------------------------------------------------------------------

    def _search(self, peer: PeerName, now: float, *, signal_after_s: float = 0.0) -> None:
        self._touched.append(peer)
        path = self._paths[peer]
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
            self._search(peer, now)
            self._look_for_better_relay(peer, path, now)
        if path.next_round_at <= now and not path.is_waiting:
            self._next_round(peer, path, now)
        if path.signal_at <= now and not path.is_held:
            path.signal_at = inf
            self._outbox.send_signal(self._paths, peer, now, wants_reply=True)
        if path.relay_at <= now and not path.is_held:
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
        if self._is_given_up(peer, path):
            path.end_search()
            return
        lineage, count = self._lineage_of(peer), len(path.candidates()) or 1
        is_urgent = path.is_urgent(now) and self._urgent_checks.take(lineage, now, count=count)
        if is_urgent or self._rounds.admit(peer, lineage, now, count=count):
            self._send_round(peer, path, now)
        else:
            path.is_waiting = True

    def _is_given_up(self, peer: PeerName, path: PeerPath) -> bool:
        """There was never a sign that it exists, and the mesh does not reach it."""
        return not path.peer.reachable and path.via is None and not path.learned and is_unproven(self._lineage_of(peer))

    def _end_wait(self, peer: PeerName, path: PeerPath, now: float) -> None:
        if not path.is_waiting:
            return
        if path.is_held:
            path.signal_at = max(path.signal_at, now + self._timeouts.extend(timing.SIGNAL_AFTER_S))
            path.relay_at = max(path.relay_at, now + self._relay_after_s())
        path.is_waiting = False
        self._send_round(peer, path, now)

    def _send_round(self, peer: PeerName, path: PeerPath, now: float) -> None:
        for endpoint in path.candidates():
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
        if path.via is None and path.announced_relays is None and is_unproven(self._lineage_of(peer)):
            # It may be invented. Its reply starts the choice again.
            self._outbox.send_signal(self._paths, peer, now, wants_reply=True)
            return
        # The controlling end chooses. The other end chooses too, in case the signal is lost: it often finds the same
        # relays.
        for relay in list(common_relays(self._paths, peer, now, self._lineage_of))[: timing.RELAYS_AT_ONCE]:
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
        best = next(iter(common_relays(self._paths, peer, now, self._lineage_of)), None)
        if (
            best is not None
            and best not in path.allocations
            and is_better_relay(self._paths, peer, best, now, self._lineage_of)
        ):
            self._allocate(peer, path, best, now)
            self._outbox.send_signal(self._paths, peer, now, wants_reply=False, at_once=True)

    def _allocate(self, peer: PeerName, path: PeerPath, relay: PeerName, now: float) -> None:
        if relay == peer or not self._new_allocations.take(self._lineage_of(peer), now):
            return
        endpoint = free_relay_port(self._paths, relay, peer=peer) or self._take_port(peer, relay, now)
        if endpoint is not None:
            path.allocations[relay] = allocation = RelayAllocation(endpoint, started_at=now, next_at=now)
            self._refresh_allocation(peer, path, relay, allocation, now)

    def _take_port(self, peer: PeerName, relay: PeerName, now: float) -> Endpoint | None:
        """Free a port of this relay at the cost of the largest group."""
        loser = displaced_peer(self._paths, relay, peer=peer, lineage_of=self._lineage_of)
        if loser is None:
            return None
        path = self._paths[loser]
        self._abandon_relay(loser, path, relay, now)
        if path.via == relay:
            path.via = path.endpoint = None
        self._touched.append(loser)
        return free_relay_port(self._paths, relay, peer=peer)

    def _refresh_allocation(
        self, peer: PeerName, path: PeerPath, relay: PeerName, allocation: RelayAllocation, now: float
    ) -> None:
        is_used = path.via == relay
        last = allocation.started_at if allocation.answered_at is None else allocation.answered_at
        # The prober reports only tunnels that have answered before.
        is_overdue = path.is_relayed and now - allocation.started_at > self._timeouts.extend(
            timing.FIRST_ANSWER_TIMEOUT_S
        )
        if is_used and (now - last > timing.RELAY_TIMEOUT_S or (is_overdue and not path.has_answered)):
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
        path.avoid(relay, now, for_s=timing.AVOID_LATE_PEER_S if is_peer_late else timing.AVOID_S)
        path.note_failure(relay, now)
        if path.via == relay:
            self._suspect(peer, now)
        if not path.is_direct and not path.is_relayed and not path.allocations:
            path.relay_at = now

    def _allocation_answered(self, relay: PeerName, peer: PeerName, event: events.CheckAnswered, now: float) -> None:
        self._touched.append(peer)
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
            if not path.is_relayed or is_better_relay(self._paths, peer, relay, now, self._lineage_of):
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


def _is_worth_a_search(before: PathPeer, after: PathPeer) -> bool:
    """The mesh reaches the peer again, or it has a new endpoint."""
    old, new = before.endpoints[:CANDIDATES_MAX], after.endpoints[:CANDIDATES_MAX]
    return (after.reachable and not before.reachable) or (new != old and not set(new) <= set(old))
