"""Both recipes for Talos Linux work on nodes that are arranged like those of Talos. They do not run Talos."""

import re
import stat
from functools import partial

import pytest
import yaml

from tests.kubernetes.administrator import CREATE_SECRET, DISTRIBUTIONS, Administrator
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.image import BOX, name_of, project_image
from tests.kubernetes.installer import Installer
from tests.kubernetes.network import GATEWAY
from tests.kubernetes.pod import apply, pods_of
from tests.kubernetes.product import MANIFESTS, Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks
from weavemesh.kube.manifest import render

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

POD_RANGE, SERVICE_RANGE = "10.32.0.0/12", "10.96.0.0/12"
TALOS = Installer(POD_RANGE, SERVICE_RANGE, ("bridge", "firewall", "host-local", "loopback", "portmap"))
"""With the patch of the guide."""
NODES = "10.200.0.0/24"
HOST_DNS = "169.254.116.108"
READ_ONLY = """
for folder in /var /opt /etc/cni /etc/kubernetes; do mount --rbind $folder $folder; done
rm -r /etc/systemd
mount -o remount,bind,ro /
"""
FIREWALL = f"""
table inet talos {{
    chain ingress {{
        type filter hook input priority mangle + 10; policy drop
        iifname {{ "lo", "siderolink", "kubespan" }} accept
        ct state {{ established, related }} accept
        ct state invalid drop
        meta l4proto {{ icmp, icmpv6 }} limit rate 5/second accept
        ip saddr {{ {POD_RANGE}, {SERVICE_RANGE} }} ip daddr {HOST_DNS} th dport 53 accept
        ip saddr {{ {POD_RANGE}, {SERVICE_RANGE} }} ip daddr {{ {POD_RANGE}, {SERVICE_RANGE} }} accept
        ip saddr {NODES} tcp dport 10250 accept
    }}
}}
"""
"""What the ingress firewall does if it blocks by default, with a rule for the kubelet."""


def rules_of_the_guide():
    section = (PROJECT / DISTRIBUTIONS).read_text().partition("## Talos Linux")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| ([\d, -]+) \| (tcp|udp) \| (.+?) \|", section, flags=re.MULTILINE)
    for ports, protocol, source in rows:
        subnet = NODES if source == "all nodes" else source
        yield f"add rule inet talos ingress ip saddr {subnet} {protocol} dport {{ {ports} }} accept"


class LikeTalos(Cluster):
    def _make_node(self, *arguments):
        node = super()._make_node(*arguments)
        node.machine.run("sh", "-ec", READ_ONLY)
        node.machine.nft("\n".join([FIREWALL, *rules_of_the_guide()]))
        node.machine.ip("address", "add", f"{HOST_DNS}/32", "dev", "lo")
        listen = "TCP-LISTEN:7445,bind=127.0.0.1,fork"
        node.services.start("kubeprism", "socat", listen, f"TCP:{GATEWAY}:6443")
        resolver = ("--no-daemon", "--conf-file=", "--no-resolv", "--address=/example.org/192.0.2.7")
        node.services.start("dns", "dnsmasq", *resolver, "--bind-interfaces", f"--listen-address={HOST_DNS},127.0.0.53")
        return node


@pytest.fixture(scope="module", params=["from a release", "from one file"])
def recipe(request):
    return request.param


@pytest.fixture(scope="module")
def cluster(_can_run, recipe):
    """Each recipe gets a cluster of its own."""
    assert recipe
    with LikeTalos(2, name=cluster_name(), images=[project_image()], installer=TALOS) as cluster:
        for node in cluster.nodes.values():
            # Without kube-proxy, only KubePrism leads to the API server.
            node.services.stop("kube-proxy")
            node.machine.run("iptables-nft", "-t", "nat", "-F")
            node.machine.run("sh", "-ec", "for file in /bin/bash /bin/sh; do mount --bind /dev/null $file; done")
        yield cluster


def install_from_a_release(cluster):
    """The kernel of this machine may have no WireGuard."""
    text = render((MANIFESTS / "weavemesh-talos.yaml").read_text(), image=name_of(project_image()))
    machine = cluster.control.machine
    machine.write_file("/run/weavemesh-talos.yaml", text.replace("value: kernel", "value: auto"))
    _, recipe = blocks(DISTRIBUTIONS, "Talos Linux")
    script = recipe.text.replace("https://example.org/weavemesh", "/run") + CREATE_SECRET
    machine.run("sh", "-ec", f'kubectl() {{ {" ".join(cluster.control.kubectl_command())} "$@"; }}\n{script}')


def install_from_one_file(cluster, folder):
    """Talos creates the objects of the patch, and promises only that namespaces come first."""
    administrator = Administrator(cluster, folder)
    for block in blocks(DISTRIBUTIONS, "One file with Talos"):
        administrator.run(f"umask 022\n{block.text}")
    assert [stat.S_IMODE(path.stat().st_mode) for path in folder.glob("weavemesh*")] == [0o600] * 3
    (inline,) = yaml.safe_load((folder / "weavemesh-patch.yaml").read_text())["cluster"]["inlineManifests"]
    namespace, *others = yaml.safe_load_all(inline["contents"])
    cluster.kubectl("create", "-f", "-", stdin=yaml.safe_dump_all([namespace, *reversed(others)]))


@pytest.fixture(scope="module")
def mesh(cluster, recipe, tmp_path_factory):
    """Installed by the commands of the guide."""
    if recipe == "from a release":
        install_from_a_release(cluster)
    else:
        install_from_one_file(cluster, tmp_path_factory.mktemp("administrator"))
    mesh = Mesh(cluster)
    mesh.wait_for_rollout()
    return mesh


def test_the_agents_find_no_problem(cluster, mesh):
    for name, node in cluster.nodes.items():
        assert "Read-only" in node.machine.run("touch", "/etc/weavemesh", check=False).stderr
        wait_until(lambda name=name: "all is well" in mesh.run(name, "status", check=False), what=f"{name} to be well")
        assert "no systemd to load the boot guard" in mesh.run(name, "status")


@pytest.mark.usefixtures("mesh")
def test_pods_reach_each_other_and_both_dns_servers(cluster):
    container = {"name": "box", "image": BOX, "imagePullPolicy": "Never", "command": ["sleep", "3600"]}
    for name in cluster.nodes:
        spec = {"nodeName": name, "terminationGracePeriodSeconds": 0, "containers": [container]}
        metadata = {"name": f"box-{name}", "labels": {"app": "box"}}
        apply(cluster, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    one, other = pods_of(cluster, "box", count=2)
    wait_until(partial(one.answers, other.address), what="an answer from the other node")
    for server, name in ((HOST_DNS, "example.org"), ("169.254.1.1", "n2.mesh.internal")):
        for transport in ("+notcp", "+tcp"):
            ask = partial(one.run, "dig", "+short", transport, f"@{server}", name)
            wait_until(lambda ask=ask: re.fullmatch(r"[\d.]+\n", ask().stdout), what=f"{name} from {server}")
