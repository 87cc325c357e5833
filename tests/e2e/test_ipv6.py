"""Hosts that have only IPv6 or only IPv4: their pods reach each other in both."""

import pytest

from tests.toolkit.agent import endpoint_of, mtu_of, path_of, share_secret, start_mesh, wait_until_well
from tests.toolkit.lab import wait_until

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
