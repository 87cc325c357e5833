"""Tests that a node's agent receives its pods and all policies and namespaces, and only when they change."""

import threading
from contextlib import ExitStack
from ipaddress import ip_network
from unittest.mock import Mock

import msgspec
import pytest

from tests.toolkit.waiting import block_until
from tests.unit.weavemesh.kube.fake_agent import FakeAgent, running_beside
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster, node
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.kube import agent_updates, cluster_api, cluster_watch, informer, policy_versions, ranges, resolvers
from weavemesh.kube.agent_updates import AgentUpdates, NodeSetup
from weavemesh.kube.cluster_api import CLUSTER_NETWORK_POLICIES, NAMESPACES, NETWORK_POLICIES, pods_on, services_in
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.exports import EXPORTED_SLICES, HEADLESS, read_export, with_exports
from weavemesh.kube.node import ADDRESS, PEER, ZONE
from weavemesh.kube.pod import read_pod
from weavemesh.kube.ranges import API_SERVER_SLICES
from weavemesh.mesh.directory.model import Endpoint, NamedPort, PodDetails
from weavemesh.policy.domain_check import DNS_NAMESPACES
from weavemesh.policy.requests import NodeDetails

PODS = pods_on("n1")
SPEC = {
    "nodeName": "n1",
    "containers": [
        {"name": "a", "ports": [{"name": "http", "containerPort": 80}, {"containerPort": 81}]},
        {"name": "b"},
    ],
}
WEB = PodDetails("shop", "web-1", {"app": "web"}, (NamedPort("http", "TCP", 80),), "u1")


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(cluster_watch, "RETRY_S", 0.01)
    for name in ("RETRY_S", "RETRY_S_MAX", "MISSING_S"):
        monkeypatch.setattr(informer, name, 0.01)
    monkeypatch.setattr(resolvers, "CHECK_S", 0.01)
    monkeypatch.setattr(resolvers, "SERVICES_S", 0.01)
    one = FakeCluster()
    for resource in (PODS, NAMESPACES, NETWORK_POLICIES, *map(services_in, DNS_NAMESPACES)):
        one.others[resource] = {}
    # In a cluster without exports, this must not be reported as a problem.
    one.failing.add(EXPORTED_SLICES)
    with ExitStack() as one.stack:
        yield one
    one.end()


class Agent(FakeAgent):
    @property
    def problems(self):
        return tuple(self.updates.problems())


def begin(cluster, setup=None):
    agent, watch = Agent(), ClusterWatch("n1", connect=lambda: cluster)
    agent.updates = AgentUpdates("n1", setup=setup or NodeSetup(), watch=watch, agent=agent.services)

    async def run():
        watch.start()
        await supervision.supervise(agent.updates.run)

    cluster.stack.enter_context(running_beside(run))
    return agent


def put_pod(cluster, *, labels, uid="u1", **status):
    metadata = {"name": "web-1", "namespace": "shop", "uid": uid, "labels": labels}
    cluster.put_other(PODS, metadata=metadata, spec=SPEC, status=status)


def put_policy(cluster, name, selected):
    metadata = {"name": name, "namespace": "shop", "managedFields": [{"manager": "kubectl"}]}
    cluster.put_other(NETWORK_POLICIES, metadata=metadata, spec={"podSelector": {"matchLabels": {selected: "x"}}})


def test_the_api_servers_are_followed_only_in_their_own_slice(cluster):
    cluster.others[API_SERVER_SLICES] = {}
    agent = begin(cluster, NodeSetup())
    for address in ("192.0.2.1", "192.0.2.2"):
        for name, listed in (("forged", "172.20.0.9"), ("kubernetes", address)):
            endpoints = [{"addresses": [listed]}]
            cluster.put_other(API_SERVER_SLICES, metadata={"name": name}, addressType="IPv4", endpoints=endpoints)
        block_until(lambda address=address: agent.api_servers == (address,))


