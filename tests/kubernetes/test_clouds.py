"""A cluster in three clouds behind NATs: all pods reach each other, and all traffic between the clouds is encrypted."""

import json
from dataclasses import dataclass
from functools import partial
from itertools import product

import dpkt
import pytest

from deploy.demo.capture import Capture
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.pod import RunningPod, cluster_ip, service, start_pods, unanswered, wait_until_service, web
from tests.kubernetes.product import READY_S, Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.waiting import wait_until
from tests.toolkit.nat import PORT, allow_udp, block_udp

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

NODES = 5
PUBLIC = ("n1", "n4")
"""These have 1:1 NATs, and n1 runs the control plane. n2 and n5 share one NAT, and n3 is behind another."""
API_PORT, KUBELET_PORT = 6443, 10250
SHOW_CERTIFICATE = 'timeout 10 openssl s_client -connect "$1" </dev/null'
MARKER = b"wm plain text 16"


@dataclass(frozen=True)
class Clouds:
    """The mesh, and a pod on each node."""

    mesh: Mesh
    pods: list[RunningPod]

    @property
    def cluster(self):
        return self.mesh.cluster

    def path(self, node, other):
        """The path between two nodes, the state of the tunnel, and why the path is not direct."""
        peers = self.mesh.status(node)["peers"]
        nicknames = {peer["name"]: peer["nickname"] for peer in peers}
        for peer in peers:
            if peer["nickname"] == other:
                return nicknames.get(peer["via"], peer["via"]), peer["tunnel"], peer["why_not_direct"] or ""
        return None, "none", ""

    def wait_for_path(self, one, other, *, via):
        """Wait until both nodes use the same one of these paths, and it works."""
        wait_until(
            lambda: self.path(one, other)[:2] == self.path(other, one)[:2] in [(path, "live") for path in via],
            what=f"the path between {one} and {other}: {via}",
        )


@pytest.fixture(scope="module")
def cluster(_can_run):
    """No direct path is possible between the two shared NATs."""
    kinds = ("one-to-one", "port-restricted", "symmetric")
    with Cluster(NODES, name=cluster_name(), images=[project_image()], clouds=kinds) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def clouds(cluster):
    annotate_endpoints(cluster)
    mesh = Mesh(cluster, *cloud_options(cluster))
    install_from_behind_a_router(mesh)
    mesh.wait()
    mesh.wait_for_peers(NODES)
    return Clouds(mesh, start_pods(cluster, web("far"), service("far")))


def install_from_behind_a_router(mesh):
    """Start the public nodes last, so that a node behind a NAT creates the mesh."""
    for name in PUBLIC:
        mesh.cluster.nodes[name].services.stop("kubelet")
    mesh.install()
    others = [name for name in mesh.cluster.nodes if name not in PUBLIC]
    wait_until(lambda: any(map(mesh.is_ready, others)), seconds=READY_S, what="the first agent")
    for name in PUBLIC:
        mesh.cluster.nodes[name].services.start_again("kubelet")


def test_every_pod_reaches_every_pod(clouds):
    assert {pod.node for pod in clouds.pods} == set(clouds.cluster.nodes)
    assert not unanswered(clouds.pods, [pod.address for pod in clouds.pods])


def test_services_work_between_clouds(clouds):
    address = cluster_ip(clouds.cluster, "far")
    for pod in clouds.pods:
        wait_until_service(pod, address, {one.name for one in clouds.pods})


def test_the_status_says_which_paths_are_direct_and_why_others_are_not(clouds):
    assert [clouds.cluster.cloud_of(name).router.name for name in ("n2", "n5", "n3")] == ["cloud2", "cloud2", "cloud3"]
    direct = ("direct",)
    for one, other, via in (("n2", "n5", direct), ("n1", "n3", direct), ("n2", "n3", PUBLIC), ("n5", "n3", PUBLIC)):
        clouds.wait_for_path(one, other, via=via)
        assert (clouds.path(one, other)[2] == "") == (via == direct)
    assert "WHY NOT DIRECT" in clouds.mesh.run("n2", "status", "connections", check=False)
    assert "n3" in clouds.mesh.run("n2", "why", "n3")


def test_kubectl_reaches_pods_behind_nats(clouds, administrator):
    wait_until(lambda: "Nodes: 3 through the mesh" in clouds.mesh.run_on_node("n1", "status").stdout, what="the nodes")
    for pod in clouds.pods:
        assert administrator.run(f"kubectl exec {pod.name} -- hostname").strip() == pod.name
        assert "serving at port" in administrator.run(f"kubectl logs {pod.name}")
    lines = [json.loads(line) for line in administrator.run("kubectl weavemesh status --json").splitlines()]
    assert {line["host"]: line["answer"]["ok"] for line in lines} == dict.fromkeys(clouds.cluster.nodes, True)


