"""Of the packets for the mesh's range, only those that the host needs for its own networks stay outside the tunnel."""

import socket
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from weavemesh.access.overlap.plan import ITEMS_MAX, Needs, plan
from weavemesh.access.overlap.surroundings import Surroundings
from weavemesh.linux import claims
from weavemesh.linux.netlink.routing_rules import RoutingRule, selectors
from weavemesh.linux.netlink.rtnetlink import LOCAL_TABLE, MAIN_TABLE, KernelRoute
from weavemesh.mesh.guard.bypass import Server
from weavemesh.mesh.peers.routes import RoutedNetwork

RANGE = ip_network("10.32.0.0/12")
NEEDS = Needs(ranges=(RANGE,), ssh_ports=(22,))
DHCP = Server(str(RANGE), "udp", 67, source_port=68)
EVERYTHING = selectors(without_mark=claims.MESH_MARK.mask)
SSH_REPLIES = selectors(without_mark=claims.MESH_MARK.mask, protocol=socket.IPPROTO_TCP, source_port=22)
ICMP = selectors(without_mark=claims.MESH_MARK.mask, protocol=socket.IPPROTO_ICMP)
DHCP_REQUESTS = selectors(without_mark=claims.MESH_MARK.mask, protocol=socket.IPPROTO_UDP, source_port=68, port=67)
MAIN_RULE = RoutingRule(version=4, priority=32766, table=MAIN_TABLE, is_ours=False)


def route(destination, *, gateway=None, index=2, table=MAIN_TABLE):
    return KernelRoute(ip_network(destination), "unicast", table, index, None, 0, 3, gateway=gateway)


def host_in(subnet):
    """Return a host at the address 7 of the subnet, whose router has the address 1."""
    network = ip_network(subnet)
    return Surroundings(
        addresses={network[7]: "eth0", ip_address("172.17.0.1"): "docker0"},
        routes=(route(subnet),),
        defaults=(route("0.0.0.0/0", gateway=network[1]),),
        rules=(MAIN_RULE,),
        routers=(network[1],),
        names={2: "eth0"},
    )


APART = host_in("192.168.1.0/24")
INSIDE = host_in("10.33.0.0/24")


def selected(planned, *, source):
    """Return the selectors of the rules that lead packets from this address to the whole range past the tunnel."""
    ends = ip_network(source), RANGE
    return {rule.selectors for rule in planned.rules if (rule.source, rule.destination) == ends}


def test_a_host_without_an_overlap_exempts_only_ssh_replies_dhcp_and_icmp():
    planned = plan(NEEDS, APART)
    assert planned.bypass.addresses == ("192.168.1.7",)
    assert planned.bypass.servers == (DHCP,)
    assert planned.bypass.ssh_ports == (22,)
    assert planned.bypass.client_networks == ()
    assert selected(planned, source="192.168.1.7") == {SSH_REPLIES, DHCP_REQUESTS, ICMP}
    assert not planned.has_overlap


def test_a_host_inside_the_range_keeps_its_router_and_its_clients():
    planned = plan(NEEDS, INSIDE)
    assert planned.bypass.servers == (Server("10.33.0.1"), DHCP)
    assert planned.bypass.client_networks == ("10.33.0.0/24",)
    assert planned.bypass.exits.routers == ("10.33.0.0/24",)
    assert planned.colliding.keys() == {ip_address("10.33.0.1"), ip_address("10.33.0.7")}
    assert planned.shadowed == (ip_network("10.33.0.0/24"),)
    assert selected(planned, source="10.33.0.7") == {EVERYTHING}
    copied = {str(route.destination) for route in planned.routes if route.table == claims.OWN_TABLE.value}
    assert copied == {"10.33.0.0/24", "0.0.0.0/0"}


def test_a_network_that_contains_the_range_gets_no_clients_exempted():
    planned = plan(NEEDS, host_in("10.0.0.0/8"))
    assert planned.has_overlap
    assert planned.bypass.client_networks == ()


@pytest.mark.parametrize(
    "needs",
    [replace(NEEDS, is_node=True), replace(NEEDS, routed=(RoutedNetwork(ip_network("192.168.1.0/24"), "gateway"),))],
)
def test_replies_from_an_address_that_members_reach_do_not_depend_on_the_mark_alone(needs):
    host = replace(APART, routes=(*APART.routes, route("10.33.0.0/24")))
    assert selected(plan(NEEDS, host), source="192.168.1.7") == {EVERYTHING}
    assert selected(plan(needs, host), source="192.168.1.7") == {SSH_REPLIES, DHCP_REQUESTS}


def test_a_resolver_in_the_range_is_exempt_only_for_dns():
    planned = plan(replace(NEEDS, resolvers=(ip_address("10.32.0.53"),)), APART)
    ports = {(server.protocol, server.port) for server in planned.bypass.servers if server.address == "10.32.0.53"}
    assert ports == {("udp", 53), ("tcp", 53), ("tcp", 853)}
    assert planned.bypass.exits.routers == ("192.168.1.0/24",)
    assert planned.colliding.keys() == {ip_address("10.32.0.53")}


@pytest.mark.parametrize("role", ["client", "gateway", "inside", "skipped"])
def test_clients_in_a_routed_network_get_replies_outside_the_tunnel_only_if_the_route_would_take_them(role):
    planned = plan(replace(NEEDS, routed=(RoutedNetwork(ip_network("172.20.0.0/16"), role),)), APART)
    assert planned.bypass.client_networks == (("172.20.0.0/16",) if role == "client" else ())


