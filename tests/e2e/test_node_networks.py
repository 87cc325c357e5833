"""Nodes and their pods reach the InternalIP of the nodes in other listed networks, and only through the tunnel.

`hub` and `near` are in two networks that reach each other, like peered clouds. `far` and `beside` share a NAT.
"""

import os
import socket
from ipaddress import ip_network
from types import SimpleNamespace

import msgspec
import pytest

from tests.toolkit.agent import addresses_of, codes_of, endpoint_of, leftovers, wait_for_code, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.nat import NatLab
from tests.toolkit.node_agent import start_node, stop_node, tell_nodes
from tests.toolkit.peer_address import seen_source
from tests.toolkit.pings import every_ping_answered
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster
from tests.unit.weavemesh.kube.fake_cluster import node as fake_node
from weavemesh.kube.cluster_api import NODES, SERVICES, Resource, endpoint_slices, pods_on
from weavemesh.kube.node import ADDRESS, PEER
from weavemesh.kube.why import explain_on_node
from weavemesh.mesh.directory.model import PodDetails

pytestmark = pytest.mark.root

API, EXPORTER, KUBELET = 6443, 9100, 10250
SERVICE = "10.96.0.9"
KUBE_PROXY = """
table ip wm_kube_proxy {{
  chain services {{ ip daddr {service} tcp dport 80 dnat to {server}:{port}; }}
  chain pods {{ type nat hook prerouting priority dstnat; jump services; }}
  chain host {{ type nat hook output priority -100; jump services; }}
}}
"""
CLEAR_TEXT = """
table netdev wm_wire {{
  counter clear {{}}
  chain arriving {{
    type filter hook ingress device {interface} priority 0;
    th dport 6783 accept
    th sport 6783 accept
    udp dport 26783-26910 accept
    ip daddr {{ {addresses} }} counter name clear
  }}
}}
"""


@pytest.fixture(scope="module")
def _running(module_lab):
    nat = NatLab(module_lab)
    internet, site = nat.internet, nat.internet.site("cloud", "port-restricted")
    hub, near = nat.hub, nat.equip(internet.public("near"))
    far, beside = (nat.equip(internet.host(name, site)) for name in ("far", "beside"))
    addresses = {node: (internet.address(node),) for node in (hub, near)}
    addresses |= {node: (site.inside_address(node),) for node in (far, beside)}
    for node, prefix in ((hub, "fd00:10::"), (far, "fd00:20::")):
        node.ip("address", "add", f"{prefix}2/64", "dev", "wan", "nodad")
        node.ip("-6", "route", "add", "default", "via", f"{prefix}1")
        addresses[node] += (f"{prefix}2",)
    networks = [f"{site.lan}.0.0/16", *(str(ip_network(f"{addresses[node][0]}/30", False)) for node in (hub, near))]
    variables = {}
    for node in addresses:
        node.run("sh", "-c", "echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter")
        variables[node] = {
            "WEAVEMESH_NODE_NETWORK": " ".join(networks + ["fd00:10::/64", "fd00:20::/64"] * (node in (hub, far))),
            "KUBERNETES_SERVICE_HOST": addresses[hub][0],
            "KUBERNETES_SERVICE_PORT": str(API),
        }
        start_node(node, *([] if node is hub else [addresses[hub][0]]), **variables[node])
    pods = {node: node.add_pod("client") for node in (hub, far)}
    return SimpleNamespace(
        nat=nat,
        site=site,
        hub=hub,
        near=near,
        far=far,
        beside=beside,
        addresses=addresses,
        variables=variables,
        pods=pods,
    )


@pytest.fixture
def cluster(_running):
    tell_nodes(_running.addresses, _running.addresses)
    for node, count in ((_running.hub, 3), (_running.near, 3), (_running.far, 2), (_running.beside, 2)):
        wait_until(lambda node=node, count=count: len(tunnelled_nodes(node)) == count, what=f"the plan of {node.name}")
    wait_until_well(*_running.addresses)
    return _running


def tunnelled_nodes(machine):
    return {entry["node"] for entry in machine.status()["node_addresses"] if entry["peer"]}


