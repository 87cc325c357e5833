"""A control plane with an etcd member in each cloud is warned, locks itself out, and recovers as the guide says."""

import json
import re

import pytest

from tests.kubernetes.administrator import Administrator
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.kubeadm import TAINT
from tests.kubernetes.product import NAMESPACE, READY_S, Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.programs import program
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

RECOVERY = [block.text for block in blocks("docs/guides/nodes.md", "Recover a control plane that waits for the mesh")]
PKI = "/etc/kubernetes/pki/etcd"
ETCD_POD = "/etc/kubernetes/manifests/etcd.yaml"


def etcdctl(node, *arguments, check=True):
    keys = (f"--cacert={PKI}/ca.crt", f"--cert={PKI}/server.crt", f"--key={PKI}/server.key")
    return node.machine.run(program("etcdctl"), "--endpoints=https://127.0.0.1:2379", *keys, *arguments, check=check)


def has_quorum(node):
    return etcdctl(node, "endpoint", "health", check=False).returncode == 0


def add_etcd_member(cluster):
    """Do for etcd on n2 what `kubeadm join --control-plane` does. A second API server would only cost CPU time."""
    first, second = cluster.nodes.values()
    for path in (f"{PKI}/ca.crt", f"{PKI}/ca.key", "/etc/kubernetes/pki/ca.key"):
        second.machine.write_file(path, first.machine.run("cat", path).stdout)
    for name in ("etcd-server", "etcd-peer"):
        second.machine.run("kubeadm", "init", "phase", "certs", name, "--kubernetes-version=1.34.0")
    cluster.kubectl("label", "node", "n2", f"{TAINT}=")
    members = ",".join(f"{node.name}=https://{node.address}:2380" for node in (first, second))
    pod = first.machine.run("cat", ETCD_POD).stdout.replace(first.address, second.address).replace("=n1\n", "=n2\n")
    pod = re.sub(r"( +- --initial-cluster)=.*", rf"\1={members}\n\1-state=existing", pod)
    etcdctl(first, "member", "add", "n2", f"--peer-urls=https://{second.address}:2380")
    second.machine.write_file(ETCD_POD, pod)
    wait_until(lambda: has_quorum(second), seconds=READY_S, what="the second member of etcd")


@pytest.fixture
def mesh(_can_run):
    with Cluster(2, name=cluster_name(), images=[project_image()], clouds=TWO_CLOUDS) as cluster:
        annotate_endpoints(cluster)
        mesh = Mesh(cluster, *cloud_options(cluster))
        mesh.install()
        mesh.wait_for_rollout()
        mesh.wait_for_peers(2)
        yield mesh


def test_a_control_plane_in_two_clouds_is_warned_and_recovers_from_a_reboot(mesh, tmp_path):
    cluster = mesh.cluster

    def warned():
        return [node for node in cluster.nodes if "etcd-needs-mesh" in json.dumps(mesh.status(node)["problems"])]

    assert not warned()
    add_etcd_member(cluster)
    wait_until(lambda: warned() == ["n1", "n2"], seconds=READY_S, what="the warning")
    print(mesh.run_on_node("n1", "status").stdout)
    peer = mesh.status("n2")["agent"]["name"]

    cluster.end_node("n2", keep_disk=True)
    second = cluster.start_node("n2")
    wait_until(lambda: second.machine.processes("^etcd "), seconds=READY_S, what="etcd on n2")
    assert not any(has_quorum(cluster.nodes["n1"]) for _ in range(4))
    assert not mesh.is_ready("n2")

    administrator = Administrator(cluster, tmp_path)
    for commands in RECOVERY:
        print(administrator.run(commands))

    def has_own_agent():
        listed = cluster.kubectl("-n", NAMESPACE, "get", "pods", "--field-selector=spec.nodeName=n2", check=False)
        return "rescue" not in listed and listed.count(" 1/1 ") == len(listed.splitlines()) - 1 > 0

    wait_until(has_own_agent, seconds=READY_S, what="the DaemonSet's agent on n2")
    mesh.wait_for_peers(2)
    wait_until(lambda: all(map(has_quorum, cluster.nodes.values())), seconds=READY_S, what="both members of etcd")
    assert mesh.status("n2")["agent"]["name"] == peer
    print(mesh.run("n2", "status", check=False))
