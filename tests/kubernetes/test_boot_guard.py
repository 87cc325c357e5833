"""A node boots while a client sends to a node port, and the agent's pod is late. The tests run in order.

These nodes have no systemd, so the tests run the unit's command. tests/e2e and tests/boot leave that to systemd.
"""

import re
import shlex

import pytest

from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import apply, delete, start_pods, web
from tests.kubernetes.product import NAMESPACE, Mesh, annotate_endpoints, cloud_options, manifest_with_secret
from tests.kubernetes.release import released_image, released_manifest
from tests.kubernetes.reset import forget_everything
from tests.kubernetes.waiting import wait_until
from tests.released.record import neighbour
from tests.toolkit.lab import running
from tests.toolkit.leaks import COUNTING, PORT, leaked, leaves
from weavemesh.mesh.guard.node_check import UNIT

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

NODE_PORT = 30009
SERVICE = {
    "apiVersion": "v1",
    "kind": "Service",
    "metadata": {"name": "web"},
    "spec": {
        "type": "NodePort",
        "selector": {"app": "web"},
        "ports": [{"protocol": "UDP", "port": PORT, "nodePort": NODE_PORT}],
    },
}
WEB = web("web", replicas=1, node="n1")


@pytest.fixture(scope="module")
def cluster(_can_run):
    images, clouds = [project_image(), released_image(neighbour())], ["one-to-one", "port-restricted"]
    with Cluster(2, name=cluster_name(), images=images, clouds=clouds, installer=INSTALLERS["plain"]) as cluster:
        annotate_endpoints(cluster)
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster):
    mesh = Mesh(cluster, *cloud_options(cluster))
    mesh.install()
    mesh.wait()
    start_pods(cluster, WEB)
    apply(cluster, SERVICE)
    return mesh


def run_unit(machine):
    text = machine.run("cat", f"/etc/systemd/system/{UNIT}").stdout.replace("\\\n", " ").replace("$$", "$")
    variable, command = (re.search(rf"^{key}=(.*)", text, re.MULTILINE)[1] for key in ("Environment", "ExecStart"))
    machine.run("env", variable, *shlex.split(command))


def leaks_in_a_boot(mesh, *, runs_unit=True):
    """Reboot n2. Return whether packets for a pod, and for the other cloud's node, leave until the agent is ready."""
    cluster = mesh.cluster
    patch = ("-n", NAMESPACE, "patch", "daemonset/weavemesh", "-p")
    cluster.kubectl(*patch, '{"spec": {"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": "n1"}}}}}')
    wait_until(lambda: not mesh.agent_pod("n2"), what="the end of the agent")
    cluster.end_node("n2", keep_disk=True)
    node = cluster.start_node("n2", with_kubelet=False)
    node.machine.nft(COUNTING)
    if runs_unit:
        run_unit(node.machine)
    to_node = leaves(node.machine, cluster.nodes["n1"].address)
    before = leaked(node.machine)
    cluster.control.boot(node)
    # Each datagram has another source port, so that none is older than the rules of kube-proxy.
    send = f"while :; do echo secret >/dev/udp/{node.address}/{NODE_PORT}; sleep 0.02; done"
    with running(cluster.cloud_of("n2").router.start("bash", "-c", send)):
        translated = re.compile(r"^\[[1-9]\d+:.* -j DNAT .*:" + str(PORT), re.MULTILINE)
        wait_until(lambda: translated.search(node.machine.run("iptables-save", "-c").stdout), what="the node port")
        cluster.kubectl(*patch, '{"spec": {"template": {"spec": {"nodeSelector": {"kubernetes.io/hostname": null}}}}}')
        mesh.wait_for_rollout()
    wait_until(lambda: node.machine.answers(cluster.nodes["n1"].address, seconds=1), what="the other cloud")
    return leaked(node.machine) > before, to_node


def test_without_systemd_a_boot_leaks_and_status_has_a_note(mesh):
    assert leaks_in_a_boot(mesh, runs_unit=False) == (True, True)
    wait_until(lambda: mesh.status("n2")["ok"], what="a good status")
    assert "no systemd to load the boot guard" in mesh.run("n2", "status")


def test_with_the_unit_nothing_leaks(mesh):
    assert leaks_in_a_boot(mesh) == (False, False)


def test_after_a_rollback_the_unit_still_guards_pods_and_the_last_release_takes_over(cluster, mesh):
    cluster.apply(released_manifest(neighbour(), *cloud_options(cluster)))
    mesh.wait_for_rollout()
    to_pod, _ = leaks_in_a_boot(mesh)
    assert not to_pod
    wait_until(lambda: mesh.status("n2")["ok"], what="a good status")


def test_the_option_disables_the_unit_and_the_uninstaller_removes_it(cluster, mesh):
    cluster.apply(manifest_with_secret("--no-boot-guard", *cloud_options(cluster), secret=mesh.secret))
    mesh.wait_for_rollout()
    assert "leaves the boot guard out" in mesh.run("n2", "status", check=False)
    assert "weavemesh-guard" not in cluster.nodes["n2"].machine.run("ls", "/opt/cni/bin").stdout
    delete(cluster, WEB)
    forget_everything(mesh)
