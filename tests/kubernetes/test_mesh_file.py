"""A kubeadm cluster follows the mesh file of a plain host, by the guide. The tests build on each other."""

from functools import partial
from types import SimpleNamespace

import pytest

from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.pod import look_up, start_pods, web
from tests.kubernetes.product import Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit import office
from tests.toolkit.agent import SECRET_FILE, wait_for_code, wait_until_well
from tests.toolkit.mesh_file import anchor_of, apply
from tests.toolkit.multicast_packets import Capture
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

FILE, COREFILE = (block.text for block in blocks("docs/guides/mesh-file.md", "Kubernetes"))
CLOSED = "policies: {closed: {for: any, in: none, out: none}}\n"
MARKER = b"wmmarker"


@pytest.fixture(scope="module")
def cluster(_can_run):
    with Cluster(2, name=cluster_name(), images=[project_image()]) as cluster:
        cluster.kubeadm.write_corefile(f"{cluster.kubeadm.corefile()}\n{COREFILE}")
        yield cluster


@pytest.fixture(scope="module")
def site(cluster):
    mesh, host = Mesh(cluster), cluster.add_host("host2")
    mesh.install()
    mesh.wait()
    host.write_file(SECRET_FILE, mesh.secret)
    host.weavemesh("up", cluster.nodes["n1"].address)
    host.weavemesh("admin", "create")
    lan = office.office_behind(cluster.lab, host)
    lan.ip("address", "add", "172.20.0.53/24", "dev", "br0")
    records = "--local=/office.lan/", f"--host-record=printer.office.lan,{office.PRINTER}"
    lan.run("dnsmasq", "--conf-file=/dev/null", "--no-resolv", "--pid-file=", *records)
    mesh.wait_for_peers(3)
    cluster.kubeadm.wait_for_dns()
    return SimpleNamespace(mesh=mesh, host=host, pods=start_pods(cluster, web("web")))


def ping_printer(cluster, pod):
    """Return whether the printer answers, and whether the node's link shows the payload."""
    with Capture(cluster.nodes[pod.node].machine, "eth0") as capture:
        is_answered = pod.run("ping", "-c1", "-W3", "-p", MARKER.hex(), office.PRINTER).returncode == 0
        return is_answered, MARKER in capture.read().left


def wait_for_name(cluster, pod, name, address):
    wait_until(lambda: look_up(cluster, pod, name) == {address}, what=name)


def test_without_the_key_the_nodes_are_named(cluster, site):
    said = apply(site.host, FILE + CLOSED).stdout
    assert "applied on 1 of 3 hosts" in said and "n1 and n2" in said
    wait_for_code(site.host, "admin-key-missing")
    assert ping_printer(cluster, site.pods[1]) == (False, True)


def test_with_the_key_pods_use_routes_names_and_resolvers(cluster, site):
    Mesh(cluster, "--admin", anchor_of(site.host), secret=site.mesh.secret).install()
    site.mesh.wait_for_rollout()
    wait_until_well(site.host)
    assert "applied on 3 of 3 hosts" in apply(site.host, FILE + CLOSED).stdout
    for pod in site.pods:
        office.wait_for_answer(pod)
        assert ping_printer(cluster, pod) == (True, False)
        wait_for_name(cluster, pod, "printer.office.lan", office.PRINTER)
        wait_for_name(cluster, pod, "wiki.example.com", "172.20.0.7")
        assert pod.reaches(site.pods[0].address)
        wait_until(lambda pod=pod: site.mesh.status(pod.node)["ok"], what="no problem")
        assert "through host2" in site.mesh.run(pod.node, "why", f"default/{pod.name}", "printer.office.lan")


def test_a_loop_through_coredns_is_reported_and_harms_no_other_name(cluster, site):
    apply(site.host, FILE.replace("172.20.0.53", cluster.installer.dns_service_ip), "--yes")
    assert not look_up(cluster, site.pods[0], "loop.office.lan")
    wait_until(lambda: "back to the mesh" in str(site.mesh.status("n2")["problems"]), what="the problem")
    wait_for_name(cluster, site.pods[0], "wiki.example.com", "172.20.0.7")


def test_routes_spare_the_cluster_also_after_a_restart_without_the_api_server(cluster, site):
    mesh, pod, n1 = site.mesh, site.pods[1], cluster.nodes["n1"].address
    cluster.control.stop_api()
    try:
        mesh.wait_for_restart("n2", mesh.kill_agent("n2"))
        apply(site.host, f"routes: {{10.64.0.0/10: [host2], {n1}: [host2]}}", "--yes")
        route = partial(cluster.nodes["n2"].machine.run, "ip", "route", "get", check=False)
        wait_until(lambda: "wm0" in route("10.64.0.9").stdout, what="the route")
        assert all("eth0" in route(address).stdout for address in (n1, cluster.installer.dns_service_ip))
        assert "cut off this address, the API server" in next(
            problem["sentence"] for problem in mesh.status("n2")["problems"] if problem["subject"] == f"{n1}/32"
        )
    finally:
        cluster.control.start_api()
    wait_for_name(cluster, pod, "kubernetes.default.svc.cluster.local", cluster.installer.api_service_ip)
    (new,) = start_pods(cluster, web("new", replicas=1, node="n2"))
    assert new.answers(n1)
    wait_until(partial(new.reaches, site.pods[0].address), what="the other node's pod")
