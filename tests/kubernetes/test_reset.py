"""The remedies for a node in the wrong mesh work as the agent prints them. The tests share one cluster, in order."""

from contextlib import suppress

import pytest

from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.pod import delete, start_pods, unanswered, web
from tests.kubernetes.product import NAMESPACE, READY_S, Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit.agent import SECRET_FILE
from tests.toolkit.lab import LabError
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

STATE = "/var/lib/weavemesh"


@pytest.fixture(scope="module")
def cluster(_can_run):
    with Cluster(2, name=cluster_name(), images=[project_image()]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster):
    mesh = Mesh(cluster)
    mesh.install()
    mesh.wait()
    mesh.wait_for_peers(2)
    return mesh


def peer_of(mesh, node):
    return mesh.status(node)["agent"]["name"]


def wait_for_new_peers(mesh, former):
    def are_new():
        with suppress(LabError):
            return all(peer_of(mesh, node) != peer for node, peer in former.items())
        return False

    wait_until(are_new, seconds=READY_S, what=f"new peers on {', '.join(former)}")
    mesh.wait()


def assert_new_pods_connect(cluster, *addresses):
    pods = start_pods(cluster, web("web"))
    assert not unanswered(pods, [*(pod.address for pod in pods), *addresses])
    delete(cluster, web("web"))


def set_variables(mesh, *variables):
    mesh.cluster.kubectl("-n", NAMESPACE, "set", "env", "daemonset/weavemesh", *variables)
    mesh.wait_for_rollout()


def test_commands_for_plain_hosts_leave_the_agent_alone(mesh):
    pid = mesh.agent_pid("n1")
    for line in ("down", "uninstall"):
        assert "on Kubernetes" in mesh.run_on_node("n1", *line.split()).stderr
    assert mesh.agent_pid("n1") == pid and mesh.is_ready("n1")


def test_a_node_that_is_reset_by_the_guide_joins_as_a_new_host(cluster, mesh, administrator):
    former = peer_of(mesh, "n1")
    (commands,) = blocks("docs/guides/nodes.md", "Reset a node")
    administrator.run(commands.text)
    wait_for_new_peers(mesh, {"n1": former})
    assert "identity.key" in cluster.nodes["n1"].machine.run("ls", f"{STATE}/former/1").stdout
    assert_new_pods_connect(cluster)


def test_all_nodes_create_a_new_mesh_after_a_reset(cluster, mesh, administrator):
    former, ring = {node: peer_of(mesh, node) for node in cluster.nodes}, mesh.status("n2")["ipam"]["ring_id"]
    administrator.run("kubectl weavemesh reset --on all")
    wait_for_new_peers(mesh, former)
    (new_ring,) = {mesh.status(node)["ipam"]["ring_id"] for node in cluster.nodes}
    assert new_ring != ring
    assert_new_pods_connect(cluster)


def test_the_cluster_moves_to_the_mesh_of_a_plain_host_and_outlives_it(cluster, mesh, administrator):
    host = cluster.add_host("outside")
    host.write_file(SECRET_FILE, mesh.secret)
    host.weavemesh("up")
    # A mesh that is in use is never given up by itself.
    host.weavemesh("expose")
    host.weavemesh("connect", cluster.nodes["n1"].address)
    ring, (own,) = host.status()["ipam"]["ring_id"], [peer for peer in host.status()["peers"] if peer["ourselves"]]

    def remedies():
        return [problem["remedy"] for problem in mesh.status("n1")["problems"] if problem["code"] == "other-mesh"]

    remedy = wait_until(remedies, what="the problem other-mesh")[0]
    assert (
        "WEAVEMESH_OBSERVER=yes and WEAVEMESH_TARGETS=HOST" in remedy and "`kubectl weavemesh reset --on all`" in remedy
    )
    set_variables(mesh, "WEAVEMESH_OBSERVER=yes", f"WEAVEMESH_TARGETS={host.status()['router']['own_endpoints'][0]}")
    former = {node: peer_of(mesh, node) for node in cluster.nodes}
    administrator.run("kubectl weavemesh reset --on all")
    wait_for_new_peers(mesh, former)
    assert {mesh.status(node)["ipam"]["ring_id"] for node in cluster.nodes} == {ring}
    assert_new_pods_connect(cluster, own["addresses"][0])

    host.weavemesh("reset")
    for variables in ((), ("WEAVEMESH_OBSERVER-", "WEAVEMESH_TARGETS-")):
        if variables:
            set_variables(mesh, *variables)
        former = peer_of(mesh, "n2")
        cluster.nodes["n2"].machine.run("touch", f"{STATE}/reset-requested")
        cluster.kubectl("-n", NAMESPACE, "delete", mesh.agent_pod("n2"))
        wait_for_new_peers(mesh, {"n2": former})
        assert mesh.status("n2")["ipam"]["ring_id"] == ring
        assert_new_pods_connect(cluster)
