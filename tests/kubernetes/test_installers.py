"""weavemesh is installed by the guide on clusters that are set up as the installers do.

The recipe for k3s is in test_smoke.py and test_k3s.py, and that for kubeadm in test_kubeadm.py.
"""

import re

import pytest

from tests.kubernetes.administrator import APPLY_MANIFEST, CREATE_SECRET, GUIDE, Administrator
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import CLIENT_PAGE, cluster_ip, delete, get_from, service, start_pods, wait_until_service, web
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.reset import leftovers, wait_until_clean
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

NODES = 2
HOST_PORT = 8090


@pytest.fixture
def cluster(_can_run, request):
    """Set up by the installer that the test names. On k3s, n2 is behind a NAT, and n1 has no route to it."""
    clouds = ("none", "port-restricted") if request.param == "k3s" else None
    installer = INSTALLERS[request.param]
    with Cluster(NODES, name=cluster_name(), images=[project_image()], installer=installer, clouds=clouds) as cluster:
        yield cluster


@pytest.fixture
def administrator(cluster, tmp_path):
    return Administrator(cluster, tmp_path)


def assert_network_works(cluster):
    """A pod reaches itself at localhost, and a pod on the other node through a Service, which sees its address."""
    mesh = Mesh(cluster)
    mesh.wait_for_rollout()
    mesh.wait_for_peers(NODES)
    objects = web("client", replicas=1, node="n1"), web("server", replicas=1, node="n2"), service("server")
    client, server = start_pods(cluster, *objects)
    address = cluster_ip(cluster, "server")
    wait_until_service(client, address, {server.name})
    assert client.get(address, CLIENT_PAGE, port=80) == client.address
    assert client.get("127.0.0.1", "/hostname") == client.name
    wait_until(lambda: all(mesh.status(name)["ok"] for name in cluster.nodes), what="all nodes to be well")
    delete(cluster, *objects)


def problem_codes(cluster, node):
    return [problem["code"] for problem in Mesh(cluster).status(node)["problems"]]


@pytest.mark.parametrize(("cluster", "heading"), [("kind", "kind"), ("rke2", "RKE2")], indirect=["cluster"])
def test_the_recipe_works(cluster, administrator, heading):
    administrator.follow_recipe(heading)
    assert_network_works(cluster)


@pytest.mark.parametrize("cluster", ["k0s"], indirect=True)
def test_without_standard_plugins_a_host_port_works(cluster, administrator):
    administrator.follow_recipe("k0s")
    assert_network_works(cluster)
    (pod,) = start_pods(cluster, web("published", replicas=1, node="n1", host_port=HOST_PORT))
    assert get_from(cluster.control.machine, cluster.nodes["n1"].address, "/hostname", port=HOST_PORT) == pod.name
    assert problem_codes(cluster, "n1") == []


def refusal(cluster, overlap):
    """Wait until the agent of n1 refuses its range. Returns the free range that it names."""
    select = ("-l", "app.kubernetes.io/component=agent", "--field-selector=spec.nodeName=n1", "-o", "name")

    def free_range():
        pods = cluster.kubectl("-n", NAMESPACE, "get", "pods", *select).split()
        log = "".join(cluster.kubectl("-n", NAMESPACE, "logs", pod, check=False) for pod in pods)
        return overlap in log and re.search(r"weavemesh manifest --ipalloc-range ([\d./]+)", log)

    return wait_until(free_range, what=f"the agent to report {overlap}")[1]


@pytest.mark.parametrize("cluster", ["k3s"], indirect=True)
def test_a_range_that_collides_is_refused_before_the_mesh_exists(cluster, administrator):
    def assert_no_mesh():
        assert not cluster.kubectl("-n", NAMESPACE, "get", "configmap", "weavemesh", "--ignore-not-found")
        for node in cluster.nodes.values():
            assert not node.machine.ip("route", "show", "table", "all", "proto", "87")

    administrator.run(APPLY_MANIFEST + CREATE_SECRET)
    free = refusal(cluster, "overlaps the Service range 10.43.0.0/16")
    assert_no_mesh()
    administrator.run("weavemesh manifest --ipalloc-range 172.16.0.0/12 | kubectl apply -f -")
    assert refusal(cluster, f"overlaps the address {cluster.nodes['n2'].address} of the node n2") == free
    assert_no_mesh()
    administrator.run(f"weavemesh manifest --ipalloc-range {free} | kubectl apply -f -")
    assert_network_works(cluster)


@pytest.mark.parametrize("cluster", ["kubeadm-debian"], indirect=True)
def test_helm_installs_into_another_cni_directory_and_uninstalls(cluster, administrator):
    bin_dir = cluster.installer.cni_bin_dir
    # These tolerations lack the taint of a node that waits for its network.
    values = f"cni.binDir={bin_dir},tolerations[0].key=gpu,tolerations[0].operator=Exists,podLabels.team=7"
    install = f"helm install weavemesh deploy/kubernetes/chart/weavemesh --set '{values}'"
    administrator.run(install)
    administrator.run(CREATE_SECRET)
    assert_network_works(cluster)
    rings = wait_until(lambda: all((found := Mesh(cluster).rings()).values()) and found, what="the annotations")
    # On its own, `helm uninstall` leaves all that the same mesh needs to come back.
    administrator.run("helm uninstall weavemesh --wait --cascade foreground")
    administrator.run(install)
    assert_network_works(cluster)
    assert {Mesh(cluster).status(name)["ipam"]["ring_id"] for name in cluster.nodes} == set(rings.values())
    assert f"{bin_dir}/weavemesh" in leftovers(cluster.nodes["n1"].machine)
    replace_agents, delete_pods, *remove_the_rest = blocks(GUIDE, "Uninstall")
    administrator.run(replace_agents.commands()[0].line)
    administrator.run(f"weavemesh manifest --uninstall --cni-bin-dir {bin_dir} | kubectl apply -f -")
    for block in (delete_pods, *blocks(GUIDE, "Uninstall with Helm"), *remove_the_rest):
        administrator.run(block.text)
    wait_until_clean(Mesh(cluster))
    remaining = ("get", "namespaces,clusterroles,validatingadmissionpolicies", "-o", "name")
    wait_until(lambda: "weavemesh" not in cluster.kubectl(*remaining), what="the end of all objects")