def restart(cluster, node, **changes):
    stop_node(node)
    start_node(node, **cluster.variables[node] | changes)


class Wire:
    """Counts the packets for some nodes that a public node sends outside the tunnel, except those of the mesh."""

    def __init__(self, cluster, sender, *receivers):
        internet = cluster.nat.internet
        addresses = ", ".join(cluster.addresses[node][0] for node in receivers)
        self._core, self._rules = internet.core, CLEAR_TEXT.format(interface=internet.leg(sender), addresses=addresses)

    def __enter__(self):
        self._core.run("nft", "-f", "-", stdin=self._rules)
        return self

    def __exit__(self, *_):
        self.is_clean = "packets 0 " in self._core.nft("list counter netdev wm_wire clear")
        self._core.nft("delete table netdev wm_wire")


def test_hosts_and_pods_reach_any_port_of_another_cloud_and_keep_their_address(cluster):
    hub, far, pod = cluster.hub, cluster.far, cluster.pods[cluster.hub]
    with Wire(cluster, hub, far) as wire:
        for address, of_hub, of_pod in zip(
            cluster.addresses[far], cluster.addresses[hub], (pod.ipv4, pod.ipv6), strict=True
        ):
            for port in (EXPORTER, KUBELET):
                assert seen_source(hub, far, address, port, listen=(address, port)) == of_hub
                assert seen_source(pod, far, address, port, listen=(address, port)) == str(of_pod)
            assert hub.answers(address) and pod.answers(address)
    assert wire.is_clean
    assert "Nodes: 3 through the mesh" in hub.weavemesh("status").stdout


def test_an_ip_block_admits_the_kubelet_like_any_other_port(cluster):
    hub, far, pod = cluster.hub, cluster.far, cluster.hub.add_netns("scraper")
    pod.cni("ADD", CNI_ARGS="IgnoreUnknown=1;K8S_POD_NAMESPACE=monitoring;K8S_POD_NAME=scraper")
    hub.agent.ask(SET_PODS, PodsRequest(pods=(PodDetails("monitoring", "scraper", {}, ()),)))
    blocks = [{"ipBlock": {"cidr": network}} for network in (f"{cluster.site.lan}.0.0/16", "fd00:20::/64")]
    policy = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "nodes", "namespace": "monitoring"},
        "spec": {"podSelector": {}, "policyTypes": ["Egress"], "egress": [{"to": blocks}]},
    }
    objects = (msgspec.Raw(msgspec.json.encode(policy)),)
    hub.agent.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=objects, namespaces={"monitoring": {}}))
    wait_until(lambda: not seen_source(pod, far, addresses_of(far)[0], KUBELET, timeout_s=1), what="the policy")
    for address in cluster.addresses[far]:
        for port in (EXPORTER, KUBELET):
            assert seen_source(pod, far, address, port, listen=(address, port)), (address, port)
    assert not hub.status()["kubelets"]


def test_the_kubelet_still_answers_at_the_mesh_address(cluster):
    """A node that lacks `--node-network` sends its connections there."""
    far = cluster.far
    assert seen_source(cluster.hub, far, addresses_of(far)[0], KUBELET, listen=(cluster.addresses[far][0], KUBELET))


def test_a_service_leads_to_a_node_in_another_cloud(cluster):
    hub, far, pod = cluster.hub, cluster.far, cluster.pods[cluster.hub]
    server = cluster.addresses[far][0], EXPORTER
    hub.run("nft", "-f", "-", stdin=KUBE_PROXY.format(service=SERVICE, server=server[0], port=server[1]))
    try:
        assert seen_source(hub, far, SERVICE, 80, listen=server) == cluster.addresses[hub][0]
        assert seen_source(pod, far, SERVICE, 80, listen=server) == str(pod.ipv4)
    finally:
        hub.nft("delete table ip wm_kube_proxy")


