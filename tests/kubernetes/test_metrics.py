"""The metrics of a cluster in two clouds say which namespace sends how much to which place, and what policies deny."""

from dataclasses import replace

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.kubernetes import pod
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.product import Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

ZONES = {"n1": "east-1a", "n2": "west-2b"}
SIZE_BYTES = 20_000_000
CLIENT = pod.web("client", replicas=1, node="n1") | {"metadata": {"name": "client", "namespace": "shop"}}


@pytest.fixture(scope="module")
def mesh(_can_run):
    options = {
        "images": [project_image()],
        "clouds": TWO_CLOUDS,
        "installer": replace(INSTALLERS["kubeadm"], masquerade_all=True),
    }
    with Cluster(2, name=cluster_name(), **options) as cluster:
        annotate_endpoints(cluster)
        for node, zone in ZONES.items():
            cluster.kubectl("label", "node", node, f"topology.kubernetes.io/zone={zone}")
        mesh = Mesh(cluster, *cloud_options(cluster))
        mesh.install()
        mesh.wait()
        mesh.wait_for_peers(2)
        cluster.kubectl("create", "namespace", "shop")
        yield mesh


def value(mesh, node, metric, **labels):
    text = pod.get_from(mesh.cluster.nodes[node].machine, "127.0.0.1", "/metrics", port=6782)
    samples = (sample for family in text_string_to_metric_families(text) for sample in family.samples)
    return sum(sample.value for sample in samples if sample.name == metric and labels.items() <= sample.labels.items())


def test_a_transfer_through_a_service_is_counted_once_across_a_restart_of_the_agents(mesh):
    cluster = mesh.cluster
    client, server = pod.start_pods(cluster, CLIENT, pod.web("db", replicas=1, node="n2"), pod.service("db"))
    address = pod.cluster_ip(cluster, "db")
    pod.wait_until_service(client, address, {server.name})
    write = "exec", server.name, "--", "sh", "-c", f"head -c {SIZE_BYTES} /dev/zero >/www/large && echo written"
    wait_until(lambda: "written" in cluster.kubectl(*write, check=False), what="the file")

    def transferred():
        metric = "weavemesh_traffic_bytes_total"
        return (
            value(mesh, "n1", metric, pod_namespace="shop", place="west-2b", direction="received"),
            value(mesh, "n2", metric, pod_namespace="default", place="east-1a", direction="sent"),
        )

    def download():
        assert len(client.get(address, "/large", port=80)) == SIZE_BYTES

    def wait_for(transfers):
        wait_until(lambda: min(transferred()) > transfers * SIZE_BYTES, what="the counters")
        assert max(transferred()) < 1.2 * transfers * SIZE_BYTES

    download()
    wait_for(1)
    killed = {node: mesh.kill_agent(node) for node in ZONES}
    download()
    for node, pid in killed.items():
        mesh.wait_for_restart(node, pid)
    wait_for(2)

    pod.apply(cluster, pod.only_from("db", "nobody"), pod.network_policy("default-deny", {"podSelector": {}}))
    policy = "default/db,default/default-deny"

    def denied():
        return value(mesh, "n2", "weavemesh_denied_packets_total", pod_namespace="default", policy=policy)

    wait_until(lambda: not client.reaches(address, port=80) and denied(), what="a denial")
    assert f"denied by {policy.replace(',', ', ')}" in mesh.run_on_node("n2", "flows", "--denied").stdout
    before = denied()
    pod.delete(cluster, CLIENT)
    cluster.kubectl("-n", "weavemesh", "rollout", "restart", "daemonset/weavemesh")
    mesh.wait_for_rollout()
    wait_for(2)
    assert denied() >= before
