"""The verdicts of the table for other clouds' nodes, together with that for pods."""

from ipaddress import ip_address, ip_network
from types import SimpleNamespace

import pytest

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.unit.weavemesh import sample_agent
from weavemesh.access.nodes.table import NodeFilter
from weavemesh.base.types import Endpoint
from weavemesh.containers.pods.packet_filter import PodFilter

MESH = ip_network("10.32.0.0/24"), ip_network("fd57::a20:0/120")
ADDRESSES = sample_agent.ADDRESSES | {
    "own": ("172.21.0.11", "fd21::11"),
    "node": ("172.22.0.12", "fd22::12"),
    "neighbour": ("172.22.0.13", "fd22::13"),
    "far-pod": ("10.32.0.201", "fd57::a20:c9"),
    "stranger": ("10.32.0.100", "fd57::a20:64"),
}
NODE = tuple(map(ip_address, ADDRESSES["node"]))
RULES = NodeFilter(
    mesh=MESH,
    tunnel="wm0",
    port=6783,
    far=NODE,
    own=tuple(map(ip_address, ADDRESSES["own"])),
    members=tuple(map(ip_network, ("10.32.0.192/28", "10.32.0.0/27", "fd57::a20:c0/124"))),
    node_addresses=dict(zip(ADDRESSES["far"], NODE, strict=True)),
    api_servers=[Endpoint(address, 6443) for address in NODE],
)
PODS = PodFilter(mesh=MESH, interface="wm0", control_port=6783, has_node_networks=True, has_devices=True).table()


def check(rows):
    assert_verdicts(rows, PODS, RULES.table(), addresses=ADDRESSES)


def test_only_the_mesh_the_api_server_and_replies_leave_outside_the_tunnel():
    check("""
        masquerade -       own  > wm0  node
        accept     wmv1    pod  > wm0  node
        masquerade eth0    lan  > wm0  node target=own
        drop       -       own  > eth0 node
        drop       -       own  > eth0 node established
        drop       -       own  > eth0 node untracked
        drop       wmv1    pod  > eth0 node
        drop       docker0 lan  > eth0 node
        drop       wmv1    pod  > eth0 node tcp/6783
        drop       wmv1    pod  > eth0 node tcp/6443
        drop       -       host > eth0 node tcp/6443
        drop       -       own  > eth0 node udp/6443
        accept     -       own  > eth0 node tcp/6443
        accept     -       own  > eth0 node tcp/6783
        accept     -       own  > eth0 node udp/26790 sport=6783
        accept     eth0    own  > eth0 node udp/20000 sport=26790 untracked
        accept     -       own  > eth0 node reply
        accept     -       own  > eth0 neighbour
    """)


def test_only_this_clusters_nodes_and_pods_reach_the_nodes_own_address():
    check("""
        nat:node wm0 far      > -    own
        accept   wm0 far-pod  > -    own
        drop     wm0 stranger > -    own
        drop     wm0 node     > -    own
        drop     wm0 far      > eth0 lan
        reject   wm0 far      > -    own tcp/6783
    """)


def test_a_nodes_address_only_replies_and_only_through_the_tunnel():
    check("""
        accept wm0  node > wmv1 pod reply
        drop   wm0  node > wmv1 pod
        drop   wm0  node > wmv1 pod target=host
        drop   wm0  node > wmv1 pod untracked
        drop   eth0 node > wmv1 pod reply
    """)


def test_without_its_table_the_node_admits_nothing_new():
    assert_verdicts("drop wm0 far > - own", PODS, addresses=ADDRESSES)


@pytest.mark.parametrize(
    ("source", "server", "port", "is_stale"),
    [
        ("own", "node", 2380, True),
        ("host", "node", 2380, False),
        ("own", "node", 6783, False),
        ("own", "node", 6443, False),
        ("own", "neighbour", 2380, False),
    ],
)
def test_connections_that_began_outside_the_tunnel_are_reset(source, server, port, is_stale):
    source, server = (ip_address(ADDRESSES[name][0]).packed for name in (source, server))
    assert RULES.missed_nat(SimpleNamespace(source=source, server=server, port=port)) == is_stale
