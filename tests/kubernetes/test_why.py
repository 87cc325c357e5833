"""`why` names the pods that real connections to Services reach, with and without policies.

n1 and n3 are in one zone, and n2 in another. `web` and `client` run on each node, and the other servers on n1.
"""

import json
import re
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import groupby

import pytest

from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import apply, delete, network_policy, only_from, service, start_pods, web
from tests.kubernetes.product import Mesh, annotate_endpoints, cloud_options
from tests.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

RANGE6 = "fd00:10:32::/56"
DUAL_STACK = replace(INSTALLERS["kubeadm"], pod_range6=RANGE6, service_range6="fd00:10:96::/112", proxy_mode="nftables")
BALANCER, FENCED, EXTERNAL, PROXY = (f"198.18.0.{number}" for number in range(1, 5))
CONNECTIONS = 30
"""Enough to miss one of three pods only once in 60,000 times."""
LOCAL = {"type": "LoadBalancer", "externalTrafficPolicy": "Local"}
SERVICES = {
    "all": ("web", {"type": "NodePort", "externalIPs": [EXTERNAL], "nodePort": 30001}),
    "close": ("web", {"type": "NodePort", "trafficDistribution": "PreferClose", "nodePort": 30002}),
    "same-node": ("web", {"trafficDistribution": "PreferSameNode"}),
    "one-close": ("one", {"trafficDistribution": "PreferClose"}),
    "one-local": ("one", {"type": "NodePort", "internalTrafficPolicy": "Local", "nodePort": 30003}),
    "balanced": ("one", LOCAL | {"nodePort": 30004, "ingress": {"ip": BALANCER}}),
    "fenced": ("one", LOCAL | {"loadBalancerSourceRanges": ["10.32.0.0/12"], "ingress": {"ip": FENCED}}),
    "proxied": ("one", LOCAL | {"ingress": {"ip": PROXY, "ipMode": "Proxy"}}),
    "sticky": ("web", {"sessionAffinity": "ClientIP"}),
    "leaving": ("leaving", {}),
    "empty": ("nothing", {}),
}
CASES = [
    # The policy, the client, the server, its port, the nodes whose pods answer, and the only setup with that result.
    # A client is a node, or with "pod-" its pod. "/6" chooses IPv6.
    ("none", "pod-n2", "all", 80, "n1 n2 n3", ""),
    ("none", "pod-n3", "close", 80, "n1 n3", ""),
    ("none", "n2", "close", 80, "n2", ""),
    ("none", "pod-n2", "close/6", 80, "n2", "dual-stack"),
    ("none", "pod-n3", "same-node", 80, "n3", ""),
    ("none", "pod-n2", "one-close", 80, "n1", ""),
    ("none", "pod-n1", "one-local", 80, "n1", ""),
    ("none", "pod-n2", "one-local", 80, "", ""),
    ("none", "pod-n2", "leaving", 80, "n1", ""),
    ("none", "pod-n2", "empty", 80, "", ""),
    ("none", "pod-n3", "n2", 30002, "n2", ""),
    ("none", "pod-n2", "n2", 30003, "n1", ""),
    ("none", "pod-n1", "n3", 30004, "", ""),
    ("none", "pod-n1", "n3/6", 30004, "", "dual-stack"),
    ("none", "pod-n2", "n3", 30004, "n1", "clouds"),
    ("none", "n2", "n3", 30004, "n1", "clouds"),
    ("none", "n3", "n3", 30004, "n1", ""),
    ("none", "pod-n2", BALANCER, 80, "n1", ""),
    ("none", "pod-n3", FENCED, 80, "n1", ""),
    ("none", "n3", FENCED, 80, "", ""),
    ("none", "pod-n3", EXTERNAL, 80, "n1 n2 n3", ""),
    ("none", "outside", "n3", 30004, "", "dual-stack"),
    ("none", "outside", FENCED, 80, "", "dual-stack"),
    ("from-pods", "pod-n3", "n3", 30001, "n1 n2 n3", ""),
    ("from-pods", "pod-n3", "n1", 30001, "", ""),
    ("from-pods", "pod-n2", "n1", 30001, "n1", "clouds"),
    ("from-pods", "pod-n2", "n1", 8099, "n1", "clouds"),
    ("from-pods", "pod-n3", "n1", 8099, "", ""),
    ("from-pods", "pod-n3", BALANCER, 80, "n1", ""),
    ("from-pods", "n3", "all", 80, "n3", ""),
    ("from-networks", "pod-n3", "n1", 30001, "n1", ""),
    ("from-networks", "pod-n3", "n1/6", 30001, "n1", "dual-stack"),
    ("from-networks", "pod-n3", "n1", 8099, "n1", ""),
    ("from-networks", "n2", "n1", 30001, "", "clouds"),
    ("from-networks", "outside", "n2", 30001, "n2", "dual-stack"),
    ("from-networks", "outside", BALANCER, 80, "n1", "dual-stack"),
    ("to-pods", "pod-n3", "n1", 30001, "", ""),
    ("to-pods", "pod-n3", "n3", 30001, "n1 n2 n3", ""),
]


