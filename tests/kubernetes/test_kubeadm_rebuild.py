"""A node keeps its state as long as its cluster exists, and starts afresh in another one.

`kubeadm reset` leaves the state directory of weavemesh. The tests share one cluster, in the order of its life.
"""

import json
from contextlib import suppress
from dataclasses import replace
from functools import partial
from ipaddress import ip_address, ip_network

import pytest

from tests.kubernetes.administrator import CREATE_SECRET
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.cluster_policy import cluster_policy, install_kind
from tests.kubernetes.image import project_image
from tests.kubernetes.pod import apply, delete, get_from, look_up, start_pods, web
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit.device import FILE, bring_up_device
from tests.toolkit.office import NETWORK, PRINTER, office_behind, wait_for_answer

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

OTHER_RANGE = "10.64.0.0/12"
CLOSED_PORT = 36363
SPARE_NETWORK = "172.20.9.0/24"


@pytest.fixture(scope="module")
def cluster(_can_run):
    with Cluster(2, name=cluster_name(), images=[project_image()]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster, administrator):
    install_kind(cluster)
    administrator.follow_recipe("kubeadm")
    return wait_for_mesh(cluster)


@pytest.fixture(scope="module")
def laptop(mesh, administrator):
    """A device of n1. The nodes also get a route to an office behind n2. Only their disks record the two."""
    cluster = mesh.cluster
    laptop = cluster.add_host("laptop")
    office_behind(cluster.lab, cluster.nodes["n2"].machine)
    administrator.run(f"kubectl weavemesh route add {NETWORK} --via n2")
    bring_up_device(laptop, administrator.run("kubectl weavemesh --on n1 device add laptop --no-dns 2>/dev/null"))
    wait_for_answer(laptop)
    return laptop


def wait_for_mesh(cluster):
    mesh = Mesh(cluster)
    cluster.wait_for_nodes()
    mesh.wait()
    mesh.wait_for_peers(len(cluster.nodes))
    return mesh


def own_peer(mesh, node):
    return next(peer for peer in mesh.status(node)["peers"] if peer["ourselves"])


def listed(mesh, node, subject):
    return json.loads(mesh.run_on_node(node, subject, "list", "--json").stdout)


def identities(mesh):
    """The peer and the ring of the first two nodes."""
    return {(own_peer(mesh, name)["name"], mesh.rings()[name]) for name in ("n1", "n2")}


def restart_agents(mesh):
    mesh.cluster.kubectl("-n", NAMESPACE, "rollout", "restart", "daemonset/weavemesh")
    mesh.wait_for_rollout()


def assert_pods_work(cluster, app):
    """A pod on each node reaches the others and CoreDNS. Returns the pods."""
    pods = start_pods(cluster, web(app))
    for pod in pods:
        for other in pods:
            wait_until(partial(pod.reaches, other.address), what=f"an answer from {other.node} to {pod.node}")
        wait_until(partial(look_up, cluster, pod, "kubernetes.default.svc.cluster.local"), what=f"DNS on {pod.node}")
    return pods


