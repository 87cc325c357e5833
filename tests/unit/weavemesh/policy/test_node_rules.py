"""Tests the rules that select nodes by the reserved namespace name, and the advice that leads to them."""

import re
from ipaddress import IPv4Address, ip_address

import pytest
import yaml
from msgspec.structs import replace

from weavemesh.mesh.directory.model import CLUSTER_LABEL, Entry
from weavemesh.policy.cluster_scope import scoped
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import CLUSTER_NODES, DIRECTIONS, NAMESPACE_NAME, Node, Policies
from weavemesh.policy.selector import Selector

ROLE = "node-role.kubernetes.io/control-plane"
NAMESPACES = {name: {NAMESPACE_NAME: name} for name in ("shop", "lab")} | {"forged": {NAMESPACE_NAME: CLUSTER_NODES}}
"""Kubernetes 1.20 does not protect the label with a namespace's name."""


def node(number, labels):
    in_mesh = (f"10.32.{number}.1", f"fd57::a20:{number}01")
    return Node(f"n{number}", labels, (f"192.0.2.{number}", *in_mesh), in_mesh)


NODES = node(1, {ROLE: ""}), node(2, {}), node(3, {ROLE: ""})


def host(number, *, is_node=True):
    address, name = IPv4Address(f"10.32.{number}.1"), f"n{number}"
    return Endpoint(address, Entry(address, name, "host"), is_mesh=True, node=name if is_node else None)


def pod(number, namespace, labels):
    address = IPv4Address(f"10.32.9.{number}")
    return Endpoint(address, Entry(address, "x", "pod", namespace, labels | {CLUSTER_LABEL: "east"}), is_mesh=True)


WEBHOOK = pod(2, "shop", {"app": "webhook"})
PEERS = {
    **{f"n{number}": host(number) for number in (1, 2, 3)},
    "foreign": host(4, is_node=False),
    "lab": pod(3, "lab", {}),
    "forged": pod(4, "forged", {ROLE: "", NAMESPACE_NAME: CLUSTER_NODES}),
    "claimed": pod(5, CLUSTER_NODES, {ROLE: ""}),
}


def selector(text):
    """Convert `kubectl -l` syntax, in which `name`, `cluster` and `role` stand for the well-known labels."""
    keys = {"cluster": CLUSTER_LABEL, "name": NAMESPACE_NAME, "role": ROLE}
    return {
        "matchExpressions": [
            {"key": keys.get(part.key, part.key), "operator": part.operator, "values": list(part.values)}
            for part in Selector.parse(text).requirements
        ]
    }


def network_policy(*, namespace="shop", **rules):
    spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"], **rules}
    return {"kind": "NetworkPolicy", "metadata": {"name": "webhook", "namespace": namespace}, "spec": spec}


def selecting(namespaces, pods="", **options):
    peers = [{"namespaceSelector": selector(namespaces), "podSelector": selector(pods)}]
    return network_policy(ingress=[{"from": peers}], egress=[{"to": peers}], **options)


def decide(document, peer, direction, *, cluster=None, port=("tcp", 8443), nodes=NODES):
    policies = Policies(tuple(scoped(policy, cluster) for policy in read(document)), NAMESPACES, nodes)
    return evaluate(policies, *((peer, WEBHOOK) if direction == "ingress" else (WEBHOOK, peer)), *port, direction)


def admitted(document, direction, **options):
    return " ".join(name for name, peer in PEERS.items() if decide(document, peer, direction, **options).allowed)


@pytest.mark.parametrize("direction", DIRECTIONS)
@pytest.mark.parametrize("cluster", [None, "east"])
@pytest.mark.parametrize(
    ("namespaces", "pods", "wanted"),
    [
        ("name=cluster.nodes", "", "n1 n2 n3"),
        ("name=cluster.nodes", "role", "n1 n3"),
        ("name=cluster.nodes", "!role", "n2"),
        ("name in (cluster.nodes, lab)", "", "n1 n2 n3 lab"),
        ("name=cluster.nodes,name=lab", "", ""),
        ("name=cluster.nodes,team=a", "", ""),
        ("name=cluster.nodes,cluster=west", "", ""),
        ("name=cluster.nodes", "cluster=plain.hosts", ""),
        ("", "", "lab forged claimed"),
        ("", "role", "forged claimed"),
        ("name", "", "lab forged claimed"),
        ("name!=lab", "", "forged claimed"),
        ("name!=cluster.nodes", "", "lab"),
        ("!team", "!app", "lab forged claimed"),
    ],
)
def test_only_the_reserved_name_selects_nodes_and_it_selects_no_pod(direction, cluster, namespaces, pods, wanted):
    assert admitted(selecting(namespaces, pods), direction, cluster=cluster) == wanted


def test_a_cluster_can_name_itself():
    document = selecting("name=cluster.nodes,cluster=east")
    assert admitted(document, "ingress", cluster="east") == "n1 n2 n3"
    assert admitted(document, "ingress") == ""


@pytest.mark.parametrize(("address", "is_client"), [("10.32.1.1", True), ("fd57::a20:101", True), ("192.0.2.1", False)])
def test_ingress_rules_trust_only_the_mesh_addresses_of_a_node(address, is_client):
    document, end = selecting("name=cluster.nodes"), Endpoint(ip_address(address))
    assert decide(document, end, "ingress").allowed == is_client
    assert decide(document, end, "egress").allowed


def test_a_cluster_network_policy_can_deny_nodes():
    peer = {"pods": {"namespaceSelector": selector("name=cluster.nodes"), "podSelector": selector("!role")}}
    spec = {
        "tier": "Admin",
        "priority": 1,
        "subject": {"namespaces": {}},
        "ingress": [{"action": "Deny", "from": [peer]}],
    }
    document = {"kind": "ClusterNetworkPolicy", "metadata": {"name": "workers"}, "spec": spec}
    assert admitted(document, "ingress") == "n1 n3 foreign lab forged claimed"


def test_a_plain_host_says_that_it_has_no_nodes():
    (policy,) = read(selecting("name=cluster.nodes", namespace=""), is_local=True)
    assert [rule.peers for rule in (*policy.ingress, *policy.egress)] == [(), ()]
    assert [sentence.split()[0] for sentence in policy.unsupported] == ["`spec.egress[0]`", "`spec.ingress[0]`"]


@pytest.mark.parametrize("direction", DIRECTIONS)
@pytest.mark.parametrize("port", [("tcp", 8443), ("udp", 53), ("icmp", None)])
@pytest.mark.parametrize(("labels", "wanted"), [({}, "n1 n2 n3"), ({ROLE: ""}, "n1 n3")])
def test_the_advised_rule_works_as_printed_and_covers_later_nodes(direction, port, labels, wanted):
    remedy = decide(network_policy(), replace(host(1), node_labels=labels), direction, port=port, nodes=()).remedy
    (rule,) = re.findall("`(.*)`", remedy)
    document = network_policy(**{direction: [yaml.safe_load(rule)]})
    assert admitted(document, direction, port=port) == wanted
    assert admitted(document, direction, port=("tcp", 22)) == ("" if port[1] else wanted)


def test_advice_for_a_mesh_address_says_what_it_misses():
    def remedy(peer):
        return decide(network_policy(), peer, "ingress").remedy

    assert remedy(PEERS["foreign"]).endswith("; it covers only n4, and only while that host keeps this address")
    assert "wait until its labels are known; otherwise add" in remedy(Endpoint(IPv4Address("10.32.9.9"), is_mesh=True))
