"""Finds and ranks the relays that two peers have in common. These are pure functions on the state of `path_finder`."""

from collections.abc import Mapping

from gossip import FairShare, PeerName
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.candidate import PathKind
from weavemesh.mesh.connectivity.events import RelayDistance
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, Relays
from weavemesh.mesh.limits.lineages import LineageOf, common_prefix_length, shares, unrelated
from weavemesh.mesh.peers.peer import is_stream_address

BETTER_RELAY_FACTOR = 0.7
"""Another relay is chosen only if its round-trip time is below this fraction of the current relay's."""
BETTER_RELAY_BY_S = 0.01
"""Minimum reduction in round-trip time that justifies switching to another relay."""


# -- ranking ------------------------------------------------------------------------------------------


def _cost_s(distance: RelayDistance) -> float:
    """Return the time by which relays are ranked. A relay that needs fewer streams comes first, however slow it is."""
    return distance.stream_legs * timing.STREAM_COST_S + distance.rtt_s


def common_relays(
    paths: Mapping[PeerName, PeerPath], peer: PeerName, now: float, lineage_of: LineageOf = unrelated
) -> dict[PeerName, RelayDistance]:
    """Return the relays that are worth trying for a peer, with their distances from both ends, best first."""
    path = paths[peer]
    distances = _reached_by_both(paths, path)
    for relay in _avoided(path, distances, now):
        del distances[relay]
    relays = _least_related_to_failed(path, distances, now, lineage_of)
    relays.sort(key=lambda relay: (_cost_s(distances[relay]), relay))
    return {relay: distances[relay] for relay in relays}


def _reached_by_both(paths: Mapping[PeerName, PeerPath], path: PeerPath) -> dict[PeerName, RelayDistance]:
    """Return the relays that both ends appear to reach, with the sum of their distances to each."""
    announced = path.relays.announced
    reached = _reached({relay: paths[relay] for relay in announced if relay in paths})
    # A full announcement may have omitted the relays that the ends have in common.
    may_be_omitted = not reached and len(announced) >= timing.RELAYS_ANNOUNCED_MAX
    if not announced or may_be_omitted:
        reached = _reached(paths)
    reached.pop(path.name, None)
    # Where the peer's distance is unknown, it is taken to be the same as this host's.
    return {relay: own + announced.get(relay, own) for relay, own in reached.items()}


def _avoided(path: PeerPath, distances: Mapping[PeerName, RelayDistance], now: float) -> list[PeerName]:
    """Return those of the relays that have just failed for this path."""
    failed_at = path.relays.failed_at
    avoided = [relay for relay in failed_at if relay in distances and now < failed_at[relay] + timing.RELAY_AVOIDED_S]
    if len(avoided) == len(distances) and not path.works:
        # Nothing else is left, so the relay that failed first gets another chance.
        return avoided[1:]
    return avoided


def _least_related_to_failed(
    path: PeerPath, distances: Mapping[PeerName, RelayDistance], now: float, lineage_of: LineageOf
) -> list[PeerName]:
    """Return the relay in use, and the relays whose lineages have the least in common with those that have failed.

    Leaving out only the failed relays is not enough. A malicious peer could offer an endless series of Sybil hosts as
    fast relays, and this host would keep trying them instead of an honest relay. They all share that peer's lineage.
    """
    failed_at = path.relays.failed_at
    failed = [lineage_of(relay) for relay in failed_at if now < failed_at[relay] + timing.RELAY_FAILURE_KEPT_S]
    kinship = {
        relay: sum(common_prefix_length(lineage_of(relay), lineage) for lineage in failed) for relay in distances
    }

    # Only a relay that would improve the path sets the bar. Otherwise a useless one could exclude all useful ones.
    useful = list(distances)
    over_udp = [relay for relay in useful if not distances[relay].uses_stream]
    if path.works and over_udp:
        useful = over_udp
    if path.tunnel.heavy_loss is not None or path.signal.heavy_loss is not None:
        useful = [relay for relay in useful if relay != path.relay]
    if not useful:
        return list(distances)

    least = min(kinship[relay] for relay in useful)
    in_use = path.relay if path.works else None
    return [relay for relay in distances if kinship[relay] <= least or relay == in_use]


def is_better_relay(
    paths: Mapping[PeerName, PeerPath], peer: PeerName, relay: PeerName, now: float, lineage_of: LineageOf = unrelated
) -> bool:
    """Return whether `relay` is sufficiently faster than the current relay to justify switching."""
    distances = common_relays(paths, peer, now, lineage_of)
    if relay not in distances:
        return False
    current = paths[peer].relay
    if current not in distances:
        # One end no longer reaches the current relay, or it has just failed.
        return True
    current_s = _cost_s(distances[current])
    return _cost_s(distances[relay]) < min(current_s * BETTER_RELAY_FACTOR, current_s - BETTER_RELAY_BY_S)


# -- announcing ---------------------------------------------------------------------------------------


