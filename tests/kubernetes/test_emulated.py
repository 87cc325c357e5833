"""A node with Debian's standard kernel, which has WireGuard, in the far cloud. The other nodes use wireguard-go."""

import json
from contextlib import ExitStack, contextmanager
from functools import partial
from ipaddress import ip_address, ip_network

import dpkt
import pytest

from deploy.demo.capture import Capture, judge_frames
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.emulated import emulated_node
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import (
    CLIENT_PAGE,
    WEB_PORT,
    apply,
    service,
    start_pods,
    unanswered,
    wait_until_service,
    web,
)
from tests.kubernetes.product import NAMESPACE, Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.reaching import try_get
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import LabError
from tests.toolkit.nat import PORT
from tests.toolkit.pings import every_ping_answered

pytestmark = [pytest.mark.root, pytest.mark.timeout(2400)]

NAME = "n8"
TIMEOUT_S = 900.0
"""The emulated node is about ten times slower than the others."""
MARKER = b"wm plain text 16"


class MachineHangs(LabError):
    """The QEMU machine runs but answers no ping. This is a problem of the emulation."""


@pytest.fixture(scope="module")
def mesh(_can_run):
    images, installer = [project_image()], INSTALLERS["plain"]
    with Cluster(NODES, name=cluster_name(), images=images, installer=installer, clouds=TWO_CLOUDS) as cluster:
        annotate_endpoints(cluster)
        mesh = Mesh(cluster, *cloud_options(cluster))
        mesh.install()
        mesh.wait()
        mesh.wait_for_peers(NODES)
        yield mesh


@pytest.fixture(scope="module")
def stock(mesh):
    """An emulated node that has joined the mesh. If its machine hangs, it is replaced once."""
    with ExitStack() as stack:
        try:
            node = stack.enter_context(_in_mesh(mesh))
        except MachineHangs as error:
            print(f"replacing the machine: {error}")
            node = stack.enter_context(_in_mesh(mesh))
        yield node


@pytest.fixture(scope="module")
def near(mesh, stock):
    """A pod on each of the other nodes."""
    assert stock
    names = list(mesh.cluster.nodes)
    return [pod for name in names for pod in start_pods(mesh.cluster, web(f"near-{name}", replicas=1, node=name))]


@pytest.fixture(scope="module")
def far(mesh, stock):
    """Names and addresses of two pods on the emulated node."""
    assert stock
    apply(mesh.cluster, web("far", replicas=2, node=NAME), service("far"))

    def running():
        items = json.loads(mesh.cluster.kubectl("get", "pods", "-l", "app=far", "-o", "json"))["items"]
        found = [(item["metadata"]["name"], item["status"].get("podIP", "")) for item in items if _is_ready(item)]
        return found if len(found) == 2 else []

    return wait_until(running, seconds=TIMEOUT_S, what="two pods to run there")


def test_the_node_uses_wireguard_of_its_kernel(mesh, stock):
    assert stock
    status = status_of(mesh)
    assert status["encryption"]["datapath"] == "kernel" and status["ok"]
    assert [peer["tunnel"] for peer in status["peers"] if not peer["ourselves"]] == ["live"] * NODES
    assert set(mesh.rings()) == {NAME, *mesh.cluster.nodes} and len(set(mesh.rings().values())) == 1
    others = {mesh.status(name)["encryption"]["datapath"] for name in mesh.cluster.nodes}
    assert others == {"userspace (wireguard-go)"}


def test_apparmor_confines_the_agent(mesh, stock):
    """The runtime uses this AppArmor profile for all containers that are not privileged."""
    assert stock
    show = "print(open('/proc/1/attr/current').read())"
    profile = mesh.cluster.kubectl("-n", NAMESPACE, "exec", mesh.agent_pod(NAME), "--", "python3", "-c", show)
    assert profile.strip() == "cri-containerd.apparmor.d (enforce)"


def test_the_node_keeps_no_wireguard_pod(mesh, stock):
    assert stock
    select = (f"--field-selector=spec.nodeName={NAME}", "-l", "app.kubernetes.io/component=wireguard", "-o", "name")
    pods = partial(mesh.cluster.kubectl, "-n", NAMESPACE, "get", "pods", *select)
    wait_until(lambda: not pods(), seconds=TIMEOUT_S, what="the idle pod to be deleted")


