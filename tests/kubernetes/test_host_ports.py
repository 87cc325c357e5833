"""Host ports on nodes without portmap, as with k3s: through an upgrade, a flush, a change of plugins and a rollback."""

import json
import subprocess
from dataclasses import replace

import pytest

from tests.kubernetes import pod as workloads
from tests.kubernetes.administrator import CREATE_SECRET, Administrator
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.plain import proxy_command
from tests.kubernetes.pod import CLIENT_PAGE, get_from, start_pods, web
from tests.kubernetes.product import Mesh
from tests.kubernetes.release import released_image, released_manifest
from tests.kubernetes.waiting import wait_until
from tests.released.record import neighbour
from tests.toolkit.agent import file_of
from tests.toolkit.lab import BIN
from tests.toolkit.port_servers import REFUSED, ask

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

RELEASE = neighbour()
RANGE = "--ipalloc-range=10.42.0.0/16"
EARLY, LATE, WITH_PORTMAP = 8090, 8091, 8092
"""The host ports of the pods that start before the upgrade, after it, and while their node has portmap."""


@pytest.fixture(scope="module", params=["iptables", "nftables"])
def mesh(_can_run, request, tmp_path_factory):
    """Upgraded from the last release while a pod with a host port was running."""
    images, installer = [project_image(), released_image(RELEASE)], replace(INSTALLERS["k3s"], proxy_mode=request.param)
    with Cluster(2, name=cluster_name(), images=images, installer=installer) as cluster:
        cluster.apply(released_manifest(RELEASE, RANGE))
        Administrator(cluster, tmp_path_factory.mktemp("administrator")).run(CREATE_SECRET)
        (mesh := Mesh(cluster)).wait_for_rollout()
        start_pods(cluster, published("early", EARLY))
        cluster.apply(cluster_manifest())
        mesh.wait_for_rollout()
        start_pods(cluster, published("late", LATE), web("client"))
        yield mesh


def cluster_manifest():
    command = BIN / "weavemesh", "manifest", "--image", name_of(project_image()), RANGE
    return subprocess.check_output(command, text=True)


def published(name, port):
    return web(name, replicas=1, node="n1", host_port=port)


def answer(mesh, port, path="/hostname", *, client=None):
    """Ask a port of n1, by default from outside the cluster. Return an empty string if nothing answers."""
    try:
        return get_from(client or mesh.cluster.network.machine, mesh.cluster.nodes["n1"].address, path, port=port)
    except OSError:
        return ""


def wait_for_port(mesh, port, name):
    wait_until(lambda: answer(mesh, port).startswith(f"{name}-"), what=f"{name} to answer at port {port}")


def restart_agent(mesh):
    mesh.wait_for_restart("n1", mesh.kill_agent("n1"))


def chained(mesh):
    config = file_of(mesh.cluster.nodes["n1"].machine, "/etc/cni/net.d/10-weavemesh.conflist")
    return [plugin["type"] for plugin in json.loads(config.read_text())["plugins"]]


@pytest.mark.parametrize(("name", "port"), [("early", EARLY), ("late", LATE)])
def test_every_client_reaches_a_host_port(mesh, name, port):
    wait_for_port(mesh, port, name)
    (server,), clients = (workloads.pods_of(mesh.cluster, app) for app in (name, "client"))
    nodes = [node.machine for node in mesh.cluster.nodes.values()]
    for client in (*nodes, *(pod.network for pod in (server, *clients))):
        assert answer(mesh, port, client=client) == server.name
    assert get_from(nodes[0], "127.0.0.1", "/hostname", port=port) == server.name
    assert answer(mesh, port, CLIENT_PAGE, client=nodes[1]) == mesh.cluster.nodes["n2"].address
    assert answer(mesh, port, CLIENT_PAGE, client=clients[0].network) == clients[0].address
    wait_until(lambda: mesh.status("n1")["ok"], what="n1 to be well")


def test_policies_why_and_flows_see_the_client(mesh):
    (server,), (near, _) = (workloads.pods_of(mesh.cluster, app) for app in ("late", "client"))
    address = mesh.cluster.nodes["n1"].address
    workloads.apply(mesh.cluster, policy := workloads.only_from("late", "client"))
    wait_until(lambda: not answer(mesh, LATE), what="the policy to refuse the outsider")
    assert answer(mesh, LATE, client=near.network) == server.name
    why = mesh.run("n1", "why", near.name, address, f"tcp/{LATE}", check=False)
    flows = mesh.run("n1", "flows", check=False)
    print(why, flows)
    assert "is a host port" in why and server.name in why
    assert any(near.name in line and server.name in line for line in flows.splitlines())
    workloads.delete(mesh.cluster, policy)
    wait_for_port(mesh, LATE, "late")