def test_the_place_follows_the_labels_of_the_node_without_a_restart(cluster):
    plain, agent = node("n1", "192.0.2.1"), begin(cluster)
    for zone in ("eu-1a", "eu-1b", None):
        metadata = msgspec.structs.replace(plain.metadata, labels=zone and {ZONE: zone})
        cluster.put(msgspec.structs.replace(plain, metadata=metadata))
        block_until(lambda zone=zone: agent.own.place == zone)
    cluster.put(node("n2", "192.0.2.2"))
    block_until(lambda: "n2" in agent.nodes)
    assert agent.calls["publish"] == 3


def test_the_first_nodes_come_with_the_api_servers_which_outlast_an_empty_slice(cluster):
    def put_endpoints(*endpoints):
        fields = {"addressType": "IPv4", "endpoints": endpoints, "ports": [{"name": "https", "port": 6443}]}
        cluster.put_other(API_SERVER_SLICES, metadata={"name": "kubernetes"}, **fields)

    put_endpoints({"addresses": ["192.0.2.1"]})
    agent = begin(cluster, NodeSetup(api_server="198.51.100.2", api_service="10.96.0.1"))
    block_until(lambda: agent.node_lists)
    put_endpoints()
    cluster.put(node("n2", "192.0.2.2"))
    block_until(lambda: agent.nodes)
    sent = {(request.api_servers, request.api_port, request.api_service) for request in agent.node_lists}
    assert sent == {(("192.0.2.1",), 6443, "10.96.0.1")}


@pytest.mark.parametrize(
    ("refused", "code"),
    [((API_SERVER_SLICES, EXPORTED_SLICES), "exports-outdated"), ((cluster_api.SERVICE_CIDRS,), "permission-missing")],
)
def test_a_missing_permission_is_reported_and_does_not_hold_up_the_nodes(cluster, refused, code):
    cluster.refused.update(refused)
    cluster.put(node("n2", "192.0.2.2"))
    agent = begin(cluster)
    block_until(lambda: agent.nodes and [problem.code for problem in agent.problems] == [code])
    assert "apply the whole manifest" in agent.problems[0].remedy
    cluster.refused.clear()
    block_until(lambda: not agent.problems)


def test_pods_and_policies_do_not_wait_for_another_request_to_the_api_server(cluster, monkeypatch):
    answered = threading.Event()
    monkeypatch.setattr(ranges, "service_ranges", lambda _: answered.wait() and [ip_network("10.96.0.0/12")])
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies)
    put_pod(cluster, labels={"app": "web"})
    put_policy(cluster, "one", "app")
    block_until(lambda: agent.pod_lists[-1:] == [(WEB,)] and agent.cluster_policies[-1].objects)
    assert not agent.node_lists and not agent.updates.has_policies
    answered.set()
    block_until(lambda: agent.updates.has_policies)
    assert [sent.service_ranges for sent in agent.node_lists] == [("10.96.0.0/12",)]


@pytest.mark.parametrize("method", ["set_pods", "set_cluster_policies", "set_nodes"])
@pytest.mark.parametrize("error", [UserError("not now", remedy="wait"), KeyError("a bug")])
def test_an_update_that_fails_is_repeated_without_another_change(cluster, monkeypatch, internal_errors, method, error):
    errors, apply = [error] * 3, getattr(Agent, method)

    def fail_at_first(agent, content):
        if errors:
            raise errors.pop()
        return apply(agent, content)

    monkeypatch.setattr(Agent, method, fail_at_first)
    agent = begin(cluster)
    block_until(lambda: agent.pod_lists and agent.cluster_policies and agent.node_lists)
    assert internal_errors.count == (3 if isinstance(error, KeyError) else 0)


def test_pods_are_sent_if_something_has_changed_that_matters(cluster):
    put_pod(cluster, labels={"app": "web"}, phase="Pending")
    agent = begin(cluster)
    block_until(lambda: agent.pod_lists == [(WEB,)])
    put_pod(cluster, labels={"app": "web"}, phase="Running")
    put_pod(cluster, labels={"app": "web"}, phase="Succeeded")
    block_until(lambda: agent.pod_lists == [(WEB,), (msgspec.structs.replace(WEB, is_finished=True),)])
    cluster.delete_other(PODS, "web-1")
    block_until(lambda: agent.pod_lists[2:] == [()])


