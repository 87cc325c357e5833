"""Only listed addresses of other networks go into the tunnel, and none that the host needs for something else."""

from ipaddress import ip_address, ip_network

import pytest

from weavemesh.access.nodes.plan import plan
from weavemesh.access.routes.decision import HostNetworks, HostRoute
from weavemesh.mesh.directory.model import NodeAddresses

NETWORKS = tuple(map(ip_network, ("172.21.0.0/16", "172.22.0.0/16", "fd00:22::/64")))
OWN, FAR = ip_address("172.21.0.11"), ip_address("172.22.0.12")
DEFAULT = HostRoute(ip_network("0.0.0.0/0"), "eth0", router=ip_address("172.21.0.1"))


def planned(*, routes=(DEFAULT,), addresses=None, needed=None, holders=None, **internal):
    internal = {"own": str(OWN), "near": "172.21.7.13", "far": str(FAR)} | internal
    return plan(
        {name: NodeAddresses(peer="", internal=tuple(text.split()), addresses=()) for name, text in internal.items()},
        own_node="own",
        networks=NETWORKS,
        host=HostNetworks(routes, {OWN: "eth0"} if addresses is None else addresses),
        needed=needed or {},
        holders=holders or {},
    )


def test_only_the_other_network_is_tunnelled():
    decided = planned(public="198.51.100.7")
    assert (decided.tunnelled, decided.own, decided.skipped, decided.unrouted) == ({FAR: "far"}, (OWN,), {}, ())


def test_a_node_gets_one_address_of_each_family():
    decided = planned(far=f"10.9.0.1 {FAR} 172.22.0.50 fd00:22::12 fd00:22::50")
    assert decided.tunnelled == {FAR: "far", ip_address("fd00:22::12"): "far"}
    assert decided.unrouted == (ip_address("fd00:22::12"),)


def test_a_second_interface_puts_the_node_into_a_network():
    assert not planned(addresses={OWN: "eth0", ip_address("172.22.5.5"): "eth1"}).tunnelled


def test_a_node_that_has_lost_its_address_stays_in_its_network_and_accepts_nothing():
    decided = planned(addresses={})
    assert (decided.tunnelled, decided.own) == ({FAR: "far"}, ())


def test_a_docker_bridge_does_not_put_the_node_into_a_network():
    bridge = HostRoute(ip_network("172.22.9.0/24"), "docker0", is_container_bridge=True)
    addresses = {OWN: "eth0", ip_address("172.22.9.1"): "docker0"}
    decided = planned(routes=(DEFAULT, bridge), addresses=addresses, hidden="172.22.9.5")
    assert (decided.tunnelled, list(decided.skipped)) == ({FAR: "far"}, [ip_address("172.22.9.5")])


@pytest.mark.parametrize(
    "facts",
    [
        {"needed": {FAR: "a resolver of this host"}},
        {"routes": (DEFAULT, HostRoute(ip_network("172.16.0.0/12"), "eth0"))},
    ],
)
def test_a_node_cannot_take_the_address_of_a_resolver_or_neighbour(facts):
    decided = planned(**facts)
    assert (decided.tunnelled, list(decided.skipped)) == ({}, [FAR])


@pytest.mark.parametrize(
    "route",
    [
        HostRoute(NETWORKS[1], "eth0", router=DEFAULT.router),
        HostRoute(NETWORKS[1], "eth0", has_address=False),
        HostRoute(ip_network("10.9.0.0/16"), "eth0", router=FAR),
    ],
)
def test_a_peering_or_a_pushed_route_takes_no_node_out_of_the_tunnel(route):
    assert planned(routes=(DEFAULT, route)).tunnelled == {FAR: "far"}


def test_a_lost_default_route_lets_no_packet_out():
    assert planned(routes=()).tunnelled == {FAR: "far"}


def test_a_contested_address_stays_with_its_first_node_or_leads_nowhere():
    assert planned(evil=str(FAR), holders=planned().holders).tunnelled == {FAR: "far"}
    assert planned(evil=str(FAR)).tunnelled == {FAR: None}
    assert planned(evil=str(OWN)).own == (OWN,)
