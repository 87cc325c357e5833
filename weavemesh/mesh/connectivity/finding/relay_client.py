"""Requests and refreshes this host's allocations at relays. This module does no I/O.

A relay forwards only while both ends hold an allocation there, so they must agree on one. Each end requests allocations
at the fastest relays that both reach directly, names them in its signals, and prefers those that the peer names. Only
the controlling end commits: it starts sending through the first relay at which both hold one, and the other end
follows. Relays are never reached through other relays, so there can be no loops.
"""

from gossip import FairBucket, PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events, timing
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.finding import choice, relay_selection
from weavemesh.mesh.connectivity.finding.path_table import PathTable
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, RelayAllocation
from weavemesh.mesh.connectivity.timers import earliest
from weavemesh.mesh.peers.peer import is_stream_address


class RelayClient:
    """Turns relays into candidate paths."""

    def __init__(self, table: PathTable) -> None:
        self._table = table
        self._paths = table.paths
        self._outbox = table.outbox
        self._new_allocations = FairBucket(burst=timing.ALLOCATIONS_MAX, per_second=timing.ALLOCATIONS_PER_SECOND)
        self._all_probed_at: float | None = None
        """When a silent relay last caused a probe of all direct tunnels."""

    # -- which relays to ask --------------------------------------------------------------------------

    def try_best(self, path: PeerPath, now: float) -> None:
        """Try the best relays for a path that is down. The other end does so too, since signals may not arrive."""
        relays = list(self._ranked(path, now))
        if path.peer_wants_fallback(now):
            # The relays that the peer has already asked come first.
            relays.sort(key=lambda relay: relay not in path.signal.allocations)
        elif relays and not path.relays.announced:
            # Without knowing each other's round-trip times, the ends can agree only by name.
            relays.insert(0, min(relays))
        for relay in relays[: timing.CONCURRENT_RELAYS_MAX]:
            self._allocate(path, relay, now)

    def try_better(self, path: PeerPath, now: float) -> None:
        """At the controlling end, try the best relay if it would be better than the working, indirect path."""
        ranked = self._ranked(path, now)
        relay = next(iter(ranked), None)
        if relay is None or relay not in path.relays.announced:
            return
        kind = PathKind.RELAYED_STREAM if ranked[relay].uses_stream else PathKind.RELAYED
        if path.history.is_avoided(kind, now) and not path.signal.has_no_path:
            return
        # The port at the relay is not known yet, but the comparison ignores a relayed candidate's endpoint.
        assert path.endpoint is not None
        if choice.is_preferred(self._table, path, Candidate(kind, path.endpoint, relay), ranked[relay].rtt_s, now):
            self._allocate(path, relay, now)

    def try_sound(self, path: PeerPath, now: float) -> None:
        """At the controlling end, try the best relays for a lossy path, except those to which the way is lossy too."""
        for relay in self._ranked(path, now):
            has_room = len(path.relays.allocations) < timing.CONCURRENT_RELAYS_MAX
            if has_room and self._paths[relay].tunnel.heavy_loss is None:
                self._allocate(path, relay, now)

    def follow_peer(self, path: PeerPath, now: float) -> None:
        """At the other end, request allocations at the relays that the controlling end has chosen."""
        if self._table.is_controlling(path) or not path.peer_wants_fallback(now):
            return
        for relay in path.signal.allocations[: timing.CONCURRENT_RELAYS_MAX]:
            self._allocate(path, relay, now)

    def _ranked(self, path: PeerPath, now: float) -> dict[PeerName, events.RelayDistance]:
        return relay_selection.common_relays(self._paths, path.name, now, self._table.lineage_of)

    def _allocate(self, path: PeerPath, relay: PeerName, now: float) -> None:
        """Add an allocation, if the rate limit allows it and the relay has a port. `tick` sends its requests."""
        if relay == path.name or relay in path.relays.allocations:
            return
        if not self._new_allocations.take(self._table.lineage_of(path.name), now):
            return
        endpoint = relay_selection.free_relay_port(self._paths, relay, peer=path.name)
        if endpoint is None:
            endpoint = self._take_port(path.name, relay, now)
        if endpoint is None:
            return
        path.relays.allocations[relay] = RelayAllocation(endpoint, started_at=now, next_at=now)
        if self._table.is_controlling(path):
            self._outbox.signal(path.name)

    def _take_port(self, peer: PeerName, relay: PeerName, now: float) -> Endpoint | None:
        """Free a port on a full relay by evicting a peer from the lineage that holds the most ports."""
        evicted = relay_selection.displaced_peer(self._paths, relay, peer=peer, lineage_of=self._table.lineage_of)
        if evicted is None:
            return None
        path = self._paths[evicted]
        self._abandon(path, relay, now)
        if path.relay == relay:
            self._table.forget(path)
        return relay_selection.free_relay_port(self._paths, relay, peer=peer)

    # -- inputs ---------------------------------------------------------------------------------------

    def signal_received(self, path: PeerPath) -> None:
        """Remember which relays the peer reaches."""
        for relay, distance in path.signal.relays:
            if distance.uses_stream and not path.relays.is_announced_over_stream(relay):
                # The relay may only have failed because the peer could not reach it before.
                path.relays.forget_failure(relay)
        path.relays.announced = dict(path.signal.relays)

    def refresh_now(self, path: PeerPath, now: float) -> None:
        for allocation in path.relays.allocations.values():
            allocation.next_at = now

    def screen(self, path: PeerPath, relay: PeerName, now: float) -> int:
        """Send a request to a relay as a check of a trial's screening, and return its nonce."""
        allocation = path.relays.allocations[relay]
        # A relay ignores a request that a later one has overtaken, and the screening would count that as loss.
        allocation.next_at = now + timing.REFRESH_AFTER_SCREENING_S
        return self._outbox.send_check(relay, allocation.endpoint, now, allocate_for=path.name)

    def answered(self, path: PeerPath, event: events.CheckAnswered, endpoint: Endpoint, now: float) -> Candidate | None:
        """Handle a relay's response to a request that went to `endpoint`. Return the path through it if it is ready."""
        relay = event.peer
        allocation = path.relays.allocations.get(relay)
        if allocation is None or allocation.endpoint != endpoint:
            return None
        if event.refused:
            self._abandon(path, relay, now)
            return None
        allocation.answered_at = now
        allocation.both_allocated = event.both_allocated
        allocation.other_uses_stream = event.other_uses_stream
        if event.both_allocated and relay_selection.is_reached(self._paths, relay, endpoint):
            return allocation.candidate(relay)
        return None

    # -- requests -------------------------------------------------------------------------------------

    def tick(self, path: PeerPath, now: float) -> None:
        """Repeat the requests that are due, and give up the allocations that have not become the path in time."""
        for relay, allocation in list(path.relays.allocations.items()):
            if now < allocation.next_at:
                continue
            self._follow_transport(path, relay, allocation, now)
            expires_at = allocation.started_at + self._table.timeouts.extend(timing.ALLOCATION_TIMEOUT_S)
            if _is_in_use(path, relay) or now < expires_at:
                self._request(path, relay, allocation, now)
                continue
            if allocation.answered_at is None and not is_stream_address(allocation.endpoint.address):
                self._relay_was_silent(relay, path, allocation.endpoint.port, now)
            self._abandon(path, relay, now)

    def _request(self, path: PeerPath, relay: PeerName, allocation: RelayAllocation, now: float) -> None:
        if _is_doubtful(allocation, now):
            # The relay's kernel forwards without the agents, so only the tunnel can show that the path has failed.
            self._outbox.emit(events.ProbeTunnel(path.name))
        interval_s = self._table.timeouts.extend(timing.ALLOCATION_REQUEST_INTERVAL_S)
        if _is_in_use(path, relay):
            # Each interval is half as long again as the last.
            age_s = now - allocation.started_at
            interval_s = timing.retry_s(
                age_s / 2, shortest_s=interval_s, longest_s=timing.ALLOCATION_REFRESH_INTERVAL_S
            )
        allocation.next_at = now + interval_s
        self._outbox.send_check(relay, allocation.endpoint, now, allocate_for=path.name, uses_relay=path.relay == relay)

    def _follow_transport(self, path: PeerPath, relay: PeerName, allocation: RelayAllocation, now: float) -> None:
        """Move an allocation between UDP and the stream to its relay, to match how this host now reaches the relay."""
        to_relay = self._paths.get(relay)
        if to_relay is None or (address := to_relay.relay_address) is None:
            return
        is_udp_unusable = is_stream_address(address)
        # This concerns only one path. Otherwise a peer could move all paths to TCP by dropping its own packets.
        if to_relay.stream is not None and path.relays.is_blocked(relay, now):
            address = to_relay.stream.endpoint.address
        if is_stream_address(address) != is_stream_address(allocation.endpoint.address):
            allocation.endpoint = Endpoint(address, allocation.endpoint.port)
            allocation.started_at = now
        if to_relay.stream is None or not is_stream_address(address):
            return
        to_relay.stream.note_use(now)
        if not is_udp_unusable:
            return
        # A direct path to the relay does not show that its relay ports are open. The stream stays until one answers.
        to_relay.is_relay_silent = True
        self._test_port(to_relay, allocation.endpoint.port, now)

    def _test_port(self, to_relay: PeerPath, port: int, now: float) -> None:
        """Find out whether a relay's port answers over UDP, at any address at which the relay has answered.

        Behind a full-tunnel VPN, the direct path can lead to an address from which only WireGuard can respond.
        """
        if to_relay.works_directly and to_relay.endpoint is not None:
            for address in dict.fromkeys(endpoint.address for endpoint in (to_relay.endpoint, *to_relay.checked)):
                # The relay refuses a request that names this host as both ends, but its response shows that UDP works.
                self._outbox.send_check(to_relay.name, Endpoint(address, port), now, allocate_for=self._table.name)

    # -- failures -------------------------------------------------------------------------------------

    def _abandon(self, path: PeerPath, relay: PeerName, now: float) -> None:
        """Drop an allocation, and fail the path or the test that uses it."""
        self._table.touch(path.name)
        if path.relay == relay and path.works:
            self._table.mark_down(path, now)
        elif path.carrier is not None and path.carrier.relay == relay:
            self._table.end_trial(path, now)
        path.relays.note_failure(relay, now)
        if not path.works and not path.relays.allocations and path.peer_wants_fallback(now):
            path.fallback_at = earliest(path.fallback_at, now + timing.NEXT_RELAY_AFTER_S)

    def _relay_was_silent(self, relay: PeerName, path: PeerPath, port: int, now: float) -> None:
        """Handle a relay that has answered no request over UDP.

        If `path` has also just failed, UDP may be blocked entirely, so all direct tunnels are probed. Otherwise idle
        ones would appear to work for minutes, and each of their peers would be tried as a relay in vain.
        """
        if relay in self._paths:
            self._paths[relay].is_relay_silent = True
            self._test_port(self._paths[relay], port, now)
        if path.current is None or path.down_since is None or now - path.down_since >= timing.COMMON_CAUSE_WITHIN_S:
            return
        if self._all_probed_at is not None and now - self._all_probed_at <= timing.PROBE_ALL_INTERVAL_S:
            return
        self._all_probed_at = now
        for other in self._paths.values():
            if other.works_directly:
                self._outbox.emit(events.ProbeTunnel(other.name))


def _is_in_use(path: PeerPath, relay: PeerName) -> bool:
    """Return whether the allocation at a relay carries the working path, or is a candidate in a trial."""
    return path.trial is not None or (path.works and path.relay == relay)


def _is_doubtful(allocation: RelayAllocation, now: float) -> bool:
    """Return whether an established allocation lacks its other end, or its relay has stopped answering."""
    if now - allocation.started_at <= timing.ALLOCATION_SETUP_S:
        return False
    is_silent = allocation.answered_at is None or now - allocation.answered_at > timing.RELAY_SILENT_AFTER_S
    return is_silent or not allocation.both_allocated
