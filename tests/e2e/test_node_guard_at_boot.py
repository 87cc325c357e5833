"""A Kubernetes node that boots with systemd is guarded until its agent starts, and reaches what it needs for that.

The other cloud is peered, and has the API server at an InternalIP. The agent starts only when a test says so.
"""

import sys
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from tests.toolkit.agent import codes_of, notes_of, share_secret
from tests.toolkit.lab import wait_until
from tests.toolkit.leaks import COUNTING, PORT, arrives, leaked, leaves, no_leak
from tests.toolkit.node_agent import start_node, stop_node
from tests.toolkit.peer_address import seen_source
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.systemd import shown, systemd_machine
from tests.toolkit.told_cluster import SET_NODES
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.mesh.guard.node_check import REPORT, UNIT

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

OWN, POD, OFFICE = "192.0.2.1", "10.40.0.9", "172.20.0.7"
FAR, FAR6, OTHER_FAR = "172.22.0.12", "fd00:22::12", "172.22.0.14"
PROTECTED = POD, OFFICE, FAR, FAR6
API_PORT, REGISTRY_PORT = 7443, 5005
VARIABLES = {
    "WEAVEMESH_NODE_NAME": "node",
    "WEAVEMESH_NODE_NETWORK": "192.0.2.0/24 172.22.0.0/16 fd00:22::/64",
    "WEAVEMESH_ROUTE": "172.20.0.0/16=gateway",
    # A local proxy hides the API servers.
    "KUBERNETES_SERVICE_HOST": "127.0.0.1",
    "KUBERNETES_SERVICE_PORT": "7445",
}
# These are the directories of k3s.
BIN_DIR, CONF_DIR = "/var/lib/rancher/k3s/data/cni", "/var/lib/rancher/k3s/agent/etc/cni/net.d"
INIT_CONTAINER = f"""
mkdir -p {REPORT.parent} {BIN_DIR} /etc/systemd/system /etc/containerd/certs.d/registry.example:{REGISTRY_PORT}
touch /etc/containerd/certs.d/registry.example:{REGISTRY_PORT}/hosts.toml
{sys.executable} -c '
import msgspec, pathlib
from weavemesh.kube.boot_unit import NodePaths, install
paths = NodePaths(bin_dir="{BIN_DIR}", conf_dir="{CONF_DIR}", state_dir="/var/lib/wm-state")
report = install(paths, bin_dir=pathlib.Path("{BIN_DIR}"), etc=pathlib.Path("/etc"))
pathlib.Path("{REPORT}").write_bytes(msgspec.json.encode(report))'
"""
ROUTES = "ip route add default via 192.0.2.99", "ip route add default via 2001:db8::99"
SEND = f'''-bash -c "{"; ".join(f"echo >/dev/udp/{address}/{PORT}" for address in PROTECTED)}"'''
PREPARE = f"""
rm -r $units/weavemesh* $units/nftables.service.d
tar -C / -xf %(disk)s
nft '{COUNTING}'
cat >$units/network.service <<END
[Unit]
After=network-pre.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip link add eth0 up type veth peer name wire
ExecStart=ip link set wire up
ExecStart=ip address add {OWN}/24 dev eth0
ExecStart=ip address add 2001:db8::1/64 dev eth0 nodad
ExecStart={ROUTES[0]}
ExecStart={ROUTES[1]}
ExecStart={SEND}
END
printf 'Wants=network.service\\nAfter=network.service\\n' >>$units/multi-user.target
%(change)s
"""
NFTABLES = f"""
echo 'flush ruleset; {COUNTING}' >/etc/nftables.conf
cp /lib/systemd/system/nftables.service $units/; ln -s $units/nftables.service $units/multi-user.target.wants/
"""
KUBE_PROXY = f"""
table ip wm_kube_proxy {{
  chain services {{
    udp dport 30001 dnat to {POD}:{PORT}
    udp dport 30002 dnat to {FAR}:{PORT}
    udp dport 30003 dnat to {FAR}:53
    ip daddr 10.96.0.1 tcp dport 443 dnat to {FAR}:{API_PORT}
  }}
  chain arriving {{ type nat hook prerouting priority dstnat; jump services; }}
  chain host {{ type nat hook output priority -100; jump services; }}
  chain leaving {{ type nat hook postrouting priority srcnat; ct status dnat masquerade; }}
}}
"""


def connect(lab, node):
    """Connect the node to a router, which also has the addresses of the other cloud."""
    router = lab.machine("router")
    node.run("ip", "link", "delete", "eth0", check=False)
    lab.wire(node, f"eth0={OWN}/24", router, "eth0=192.0.2.99/24")
    node.run("sh", "-ec", "; ".join(("ip address add 2001:db8::1/64 dev eth0 nodad", *ROUTES)))
    for address in ("2001:db8::99/64", f"{FAR6}/128"):
        router.ip("address", "add", address, "dev", "eth0", "nodad")
    for address in (FAR, OTHER_FAR, OFFICE, POD):
        router.ip("address", "add", address, "dev", "lo")
    return router