def test_pods_reach_all_kubelets_as_metrics_server_does(clouds):
    """The kubelets of kubeadm sign their own certificates, with an authority that is named after the node."""

    def certificate(pod, node):
        return pod.run("sh", "-c", SHOW_CERTIFICATE, "sh", f"{node.address}:{KUBELET_PORT}").stdout

    for pod, node in product(clouds.pods, clouds.cluster.nodes.values()):
        wait_until(
            lambda pod=pod, node=node: f"{node.name}-ca@" in certificate(pod, node),
            what=f"the kubelet of {node.name} to answer a pod on {pod.node}",
        )


def test_there_is_no_plaintext_between_the_clouds(clouds, tmp_path):
    """Between the clouds there are only packets of the mesh and TLS of the control plane."""
    assert clouds.cluster.internet is not None
    core = clouds.cluster.internet.core
    with Capture(core, clouds.cluster.internet.leg(clouds.cluster.cloud_of("n2").router), tmp_path) as seen:
        for one in clouds.pods:
            for other in clouds.pods:
                one.run("ping", "-n", "-q", "-c2", "-i0.1", "-W2", "-p", MARKER.hex(), other.address)
                assert other.get(one.address, "/hostname") == one.name
    outside = {cloud.outside_port(host) for cloud in clouds.cluster.clouds[1:] for host in cloud.hosts}
    verdict = seen.judge(port=PORT, marker=MARKER, translated=outside)
    assert verdict.wireguard > 0 and verdict.marker == 0
    assert seen.markers(MARKER[4:]) == seen.markers(b"GET /hostname") == 0
    # Streams that began before the capture cannot be decoded. Other tests check that they are TLS.
    assert set(verdict.plain) <= {"TCP stream that is not TLS", "IP/TCP"}, verdict
    assert not [ports for ports in tcp_ports(seen) if ports.isdisjoint({PORT, API_PORT})]


def test_kubectl_reaches_nodes_on_the_same_network_while_the_mesh_is_down(clouds):
    """kubectl is how one repairs the mesh. The agent is suspended, because it would bring the device up again."""
    machine, agent = clouds.cluster.nodes["n1"].machine, str(clouds.mesh.agent_pid("n1"))
    machine.run("kill", "-STOP", agent)
    try:
        machine.ip("link", "set", "wm0", "down")
        for pod in clouds.pods:
            if pod.node in PUBLIC:
                assert clouds.cluster.kubectl("exec", pod.name, "--", "hostname").strip() == pod.name
        assert "wm0" not in machine.ip("link", "show", "up")
    finally:
        machine.run("kill", "-CONT", agent)
    for pod in clouds.pods:
        logs = partial(clouds.cluster.kubectl, "logs", pod.name, check=False)
        wait_until(lambda logs=logs: "serving at port" in logs(), what=f"the kubelet of {pod.node}")


def test_a_cloud_whose_udp_is_blocked_uses_tcp_and_says_so(clouds):
    """The kubelets and the Services stay reachable, and the remedy is that for a node."""
    cluster, router = clouds.cluster, clouds.cluster.cloud_of("n3").router

    def problems():
        return {problem["code"]: problem["remedy"] for problem in clouds.mesh.status("n3")["problems"]}

    def transports():
        peers = clouds.mesh.status("n3")["peers"]
        return {(peer["transport"], peer["tunnel"]) for peer in peers if not peer["ourselves"]}

    block_udp(router)
    try:
        wait_until(lambda: transports() == {("tcp", "live")} and "udp-blocked" in problems(), what="paths over TCP")
        assert "WEAVEMESH_EXPECT_TCP in the DaemonSet" in problems()["udp-blocked"]
        assert not unanswered(clouds.pods, [pod.address for pod in clouds.pods])
        (pod,) = [pod for pod in clouds.pods if pod.node == "n3"]
        wait_until_service(pod, cluster_ip(cluster, "far"), {one.name for one in clouds.pods})
        wait_until(lambda: "serving at port" in cluster.kubectl("logs", pod.name, check=False), what="the kubelet")
    finally:
        allow_udp(router)
    wait_until(lambda: transports() == {("udp", "live")} and not problems(), what="the return to UDP")


def tcp_ports(seen):
    """Both ports of each captured TCP connection: a NAT may give a client any port."""
    packets = [dpkt.ethernet.Ethernet(frame).data for frame in seen.frames()]
    segments = [packet.data for packet in packets if isinstance(getattr(packet, "data", None), dpkt.tcp.TCP)]
    return {frozenset((segment.sport, segment.dport)) for segment in segments}
