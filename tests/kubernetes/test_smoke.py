"""The main job on one cluster: two clouds, set up like k3s, which brings no CNI plugins. CI runs this file."""

import json
from functools import partial

import pytest

from tests.kubernetes.clouds import TWO_CLOUDS, Rule
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import (
    CLIENT_PAGE,
    apply,
    cluster_ip,
    only_from,
    service,
    start_pods,
    wait_until_service,
    web,
)
from tests.kubernetes.product import NAMESPACE, Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.reaching import api_answers, try_get
from tests.kubernetes.waiting import wait_until
from tests.toolkit.device import FILE, bring_up_device
from tests.toolkit.office import NETWORK, PRINTER, office_behind, wait_for_answer
from tests.toolkit.pings import every_ping_answered

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

METRICS_PORT = 6782


@pytest.fixture(scope="module")
def cluster(_can_run):
    """n1 runs the control plane. It and n3 have 1:1 NATs and a security group. n2 is behind the other cloud's NAT."""
    images = [project_image()]
    with Cluster(NODES, name=cluster_name(), images=images, installer=INSTALLERS["k3s"], clouds=TWO_CLOUDS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster, administrator):
    annotate_endpoints(cluster)
    administrator.follow_recipe("k3s", *cloud_options(cluster))
    mesh = Mesh(cluster)
    mesh.wait_for_rollout()
    mesh.wait_for_peers(NODES)
    return mesh


@pytest.fixture(scope="module")
def pods(mesh):
    """A server in one cloud, a client in the other, and a stranger on the server's node."""
    placed = {"server": "n2", "client": "n3", "stranger": "n2"}
    servers = [web(name, replicas=1, node=node) for name, node in placed.items()]
    return start_pods(mesh.cluster, *servers, service("server"))


def path_to(mesh, node, other):
    return next((peer["via"], peer["tunnel"]) for peer in mesh.status(node)["peers"] if peer["nickname"] == other)


def test_the_clouds_have_a_direct_tunnel(mesh):
    wait_until(lambda: path_to(mesh, "n2", "n3") == path_to(mesh, "n3", "n2") == ("direct", "live"), what="the tunnel")


def test_a_service_works_across_the_clouds(cluster, pods):
    server, client, _ = pods
    address = cluster_ip(cluster, "server")
    wait_until_service(client, address, {server.name})
    assert client.get(address, CLIENT_PAGE, port=80) == client.address


def test_pods_and_hosts_of_both_clouds_reach_the_api_server(cluster, pods):
    """Its Service leads to the public address of n1, as with k3s."""
    for place in (*(pod.network for pod in pods), *(node.machine for node in cluster.nodes.values())):
        wait_until(partial(api_answers, cluster, place), what=f"the API server to answer {place}")


def test_pods_and_hosts_reach_another_port_of_the_far_nodes(cluster, pods):
    """The port is that of the agents' metrics."""
    for pod in pods[:2]:
        for place in (pod.network, cluster.nodes[pod.node].machine):
            for node in cluster.nodes.values():
                metrics = partial(try_get, place, node.address, "/metrics", port=METRICS_PORT)
                assert "weavemesh_peer_live" in wait_until(metrics, what=f"{node.name} to answer {place}")


def test_a_policy_admits_only_the_client(cluster, pods):
    server, client, stranger = pods
    address = cluster_ip(cluster, "server")
    wait_until_service(stranger, address, {server.name})
    apply(cluster, only_from("server", "client"))
    wait_until(lambda: not stranger.reaches(address, port=80), what="the stranger to be denied")
    wait_until(lambda: client.reaches(address, port=80), what="the client to be allowed")
    assert not stranger.reaches(address, port=80)


def test_kubectl_reaches_nodes_behind_nats(mesh, pods, administrator):
    wait_until(lambda: "Nodes: 1 through the mesh" in mesh.run_on_node("n1", "status").stdout, what="the far node")
    for pod in pods:
        assert "serving at port" in administrator.run(f"kubectl logs {pod.name}")
    lines = [json.loads(line) for line in administrator.run("kubectl weavemesh status --json").splitlines()]
    assert {line["host"]: line["answer"]["ok"] for line in lines} == dict.fromkeys(mesh.cluster.nodes, True)


def test_a_device_reaches_a_service_under_its_policy_and_a_routed_network(cluster, pods, administrator):
    _, client, _ = pods
    laptop, url = cluster.add_host("laptop"), f"http://{cluster_ip(cluster, 'server')}"
    # The guide for devices asks for this port.
    cluster.cloud_of("n1").allow([Rule("6787", "udp", [cluster.internet.address(laptop)])])
    office_behind(cluster.lab, cluster.nodes["n2"].machine)
    administrator.run(f"kubectl weavemesh route add {NETWORK} --via n2")
    wait_for_answer(client)
    for app, is_allowed in (("client", True), ("stranger", False)):
        add = f"kubectl weavemesh --on n1 device add laptop --no-dns --label app={app} 2>/dev/null"
        bring_up_device(laptop, administrator.run(add))
        wait_for_answer(laptop)
        fetch = ("curl", "-s", "--noproxy", "*", "-m", "60" if is_allowed else "2", url)
        assert (laptop.run(*fetch, check=False, timeout_s=90).returncode == 0) == is_allowed
        laptop.run("wg-quick", "down", FILE)
        administrator.run("kubectl weavemesh --on n1 device remove laptop")


def test_a_rolling_update_that_adds_a_route_option_loses_no_packet(mesh, pods):
    server, client, _ = pods
    before = {mesh.agent_pod(name) for name in mesh.cluster.nodes}
    with every_ping_answered(client, server.address, PRINTER):
        mesh.cluster.kubectl("-n", NAMESPACE, "set", "env", "daemonset/weavemesh", f"WEAVEMESH_ROUTE={NETWORK}=n2")
        mesh.wait_for_rollout()
        mesh.wait_for_peers(NODES)
    assert before.isdisjoint(mesh.agent_pod(name) for name in mesh.cluster.nodes)
    assert "serving at port" in mesh.cluster.kubectl("logs", server.name)
    assert [route["sources"] for route in mesh.status("n3")["routes"]] == [["option"]]


def test_a_node_invites_a_plain_host_and_refuses_to_expel(mesh, pods):
    host = mesh.cluster.add_host("host9")
    invited = json.loads(mesh.run_on_node("n1", "invite", "--json").stdout)
    host.weavemesh("up", "--invitation", invited["invitation"], *invited["options"])
    wait_until(lambda: host.answers(pods[1].address, seconds=1), what="a pod behind a NAT")
    refused = mesh.run_on_node("n1", "expel", "host9", "--keep=n2,n3", "--yes")
    assert refused.returncode == 1 and "on Kubernetes" in refused.stderr