class Shop:
    def __init__(self, mesh, setup):
        self.mesh, self.cluster, self.setup = mesh, mesh.cluster, setup
        leaving = web("leaving", replicas=1, node="n1")
        # As process 1, the server ignores SIGTERM.
        leaving["spec"]["template"]["spec"]["terminationGracePeriodSeconds"] = 3600
        servers = web("web"), web("one", replicas=1, node="n1", host_port=8099), leaving
        pods = start_pods(self.cluster, web("client"), *servers)
        self.clients = {f"pod-{pod.node}": pod for pod in pods[:NODES]}
        self.node_of = {pod.name: pod.node for pod in pods}
        for name, (app, spec) in SERVICES.items():
            self._add_service(name, app, dict(spec))
        self.cluster.kubectl("delete", "deployment", "leaving", "--wait=false")
        listed = json.loads(self.cluster.kubectl("get", "services", "-o", "json"))["items"]
        self.addresses = {item["metadata"]["name"]: item["spec"]["clusterIPs"] for item in listed}
        self.addresses |= {name: [node.address, node.address6] for name, node in self.cluster.nodes.items()}

    def _add_service(self, name, app, spec):
        front, ingress = service(app), spec.pop("ingress", None)
        front["metadata"]["name"] = name
        front["spec"]["ports"][0]["nodePort"] = spec.pop("nodePort", None)
        front["spec"] |= spec | {"ipFamilyPolicy": "PreferDualStack"}
        apply(self.cluster, front)
        if ingress:
            status = json.dumps({"status": {"loadBalancer": {"ingress": [ingress]}}})
            self.cluster.kubectl("patch", "service", name, "--subresource=status", "--type=merge", "-p", status)

    def address(self, server):
        name, _, is_ipv6 = server.partition("/")
        return self.addresses.get(name, [name])[bool(is_ipv6)]

    def why(self, client, server, port, *, on=None):
        """Ask on the client's node, as the kubectl plugin does."""
        name = self.clients[client].name if client in self.clients else client
        node = on or ("n1" if client == "outside" else client.removeprefix("pod-"))
        name = "10.200.0.1" if client == "outside" else name
        done = self.mesh.run_on_node(node, "why", name, server, f"tcp/{port}", "--json")
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    def promised(self, lines):
        """Return the nodes of the pods to which `why` finds a way that no policy denies."""
        before, *parts = re.split(r"leads to default/(\S+)", "\n".join(lines))
        assert not any("ingress is unknown" in part for part in parts)
        verdicts = zip(parts[::2], parts[1::2], strict=True)
        return {self.node_of[name] for name, text in verdicts if "is denied" not in before + text}

    def reached(self, client, address, port):
        """Return the nodes of the pods that answer."""
        if client in self.clients:
            place = self.clients[client].network
        else:
            place = self.cluster.network.machine if client == "outside" else self.cluster.nodes[client].machine

        def ask(_):
            with suppress(OSError), place.call(partial(socket.create_connection, (address, port), 4)) as connection:
                connection.settimeout(20)
                connection.sendall(b"GET /hostname HTTP/1.0\r\n\r\n")
                return self.node_of[connection.makefile().read().split()[-1]]

        with ThreadPoolExecutor(CONNECTIONS) as pool:
            return set(pool.map(ask, range(CONNECTIONS))) - {None}

    def policy(self, name):
        servers = {"matchExpressions": [{"key": "app", "operator": "In", "values": ["web", "one"]}]}
        networks = [{"ipBlock": {"cidr": cidr}} for cidr in ("172.16.0.0/12", "10.200.0.0/16")]
        networks += [
            {"ipBlock": {"cidr": f"{node.address6}/128"}} for node in self.cluster.nodes.values() if node.address6
        ]
        to_pods = {"podSelector": {"matchLabels": {"app": "client"}}, "egress": [{"to": [{"podSelector": servers}]}]}
        specs = {
            "none": {"podSelector": {"matchLabels": {"app": "nothing"}}},
            "from-pods": only_from("web", "client")["spec"] | {"podSelector": servers},
            "from-networks": {"podSelector": servers, "ingress": [{"from": networks}]},
            "to-pods": to_pods | {"policyTypes": ["Egress"]},
        }
        return network_policy(name, specs[name])


