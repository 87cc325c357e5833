"""The kubectl plugin shows the two clouds of a cluster, with and without zone labels, and when one is cut off."""

import json
import re

import pytest

from tests.guides.guide import Guide
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.pod import start_pods, web
from tests.kubernetes.product import Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.programs import program
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import BIN
from tests.toolkit.login import HOME, install
from tests.toolkit.pages import blocks
from weavemesh.kube.node import ZONE

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

PING_BYTES, PINGS = 1000, 10_000
CUT = """table ip wm_cut { chain forward {
    type filter hook forward priority -10; tcp dport 6443 accept; tcp sport 6443 accept; drop; }; }"""


@pytest.fixture(scope="module")
def cluster(_can_run):
    with Cluster(3, name=cluster_name(), images=[project_image()], clouds=TWO_CLOUDS) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster):
    annotate_endpoints(cluster)
    mesh = Mesh(cluster, *cloud_options(cluster))
    mesh.install()
    mesh.wait()
    mesh.wait_for_peers(3)
    return mesh


@pytest.fixture(scope="module")
def plugin(mesh):
    """Runs the plugin on a laptop, and returns its output."""
    laptop = mesh.cluster.add_host("laptop")
    install({laptop: "127.0.0.2"})
    laptop.run("ln", "-s", program("kubectl"), str(BIN / "kubectl-weavemesh"), "/usr/local/sbin/")
    kubeconfig = mesh.cluster.control.kubeconfig_of("admin", groups=["system:masters"])
    server = f"https://{mesh.cluster.public_address('n1')}:"
    laptop.write_file(f"{HOME}/.kube/config", re.sub(r"https://[\d.]+:", server, kubeconfig))

    def run(*words):
        command = ("env", f"HOME={HOME}", "PATH=/usr/local/sbin:/usr/bin", "kubectl", "weavemesh", *words)
        result = laptop.run(*command, check=False, timeout_s=300)
        return result.stdout

    return run


def pairs(plugin):
    listed = json.loads(plugin("status", "places", "--json"))["pairs"]
    return {(pair["first"], pair["second"]): pair for pair in listed}


def test_clouds_without_labels_are_two_places(mesh, plugin):
    first = f"private network {mesh.cluster.cloud_of('n1').network}"
    wait_until(lambda: set(pairs(plugin)) == {("behind NAT", first), (first, first)}, what="the places")
    assert f"\n{first} (2 hosts):\n" in plugin("status")


def test_zone_labels_apply_at_once_and_a_transfer_counts_once(mesh, plugin):
    cluster = mesh.cluster
    cluster.kubectl("label", "nodes", "n1", "n3", f"{ZONE}=cloud1")
    cluster.kubectl("label", "nodes", "n2", f"{ZONE}=cloud2")
    wait_until(lambda: set(pairs(plugin)) == {("cloud1", "cloud1"), ("cloud1", "cloud2")}, what="the zones")
    Guide(blocks("docs/guides/monitoring.md", "Compare clouds and sites"), cluster.lab, host="laptop").run()
    near, far = start_pods(cluster, web("near", replicas=1, node="n3"), web("far", replicas=1, node="n2"))
    before = pairs(plugin)["cloud1", "cloud2"]
    near.run("ping", "-qfc", str(PINGS), "-s", str(PING_BYTES), far.address, check=True, timeout_s=300)
    after = pairs(plugin)["cloud1", "cloud2"]
    assert 2 <= (after["total_bytes"] - before["total_bytes"]) / (PINGS * PING_BYTES) < 2.5
    assert "\ncloud2 (1 host):\n" in plugin("status", "--on", "n1")


def test_a_cloud_that_is_cut_off_has_dead_tunnels_and_keeps_its_place(mesh, plugin):
    mesh.cluster.cloud_of("n2").router.run("nft", "-f", "-", stdin=CUT)
    wait_until(lambda: mesh.status("n1")["encryption"]["live_tunnels"] == 1, what="the end of the tunnel")
    answer = json.loads(plugin("status", "places", "--json"))
    assert (answer["hosts"], list(answer["unanswered"])) == ({"cloud1": 2, "cloud2": 1}, ["n2"])
    assert [(pair["live"], pair["tunnels"]) for pair in answer["pairs"]] == [(1, 1), (0, 2)]
    assert "\ncloud2 (1 host):\nn2 " in plugin("status")
