"""Connections to the kubelet of a node in another private network go through the mesh, and no others do."""

from types import SimpleNamespace

import pytest

from tests.toolkit.agent import addresses_of
from tests.toolkit.lab import wait_until
from tests.toolkit.nat import NatLab
from tests.toolkit.node_agent import start_node, stop_node, tell_nodes
from tests.toolkit.peer_address import seen_source

pytestmark = pytest.mark.root

KUBELET = 10250
FAR_IPV6 = "fd00:20::3"


@pytest.fixture(scope="module")
def _running(module_lab):
    nat = NatLab(module_lab)
    site = nat.internet.site("cloud", "port-restricted")
    hub, near, far = nat.hub, nat.equip(nat.internet.public("near")), nat.equip(nat.internet.host("far", site))
    far.ip("address", "add", f"{FAR_IPV6}/64", "dev", "wan", "nodad")
    hub.ip("address", "add", "fd00:10::1/64", "dev", "wan", "nodad")
    hub.ip("-6", "route", "add", "default", "dev", "wan")
    start_node(hub)
    for node in (near, far):
        start_node(node, nat.internet.address(hub))
    addresses = {node: (nat.internet.address(node),) for node in (hub, near)}
    addresses[far] = (site.inside_address(far), FAR_IPV6)
    return SimpleNamespace(hub=hub, near=near, far=far, addresses=addresses, pod=hub.add_pod("metrics"))


@pytest.fixture
def cluster(_running):
    tell_nodes(_running.addresses, _running.addresses)
    wait_until_forwarded(_running.hub, _running.addresses[_running.far], to="far")
    for node in _running.addresses:
        wait_until(lambda node=node: not faults_of(node), what=f"{node.name} to be well")
    return _running


def faults_of(machine):
    """Return the machine's problems, without the advice to list the node networks."""
    return [problem for problem in machine.status()["problems"] if problem["code"] != "nodes-unreachable"]


def wait_until_forwarded(machine, addresses, *, to):
    def is_forwarded():
        listed = {(kubelet["node"], kubelet["address"]) for kubelet in machine.status()["kubelets"]}
        rules = machine.run("nft", "list table inet weavemesh-kubelets", check=False).stdout
        return listed == {(to, address) for address in addresses} and rules.count(" : ") == 2 * len(addresses)

    wait_until(is_forwarded, what=f"{machine.name} to forward {addresses}")


def test_the_host_and_its_pods_reach_a_kubelet_that_listens_only_at_its_private_address(cluster):
    hub, far = cluster.hub, cluster.far
    wait_until(lambda: far.nft("list ruleset").count("tcp dport 10250 dnat") == 2, what="the rules of far")
    pod_addresses = (cluster.pod.ipv4, cluster.pod.ipv6)
    for address, of_hub, of_pod in zip(cluster.addresses[far], addresses_of(hub), pod_addresses, strict=True):
        assert seen_source(hub, far, address, KUBELET, listen=(address, KUBELET)) == of_hub
        assert seen_source(cluster.pod, far, address, KUBELET, listen=(address, KUBELET)) == str(of_pod)
    assert "Kubelets: 1 through the mesh" in hub.weavemesh("status").stdout


def test_other_ports_and_nodes_that_are_reached_directly_are_left_alone(cluster):
    hub, near, far, addresses = cluster.hub, cluster.near, cluster.far, cluster.addresses
    assert seen_source(hub, far, addresses[far][0], 9100, timeout_s=1) is None
    assert seen_source(hub, near, addresses[near][0], KUBELET) == addresses[hub][0]


@pytest.mark.long
def test_a_kubelet_stays_reachable_while_either_agent_restarts(cluster):
    hub, far, address = cluster.hub, cluster.far, cluster.addresses[cluster.far][0]
    stop_node(far)
    wait_until(lambda: any(peer["agent_is_stopped"] for peer in hub.status()["peers"]), what="probes to fail")
    assert seen_source(hub, far, address, KUBELET)
    start_node(far)
    stop_node(hub)
    assert seen_source(hub, far, address, KUBELET)
    start_node(hub)
    assert seen_source(hub, far, address, KUBELET), "also before the agent knows the nodes again"


def test_a_node_cannot_take_the_address_of_another_one(cluster):
    hub, near, far, addresses = cluster.hub, cluster.near, cluster.far, cluster.addresses
    tell_nodes([hub], {**addresses, near: addresses[far][:1]})
    (problem,) = wait_until(lambda: faults_of(hub), what="the problem")
    assert (problem["code"], problem["subject"]) == ("node-address-shared", addresses[far][0])
    assert seen_source(hub, far, addresses[far][0], KUBELET)


@pytest.mark.long
def test_the_option_removes_the_rules(cluster):
    stop_node(cluster.hub)
    start_node(cluster.hub, WEAVEMESH_NO_KUBELET_FORWARDING="yes")
    wait_until(lambda: "weavemesh-kubelets" not in cluster.hub.nft("list tables"), what="the table to go")
    stop_node(cluster.hub)
    start_node(cluster.hub)
