"""The plan has a tunnel for each peer, and routes for its blocks."""

from ipaddress import IPv4Address, IPv4Network, IPv6Network

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.unit.weavemesh.mesh.tunnel import overlay_sample as sample
from weavemesh.linux import claims
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE
from weavemesh.mesh.peers.ipv6 import embedded_address, embedded_network, ula_prefix
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.mesh.tunnel.plan import plan
from weavemesh.mesh.tunnel.state import Route, WireGuardPeer


def test_blocks_are_allowed_ips_and_routes_in_ipv4_and_ipv6():
    desired = plan(sample.plan_input({1: "10.32.0.0/24", 2: "10.33.0.0/24 10.34.0.0/25"}, sample.peer(2)))
    networks = (
        IPv4Network("10.33.0.0/24"),
        IPv6Network("fd00:77::a21:0/120"),
        IPv4Network("10.34.0.0/25"),
        IPv6Network("fd00:77::a22:0/121"),
    )
    assert desired.peers == (WireGuardPeer(sample.public_key(2), sample.secret(2), sample.endpoint(2), networks),)
    own, own6 = IPv4Address("10.32.0.1"), embedded_address(sample.ULA, IPv4Address("10.32.0.1"))
    assert desired.routes == (
        *(Route(network, "device", own if network.version == 4 else own6) for network in networks),
        Route(sample.UNIVERSE, "unreachable", None),
        Route(IPv6Network("fd00:77::a20:0/108"), "unreachable", None),
    )
    assert [str(address) for address in desired.addresses] == ["10.32.0.1/32", "fd00:77::a20:1/128"]


def test_a_routed_network_belongs_only_to_its_gateway_and_is_unreachable_without_one():
    office, cache = IPv4Network("172.20.0.0/16"), {}
    for gateway, allowed in ((2, [(office,), ()]), (3, [(), (office,)]), (None, [(), ()]), (4, [(), ()])):
        routed = RoutedNetwork(office, "client", gateway and sample.name(gateway), (office,))
        desired = plan(replace(sample.plan_input({}, sample.peer(2), sample.peer(3)), routed=(routed,)), cache)
        assert [peer.allowed_ips for peer in desired.peers] == allowed
        for table in (MAIN_TABLE, claims.ROUTED_TABLE.value):
            kinds = [route.kind for route in desired.routes if (route.destination, route.table) == (office, table)]
            assert kinds == (["device", "unreachable"] if any(allowed) else ["unreachable"])


def test_a_nodes_address_belongs_to_its_peer_and_has_no_route_in_the_main_table():
    address, cache = IPv4Network("172.22.0.12/32"), {}
    inputs = replace(sample.plan_input({}, sample.peer(2), sample.peer(3)), mtus={sample.name(2): 1300})
    for owner, allowed, mtu in ((2, [(address,), ()], 1300), (3, [(), (address,)], None), (None, [(), ()], None)):
        desired = plan(replace(inputs, nodes={address[0]: owner and sample.name(owner)}), cache)
        assert [peer.allowed_ips for peer in desired.peers] == allowed
        routes = [route for route in desired.routes if route.destination == address]
        kind = "device" if owner else "unreachable"
        assert routes == [Route(address, kind, None, mtu, table=claims.NODE_TABLE.value)]


def test_the_mtu_of_a_path_is_set_only_on_the_routes_of_that_peer():
    ranges = {2: "10.33.0.0/24", 3: "10.34.0.0/24", 4: "10.35.0.0/24"}
    mtus = {sample.name(2): 1232, sample.name(3): 1420, sample.name(4): 9000}
    desired = plan(replace(sample.plan_input(ranges, sample.peer(2), sample.peer(3), sample.peer(4)), mtus=mtus))
    found = {str(route.destination): route.mtu for route in desired.routes if route.mtu is not None}
    assert found == {"10.33.0.0/24": 1232, "fd00:77::a21:0/120": 1232}


def test_without_an_own_address_routes_have_no_source():
    desired = plan(sample.plan_input({2: "10.33.0.0/24"}, sample.peer(2), address=None))
    assert desired.addresses == ()
    assert {route.source for route in desired.routes} == {None}


def test_without_an_ipv6_prefix_only_ipv4_is_planned():
    desired = plan(replace(sample.plan_input({2: "10.33.0.0/24"}, sample.peer(2)), ula_prefix=None))
    versions = {address.version for address in desired.addresses} | {r.destination.version for r in desired.routes}
    assert versions == {4}


def test_the_first_endpoint_of_a_peer_is_planned():
    some = replace(sample.peer(2), endpoints=(sample.endpoint(8), sample.endpoint(9)))
    assert plan(sample.plan_input({}, some)).peers[0].endpoint == sample.endpoint(8)
    assert plan(sample.plan_input({}, replace(some, endpoints=()))).peers[0].endpoint is None


def test_a_peer_without_blocks_has_a_tunnel():
    assert [planned.allowed_ips for planned in plan(sample.plan_input({}, sample.peer(2))).peers] == [()]


def test_an_owner_that_is_not_a_peer_gets_no_tunnel_and_no_route():
    desired = plan(sample.plan_input({1: "10.32.0.0/24", 3: "10.35.0.0/24"}, sample.peer(1), sample.peer(2)))
    assert [planned.public_key for planned in desired.peers] == [sample.public_key(2)]
    assert all(route.kind == "unreachable" for route in desired.routes)


def test_a_peer_with_two_names_has_only_one_tunnel():
    twins = sample.plan_input(
        {2: "10.33.0.0/24", 3: "10.34.0.0/24"}, sample.peer(2), sample.peer(3, key=sample.public_key(2)), sample.peer(4)
    )
    assert [planned.public_key for planned in plan(twins).peers] == [sample.public_key(2), sample.public_key(4)]
    assert plan(sample.plan_input({}, sample.peer(2, key=sample.public_key(1)))).peers == ()


def test_the_order_of_peers_does_not_change_the_plan():
    ranges = {2: "10.33.0.0/24", 3: "10.34.0.0/24"}
    assert plan(sample.plan_input(ranges, sample.peer(2), sample.peer(3))) == plan(
        sample.plan_input(ranges, sample.peer(3), sample.peer(2))
    )


@given(st.binary(min_size=1, max_size=64))
def test_the_ipv6_prefix_is_a_unique_local_96(ring_id):
    prefix = ula_prefix(ring_id)
    assert prefix.prefixlen == 96
    assert prefix.subnet_of(IPv6Network("fd00::/8"))
    assert ula_prefix(ring_id) == prefix


@given(st.ip_addresses(v=4), st.integers(0, 32))
def test_the_ipv6_network_of_a_block_contains_the_ipv6_addresses_of_its_pods(address, length):
    network = IPv4Network((int(address), length), strict=False)
    twin = embedded_network(sample.ULA, network)
    assert twin.num_addresses == network.num_addresses
    assert embedded_address(sample.ULA, address) in twin