def test_pods_on_the_node_and_all_others_reach_each_other(mesh, stock, near, far, tmp_path):
    """All packets between the node and the others are encrypted."""
    others = [pod.address for pod in near] + [address for _, address in far]
    with Capture(mesh.cluster.cloud_of(NAME).router, stock.wire, tmp_path) as seen:
        assert not unanswered(near, [address for _, address in far])
        near[0].run("ping", "-n", "-q", "-c3", "-p", MARKER.hex(), far[0][1])
        for name, _ in far:
            for address in others:
                mesh.cluster.kubectl("exec", name, "--", "ping", "-c", "2", "-W", "10", address)
    verdict = seen.judge(port=PORT, marker=MARKER)
    assert verdict.wireguard > 0 and verdict.marker == 0 and seen.markers(MARKER[4:]) == 0


def test_a_service_reaches_pods_on_the_node(mesh, near, far):
    address = mesh.cluster.kubectl("get", "service", "far", "-o", "jsonpath={.spec.clusterIP}")
    wait_until_service(near[0], address, {name for name, _ in far})


def test_the_node_and_the_other_cloud_reach_each_others_addresses(mesh, stock, near, far):
    cluster, n1 = mesh.cluster, mesh.cluster.nodes["n1"]
    apply(cluster, web("host", host_network=True))
    for client, source in ((n1.machine, n1.address), (near[0].network, near[0].address)):
        seen = partial(try_get, client, stock.address, CLIENT_PAGE)
        assert wait_until(seen, seconds=TIMEOUT_S, what=f"{NAME} to answer {source}") == source
    host = cluster.kubectl("get", "pods", "-l", "app=host", f"--field-selector=spec.nodeName={NAME}", "-o", "name")
    for pod, source in ((host.strip(), stock.address), far[0]):
        request = f"printf 'GET {CLIENT_PAGE} HTTP/1.0\\r\\n\\r\\n' | nc -w 30 {n1.address} {WEB_PORT}"
        assert cluster.kubectl("exec", pod, "--", "sh", "-c", request).split()[-1] == source
        cluster.kubectl("exec", pod, "--", "nc", "-w", "30", cluster.installer.api_service_ip, "443", "-e", "true")


def test_replacing_the_agent_loses_no_packet(mesh, stock, near, far, tmp_path):
    """The tunnels in the kernel need no process. Nor does a packet for the other cloud's nodes leave the tunnel."""
    before = mesh.agent_pod(NAME)
    assert near[0].answers(far[0][1], seconds=10)
    with (
        Capture(mesh.cluster.cloud_of(NAME).router, stock.wire, tmp_path) as seen,
        every_ping_answered(near[0], far[0][1]),
        every_ping_answered(mesh.cluster.nodes["n1"].machine, stock.address),
    ):
        mesh.cluster.kubectl("-n", NAMESPACE, "delete", before)
        wait_until(lambda: _ready_agent(mesh) not in ("", before), seconds=TIMEOUT_S, what="another agent")
        wait_until(lambda: status_of(mesh).get("ok"), seconds=TIMEOUT_S, what="the node to be well")
    network = ip_network(mesh.cluster.cloud_of("n1").network)
    for frame in seen.frames():
        packet = dpkt.ethernet.Ethernet(frame).data
        if isinstance(packet, dpkt.ip.IP) and ip_address(packet.dst) in network:
            assert not judge_frames([frame], port=PORT).plain.keys() - {"TCP stream that is not TLS"}, repr(packet)


def status_of(mesh):
    """The decoded output of `weavemesh status --json` on the emulated node; empty if the agent does not answer."""
    output = mesh.run(NAME, "status", "--json", check=False)
    return json.loads(output) if output.startswith("{") else {}


@contextmanager
def _in_mesh(mesh):
    """Run an emulated node, and wait until it is in the mesh. MachineHangs or LabError, with its console output."""
    with emulated_node(mesh.cluster, NAME) as node:
        try:
            wait_until(partial(_is_in_mesh, mesh, node), seconds=TIMEOUT_S, what=f"{NAME} to be in the mesh")
        except LabError as error:
            ping = ("ping", "-n", "-c3", "-W5", node.address)
            lives = mesh.cluster.cloud_of(NAME).router.run(*ping, check=False).returncode == 0
            kind = LabError if lives or node.process.poll() is not None else MachineHangs
            raise kind(f"{error}; console output:\n{node.last_output()}") from error
        yield node


def _is_in_mesh(mesh, node):
    node.check()
    return bool(_ready_agent(mesh)) and bool(status_of(mesh).get("ok"))


def _ready_agent(mesh):
    """The agent's pod, once it is ready. Polling with `status` would take the emulated CPU from the starting agent."""
    pod = mesh.agent_pod(NAME)
    return pod if pod and _is_ready(json.loads(mesh.cluster.kubectl("-n", NAMESPACE, "get", pod, "-o", "json"))) else ""


def _is_ready(item):
    states = item["status"].get("containerStatuses", [])
    return bool(states) and all(one["ready"] for one in states)
