"""`status` reports that pods cannot reach a load balancer exactly when kube-proxy drops their packets."""

import json
import time
from dataclasses import replace

import pytest

from tests.kubernetes.administrator import DISTRIBUTIONS
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.plain import proxy_command
from tests.kubernetes.pod import CLIENT_PAGE, service, start_pods, web
from tests.kubernetes.product import Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks
from weavemesh.containers.pods.load_balancers import CHECK_INTERVAL_S

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

BALANCER = "203.0.113.80"
REMEDY = ("--detect-local-mode=InterfaceNamePrefix", "--pod-interface-name-prefix=wmv")
CONFIGURATION = """\
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
clientConnection: {{kubeconfig: /etc/kubernetes/proxy.kubeconfig}}
conntrack: {{maxPerCore: 0}}
clusterCIDR: 10.244.0.0/16
mode: {mode}
"""


@pytest.fixture(params=["iptables", "iptables-legacy", "nftables"])
def cluster(_can_run, request):
    """Two nodes whose kube-proxy has another pod range than weavemesh."""
    installer = replace(INSTALLERS["kind"], pod_range="10.244.0.0/16", proxy_mode=request.param)
    with Cluster(2, name=cluster_name(), images=[project_image()], installer=installer) as cluster:
        yield cluster


def test_status_agrees_with_the_packets(cluster):
    mesh = Mesh(cluster)
    mesh.install()
    mesh.wait()
    mesh.wait_for_peers(2)
    ingress = service("ingress")
    ingress["spec"] |= {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}
    client, _ = start_pods(
        cluster, web("client", replicas=1, node="n1"), web("ingress", replicas=1, node="n2"), ingress
    )

    def problems(node):
        return mesh.status(node)["problems"]

    def restart_proxy(*options, pod_range):
        node = cluster.nodes["n1"]
        node.services.stop("kube-proxy")
        node.services.start(
            "kube-proxy", *proxy_command("n1", replace(cluster.installer, pod_range=pod_range)), *options
        )

    def assert_unreachable():
        (problem,) = wait_until(lambda: problems("n1"), what="the problem")
        assert problem["code"] == "load-balancer-unreachable"
        assert f"{BALANCER} of the Service default/ingress" in problem["sentence"]
        assert not client.reaches(BALANCER, port=80)
        assert problems("n2") == []

    def assert_reachable():
        wait_until(lambda: not problems("n1"), what="the end of the problem")
        wait_until(lambda: client.reaches(BALANCER, port=80), what="the load balancer")
        assert client.get(BALANCER, CLIENT_PAGE, port=80) == client.address

    # So far the Service has only a node port, as behind a load balancer that has a name instead of an address.
    time.sleep(CHECK_INTERVAL_S)
    assert problems("n1") == []
    status = {"status": {"loadBalancer": {"ingress": [{"ip": BALANCER}]}}}
    cluster.kubectl("patch", "service", "ingress", "--subresource=status", "--type=merge", "-p", json.dumps(status))
    assert_unreachable()
    restart_proxy(*REMEDY, pod_range="10.244.0.0/16")
    assert_reachable()
    restart_proxy(pod_range=None)
    assert_unreachable()
    restart_proxy(pod_range="10.32.0.0/12")
    assert_reachable()
    restart_proxy(pod_range="10.244.0.0/16")
    assert_unreachable()
    # A configuration file replaces the flags.
    (remedy,) = blocks(DISTRIBUTIONS, "Load balancers and kube-proxy")
    configuration = CONFIGURATION.format(mode=cluster.installer.proxy_mode.removesuffix("-legacy")) + remedy.text
    cluster.nodes["n1"].machine.write_file("/etc/kubernetes/proxy.yaml", configuration)
    restart_proxy("--config=/etc/kubernetes/proxy.yaml", pod_range=None)
    assert_reachable()