def test_a_node_port_in_another_cloud_leads_on_to_a_third_node(cluster):
    """kube-proxy does not masquerade a client in the pod range if `externalTrafficPolicy` is Local."""
    far, pod = cluster.far, cluster.pods[cluster.hub]
    node_port = cluster.addresses[far][0]
    far.run("nft", "-f", "-", stdin=KUBE_PROXY.format(service=node_port, server=pod.ipv4, port=EXPORTER))
    try:
        assert seen_source(cluster.near, pod, node_port, 80, listen=("", EXPORTER)) == addresses_of(far)[0]
    finally:
        far.nft("delete table ip wm_kube_proxy")


def test_why_follows_a_node_port_in_another_cloud(cluster, monkeypatch):
    hub, far, server = cluster.hub, cluster.far, cluster.pods[cluster.far]
    monkeypatch.setattr("weavemesh.linux.firewalls.kube_proxy.mode", lambda: "iptables")
    api = FakeCluster()
    for machine, addresses in cluster.addresses.items():
        annotations = {PEER: machine.status()["agent"]["name"], ADDRESS: ",".join(addresses_of(machine))}
        api.put(fake_node(machine.name, *addresses, annotations=annotations))
        api.others[Resource(NODES.path, f"metadata.name={machine.name}")] = api.others[pods_on(machine.name)] = {}
    spec = {"clusterIP": SERVICE, "ports": [{"port": 80, "nodePort": 30080}], "internalTrafficPolicy": "Local"}
    api.put_other(SERVICES, metadata={"name": "web", "namespace": "shop"}, spec=spec)
    api.put_other(
        endpoint_slices("shop"),
        metadata={"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        addressType="IPv4",
        ports=[{"port": 8080}],
        endpoints=[{"addresses": [str(server.ipv4)], "nodeName": far.name}],
    )

    def why(address, port, *, client=hub.name):
        return "\n".join(explain_on_node(hub.agent, client, address, port and ("tcp", port), connect=lambda: api))

    assert "hub has no ready endpoint, so kube-proxy drops" in why(SERVICE, 80)
    for node, seen in ((far, hub), (cluster.beside, cluster.beside)):
        assert f"policies see the source {addresses_of(seen)[0]}\n" in why(cluster.addresses[node][0], 30080)
    assert "go through the tunnel to far" in why(cluster.addresses[far][0], EXPORTER)
    assert "is a node port of shop/web" in why(far.name, 30080)
    assert "leads to" in why("web", None, client=cluster.addresses[far][0])
    assert "run the same command on near" in why(cluster.addresses[far][0], 30080, client=cluster.near.name)
    assert "only near knows" in why(cluster.addresses[far][0], EXPORTER, client=cluster.near.name)
    assert "cannot use the Service's cluster IP" in why("web", 80, client="192.0.2.7")


def test_large_packets_arrive(cluster):
    hub, far, content = cluster.hub, cluster.far, os.urandom(8000)
    for address, family in zip(cluster.addresses[far], (socket.AF_INET, socket.AF_INET6), strict=True):
        with (
            far.call(lambda family=family: socket.socket(family, socket.SOCK_DGRAM)) as server,
            hub.call(lambda family=family: socket.socket(family, socket.SOCK_DGRAM)) as client,
        ):
            server.bind((address, EXPORTER))
            server.settimeout(30), client.settimeout(30)
            client.sendto(content, (address, EXPORTER))
            server.sendto(*server.recvfrom(9000))
            assert client.recv(9000) == content
        with (
            far.call(lambda end=(address, EXPORTER), family=family: socket.create_server(end, family=family)) as server,
            hub.call(lambda end=(address, EXPORTER): socket.create_connection(end, 30)) as client,
            server.accept()[0] as accepted,
        ):
            mtu = int(hub.run("cat", "/sys/class/net/wm0/mtu").stdout)
            for end in (client, accepted):
                assert end.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) <= mtu - 40


def test_nothing_changes_within_one_network(cluster):
    far, beside = cluster.far, cluster.beside
    assert tunnelled_nodes(far) == {"hub", "near"}
    # The rules would have left the pod's address alone.
    assert seen_source(cluster.pods[far], beside, cluster.addresses[beside][0], EXPORTER) == cluster.addresses[far][0]


