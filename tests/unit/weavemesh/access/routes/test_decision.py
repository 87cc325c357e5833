"""Tests how a host handles a route, depending on its own networks."""

from ipaddress import ip_address, ip_network

import pytest

from weavemesh.access.routes import report
from weavemesh.access.routes.decision import Facts, HostNetworks, HostRoute, choose_gateway, decide
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.mesh.peers.routes import LocalPrefix

UPLINK = (
    HostRoute(ip_network("0.0.0.0/0"), "eth0", ip_address("192.0.2.254")),
    HostRoute(ip_network("192.0.2.0/24"), "eth0"),
)


def link(text, interface="lan0", **more):
    return HostRoute(ip_network(text), interface, **more)


def docker(text, *containers):
    return link(text, "docker0", is_container_bridge=True, containers=tuple(map(ip_address, containers)))


def decided(network, *routes, own=None, needed=(), **facts):
    addresses = {ip_address(text): name for text, name in {"192.0.2.1": "eth0", **(own or {})}.items()}
    needed = needed and tuple(map(ip_address, needed))
    return decide(
        Facts(network=ip_network(network), needed=needed, **facts), HostNetworks((*UPLINK, *routes), addresses)
    )


def tunnelled(decision, *addresses):
    return [any(ip_address(text) in prefix for prefix in decision.routed.prefixes) for text in addresses]


def problems(decision, kept=None):
    status = RouteStatus(network=str(decision.routed.network), gateways=("two",), peers=(None,), state="active")
    return {problem.code: problem for problem in report.problems_of(decision, status, kept=kept or {})}


def test_a_host_without_overlap_has_one_kernel_route():
    decision = decided("172.20.0.0/24")
    assert (decision.routed.role, decision.routed.prefixes) == ("client", (ip_network("172.20.0.0/24"),))
    assert not problems(decision)


@pytest.mark.parametrize("local", [link("172.20.200.0/24"), docker("172.20.200.0/24")])
def test_a_longer_local_prefix_keeps_only_its_own_addresses(local):
    decision = decided("172.20.0.0/16", local, own={"172.20.200.1": local.interface})
    assert tunnelled(decision, "172.20.0.9", "172.20.201.0", "172.20.200.9") == [True, True, False]
    assert report.exceptions_of(decision.routed.exceptions) == f"172.20.200.0/24 on {local.interface} stays local"
    assert not problems(decision)


def test_a_host_in_the_routed_lan_uses_it_directly():
    decision = decided("172.20.0.0/24", link("172.20.0.0/24"))
    assert (decision.routed.role, decision.routed.interfaces) == ("inside", ("lan0",))
    assert not problems(decision)


def test_a_container_bridge_with_the_same_prefix_is_a_problem_even_while_it_is_empty():
    decision = decided("172.20.0.0/24", link("172.20.0.0/24", "docker0", is_container_bridge=True, has_carrier=False))
    assert decision.routed.role == "skipped" and not decision.routed.leads_to(ip_address("172.20.0.9"))
    assert "cannot use the route" in problems(decision)["route-overlap"].sentence


def test_a_shorter_local_prefix_loses_but_its_containers_stay_reachable():
    decision = decided(
        "172.20.0.0/24", docker("172.20.0.0/16", "172.20.0.2", "172.20.1.2"), own={"172.20.0.1": "docker0"}
    )
    assert tunnelled(decision, "172.20.0.9", "172.20.0.2") == [True, False]
    assert decision.routed.exceptions == tuple(
        LocalPrefix(ip_network(text), "docker0") for text in ("172.20.0.2", "172.20.0.1")
    )
    assert "default-address-pools" in problems(decision)["route-overlap"].remedy


def test_a_shorter_static_route_loses_without_a_problem():
    decision = decided("172.20.0.0/24", link("172.16.0.0/12", "eth0", router=ip_address("192.0.2.7")))
    assert tunnelled(decision, "172.20.0.9") == [True] and not problems(decision)


def test_a_router_in_the_route_stays_reachable():
    decision = decided("192.0.2.128/25")
    assert tunnelled(decision, "192.0.2.254", "192.0.2.253") == [False, True]


def test_an_address_that_the_host_depends_on_is_left_out_and_the_rest_is_encrypted():
    decision = decided("198.51.100.0/24", needed=["198.51.100.53"])
    assert tunnelled(decision, "198.51.100.53", "198.51.100.54") == [False, True]
    assert "198.51.100.53" in problems(decision, {"198.51.100.53": "a resolver of this host"})["route-unsafe"].sentence


