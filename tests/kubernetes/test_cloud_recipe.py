"""The guide's recipe for cloud machines, word for word, and ordinary workloads on it. The tests run in order."""

import re
from functools import partial

import pytest

from tests.kubernetes.cloud_recipe import INSTALL, NODES, STEP_S, created_by_recipe
from tests.kubernetes.leaks import Wires
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.security_group import recipe_text
from tests.kubernetes.waiting import wait_until
from tests.kubernetes.workloads import CHECKS, SETTLE_S, Workloads

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]


@pytest.fixture(scope="module")
def created(_can_run, tmp_path_factory):
    with created_by_recipe(tmp_path_factory.mktemp("administrator")) as created:
        yield created


@pytest.fixture(scope="module")
def cluster(created):
    return created[0]


@pytest.fixture(scope="module")
def administrator(created):
    return created[1]


@pytest.fixture(scope="module")
def wires(cluster, tmp_path_factory):
    with Wires(cluster, tmp_path_factory.mktemp("captures")) as wires:
        for node in cluster.nodes.values():
            wires.keep_pinging(node.name, node.machine)
        yield wires


@pytest.fixture(scope="module")
def printed(administrator, wires):
    """The output of the recipe's installation."""
    printed = administrator.run(INSTALL, timeout_s=STEP_S)
    wires.note_readiness()
    return printed


@pytest.fixture(scope="module")
def mesh(cluster, printed):
    assert printed
    return Mesh(cluster)


@pytest.fixture(scope="module")
def workloads(mesh, administrator, wires, tmp_path_factory):
    workloads = Workloads(mesh.cluster, administrator, tmp_path_factory.mktemp("workloads"))
    for pod in workloads.pods("web"):
        wires.keep_pinging(pod.node, pod)
    return workloads


def assert_no_leak(wires):
    before, after = wires.leaks()
    assert {text.partition(":")[0] for text in before if "ICMP" in text} == {"n1", "n2", "n3", "n4"}
    assert not after


def test_the_machines_are_those_of_the_recipe(cluster):
    rows = re.findall(r"^\| (?:first|second) \| (\S+) \| (.+?) \| (.+) \|$", recipe_text(), re.MULTILINE)
    for cloud, (network, machines, _) in zip(cluster.clouds, rows, strict=True):
        assert (cloud.network, [host.name for host in cloud.hosts]) == (network, re.findall(r"n\d", machines))
    for name, node in cluster.nodes.items():
        assert cluster.public_address(name) not in node.machine.ip("address")
    assert not cluster.nodes["n2"].machine.reaches(cluster.public_address("n1"), 10250, seconds=2)


def test_the_recipe_ends_with_a_good_status(printed):
    assert "Verdict: all is well" in printed


def test_the_clouds_have_direct_tunnels(mesh):
    def paths(name):
        return [(peer["via"], peer["tunnel"]) for peer in mesh.status(name)["peers"] if not peer["ourselves"]]

    for name in mesh.cluster.nodes:
        wait_until(lambda name=name: paths(name) == [("direct", "live")] * (NODES - 1), what=f"the paths of {name}")


@pytest.mark.parametrize("check", CHECKS)
def test_the_cluster_works(workloads, check):
    getattr(workloads, check)()


def test_an_alert_notices_an_agent_that_hangs(mesh, workloads):
    ask, machine = workloads.prometheus(), mesh.cluster.nodes["n3"].machine

    def alerts():
        return [(alert["labels"]["alertname"], alert["labels"].get("instance")) for alert in ask("alerts")["alerts"]]

    machine.run("kill", "-STOP", str(mesh.agent_pid("n3")))
    try:
        wait_until(lambda: ("WeavemeshAgentDown", "n3") in alerts(), what="the alert")
    finally:
        mesh.wait_for_restart("n3", mesh.kill_agent("n3"))


def test_nodes_reach_each_other_while_all_agents_are_stopped(mesh, workloads):
    patch = partial(mesh.cluster.kubectl, "-n", NAMESPACE, "patch", "daemonset/weavemesh", "-p")
    patch('{"spec": {"template": {"spec": {"nodeSelector": {"wm": "nowhere"}}}}}')
    try:
        wait_until(lambda: not any(map(mesh.agent_pod, mesh.cluster.nodes)), what="the end of all agents")
        workloads.check_host_network_service()
        workloads.check_kubectl()
    finally:
        patch('{"spec": {"template": {"spec": {"nodeSelector": {"wm": null}}}}}')
    mesh.wait()
    mesh.wait_for_rollout()
    workloads.check_host_network_service()


@pytest.mark.usefixtures("workloads")
def test_nothing_has_left_for_the_other_cloud_outside_the_tunnel(wires):
    assert_no_leak(wires)


def test_all_this_holds_after_all_nodes_were_off(mesh, workloads, tmp_path):
    """The control plane boots last."""
    cluster = mesh.cluster
    cluster.switch_off()
    with Wires(cluster, tmp_path) as wires:
        for name in ("n4", "n3", "n2", "n1"):
            cluster.start_node(name)
        for node in cluster.nodes.values():
            wires.keep_pinging(node.name, node.machine)
        for name in cluster.nodes:
            wait_until(partial(mesh.is_ready, name), seconds=SETTLE_S, what=f"the agent of {name}")
        for pod in workloads.pods("web"):
            wires.keep_pinging(pod.node, pod)
        for check in CHECKS:
            getattr(workloads, check)()
        wires.note_readiness()
        assert not wires.leaks()[1]
