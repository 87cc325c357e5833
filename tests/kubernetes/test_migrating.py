"""The commands in the guide for the migration from Weave Net, on a cluster with a simulated Weave Net."""

import json
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path

import pytest

from tests.kubernetes.administrator import APPLY_MANIFEST, CREATE_SECRET
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.pod import pods_of, start_pods, unanswered, web
from tests.kubernetes.product import Mesh
from tests.kubernetes.reset import finish_uninstall, wait_until_clean
from tests.kubernetes.waiting import wait_until
from tests.kubernetes.weavenet import BRIDGE, CONFIGURATION, install_weave_net
from tests.toolkit.lab import LabError
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.plain, pytest.mark.timeout(900)]

PAGE = "docs/guides/migrating-from-weave-net.md"
OLD, NEW = ip_network("10.32.0.0/12"), ip_network("10.64.0.0/12")
PODS = 6


@pytest.fixture(scope="module")
def administrator(cluster, administrator):
    """The administrator of a cluster with Weave Net and some pods."""
    install_weave_net(cluster)
    cluster.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=110s")
    start_pods(cluster, web("app", replicas=PODS))
    return administrator


@pytest.fixture(scope="module")
def installed(cluster, administrator):
    """weavemesh, installed in addition to Weave Net (steps 1 and 2)."""
    steps = blocks(PAGE, "Migrate node by node")
    administrator.run(steps[0].text + CREATE_SECRET)
    mesh = Mesh(cluster)
    for name in cluster.nodes:
        wait_until(partial(mesh.is_ready, name), what=f"the agent of {name}")
    administrator.run(steps[1].text)
    return mesh


def test_pods_stay_in_weave_net_after_the_installation(cluster, installed):
    installed.wait_for_peers(len(cluster.nodes))
    cluster.kubectl("scale", "deployment/app", f"--replicas={PODS + 3}")
    assert networks(pods_of(cluster, "app", count=PODS + 3)) == {OLD}
    cluster.kubectl("scale", "deployment/app", f"--replicas={PODS}")


def test_pods_move_node_by_node(cluster, installed, administrator):
    _, _, keep, bind, move, *_ = blocks(PAGE, "Migrate node by node")
    administrator.run(keep.text)
    administrator.run(bind.text)
    pods_of(cluster, "app", count=PODS)
    assert "root@n1" in move.text
    for name in cluster.nodes:
        administrator.run(move.text.replace("n1", name))
    cluster.kubectl("scale", "deployment/app", "--replicas=0")
    cluster.kubectl("scale", "deployment/app", f"--replicas={PODS}")
    pods = wait_for_network(cluster, NEW)
    assert {pod.node for pod in pods} == set(cluster.nodes)
    assert not [name for name in cluster.nodes if _has_configuration(cluster, name)]
    assert not unanswered(pods, [pod.address for pod in pods])
    assert installed.status("n1")["ok"]


def test_going_back_to_weave_net(cluster, installed, administrator):
    administrator.run(blocks(PAGE, "Go back")[0].text)
    for name in cluster.nodes:
        wait_until(partial(_has_configuration, cluster, name), what=f"Weave Net's configuration on {name}")
    cluster.kubectl("rollout", "restart", "deployment/app")
    pods = wait_for_network(cluster, OLD)
    assert not unanswered(pods, [pod.address for pod in pods])
    finish_uninstall(installed)
    wait_until_clean(installed)


def test_migrating_all_at_once_with_the_same_range(cluster, installed, administrator):
    """The agent starts only after Weave Net's bridge is removed, because it has the same address range."""
    (anew,) = blocks(PAGE, "Migrate all at once")
    administrator.run(APPLY_MANIFEST + CREATE_SECRET)
    wait_until(partial(_refuses, installed), what="the agent to refuse Weave Net's range")
    assert not any(map(installed.is_ready, cluster.nodes))
    # Steps 1 and 2 have no code blocks.
    administrator.run("kubectl -n kube-system delete daemonset weave-net")
    for name in cluster.nodes:
        for command in commands_of_step_2():
            administrator.run(f"ssh root@{name} '{command}' || true")
        cluster.nodes[name].machine.run("ip", "route", "flush", "root", str(OLD))  # only the simulation has such routes
    for name in cluster.nodes:
        wait_until(partial(installed.is_ready, name), seconds=180, what=f"the agent of {name}")
    installed.wait_for_peers(len(cluster.nodes))
    administrator.run(anew.text)
    pods = wait_for_network(cluster, OLD, owner=installed)
    assert not unanswered(pods, [pod.address for pod in pods])
    *_, rest, files = blocks(PAGE, "Migrate node by node")
    administrator.run(rest.text.replace("delete daemonset weave-net", "delete daemonset weave-net --ignore-not-found"))
    for name in cluster.nodes:
        administrator.run(f"ssh root@{name} '{files.text}' || true")
        assert weave_net_leftovers(cluster, name) == []


def commands_of_step_2():
    """The commands of step 2, which are in the text of the guide."""
    line = (PROJECT / PAGE).read_text().partition("2. On each node:")[2].split("`")[1]
    return [command.strip() for command in line.split(";")]


def networks(pods):
    return {network for pod in pods for network in (OLD, NEW) if ip_address(pod.address) in network}


def wait_for_network(cluster, network, *, owner=None):
    """Wait until all pods have addresses in this network. With `owner`, its agents must know these pods."""

    def found():
        pods = pods_of(cluster, "app")
        known = PODS if owner is None else sum(len(owner.status(name)["pods"]) for name in cluster.nodes)
        return pods if networks(pods) == {network} and len(pods) == known == PODS else []

    try:
        return wait_until(found, what=f"pods in {network}")
    except LabError as error:
        shown = cluster.kubectl("get", "pods", "-A", "-o", "wide", check=False)
        known = "" if owner is None else str([owner.status(name)["pods"] for name in cluster.nodes])
        raise LabError(f"{error}:\n{shown}{known}") from error


def weave_net_leftovers(cluster, name):
    """All files and devices of Weave Net on a node."""
    machine = cluster.nodes[name].machine
    links = json.loads(machine.ip("-json", "link"))
    found = machine.run("find", "/etc/cni/net.d", "/root", "-maxdepth", "1", "-name", "*weave.conflist").stdout.split()
    return found + [link["ifname"] for link in links if link["ifname"] == BRIDGE]


def _has_configuration(cluster, name):
    return Path(f"/proc/{cluster.nodes[name].machine.init_pid}/root{CONFIGURATION}").exists()


def _refuses(mesh):
    """Whether an agent reports that the address range is in use."""
    select = ("-n", "weavemesh", "logs", "-l", "app.kubernetes.io/component=agent", "--tail=20")
    return f"overlaps the bridge {BRIDGE}" in mesh.cluster.kubectl(*select, check=False)
