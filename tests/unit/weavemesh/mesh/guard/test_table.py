"""The guard's verdicts on the host's own exceptions, at boot, and after the host has moved to another network."""

from ipaddress import ip_network

import pytest
from msgspec.structs import replace
from pyroute2.netlink.rtnl.rtmsg import rtmsg

from tests.toolkit.nft_evaluator import Packet, assert_verdicts, verdict
from tests.unit.weavemesh.sample_agent import ADDRESSES
from weavemesh.linux.netlink.sockets import raw_messages
from weavemesh.mesh.guard import boot_file
from weavemesh.mesh.guard.bypass import Bypass, Server
from weavemesh.mesh.guard.exits import Exits
from weavemesh.mesh.guard.node_rules import NodeRules
from weavemesh.mesh.guard.table import Destinations, Protected

RANGES = Protected("10.32.0.0/24"), Protected("fd57::a20:0/120")
OFFICE = Protected("172.20.0.0/16", exceptions=(("172.20.0.53/32", "eth0"),))
HOME = Exits(interfaces=("eth0", "tun0"), subnets=("192.168.1.0/24",), routers=("192.168.1.0/24",))
BYPASS = Bypass(
    addresses=("192.168.1.7",),
    servers=(Server("10.32.0.53", "udp", 53),),
    ssh_ports=(22,),
    client_networks=("10.32.0.128/25",),
    exits=HOME,
)
GUARDED = Destinations(tunnel="wm0", ranges=RANGES, routed=(OFFICE,), bypass=BYPASS, exits={"172.20.0.53/32": HOME})


def check(rows, *, at_boot=False, destinations=GUARDED):
    assert_verdicts(rows, destinations.table(at_boot=at_boot), addresses=ADDRESSES)


@pytest.mark.parametrize("at_boot", [False, True])
def test_nothing_for_the_mesh_or_a_routed_network_follows_the_default_route(at_boot):
    check(
        """
        accept -    host        > wm0  far
        accept -    192.168.1.7 > eth0 198.51.100.7 via=192.168.1.1
        drop   -    192.168.1.7 > eth0 10.32.0.77   via=192.168.1.1
        drop   -    fd01::7     > eth0 fd57::a20:c8 via=fd01::1
        drop   -    192.168.1.7 > eth0 172.20.0.7   via=192.168.1.1
        drop   wmv1 10.32.0.2   > eth0 172.20.0.7   via=192.168.1.1
        drop   wmv1 pod         > eth0 far
        drop   -    192.168.1.7 > tun0 10.32.0.77   point-to-point
        """,
        at_boot=at_boot,
    )


@pytest.mark.parametrize("at_boot", [False, True])
def test_only_the_hosts_own_queries_and_ssh_replies_bypass_the_tunnel(at_boot):
    check(
        """
        accept -    192.168.1.7 > eth0 10.32.0.53 udp/53 via=192.168.1.1
        drop   -    192.168.1.7 > eth0 10.32.0.53 udp/54 via=192.168.1.1
        drop   -    192.168.1.7 > eth0 10.32.0.53 tcp/53 via=192.168.1.1
        drop   -    192.168.1.7 > eth0 10.32.0.54 udp/53 via=192.168.1.1
        drop   wmv1 192.168.1.7 > eth0 10.32.0.53 udp/53 via=192.168.1.1
        accept -    192.168.1.7 > eth0 10.32.0.77 sport=22 ack via=192.168.1.1
        drop   -    192.168.1.7 > eth0 10.32.0.77 sport=22     via=192.168.1.1
        drop   -    192.168.1.7 > eth0 10.32.0.77 sport=23 ack via=192.168.1.1
        drop   wmv1 192.168.1.7 > eth0 10.32.0.77 sport=22 ack via=192.168.1.1
        """,
        at_boot=at_boot,
    )


def test_the_host_answers_clients_in_an_overlapping_network_only_from_its_own_address():
    check("""
        accept - 192.168.1.7 > eth0 10.32.0.200 reply
        drop   - 192.168.1.7 > eth0 10.32.0.200
        drop   - 192.168.1.7 > eth0 10.32.0.200 udp/80 reply
        drop   - 192.168.1.7 > eth0 10.32.0.77  reply
        drop   - 10.32.0.1   > eth0 10.32.0.200 reply
        drop   - 10.32.0.1   > eth0 10.32.0.53  udp/53
    """)


@pytest.mark.parametrize(("interface", "wanted"), [("wm0", "drop"), ("wmv1", "drop"), ("eth0", "accept")])
def test_the_reply_to_a_connection_from_the_mesh_never_bypasses_the_tunnel(interface, wanted):
    request = Packet(interface, "10.32.0.200", "-", "192.168.1.7", port=22)
    assert verdict(request, GUARDED.table()) == "accept"
    reply = Packet("-", "192.168.1.7", "eth0", "10.32.0.200", sport=22, flags=("reply", "ack"))
    reply.marks["ct"] = request.marks["ct"]
    assert verdict(reply, GUARDED.table()) == wanted


