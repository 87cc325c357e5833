"""Network policies of the API server are in force on all nodes, also after changes and failures."""

import re
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial

import pytest
import yaml

from tests.kubernetes.cluster_policy import cluster_policy, install_kind
from tests.kubernetes.direct import made_directly
from tests.kubernetes.pod import WEB_PORT, apply, delete, get_from, network_policy, pods_of, service, start_pods, web
from tests.kubernetes.waiting import wait_until
from tests.toolkit.cri import SANDBOX_NAMESPACE
from tests.toolkit.multicast import Member, send, wait_until_served
from tests.toolkit.pages import blocks
from tests.toolkit.policy_recipes import PAGE

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

APPLIED_S = 60.0
"""A deadline for what takes a few seconds at most."""


DENY_ALL: dict[str, object] = {"podSelector": {}, "policyTypes": ["Ingress"]}


def allow(peer):
    """Only this peer may connect to the servers."""
    return {"podSelector": {"matchLabels": {"app": "server"}}, "ingress": [{"from": [peer]}]}


class Shop:
    """A server and a client on each node, and clients in another namespace."""

    def __init__(self, mesh):
        self.mesh = mesh
        self.cluster = mesh.cluster
        self.all = {(one, other) for one in mesh.cluster.nodes for other in mesh.cluster.nodes}
        for name in ("friends", SANDBOX_NAMESPACE):
            self.cluster.kubectl("create", "namespace", name)
        self.servers, self.clients, self.friends = (
            start_pods(self.cluster, self._in(namespace, web(name)))
            for name, namespace in (("server", "default"), ("client", "default"), ("friend", "friends"))
        )

    def reached(self, clients):
        """Which clients reach which servers. All try at once."""
        pairs = [(one, other) for one in clients for other in self.servers]
        with ThreadPoolExecutor(len(pairs)) as pool:
            answers = pool.map(lambda pair: pair[0].reaches(pair[1].address), pairs)
            return {(one.node, other.node) for (one, other), ok in zip(pairs, answers, strict=True) if ok}

    def wait_for(self, wanted, clients, what):
        """Wait until exactly these clients reach these servers."""
        wait_until(lambda: self.reached(clients) == wanted, what=what, seconds=APPLIED_S)

    @staticmethod
    def _in(namespace, one):
        one["metadata"]["namespace"] = namespace
        return one


@pytest.fixture(scope="module")
def shop_of_module(mesh):
    return Shop(mesh)


@pytest.fixture
def shop(shop_of_module):
    """Without policies, everybody reaches everybody."""
    one = shop_of_module
    one.wait_for(one.all, one.clients, "the clients to reach the servers")
    yield one
    one.cluster.kubectl("delete", "networkpolicies", "--all", "--all-namespaces")


def test_default_deny_closes_pods_to_all_but_their_own_node(shop):
    apply(shop.cluster, network_policy("deny", DENY_ALL))
    shop.wait_for(set(), shop.clients, "the servers to be closed")
    for server in shop.servers:
        assert get_from(shop.cluster.nodes[server.node].machine, server.address, "/hostname") == server.name
    shop.cluster.kubectl("delete", "networkpolicy", "deny")
    shop.wait_for(shop.all, shop.clients, "the servers to be open again")


def test_clients_are_allowed_by_their_labels(shop):
    apply(shop.cluster, network_policy("roles", allow({"podSelector": {"matchLabels": {"role": "buyer"}}})))
    shop.wait_for(set(), shop.clients, "the servers to be closed")
    buyer = shop.clients[0]
    shop.cluster.kubectl("label", "pod", buyer.name, "role=buyer")
    shop.wait_for({(buyer.node, node) for node in shop.cluster.nodes}, shop.clients, "the buyer to be allowed")
    shop.cluster.kubectl("label", "pod", buyer.name, "role-")
    shop.wait_for(set(), shop.clients, "the buyer to be denied again")