def put_slice(cluster, family, *endpoints):
    """Each endpoint is a tuple of a pod's UID, its node, and whether it is ready."""
    metadata = {"name": f"db-{family}", "namespace": "shop", "labels": {"kubernetes.io/service-name": "db"}}
    listed = [
        {"addresses": ["10.32.0.2"], "targetRef": {"uid": uid}, "nodeName": name, "conditions": {"ready": is_ready}}
        for uid, name, is_ready in endpoints
    ]
    cluster.put_other(EXPORTED_SLICES, metadata=metadata, addressType=family, endpoints=listed)


def test_a_pod_is_exported_while_a_slice_lists_it_as_ready(cluster):
    def wait_for(exports):
        block_until(lambda: agent.pod_lists and agent.pod_lists[-1][0].exports == exports)

    cluster.failing.clear()
    put_pod(cluster, labels={"app": "web"})
    put_slice(cluster, "IPv4", ("u1", "n1", True), ("u2", "n2", True))
    agent = begin(cluster)
    wait_for({"db": False})
    put_slice(cluster, "IPv6", ("u1", "n1", True))
    wait_for({"db": True})
    cluster.delete_other(EXPORTED_SLICES, "db-IPv6")
    put_slice(cluster, "IPv4", ("u1", "n1", False))
    wait_for({})
    put_slice(cluster, "IPv4", ("u1", "n1", True))
    wait_for({"db": False})
    put_pod(cluster, labels={"app": "web"}, uid="u3")
    block_until(lambda: {pod.uid: pod.exports for pod in agent.pod_lists[-1]}.get("u3") == {})
    cluster.failing.add(EXPORTED_SLICES)
    cluster.break_watches()
    block_until(lambda: [problem.code for problem in agent.problems] == ["exports-outdated"])


@pytest.mark.parametrize(("labels", "hostname"), [({HEADLESS: ""}, "db-0"), ({}, None)])
def test_an_export_has_valid_ports_and_a_hostname_only_if_it_is_headless(labels, hostname):
    endpoint_slice = {
        "metadata": {"name": "db-1", "labels": {"kubernetes.io/service-name": "db", **labels}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": ["10.32.0.2"], "targetRef": {"uid": "u1"}, "nodeName": "n1", "hostname": "db-0"}],
        "ports": [{"name": "sql", "port": 5432}, {"name": "all"}, {"name": "wrong", "port": 70000}],
    }
    (pod,) = with_exports({"u1": WEB}, [read_export(msgspec.Raw(msgspec.json.encode(endpoint_slice)), node="n1")])
    assert pod.endpoints == {"db": Endpoint(hostname, (NamedPort("sql", "TCP", 5432),))}


def test_a_static_pod_has_the_uid_that_the_kubelet_tells_the_runtime():
    meta = {"name": "web-1", "namespace": "shop", "uid": "u1", "annotations": {"kubernetes.io/config.mirror": "u2"}}
    assert read_pod(msgspec.Raw(msgspec.json.encode({"metadata": meta}))).details.uid == "u2"


def test_a_pod_in_the_network_of_the_host_is_left_out():
    pod = {"metadata": {"name": "web-1", "namespace": "shop"}, "spec": {"hostNetwork": True}}
    assert read_pod(msgspec.Raw(msgspec.json.encode(pod))) is None


def test_labels_of_controllers_are_sent_only_if_a_policy_mentions_them(cluster):
    put_policy(cluster, "one", "app")
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies)
    put_pod(cluster, labels={"app": "web", "pod-template-hash": "77", "job-name": "j"})
    block_until(lambda: agent.pod_lists and agent.pod_lists[-1] == (WEB,))
    put_policy(cluster, "two", "pod-template-hash")
    block_until(lambda: agent.pod_lists[-1][0].labels == {"app": "web", "pod-template-hash": "77"})


