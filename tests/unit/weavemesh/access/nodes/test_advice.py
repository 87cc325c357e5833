"""The advised node networks separate the nodes that cannot reach each other."""

from ipaddress import ip_network

import pytest

from weavemesh.access.nodes.advice import suggested_networks
from weavemesh.mesh.directory.model import NodeAddresses


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ("172.21.0.5 172.22.3.4 172.21.200.1", "172.21.0.0/16 172.22.0.0/16"),
        ("10.0.1.5 10.0.2.5", "10.0.1.0/24 10.0.2.0/24"),
        ("10.0.1.5 10.0.16.5 192.168.1.9", "10.0.0.0/20 10.0.16.0/20 192.168.0.0/20"),
        ("198.51.100.7 172.22.3.4", "172.22.0.0/16"),
        ("172.21.0.5,fd00:1::5 172.22.0.5,fd00:2::5", "172.21.0.0/16 172.22.0.0/16 fd00:1::/48 fd00:2::/48"),
        ("10.0.1.5 10.0.1.6", ""),
        ("172.21.0.5 198.51.100.7", ""),
        ("172.21.0.5 10.33.0.5", ""),
    ],
)
def test_the_advice_separates_the_first_node_from_the_second(addresses, expected):
    nodes = {
        f"n{number}": NodeAddresses(peer="", internal=tuple(text.split(",")), addresses=())
        for number, text in enumerate(addresses.split(), 1)
    }
    networks = suggested_networks(nodes, own="n1", apart=["n2"], avoid=[ip_network("10.32.0.0/12")])
    assert " ".join(map(str, networks)) == expected
