"""Requests and refreshes this host's allocations at relays. This module does no I/O.

The controlling end picks the fastest relays that both ends reach directly, and names them in its signals. Both ends
request an allocation there. The controlling end starts sending through the first relay at which both hold one, and the
other end follows. Relays are never reached through other relays, so there can be no loops.
"""

from math import inf

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events, relay_selection, timing
from weavemesh.mesh.connectivity.path import Path, PathKind
from weavemesh.mesh.connectivity.path_table import PathTable
from weavemesh.mesh.connectivity.peer_path import PeerPath, RelayAllocation
from weavemesh.mesh.peers.peer import is_stream_address


class RelayClient:
    """Turns relays into candidate paths."""

    def __init__(self, table: PathTable) -> None:
        self._table, self._paths, self._outbox = table, table.paths, table.outbox
        self._new_allocations = FairBucket(burst=timing.ALLOCATIONS_MAX, per_second=timing.ALLOCATIONS_PER_SECOND)
        self._all_probed_at = -inf

    def ranked(self, path: PeerPath, now: float) -> dict[PeerName, float]:
        return relay_selection.common_relays(self._paths, path.name, now, self._table.lineage_of)

    def choose(self, path: PeerPath, now: float) -> None:
        """Try the best relays for a path that is down. The other end does so too, since signals may not arrive."""
        relays = list(self.ranked(path, now))
        if path.is_asked(now):
            relays.sort(key=lambda relay: relay not in path.signal.allocations)
        elif relays and not path.relays.announced:
            # Without knowing each other's round-trip times, the ends can agree only by name.
            relays.insert(0, min(relays))
        for relay in relays[: timing.CONCURRENT_RELAYS_MAX]:
            self.allocate(path, relay, now)

    def look_for_better(self, path: PeerPath, now: float) -> None:
        """At the controlling end, try a relay that would be better than the working path."""
        for relay, rtt_s in list(self.ranked(path, now).items())[:1]:
            kind = PathKind.RELAYED if rtt_s < timing.STREAM_COST_S else PathKind.RELAYED_STREAM
            assert path.endpoint is not None
            is_possible = relay in path.relays.announced and (path.signal.has_no_path or not path.is_avoided(kind, now))
            if is_possible and self._table.is_better(path, Path(kind, path.endpoint, relay), rtt_s, now):
                self.allocate(path, relay, now)

    def follow(self, path: PeerPath, now: float) -> None:
        """At the other end, request allocations at the relays that the controlling end has chosen."""
        if not self._table.is_controlling(path) and path.is_asked(now):
            for relay in path.signal.allocations[: timing.CONCURRENT_RELAYS_MAX]:
                self.allocate(path, relay, now)

    def allocate(self, path: PeerPath, relay: PeerName, now: float) -> None:
        if relay in (path.name, *path.relays.allocations):
            return
        if not self._new_allocations.take(self._table.lineage_of(path.name), now):
            return
        endpoint = relay_selection.free_relay_port(self._paths, relay, peer=path.name)
        if endpoint := endpoint or self._take_port(path.name, relay, now):
            path.relays.allocations[relay] = RelayAllocation(endpoint, started_at=now, next_at=now)
            if self._table.is_controlling(path):
                self._outbox.signal(path.name)

    def answered(self, path: PeerPath, event: events.CheckAnswered, endpoint: Endpoint, now: float) -> Path | None:
        """Handle a relay's response. Return the path through that relay if it is ready."""
        relay, allocation = event.peer, path.relays.allocations.get(event.peer)
        if allocation is None or allocation.endpoint != endpoint:
            return None
        if event.refused:
            self._abandon(path, relay, now)
            return None
        allocation.answered_at = now
        allocation.both_allocated, allocation.other_uses_stream = event.both_allocated, event.other_uses_stream
        is_ready = event.both_allocated and relay_selection.is_reached(self._paths, relay, endpoint)
        return allocation.path(relay) if is_ready else None

    def tick(self, path: PeerPath, now: float) -> None:
        for relay, allocation in list(path.relays.allocations.items()):
            if allocation.next_at <= now:
                self._follow_transport(relay, allocation, now)
                self._refresh(path, relay, allocation, now)

    def _refresh(self, path: PeerPath, relay: PeerName, allocation: RelayAllocation, now: float) -> None:
        age_s, extend = now - allocation.started_at, self._table.timeouts.extend
        is_kept = path.trial is not None or (path.relay == relay and path.works)
        expires_at = inf if is_kept else allocation.started_at + extend(timing.ALLOCATION_TIMEOUT_S)
        if now >= expires_at:
            if allocation.answered_at == -inf and not is_stream_address(allocation.endpoint.address):
                self._relay_was_silent(relay, path, now)
            self._abandon(path, relay, now)
            return
        longest_s = timing.ALLOCATION_REFRESH_INTERVAL_S
        if age_s > longest_s and (now - allocation.answered_at > 2 * longest_s or not allocation.both_allocated):
            # The relay's kernel may still forward, so the tunnel decides.
            self._outbox.emit(events.ProbeTunnel(path.name))
        interval_s = timing.retry_s(
            age_s / 2 if is_kept else 0.0, shortest_s=extend(timing.RETRY_S), longest_s=longest_s
        )
        allocation.next_at = now + interval_s
        self._outbox.send_check(relay, allocation.endpoint, now, allocate_for=path.name, uses_relay=path.relay == relay)

    def _abandon(self, path: PeerPath, relay: PeerName, now: float) -> None:
        self._table.touched.append(path.name)
        if path.relay == relay and path.works:
            self._table.suspect(path, now)
        elif path.carrier is not None and path.carrier.relay == relay:
            self._table.end_trial(path, now)
        path.relays.note_failure(relay, now)
        if not path.works and not path.relays.allocations and path.is_asked(now):
            path.fallback_at = min(path.fallback_at, now + timing.RETRY_S)

    def _take_port(self, peer: PeerName, relay: PeerName, now: float) -> Endpoint | None:
        """Free a port on a full relay by evicting a peer from the lineage that holds the most ports."""
        evicted = relay_selection.displaced_peer(self._paths, relay, peer=peer, lineage_of=self._table.lineage_of)
        if evicted is None:
            return None
        path = self._paths[evicted]
        self._abandon(path, relay, now)
        if path.relay == relay:
            path.current = None
        return relay_selection.free_relay_port(self._paths, relay, peer=peer)

    def _relay_was_silent(self, relay: PeerName, path: PeerPath, now: float) -> None:
        """Handle a relay that has answered no request over UDP.

        If `path` has also just failed, UDP may be blocked entirely, so all direct tunnels are probed. Otherwise idle
        ones would appear to work for minutes, and each of their peers would be tried as a relay in vain.
        """
        if relay in self._paths:
            self._paths[relay].is_relay_silent = True
        if path.current and 0 <= now - path.down_since < timing.URGENT_S < now - self._all_probed_at:
            self._all_probed_at = now
            for other in self._paths.values():
                if other.is_direct:
                    self._outbox.emit(events.ProbeTunnel(other.name))

    def _follow_transport(self, relay: PeerName, allocation: RelayAllocation, now: float) -> None:
        """Move an allocation between UDP and the stream to its relay, to match how this host now reaches the relay."""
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
            # The relay refuses a request that names this host as both ends, but its response shows that UDP works.
            over_udp = Endpoint(to_relay.endpoint.address, allocation.endpoint.port)
            self._outbox.send_check(relay, over_udp, now, allocate_for=self._table.name)
