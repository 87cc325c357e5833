"""The state of one path: candidate order, limits, and the reasons shown for an indirect path."""

from ipaddress import IPv4Address, IPv6Address

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.finding.peer_path import CANDIDATES_MAX, LEARNED_MAX, PeerPath, RelayAllocation
from weavemesh.mesh.peers.peer import PathPeer

OWN = (IPv4Address("192.0.2.1"),)


def at(number):
    return Endpoint(IPv4Address(f"198.51.100.{number}"), 6783)


def new_path(*numbers):
    return PeerPath("a", PathPeer(tuple(at(number) for number in numbers), range(0), reachable=True))


def test_candidates_begin_with_the_endpoint_in_use_and_the_newest():
    path = new_path(1, 2)
    assert path.learn(at(3)) and path.learn(at(4))
    assert not path.learn(at(3)) and not path.learn(at(1))
    assert path.endpoints_to_check() == [at(1), at(3), at(4), at(2)]
    path.current, path.down_since = Candidate(PathKind.DIRECT, at(4)), None
    assert path.endpoints_to_check() == [at(4), at(1), at(3), at(2)]


def test_learned_endpoints_are_limited():
    path = new_path(*range(100, 120))
    for number in range(1, 50):
        path.learn(at(number))
    assert len(path.learned) == LEARNED_MAX
    assert len(path.endpoints_to_check()) == CANDIDATES_MAX
    assert path.endpoints_to_check()[0] == at(49)


def test_the_relay_in_use_comes_first_then_the_newest():
    path = new_path()
    path.relays.allocations = {
        PeerName(name): RelayAllocation(at(1), started_at=0.0, next_at=0.0) for name in ("used", "older", "newer")
    }
    assert path.allocated_relays() == ("newer", "older", "used")
    path.current = Candidate(PathKind.RELAYED, at(1), PeerName("used"))
    assert path.allocated_relays() == ("used", "newer", "older")


def test_each_path_that_is_not_direct_has_a_reason():
    path = new_path()
    assert "announces no endpoint" in path.view(OWN).reason
    path = new_path(1, 2, 3, 4, 5)
    assert "no answer from 198.51.100.1:6783, " in path.view(OWN).reason and "others" in path.view(OWN).reason
    path.current, path.down_since = Candidate(PathKind.DIRECT, at(1)), None
    assert path.view(OWN).reason == ""
    path.down_since = 6.0
    assert "no longer answers" in path.view(OWN).reason


def test_a_missing_ip_version_is_named():
    path = PeerPath("a", PathPeer((Endpoint(IPv6Address("2001:db8::1"), 6783),), range(0), reachable=True))
    assert "only IPv6 endpoints, and this host has no IPv6" in path.view(OWN).reason
    assert "no answer from [2001:db8::1]:6783" in path.view((*OWN, IPv6Address("2001:db8::2"))).reason
    assert "no answer" in path.view(()).reason
