"""The removal from a cluster: pods can still be deleted, nothing is left, and any network can be installed afterwards.

The CNI directories belong to another user than root, as Kubespray leaves them.
"""

import json
import re

import pytest

from tests.kubernetes.administrator import GUIDE
from tests.kubernetes.bridge import install_bridge, remove_bridge
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import RUNNING_S, delete, pods_of, start_pods, unanswered, web
from tests.kubernetes.product import NAMESPACE
from tests.kubernetes.reset import begin_uninstall, forget_everything, leftovers, wait_until_clean
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

INSTALLATIONS = 3


@pytest.fixture(scope="module")
def cluster(_can_run):
    with Cluster(NODES, name=cluster_name(), images=[project_image()], installer=INSTALLERS["kubespray"]) as cluster:
        yield cluster


def test_agents_that_start_at_the_same_time_create_one_new_mesh(mesh):
    founded = set()
    for number in range(INSTALLATIONS):
        if number:
            forget_everything(mesh)
            mesh.install()
            mesh.wait()
        statuses = [mesh.status(name) for name in mesh.cluster.nodes]
        (ring,) = {status["ipam"]["ring_id"] for status in statuses}
        wait_until(lambda ring=ring: set(mesh.rings().values()) == {ring}, what="the annotations of the nodes")
        assert all(status["ok"] for status in statuses)
        founded.add(ring)
    assert len(founded) == INSTALLATIONS


def test_the_wireguard_container_ends_on_a_sigterm_during_its_start(mesh):
    """The removal restarts this container just before its pod is deleted."""
    node, command = mesh.cluster.nodes["n2"].machine, "'weavemesh kubernetes [w]ireguard'"
    mesh.cluster.kubectl("-n", NAMESPACE, "delete", "pod", "-lapp.kubernetes.io/component=wireguard", "--wait=false")
    script = f"until pid=$(pgrep -f {command}); do :; done; kill $pid; echo $pid"
    pid = node.run("sh", "-ec", script, timeout_s=120).stdout.strip()
    wait_until(lambda: node.run("kill", "-0", pid, check=False).returncode, what="the end of the container")
    mesh.cluster.kubectl("-n", NAMESPACE, "wait", "--for=condition=Ready", "pods", "--all", "--timeout=110s")
    wait_until(lambda: all(mesh.status(name)["ok"] for name in mesh.cluster.nodes), what="the tunnels")


def uninstaller_log(cluster):
    """The output of the command in the guide."""
    (command,) = re.findall(r"`kubectl (-n weavemesh logs [^`]+=uninstall [^`]+)`", (PROJECT / GUIDE).read_text())
    return cluster.kubectl(*command.split(), check=False)


def start_uninstaller(mesh):
    """Start a pod in the mesh on each node, then the uninstaller. Returns the pods once it waits for them."""
    pods = start_pods(mesh.cluster, web("app"))
    assert leftovers(mesh.cluster.nodes["n1"].machine), "the check finds everything while weavemesh runs"
    begin_uninstall(mesh)

    def is_waiting():
        log = uninstaller_log(mesh.cluster)
        return all(f"default/{pod.name}" in log for pod in pods)

    wait_until(is_waiting, seconds=RUNNING_S, what="the wait for the pods")
    return pods


def follow_steps(administrator, *numbers):
    """Run these blocks of the guide's section."""
    for block in blocks(GUIDE, "Uninstall"):
        if block.number in numbers:
            administrator.run(block.text)


def wait_until_connected(cluster, *apps):
    pods = [pod for app in apps for pod in pods_of(cluster, app, count=NODES)]
    assert not unanswered(pods, [pod.address for pod in pods])


def test_the_order_of_the_guide_works_with_a_next_network_in_the_same_range(mesh, administrator):
    cluster = mesh.cluster
    pods = start_uninstaller(mesh)
    # Pods in the mesh stay connected until they are deleted.
    assert not unanswered(pods, [pod.address for pod in pods])
    follow_steps(administrator, 2)
    select = "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}"
    wait_until(lambda: "True" not in cluster.kubectl("get", "nodes", "-o", select), what="nodes without a network")
    install_bridge(cluster)
    # The pods work before the last steps.
    wait_until_connected(cluster, "app")

    # A next network may write the same condition, which must then stay.
    condition = {"type": "NetworkUnavailable", "status": "False", "reason": "BridgeIsUp", "message": "the bridge is up"}
    cluster.kubectl(
        "patch", "node/n1", "--subresource=status", "-p", json.dumps({"status": {"conditions": [condition]}})
    )
    assert "WeavemeshProblem" in cluster.kubectl("get", "nodes", "-o", "yaml")
    follow_steps(administrator, 3, 4)
    nodes = json.loads(cluster.kubectl("get", "nodes", "-o", "json"))["items"]
    remains = json.dumps([[node["metadata"], node["status"]["conditions"]] for node in nodes])
    assert "weavemesh" not in remains.lower()
    assert "BridgeIsUp" in remains
    delete(cluster, web("app"))
    remove_bridge(cluster)
    for node in cluster.nodes.values():
        node.machine.ip("link", "delete", "wmcni0")
    wait_until_clean(mesh)


def test_the_uninstaller_explains_a_next_network_that_came_too_early(mesh, administrator):
    cluster = mesh.cluster
    mesh.install()
    mesh.wait()
    start_uninstaller(mesh)
    install_bridge(cluster)
    first, *others = start_pods(cluster, web("new"))
    assert not any(first.answers(other.address) for other in others)
    assert "can stall" in uninstaller_log(cluster)
    # The remedy.
    follow_steps(administrator, 2)
    wait_until_connected(cluster, "app", "new")