def test_clients_are_allowed_by_the_labels_of_their_namespace(shop):
    apply(shop.cluster, network_policy("teams", allow({"namespaceSelector": {"matchLabels": {"team": "a"}}})))
    shop.wait_for(set(), [*shop.clients, *shop.friends], "the servers to be closed")
    shop.cluster.kubectl("label", "namespace", "friends", "team=a")
    shop.wait_for(shop.all, shop.friends, "the namespace to be allowed")
    assert shop.reached(shop.clients) == set()
    shop.cluster.kubectl("label", "namespace", "friends", "team-")
    shop.wait_for(set(), shop.friends, "the namespace to be denied again")


def test_the_last_of_many_labels_counts(shop):
    labels = [*(f"label{n}=x" for n in range(100)), "zone=a"]
    selector, friend = {"matchLabels": {"zone": "a"}}, shop.friends[0]
    apply(shop.cluster, network_policy("zones", allow({"namespaceSelector": selector, "podSelector": selector})))
    shop.cluster.kubectl("label", "namespace", "friends", *labels)
    shop.cluster.kubectl("-n", "friends", "label", "pod", friend.name, *labels)
    shop.wait_for({(friend.node, node) for node in shop.cluster.nodes}, shop.friends, "one friend to be allowed")


def test_a_sidecar_has_named_ports_even_in_a_pod_with_the_name_of_its_namespace(shop):
    main = web("proxied")
    other = web("other", port=9000)
    pod, (sidecar,) = main["spec"]["template"], other["spec"]["template"]["spec"]["containers"]
    sidecar |= {"name": "proxy", "restartPolicy": "Always", "ports": [{"name": "proxy", "containerPort": 9000}]}
    pod |= {"apiVersion": "v1", "kind": "Pod"}
    pod["metadata"]["name"], pod["spec"]["initContainers"] = "default", [sidecar]
    apply(shop.cluster, pod)
    client, (server,) = shop.clients[0], pods_of(shop.cluster, "proxied", count=1)
    wait_until(lambda: client.reaches(server.address), what="the server")
    apply(shop.cluster, network_policy("proxy", {"podSelector": {}, "ingress": [{"ports": [{"port": "proxy"}]}]}))
    wait_until(lambda: not client.reaches(server.address), what="the other port to be closed")
    assert client.reaches(server.address, port=9000)
    delete(shop.cluster, pod)


def test_why_explains_each_pod_of_a_service(shop):
    apply(shop.cluster, service("server"), network_policy("deny", DENY_ALL))
    why = partial(shop.mesh.run, "n1", "why", shop.clients[0].name, "server", "tcp/80", check=False)
    wait_until(lambda: why().count("ingress is denied") == len(shop.servers), what="all verdicts")
    assert f"leads to default/{shop.servers[0].name} at tcp/{WEB_PORT}" in why()


def test_policies_stay_in_force_without_the_agent_and_without_the_api_server(shop):
    clients = allow({"podSelector": {"matchLabels": {"app": "client"}}})
    apply(
        shop.cluster,
        network_policy("clients", clients),
        network_policy("clients", clients, namespace=SANDBOX_NAMESPACE),
    )
    shop.wait_for(set(), shop.friends, "the servers to be closed")
    node = shop.cluster.nodes["n2"]
    control = shop.cluster.control
    control.stop_api()
    try:
        killed = shop.mesh.kill_agent("n2")
        assert shop.reached(shop.friends) == set()
        assert shop.reached(shop.clients) == shop.all
        shop.mesh.wait_for_restart("n2", killed)
        assert shop.reached(shop.friends) == set()
        assert shop.reached(shop.clients) == shop.all
        with made_directly(node, 1) as made:  # nobody knows its labels, so the policy may select it
            assert not shop.clients[0].answers(made[0].addresses[0])
            words = ("are unknown, so network policies deny", "do not arrive from the API server")
            wait_until(
                lambda: all(one in str(shop.mesh.status("n2")["problems"]) for one in words),
                what="both problems",
            )
    finally:
        control.start_api()
    shop.mesh.wait()
    assert shop.reached(shop.friends) == set()


