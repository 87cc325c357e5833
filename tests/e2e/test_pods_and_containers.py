"""Policies between two clusters and a plain host, with real packets. The tests tell nodes what an API server would."""

import re
from types import SimpleNamespace

import msgspec
import pytest
import yaml

from tests.toolkit.agent import SECRET_FILE, undisturbed
from tests.toolkit.device import bring_up_device
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import DATABASE, apply, found_mesh
from tests.toolkit.node_agent import start_node, stop_node
from tests.toolkit.pages import blocks
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from weavemesh.mesh.directory.model import CLUSTER_LABEL, PodDetails

pytestmark = pytest.mark.root

PORT = 5432
MESH_FILE, CLUSTER_POLICY = (
    block.text.replace("shop", "demo")
    for block in blocks("docs/guides/network-policy.md", "Between pods and containers")
)
DENY = """
kind: ClusterNetworkPolicy
metadata: {name: all}
spec: {tier: Admin, priority: 1, subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: %s}]}]}
"""


def start(node, cluster):
    start_node(node, "192.0.2.1", WM_TEST_NODE=f"uid-{node.name}/{node.name}", WEAVEMESH_CLUSTER_NAME=cluster)


def add_pods(node, *names):
    """All pods claim to be in the cluster east."""
    pods = [node.add_pod(name) for name in names]
    details = (PodDetails("demo", name, {"app": name, CLUSTER_LABEL: "east"}, ()) for name in names)
    node.agent.ask(SET_PODS, PodsRequest(pods=tuple(details)))
    return pods


def add_container(host, name):
    container, addresses = host.add_container(name)
    return SimpleNamespace(reaches=container.reaches, ipv4=addresses[0], ipv6=addresses[1], machine=host)


@pytest.fixture(scope="module")
def mesh(module_lab):
    plain, east, west, laptop = module_lab.lan("plain", "east", "west", "laptop")
    found_mesh(plain)
    for node in (east, west):
        node.write_file(SECRET_FILE, plain.run("cat", SECRET_FILE).stdout)
        start(node, node.name)
    (near, pod), (far,) = add_pods(east, "web", "db"), add_pods(west, "web")
    db, web, tool = (add_container(plain, name) for name in ("db", "web", "tool"))
    clients = {"east": near, "west": far, "web": web, "tool": tool}
    return SimpleNamespace(plain=plain, east=east, west=west, laptop=laptop, db=db, pod=pod, clients=clients)


def why(client, server):
    return " ".join(server.machine.weavemesh("why", str(client.ipv4), str(server.ipv4), f"tcp/{PORT}").stdout.split())


def assert_admitted(mesh, server, *admitted):
    """Wait until exactly these clients reach the server in both address families, and `why` says the same."""

    def verdicts(name):
        client, seconds = mesh.clients[name], 10 if name in admitted else 0.3
        packets = (client.reaches(str(address), PORT, seconds=seconds) for address in (server.ipv4, server.ipv6))
        return {"ingress is allowed" in why(client, server), *packets}

    for name in mesh.clients:
        wait_until(lambda name=name: verdicts(name) == {name in admitted}, what=f"the verdict for {name}")


def test_the_mesh_file_admits_the_pods_that_it_names(mesh):
    apply(mesh.plain, DATABASE, "--yes")
    assert_admitted(mesh, mesh.db, "web")
    advice = re.search("rule for (.*?) and tcp", why(mesh.clients["west"], mesh.db))[1]
    apply(mesh.plain, DATABASE.replace("app=web", advice))
    assert_admitted(mesh, mesh.db, "west")
    assert "no node has: eats" in " ".join(apply(mesh.plain, MESH_FILE.replace("east", "eats")).stderr.split())
    assert "eats" in mesh.plain.weavemesh("status", check=False).stdout
    assert not apply(mesh.plain, MESH_FILE).stderr
    assert_admitted(mesh, mesh.db, "east")
    assert "database unchanged" in apply(mesh.plain, mesh.plain.weavemesh("apply", "--show").stdout).stdout


def test_a_deny_rule_for_all_namespaces_covers_pods(mesh):
    apply(mesh.plain, DENY % "{}", "--yes")
    assert_admitted(mesh, mesh.db)
    apply(mesh.plain, DENY % f"{{matchLabels: {{{CLUSTER_LABEL}: west}}}}")
    assert_admitted(mesh, mesh.db, "east", "web", "tool")


def test_a_cluster_admits_the_containers_and_devices_that_it_names(mesh):
    policy = msgspec.Raw(msgspec.json.encode(yaml.safe_load(CLUSTER_POLICY)))
    mesh.east.agent.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=(policy,), namespaces={"demo": {}}))
    assert_admitted(mesh, mesh.pod, "tool")
    assert f"rule for app=web,{CLUSTER_LABEL}=plain.hosts and" in why(mesh.clients["web"], mesh.pod)
    config = mesh.plain.weavemesh("device", "add", "laptop", "--label", "app=tool").stdout
    bring_up_device(mesh.laptop, re.sub("DNS = .*", "", config))
    wait_until(lambda: mesh.laptop.answers(str(mesh.pod.ipv4), seconds=1), what="the device's packets")


def test_restarts_lose_no_packet_and_a_renamed_cluster_loses_its_access(mesh):
    apply(mesh.plain, MESH_FILE.replace("ports: tcp/5432", ""), "--yes")
    assert_admitted(mesh, mesh.db, "east")
    with undisturbed(mesh.clients["east"], mesh.db):
        stop_node(mesh.east)
        mesh.plain.weavemesh("stop")
        mesh.plain.weavemesh("up")
        assert_admitted(mesh, mesh.db, "east")
        start(mesh.east, "east")
        assert_admitted(mesh, mesh.db, "east")
    stop_node(mesh.east)
    start(mesh.east, "north")
    assert_admitted(mesh, mesh.db)
