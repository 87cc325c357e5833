"""Overlapping routes, addresses, MTU and used ports of a host are found."""

import socket
from ipaddress import IPv4Network

import pytest

from weavemesh.access.overlap.plan import Needs, plan
from weavemesh.access.overlap.surroundings import surroundings_in
from weavemesh.linux import host as host_module
from weavemesh.linux.host_view import HostViewer, NetworkReader

pytestmark = pytest.mark.root
UNIVERSE = IPv4Network("10.32.0.0/12")


def view_of(host, routes="default"):
    return host.call(lambda: HostViewer("wm0").read(routes))


def overlapping(host):
    around = surroundings_in(view_of(host, "all"), ranges=[UNIVERSE], gateways=())
    return tuple(sorted(map(around.describe, plan(Needs(ranges=(UNIVERSE,)), around).overlapping)))


def described(host):
    view = view_of(host)
    return [str(address) for address in host_module.host_addresses(view)], host_module.underlay_mtu(view)


def test_overlapping_routes_of_other_programs_are_listed_once(host):
    host.run("ip", "route", "add", "default", "via", "192.0.2.99")
    host.run("ip", "route", "add", "0.0.0.0/1", "via", "192.0.2.99")
    assert overlapping(host) == ()
    host.run("ip", "address", "add", "10.33.0.200/30", "dev", "eth0")
    host.run("ip", "route", "add", "10.0.0.0/8", "via", "192.0.2.99", "table", "100")
    host.run("ip", "route", "add", "10.36.0.0/16", "dev", "eth0", "proto", "87")
    host.run("ip", "route", "add", "unreachable", "10.32.0.0/12", "metric", "4278198272")
    host.run("ip", "link", "add", "wmv0123456789", "type", "veth", "peer", "name", "p")
    host.run("ip", "link", "set", "wmv0123456789", "up")
    host.run("ip", "route", "add", "10.37.0.1/32", "dev", "wmv0123456789")
    assert overlapping(host) == ("10.0.0.0/8 on eth0", "10.33.0.200/30 on eth0")


def test_a_bridge_whose_gateway_is_the_host_does_not_overlap(host):
    for name in ("wm0", "br1"):
        host.run("ip", "link", "add", name, "type", "bridge")
        host.run("ip", "link", "set", name, "up")
    host.run("ip", "address", "add", "10.32.0.1/13", "dev", "br1")
    assert overlapping(host) == ("10.32.0.0/13 on br1",)
    host.run("ip", "address", "add", "10.32.0.1/32", "dev", "wm0")
    assert overlapping(host) == ()


def test_permanent_global_addresses_are_listed_with_the_default_route_first(host):
    host.run("ip", "link", "add", "aa0", "type", "veth", "peer", "name", "p")
    host.run("ip", "link", "set", "aa0", "up")
    host.run("ip", "link", "set", "p", "up")
    host.run("ip", "address", "add", "198.51.100.1/24", "dev", "aa0")
    host.run("ip", "address", "add", "2001:db8::1/64", "dev", "eth0", "nodad")
    host.run("ip", "address", "add", "2001:db8::2/64", "dev", "eth0", "nodad", "preferred_lft", "0")
    host.run("ip", "address", "add", "203.0.113.1/32", "dev", "lo", "scope", "host")
    host.run("ip", "link", "add", "wmv0123456789", "type", "veth", "peer", "name", "q")
    host.run("ip", "address", "add", "10.32.0.7/32", "dev", "wmv0123456789")
    host.run("ip", "route", "add", "default", "via", "192.0.2.99")
    assert described(host)[0] == ["192.0.2.1", "2001:db8::1", "198.51.100.1"]


def test_only_a_few_of_thousands_of_addresses_are_listed(host):
    """kube-proxy with IPVS and load balancers add so many."""
    host.run("ip", "link", "add", "kube-ipvs0", "type", "bridge")
    host.run("ip", "route", "add", "default", "via", "192.0.2.99")
    for device, net in (("kube-ipvs0", 96), ("eth0", 97)):
        lines = f"for n in $(seq 2500); do echo address add 10.{net}.$((n / 250)).$((n % 250))/32 dev {device}; done"
        host.run("sh", "-c", f"{lines} | ip -batch -")
    addresses = described(host)[0]
    assert addresses[0] == "192.0.2.1"
    assert len(addresses) <= host_module.ADDRESSES_MAX and not any(one.startswith("10.96.") for one in addresses)


def test_the_mtu_is_that_of_the_interface_with_the_default_route(host):
    host.run("ip", "link", "set", "eth0", "mtu", "1450")
    assert described(host)[1] == 1450
    host.run("ip", "address", "flush", "dev", "eth0")
    assert described(host)[1] == 1500
    host.run("ip", "address", "add", "192.0.2.1/24", "dev", "eth0")
    host.run("ip", "route", "add", "default", "via", "192.0.2.99")
    assert described(host)[1] == 1450


def test_a_used_udp_port_is_found_with_ipv4_and_ipv6(host):
    assert not host.call(lambda: host_module.udp_port_is_taken(6783))
    for family, anywhere in ((socket.AF_INET, "192.0.2.1"), (socket.AF_INET6, "::1")):
        with host.call(
            lambda family=family: socket.socket(family, socket.SOCK_DGRAM)
        ) as other:  # mypy cannot infer a lambda with defaults
            other.bind((anywhere, 6783))
            assert host.call(lambda: host_module.udp_port_is_taken(6783))


def test_the_addresses_of_tunnels_belong_to_no_lan(host):
    host.run("ip", "tuntap", "add", "tun0", "mode", "tun")
    host.run("ip", "address", "add", "10.8.0.2/24", "dev", "tun0")
    host.run("ip", "address", "add", "10.1.0.2/24", "dev", "eth0")
    addresses = host_module.host_addresses(view_of(host))
    on_lans = host_module.lan_addresses(view_of(host, "none"), addresses)
    assert "10.8.0.2" in map(str, addresses)
    assert [str(address) for address in on_lans if str(address).startswith("10.")] == ["10.1.0.2/24"]


@pytest.mark.parametrize("moment", ["before", "after"])
@pytest.mark.parametrize("change", ["add", "delete"])
def test_a_cni_bridge_that_changes_during_the_read_is_no_network_of_the_host(machine, change, moment):
    """Otherwise the host would give up its mesh address, which the bridge has too."""
    gateway = UNIVERSE[1]
    for name in ("wmlan", "wmbr0"):
        machine.ip("link", "add", name, "up", "type", "bridge")
    machine.ip("address", "add", "192.0.2.1/24", "dev", "wmlan")
    if change == "delete":
        machine.ip("address", "add", f"{gateway}/13", "dev", "wmbr0")

    class Changing(NetworkReader):
        def routes(self, networks, *, tunnel):
            earlier = super().routes(networks, tunnel=tunnel)
            machine.ip("address", change, f"{gateway}/13", "dev", "wmbr0")
            return earlier if moment == "after" else super().routes(networks, tunnel=tunnel)

    view = machine.call(lambda: HostViewer("wm0", kernel=Changing()).read([UNIVERSE]))
    around = surroundings_in(view, ranges=[UNIVERSE], gateways=[gateway.packed])
    assert "wmlan" in around.addresses.values() and gateway not in around.addresses
    assert not around.bridges and not plan(Needs(ranges=(UNIVERSE,)), around).has_overlap
