"""The guides' commands for Kubernetes work by the letter. The tests share one cluster, in the order of its life."""

import json
from functools import partial

import pytest

from tests.guides.guide import Guide
from tests.guides.terminal import Terminal
from tests.kubernetes.administrator import DISTRIBUTIONS
from tests.kubernetes.cluster import NODES
from tests.kubernetes.image import BOX
from tests.kubernetes.pod import apply, pods_of
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.reset import wait_until_clean
from tests.kubernetes.waiting import wait_until
from tests.toolkit.agent import SECRET_FILE, wait_until_well
from tests.toolkit.login import HOME, install, ssh_server
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

PAGE = "docs/guides/kubernetes.md"


@pytest.fixture(scope="module")
def laptop(cluster):
    """The administrator's machine, with kubectl."""
    machine = cluster.add_host("laptop")
    install({machine: "10.200.0.100"})
    kubectl = " ".join(cluster.control.kubectl_command())
    machine.write_file("/usr/local/sbin/kubectl", f'#!/bin/sh\nexec {kubectl} "$@"\n', mode=0o755)
    return machine


@pytest.fixture
def section(cluster, laptop):
    """Gives the blocks under a heading, or those with these numbers. The test must use all their commands."""
    guides = []

    def read(page, heading, *numbers):
        chosen = [block for block in blocks(page, heading) if not numbers or block.number in numbers]
        guides.append(Guide(chosen, cluster.lab, host=laptop.name))
        return guides[-1]

    yield read
    for guide in guides:
        guide.assert_finished()


def test_installing_without_the_admission_policy_and_uninstalling(section, cluster):
    guide = section(PAGE, "Install", 1, 2, 4)
    guide.run("rollout status")
    assert "all is well" in guide.repeat("weavemesh status")
    guide.repeat("status peers")
    cluster.kubeadm.wait_for_dns()
    section(PAGE, "Uninstall").run()
    wait_until_clean(Mesh(cluster))


def test_installing(section, cluster):
    guide = section(PAGE, "Install")
    guide.run("rollout status")
    Mesh(cluster).wait_for_peers(NODES)
    guide.repeat("weavemesh status")
    peers = guide.repeat("status peers")
    assert all(name in peers for name in cluster.nodes)
    section(DISTRIBUTIONS, "Webhooks and metrics-server").run()


def test_capturing(section, cluster, laptop):
    """The pod runs on another node than the agent that kubectl chooses."""
    status = cluster.kubectl(
        "-n", NAMESPACE, "exec", "ds/weavemesh", "--", "weavemesh", "status", "--json", check=False
    )
    node = next(peer["nickname"] for peer in json.loads(status)["peers"] if not peer["ourselves"])
    container = {"name": "web", "image": BOX, "imagePullPolicy": "Never", "command": ["sleep", "3600"]}
    cluster.kubectl("create", "namespace", "shop")
    wait_until(lambda: cluster.kubectl("-n", "shop", "get", "serviceaccounts", "-o", "name"), what="its account")
    metadata = {"name": "web", "namespace": "shop", "labels": {"app": "web"}}
    spec = {"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]}
    apply(cluster, {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})
    (pod,) = pods_of(cluster, "web", count=1)
    guide = section("docs/guides/monitoring.md", "Capture packets", 2)
    printed = guide.repeat("capture", status=1, varying=[r"\bn\d\b"])
    line = printed.partition("run this: ")[2].splitlines()[0]
    with Terminal(laptop, f"{line} >web.pcap") as terminal:
        read = partial(laptop.run, "tcpdump", "-nr", f"{HOME}/web.pcap", check=False)
        machine = cluster.nodes[node].machine
        wait_until(lambda: machine.answers(pod.address) and "ICMP echo" in read().stdout, what="a packet")
        terminal.press_ctrl_c()
    wait_until(lambda: not machine.processes("tcpdump"), what="the end of the capture")


def test_the_map(section, laptop):
    guide = section("docs/guides/monitoring.md", "Open the map from another machine", 2, 3)
    with guide.running("weavemesh ui") as ui:
        url = ui.wait_for("Ctrl-C").split()[1]
        with guide.running("port-forward") as forward:
            forward.wait_for("Forwarding")
            assert "<title>" in laptop.run("busybox", "wget", "-qO-", url).stdout
    assert "weavemesh-" in guide.run()


def test_the_config_map_of_the_dashboard(section, cluster):
    cluster.kubectl("create", "namespace", "monitoring")
    section("docs/guides/monitoring.md", "Dashboard").run()
    assert "panels" in cluster.kubectl("-n", "monitoring", "get", "configmap", "-l", "grafana_dashboard", "-o", "yaml")


def test_a_host_outside_joins_and_gets_the_next_secret(section, cluster, laptop):
    host9 = cluster.add_host("host9")
    install({host9: "10.200.0.101"})
    for machine in (laptop, host9):
        names = f"10.200.0.101 host9\n{cluster.nodes['n1'].address} n1.example.com"
        machine.run("sh", "-c", "cat >>/etc/hosts", stdin=f"{names}\n")
    with ssh_server(host9, client=laptop):
        section("docs/guides/clusters.md", "Add a host outside the cluster").run()
        wait_until_well(host9)
        assert len(host9.status()["peers"]) == NODES + 1
        old = host9.run("cat", SECRET_FILE).stdout
        rotation = "docs/guides/secrets.md"
        section(rotation, "Rotate the secret on Kubernetes", 1).run()
        outside = section(rotation, "Hosts outside the cluster")
        outside.run()
        section(rotation, "Rotate the secret on Kubernetes", 3).run()
        outside.run_inline("ssh root@host9 weavemesh secret rotate --forget")
    assert host9.run("cat", SECRET_FILE).stdout != old
    wait_until(lambda: host9.status()["ok"], seconds=300, what="the nodes to get the new secret")
    host9.weavemesh("down", "--leave")


def test_replacing_pods_of_weavemesh(section, cluster):
    mesh = Mesh(cluster)
    assert "deleted" in section(PAGE, "Upgrade").run()
    section("docs/guides/secrets.md", "Exclude a compromised node", 2).run()
    mesh.wait_for_rollout()
    mesh.wait_for_peers(NODES)


def test_setting_the_endpoint_of_a_node(section, cluster):
    cluster.nodes["n1"].machine.ip("address", "add", "198.51.100.7", "dev", "eth0")
    section(PAGE, "Nodes in several clouds").run()
    targets = partial(Mesh(cluster).run_on_node, "n2", "status", "targets")
    wait_until(lambda: "198.51.100.7" in targets().stdout, what="n2 to know the endpoint")
