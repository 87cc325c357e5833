"""On a node, connections through Services work and keep the pod's address, however kube-proxy masquerades."""

import re
from ipaddress import ip_address
from types import SimpleNamespace

import pytest

from tests.toolkit.agent import addresses_of, share_secret, wait_until_connected, wait_until_well
from tests.toolkit.node_agent import start_node, stop_node
from tests.toolkit.peer_address import seen_source

pytestmark = pytest.mark.root

SERVICES = {4: "10.96.0.7", 6: "fd00:96::7"}
PORT = 8080
MASQUERADED = {
    "--masquerade-all": "ct status dnat",
    "no --cluster-cidr": "meta mark 0x4000",
}
"""Which translated connections kube-proxy masquerades. With a --cluster-cidr of another network, it is all of them."""


@pytest.fixture(scope="module")
def nodes(module_lab):
    one, two, three = module_lab.lan("one", "two", "three")
    share_secret(one, two, three)
    start_node(one)
    start_node(two, "192.0.2.1")
    start_node(three, "192.0.2.1")
    # A node reaches Services by its default route.
    one.ip("address", "add", "2001:db8::1/64", "dev", "eth0", "nodad")
    for family in ("-4", "-6"):
        one.ip(family, "route", "add", "default", "dev", "eth0")
    client, near, far, third = one.add_pod("client"), one.add_pod("near"), two.add_pod("far"), three.add_pod("third")
    wait_until_connected(client, near, far, third)
    return SimpleNamespace(one=one, client=client, near=near, far=far, third=third)


def address_of(pod, version):
    return str(pod.ipv4 if version == 4 else pod.ipv6)


def set_service(node, address, backend, *, masquerading="--masquerade-all"):
    """Rules with the hooks and priorities of kube-proxy's, for a Service with one endpoint."""
    ip = "ip" if ip_address(address).version == 4 else "ip6"
    translate = f"{ip} daddr {address} tcp dport {PORT} dnat to {backend}"
    mark_hairpin = f"{ip} saddr {backend} meta mark set 0x4000"
    node.nft(f"""
        add table {ip} wm_proxy; delete table {ip} wm_proxy
        table {ip} wm_proxy {{
            chain pre {{ type nat hook prerouting priority dstnat; {mark_hairpin}; {translate}; }}
            chain out {{ type nat hook output priority -100; {translate}; }}
            chain post {{ type nat hook postrouting priority srcnat; {MASQUERADED[masquerading]} masquerade; }}
        }}""")


def services_table(node):
    """Its sets and chains. A new agent may declare them in another order."""
    listed = node.nft("list table inet weavemesh-services")
    return sorted(re.findall(r"^\t\w.*?^\t}", listed, re.DOTALL | re.MULTILINE))


@pytest.mark.parametrize("masquerading", MASQUERADED)
@pytest.mark.parametrize("version", SERVICES)
def test_pods_keep_their_address_and_all_clients_get_through(nodes, version, masquerading):
    service, client = SERVICES[version], address_of(nodes.client, version)
    for server in (nodes.near, nodes.far):
        set_service(nodes.one, service, address_of(server, version), masquerading=masquerading)
        assert seen_source(nodes.client, server, service, PORT) == client
        assert seen_source(nodes.one, server, service, PORT) is not None, "the node itself is a client, too"
    set_service(nodes.one, service, client, masquerading=masquerading)
    assert seen_source(nodes.client, nodes.client, service, PORT) not in (None, client), "hairpin needs another source"


def test_a_connection_that_passes_through_a_node_gets_its_address(nodes):
    node_port = addresses_of(nodes.one)[0]
    set_service(nodes.one, node_port, nodes.third.ipv4)
    assert seen_source(nodes.far, nodes.third, node_port, PORT) == node_port


def test_the_rules_hold_without_an_agent_and_after_its_restart(nodes):
    set_service(nodes.one, SERVICES[4], nodes.far.ipv4)
    before = services_table(nodes.one)
    stop_node(nodes.one)
    assert seen_source(nodes.client, nodes.far, SERVICES[4], PORT) == str(nodes.client.ipv4)
    start_node(nodes.one)
    wait_until_well(nodes.one)
    assert services_table(nodes.one) == before
    assert any("snat ip to ip saddr" in part for part in before)
