"""Tests that only kubelets that need the mesh are forwarded, and that a node cannot hijack other addresses."""

from ipaddress import ip_address, ip_network

import pytest

from weavemesh.access.kubelets.plan import Plan, Tunnel, plan
from weavemesh.mesh.directory.model import NodeAddresses

OWN, NAT, PRIVATE = "192.168.0.1", "198.51.100.7", "172.20.0.3"


def node(*internal, external=()):
    return NodeAddresses(peer="p", internal=internal, addresses=(*internal, *external))


def planned(nodes, endpoints, before=None, **settings):
    tunnels = {
        name: Tunnel(endpoint=ip_address(endpoint), mesh_addresses=(ip_address(f"10.32.0.{name[1:]}"),))
        for name, endpoint in endpoints.items()
    }
    return plan(
        nodes,
        tunnels=tunnels,
        direct={ip_address(OWN)},
        mesh=[ip_network("10.32.0.0/12")],
        before=before or Plan(),
        **settings,
    )


def forwarded(result):
    return {kubelet.address: kubelet.mesh_address for kubelet in result.forwarded}


def test_only_the_first_address_of_a_node_behind_a_nat_is_forwarded():
    nodes = {"n2": node(PRIVATE, "172.20.0.4", "fd00::3", external=(NAT,))}
    assert forwarded(planned(nodes, {"n2": NAT})) == {PRIVATE: "10.32.0.2"}


@pytest.mark.parametrize("endpoints", [{}, {"n2": PRIVATE}, {"n2": "fd00::3"}])
def test_a_node_without_a_tunnel_or_in_the_same_network_is_not_forwarded(endpoints):
    assert forwarded(planned({"n2": node(PRIVATE, "fd00::3")}, endpoints)) == {}


def test_a_kubelet_whose_node_refuses_its_address_from_the_tunnel_is_forwarded_wherever_the_tunnel_ends():
    result = planned({"n2": node(PRIVATE)}, {"n2": PRIVATE}, refused={ip_address(PRIVATE)})
    assert forwarded(result) == {PRIVATE: "10.32.0.2"}


@pytest.mark.parametrize("address", [OWN, "127.0.0.1", "0.0.0.0", "169.254.1.1", "224.0.0.1", "10.32.0.9"])
def test_addresses_of_this_host_and_of_the_mesh_are_never_forwarded(address):
    assert forwarded(planned({"n2": node(address)}, {"n2": NAT})) == {}


def test_a_shared_address_stays_with_the_first_node_until_it_gives_it_up():
    endpoints = {"n2": NAT, "n3": NAT}
    first = planned({"n2": node("172.20.0.9"), "n3": node(PRIVATE)}, endpoints)
    both = planned({"n2": node(PRIVATE), "n3": node(PRIVATE)}, endpoints, first)
    assert (forwarded(both), both.shared) == ({PRIVATE: "10.32.0.3"}, {ip_address(PRIVATE): ("n2", "n3")})
    after = planned({"n2": node(PRIVATE)}, {"n2": NAT}, both)
    assert (forwarded(after), after.shared) == ({PRIVATE: "10.32.0.2"}, {})


def test_a_shared_address_is_not_forwarded_if_the_first_node_is_unknown():
    nodes = {"n2": node(PRIVATE), "n3": node("172.20.0.9", external=(PRIVATE,))}
    assert forwarded(planned(nodes, {"n2": NAT})) == {}


def test_a_node_that_is_reached_at_a_shared_address_keeps_it_even_if_it_came_second():
    first = planned({"n2": node(PRIVATE)}, {"n2": NAT})
    assert forwarded(planned({"n2": node(PRIVATE), "n3": node(PRIVATE)}, {"n2": NAT, "n3": PRIVATE}, first)) == {}


def test_nodes_behind_one_nat_may_share_their_external_address():
    nodes = {"n2": node(PRIVATE, external=(NAT,)), "n3": node("172.20.0.9", external=(NAT,))}
    assert planned(nodes, {"n2": NAT, "n3": NAT}).shared == {}
