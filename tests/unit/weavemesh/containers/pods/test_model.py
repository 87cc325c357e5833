from ipaddress import IPv4Address

import pytest

from weavemesh.containers.pods.model import PodLink, alias_of, host_ifname, pod_link_of, pod_mac

IDENT = "net/c1/eth0"
NAME = host_ifname(IDENT)
IPV4, MAC = IPv4Address("10.32.0.1"), pod_mac(IDENT)


def test_names_depend_only_on_the_ident():
    assert host_ifname(IDENT) == host_ifname(IDENT) != host_ifname("net/c1/eth1")
    assert len(host_ifname(IDENT)) == 13
    assert pod_mac(IDENT) == pod_mac(IDENT) != pod_mac("net/c1/eth1")
    assert int(pod_mac(IDENT)[:2], 16) & 3 == 2, "locally administered, unicast"


@pytest.mark.parametrize("label", ["", "shop/web", "with spaces in it"])
def test_alias_is_read_back(label):
    assert pod_link_of(NAME, alias_of(IDENT, label, IPV4, MAC)) == PodLink(NAME, IDENT, label, ipv4=IPV4, mac=MAC)


def test_interface_is_complete_only_with_an_alias():
    assert pod_link_of(NAME, None) == PodLink(NAME, None, "", is_complete=False)
    assert pod_link_of(NAME, alias_of("x" * 300, "web", IPV4, MAC)) == PodLink(NAME, None, "", is_complete=True)


def test_other_interfaces_are_ignored():
    assert pod_link_of("eth0", None) is None
    assert pod_link_of("wmv0123", None) is None