def test_policies_are_sent_as_users_write_them(cluster):
    cluster.put_other(NAMESPACES, metadata={"name": "shop", "labels": {"team": "a"}})
    put_policy(cluster, "one", "app")
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies)
    spec = {"podSelector": {"matchLabels": {"app": "x"}}}
    (first,) = agent.cluster_policies
    assert first.namespaces == {"shop": {"team": "a"}}
    assert [msgspec.json.decode(one) for one in first.objects] == [
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "one", "namespace": "shop"},
            "spec": spec,
        }
    ]
    cluster.put_other(CLUSTER_NETWORK_POLICIES, metadata={"name": "all"}, spec={"tier": "Admin"})
    block_until(lambda: len(agent.cluster_policies[-1].objects) == 2)
    assert msgspec.json.decode(agent.cluster_policies[-1].objects[1]) == {
        "apiVersion": "policy.networking.k8s.io/v1alpha2",
        "kind": "ClusterNetworkPolicy",
        "metadata": {"name": "all"},
        "spec": {"tier": "Admin"},
    }


def test_policies_are_sent_only_when_all_kinds_are_known(cluster):
    """A restarted agent must not allow traffic that the policies it has not received yet would deny."""
    put_policy(cluster, "one", "app")
    cluster.refused.add(NAMESPACES)
    put_pod(cluster, labels={"app": "web"})
    agent = begin(cluster)
    block_until(lambda: agent.pod_lists and cluster.is_watched(NETWORK_POLICIES))
    # The second change of the pod arrives after a whole round in which the policies were known.
    for app in ("db", "cache"):
        put_pod(cluster, labels={"app": app})
        block_until(lambda app=app: agent.pod_lists[-1][0].labels == {"app": app})
    assert not agent.cluster_policies
    cluster.refused.clear()
    block_until(lambda: agent.cluster_policies)


def test_many_changes_are_few_updates(cluster):
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies)
    for number in range(200):
        put_policy(cluster, f"p{number}", "app")
    block_until(lambda: len(agent.cluster_policies[-1].objects) == 200)
    assert len(agent.cluster_policies) < 100


def test_all_labels_and_the_ports_of_sidecars_are_sent(cluster):
    labels = {f"label{n}": "x" for n in range(100)}
    spec = {
        "containers": [{"ports": [{"name": f"p{n}", "containerPort": 1000 + n} for n in range(100)]}],
        "initContainers": [
            {"ports": [{"name": "setup", "containerPort": 81}]},
            {"ports": [{"name": "admin", "containerPort": 82}], "restartPolicy": "Always"},
        ],
    }
    cluster.put_other(PODS, metadata={"name": "db", "namespace": "shop", "labels": labels}, spec=spec)
    cluster.put_other(NAMESPACES, metadata={"name": "shop", "labels": labels})
    agent = begin(cluster)
    block_until(lambda: agent.pod_lists and agent.cluster_policies)
    (pod,) = agent.pod_lists[-1]
    assert pod.labels == labels == agent.cluster_policies[-1].namespaces["shop"]
    assert [port.name for port in pod.ports[99:]] == ["p99", "admin"]


def test_the_agent_knows_while_policies_do_not_arrive(cluster):
    cluster.refused.add(NETWORK_POLICIES)
    agent = begin(cluster)
    block_until(lambda: agent.problems)
    assert agent.problems[0].code == "policies-outdated"
    cluster.refused.clear()
    block_until(lambda: not agent.problems)


def put_egress(cluster, peer):
    cluster.put_other(CLUSTER_NETWORK_POLICIES, metadata={"name": "out"}, spec={"egress": [{"to": [peer]}]})


def put_node(cluster, **labels):
    annotations = {PEER: "peer2", ADDRESS: "198.51.100.9"}
    one = node("n2", "192.0.2.2", "2001:DB8:0::2", "n2.example.com", external=("203.0.113.2",), annotations=annotations)
    cluster.put(msgspec.structs.replace(one, metadata=msgspec.structs.replace(one.metadata, labels=labels)))


def test_nodes_are_sent_only_as_far_as_policies_need_them(cluster):
    put_node(cluster, role="db", load="1")
    put_policy(cluster, "one", "role")
    cluster.others[CLUSTER_NETWORK_POLICIES] = {}
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies)
    put_egress(cluster, {"nodes": {"matchLabels": {"role": "db"}}})
    block_until(lambda: len(agent.cluster_policies) == 2)
    put_node(cluster, role="db", load="1")
    put_node(cluster, role="db", load="2")
    put_node(cluster, role="web", load="2")
    block_until(lambda: len(agent.cluster_policies) == 3)
    addresses = ("192.0.2.2", "2001:db8::2", "203.0.113.2")
    assert [request.nodes for request in agent.cluster_policies] == [
        {},
        *({"n2": NodeDetails(labels={"role": role}, addresses=addresses, peer="peer2")} for role in ("db", "web")),
    ]