@pytest.mark.parametrize("group", ["239.1.1.1", "ff05::1234"])
def test_policies_hold_for_multicast(shop, group):
    client, friend, open_port = shop.clients[0].network, shop.friends[0].network, 5001
    with ExitStack() as stack:
        members = [stack.enter_context(Member(server.network, group)) for server in shop.servers]
        open_to_all = [stack.enter_context(Member(server.network, group, open_port)) for server in shop.servers]

        def nobody_hears_the_friend():
            datagram = send(friend, group)
            wait_until_served(friend, *open_to_all)
            return not any(datagram in member.received() for member in members)

        wait_until_served(friend, *members)
        spec = allow({"podSelector": {"matchLabels": {"app": "client"}}})
        spec["ingress"].append({"ports": [{"protocol": "UDP", "port": open_port}]})
        apply(shop.cluster, network_policy("clients", spec))
        wait_until(nobody_hears_the_friend, what="the friend to be denied")
        wait_until_served(client, *members)
        assert nobody_hears_the_friend()
        shop.cluster.kubectl("delete", "networkpolicy", "clients")
        wait_until_served(friend, *members)
    assert "multicast" not in str([shop.mesh.status(node)["problems"] for node in shop.cluster.nodes])


def test_policies_for_the_whole_cluster_apply_soon_after_their_kind_is_installed(shop):
    install_kind(shop.cluster)
    spec = {
        "tier": "Admin",
        "priority": 10,
        "subject": {"pods": {"podSelector": {"matchLabels": {"app": "server"}}}},
        "ingress": [
            {"action": "Deny", "from": [{"namespaces": {"matchExpressions": [{"key": "team", "operator": "Exists"}]}}]}
        ],
    }
    shop.cluster.kubectl("label", "namespace", "friends", "team=a")
    apply(shop.cluster, cluster_policy("no-teams", spec))
    shop.wait_for(set(), shop.friends, "the friends to be denied")
    assert shop.reached(shop.clients) == shop.all
    shop.cluster.kubectl("delete", "crd", "--all")
    shop.wait_for(shop.all, shop.friends, "the friends to be allowed again")
    shop.cluster.kubectl("label", "namespace", "friends", "team-")


# Nodes

API_SERVER = "kube-system/kube-apiserver-n1"
UNUSED_PORT = 9000
ON_N3 = 'jsonpath={.items[?(@.spec.nodeName=="n3")].metadata.name}'


def advised_rule(shop, client, server, port):
    """Wait until `why` advises a rule for nodes, and return that rule."""
    why = partial(shop.mesh.run, "n2", "why", client, server, f"tcp/{port}")
    rules = wait_until(lambda: re.findall(r"`(\{.*?\})`", why(), re.DOTALL), what="the advice")
    return yaml.safe_load(rules[0])


def wait_for_nodes(shop, server, wanted):
    """Wait until exactly the wanted nodes reach the pod, in both address families."""
    addresses = re.findall(r"inet6? ([^/ ]+)", server.run("ip", "address", "show", "scope", "global").stdout)
    assert len(addresses) == 2
    tries = [(name, address) for name in shop.cluster.nodes for address in addresses]

    def is_right(attempt):
        name, address = attempt
        return shop.cluster.nodes[name].machine.reaches(address, UNUSED_PORT, seconds=2) == (name in wanted)

    def are_right():
        with ThreadPoolExecutor(len(tries)) as pool:
            return all(list(pool.map(is_right, tries)))

    wait_until(are_right, what=f"exactly these nodes to be admitted: {wanted}")


