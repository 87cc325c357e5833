"""`kubectl describe node`, the Events and the plugin tell what happens to a cluster in two clouds.

The tests share one cluster, and run in order.
"""

import json
import time
from functools import partial

import pytest

from tests.kubernetes.administrator import GUIDE
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.product import NAMESPACE, Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.release import released_image
from tests.kubernetes.waiting import wait_until
from tests.released.record import neighbour
from tests.toolkit.pages import blocks
from weavemesh.operations.status.node_condition import TYPE

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

ALL, FAR = ("n1", "n2", "n3"), "n2"
CUT = """
table inet wm_cut {
  chain forward {
    type filter hook forward priority filter - 10;
    tcp dport 6443 accept
    tcp sport 6443 accept
    iif "wan" drop
    oif "wan" drop
  }
}
"""


@pytest.fixture(scope="module")
def cluster(_can_run):
    images = [project_image(), released_image(neighbour())]
    with Cluster(NODES, name=cluster_name(), images=images, clouds=TWO_CLOUDS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster):
    annotate_endpoints(cluster)
    mesh = Mesh(cluster, "--own-node-policy", *cloud_options(cluster))
    mesh.install()
    mesh.wait()
    mesh.wait_for_peers(NODES)
    return mesh


def node(mesh, name):
    return json.loads(mesh.cluster.kubectl("get", "node", name, "-o", "json"))


def condition(mesh, name, kind=TYPE):
    return next((entry for entry in node(mesh, name)["status"]["conditions"] if entry["type"] == kind), {})


def wait_for_reason(mesh, reason, names=ALL):
    for name in names:
        wait_until(
            lambda name=name: condition(mesh, name).get("reason") == reason, seconds=240, what=f"{name}: {reason}"
        )


def shown(administrator, line):
    """The output of a command that may fail, without the breaks of lines."""
    began, printed = time.monotonic(), administrator.run(f"{line} 2>&1 || true")
    print(f"$ {line}  # {time.monotonic() - began:.1f} s\n{printed}")
    return " ".join(printed.split())


def metrics(mesh, name="n1"):
    return mesh.cluster.nodes[name].machine.run("curl", "-s", "http://127.0.0.1:6782/metrics").stdout.splitlines()


def cut_off_places(mesh):
    return [line for line in metrics(mesh) if line.startswith("weavemesh_place_live_tunnels") and line.endswith(" 0.0")]


def test_healthy_nodes_say_so_with_timestamps(mesh):
    wait_for_reason(mesh, "NoProblem")
    for kind in (TYPE, "NetworkUnavailable"):
        found = condition(mesh, FAR, kind)
        assert found["status"] == "False" and found["lastHeartbeatTime"] and found["lastTransitionTime"]
    assert not cut_off_places(mesh)


def test_a_cloud_that_is_cut_off_shows_everywhere(mesh, administrator):
    router, run = mesh.cluster.cloud_of(FAR).router, partial(shown, administrator)
    router.run("nft", "-f", "-", stdin=CUT)
    try:
        wait_for_reason(mesh, "peer-unreachable")
        described = run(f"kubectl describe node {FAR}")
        status = run("kubectl weavemesh status")
        run(f"kubectl weavemesh status --on {FAR}")
        assert f"{TYPE} True" in described and "Warning peer-unreachable" in described
        assert not node(mesh, FAR)["spec"].get("taints")
        assert "no answer within 5 s; the node is Ready" in status and "its agent reported peer-unreachable" in status
        assert "down" not in status and "forget" not in status
        assert cut_off_places(mesh)
    finally:
        router.nft("delete table inet wm_cut")
    wait_for_reason(mesh, "NoProblem")
    assert "Warning peer-unreachable" in run("kubectl get events --field-selector source=weavemesh")


def test_a_rebooted_node_without_its_agent_is_unknown(mesh, administrator):
    cluster, pod = mesh.cluster, mesh.agent_pod(FAR)
    cluster.end_node(FAR, keep_disk=True)
    cluster.kubectl("-n", NAMESPACE, "set", "image", pod, "agent=wm.test/missing:1")
    wait_until(lambda: condition(mesh, FAR, "Ready")["status"] == "Unknown", seconds=120, what="a dead node")
    assert "the node is not Ready" in shown(administrator, "kubectl weavemesh status")
    cluster.start_node(FAR)
    wait_until(
        lambda: f'weavemesh_node_condition_unknown{{node="{FAR}"}} 1.0' in metrics(mesh), seconds=120, what="the metric"
    )
    assert f"is Ready, and its condition {TYPE} is unknown" in shown(administrator, "kubectl weavemesh status")
    cluster.kubectl("-n", NAMESPACE, "delete", pod)
    mesh.wait()
    wait_for_reason(mesh, "NoProblem")
    wait_until(
        lambda: not any(line.startswith("weavemesh_node_condition") for line in metrics(mesh)),
        seconds=120,
        what="no unknown node",
    )


def test_a_node_that_goes_back_to_the_last_release_is_unknown(mesh, administrator):
    image = name_of(released_image(neighbour()))
    mesh.cluster.kubectl("-n", NAMESPACE, "set", "image", mesh.agent_pod("n3"), f"agent={image}")
    wait_for_reason(mesh, "AgentStopped", ["n3"])
    assert f"{TYPE} Unknown" in shown(administrator, "kubectl describe node n3")


def test_an_agent_needs_no_permission_for_events(mesh):
    kubectl = mesh.cluster.kubectl
    role = json.loads(kubectl("get", "clusterrole", "weavemesh", "-o", "json"))
    role["rules"] = [rule for rule in role["rules"] if rule["resources"] != ["events"]]
    kubectl("replace", "-f", "-", stdin=json.dumps(role))
    kubectl("-n", NAMESPACE, "delete", mesh.agent_pod("n3"))
    wait_for_reason(mesh, "NoProblem", ["n3"])
    wait_until(lambda: "creating an Event" in kubectl("-n", NAMESPACE, "logs", mesh.agent_pod("n3")), what="the log")
    assert mesh.status("n3")["ok"]


def test_the_guide_removes_the_conditions(mesh, administrator):
    mesh.cluster.kubectl("-n", NAMESPACE, "delete", "daemonset/weavemesh", "--cascade=foreground")
    (last_step,) = [block.text for block in blocks(GUIDE, "Uninstall") if TYPE in block.text]
    administrator.run(last_step)
    assert not any("weavemesh" in json.dumps(node(mesh, name)["status"]["conditions"]).lower() for name in ALL)
