"""The guide's recipe for two clouds with the same private range, and the remedies there. The tests run in order."""

import re
import shlex
from functools import partial
from itertools import product

import pytest

from tests.kubernetes.cloud_recipe import INSTALL_SAME_RANGE, STEP_S, created_by_recipe
from tests.kubernetes.kubeadm_images import tags
from tests.kubernetes.pod import apply, delete, network_policy, unanswered
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.reaching import api_answers, try_get
from tests.kubernetes.waiting import wait_until
from tests.kubernetes.workloads import SETTLE_S, Workloads
from tests.toolkit.nat import configure_router

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]

MANIFEST = "/etc/kubernetes/manifests/kube-apiserver.yaml"
SHOW_CERTIFICATE = 'timeout 10 openssl s_client -connect "$1":10250 </dev/null'


@pytest.fixture(scope="module")
def created(_can_run, tmp_path_factory):
    with created_by_recipe(tmp_path_factory.mktemp("administrator"), same_range=True) as created:
        yield created


@pytest.fixture(scope="module")
def cluster(created):
    return created[0]


@pytest.fixture(scope="module")
def administrator(created):
    return created[1]


@pytest.fixture(scope="module")
def printed(administrator):
    """The output of the recipe's installation."""
    return administrator.run(INSTALL_SAME_RANGE, timeout_s=STEP_S)


@pytest.fixture(scope="module")
def mesh(cluster, printed):
    assert printed
    return Mesh(cluster)


@pytest.fixture(scope="module")
def workloads(mesh, administrator, tmp_path_factory):
    return Workloads(mesh.cluster, administrator, tmp_path_factory.mktemp("workloads"))


def problems_of(mesh, node):
    return {problem["code"]: problem for problem in mesh.status(node)["problems"]}


def wait_until_well(mesh):
    for node in mesh.cluster.nodes:
        wait_until(lambda node=node: not problems_of(mesh, node), seconds=SETTLE_S, what=f"{node} to be well")


def replace_worker(cluster, name, *, number):
    """Replace a machine behind the NAT gateway with one whose private address ends with `number`."""
    cluster.end_node(name, keep_disk=False)
    cluster.kubectl("delete", "node", name)
    cloud = cluster.cloud_of(name)
    cloud.numbers[name] = number
    configure_router(cloud)
    join = cluster.control.machine.run("kubeadm", "token", "create", "--print-join-command").stdout
    cluster.start_node(name).machine.run("env", "-i", "sh", "-lc", join, timeout_s=STEP_S)


def test_the_recipe_ends_with_a_good_status(cluster, printed):
    assert [cloud.network for cloud in cluster.clouds] == ["172.21.0.0/16"] * 2
    assert "Verdict: all is well" in printed


@pytest.mark.parametrize("check", ["check_api_server", "check_coredns", "check_kubectl", "check_webhook"])
def test_the_cluster_works(workloads, check):
    getattr(workloads, check)()


def test_pods_reach_each_other_and_all_kubelets(cluster, workloads):
    pods = workloads.pods("web")
    assert not unanswered(pods, [pod.address for pod in pods])
    for pod, node in product(pods, cluster.nodes.values()):
        connect = partial(pod.run, "sh", "-c", SHOW_CERTIFICATE, "sh", node.address)
        wait_until(
            lambda connect=connect, node=node: f"{node.name}-ca@" in connect().stdout,
            what=f"the kubelet of {node.name} to answer a pod on {pod.node}",
        )