def test_a_tunnel_carries_the_address_at_which_it_ends(cluster):
    hub, near, addresses = cluster.hub, cluster.near, cluster.addresses
    assert endpoint_of(hub, near) == f"{addresses[near][0]}:6783"
    with Wire(cluster, hub, near) as wire:
        assert seen_source(hub, near, addresses[near][0], EXPORTER) == addresses[hub][0]
        assert seen_source(near, hub, addresses[hub][0], EXPORTER) == addresses[near][0]
    assert wire.is_clean


def test_the_api_server_stays_outside_the_tunnel_for_the_host_but_not_for_pods(cluster):
    hub, far, pod, address = cluster.hub, cluster.far, cluster.pods[cluster.far], cluster.addresses[cluster.hub][0]
    site_address = cluster.nat.internet.address(cluster.site.router)
    assert seen_source(far, hub, address, API) == site_address
    assert seen_source(pod, hub, address, API) == str(pod.ipv4)


def test_a_node_takes_no_address_outside_the_list_and_none_of_another_node(cluster):
    hub, near, far, addresses = cluster.hub, cluster.near, cluster.far, cluster.addresses
    tell_nodes([hub], {**addresses, near: addresses[far][:1], cluster.beside: ("203.0.113.9",)})
    wait_until(lambda: tunnelled_nodes(hub) == {"far"}, what="the new plan")
    assert seen_source(hub, far, addresses[far][0], EXPORTER)
    assert "203.0.113.9" not in hub.run("wg", "show", "wm0", "allowed-ips").stdout


def test_a_host_outside_the_cluster_does_not_reach_a_nodes_address(cluster):
    hub, far, addresses = cluster.hub, cluster.far, cluster.addresses
    tell_nodes([far], {node: addresses[node] for node in (far, cluster.beside, cluster.near)})
    wait_until(lambda: tunnelled_nodes(far) == {"near"}, what="the new plan")
    assert seen_source(hub, far, addresses_of(far)[0], EXPORTER)
    assert seen_source(hub, far, addresses[far][0], EXPORTER, timeout_s=1) is None


def test_nothing_leaves_unencrypted_without_the_routing_rule_or_an_agent_on_the_node(cluster):
    hub, near, address = cluster.hub, cluster.near, cluster.addresses[cluster.near][0]
    pid = str(hub.status()["agent"]["pid"])
    with Wire(cluster, hub, near) as wire:
        hub.run("kill", "-STOP", pid)
        try:
            hub.run("sh", "-c", "while ip rule delete table 6783; do :; done")
            for client in (hub, cluster.pods[hub]):
                assert seen_source(client, near, address, EXPORTER, timeout_s=1) is None
        finally:
            hub.run("kill", "-CONT", pid)
        assert seen_source(hub, near, address, EXPORTER)
    assert wire.is_clean


def test_pods_reach_another_cloud_only_through_the_tunnel_while_the_table_is_gone(cluster):
    hub, near, far, pod = cluster.hub, cluster.near, cluster.far, cluster.pods[cluster.hub]
    pid = str(hub.status()["agent"]["pid"])
    with Wire(cluster, hub, near, far) as wire:
        hub.run("kill", "-STOP", pid)
        try:
            hub.nft("flush ruleset")
            arrived = [pod.answers(address) for node in (near, far) for address in cluster.addresses[node]]
        finally:
            hub.run("kill", "-CONT", pid)
    assert wire.is_clean and all(arrived)
    wait_until(lambda: "weavemesh-nodes" in hub.nft("list tables"), what="the repair")


@pytest.mark.long
def test_a_restart_without_the_api_server_loses_no_packet(cluster):
    hub, far = cluster.hub, cluster.far
    with Wire(cluster, hub, far) as wire, every_ping_answered(cluster.pods[hub], *cluster.addresses[far]):
        for node in (hub, far):
            restart(cluster, node)
            wait_until_well(node)
    assert wire.is_clean


