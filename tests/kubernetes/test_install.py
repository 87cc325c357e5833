"""The installation on three nodes: one mesh, connections between all pods, and unchanged rules of other programs."""

import json
import re

import pytest

from tests.kubernetes.cluster import NODES
from tests.kubernetes.network import GATEWAY
from tests.kubernetes.pod import WEB_PORT, apply, pods_of, service, start_pods, unanswered, web
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

DNS_PODS = 2
FOREIGN_RULES = """
table inet admin {
  set friends { type ipv4_addr; elements = { 192.0.2.7 }; }
  chain input { type filter hook input priority filter; policy accept; ip saddr 203.0.113.9 counter drop; }
  chain forward { type filter hook forward priority filter; policy accept; ip daddr 203.0.113.9 drop; }
}
"""
OWN_TABLE = re.compile(r"^table \S+ weavemesh\S* \{[^\n]*\n.*?^\}\n", re.MULTILINE | re.DOTALL)
KUBERNETES_RULE = re.compile(r"KUBE-|CNI-|^#|^COMMIT|^\*")


@pytest.fixture(scope="module")
def firewalls(cluster):
    """Add firewall rules to each node. Returns them as they are before the installation."""
    before = {}
    for name, node in cluster.nodes.items():
        node.machine.run("nft", "-f", "-", stdin=FOREIGN_RULES)
        node.machine.run("iptables", "-A", "INPUT", "-s", "203.0.113.10", "-j", "DROP")
        before[name] = foreign_rules(node.machine)
    return before


@pytest.fixture(scope="module")
def web_pods(firewalls, mesh):
    assert firewalls
    mesh.cluster.kubeadm.wait_for_dns()
    return start_pods(mesh.cluster, web("all", replicas=12), service("all"))


def foreign_rules(machine):
    """All rules except those of weavemesh, kube-proxy and the kubelet."""
    admin = machine.run("nft", "list", "table", "inet", "admin").stdout
    saved = machine.run("iptables-save").stdout
    return admin + "\n".join(line for line in saved.splitlines() if not KUBERNETES_RULE.search(line) and "-A" in line)


def count_pods(mesh):
    return sum(len(mesh.status(name)["pods"]) for name in mesh.cluster.nodes)


def test_without_the_secret_the_agents_wait_and_kubectl_describe_says_why(cluster, firewalls):
    assert firewalls
    mesh = Mesh(cluster)
    documents = mesh.manifest.split("---\n")
    cluster.apply("---\n".join(one for one in documents if "kind: Secret\n" not in one))
    select = ("-n", NAMESPACE, "describe", "pods", "-l", "app.kubernetes.io/component=agent")
    wait_until(lambda: 'secret "weavemesh" not found' in cluster.kubectl(*select), what="the event")
    cluster.kubectl("delete", "namespace", NAMESPACE)


def test_all_nodes_become_ready_in_one_mesh(mesh, web_pods):
    assert web_pods
    rings = mesh.rings()
    assert len(rings) == NODES and len(set(rings.values())) == 1 and all(rings.values())
    nodes = json.loads(mesh.cluster.kubectl("get", "nodes", "-o", "json"))["items"]
    for node in nodes:
        conditions = {one["type"]: one["status"] for one in node["status"]["conditions"]}
        assert conditions["Ready"] == "True" and conditions["NetworkUnavailable"] == "False"
        assert node["metadata"]["annotations"]["weavemesh.io/address"]
    assert json.loads(mesh.cluster.kubectl("-n", NAMESPACE, "get", "configmap", "weavemesh", "-o", "json"))["data"]


def test_the_status_in_any_agent_pod_shows_the_whole_mesh(mesh, web_pods):
    status = mesh.cluster.kubectl("-n", NAMESPACE, "exec", "ds/weavemesh", "--", "weavemesh", "status")
    assert "all is well" in status and all(f"\n{name} " in status for name in mesh.cluster.nodes)
    assert count_pods(mesh) == len(web_pods) + DNS_PODS


def test_every_pod_reaches_every_pod_and_every_host(mesh, web_pods):
    assert {pod.node for pod in web_pods} == set(mesh.cluster.nodes)
    assert len({pod.address for pod in web_pods}) == len(web_pods)
    hosts = [node.address for node in mesh.cluster.nodes.values()]
    assert not unanswered(web_pods, [*(pod.address for pod in web_pods), *hosts, GATEWAY])


def test_every_pod_reaches_the_api_server_through_its_service(mesh, web_pods):
    address = mesh.cluster.installer.api_service_ip
    for pod in web_pods:
        found = pod.run("openssl", "s_client", "-connect", f"{address}:443", timeout_s=20)
        assert "kube-apiserver" in found.stdout, f"{pod.name}: {found.stderr}"


def test_the_rules_of_other_programs_are_unchanged(mesh, firewalls, web_pods):
    assert web_pods
    for name, before in firewalls.items():
        machine = mesh.cluster.nodes[name].machine
        assert foreign_rules(machine) == before
        # All rules of weavemesh are in its own tables.
        others = OWN_TABLE.sub("", machine.run("nft", "list", "ruleset").stdout)
        assert "weavemesh" not in others and "wm0" not in others
        assert "weavemesh" not in machine.run("iptables-save").stdout


def test_the_addresses_of_deleted_pods_become_free(mesh, web_pods):
    mesh.cluster.kubectl("scale", "deployment/all", "--replicas=0")
    wait_until(lambda: count_pods(mesh) == DNS_PODS, what="the addresses of the pods to be free")
    mesh.cluster.kubectl("scale", "deployment/all", f"--replicas={len(web_pods)}")
    again = pods_of(mesh.cluster, "all", count=len(web_pods))
    assert not unanswered(again[:1], [pod.address for pod in again])
    apply(mesh.cluster, web("all", replicas=0))


def known(mesh, node, pod):
    """What a node knows of a pod: its namespace, labels and ports."""
    names = json.loads(mesh.run_on_node(node, "ps", "--all", "--json", pod.name).stdout)
    return [
        (one["namespace"], one["labels"].get("app"), one["ports"]) for one in names if pod.address in one["addresses"]
    ]


def test_nodes_know_labels_and_ports_of_all_pods(mesh):
    """Each agent watches only the pods of its own node."""
    shop = web("shop")
    shop["spec"]["template"]["spec"]["containers"][0]["ports"][0]["name"] = "http"
    pods = start_pods(mesh.cluster, shop)
    for node in mesh.cluster.nodes:
        for pod in pods:
            wanted = [("default", "shop", [["http", "TCP", WEB_PORT]])]
            wait_until(lambda n=node, p=pod, w=wanted: known(mesh, n, p) == w, what=f"{pod.name} on {node}")
    mesh.cluster.kubectl("label", "pod", pods[0].name, "app=sold", "--overwrite")
    wait_until(lambda: known(mesh, pods[1].node, pods[0])[0][1] == "sold", what="the changed label on another node")