@pytest.fixture(scope="module", params=["clouds", "dual-stack"])
def shop(_can_run, request):
    """kube-proxy uses iptables in the clouds, and nftables in the dual-stack cluster."""
    in_clouds = request.param == "clouds"
    settings = {"clouds": TWO_CLOUDS, "installer": INSTALLERS["plain"]} if in_clouds else {"installer": DUAL_STACK}
    with Cluster(NODES, name=cluster_name(), images=[project_image()], **settings) as cluster:
        for name, zone in (("n1", "east"), ("n2", "west"), ("n3", "east")):
            cluster.kubectl("label", "node", name, f"topology.kubernetes.io/zone={zone}")
        if in_clouds:
            annotate_endpoints(cluster)
        else:
            cluster.network.machine.ip("route", "add", "198.18.0.0/24", "via", cluster.nodes["n1"].address)
        mesh = Mesh(cluster, *(cloud_options(cluster) if in_clouds else [f"--ipalloc-range6={RANGE6}"]))
        mesh.install()
        mesh.wait()
        mesh.wait_for_peers(NODES)
        yield Shop(mesh, request.param)


def compare(shop, client, server, port, wanted):
    """Return a row of the table, after the cluster has had time to follow the last change."""
    address, answers = shop.address(server), {}

    def agrees():
        answers["connections"] = shop.reached(client, address, port)
        answers["lines"] = shop.why(client, address, port)
        answers["why"] = shop.promised(answers["lines"])
        return answers["connections"] == answers["why"] == wanted

    is_right = any(agrees() for _ in range(3))
    return (
        is_right,
        f"{client} → {server}:{port}, {wanted or 'nothing'}: {json.dumps(answers, default=sorted, indent=1)}",
    )


def test_why_agrees_with_the_connections(shop):
    wait_until(lambda: shop.reached("pod-n2", shop.address("leaving"), 80), what="kube-proxy")
    wrong = []
    for name, cases in groupby((case for case in CASES if case[-1] in ("", shop.setup)), key=lambda case: case[0]):
        apply(shop.cluster, shop.policy(name))
        for _, client, server, port, wanted, _ in cases:
            is_right, row = compare(shop, client, server, port, set(wanted.split()))
            print(name, "right" if is_right else "WRONG", row)
            wrong += [] if is_right else [f"{name}: {row}"]
        delete(shop.cluster, shop.policy(name))
    assert not wrong, "\n".join(wrong)


def test_why_says_what_it_cannot_know(shop):
    shop.cluster.kubectl("label", "service", "same-node", "service.kubernetes.io/service-proxy-name=other")
    for server in ("sticky", PROXY, "same-node"):
        lines = shop.why("pod-n2", server, 80)
        print(*lines, sep="\n")
        assert any("`why` cannot know" in line for line in lines), lines


def test_flows_blames_no_policy_for_a_service_without_endpoints(shop):
    def denials():
        shop.reached("pod-n2", address, 80)
        flows = json.loads(shop.mesh.run_on_node("n2", "flows", "--to", address, "--json").stdout)
        return [flow for flow in flows if flow["verdict"] == "denied"]

    address = shop.address("empty")
    apply(shop.cluster, shop.policy("to-pods"))
    (flow,) = wait_until(denials, what="the denial")
    print(shop.mesh.run_on_node("n2", "flows", "--to", address).stdout)
    delete(shop.cluster, shop.policy("to-pods"))
    assert not flow["policies"] and "no endpoint" in flow["reason"]
    question = re.search(r"`weavemesh (.+)`", flow["reason"])[1]
    assert "has no ready endpoint" in shop.mesh.run_on_node("n2", *question.split()).stdout


@pytest.mark.parametrize("shop", ["clouds"], indirect=True)
def test_a_route_leaves_the_nodes_of_another_cloud_to_their_own_tunnels(shop):
    run = partial(shop.mesh.run_on_node, "n2")
    # The node now depends on the API server at its private address, which only the tunnel leads to.
    with shop.clients["pod-n2"].network.call(partial(socket.create_connection, (shop.address("kubernetes"), 443), 20)):
        for node in ("n3", "n1", "n2"):
            done = shop.mesh.run_on_node(node, "route", "add", "172.21.0.0/16", "--via", "n3,n1")
            assert done.returncode == 0, done.stderr
    print(run("status").stdout)
    assert "route-unsafe" not in run("status", "--json").stdout
    assert "local" not in run("route", "list", "--json").stdout.replace('"local"', "")
    for node in ("n1", "n3"):
        lines = shop.why("pod-n2", shop.address(node), 10250)
        print(*lines, sep="\n")
        assert f"packets to {shop.address(node)} go through the tunnel to {node}" in lines
        assert not any("route" in line for line in lines)
    assert shop.reached("pod-n2", shop.address("n1"), 8099) == {"n1"}
