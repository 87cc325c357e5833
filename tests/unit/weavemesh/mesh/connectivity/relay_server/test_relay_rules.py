"""The kernel relays only the packets of a pair's own endpoints."""

from dataclasses import replace

from tests.toolkit.nft_evaluator import Packet, verdict
from weavemesh.base.types import Endpoint
from weavemesh.linux import claims
from weavemesh.mesh.connectivity.relay_server import relay_nftables
from weavemesh.mesh.connectivity.relay_server.relay import End


def test_a_packet_needs_the_address_and_both_ports_of_an_allocation(monkeypatch):
    monkeypatch.setattr("weavemesh.linux.nftables.kernel_features.missing", tuple)
    ends = [End(Endpoint.parse(f"192.0.2.{number}:6783"), Endpoint.parse("192.0.2.1:26783")) for number in (2, 3)]
    for change in ({}, {"source": "192.0.2.4"}, {"sport": 6784}, {"port": 26784}, {"oif": "eth1"}):
        packet = replace(Packet("eth0", "192.0.2.2", "-", "192.0.2.1", "udp", 26783, sport=6783), **change)
        verdict(packet, relay_nftables._table({claims.RELAYED + 7: ends}))
        assert any(packet.marks["meta"]) == (not change), change
