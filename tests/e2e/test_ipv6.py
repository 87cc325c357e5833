"""Hosts that have only IPv6 or only IPv4: their pods reach each other in both."""

import shutil
import socket

import pytest

from tests.toolkit import wireguard_go
from tests.toolkit.agent import endpoint_of, mtu_of, path_of, share_secret, start_mesh, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.nat import wait_for_transport

pytestmark = pytest.mark.timeout(600)


@pytest.mark.long
def test_pods_have_ipv4_and_ipv6_over_an_ipv6_only_network(lab):
    one, other = lab.machine("one"), lab.machine("other")
    lab.wire(one, "eth0=2001:db8:1::1/64", other, "eth0=2001:db8:1::2/64")
    share_secret(one, other)
    one.weavemesh("up")
    other.weavemesh("up", "2001:db8:1::1")
    assert not one.ip("-4", "-o", "address", "show", "dev", "eth0")
    wait_until(lambda: path_of(one, other) == path_of(other, one) == ("direct", "live"), what="a direct path")
    a, b = one.add_pod("a"), other.add_pod("b")
    assert a.answers(str(b.ipv4)) and a.answers(str(b.ipv6))
    assert b.answers(str(a.ipv4)) and b.answers(str(a.ipv6))
    assert endpoint_of(one, other) == "[2001:db8:1::2]:6783"
    wait_until(lambda: mtu_of(one, other) == (1420, True), what="the MTU")
    shown = one.weavemesh("status", "connections").stdout
    assert "[2001:db8:1::2]:6783" in shown and "direct" in shown
    assert "to [2001:db8:1::2]:6783" in one.weavemesh("why", "other").stdout
    assert "1420 bytes" in one.weavemesh("check", "other").stdout
    wait_until_well(one)


@pytest.mark.xfail(
    wireguard_go.SELECTED == "current",
    reason="Debian 13's wireguard-go sends to a wrong IPv6 address after it has sent to an IPv4 address",
    run=False,
)
def test_an_ipv4_host_and_an_ipv6_host_use_a_relay_with_both(lab):
    hub, four, six = lab.machine("hub"), lab.machine("four"), lab.machine("six")
    lab.wire(four, "eth0=192.0.2.4/24", hub, "eth0=192.0.2.1/24")
    lab.wire(six, "eth0=2001:db8:1::6/64", hub, "eth1=2001:db8:1::1/64")
    share_secret(hub, four, six)
    start_mesh(hub, four)
    six.weavemesh("up", "2001:db8:1::1")
    wait_until(lambda: path_of(four, six) == path_of(six, four) == ("hub", "live"), what="a path over the hub")
    a, b = four.add_pod("a"), six.add_pod("b")
    assert a.answers(str(b.ipv4)) and b.answers(str(a.ipv6))
    assert "it has only IPv6 endpoints, and this host has no IPv6" in four.weavemesh("why", "six").stdout
    (pair,) = hub.status()["router"]["relayed"]
    assert pair["packets"] > 0 and pair["octets"] > 0
    wait_until(lambda: mtu_of(four, six) == mtu_of(six, four) == (1420, True), what="the MTU over both")
    wait_until_well(four, six)


@pytest.mark.long
def test_an_ipv6_host_uses_udp_through_nat64(lab):
    if not shutil.which("tayga"):
        pytest.skip("needs tayga")
    router, four, six = lab.machine("router"), lab.machine("four"), lab.machine("six")
    lab.wire(four, "eth0=192.0.2.4/24", router, "eth0=192.0.2.1/24")
    lab.wire(six, "eth0=2001:db8:1::6/64", router, "eth1=2001:db8:1::1/64")
    six.ip("-6", "route", "add", "default", "via", "2001:db8:1::1")
    prefix, pool = "2001:db8:64::/96", "192.168.255.0/24"
    router.write_file(
        "/etc/tayga.conf", f"tun-device wmnat64\nipv4-addr 192.168.255.1\nprefix {prefix}\ndynamic-pool {pool}\n"
    )
    router.run("tayga", "--mktun")
    router.ip("link", "set", "wmnat64", "up")
    for network in (prefix, pool):
        router.ip("route", "add", network, "dev", "wmnat64")
    router.run("sysctl", "-w", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    router.nft("table ip wmnat { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }; }")
    share_secret(four, six)
    with running(router.start("tayga", "--nodetach")):
        four.weavemesh("up")
        six.weavemesh("up", "2001:db8:64::192.0.2.4")
        wait_for_transport("udp", six, four)
        wait_until_well(four, six)


@pytest.mark.long
@pytest.mark.parametrize(
    ("prefix", "length", "unrouted"), [("2001:db8:1::", 64, "198.51.100.1"), ("192.0.2.", 24, "2001:db8:2::1")]
)
def test_connections_in_a_family_that_the_host_lacks_are_refused(lab, prefix, length, unrouted):
    host, site = lab.machine("host"), lab.machine("site")
    lab.wire(host, f"eth0={prefix}2/{length}", site, f"eth0={prefix}1/{length}")
    host.ip("route", "add", "default", "via", f"{prefix}1")
    host.weavemesh("up", "--init")
    pod = host.add_pod("a")

    def outcome(address, port):
        try:
            pod.call(lambda: socket.create_connection((address, port), timeout=5)).close()
        except OSError as error:
            return type(error)
        return None

    assert [outcome(unrouted, 80) for _ in range(10)] == [ConnectionRefusedError] * 10
    with site.call(lambda: socket.create_server(("", 80), family=socket.AF_INET6, dualstack_ipv6=True)):
        wait_until(lambda: outcome(f"{prefix}1", 80) is None, what="a connection in the other family")
    with host.call(lambda: socket.create_server(("", 80), family=socket.AF_INET6, dualstack_ipv6=True)):
        assert outcome(f"{prefix}2", 80) is outcome("169.254.1.1", 53) is None


@pytest.mark.long
def test_services_and_source_routes_need_no_route_in_the_main_table(lab):
    host, site = lab.lan("host", "site")
    host.weavemesh("up", "--init")
    pod = host.add_pod("a")
    host.nft("table ip wmnat { chain in { type nat hook prerouting priority -100; tcp dport 81 dnat 192.0.2.2:80; }; }")
    site.ip("address", "add", "203.0.113.1/32", "dev", "lo")
    host.ip("route", "add", "203.0.113.1", "via", "192.0.2.2", "table", "9")
    host.ip("rule", "add", "from", "10.32.0.0/12", "lookup", "9")
    with site.call(lambda: socket.create_server(("", 80))):
        pod.call(lambda: socket.create_connection(("10.96.0.1", 81), timeout=30)).close()
        pod.call(lambda: socket.create_connection(("203.0.113.1", 80), timeout=30)).close()