def test_the_address_of_a_lost_link_answers_nobody_outside_the_tunnel():
    host = replace(APART, addresses={**APART.addresses, ip_address("10.9.0.2"): "lan0"}, down=frozenset(["lan0"]))
    planned = plan(replace(NEEDS, routed=(RoutedNetwork(ip_network("172.20.0.0/16"), "client"),)), host)
    assert planned.bypass.addresses == ("192.168.1.7",)


@pytest.mark.parametrize(("interface", "links"), [("lan0", {"172.20.0.0/16": ("lan0",)}), ("lo", {})])
def test_an_address_in_a_routed_network_ties_its_replies_to_its_link_if_it_has_one(interface, links):
    host = replace(APART, addresses={**APART.addresses, ip_address("172.20.0.2"): interface})
    planned = plan(replace(NEEDS, routed=(RoutedNetwork(ip_network("172.20.0.0/16"), "client"),)), host)
    assert planned.bypass.links == links


def test_a_kernel_that_cannot_tell_where_a_connection_came_from_answers_nobody_outside_the_tunnel():
    bypass = plan(replace(NEEDS, can_track=False), INSIDE).bypass
    assert (bypass.ssh_ports, bypass.client_networks) == ((), ())


def test_a_dhcp_server_cannot_exempt_the_range_by_announcing_many_routers():
    host = replace(APART, routers=tuple(RANGE[number] for number in range(1, 100)))
    assert len(plan(NEEDS, host).bypass.servers) == ITEMS_MAX + len([DHCP])


def test_the_host_reaches_its_containers_except_one_that_has_the_address_of_its_router():
    host = replace(INSIDE, to_containers=(route("10.33.0.1/32", index=9), route("10.32.0.2/32", index=9)))
    copied = [
        str(route.destination) for route in plan(NEEDS, host).routes if route.table == claims.CONTAINER_TABLE.value
    ]
    assert copied == ["10.32.0.2/32"]


def test_the_rules_of_a_vpn_keep_their_meaning_but_do_not_take_the_packets_of_the_mesh():
    vpn = RoutingRule(version=4, priority=100, table=51820, is_ours=False)
    host = replace(APART, rules=(vpn, MAIN_RULE), routes=(*APART.routes, route("10.0.0.0/8", table=51820)))
    rules = sorted(plan(NEEDS, host).rules, key=lambda rule: rule.priority)
    before_vpn = [rule for rule in rules if rule.priority < vpn.priority]
    assert (before_vpn[-1].table, before_vpn[-1].destination) == (MAIN_TABLE, RANGE)
    after_all = [rule for rule in rules if rule.priority > MAIN_RULE.priority]
    assert after_all[0].goto == after_all[-1].priority, "packets that no rule has selected skip the copies"
    assert [rule.table for rule in after_all[1:]] == [51820, claims.OWN_TABLE.value, MAIN_TABLE]
    assert {rule.goto for rule in before_vpn if rule.goto} == {after_all[1].priority}


@pytest.mark.parametrize(
    "needs", [NEEDS, replace(NEEDS, routed=(RoutedNetwork(ip_network("172.20.0.0/16"), "client"),))]
)
def test_without_an_overlap_no_rule_of_another_program_is_copied_or_skipped(needs):
    vpn = RoutingRule(version=4, priority=32000, table=205, is_inverted=True, is_ours=False)
    rules = plan(needs, replace(APART, rules=(vpn, MAIN_RULE))).rules
    first = {rule for rule in rules if rule.priority < vpn.priority}
    assert {rule.table for rule in first} <= {claims.CONTAINER_TABLE.value, claims.ROUTED_TABLE.value, 0}
    assert {rule.goto for rule in first} <= {0, *(rule.priority for rule in first)}
    assert {(rule.priority, rule.table, rule.goto) for rule in {*rules} - first} == {(32765, claims.OWN_TABLE.value, 0)}


def test_the_hosts_own_addresses_in_a_routed_network_stay_local_if_the_local_table_comes_late():
    office = ip_network("172.20.0.0/16")
    late = RoutingRule(version=4, priority=32765, table=LOCAL_TABLE, is_ours=False)
    rules = plan(replace(NEEDS, routed=(RoutedNetwork(office, "client"),)), replace(APART, rules=(late,))).rules
    local, routed = (
        next(it for it in rules if it.table == table) for table in (LOCAL_TABLE, claims.ROUTED_TABLE.value)
    )
    assert local.destination == office and local.priority < routed.priority


def test_the_rule_for_other_nodes_stays_before_that_of_a_vpn():
    vpn = RoutingRule(version=4, priority=99, table=205, is_inverted=True, is_ours=False)
    needs = replace(NEEDS, is_node=True, node_networks=(ip_network("172.21.0.0/16"),))
    rules = plan(needs, replace(APART, rules=(vpn, MAIN_RULE))).rules
    marked, of_pods = (rule for rule in rules if rule.table == claims.NODE_TABLE.value)
    assert marked.priority < vpn.priority and marked.mark == (claims.NODE_MARK.mask, claims.NODE_MARK.mask)
    assert (of_pods.priority, of_pods.source) == (marked.priority, RANGE)
    assert not [rule for rule in plan(needs, INSIDE).rules if rule.source == RANGE], (
        "it would take the tunnel's packets"
    )


def test_replies_to_the_mesh_skip_the_hosts_rule_for_their_source_address():
    own = ip_network("192.168.1.7")
    by_source = RoutingRule(version=4, priority=10000, table=100, source=own, is_ours=False)
    assert not [rule for rule in plan(NEEDS, APART).rules if rule.table == MAIN_TABLE]
    (rule,) = (rule for rule in plan(NEEDS, replace(APART, rules=(by_source,))).rules if rule.table == MAIN_TABLE)
    assert rule.priority < by_source.priority and (rule.source, rule.mark[0]) == (own, claims.MESH_MARK.mask)
