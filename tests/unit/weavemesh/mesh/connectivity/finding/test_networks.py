"""The rank of the network over which a direct path leads."""

from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.finding.networks import Network, OwnNetworks, expected_network, network_of
from weavemesh.mesh.peers.peer import PathPeer


def at(address):
    return Endpoint(ip_address(address), 6783)


OWN = OwnNetworks(
    addresses=frozenset(map(ip_address, ["192.0.2.1", "10.1.0.1", "fd00:1::1", "10.8.0.1", "172.20.0.1"])),
    vpn_addresses=frozenset([ip_address("10.8.0.1")]),
    subnets=tuple(map(ip_network, ["192.0.2.0/24", "10.1.0.1/32", "fd00:1::/64", "172.20.0.0/24"])),
    advertised=frozenset(map(ip_address, ["172.20.0.1", "203.0.113.1"])),
)
PEER = PathPeer((), range(0), reachable=True, advertised=(at("10.9.0.2"), at("192.0.2.9")), on_vpns=(at("10.1.7.2"),))


@pytest.mark.parametrize(
    ("endpoint", "source", "network"),
    [
        pytest.param("10.9.0.2", "10.1.0.1", Network.ADVERTISED_PRIVATE, id="the peer advertises it"),
        pytest.param("172.20.0.2", "172.20.0.1", Network.ADVERTISED_PRIVATE, id="this host advertises it"),
        pytest.param("10.9.0.2", "10.8.0.1", Network.ADVERTISED_PRIVATE, id="an advertised VPN"),
        pytest.param("10.200.0.2", "10.1.0.1", Network.PRIVATE, id="another subnet"),
        pytest.param("fd00:1::2", "fd00:1::1", Network.PRIVATE, id="unique local"),
        pytest.param("192.0.2.9", "192.0.2.1", Network.ADVERTISED, id="the peer's public address"),
        pytest.param("192.0.2.2", "203.0.113.1", Network.ADVERTISED, id="this host's NAT"),
        pytest.param("192.0.2.2", "192.0.2.1", Network.OTHER, id="a public subnet"),
        pytest.param("192.0.2.2", "10.1.0.1", Network.OTHER, id="one private end"),
        pytest.param("10.1.0.2", "10.8.0.1", Network.OTHER, id="this host's VPN"),
        pytest.param("10.1.7.2", "10.1.0.1", Network.OTHER, id="the peer's VPN"),
        pytest.param("10.1.0.2", "10.32.0.1", Network.OTHER, id="a route through the mesh"),
    ],
)
def test_a_response_proves_the_network(endpoint, source, network):
    assert network_of(OWN, PEER, at(endpoint), source=ip_address(source)) is network


@pytest.mark.parametrize(
    ("endpoint", "network"),
    [
        pytest.param("10.9.0.2", Network.ADVERTISED_PRIVATE, id="advertised and private"),
        pytest.param("10.1.3.2", Network.PRIVATE, id="a neighbouring subnet"),
        pytest.param("fd00:1:0:5::2", Network.PRIVATE, id="the same IPv6 site"),
        pytest.param("192.0.2.9", Network.ADVERTISED, id="advertised and public"),
        pytest.param("192.168.1.2", Network.OTHER, id="an unrelated range"),
        pytest.param("10.1.0.1", Network.OTHER, id="an address of both hosts"),
        pytest.param("10.1.7.2", Network.OTHER, id="the peer's VPN"),
    ],
)
def test_subnets_suggest_the_network(endpoint, network):
    assert expected_network(OWN, PEER, at(endpoint)) is network


def test_a_host_without_a_private_address_expects_nothing_of_an_advertised_one():
    own = replace(OWN, addresses=frozenset([ip_address("192.0.2.1")]))
    assert expected_network(own, PEER, at("10.9.0.2")) is Network.OTHER
