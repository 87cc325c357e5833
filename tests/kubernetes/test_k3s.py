"""The guide's recipe for k3s in two clouds, installed from one file. The nodes imitate k3s. The tests run in order."""

import base64
import json
import re
from collections import defaultdict
from functools import partial

import pytest

from tests.kubernetes.administrator import DISTRIBUTIONS, with_options
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import CLIENT_PAGE, cluster_ip, service, start_pods, wait_until_service, web
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.reaching import api_answers
from tests.kubernetes.reset import leftovers
from tests.kubernetes.security_group import rules_of_guide
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

K3S = INSTALLERS["k3s"]
RECIPE = (PROJECT / DISTRIBUTIONS).read_text().partition("\n### k3s in several clouds\n")[2].partition("\n##")[0]
WRITE_FILE, DELETE_FILE = (block.text for block in blocks(DISTRIBUTIONS, "One file with k3s or RKE2"))
UNINSTALL_K3S = """
while tasks=$(ctr -n k8s.io tasks list -q) && [ -n "$tasks" ]; do
    for task in $tasks; do ctr -n k8s.io tasks kill --all --signal KILL "$task" || true; done
    sleep 0.2
done
ip -all netns delete
rm -rf /var/lib/cni
iptables-save | grep -v -e KUBE- -e CNI- | iptables-restore
"""
"""What `k3s-agent-uninstall.sh` does to the network of a node, after it has stopped the kubelet and kube-proxy."""


@pytest.fixture(scope="module")
def cluster(_can_run):
    """The machines of the recipe and its security group. Kubernetes does not run yet."""
    images = [project_image()]
    with Cluster(NODES, name=cluster_name(), images=images, installer=K3S, clouds=TWO_CLOUDS, is_bare=True) as cluster:
        public = sorted(set(map(cluster.public_address, cluster.nodes)))
        cluster.cloud_of("n1").allow(rules_of_guide(defaultdict(lambda: public)))
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster, administrator):
    """The server applies the file once, before any kubelet starts. Nobody runs `kubectl apply` or `annotate`."""
    options = re.search(r"add `(.+?)` to `weavemesh manifest`", RECIPE)[1].split()
    administrator.run(with_options(WRITE_FILE, [*options, "--own-node-policy"]))
    cluster.control.start(list(cluster.nodes.values()))
    cluster.wait_for_nodes()
    mesh = Mesh(cluster)
    mesh.wait_for_rollout()
    mesh.wait_for_peers(NODES)
    return mesh


def get(cluster, *what):
    return json.loads(cluster.kubectl("-n", NAMESPACE, "get", *what, "-o", "json"))


def secret_of(cluster):
    return base64.b64decode(get(cluster, "secret/weavemesh")["data"]["secret"]).decode()


def restart_server(cluster):
    cluster.control.stop_api()
    cluster.control.start_api()


@pytest.mark.usefixtures("mesh")
def test_the_cluster_has_the_addresses_that_k3s_would_give_it(cluster):
    commands = dict(re.findall(r"^\| (n\d) \| `(k3s .+)` \|$", RECIPE, re.MULTILINE))
    external = {name: re.findall(r"--node-external-ip (\S+)", command) for name, command in commands.items()}
    assert external.keys() == cluster.nodes.keys()
    for name, node in cluster.nodes.items():
        addresses = get(cluster, "node", name)["status"]["addresses"]
        for kind, expected in (("InternalIP", [node.address]), ("ExternalIP", external[name])):
            assert [entry["address"] for entry in addresses if entry["type"] == kind] == expected
    advertised = cluster.kubectl("get", "endpointslice/kubernetes", "-o", "jsonpath={.endpoints[*].addresses[*]}")
    assert [advertised] == external["n1"]


def test_all_tunnels_are_direct_and_all_is_well(mesh):
    def is_well(name):
        status = mesh.status(name)
        return status["ok"] and {peer["via"] for peer in status["peers"] if not peer["ourselves"]} == {"direct"}

    for name in mesh.cluster.nodes:
        wait_until(partial(is_well, name), what=f"{name} to be well, with direct tunnels")


@pytest.mark.usefixtures("mesh")
def test_pods_of_both_clouds_reach_a_service_and_the_api_server(cluster):
    clients = [web(f"client-{name}", replicas=1, node=name) for name in cluster.nodes]
    server, *pods = start_pods(cluster, web("server", replicas=1, node="n2"), *clients, service("server"))
    address = cluster_ip(cluster, "server")
    for pod in pods:
        wait_until_service(pod, address, {server.name})
        assert pod.get(address, CLIENT_PAGE, port=80) == pod.address
        wait_until(partial(api_answers, cluster, pod.network), what=f"the API server to answer {pod.name}")
        # Like metrics-server, this API server connects to the kubelet's InternalIP.
        logs = partial(cluster.kubectl, "logs", pod.name, check=False)
        assert "serving at port" in wait_until(logs, what=f"the log of {pod.name}")


def test_the_secret_is_in_no_log_and_in_no_file_that_others_can_read(cluster, mesh):
    secret = secret_of(cluster)
    logs = [path.read_text(errors="replace") for path in cluster.folder.glob("log/*/*.log")]
    logs += [cluster.kubectl("-n", NAMESPACE, "logs", mesh.agent_pod(name)) for name in cluster.nodes]
    assert all(logs) and not any(secret in log for log in logs)
    server = cluster.nodes["n1"].machine
    folders = ("/var/lib/rancher", "/var/lib/weavemesh", "/var/log/pods", "/etc/cni")
    files = server.run("grep", "-rlFf", "-", *folders, stdin=secret).stdout.split()
    assert f"{K3S.manifests_dir}/weavemesh.yaml" in files
    assert set(server.run("stat", "-c", "%a", *files).stdout.split()) == {"600"}


def test_applying_the_file_again_leaves_the_agents_and_their_objects_alone(cluster, mesh):
    def state():
        generations = [daemonset["metadata"]["generation"] for daemonset in get(cluster, "daemonsets")["items"]]
        return generations, get(cluster, "configmap/weavemesh"), mesh.rings(), secret_of(cluster)

    wait_until(lambda: all(mesh.rings().values()), what="the annotations")
    before = state()
    restart_server(cluster)
    assert state() == before


@pytest.mark.usefixtures("mesh")
def test_a_restart_undoes_a_rotation_until_the_file_is_deleted(cluster, administrator):
    add, _, replace = (block.text for block in blocks("docs/guides/secrets.md", "Rotate the secret on Kubernetes"))
    old = secret_of(cluster)
    administrator.run(add + replace)
    assert secret_of(cluster) != old
    restart_server(cluster)
    assert secret_of(cluster) == old

    administrator.run(DELETE_FILE + add + replace)
    new = secret_of(cluster)
    restart_server(cluster)
    assert secret_of(cluster) == new != old


@pytest.mark.usefixtures("mesh")
def test_the_guide_removes_what_the_uninstaller_of_k3s_leaves(cluster, administrator):
    node = cluster.nodes["n2"]
    for name in ("kubelet", "kube-proxy"):
        node.services.stop(name)
    node.machine.run("sh", "-ec", UNINSTALL_K3S)
    assert {"table inet weavemesh-guard", "/var/lib/weavemesh/identity.key"} <= set(leftovers(node.machine))
    (remove,) = blocks(DISTRIBUTIONS, "Remove k3s")
    administrator.run(remove.text)
    cluster.end_node("n2", keep_disk=True)
    assert leftovers(cluster.start_node("n2", with_kubelet=False).machine) == []
