"""The DaemonSets work with no more than they request, and the kubelet kills only an agent that hangs.

A limit that equals the request stands for a full node. The tests build on each other.
"""

import json

import pytest
import yaml

from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import apply, start_pods, web
from tests.kubernetes.product import MANIFESTS, NAMESPACE, ROLLOUT_S, Mesh
from tests.kubernetes.waiting import wait_until
from weavemesh.kube.manifest import render
from weavemesh.kube.node import KERNEL_WIREGUARD

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

VARIABLES = {"WEAVEMESH_PORT": "443", "WEAVEMESH_METRICS_ADDR": "none"}


@pytest.fixture(scope="module")
def mesh(_can_run):
    with Cluster(2, name=cluster_name(), images=[project_image()], installer=INSTALLERS["plain"]) as cluster:
        mesh = Mesh(cluster)
        objects = list(yaml.safe_load_all(render(mesh.manifest, variables=VARIABLES)))
        for daemon_set in (entry for entry in objects if entry["kind"] == "DaemonSet"):
            resources = daemon_set["spec"]["template"]["spec"]["containers"][0]["resources"]
            resources["limits"] = resources["requests"]
        apply(cluster, *objects)
        cluster.apply((MANIFESTS / "own-node.yaml").read_text())
        yield mesh


def pods(mesh, component):
    words = ("get", "pods", f"-lapp.kubernetes.io/component={component}", "-o", "json")
    return {
        pod["spec"].get("nodeName"): pod for pod in json.loads(mesh.cluster.kubectl("-n", NAMESPACE, *words))["items"]
    }


def restarts(mesh):
    return {node: pod["status"]["containerStatuses"][0]["restartCount"] for node, pod in pods(mesh, "agent").items()}


def health_listeners(mesh):
    return mesh.cluster.nodes["n1"].machine.run("ss", "-Hltn", "sport = :6788").stdout.split()[3::5]


def test_capped_agents_become_ready_and_connect_pods_at_port_443(mesh):
    mesh.wait_for_rollout()
    first, second = start_pods(mesh.cluster, web("web"))
    wait_until(lambda: first.answers(second.address), what="an answer through the tunnel")
    assert restarts(mesh) == {"n1": 0, "n2": 0}
    assert health_listeners(mesh) == ["127.0.0.1:6788"]


def test_only_a_hung_agent_is_killed(mesh):
    mesh.cluster.nodes["n2"].machine.run("kill", "-STOP", str(mesh.agent_pid("n2")))
    wait_until(lambda: restarts(mesh)["n2"], seconds=ROLLOUT_S, interval_s=5, what="the kubelet to kill the agent")
    # A slow start uses up the 25 warnings that the kubelet sends for a pod, so the probe's own warning may be missing.
    assert "failed liveness probe, will be restarted" in mesh.cluster.kubectl("-n", NAMESPACE, "get", "events")
    mesh.wait_for_rollout()
    assert restarts(mesh) == {"n1": 0, "n2": 1}


def test_the_label_removes_the_wireguard_pod_until_the_agent_corrects_it(mesh):
    """A node has this label without kernel WireGuard after it has booted another kernel."""
    machine, agent = mesh.cluster.nodes["n1"].machine, str(mesh.agent_pid("n1"))
    machine.run("kill", "-STOP", agent)
    mesh.cluster.kubectl("label", "node", "n1", f"{KERNEL_WIREGUARD}=true")
    wait_until(lambda: set(pods(mesh, "wireguard")) == {"n2"}, what="the pod to be deleted")
    machine.run("kill", "-CONT", agent)
    wait_until(lambda: set(pods(mesh, "wireguard")) == {"n1", "n2"}, what="the pod to return")
    wait_until(lambda: "wireguard-go" in machine.run("ss", "-Hlunp", "sport = :443").stdout, what="its socket")