@pytest.fixture(scope="module")
def boot(module_lab, tmp_path_factory):
    """Boots a machine from the disk of a node. Its network service sends to all protected addresses at once."""
    disk, node = tmp_path_factory.mktemp("wm-disk") / "disk.tar", module_lab.machine("node")
    connect(module_lab, node)
    share_secret(node)
    node.run("sh", "-ec", f"{INIT_CONTAINER}\nmkdir -p {CONF_DIR}; touch {CONF_DIR}/10-weavemesh.conflist")
    start_node(node, **VARIABLES)
    addresses = {"node": (OWN,), "far": (FAR, FAR6), "other": (OTHER_FAR,)}
    nodes = {name: NodeAddresses(peer="", internal=own, addresses=own) for name, own in addresses.items()}
    node.agent.ask(SET_NODES, ClusterNodes(nodes=nodes, api_servers=(FAR,), api_port=API_PORT))
    wait_until(lambda: len(node.status()["node_addresses"]) == 3, what="the rules for the nodes")
    assert "no systemd" in str(notes_of(node)) and "boot-guard-failed" not in codes_of(node)
    stop_node(node)
    files = "etc/weavemesh var/lib/wm-state var/lib/rancher $(find etc/systemd/system -name 'weavemesh-node-*')"
    node.run("sh", "-ec", f"cd /; mv var/lib/weavemesh var/lib/wm-state; tar -cf {disk} {files}")

    @contextmanager
    def booted(change=""):
        with systemd_machine("node", prepare=PREPARE % {"disk": disk, "change": change}) as machine:
            yield machine

    return booted


def start_pod(node):
    node.run("sh", "-ec", INIT_CONTAINER)
    node.run("sh", "-ec", "mkdir /var/lib/weavemesh; mount -B /var/lib/wm-state /var/lib/weavemesh")
    start_node(node, **VARIABLES)


@pytest.fixture(scope="module")
def waiting(boot, module_lab):
    """A node that has booted with Debian's firewall, and whose agent has not started."""
    with boot(NFTABLES) as node:
        wait_until(lambda: shown(node, "ActiveState", unit="nftables") == "active", what="the firewall")
        router = connect(module_lab, node)
        node.run("sh", "-ec", "echo 1 >/proc/sys/net/ipv4/ip_forward; nft -f -", stdin=KUBE_PROXY)
        yield SimpleNamespace(node=node, router=router)


def test_nothing_leaves_for_a_pod_or_another_cloud(waiting):
    node, router = waiting.node, waiting.router
    assert shown(node, "ActiveState", unit=UNIT) == "active"
    assert leaked(node) == 0 and leaves(node, "203.0.113.9")
    assert not any(leaves(node, address) for address in PROTECTED)
    for node_port, address, port in ((30001, POD, PORT), (30002, FAR, PORT), (30003, FAR, 53)):
        assert not any(arrives(client, router, address, port=port, via=(OWN, node_port)) for client in (router, node))
    assert not arrives(node, router, POD, port=53)
    for address, port in ((POD, 443), (FAR, 80), (FAR6, 9100), (OFFICE, 80)):
        assert seen_source(node, router, address, port, timeout_s=0.3) is None


def test_the_node_reaches_its_api_server_resolvers_and_registry_wherever_they_have_moved(waiting):
    node, router = waiting.node, waiting.router
    for address in (FAR, FAR6, OTHER_FAR, OFFICE):
        assert arrives(node, router, address, port=53)
        for port in (API_PORT, 6443, 53, 443, REGISTRY_PORT, 2380):
            assert seen_source(node, router, address, port), (address, port)
    assert seen_source(node, router, "10.96.0.1", 443, listen=(FAR, API_PORT))


def test_the_node_answers_the_other_cloud(waiting):
    waiting.router.ip("route", "add", OWN, "dev", "eth0", "src", FAR)
    assert seen_source(waiting.router, waiting.node, OWN, 10250) == FAR


def test_the_agent_takes_over_without_a_gap(waiting):
    node = waiting.node
    with no_leak(node, [node], *PROTECTED):
        start_pod(node)
        wait_until(lambda: FAR not in node.nft("list table inet weavemesh-guard"), what="the handover")
    assert "guard" not in f"{codes_of(node)} {notes_of(node)}"


def test_without_the_unit_packets_leak_and_status_has_the_remedy(boot):
    with boot(f"rm $units/multi-user.target.wants/{UNIT}") as node:
        assert leaked(node) == len(PROTECTED)
        start_pod(node)
        assert "boot-guard-failed" in codes_of(node)
        follow_remedy(node, "boot-guard-failed")


@pytest.mark.parametrize("file", [f"{CONF_DIR}/10-weavemesh.conflist", f"{BIN_DIR}/weavemesh-guard"])
def test_the_units_do_nothing_without_the_cni_configuration_or_the_loader(boot, file):
    with boot(f"{NFTABLES}\nrm {file}") as node:
        for unit in (UNIT, "nftables"):
            wait_until(lambda unit=unit: shown(node, "ActiveState", unit=unit) == "active", what=f"the start of {unit}")
        assert all(leaves(node, address) for address in PROTECTED)
        assert "weavemesh" not in node.nft("list tables") and "unreachable" not in node.ip("route")
