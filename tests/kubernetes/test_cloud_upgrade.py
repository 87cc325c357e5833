"""A cluster of cloud machines runs the last release, and gets the recipe's manifest in a rolling update."""

import pytest

from tests.kubernetes.administrator import CREATE_SECRET
from tests.kubernetes.cloud_recipe import INSTALL, NODES, STEP_S, created_by_recipe
from tests.kubernetes.leaks import Wires
from tests.kubernetes.product import NAMESPACE, Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.release import released_image, released_manifest
from tests.kubernetes.waiting import wait_until
from tests.kubernetes.workloads import CHECKS, Workloads
from tests.released.record import neighbour
from tests.toolkit.pings import every_ping_answered

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

RELEASE = neighbour()


@pytest.fixture(scope="module")
def created(_can_run, tmp_path_factory):
    with created_by_recipe(tmp_path_factory.mktemp("administrator"), images=[released_image(RELEASE)]) as created:
        yield created


@pytest.fixture(scope="module")
def mesh(created):
    """The release, with the options of the recipe."""
    cluster, administrator = created
    annotate_endpoints(cluster)
    cluster.apply(released_manifest(RELEASE, "--own-node-policy", *cloud_options(cluster)))
    administrator.run(CREATE_SECRET)
    mesh = Mesh(cluster)
    mesh.wait_for_rollout()
    mesh.wait_for_peers(NODES)
    return mesh


@pytest.fixture(scope="module")
def workloads(mesh, created, tmp_path_factory):
    return Workloads(mesh.cluster, created[1], tmp_path_factory.mktemp("workloads"))


@pytest.fixture(scope="module")
def wires(mesh, tmp_path_factory):
    with Wires(mesh.cluster, tmp_path_factory.mktemp("captures")) as wires:
        yield wires


def versions(mesh):
    return {peer["version"] for peer in mesh.status("n1")["peers"]}


def test_the_update_loses_no_packet_between_pods(mesh, created, workloads, wires):
    near, far, *_ = pods = workloads.pods("web")
    assert versions(mesh) == {RELEASE}
    workloads.check_api_server()
    for pod in pods:
        wires.keep_pinging(pod.node, pod)
        wires.keep_pinging(pod.node, mesh.cluster.nodes[pod.node].machine)
    (manifest,) = [line for line in INSTALL.replace("\\\n", "").splitlines() if line.startswith("weavemesh manifest")]
    with every_ping_answered(far, near.address):
        created[1].run(f"{manifest}\nkubectl -n {NAMESPACE} rollout status daemonset/weavemesh", timeout_s=STEP_S)
    wires.note_readiness()
    assert RELEASE not in versions(mesh)


@pytest.mark.parametrize("check", CHECKS)
def test_the_updated_cluster_works(workloads, check):
    getattr(workloads, check)()


def test_nodes_send_nothing_to_the_other_cloud_outside_the_tunnel_during_and_after_the_update(wires):
    during, after = wires.leaks()
    assert not during and not after


def test_the_former_manifest_takes_the_cluster_back(mesh, workloads):
    near, far, *_ = workloads.pods("web")
    with every_ping_answered(far, near.address):
        mesh.cluster.apply(released_manifest(RELEASE, "--own-node-policy", *cloud_options(mesh.cluster)))
        mesh.wait_for_rollout()
    wait_until(lambda: versions(mesh) == {RELEASE}, what="the former release on all nodes")
    for check in CHECKS:
        getattr(workloads, check)()