def test_a_route_that_has_only_such_an_address_is_skipped_and_reported():
    decision = decided("198.51.100.53/32", needed=["198.51.100.53"])
    assert decision.routed.role == "skipped"
    assert problems(decision, {"198.51.100.53": "a resolver"})["route-unsafe"].remedy == "do without this route"


def test_a_node_in_one_subnet_of_a_cloud_network_keeps_its_own_routes_if_it_depends_on_another():
    assert decided("192.0.0.0/16", needed=["192.0.0.2"], is_node=True).routed.role == "inside"
    assert decided("192.0.0.0/16", is_node=True).routed.role == "client"


def test_a_plain_host_in_one_subnet_keeps_only_that_subnet_and_what_it_depends_on():
    decision = decided("192.0.0.0/16", needed=["192.0.0.2"])
    assert tunnelled(decision, "192.0.2.9", "192.0.0.2", "192.0.0.3") == [False, False, True]
    assert "make it a gateway" in problems(decision, {"192.0.0.2": "a resolver"})["route-unsafe"].remedy


@pytest.mark.parametrize("text", ["172.20.0.0/24", "172.20.0.0/25", "172.20.0.9/32"])
@pytest.mark.parametrize("way", [{"router": ip_address("192.0.2.254")}, {"has_address": False}])
def test_a_pushed_route_loses_except_on_a_gateway(text, way):
    pushed = link(text, "eth0", **way)
    decision = decided("172.20.0.0/24", pushed)
    assert decision.routed == decided("172.20.0.0/24").routed and not problems(decision)
    assert report.overrides(decision.overridden) == f"overrides this host's route to {text.removesuffix('/32')} on eth0"
    assert decided("172.20.0.0/24", pushed, is_gateway=True).routed.paths == (LocalPrefix(ip_network(text), "eth0"),)


def test_an_address_does_not_become_a_neighbour_by_posing_as_a_router():
    posing = link("203.0.113.0/24", "eth0", router=ip_address("172.20.0.9"))
    decision = decided("172.20.0.0/24", link("172.20.0.9/32", "eth0", has_address=False), posing)
    assert tunnelled(decision, "172.20.0.9") == [True]


def test_a_route_is_skipped_if_the_mesh_rules_it_out():
    assert decided("172.20.0.0/24", conflict="it overlaps the mesh's range").routed.role == "skipped"


@pytest.mark.parametrize("routes", [(), (link("172.20.0.0/24", has_carrier=False),)])
def test_a_gateway_without_its_link_becomes_a_client(routes):
    decision = decided("172.20.0.0/24", *routes, own={"172.20.0.2": "lan0"}, is_gateway=True, had_own_route=True)
    assert decision.routed.role == "client" and list(problems(decision)) == ["gateway-withdrawn"]
    assert tunnelled(decision, "172.20.0.9") == [True]


def test_a_gateway_that_gets_the_route_while_its_link_is_down_does_not_use_its_default_route():
    host = HostNetworks(UPLINK, {ip_address("172.20.0.2"): "lan0"}, down=frozenset({"lan0"}))
    decision = decide(Facts(network=ip_network("172.20.0.0/24"), is_gateway=True), host)
    assert (decision.routed.role, decision.outage) == ("client", "lan0 is down")


def test_a_gateway_serves_through_its_default_route_unless_a_container_bridge_has_the_network():
    assert decided("203.0.113.7/32", is_gateway=True).routed.role == "gateway"
    assert "docker0" in decided("172.20.0.0/24", docker("172.20.0.0/16"), is_gateway=True).outage


def test_a_gateway_does_not_offer_its_container_bridges():
    decision = decided("172.16.0.0/12", link("172.20.0.0/24"), docker("172.17.0.0/16"), is_gateway=True)
    assert [decision.routed.leads_to(ip_address(text)) for text in ("172.20.0.9", "172.17.0.2")] == [True, False]


@pytest.mark.parametrize(
    ("active", "usable", "chosen"),
    [(None, "ab", "a"), ("b", "ab", "b"), ("a", "b", "b"), ("a", "", "a"), ("gone", "", None), (None, "", None)],
)
def test_a_gateway_stays_until_it_fails_and_another_one_works(active, usable, chosen):
    assert choose_gateway(active, named=["a", "b"], usable=list(usable)) == chosen
