"""The verdicts of the table that keeps a host from routing for its neighbours."""

from itertools import product

from msgspec.structs import replace

from tests.toolkit.nft_evaluator import Packet, assert_verdicts, verdict
from tests.unit.weavemesh.sample_agent import ADDRESSES
from weavemesh.linux.firewalls.transit_table import DROP_CHAIN, Interfaces, Transit
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.expressions import number

OWN = Interfaces(frozenset({"eth0", "eth1", "br0"}), forwarding=frozenset({"eth9"}))
TRANSIT = Transit(families={4: OWN, 6: OWN}, bridges=frozenset({"br0"}), delegated=frozenset({"veth9"}))


def check(rows, transit=TRANSIT):
    assert_verdicts(rows, transit.table(), addresses=ADDRESSES)


def test_the_host_does_not_route_between_its_own_networks():
    check("""
        drop   eth0 lan      > eth1 internet
        drop   eth0 lan      > eth0 internet
        drop   eth0 lan      > eth1 internet reply
        drop   eth0 lan      > eth1 internet snat
        drop   eth0 lan      > eth1 internet target=public-lan
        drop   br0  lan      > eth1 internet
        accept br0  lan      > br0  internet
        accept eth9 lan      > eth0 internet
        accept eth0 internet > eth9 lan reply
        drop   eth0 internet > eth9 lan
    """)


def test_the_mesh_and_the_host_itself_are_unaffected():
    check("""
        accept eth0      lan > wm0   far
        accept wm0       far > eth1  lan
        accept wmv1      pod > eth0  internet
        accept wmdevices pod > eth0  internet
        accept veth9     pod > eth0  internet
        accept eth0      lan > veth9 pod
        accept -         lan > tun0  internet
    """)


def test_an_interface_that_appears_later_is_closed_in_both_directions():
    for name, state in product(("tun0", "veth1", "ppp0"), ("", "established", "reply", "invalid", "untracked")):
        check(f"""
            drop {name} internet > eth0    lan      {state}
            drop eth0   lan      > {name}  internet {state}
            drop {name} internet > tun1    lan      {state}
            drop br0    lan      > {name}  internet {state}
        """)


def test_guests_behind_a_later_bridge_keep_their_way_out_and_their_published_ports():
    for bridge, outside in product(("podman0", "docker0", "br-lab"), ("eth0", "tun0")):
        check(f"""
            accept {bridge}  lan      > {outside} internet
            accept {bridge}  lan      > {bridge}  lan
            accept {outside} internet > {bridge}  lan reply
            accept {outside} internet > {bridge}  lan target=public-lan
            drop   {outside} internet > {bridge}  lan
            drop   {outside} internet > {bridge}  lan invalid
        """)


def test_a_later_vpn_server_that_masquerades_its_clients_serves_them():
    check("""
        accept tun0 lan      > eth0 internet snat
        accept eth0 internet > tun0 lan      snat reply
    """)


def test_a_kernel_that_cannot_check_for_masquerading_stays_closed():
    for transit in (replace(TRANSIT, sees_masquerading=False), replace(TRANSIT, has_conntrack=False)):
        check("drop tun0 lan > eth0 internet \n accept eth0 internet > podman0 lan reply", transit)


def test_why_says_what_the_table_does():
    kinds = {"br0": "bridge", "podman0": "bridge", "tun0": "tun", "veth9": "veth", "wmv1": "veth"}
    names = "eth0", "eth1", "eth9", "ppp0", "wm0", "wmdevices", *kinds
    for iif, oif in product(names, names):
        is_dropped = verdict(Packet(iif, "192.0.2.2", oif, "198.51.100.2"), TRANSIT.table()) == "drop"
        assert TRANSIT.drops(4, iif, oif, in_kind=kinds.get(iif, "")) == is_dropped, (iif, oif)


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