def put_service(cluster, namespace, name, port, *addresses):
    spec = {"clusterIP": addresses[0], "clusterIPs": addresses, "ports": [{"port": port, "protocol": "UDP"}]}
    cluster.put_other(services_in(namespace), metadata={"name": name, "namespace": namespace}, spec=spec)


def test_resolvers_arrive_also_without_a_policy_that_names_domains(cluster):
    put_service(cluster, "kube-system", "rke2-coredns", 53, "10.43.0.10", "fd00::a")
    put_service(cluster, "kube-system", "headless", 53, "None")
    put_service(cluster, "kube-system", "metrics", 443, "10.43.0.11")
    put_service(cluster, "openshift-dns", "dns-default", 53, "172.30.0.10")
    put_service(cluster, "shop", "kube-dns", 53, "10.43.0.66")
    cluster.others[CLUSTER_NETWORK_POLICIES] = {}
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies and agent.cluster_policies[-1].resolvers)
    put_egress(cluster, {"domainNames": ["example.com"]})
    block_until(lambda: agent.cluster_policies[-1].objects)
    assert agent.cluster_policies[-1].resolvers == ("10.43.0.10", "172.30.0.10", "fd00::a")
    cluster.delete_other(services_in("kube-system"), "rke2-coredns")
    block_until(lambda: agent.cluster_policies[-1].resolvers == ("172.30.0.10",))


def test_policies_count_without_resolvers_and_the_agent_knows_why_there_are_none(cluster):
    cluster.refused.add(services_in("kube-system"))
    put_egress(cluster, {"domainNames": ["example.com"]})
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies and agent.problems)
    assert agent.problems[0].code == "cluster-dns-unknown" and "`services`" in agent.problems[0].sentence
    cluster.refused.clear()
    block_until(lambda: "port 53" in agent.problems[0].remedy)
    put_service(cluster, "kube-system", "kube-dns", 53, "10.96.0.10")
    block_until(lambda: not agent.problems)


def test_a_rejected_policy_does_not_hold_up_the_nodes_and_can_be_deleted(cluster, monkeypatch):
    async def store_and_refuse(agent, request):
        agent.cluster_policies.append(request)
        if request.objects:
            raise UserError("the kernel does not take the rules", remedy="wait")

    monkeypatch.setattr(Agent, "set_cluster_policies", store_and_refuse)
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies)
    put_policy(cluster, "refused", "app")
    block_until(lambda: agent.cluster_policies[-1].objects)
    cluster.put(node("n2", "192.0.2.2"))
    block_until(lambda: agent.nodes)
    cluster.delete_other(NETWORK_POLICIES, "refused")
    block_until(lambda: not agent.cluster_policies[-1].objects)


def test_the_addresses_of_nodes_are_sent_without_any_policy(cluster):
    agent = begin(cluster)
    cluster.put(node("n2", "172.20.0.9", "172.20.0.3", external=("198.51.100.7",), annotations={PEER: "p2"}))
    block_until(lambda: agent.nodes)
    sent = agent.nodes["n2"]
    assert (sent.peer, sent.internal, len(sent.addresses)) == ("p2", ("172.20.0.9", "172.20.0.3"), 3)


def test_a_later_node_inside_the_range_is_a_problem_unless_that_is_its_address_in_the_mesh(cluster):
    agent = begin(cluster, NodeSetup(ranges=(ip_network("10.32.0.0/12"),)))
    cluster.put(node("n2", "10.40.0.2"))
    block_until(lambda: [problem.code for problem in agent.problems] == ["range-overlap"])
    cluster.put(node("n2", "10.40.0.2", annotations={ADDRESS: "10.40.0.2,fd00::2"}))
    block_until(lambda: not agent.problems)