def test_a_service_at_the_nodes_address_wins_as_with_portmap(mesh):
    """The load balancer of k3s has both a host port and a Service there."""
    service = workloads.service("early")
    service["spec"] |= {"externalIPs": [mesh.cluster.nodes["n1"].address]}
    service["spec"]["ports"][0]["port"] = LATE
    workloads.apply(mesh.cluster, service)
    wait_for_port(mesh, LATE, "early")
    workloads.delete(mesh.cluster, service)
    wait_for_port(mesh, LATE, "late")


def test_the_addresses_of_services_in_ipvs_mode_are_left_alone(mesh):
    node, service = mesh.cluster.nodes["n1"].machine, "198.51.100.7"
    node.ip("link", "add", "kube-ipvs0", "type", "bridge")
    node.ip("address", "add", service, "dev", "kube-ipvs0")
    wait_until(lambda: ask(node, service, LATE, seconds=1).server == REFUSED, what="the Service's address to be spared")
    assert answer(mesh, LATE)
    node.ip("link", "delete", "kube-ipvs0")


def test_host_ports_pass_ufw_and_outlast_a_flush_and_a_restart(mesh):
    node = mesh.cluster.nodes["n1"].machine
    node.nft("flush ruleset")
    wait_for_port(mesh, EARLY, "early")
    # In nftables mode, kube-proxy does not notice the flush, and the next agent could not reach the API server.
    services = mesh.cluster.nodes["n1"].services
    services.stop("kube-proxy")
    services.start("kube-proxy", *proxy_command("n1", mesh.cluster.installer))
    node.run("sed", "-i", "s/^ENABLED=.*/ENABLED=yes/", "/etc/ufw/ufw.conf")
    node.run("ufw", "default", "allow", "incoming")
    node.run("ufw", "--force", "enable")
    assert "-P FORWARD DROP" in node.run("iptables", "-S", "FORWARD").stdout
    wait_for_port(mesh, LATE, "late")
    killed = mesh.kill_agent("n1")
    assert answer(mesh, EARLY) and answer(mesh, LATE)
    mesh.wait_for_restart("n1", killed)
    assert answer(mesh, EARLY) and answer(mesh, LATE)


def test_portmap_comes_and_goes_while_pods_run(mesh):
    node, program = mesh.cluster.nodes["n1"].machine, f"{mesh.cluster.installer.cni_bin_dir}/portmap"

    def is_in_portmaps_rules():
        return str(WITH_PORTMAP) in node.run("iptables", "-t", "nat", "-S").stdout

    node.run("cp", "/usr/lib/cni/portmap", program)
    restart_agent(mesh)
    wait_until(lambda: "portmap" in chained(mesh), what="portmap in the chain")
    start_pods(mesh.cluster, published("mapped", WITH_PORTMAP))
    wait_for_port(mesh, WITH_PORTMAP, "mapped")
    assert is_in_portmaps_rules() and str(WITH_PORTMAP) not in node.nft("list table inet weavemesh-published")
    assert answer(mesh, EARLY) and answer(mesh, LATE)
    node.run("rm", program)
    restart_agent(mesh)
    wait_until(lambda: not is_in_portmaps_rules(), what="portmap's rules to go")
    wait_for_port(mesh, WITH_PORTMAP, "mapped")
    workloads.delete(mesh.cluster, published("mapped", WITH_PORTMAP))
    wait_until(lambda: str(WITH_PORTMAP) not in node.nft("list table inet weavemesh-published"), what="the port to end")


def test_a_rollback_leaves_no_rule_and_the_next_upgrade_opens_the_ports_again(mesh):
    node = mesh.cluster.nodes["n1"].machine
    mesh.cluster.apply(released_manifest(RELEASE, RANGE))
    mesh.wait_for_rollout()
    wait_until(lambda: "weavemesh-published" not in node.nft("list tables"), what="the table to go")
    assert not answer(mesh, LATE)
    mesh.cluster.apply(cluster_manifest())
    wait_for_port(mesh, LATE, "late")
