"""Finds and ranks the relays that two peers have in common. These are pure functions on the state of `path_finder`."""

from collections.abc import Mapping
from math import inf

from gossip import FairShare, PeerName
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import timing
from weavemesh.mesh.connectivity.path import PathKind
from weavemesh.mesh.connectivity.peer_path import PeerPath
from weavemesh.mesh.limits.lineages import LineageOf, common_prefix_length, shares, unrelated
from weavemesh.mesh.peers.peer import is_stream_address

BETTER_RELAY_FACTOR = 0.7
"""Another relay is chosen only if its round-trip time is below this fraction of the current relay's."""
BETTER_RELAY_BY_S = 0.01
"""Minimum reduction in round-trip time that justifies switching to another relay."""


def common_relays(
    paths: Mapping[PeerName, PeerPath], peer: PeerName, now: float, lineage_of: LineageOf = unrelated
) -> dict[PeerName, float]:
    """Return the relays that both ends appear to reach directly, with their total round-trip times, fastest first.

    After a relay has failed, the result includes only the relay in use and the relays that are least related by lineage
    to the failed ones. Without this filter, a malicious peer could offer an endless series of Sybil hosts as relays,
    and this host would keep trying them instead of an honest relay.
    """
    path = paths[peer]
    announced = path.relays.announced
    reached = _reached({relay: paths[relay] for relay in announced if relay in paths} if announced else paths)
    if not reached and len(announced) >= timing.RELAYS_ANNOUNCED_MAX:
        # This host reaches none of the relays that the peer announced. The announcement is full and may have omitted
        # others, so try every relay that this host reaches.
        reached = _reached(paths)
    rtts = {relay: rtt + announced.get(relay, rtt) for relay, rtt in reached.items() if relay != peer}
    # Relays that have just failed are left out. If that leaves none, the one that failed first gets another chance.
    avoided = [relay for relay, at in path.relays.failed_at.items() if relay in rtts and now < at + timing.AVOID_S]
    for relay in avoided[len(avoided) == len(rtts) and not path.works :]:
        del rtts[relay]
    failed = [
        lineage_of(relay)
        for relay, failed_at in path.relays.failed_at.items()
        if now < failed_at + timing.FAILURE_KEPT_S
    ]
    related = {relay: sum(common_prefix_length(lineage_of(relay), lineage) for lineage in failed) for relay in rtts}
    # A working path is searched for a relay over UDP, and a lossy one for any other relay.
    rivals = [relay for relay in rtts if not path.works or rtts[relay] < timing.STREAM_COST_S] or list(rtts)
    lossy = path.relay if path.loss or path.signal.loss else None
    least = min((related[relay] for relay in rivals if relay != lossy), default=inf)
    kept = (relay for relay in rtts if related[relay] <= least or (relay == path.relay and path.is_relayed))
    return {relay: rtts[relay] for relay in sorted(kept, key=lambda relay: (rtts[relay], relay))}


def is_better_relay(
    paths: Mapping[PeerName, PeerPath], peer: PeerName, relay: PeerName, now: float, lineage_of: LineageOf = unrelated
) -> bool:
    """Return whether `relay` is sufficiently faster than the current relay to justify switching."""
    known = common_relays(paths, peer, now, lineage_of)
    current = next((rtt for name, rtt in known.items() if name == paths[peer].relay), inf)
    return relay in known and known[relay] < min(current * BETTER_RELAY_FACTOR, current - BETTER_RELAY_BY_S)


def direct_relays(
    paths: Mapping[PeerName, PeerPath], *, exclude: PeerName, lineage_of: LineageOf = unrelated
) -> tuple[tuple[PeerName, float], ...]:
    """Return the relays to announce to the peer `exclude`, with their round-trip times in seconds, fastest first.

    These are the relays that this host reaches directly. If there are too many, half of the list is filled with the
    fastest relays. The other half is filled with relays from the smallest lineages, so that Sybil hosts, which share a
    lineage, cannot crowd out honest relays. A few relays that either end reaches over a stream are added as well.
    """
    reached = _reached(paths)
    reached.pop(exclude, None)
    relays = sorted(reached, key=lambda relay: (reached[relay], relay))
    if len(relays) > timing.RELAYS_ANNOUNCED_MAX:
        half, weights = timing.RELAYS_ANNOUNCED_MAX // 2, shares(relays, lineage_of)
        kept = {*relays[:half], *sorted(relays[half:], key=lambda relay: -weights[relay])[:half]}
        theirs = paths[exclude].relays.announced if exclude in paths else {}
        streamed = [relay for relay in relays if max(reached[relay], theirs.get(relay, 0.0)) >= timing.STREAM_COST_S]
        relays = [relay for relay in relays if relay in kept or relay in streamed[: timing.STREAM_RELAYS_ANNOUNCED_MAX]]
    return tuple((relay, reached[relay]) for relay in relays)


def _reached(paths: Mapping[PeerName, PeerPath]) -> dict[PeerName, float]:
    """Map each relay that this host can use to its round-trip time, plus a penalty if it is reached over a stream."""
    reached = {}
    for relay, path in paths.items():
        if not path.peer.relay_ports or not path.peer.reachable:
            continue
        if path.stream is not None and path.relay_address == path.stream.endpoint.address:
            reached[relay] = timing.STREAM_COST_S + (path.rtt_s or 0.0)
        elif path.is_direct and path.rtt_s is not None:
            reached[relay] = path.rtt_s
    return reached


def is_reached(paths: Mapping[PeerName, PeerPath], relay: PeerName, endpoint: Endpoint) -> bool:
    """Return whether this host can currently reach `relay` at `endpoint`, either directly or over a stream."""
    if relay not in paths:
        return False
    return paths[relay].stream is not None if is_stream_address(endpoint.address) else paths[relay].is_direct


def is_relay_direct(paths: Mapping[PeerName, PeerPath], path: PeerPath) -> bool:
    """Return whether the path's relay is reached without going through another relay. True if the path has no relay."""
    if path.relay is None:
        return True
    relay = paths.get(path.relay)
    return relay is not None and (relay.stream is not None if path.enters_stream else relay.kind is PathKind.DIRECT)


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
    own, used = (paths[peer].endpoint, paths[peer].device_endpoint), {path.device_endpoint for path in paths.values()}
    return min(free, key=lambda endpoint: (endpoint not in own, endpoint in used), default=None)


def displaced_peer(
    paths: Mapping[PeerName, PeerPath], relay: PeerName, *, peer: PeerName, lineage_of: LineageOf
) -> PeerName | None:
    """Return the peer whose path must stop using `relay`, so that one of the relay's ports becomes free for `peer`.

    This host needs a separate port on the relay for each peer. The displaced peer comes from the lineage that occupies
    the most ports. Return None if `peer` itself belongs to that lineage.
    """
    holders = [holder for holder in _port_holders(paths, relay).values() if holder is not None]
    ports = FairShare[PeerName](limit=len(holders))
    evicted = [candidate for holder in (*holders, peer) for candidate in ports.put(holder, lineage_of(holder)[:-1])]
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