def test_the_advised_rule_lets_pods_reach_the_api_server(shop):
    client, n1 = shop.clients[1], shop.cluster.nodes["n1"].address
    spec = {"podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"]}

    def connects():
        with suppress(TimeoutError), socket.create_connection((n1, 6443), timeout=2):
            return True
        return False

    apply(shop.cluster, network_policy("closed", spec))
    wait_until(lambda: not client.network.call(connects), what="the client to be closed")
    rule = advised_rule(shop, client.name, API_SERVER, 6443)
    assert advised_rule(shop, client.name, "kubernetes", 443) == rule
    apply(shop.cluster, network_policy("closed", spec | {"egress": [rule]}))
    wait_until(lambda: client.network.call(connects), what="the API server")
    assert "egress is allowed" in shop.mesh.run("n3", "why", client.name, API_SERVER, "tcp/6443")
    assert not client.network.reaches(shop.cluster.nodes["n3"].address, 6443, seconds=2)


def test_the_rule_of_the_guide_admits_the_control_plane_and_the_clients_of_its_node_ports(shop):
    cluster, nodes = shop.cluster, shop.cluster.nodes
    (policy,) = (yaml.safe_load(block.text) for block in blocks(PAGE) if block.heading == "Nodes")
    pods, published = web("webhook", replicas=1, node="n2", port=8443), service("webhook", node_port=True)
    published["spec"]["ports"][0] |= {"targetPort": 8443, "nodePort": 30443}
    pods["metadata"]["namespace"] = published["metadata"]["namespace"] = policy["metadata"]["namespace"]
    (webhook,) = start_pods(cluster, pods, published)
    client = shop.clients[1]
    wait_until(lambda: client.reaches(nodes["n3"].address, port=30443), what="the node port")
    apply(cluster, policy)
    wait_until(lambda: not client.reaches(nodes["n3"].address, port=30443), what="the webhook to be closed")
    assert not shop.clients[0].reaches(webhook.address, port=8443)
    wait_until(lambda: client.reaches(nodes["n1"].address, port=30443), what="the control plane's node port")
    proxied = f"/api/v1/namespaces/shop/pods/{webhook.name}:8443/proxy/hostname"
    assert cluster.kubectl("get", "--raw", proxied).strip() == webhook.name
    assert "ingress is allowed" in shop.mesh.run("n3", "why", API_SERVER, "shop/webhook", "tcp/80")
    delete(cluster, pods, published)


def test_the_advised_rule_admits_nodes_that_join_later(shop):
    """This test comes last, because it leaves a fourth node."""
    cluster, server = shop.cluster, shop.servers[1]
    apply(cluster, network_policy("deny", DENY_ALL))
    wait_for_nodes(shop, server, {"n2"})
    rule = advised_rule(shop, API_SERVER, server.name, UNUSED_PORT)
    apply(cluster, network_policy("deny", DENY_ALL | {"ingress": [rule]}))
    wait_for_nodes(shop, server, {"n1", "n2"})
    assert "ingress is allowed" in shop.mesh.run("n3", "why", API_SERVER, server.name, f"tcp/{UNUSED_PORT}")

    cluster.start_node("n4")
    cluster.wait_for_nodes()
    shop.mesh.wait_for_peers(4)
    cluster.kubectl("label", "node", "n4", "node-role.kubernetes.io/control-plane=")
    wait_for_nodes(shop, server, {"n1", "n2", "n4"})

    proxy = cluster.kubectl("-n", "kube-system", "get", "pod", "-l", "k8s-app=kube-proxy", "-o", ON_N3)
    rule = advised_rule(shop, f"kube-system/{proxy}", server.name, UNUSED_PORT)
    apply(cluster, network_policy("deny", DENY_ALL | {"ingress": [rule]}))
    wait_for_nodes(shop, server, set(cluster.nodes))
    assert not shop.clients[0].network.reaches(server.address, UNUSED_PORT, seconds=2)

    cluster.control.stop_api()
    try:
        shop.mesh.wait_for_restart("n2", shop.mesh.kill_agent("n2"))
        wait_for_nodes(shop, server, set(cluster.nodes))
        assert not shop.clients[0].network.reaches(server.address, UNUSED_PORT, seconds=2)
    finally:
        cluster.control.start_api()
