"""Finds the relays that two peers can use, and compares them. Pure functions on the state of `path_finder`."""

from collections.abc import Mapping
from math import inf

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.connectivity.events import DIRECT
from weavemesh.connectivity.peer_path import PeerPath
from weavemesh.connectivity.timing import RELAYS_ANNOUNCED_MAX

BETTER_RELAY_FACTOR = 0.7
"""A relay replaces another one if its round-trip time is less than this share of the other's, and …"""
BETTER_RELAY_BY_S = 0.01
"""… shorter by at least this time."""


def common_relays(paths: Mapping[PeerName, PeerPath], peer: PeerName, now: float) -> dict[PeerName, float]:
    """Relays that both ends reach directly, as far as known, with the sum of the round-trip times; the fastest
    first.
    """
    path = paths[peer]
    found = []
    for relay, to_relay in paths.items():
        rtt = to_relay.direct_rtt()
        if relay == peer or rtt is None or not to_relay.peer.relay_ports or path.avoided_until.get(relay, -inf) > now:
            continue
        if path.announced_relays and relay not in path.announced_relays:
            continue
        found.append((rtt + (path.announced_relays or {}).get(relay, rtt), relay))
    return {relay: rtt for rtt, relay in sorted(found)}


def is_better_relay(paths: Mapping[PeerName, PeerPath], peer: PeerName, relay: PeerName, now: float) -> bool:
    """Whether this relay is so much faster than the one in use that a change is worth it."""
    known = common_relays(paths, peer, now)
    current = known.get(PeerName(paths[peer].via or ""), inf)
    return relay in known and known[relay] < min(current * BETTER_RELAY_FACTOR, current - BETTER_RELAY_BY_S)


def direct_relays(paths: Mapping[PeerName, PeerPath], *, exclude: PeerName) -> tuple[tuple[PeerName, float], ...]:
    """The fastest relays that this host reaches directly, with their round-trip times in seconds."""
    reached = sorted(
        (rtt, relay)
        for relay, path in paths.items()
        if relay != exclude and path.peer.relay_ports and (rtt := path.direct_rtt()) is not None
    )
    return tuple((relay, rtt) for rtt, relay in reached[:RELAYS_ANNOUNCED_MAX])


def is_relay_direct(paths: Mapping[PeerName, PeerPath], path: PeerPath) -> bool:
    """Whether the relay of this path is reached directly; True also for a path without a relay."""
    relay = paths.get(PeerName(path.via or ""))
    return path.via is None or path.via == DIRECT or (relay is not None and relay.via == DIRECT)


def free_relay_port(paths: Mapping[PeerName, PeerPath], relay: PeerName, *, peer: PeerName) -> Endpoint | None:
    """A port of this relay at which we have no allocation; None if there is none, or the relay is not reached directly.

    The port of a path in doubt is free only for the `peer` of that path: the device still sends to it.
    """
    to_relay = paths.get(relay)
    if to_relay is None or to_relay.via != DIRECT or to_relay.endpoint is None:
        return None
    taken = {allocation.endpoint for path in paths.values() for allocation in path.allocations.values()}
    taken |= {path.endpoint for name, path in paths.items() if name != peer and path.endpoint and path.via != DIRECT}
    found = (Endpoint(to_relay.endpoint.address, port) for port in to_relay.peer.relay_ports)
    free = [endpoint for endpoint in found if endpoint not in taken]
    return paths[peer].endpoint if paths[peer].endpoint in free else next(iter(free), None)