@pytest.mark.parametrize("at_boot", [False, True])
def test_an_exception_does_not_follow_the_host_to_another_network(at_boot):
    check(
        """
        accept - 192.168.1.7 > eth0 172.20.0.53 via=192.168.1.1
        drop   - 192.168.9.7 > eth0 172.20.0.53 via=192.168.9.1
        drop   - 192.168.1.7 > eth0 172.20.0.53 via=192.168.9.1
        drop   - 192.168.1.7 > eth1 172.20.0.53 via=192.168.1.1
        """,
        at_boot=at_boot,
    )


def test_an_exception_through_a_vpn_holds_whatever_address_the_vpn_gets():
    office = Protected("172.20.0.0/16", exceptions=(("172.20.0.53/32", None),))
    rows = """
        accept - 100.64.0.9 > tun0 172.20.0.53 point-to-point
        drop   - 100.64.0.9 > tun1 172.20.0.53 point-to-point
    """
    check(rows, destinations=replace(GUARDED, routed=(office,)))


def test_at_boot_the_host_reaches_the_network_that_it_has_moved_into_but_nothing_behind_its_router():
    rows = """
        accept - 10.32.0.9   > eth0 10.32.0.77
        accept - 172.20.0.9  > eth0 172.20.0.7
        drop   - 172.20.0.9  > eth0 172.20.5.7  via=172.20.0.1
        drop   - 172.16.0.9  > eth0 172.20.0.7
        drop   - 172.16.0.9  > eth0 172.20.0.53
        drop   - 192.168.9.7 > eth0 10.32.0.53  udp/53 via=192.168.9.1
    """
    check(rows, at_boot=True)
    check("drop - 10.32.0.9 > eth0 10.32.0.77 \n drop - 172.20.0.9 > eth0 172.20.0.7")


def held_and_shutdown_routes(destinations):
    header, _, content = boot_file.encode(destinations, epoch=7).partition(b"\n")
    _, _, epoch, table_bytes, held_bytes, shutdown_bytes = header.split()
    assert int(epoch) == 7
    routes = content[int(table_bytes) :]
    assert len(routes) == int(held_bytes) + int(shutdown_bytes)
    return destinations_in(routes[: int(held_bytes)]), destinations_in(routes[int(held_bytes) :])


def destinations_in(messages):
    routes = [rtmsg(messages[message.offset : message.end]) for message in raw_messages(messages)]
    for route in routes:
        route.decode()
    return {ip_network((route.get_attr("RTA_DST"), route["dst_len"])) for route in routes}


def test_the_routes_that_stand_in_for_the_table_cover_what_it_protects_but_not_the_hosts_own_networks():
    office = Protected("172.20.0.0/16", exceptions=(("172.20.0.0/17", "eth0"),))
    lan = Protected("192.168.1.0/24", is_local=True)
    held, shutdown = held_and_shutdown_routes(replace(GUARDED, routed=(office, lan)))
    assert shutdown == set(map(ip_network, ("10.32.0.0/24", "fd57::a20:0/120", "172.20.128.0/17")))
    assert shutdown - held == {ip_network("10.32.0.0/24")}, "nft may need the resolver in this range"


NODE = replace(GUARDED, node=NodeRules(port=6783, far=("172.22.0.12",)))


@pytest.mark.parametrize("spares_bridged", [False, True], ids=["before Linux 5.5", "since"])
def test_a_starting_agent_reaches_other_nodes_only_at_the_ports_of_the_mesh_and_of_its_servers(spares_bridged):
    rows = """
        accept -    192.168.1.7 > eth0 172.22.0.12 udp/6783
        accept -    192.168.1.7 > eth0 172.22.0.12 tcp/6443
        accept -    10.32.0.1   > wm0  172.22.0.12 tcp/80
        drop   -    192.168.1.7 > eth0 172.22.0.12 tcp/80
        drop   wmv1 10.32.0.2   > eth0 172.22.0.12 tcp/6443
    """
    node = replace(NODE, spares_bridged=spares_bridged)
    for table in (node.table(at_boot=True), node.table(with_nodes=True)):
        assert_verdicts(rows, table, addresses={})


def test_only_a_node_that_had_a_server_in_the_range_reaches_a_new_resolver_there():
    query = "- 192.168.1.7 > eth0 10.32.0.54 udp/53 via=192.168.1.1"
    check(f"accept {query}\ndrop {query} target=10.96.0.10", at_boot=True, destinations=NODE)
    check(f"drop {query}", at_boot=True, destinations=replace(NODE, bypass=Bypass()))
