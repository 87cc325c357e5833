"""Relay selection: which relays both ends can use, which is fastest, and when switching is worthwhile."""

from ipaddress import IPv4Address

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import RelayDistance
from weavemesh.mesh.connectivity.finding import relay_selection
from weavemesh.mesh.connectivity.finding.peer_path import PeerPath, RelayAllocation
from weavemesh.mesh.peers.peer import PathPeer

A, R, S, T = (PeerName(name) for name in "arst")
PORTS = range(26783, 26785)


def at(number, port=6783):
    return Endpoint(IPv4Address(f"198.51.100.{number}"), port)


def direct(number, rtt_s, *, ports=PORTS):
    path = PeerPath("a", PathPeer((at(number),), ports, reachable=True))
    path.current, path.down_since = Candidate(PathKind.DIRECT, at(number)), None
    path.rtt_s = rtt_s
    return path


def paths():
    return {
        A: PeerPath("a", PathPeer((), range(0), reachable=True)),
        R: direct(1, 0.03),
        S: direct(2, 0.01),
        T: direct(3, 0.02),
    }


def test_the_relay_with_the_shortest_round_trip_time_comes_first():
    known = paths()
    assert list(relay_selection.common_relays(known, A, 0.0)) == [S, T, R]
    known[A].relays.announced = {R: RelayDistance(0.001), S: RelayDistance(0.5)}
    assert list(relay_selection.common_relays(known, A, 0.0)) == [R, S]


def test_a_slow_relay_over_udp_comes_before_a_fast_one_over_a_stream():
    known = paths()
    known[A].relays.announced = {R: RelayDistance(2.0), S: RelayDistance(0.001, stream_legs=1)}
    ranked = relay_selection.common_relays(known, A, 0.0)
    assert [(relay, distance.uses_stream) for relay, distance in ranked.items()] == [(R, False), (S, True)]


def test_unusable_relays_are_left_out():
    known = paths()
    known[R] = direct(1, 0.01, ports=range(0))
    known[S].down_since = 1.0
    known[T].peer = PathPeer((), PORTS, reachable=False)
    assert relay_selection.common_relays(known, A, 5.0) == {}


def test_failed_relays_are_tried_last_and_in_turn():
    known, tried = paths(), []
    for now in range(6):
        tried.append(next(iter(relay_selection.common_relays(known, A, now))))
        known[A].relays.note_failure(tried[-1], now)
    assert tried == [S, T, R] * 2


def test_relays_that_are_related_to_a_failed_one_wait():
    known, lineages = paths(), {R: (R,), S: ("liar", S), T: ("liar", T)}
    known[A].relays.note_failure(S, 0.0)
    assert list(relay_selection.common_relays(known, A, 1.0, lineages.get)) == [R]


def test_a_relay_is_replaced_only_by_a_much_faster_one():
    known = paths()
    known[A].current = Candidate(PathKind.RELAYED, at(1), T)
    assert relay_selection.is_better_relay(known, A, S, 0.0)
    known[S] = direct(2, 0.018)
    assert not relay_selection.is_better_relay(known, A, S, 0.0)


def test_announced_relays_are_limited_and_exclude_the_receiver():
    known = {PeerName(f"p{n:02}"): direct(n, n / 1000) for n in range(1, 30)}
    told = relay_selection.direct_relays(known, exclude=PeerName("p01"))
    assert told[0] == (PeerName("p02"), RelayDistance(0.002)) and len(told) == 8


def test_each_allocation_has_its_own_port():
    known = paths()
    for port in PORTS:
        endpoint = relay_selection.free_relay_port(known, R, peer=S)
        assert endpoint == at(1, port)
        known[PeerName(f"x{port}")] = other = PeerPath("a", PathPeer((), range(0), reachable=True))
        other.relays.allocations[R] = RelayAllocation(at(1, port), started_at=0.0, next_at=0.0)
    assert relay_selection.free_relay_port(known, R, peer=S) is None
    assert relay_selection.free_relay_port(known, A, peer=S) is None


def test_a_relay_behind_a_relay_is_not_direct():
    known = paths()
    assert relay_selection.is_relay_direct(known, known[A])
    known[A].current = Candidate(PathKind.RELAYED, at(1), R)
    assert relay_selection.is_relay_direct(known, known[A])
    known[R].current = Candidate(PathKind.RELAYED, at(1), S)
    assert not relay_selection.is_relay_direct(known, known[A])


def test_the_port_of_a_silent_path_stays_reserved():
    known = paths()
    known[A].current, known[A].down_since = Candidate(PathKind.RELAYED, at(1, PORTS[0]), R), None
    known[A].down_since = 5.0
    assert relay_selection.free_relay_port(known, R, peer=S) == at(1, PORTS[1])
    assert relay_selection.free_relay_port(known, R, peer=A) == at(1, PORTS[0])


def test_after_a_restart_the_port_of_the_device_is_kept_and_taken_last_by_others():
    known = paths()
    known[A].device_endpoint = at(1, PORTS[1])
    assert relay_selection.free_relay_port(known, R, peer=A) == at(1, PORTS[1])
    known[A].device_endpoint = at(1, PORTS[0])
    assert relay_selection.free_relay_port(known, R, peer=S) == at(1, PORTS[1])
    known[T].relays.allocations[R] = RelayAllocation(at(1, PORTS[1]), started_at=0.0, next_at=0.0)
    assert relay_selection.free_relay_port(known, R, peer=S) == at(1, PORTS[0]), "a dead peer holds no port"
