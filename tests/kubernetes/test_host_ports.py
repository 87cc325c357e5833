"""Host ports on a dual-stack cluster whose nodes have no CNI plugins. n1 has only iptables, n2 only nft, n3 neither."""

import json
import socket
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import WEB_PORT, apply, delete, only_from, start_pods, web
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.reaching import try_get
from tests.kubernetes.reset import begin_uninstall, finish_uninstall, wait_until_clean
from tests.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

HOST_PORT = 8090
RANGE6 = "fd00:10:32::/56"
PORTMAP, CONFIGURATION = "/opt/cni/bin/portmap", "/etc/cni/net.d/10-weavemesh.conflist"
MISSING = {"n1": ["nft"], "n2": ["iptables", "ip6tables"], "n3": ["nft", "iptables", "ip6tables"]}


def file_on(cluster, node, path):
    return Path(f"/proc/{cluster.nodes[node].machine.init_pid}/root{path}")


def remove_tools(cluster, node):
    for tool in MISSING[node]:
        cluster.nodes[node].machine.run("mv", f"/usr/sbin/{tool}", f"/usr/sbin/wm-{tool}")


def restore_tools(cluster, node):
    for tool in MISSING[node]:
        with suppress(FileNotFoundError):
            file_on(cluster, node, f"/usr/sbin/wm-{tool}").rename(file_on(cluster, node, f"/usr/sbin/{tool}"))


@pytest.fixture(scope="module")
def cluster(_can_run):
    """kubeadm runs kube-proxy in a pod, so that needs no tools on the nodes."""
    installer = replace(INSTALLERS["kubeadm"], plugins=(), pod_range6=RANGE6, service_range6="fd00:10:96::/112")
    with Cluster(NODES, name=cluster_name(), images=[project_image()], installer=installer) as cluster:
        for node in cluster.nodes:
            remove_tools(cluster, node)
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster):
    mesh = Mesh(cluster, f"--ipalloc-range6={RANGE6}")
    mesh.install()
    mesh.wait()
    mesh.wait_for_peers(NODES)
    return mesh


@pytest.fixture
def published(mesh):
    """A pod for each node, with a host port for TCP and UDP. The test starts them."""
    daemon_set = web("published", host_port=HOST_PORT)
    ports = daemon_set["spec"]["template"]["spec"]["containers"][0]["ports"]
    ports.append(ports[0] | {"protocol": "UDP"})
    yield daemon_set
    delete(mesh.cluster, daemon_set)


def answers(cluster, node):
    """What a machine outside the cluster gets from the host port, over IPv4 and IPv6."""
    addresses = cluster.nodes[node].address, cluster.nodes[node].address6
    return [try_get(cluster.network.machine, address, "/hostname", port=HOST_PORT) for address in addresses]


def wait_until_published(cluster, pod):
    wait_until(lambda: answers(cluster, pod.node) == [pod.name] * 2, what=f"the host port of {pod.node}")


def problems(mesh, node):
    return [problem["code"] for problem in mesh.status(node)["problems"]]


def restart_agents(mesh):
    mesh.cluster.kubectl("-n", NAMESPACE, "delete", "pods", "-lapp.kubernetes.io/component=agent")
    mesh.wait_for_rollout()
    mesh.wait()


def test_either_tool_publishes_ports_and_policies_apply_to_them(cluster, published):
    *pods, stranger = start_pods(cluster, published)
    for pod in pods:
        wait_until_published(cluster, pod)
        for client in (pod, stranger):
            assert client.get(cluster.nodes[pod.node].address, "/hostname", port=HOST_PORT) == pod.name
    policy = only_from("published", "nobody")
    apply(cluster, policy)
    for pod in pods:
        wait_until(lambda pod=pod: answers(cluster, pod.node) == ["", ""], what="the policy")
    delete(cluster, policy)
    for pod in pods:
        wait_until_published(cluster, pod)


def test_a_steady_udp_flow_reaches_the_pod_that_replaces_another(cluster, published):
    new_socket = partial(socket.socket, type=socket.SOCK_DGRAM)

    def send(node):
        client.sendto(b"hello", (cluster.nodes[node].address, HOST_PORT))

    def arrives(server, node):
        send(node)
        with suppress(TimeoutError):
            return server.recv(100)

    with cluster.network.machine.call(new_socket) as client:
        for _ in range(2):
            for pod in start_pods(cluster, published)[:2]:
                with pod.network.call(new_socket) as server:
                    server.bind(("", WEB_PORT))
                    server.settimeout(1)
                    wait_until(partial(arrives, server, pod.node), what=f"a datagram on {pod.node}")
            delete(cluster, published)
            send("n1")
            send("n2")


def test_pods_from_before_the_installation_of_portmap_can_be_deleted(mesh, published):
    cluster = mesh.cluster
    # This is how releases up to 0.6.0 leave such a node.
    for node in cluster.nodes:
        config = json.loads(file_on(cluster, node, CONFIGURATION).read_text())
        file_on(cluster, node, CONFIGURATION).write_text(json.dumps(config | {"plugins": config["plugins"][:1]}))
        file_on(cluster, node, PORTMAP).unlink()
    start_pods(cluster, published)
    restart_agents(mesh)
    for node in cluster.nodes:
        wait_until(lambda node=node: "portmap" in file_on(cluster, node, CONFIGURATION).read_text(), what="the chain")
    assert answers(cluster, "n1") == ["", ""]
    delete(cluster, published)
    for pod in start_pods(cluster, published)[:2]:
        wait_until_published(cluster, pod)


def test_a_node_with_neither_tool_runs_the_pod_and_reports_its_port(mesh, published):
    cluster = mesh.cluster
    # An earlier test may have left this file, and the report must also come for the node's first such pod.
    file_on(cluster, "n3", "/run/weavemesh/portmap-skipped").unlink(missing_ok=True)
    client, _, pod = start_pods(cluster, published)
    assert client.get(pod.address, "/hostname") == pod.name
    wait_until(lambda: problems(mesh, "n3") == ["cni-plugin-missing"], what="the problem")
    assert "neither iptables nor nft" in " ".join(mesh.run_on_node("n3", "status").stdout.split())
    wait_until(lambda: problems(mesh, "n1") == problems(mesh, "n2") == [], what="the other nodes to be well")
    # The remedy.
    restore_tools(cluster, "n3")
    delete(cluster, published)
    wait_until_published(cluster, start_pods(cluster, published)[2])
    wait_until(lambda: problems(mesh, "n3") == [], what="the end of the problem")


def test_only_our_own_portmap_is_replaced_and_removed(mesh):
    cluster = mesh.cluster
    ours, theirs = file_on(cluster, "n1", PORTMAP).read_bytes(), Path("/usr/lib/cni/portmap").read_bytes()
    file_on(cluster, "n1", PORTMAP).write_bytes(theirs)
    file_on(cluster, "n2", PORTMAP).write_bytes(ours + b"another release")
    restart_agents(mesh)
    assert [file_on(cluster, node, PORTMAP).read_bytes() for node in cluster.nodes] == [theirs, ours, ours]
    for node in cluster.nodes:
        restore_tools(cluster, node)
    begin_uninstall(mesh)
    cluster.kubectl("-n", "kube-system", "delete", "deployment", "coredns")
    finish_uninstall(mesh)
    wait_until_clean(mesh)
    assert [node for node in cluster.nodes if file_on(cluster, node, PORTMAP).exists()] == ["n1"]
    assert file_on(cluster, "n1", PORTMAP).read_bytes() == theirs
