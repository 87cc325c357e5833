"""A Kubernetes node with Debian's kernel, systemd and nftables.service boots, and its agent's pod never starts."""

from ipaddress import ip_address

import pytest

from tests.boot.guest import CONTROLS, Site
from tests.toolkit.agent import file_of, share_secret
from tests.toolkit.lab import wait_until
from tests.toolkit.node_agent import start_node, stop_node
from tests.toolkit.systemd import shown
from tests.toolkit.told_cluster import SET_NODES
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.mesh.guard.node_check import UNIT

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

POD, FAR, FAR6 = PROTECTED = "10.40.0.9", "172.22.0.12", "fd00:22::12"
INSTALL = """
mkdir -p /opt/cni/bin /etc/cni/net.d /var/lib/weavemesh
touch /etc/cni/net.d/10-weavemesh.conflist
base64 -d >/var/lib/weavemesh/guard.boot
/opt/weavemesh/bin/python -c '
from pathlib import Path
from weavemesh.kube.boot_unit import NodePaths, install
paths = NodePaths(bin_dir="/opt/cni/bin", conf_dir="/etc/cni/net.d", state_dir="/var/lib/weavemesh")
report = install(paths, bin_dir=Path("/opt/cni/bin"), etc=Path("/etc"))
assert report.has_systemd and not report.failure, report'
"""


def stored_guard(machine):
    """Run a node's agent on the machine, which is much faster than in the guest. Return its guard.boot, as base64."""
    share_secret(machine)
    start_node(machine, WEAVEMESH_NODE_NETWORK="172.22.0.0/16 fd00:22::/64")
    far = NodeAddresses(peer="", internal=(FAR, FAR6), addresses=(FAR, FAR6))
    machine.agent.ask(SET_NODES, ClusterNodes(nodes={"far": far}))
    path = "/var/lib/weavemesh/guard.boot"
    wait_until(lambda: ip_address(FAR6).packed in file_of(machine, path).read_bytes(), what="the stored guard")
    stop_node(machine)
    return machine.run("base64", path).stdout


def test_a_node_leaks_nothing_and_reaches_its_api_server_in_another_cloud(new_files, lab, tmp_path):
    site = Site(lab, tmp_path, files=new_files)
    site.router.ip("address", "add", FAR, "dev", "lo")
    with site.boot(PROTECTED) as guest:
        guest.wait_for_unit("wm-network-up", ActiveState="active")
        guest.run("sh", "-ec", INSTALL, stdin=stored_guard(site.peer))
        guest.shut_down("reboot")
    assert all(guest.datagrams[address, "network-up"] for address in PROTECTED)

    with site.boot(PROTECTED) as guest:
        guest.wait_for_unit("multi-user.target", ActiveState="active")
        guest.run("wm-phase", "running")
        assert shown(guest, "ActiveState", unit=UNIT) == "active"
        assert "ordering cycle" not in guest.run("journalctl", "--boot").stdout
        # Nothing listens there, so a refusal is the response.
        assert "refused" in guest.run("bash", "-c", f": >/dev/tcp/{FAR}/6443", check=False).stderr
        guest.cut_power()
    assert all(guest.datagrams[address, phase] for address in CONTROLS for phase in ("network-up", "running"))
    assert {address for address, _ in guest.datagrams} == set(CONTROLS)
