"""Helm changes the port of a cluster in two clouds, whose security group admits only the old one."""

import json

import pytest

from tests.kubernetes.administrator import CREATE_SECRET, GUIDE, Administrator
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import start_pods, unanswered, web
from tests.kubernetes.product import NAMESPACE, ROLLOUT_S, Mesh, annotate_endpoints
from tests.kubernetes.release import CHART, released_chart, released_image
from tests.kubernetes.waiting import wait_until
from tests.released.record import neighbour
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

RELEASE = neighbour()
(OVERRIDE,) = (block.text for block in blocks(GUIDE, "If a rollout stops"))


@pytest.fixture(scope="module")
def mesh(_can_run):
    """n1 and n3 have public addresses. n2 is behind a NAT, so its own port does not matter."""
    images = [project_image(), released_image(RELEASE)]
    with Cluster(3, name=cluster_name(), images=images, clouds=TWO_CLOUDS, installer=INSTALLERS["plain"]) as cluster:
        annotate_endpoints(cluster)
        yield Mesh(cluster)


@pytest.fixture(scope="module")
def administrator(mesh, tmp_path_factory):
    """The cluster runs the last release."""
    cluster, folder = mesh.cluster, tmp_path_factory.mktemp("administrator")
    administrator = Administrator(cluster, folder)
    networks = ",".join(cloud.network for cloud in cluster.clouds)
    values = f"apiServer={cluster.public_address('n1')},options.node-network={{{networks}}}"
    chart, image = released_chart(RELEASE, tmp_path_factory.mktemp("chart")), name_of(released_image(RELEASE))
    administrator.run(f"helm install weavemesh {chart} --set 'image={image},{values}'\n{CREATE_SECRET}")
    mesh.wait_for_rollout()
    mesh.wait_for_peers(3)
    return administrator


def upgrade(administrator, values):
    administrator.run(f"helm upgrade weavemesh {CHART} --reuse-values --set image={name_of(project_image())},{values}")


def change_port(mesh, administrator):
    """Start the bad rollout. A tunnel takes some seconds to leave the relay that an earlier one has put it on."""

    def are_all_direct():
        peers = [peer for node in mesh.cluster.nodes for peer in mesh.status(node)["peers"] if not peer["ourselves"]]
        return {(peer["via"], peer["tunnel"]) for peer in peers} == {("direct", "live")}

    wait_until(are_all_direct, seconds=ROLLOUT_S, interval_s=3, what="direct tunnels")
    upgrade(administrator, "options.port=7000")


def agents(mesh):
    selector = "app.kubernetes.io/component=agent"
    pods = json.loads(mesh.cluster.kubectl("-n", NAMESPACE, "get", "pods", "-l", selector, "-o", "json"))["items"]
    return {pod["metadata"]["name"]: pod for pod in pods}


def stopped_pod(mesh):
    """Wait for an agent's pod with the reason in its Events, and return its name and node."""

    def find():
        events = ("get", "events", "--field-selector=reason=RolloutStopped", "-o=jsonpath={..involvedObject.name}")
        return agents(mesh).keys() & mesh.cluster.kubectl("-n", NAMESPACE, *events).split()

    wait_until(find, seconds=ROLLOUT_S, what="a stopped rollout")
    (name,) = find()
    events = mesh.cluster.kubectl("-n", NAMESPACE, "describe", "pod", name).partition("Events:")[2]
    print(events, mesh.cluster.kubectl("-n", NAMESPACE, "get", "pods", "-o", "wide"))
    assert "no direct tunnel to n2" in events and "port 7000" in events
    assert sorted(ports(mesh).values()) == [6783, 7000], "the rollout has passed a node that lost its tunnel"
    pod = agents(mesh)[name]
    (container,) = pod["status"]["containerStatuses"]
    assert (container["started"], container["ready"], container["restartCount"]) == (True, False, 0)
    return name, pod["spec"]["nodeName"]


def ports(mesh):
    return {node: mesh.status(node)["agent"]["port"] for node in ("n1", "n3")}


def test_the_first_upgrade_stops_before_the_clouds_are_cut_apart_and_a_fix_rolls_out(mesh, administrator):
    change_port(mesh, administrator)
    name, node = stopped_pod(mesh)
    pods = start_pods(mesh.cluster, web("web"))
    assert node in {pod.node for pod in pods}
    wait_until(lambda: not unanswered(pods, [pod.address for pod in pods]), what="answers from all pods")
    print(mesh.run(node, "status", check=False))

    mesh.cluster.kubectl("-n", NAMESPACE, "delete", "pod", name)
    assert stopped_pod(mesh)[1] == node

    upgrade(administrator, "options.port=6783")
    mesh.wait_for_rollout()
    mesh.wait_for_peers(3)


def test_the_override_finishes_one_rollout_and_the_broken_mesh_can_be_fixed(mesh, administrator):
    change_port(mesh, administrator)
    stopped_pod(mesh)
    administrator.run(OVERRIDE)
    mesh.wait_for_rollout()
    assert set(ports(mesh).values()) == {7000}

    upgrade(administrator, "options.port=6783")
    mesh.wait_for_rollout()
    mesh.wait_for_peers(3)


def test_a_cloud_that_dies_opens_the_gate(mesh, administrator):
    change_port(mesh, administrator)
    name, _ = stopped_pod(mesh)
    mesh.cluster.end_node("n2", keep_disk=True)
    mesh.cluster.kubectl("-n", NAMESPACE, "wait", "--for=condition=Ready", f"pod/{name}", "--timeout=3m", timeout_s=200)
