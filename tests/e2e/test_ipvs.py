"""While IPVS carries the Services, a node starts no pod that a policy selects, and its agent does not become ready."""

import json
import socket
import struct
from pathlib import Path

import msgspec
import pytest

from tests.toolkit.agent import codes_of, pod_leftovers
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.node_agent import start_node, stop_node
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from weavemesh.mesh.directory.model import PodDetails

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not Path("/proc/net/ip_vs").exists(), reason="needs a kernel with IPVS"),
]

HEALTH = "127.0.0.1:6788"
POLICY = {
    "kind": "NetworkPolicy",
    "metadata": {"name": "db", "namespace": "demo"},
    "spec": {"podSelector": {"matchLabels": {"app": "db"}}},
}
# The socket options of linux/ip_vs.h, which `ipvsadm` uses too.
ADD_SERVICE, FLUSH = 1154, 1157
SERVICE = struct.pack("=H2x4s2s2xI16sIII", socket.IPPROTO_TCP, bytes([10, 96, 0, 1]), b"\x01\xbb", 0, b"rr", 0, 0, 0)
SET_OPTION = """
import socket, sys
socket.socket(socket.AF_INET, socket.SOCK_RAW, 255).setsockopt(0, int(sys.argv[1]), bytes.fromhex(sys.argv[2]))
"""


def change_ipvs(node, option, value=b""):
    node.run(str(BIN / "python"), "-c", SET_OPTION, str(option), value.hex())


def is_ready(node):
    return node.run("curl", "-sf", "--noproxy", "*", f"http://{HEALTH}/readyz", check=False).returncode == 0


def test_selected_pods_and_an_upgrade_wait_until_kube_proxy_has_no_virtual_servers(lab):
    (node,) = lab.lan("node")
    node.weavemesh("secret", "--write")
    start_node(node, WEAVEMESH_HEALTH_ADDR=HEALTH)
    pods = tuple(PodDetails("demo", name, {"app": name}, ()) for name in ("db", "web"))
    node.agent.ask(SET_PODS, PodsRequest(pods=pods))
    objects = (msgspec.Raw(msgspec.json.encode(POLICY)),)
    node.agent.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=objects, namespaces={"demo": {}}))
    change_ipvs(node, ADD_SERVICE, SERVICE)
    wait_until(lambda: is_ready(node), what="an agent beside another program's virtual server")

    node.ip("link", "add", "kube-ipvs0", "type", "bridge")
    db = node.add_netns("db")
    refused = db.cni("ADD", check=False)
    assert "switch kube-proxy to nftables or iptables mode" in json.loads(refused.stdout)["details"]
    assert not pod_leftovers(node)
    node.add_pod("web")
    stop_node(node)
    start_node(node, WEAVEMESH_HEALTH_ADDR=HEALTH)
    assert "kube-proxy-ipvs" in codes_of(node) and not is_ready(node)

    change_ipvs(node, FLUSH)
    wait_until(lambda: is_ready(node), what="an agent beside the leftover interface")
    node.agent.ask(SET_PODS, PodsRequest(pods=pods))
    db.add()
    assert "kube-proxy-ipvs" not in codes_of(node)
