"""Observed endpoints: their order, their limit, and when they count as changed."""

from ipaddress import IPv4Address

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.finding.observed_endpoints import ANNOUNCED_MAX, ObservedEndpoints

A, B, C = PeerName("a"), PeerName("b"), PeerName("c")


def at(port):
    return Endpoint(IPv4Address("198.51.100.1"), port)


def test_the_most_frequent_endpoint_comes_first():
    seen = ObservedEndpoints()
    assert seen.observe(A, at(1), at_relay=False)
    assert seen.observe(B, at(2), at_relay=False)
    assert not seen.observe(C, at(2), at_relay=False)
    assert seen.endpoints() == (at(2), at(1))
    assert seen.by_peer() == {A: at(1), B: at(2), C: at(2)}


def test_observations_of_relay_ports_are_ignored():
    seen = ObservedEndpoints()
    assert not seen.observe(A, at(1), at_relay=True)
    assert seen.endpoints() == ()


def test_only_the_most_frequent_endpoints_are_announced():
    seen = ObservedEndpoints()
    for number in range(1, 20):
        seen.observe(PeerName(f"p{number}"), at(number), at_relay=False)
    assert len(seen.endpoints()) == ANNOUNCED_MAX


def test_clear_forgets_all_observations():
    seen = ObservedEndpoints()
    seen.observe(A, at(1), at_relay=False)
    seen.clear()
    assert seen.endpoints() == () and seen.by_peer() == {}
    assert seen.observe(A, at(1), at_relay=False)


def test_peers_that_have_left_do_not_outvote_the_others():
    seen = ObservedEndpoints()
    for peer in (A, B):
        seen.observe(peer, at(1), at_relay=False)
        seen.forget(peer)
    assert seen.observe(C, at(2), at_relay=False) and seen.endpoints() == (at(2),)
