"""The verdicts of the table that keeps a host from routing for its neighbours."""

from msgspec.structs import replace

from tests.toolkit.nft_evaluator import Packet, assert_verdicts, verdict
from tests.unit.weavemesh.sample_agent import ADDRESSES
from weavemesh.linux.firewalls.transit_table import DROP_CHAIN, Interfaces, Transit
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.expressions import number

OWN = Interfaces(frozenset({"eth0", "eth1", "br0"}), forwarding=frozenset({"eth9"}))
TRANSIT = Transit(families={4: OWN, 6: OWN}, bridges=frozenset({"br0"}), like_docker=frozenset({"br-lab"}))


def test_only_packets_between_the_hosts_own_networks_are_dropped():
    rows = """
        drop   eth0    lan      > eth1    internet
        drop   eth0    lan      > eth0    internet
        drop   eth0    lan      > eth1    internet reply
        drop   br0     lan      > eth1    internet
        accept br0     lan      > br0     internet
        accept eth0    lan      > wm0     far
        accept wm0     far      > eth1    lan
        accept wmv1    pod      > eth0    internet
        accept podman0 lan      > eth0    internet
        accept eth0    internet > tun0    lan
        accept eth0    internet > br-lab  lan
        accept eth9    lan      > eth0    internet
        accept eth0    internet > eth9    lan reply
        drop   eth0    internet > eth9    lan
        drop   eth0    internet > docker0 lan
        drop   eth0    internet > docker0 lan invalid
        drop   eth0    internet > br-0123456789ab lan
        accept eth0    internet > docker0 lan reply
        accept eth0    internet > docker0 lan target=public-lan
    """
    assert_verdicts(rows, TRANSIT.table(), addresses=ADDRESSES)


def test_packets_for_a_former_address_are_dropped_before_they_are_counted():
    (chain,) = (chain for chain in TRANSIT.table().chains if chain.name == DROP_CHAIN)
    *uncounted, last = chain.rules
    assert (nft.iifname("eth0"), nft.oifname("eth0"), nft.DROP) in uncounted
    assert last == (nft.COUNTER, nft.DROP)


def test_a_relay_still_forwards():
    packet = Packet("eth0", "192.0.2.2", "eth0", "192.0.2.3", marks={"meta": number(0x67000001)})
    assert verdict(packet, TRANSIT.table()) == "accept"


def test_a_router_in_one_address_family_is_closed_in_the_other():
    rows = """
        accept eth0 192.0.2.2 > eth1 198.51.100.2
        drop   eth0 fd01::2   > eth1 fd02::2
    """
    assert_verdicts(rows, replace(TRANSIT, families={6: OWN}).table(), addresses={})
    assert Transit().table() is None