@pytest.mark.long
def test_a_flushed_table_comes_back_and_a_saved_one_loads(cluster):
    hub, far = cluster.hub, cluster.far
    saved = hub.nft("list table inet weavemesh-nodes")
    hub.run("nft", "--check", "-f", "-", stdin=saved.replace("weavemesh-nodes", "wm_copy"))
    hub.nft("flush ruleset")
    wait_until(lambda: seen_source(hub, far, cluster.addresses[far][0], EXPORTER, timeout_s=2), what="the repair")


@pytest.mark.long
def test_a_node_without_the_option_is_answered_outside_the_tunnel_and_named(cluster):
    """So a node that has just booted reaches the API server and etcd, and a rolling update can finish."""
    hub, near, addresses = cluster.hub, cluster.near, cluster.addresses
    restart(cluster, near, WEAVEMESH_NODE_NETWORK="")
    try:
        wait_until(lambda: "weavemesh-nodes" not in near.nft("list tables"), what="the table to go")
        assert "lookup 6783" not in near.ip("rule") and "table 6783" not in near.ip("route", "show", "table", "all")
        tell_nodes([near], addresses)
        assert seen_source(near, hub, addresses[hub][0], EXPORTER) == addresses[near][0]
        pod, node_port = cluster.pods[hub], addresses[hub][0]
        hub.run("nft", "-f", "-", stdin=KUBE_PROXY.format(service=node_port, server=pod.ipv4, port=EXPORTER))
        # A strict reverse path filter drops this, which is a documented limit.
        hub.run("sysctl", "-w", "net.ipv4.conf.wan.rp_filter=2")
        assert seen_source(near, pod, node_port, 80, listen=("", EXPORTER)) == addresses[near][0]
        hub.run("sh", "-ec", "nft delete table ip wm_kube_proxy; sysctl -w net.ipv4.conf.wan.rp_filter=0")
        wait_until(lambda: [entry["node"] for entry in hub.status()["kubelets"]] == ["near"], what="the forwarding")
        assert seen_source(hub, near, addresses[near][0], KUBELET, listen=(addresses[near][0], KUBELET))
        assert seen_source(hub, near, addresses[near][0], EXPORTER, timeout_s=1) is None
        assert "near" in wait_for_code(hub, "node-address-refused")["sentence"]
        advice = wait_for_code(near, "nodes-unreachable")
        assert "far" in advice["sentence"] and "hub" not in advice["sentence"]
        assert advice["remedy"].endswith(f"with --node-network {cluster.site.lan}.0.0/16")
    finally:
        restart(cluster, near)
    tell_nodes([near], addresses)
    wait_until(lambda: not hub.status()["kubelets"], what="the end of the forwarding")


@pytest.mark.long
def test_a_node_in_no_listed_network_reaches_the_listed_ones(cluster):
    near, far, addresses = cluster.near, cluster.far, cluster.addresses
    unlisted = {**addresses, near: ("203.0.113.9",)}
    tell_nodes([near, far], unlisted)
    wait_until(lambda: tunnelled_nodes(far) == {"hub"}, what="the new plan")
    assert seen_source(near, far, addresses[far][0], EXPORTER) == addresses_of(near)[0]


@pytest.mark.long
def test_an_address_in_a_local_network_stays_local(cluster):
    hub, prefix = cluster.hub, cluster.addresses[cluster.far][0].rpartition(".")[0]
    hub.ip("link", "add", "docker0", "up", "type", "bridge")
    try:
        hub.ip("address", "add", f"{prefix}.254/24", "dev", "docker0")
        assert "docker0" in wait_for_code(hub, "node-address-skipped")["sentence"]
        assert seen_source(hub, cluster.beside, cluster.addresses[cluster.beside][0], EXPORTER)
    finally:
        hub.ip("link", "delete", "docker0")
    wait_until(lambda: "node-address-skipped" not in codes_of(hub), what="the end of the problem")


@pytest.mark.long
def test_down_leaves_nothing(cluster):
    """This is the last test, because it takes a node away."""
    cluster.beside.weavemesh("down")
    assert not leftovers(cluster.beside)
    assert "6783" not in cluster.beside.ip("rule")