def direct_relays(
    paths: Mapping[PeerName, PeerPath], *, exclude: PeerName, lineage_of: LineageOf = unrelated
) -> tuple[tuple[PeerName, RelayDistance], ...]:
    """Return the relays to announce to the peer `exclude`, with their distances, best first.

    These are the relays that this host reaches directly. If there are too many, half of the list is filled with the
    fastest relays. The other half is filled with relays from the smallest lineages, so that Sybil hosts, which share a
    lineage, cannot crowd out honest relays. A few relays that either end reaches over a stream are added as well.
    """
    reached = _reached(paths)
    reached.pop(exclude, None)
    relays = sorted(reached, key=lambda relay: (_cost_s(reached[relay]), relay))
    if len(relays) > timing.RELAYS_ANNOUNCED_MAX:
        half = timing.RELAYS_ANNOUNCED_MAX // 2
        fastest = relays[:half]
        weights = shares(relays, lineage_of)
        least_related = sorted(relays[half:], key=lambda relay: -weights[relay])[:half]
        theirs = paths[exclude].relays if exclude in paths else Relays()
        streamed = [relay for relay in relays if reached[relay].uses_stream or theirs.is_announced_over_stream(relay)]
        kept = {*fastest, *least_related, *streamed[: timing.STREAM_RELAYS_ANNOUNCED_MAX]}
        relays = [relay for relay in relays if relay in kept]
    return tuple((relay, reached[relay]) for relay in relays)


# -- the way to a relay -------------------------------------------------------------------------------


def _reached(paths: Mapping[PeerName, PeerPath]) -> dict[PeerName, RelayDistance]:
    """Map each relay that this host can use to its distance."""
    reached = {}
    for relay, path in paths.items():
        if not path.peer.relay_ports or not path.peer.reachable:
            continue
        if path.stream is not None and path.relay_address == path.stream.endpoint.address:
            reached[relay] = RelayDistance(path.rtt_s or 0.0, stream_legs=1)
        elif path.rtt_s is not None and path.works_directly:
            reached[relay] = RelayDistance(path.rtt_s)
    return reached


def is_reached(paths: Mapping[PeerName, PeerPath], relay: PeerName, endpoint: Endpoint) -> bool:
    """Return whether this host can currently reach `relay` at `endpoint`, either directly or over a stream."""
    if relay not in paths:
        return False
    if is_stream_address(endpoint.address):
        return paths[relay].stream is not None
    return paths[relay].works_directly


def is_relay_direct(paths: Mapping[PeerName, PeerPath], path: PeerPath) -> bool:
    """Return whether the path's relay is reached without going through another relay. True if the path has no relay."""
    if path.relay is None:
        return True
    to_relay = paths.get(path.relay)
    if to_relay is None:
        return False
    if path.enters_stream:
        return to_relay.stream is not None
    return to_relay.kind is PathKind.DIRECT


def is_indirect(paths: Mapping[PeerName, PeerPath], endpoint: Endpoint) -> bool:
    """Return whether the endpoint leads into a stream, or is a relay port of any known peer."""
    if is_stream_address(endpoint.address):
        return True
    return endpoint.port in RELAY_PORTS and any(
        known.address == endpoint.address
        for relay in paths.values()
        if endpoint.port in relay.peer.relay_ports
        for known in (*relay.checked, *relay.peer.endpoints)
    )


# -- a relay's ports ----------------------------------------------------------------------------------


def free_relay_port(paths: Mapping[PeerName, PeerPath], relay: PeerName, *, peer: PeerName) -> Endpoint | None:
    """Return a relay port that this host is not using, or None if all are taken or the relay is not reached directly.

    A port is still in use while its path is suspected to have failed, because WireGuard keeps sending to that port.
    WireGuard also keeps its endpoints across an agent restart. `peer` therefore gets its previous port back if
    possible, and the previous ports of other peers are handed out last.
    """
    holders = _port_holders(paths, relay)
    free = [
        endpoint
        for endpoint, holder in holders.items()
        if holder is None or (holder == peer and relay not in paths[peer].relays.allocations)
    ]
    previous = (paths[peer].endpoint, paths[peer].device_endpoint)
    on_device = {path.device_endpoint for path in paths.values()}
    return min(free, key=lambda endpoint: (endpoint not in previous, endpoint in on_device), default=None)


def displaced_peer(
    paths: Mapping[PeerName, PeerPath], relay: PeerName, *, peer: PeerName, lineage_of: LineageOf
) -> PeerName | None:
    """Return the peer whose path must stop using `relay`, so that one of the relay's ports becomes free for `peer`.

    This host needs a separate port on the relay for each peer. The displaced peer comes from the lineage that occupies
    the most ports. Return None if `peer` itself belongs to that lineage.
    """
    holders = [holder for holder in _port_holders(paths, relay).values() if holder is not None]
    ports = FairShare[PeerName](limit=len(holders))
    evicted: list[PeerName] = []
    for holder in (*holders, peer):
        # A lineage ends with the peer itself, and the share belongs to the peers before it.
        evicted += ports.put(holder, lineage_of(holder)[:-1])
    return next((candidate for candidate in evicted if candidate != peer), None)


def _port_holders(paths: Mapping[PeerName, PeerPath], relay: PeerName) -> dict[Endpoint, PeerName | None]:
    """Map each of the relay's endpoints to the peer that this host reaches through it, or to None if it is unused."""
    to_relay = paths.get(relay)
    if to_relay is None or (address := to_relay.relay_address) is None:
        return {}
    # An allocation keeps its port when it moves between UDP and a stream.
    taken = {path.endpoint.port: name for name, path in paths.items() if path.relay == relay and path.endpoint}
    taken |= {
        path.relays.allocations[relay].endpoint.port: name
        for name, path in paths.items()
        if relay in path.relays.allocations
    }
    return {Endpoint(address, port): taken.get(port) for port in to_relay.peer.relay_ports[: len(RELAY_PORTS)]}
