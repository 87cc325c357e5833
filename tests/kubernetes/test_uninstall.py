"""The removal from a cluster: pods can still be deleted, nothing is left, and any network can be installed afterwards.

The CNI directories belong to another user than root, as Kubespray leaves them.
"""

import pytest

from tests.kubernetes.bridge import install_bridge
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import delete, start_pods, unanswered, web
from tests.kubernetes.product import NAMESPACE
from tests.kubernetes.reset import begin_uninstall, finish_uninstall, forget_everything, leftovers, wait_until_clean
from tests.kubernetes.waiting import wait_until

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


def test_nodes_become_clean_and_pods_can_be_deleted(mesh):
    cluster = mesh.cluster
    pods = start_pods(cluster, web("left", replicas=6))
    assert leftovers(cluster.nodes["n1"].machine), "the check finds everything while weavemesh runs"
    begin_uninstall(mesh)
    waiting = ("-n", NAMESPACE, "logs", "-l", "app.kubernetes.io/component=uninstall", "-c", "uninstall")
    wait_until(lambda: "waiting for" in cluster.kubectl(*waiting, check=False), what="the wait for the pods")
    # Pods in the mesh stay connected until they are deleted.
    assert not unanswered(pods, [pod.address for pod in pods])
    delete(cluster, web("left", replicas=6))
    assert not cluster.kubectl("get", "pods", "-o", "name")
    finish_uninstall(mesh)
    wait_until_clean(mesh)
    select = "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].status}"
    wait_until(lambda: "True" not in cluster.kubectl("get", "nodes", "-o", select), what="nodes without a network")
    install_bridge(cluster)
    cluster.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=110s")
    others = start_pods(cluster, web("other"))
    assert not unanswered(others, [pod.address for pod in others])