def test_why_judges_a_forwarded_kubelet_at_the_address_that_policies_see(mesh, workloads):
    cluster, far = mesh.cluster, mesh.cluster.nodes["n1"].address
    (pod,) = [pod for pod in workloads.pods("web") if pod.node == "n2"]
    rule = {"to": [{"ipBlock": {"cidr": "172.21.0.0/16"}}]}
    policy = network_policy("nodes", {"podSelector": {"matchLabels": {"app": "web"}}, "egress": [rule]})
    policy["spec"]["policyTypes"] = ["Egress"]

    def why():
        return " ".join(mesh.run("n2", "why", pod.name, far, "tcp/10250", check=False).split())

    assert "the mesh address of n1, so policies see that address" in why() and "egress is allowed" in why()
    apply(cluster, policy)
    try:
        wait_until(
            lambda: "-ca@" not in pod.run("sh", "-c", SHOW_CERTIFICATE, "sh", far, check=False).stdout,
            what="the policy",
        )
        assert "egress is denied" in why()
    finally:
        delete(cluster, policy)


def test_a_note_names_the_nodes_whose_other_ports_are_out_of_reach(mesh, workloads):
    workloads.pods("host")
    nodes = mesh.cluster.nodes
    answers = [try_get(nodes["n2"].machine, nodes[name].address, "/hostname") for name in ("n4", "n3")]
    assert answers == ["n4", ""]
    note = "reach only the kubelet's port at the InternalIP of n1, n3"
    wait_until(lambda: note in " ".join(mesh.run_on_node("n2", "status").stdout.split()), what="the note")
    wait_until_well(mesh)


@pytest.mark.usefixtures("printed")
def test_an_upgrade_with_kubeadm_would_keep_the_public_address(cluster, administrator):
    """The lab's manifest has no probes, so the upgrade would change it."""
    difference = administrator.run(f"ssh root@n1 kubeadm upgrade diff {tags()['kube-apiserver']} --context-lines 99")
    assert "+    livenessProbe:" in difference
    assert re.findall(r"^(.) +- --advertise-address=(.+)", difference, re.MULTILINE) == [
        (" ", cluster.public_address("n1"))
    ]


def test_the_printed_remedy_repairs_a_cluster_that_advertises_its_private_address(mesh, administrator, workloads):
    """This is the cluster of someone who has followed the recipe for distinct ranges."""
    cluster, first = mesh.cluster, mesh.cluster.nodes["n1"]
    cluster.kubectl("-n", NAMESPACE, "set", "env", "daemonset/weavemesh", "WEAVEMESH_NODE_NETWORK=172.21.0.0/16")
    mesh.wait_for_rollout()
    first.machine.run("sed", "-i", f"s/--advertise-address=.*/--advertise-address={first.address}/", MANIFEST)
    problem = wait_until(
        lambda: problems_of(mesh, "n2").get("api-server-unreachable"), seconds=SETTLE_S, what="the problem"
    )
    assert not api_answers(cluster, cluster.nodes["n2"].machine)
    ((command, node),) = re.findall(r"run `(.+?)` on (\w+)", problem["remedy"])
    administrator.run(f"ssh root@{node} {shlex.quote(command)}")
    workloads.check_api_server()
    wait_until_well(mesh)
    workloads.check_kubectl()


def test_a_worker_with_the_address_of_the_control_plane_is_reported_and_has_a_network(mesh, workloads):
    cluster = mesh.cluster
    replace_worker(cluster, "n4", number=11)
    assert cluster.nodes["n4"].address == cluster.nodes["n1"].address
    pods = workloads.pods("web")
    wait_until(lambda: not unanswered(pods, [pod.address for pod in pods]), what="all pods to answer each other")
    workloads.check_api_server()
    for node in cluster.nodes:
        problem = wait_until(lambda node=node: problems_of(mesh, node).get("node-address-shared"), what="the problem")
        assert "n1, n4" in problem["sentence"]
    logs = {pod.node: cluster.kubectl("logs", pod.name, check=False) for pod in pods}
    assert {node for node, text in logs.items() if "serving at port" not in text} == {"n4"}


def test_a_worker_with_another_address_ends_that_problem(mesh, workloads):
    replace_worker(mesh.cluster, "n4", number=14)
    workloads.check_kubectl()
    wait_until_well(mesh)
