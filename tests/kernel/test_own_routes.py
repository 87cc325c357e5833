"""The host's own traffic keeps its way past the mesh's routes, whatever form its routes and rules have."""

from ipaddress import ip_network

import pytest

from weavemesh.access.overlap import kernel
from weavemesh.access.overlap.plan import Needs, plan
from weavemesh.access.overlap.surroundings import surroundings_in
from weavemesh.base.public_networks import NOT_PUBLIC
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.internet import non_public_networks
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.mesh.peers.routes import RoutedNetwork

pytestmark = pytest.mark.root

RANGE, OFFICE6 = ip_network("10.32.0.0/12"), ip_network("fd20::/64")
NEEDS = Needs(ranges=(RANGE,), ssh_ports=(22,), routed=(RoutedNetwork(OFFICE6, "client"),))
HOST = f"""
    ip link add eth0 up type veth peer name wire; ip link set wire up; ip link add dead0 up type veth peer name dead1
    ip address add 192.168.1.2/24 dev eth0; ip address add fd01::2/64 dev eth0 nodad
    ip route add unreachable {RANGE} proto 87; ip route add unreachable {OFFICE6} proto 87
"""
SSH_REPLY = "10.40.2.2 from 192.168.1.2 ipproto tcp sport 22"
ONLY_IDS = "sysctl -qw net.ipv4.nexthop_compat_mode=0; ip nexthop add id 1 via fe80::1 dev eth0"


def set_up(machine, script):
    machine.run("sh", "-ec", HOST)
    if machine.run("sh", "-ec", script, check=False).returncode != 0:
        assert "nexthop" in script
        pytest.skip("needs a kernel with multipath routes")

    def apply():
        planned = plan(NEEDS, surroundings_in(HostViewer("wm0").read((RANGE, OFFICE6)), ranges=[RANGE], gateways=()))
        with RouteSocket() as netlink:
            kernel.apply(netlink, planned)

    machine.call(apply)
    machine.call(apply)


def way(machine, packet):
    return machine.ip("route", "get", *packet.split())


@pytest.mark.parametrize(
    "script",
    [
        "ip -4 route add default via inet6 fe80::1 dev eth0",
        "ip -4 route add default nexthop dev dead0 nexthop via inet6 fe80::1 dev eth0",
        f"{ONLY_IDS}; ip route add default nhid 1",
        f"{ONLY_IDS}; ip nexthop add id 2 group 1; ip route add default nhid 2",
    ],
    ids=["IPv6 router", "multipath with a dead link", "nexthop object", "nexthop group"],
)
def test_an_ssh_client_in_the_range_is_answered_through_the_hosts_router(machine, script):
    set_up(machine, script)
    assert "via inet6 fe80::1 dev eth0 table 6784" in way(machine, SSH_REPLY)


def test_a_client_in_a_routed_network_is_answered_through_a_router_outside_the_subnet(machine):
    set_up(machine, "ip route add default via fd02::1 dev eth0 onlink")
    assert "via fd02::1 dev eth0 table 6784" in way(machine, "fd20::9 from fd01::2")


@pytest.mark.parametrize(("selector", "is_refused"), [("to fd20::9", True), ("to fd21::9", False), ("fwmark 8", False)])
def test_a_rule_that_refuses_packets_for_a_routed_network_keeps_its_effect(machine, selector, is_refused):
    set_up(machine, f"ip route add {OFFICE6} dev eth0 table 6786; ip -6 rule add {selector} prohibit")
    assert ("table 6786" not in machine.run("ip", "route", "get", "fd20::9", check=False).stdout) == is_refused


def test_a_network_behind_an_ipv6_router_is_part_of_the_internet(machine):
    set_up(machine, "ip route add 203.0.113.0/24 via inet6 fe80::1 dev eth0")
    assert machine.call(lambda: non_public_networks(HostViewer(None).read("all"))) == NOT_PUBLIC


@pytest.mark.parametrize(
    ("rule", "sought", "exempt"),
    [
        ("not fwmark 0xe1f1", "0xe1f1", "0xe1f1"),
        ("from 192.168.1.2", "192.168.1.2 lookup 205", None),
        ("from all", "from all lookup 205", None),
    ],
)
def test_a_vpn_client_does_not_find_its_rule_in_our_copy_which_works_like_it(machine, rule, sought, exempt):
    overlap = "ip route add default via 192.168.1.1; ip route add 10.0.0.0/8 via 192.168.1.1"
    set_up(machine, f"{overlap}; ip route add default via 192.168.1.7 table 205; ip rule add {rule} lookup 205")
    machine.ip("rule", "delete", *rule.split(), "lookup", "205")
    assert sought not in machine.ip("rule")
    assert "table 205" in way(machine, SSH_REPLY)
    assert exempt is None or "table 6784" in way(machine, f"{SSH_REPLY} mark {exempt}")
