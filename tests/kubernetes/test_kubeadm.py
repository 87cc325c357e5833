"""The recipe for kubeadm works on clusters that the guide's own `kubeadm init` creates, with one or both families."""

import json
import re
from dataclasses import replace
from functools import partial
from ipaddress import ip_address, ip_network

import pytest

from tests.kubernetes.administrator import APPLY_OWN_NODE, CREATE_SECRET, DISTRIBUTIONS, Administrator
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.kubeadm import TAINT
from tests.kubernetes.pod import CLIENT_PAGE, look_up, service, start_pods, wait_until_service, web
from tests.kubernetes.product import Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

NODES = 2
BALANCER = ("203.0.113.80", "2001:db8::80")
"""The addresses of the load balancer. No machine has them, so only kube-proxy can deliver a connection."""


def commands_in_the_text(start):
    """The commands that begin like this in the sentences of the recipe."""
    recipe = (PROJECT / DISTRIBUTIONS).read_text().partition("## kubeadm\n")[2].partition("\n#")[0]
    return re.findall(rf"`({start}[^`]*)`", recipe)


def installer_of(command):
    """The settings of a `kubeadm init` command, which accepts these options only without a configuration file."""
    words = command.split()[2:]
    options = dict(zip(words[::2], words[1::2], strict=True))
    pods, _, pods6 = options.pop("--pod-network-cidr", "").partition(",")
    services, _, services6 = options.pop("--service-cidr", "10.96.0.0/12").partition(",")
    assert not options, "the harness does not know these options"
    ranges = {"pod_range": pods, "pod_range6": pods6, "service_range": services, "service_range6": services6}
    return replace(INSTALLERS["kubeadm"], **{name: value or None for name, value in ranges.items()})


@pytest.fixture(scope="module", params=["ipv4-iptables", "dual-stack-nftables"])
def cluster(_can_run, request):
    if request.param == "ipv4-iptables":
        installer = installer_of(commands_in_the_text("kubeadm init")[0])
    else:
        installer = replace(installer_of(commands_in_the_text("kubeadm init")[1]), proxy_mode="nftables")
    with Cluster(NODES, name=cluster_name(), images=[project_image()], installer=installer) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def mesh(cluster, tmp_path_factory):
    """weavemesh is installed while n1 has the taint that kubeadm gives it. CoreDNS has the block of the DNS guide."""
    administrator = Administrator(cluster, tmp_path_factory.mktemp("administrator"))
    cluster.kubectl("taint", "node", "n1", f"{TAINT}:NoSchedule")
    cluster.kubeadm.write_corefile(cluster.kubeadm.corefile() + blocks("docs/guides/dns.md", "Kubernetes")[0].text)
    (apply_manifest,) = (command.line for command in blocks(DISTRIBUTIONS, "kubeadm")[0].commands())
    if cluster.installer.service_range6:
        (apply_manifest,) = commands_in_the_text("weavemesh manifest --ipalloc-range6")
    administrator.run(f"{apply_manifest}\n{CREATE_SECRET}")
    administrator.run(APPLY_OWN_NODE)
    mesh = Mesh(cluster)
    mesh.wait_for_rollout()
    mesh.wait_for_peers(NODES)
    cluster.kubeadm.remove_taint()
    return mesh


@pytest.fixture(scope="module")
def pods(mesh):
    """A client on n1, and a server on n2 behind a load balancer that keeps the addresses of its clients."""
    cluster = mesh.cluster
    balanced = service("server")
    balanced["spec"] |= {"type": "LoadBalancer", "externalTrafficPolicy": "Local", "ipFamilyPolicy": "PreferDualStack"}
    pods = start_pods(cluster, web("client", replicas=1, node="n1"), web("server", replicas=1, node="n2"), balanced)
    # A cloud controller writes this status.
    status = {"loadBalancer": {"ingress": [{"ip": address} for address in BALANCER[: len(service_addresses(cluster))]]}}
    cluster.kubectl("patch", "service/server", "--subresource=status", "-p", json.dumps({"status": status}))
    return pods


def service_addresses(cluster):
    return cluster.kubectl("get", "service/server", "-o", "jsonpath={.spec.clusterIPs[*]}").split()


def pod_addresses(cluster, pod):
    return cluster.kubectl("get", "pod", pod.name, "-o", "jsonpath={.status.podIPs[*].ip}").split()


@pytest.fixture
def ranges(cluster):
    """The pod range of each address family of the cluster."""
    return [ip_network(text) for text in (cluster.installer.pod_range, cluster.installer.pod_range6) if text]


@pytest.mark.usefixtures("mesh")
def test_kube_proxy_runs_in_the_selected_mode(cluster):
    for node in cluster.nodes.values():
        has_table = "table ip6 kube-proxy" in node.machine.nft("list tables")
        assert has_table == (cluster.installer.proxy_mode == "nftables")


def test_pods_reach_each_other_and_services_in_each_family(cluster, pods, ranges):
    client, server = pods
    own, other = (pod_addresses(cluster, pod)[: len(ranges)] for pod in pods)
    for network, source, target, virtual in zip(ranges, own, other, service_addresses(cluster), strict=True):
        assert ip_address(source) in network and ip_address(target) in network
        wait_until_service(client, virtual, {server.name})
        assert client.get(target, CLIENT_PAGE) == client.get(virtual, CLIENT_PAGE, port=80) == source


def test_coredns_resolves_services_and_names_of_the_mesh(cluster, pods):
    client, server = pods
    cluster.kubeadm.wait_for_dns()
    for name, addresses in (
        ("server.default.svc.cluster.local", service_addresses(cluster)),
        (f"{server.name}.mesh.internal", pod_addresses(cluster, server)),
    ):
        for kind, address in zip(("A", "AAAA"), addresses, strict=False):
            for pod in pods:
                answer = partial(look_up, cluster, pod, name, kind=kind)
                wait_until(lambda answer=answer, address=address: answer() == {address}, what=f"{kind} of {name}")
    printed = cluster.kubectl("exec", client.name, "--", "nslookup", "-type=a", "server.default.svc.cluster.local")
    assert service_addresses(cluster)[0] in printed


def test_a_pod_reaches_a_local_load_balancer_from_a_node_without_an_endpoint(cluster, pods):
    client, server = pods
    families = len(service_addresses(cluster))
    for address, source in zip(BALANCER[:families], pod_addresses(cluster, client), strict=False):
        wait_until_service(client, address, {server.name})
        assert client.get(address, CLIENT_PAGE, port=80) == source


@pytest.mark.usefixtures("pods")
def test_all_nodes_are_well(mesh):
    for name in mesh.cluster.nodes:
        wait_until(lambda name=name: mesh.status(name)["ok"], what=f"{name} to be well")