def assert_nodes_know_each_other(mesh, pods):
    """Rules for `nodes` and gateways of routes work only among nodes that agree on the ID of their cluster."""
    cluster = mesh.cluster
    addresses = [own_peer(mesh, name)["addresses"][0] for name in cluster.nodes]

    def reached(seconds):
        return [pod.network.reaches(address, CLOSED_PORT, seconds=seconds) for pod in pods for address in addresses]

    wait_until(lambda: all(reached(5)), what="the mesh addresses of the nodes to answer")
    protocols = [{"tcp": {"destinationPort": {"number": CLOSED_PORT}}}]
    rule = {"action": "Deny", "to": [{"nodes": {}}], "protocols": protocols}
    policy = cluster_policy("nodes", {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": [rule]})
    apply(cluster, policy)
    wait_until(lambda: not any(reached(1)), what="the mesh addresses of all nodes to be denied")
    delete(cluster, policy)
    for node, gateway in (("n1", "n3"), ("n3", "n1")):
        mesh.run(node, "route", "add", SPARE_NETWORK, "--via", gateway)
        mesh.run(node, "route", "remove", SPARE_NETWORK)


def serves(pod, laptop):
    """A ping would prove nothing, because a pod of a new mesh can have the device's own address."""
    with suppress(OSError):
        return get_from(laptop, pod.address, "/hostname") == pod.name
    return False


def assert_nothing_is_lost(mesh, laptop, pods, before):
    wait_until(lambda: identities(mesh) == before, what="the former peers and ring")
    for pod in pods:
        wait_until(partial(serves, pod, laptop), what=f"the pod on {pod.node} to answer the device")
        wait_for_answer(pod, PRINTER)


def rebuild(cluster, installer=None):
    first, *workers = cluster.nodes.values()
    cluster.kubeadm.reset(first, *workers)
    cluster.kubeadm.init(installer)
    cluster.kubeadm.join(*workers)
    cluster.kubeadm.remove_taint()


def test_a_deleted_config_map_loses_nothing_and_a_new_node_still_belongs_to_the_cluster(cluster, mesh, laptop):
    pods, before = assert_pods_work(cluster, "first"), identities(mesh)
    cluster.kubectl("-n", NAMESPACE, "delete", "configmap", "weavemesh")
    restart_agents(mesh)
    cluster.start_node("n3")
    wait_for_mesh(cluster)
    assert_nothing_is_lost(mesh, laptop, pods, before)
    assert_nodes_know_each_other(mesh, assert_pods_work(cluster, "first"))
    assert len(set(mesh.rings().values())) == 1


def test_a_restored_backup_of_etcd_loses_nothing(cluster, mesh, laptop):
    pods, before = assert_pods_work(cluster, "first")[:2], identities(mesh)
    cluster.kubeadm.back_up_etcd("/var/backups/etcd.db")
    cluster.kubectl("create", "configmap", "after-the-backup")
    cluster.kubeadm.restore_etcd("/var/backups/etcd.db")
    assert not cluster.kubectl("get", "configmap", "after-the-backup", "--ignore-not-found")
    # The documentation of Kubernetes advises this after a restore.
    for node in cluster.nodes.values():
        node.machine.run("/usr/local/sbin/systemctl", "restart", "kubelet")
    assert_nothing_is_lost(mesh, laptop, pods, before)
    restart_agents(mesh)
    wait_for_mesh(cluster)
    assert_nothing_is_lost(mesh, laptop, pods, before)
    assert_pods_work(cluster, "restored")


def test_a_rebuilt_cluster_with_a_new_secret_inherits_nothing(cluster, mesh, laptop, administrator):
    """n1 and n2 have the state of the old cluster, and n3 has a new disk."""
    before = identities(mesh)
    if "n3" in cluster.nodes:
        cluster.end_node("n3", keep_disk=False)
    rebuild(cluster)
    cluster.start_node("n3")
    install_kind(cluster)
    administrator.follow_recipe("kubeadm")
    wait_for_mesh(cluster)
    pods = assert_pods_work(cluster, "rebuilt")
    # The device would try its former session for some time before it begins a handshake.
    laptop.run("wg-quick", "down", FILE)
    bring_up_device(laptop, laptop.run("cat", FILE).stdout)
    assert not [pod.node for pod in pods if serves(pod, laptop)]
    # n2 is in the office's network, so its pods need no route.
    assert [pod.node for pod in pods if pod.answers(PRINTER)] == ["n2"]
    for name in cluster.nodes:
        assert not listed(mesh, name, "route") and not listed(mesh, name, "device")
    assert set().union(*before).isdisjoint(set().union(*identities(mesh)))
    assert_nodes_know_each_other(mesh, pods)
    wait_until(lambda: all(mesh.status(name)["ok"] for name in cluster.nodes), what="all nodes to be well")


def test_a_cluster_can_be_rebuilt_with_another_range(cluster, mesh, administrator):
    former = ip_network(cluster.installer.pod_range)
    rebuild(cluster, replace(cluster.installer, pod_range=OTHER_RANGE))
    administrator.run(f"weavemesh manifest --ipalloc-range {OTHER_RANGE} | kubectl apply -f -\n{CREATE_SECRET}")
    wait_for_mesh(cluster)
    assert all(ip_address(pod.address) in ip_network(OTHER_RANGE) for pod in assert_pods_work(cluster, "other"))
    for node in cluster.nodes.values():
        assert not node.machine.ip("route", "show", "table", "all", "root", str(former))
    wait_until(lambda: all(mesh.status(name)["ok"] for name in cluster.nodes), what="all nodes to be well")
