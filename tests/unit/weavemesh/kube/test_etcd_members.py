"""Tests which control planes are warned that their etcd traffic depends on the mesh."""

from ipaddress import ip_network

import msgspec
import pytest

from weavemesh.kube.etcd_members import etcd_problem
from weavemesh.kube.node import read_watched_node
from weavemesh.mesh.peers.routes import LocalPrefix, RoutedNetwork, RouteTable

CLOUDS = "172.21.0.0/16 172.22.0.0/16"
FIRST, NEAR, FAR = "172.21.0.11", "172.21.9.13", "172.22.0.12"
SERVER = "control-plane"


def problem_of(nodes, *, networks="", routes=(), own="n1"):
    """`nodes` has the roles and the addresses of n1, n2 and so on."""
    watched = []
    for number, (roles, addresses) in enumerate(nodes, start=1):
        labels = {f"node-role.kubernetes.io/{role}": "" for role in roles.split()}
        status = {"addresses": [{"type": "InternalIP", "address": address} for address in addresses.split()]}
        content = msgspec.json.encode({"metadata": {"name": f"n{number}", "labels": labels}, "status": status})
        watched.append(read_watched_node(msgspec.Raw(content)))
    table = RouteTable()
    table.set(routes)
    return etcd_problem(watched, own=own, networks=list(map(ip_network, networks.split())), routes=table)


@pytest.mark.parametrize(
    ("nodes", "networks"),
    [
        ([(SERVER, FIRST), (SERVER, FAR)], CLOUDS),
        ([("master", FIRST), ("master", FAR)], CLOUDS),
        ([("etcd", FIRST), ("etcd", FAR)], CLOUDS),
        ([(SERVER, "198.51.100.1"), (SERVER, FAR)], CLOUDS),
        ([(SERVER, "fd00:1::1"), (SERVER, "fd00:2::1")], "fd00:1::/64 fd00:2::/64"),
    ],
)
def test_each_node_reports_members_in_different_node_networks(nodes, networks):
    problem = problem_of([*nodes, ("", NEAR)], networks=networks, own="n3")
    assert problem.code == "etcd-needs-mesh" and "nodes n1, n2 depends" in problem.sentence


@pytest.mark.parametrize(
    ("nodes", "networks"),
    [
        ([(SERVER, FIRST), ("", FAR)], CLOUDS),
        ([(SERVER, FIRST), (SERVER, NEAR), ("worker", FAR), (SERVER, "")], CLOUDS),
        ([(SERVER, FIRST), (SERVER, FAR)], "172.20.0.0/14"),
        ([(SERVER, FIRST), (SERVER, FAR)], ""),
        ([(SERVER, "198.51.100.1"), (SERVER, "203.0.113.1")], CLOUDS),
        ([(f"etcd {SERVER}", FIRST), (SERVER, FAR)], CLOUDS),
        ([(SERVER, f"{FIRST} fd00:1::1"), (SERVER, f"{NEAR} fd00:2::1")], "fd00:1::/64 fd00:2::/64"),
    ],
)
def test_members_that_reach_each_other_without_the_mesh_are_not_reported(nodes, networks):
    assert problem_of(nodes, networks=networks) is None


def test_a_member_reports_its_route_to_another_one():
    nodes, network = [(SERVER, FIRST), (SERVER, FAR), ("", NEAR)], ip_network("172.22.0.0/16")
    route = RoutedNetwork(network, "client")
    assert problem_of(nodes, routes=(route,))
    assert not problem_of(nodes, routes=(route,), own="n3")
    left_out = RoutedNetwork(network, "client", exceptions=(LocalPrefix(ip_network(FAR), None),))
    assert not problem_of(nodes, routes=(left_out,))