def test_a_change_of_one_node_searches_no_policy_and_checks_only_that_node(cluster, monkeypatch):
    put_policy(cluster, "a", "app")
    for number in range(1, 4):
        cluster.put(node(f"n{number}", f"192.0.2.{number}"))
    agent = begin(cluster, NodeSetup(ranges=(ip_network("10.32.0.0/12"),)))
    block_until(lambda: agent.cluster_policies and agent.nodes)
    cluster.put(node("n4", "10.40.0.4"))
    block_until(lambda: agent.problems)
    cluster.put(node("n5", "192.0.2.5"))
    cluster.put(node("n6", "10.40.0.6"))
    cluster.delete("n4")
    block_until(lambda: [problem.subject for problem in agent.problems] == ["10.40.0.6/32"])
    cluster.delete("n6")
    block_until(lambda: not agent.problems)
    searched, checked = Mock(wraps=agent_updates.PolicyTexts), Mock(wraps=ranges.collision_problem)
    monkeypatch.setattr(agent_updates, "PolicyTexts", searched)
    monkeypatch.setattr(ranges, "collision_problem", checked)
    cluster.put(node("n7", "10.40.0.7"))
    block_until(lambda: agent.problems)
    assert not searched.called
    assert [str(used.network) for used in checked.call_args.args[1]] == ["10.40.0.7/32"]


def test_a_missing_bandwidth_plugin_is_a_problem_while_a_pod_needs_it(cluster):
    agent = begin(cluster, NodeSetup(missing_plugins=("bandwidth",)))
    annotations = {"kubernetes.io/egress-bandwidth": "1M"}
    cluster.put_other(PODS, metadata={"name": "web-1", "namespace": "shop", "uid": "u1", "annotations": annotations})
    block_until(lambda: [(one.code, one.subject) for one in agent.problems] == [("cni-plugin-missing", "bandwidth")])
    put_pod(cluster, labels={})
    block_until(lambda: not agent.problems)


def test_policies_in_another_version_are_never_missing_and_are_reported(cluster, monkeypatch):
    monkeypatch.setattr(policy_versions, "CHECK_S", 0.01)
    cluster.others[cluster_api.ADMIN_POLICIES["AdminNetworkPolicy"]] = {}
    cluster.put_other(cluster_api.cluster_network_policies("v1beta1"), metadata={"name": "deny"})
    agent = begin(cluster)
    block_until(lambda: [problem.code for problem in agent.problems] == ["policy-version-unsupported"])
    block_until(lambda: agent.cluster_policies)
    assert all(len(sent.objects) == 1 for sent in agent.cluster_policies)
    cluster.put_other(cluster_api.cluster_network_policies("v1beta1"), metadata={"name": "second"}, spec={})
    block_until(lambda: len(agent.cluster_policies[-1].objects) == 2)
    cluster.others[CLUSTER_NETWORK_POLICIES] = {}
    block_until(lambda: agent.problems == ())


@pytest.mark.parametrize(("kind", "resource"), cluster_api.ADMIN_POLICIES.items())
def test_an_admin_policy_is_a_problem_while_it_exists(cluster, monkeypatch, kind, resource):
    monkeypatch.setattr(policy_versions, "CHECK_S", 0.01)
    cluster.others[CLUSTER_NETWORK_POLICIES] = {}
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies)
    cluster.put_other(resource, metadata={"name": "deny"})
    block_until(lambda: [problem.code for problem in agent.problems] == ["admin-policy-ignored"])
    assert agent.problems[0].sentence.endswith(f": {kind}/deny")
    cluster.delete_other(resource, "deny")
    block_until(lambda: agent.problems == ())


@pytest.mark.parametrize("has_definition", [False, True])
def test_a_missing_permission_for_admin_policies_is_a_problem_where_they_can_exist(
    cluster, monkeypatch, has_definition
):
    monkeypatch.setattr(policy_versions, "CHECK_S", 0.01)
    monkeypatch.setattr(cluster, "versions", Mock(wraps=cluster.versions))
    cluster.refused.update(cluster_api.ADMIN_POLICIES.values())
    if has_definition:
        cluster.others[cluster_api.ADMIN_POLICIES["AdminNetworkPolicy"]] = {}
    agent = begin(cluster)
    block_until(lambda: agent.cluster_policies and cluster.versions.call_count > 3)
    assert [problem.code for problem in agent.problems] == ["permission-missing"] * has_definition
