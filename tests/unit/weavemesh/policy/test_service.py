"""Tests the agent's responses to API requests about network policies."""

import asyncio
from ipaddress import IPv4Address, ip_address, ip_network
from unittest.mock import patch

import msgspec
import pytest

from tests.unit.weavemesh.directory_host import CLUSTER, FAR, OTHER, Host
from tests.unit.weavemesh.sample_policy import PolicyParts
from weavemesh.base.errors import UserError
from weavemesh.base.request import Nothing
from weavemesh.kube.pod import read_pod
from weavemesh.mesh.directory.clusters import Cluster
from weavemesh.mesh.directory.model import Entry, NamedPort, NodeAddresses, PodDetails
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.mesh.peers.routes import RoutedNetwork
from weavemesh.policy import domain_check, explanation, sources
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import CLUSTER_NODES, Policies
from weavemesh.policy.requests import ConnectionRequest, NodeDetails, PolicySummary
from weavemesh.policy.sources import Source

DB, HERE = IPv4Address("10.32.0.9"), IPv4Address("10.32.0.1")
CLOSED = {"policies": {"closed": {"for": "app=db", "in": "none", "out": "none"}}}


def asked(tmp_path, check, *, kind="container", cluster=CLUSTER, more=(), **options):
    """Run `check` on a host with the container `db` and a policy for it. The host `far` has the container `web`."""
    host = Host(tmp_path, is_node=kind == "pod")
    host.documents.members = {OTHER: "far"}
    host.documents.clusters = {OTHER: Cluster(cluster, None)} if kind == "pod" else {}

    async def scenario(directory, pool):
        await directory.set_pods([PodDetails("", "db", {"app": "db"}, ())])
        directory.put("db", Entry(DB, "db", kind, labels={"app": "db"}))
        directory.put("host", Entry(HERE, "host1", "host"))
        for entry in more:
            directory.put(entry.name, entry)
        host.say(OTHER, Entry(FAR, "web", kind, labels={"app": "web"}))
        parts = PolicyParts(host, directory, pool, **options)
        if kind == "pod":
            await parts.sources.set_cluster(Source((msgspec.json.encode(CLOSED),)))
        else:
            parts.sources.apply([CLOSED])
        await check(parts)

    asyncio.run(host.run(scenario))


async def judged(parts, client, server):
    return await parts.service.evaluate(ConnectionRequest(client=client, server=server, protocol="tcp", port=80))


def test_the_host_of_each_end_knows_its_policies(tmp_path):
    async def check(parts):
        result = await judged(parts, "web", "db")
        assert (result.egress.allowed, result.ingress.allowed, result.in_mesh) == (None, False, True)
        assert result.egress.remedy == "run the same command on far, or with `--on all`"
        assert result.ingress.policies == ("closed",)
        with pytest.raises(UserError, match="nothing in the mesh is called"):
            await judged(parts, "web", "unknown")

    asked(tmp_path, check)


def test_an_ambiguous_name_gets_its_candidates_and_a_command_that_works(tmp_path):
    async def check(parts):
        with pytest.raises(UserError) as raised:
            await judged(parts, "db", "web")
        assert "10.32.0.20 (web on " in raised.value.sentence
        assert f"{FAR} (web on far)" in raised.value.sentence
        _, _, client, server, port = raised.value.remedy.split("`")[1].split()
        assert (client, port) == ("db", "tcp/80")
        assert (await judged(parts, client, server)).egress.allowed is False

    asked(tmp_path, check, more=[Entry(IPv4Address("10.32.0.20"), "web", "container")])


def test_a_change_of_one_cluster_policy_parses_only_that_one(tmp_path):
    def source(*apps):
        policies = (
            {"policies": {f"p{number}": {"for": f"app={app}", "in": "none"}}} for number, app in enumerate(apps)
        )
        return Source(tuple(map(msgspec.json.encode, policies)))

    async def check(parts):
        await parts.sources.set_cluster(source("a", "b", "c"))
        kept, _, _ = parts.sources.policies.policies
        with patch.object(sources, "read", wraps=sources.read) as reading:
            await parts.sources.set_cluster(source("a", "x"))
        first, second = parts.sources.policies.policies
        assert reading.call_count == 1
        assert first is kept and str(second.subject) == "app=x"

    asked(tmp_path, check, kind="pod")


def test_a_change_of_one_local_or_signed_policy_parses_no_other(tmp_path):
    def documents(prefix, *apps):
        return [
            {"policies": {f"{prefix}{number}": {"for": f"app={app}", "in": "none"}}} for number, app in enumerate(apps)
        ]

    async def check(parts):
        parts.sources.apply(documents("local", "a", "b"))
        parts.sources.set_signed(documents("signed", "a", "b"))
        with patch.object(sources, "read", wraps=sources.read) as reading:
            parts.sources.apply(documents("local", "x"))
            parts.sources.set_signed(documents("signed", "a", "y"))
            parts.sources.delete(["closed"])
        assert {name for call in reading.call_args_list for name in call.args[0]["policies"]} == {"local0", "signed1"}
        subjects = {policy.name: str(policy.subject) for policy in parts.sources.policies.policies}
        assert subjects == {"local0": "app=x", "local1": "app=b", "signed0": "app=a", "signed1": "app=y"}

    asked(tmp_path, check)


def test_all_nodes_of_kubernetes_have_the_same_policies(tmp_path):
    async def check(parts):
        assert (await judged(parts, str(FAR), str(DB))).egress.allowed
        to_service = await judged(parts, str(FAR), "10.96.0.1")
        assert to_service.egress.remedy == "if this is the address of a Service, ask about one of its pods instead"
        denied = (await judged(parts, str(DB), "10.96.0.1")).egress
        assert denied.remedy.startswith("add an egress rule for the network 10.96.0.1/32 ")
        assert denied.remedy.endswith("; if this is the address of a Service, ask about one of its pods instead")

    asked(tmp_path, check, kind="pod")


@pytest.mark.parametrize("cluster", [CLUSTER, "another"])
def test_the_advice_for_a_node_of_this_cluster_selects_nodes(tmp_path, cluster):
    host = Host(tmp_path, is_node=True)
    host.documents.members, host.documents.clusters = {OTHER: "n2"}, {OTHER: Cluster(cluster, None)}
    spec = {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}
    deny = {"kind": "NetworkPolicy", "metadata": {"name": "deny", "namespace": "shop"}, "spec": spec}
    n2 = NodeAddresses(peer=OTHER, internal=("192.0.2.2",), addresses=("192.0.2.2",))

    async def scenario(directory, pool):
        await directory.set_pods([PodDetails("shop", "db", {}, ())])
        directory.put("db", Entry(DB, "db", "pod", "shop"))
        host.say(OTHER, Entry(FAR, "n2", "host"))
        parts = PolicyParts(host, directory, pool)
        await parts.sources.set_cluster(Source((msgspec.json.encode(deny),)))
        parts.nodes.set_nodes(ClusterNodes(nodes={"n2": n2} if cluster == CLUSTER else {}))
        request = ConnectionRequest(client=str(FAR), server="db", protocol="tcp", port=80, node_labels={"pool": "a"})
        ingress, egress = (
            (await parts.service.evaluate(request)).ingress,
            (await judged(parts, "db", "192.0.2.2")).egress,
        )
        assert [CLUSTER_NODES in egress.remedy, '{"pool": "a"}' in ingress.remedy] == [cluster == CLUSTER] * 2

    asyncio.run(host.run(scenario))


def test_the_address_of_a_node_in_another_cloud_is_behind_a_tunnel(tmp_path):
    async def check(parts):
        parts.peers.routes.set_nodes({IPv4Address("198.51.100.2"): OTHER, IPv4Address("198.51.100.3"): None})
        assert "go through the tunnel to" in (await judged(parts, "db", "198.51.100.2")).notes[-1]
        assert (await judged(parts, "db", "198.51.100.3")).notes[-1].endswith("so packets do not arrive")

    asked(tmp_path, check)


@pytest.mark.parametrize(
    ("role", "server", "is_closed"),
    [
        ("client", "db", True),
        ("client", "host1", True),
        ("client", "192.0.2.1", True),
        ("gateway", "db", False),
        ("gateway", "web", True),
    ],
)
def test_a_published_port_is_no_way_in_for_a_client_behind_a_gateway(tmp_path, role, server, is_closed):
    async def check(parts):
        parts.peers.routes.set((RoutedNetwork(ip_network("203.0.113.7/32"), role),))
        notes = " ".join((await judged(parts, "203.0.113.7", server)).notes)
        assert ("published ports do not answer" in notes) == is_closed
        assert ("through a published port" in notes) != is_closed

    asked(tmp_path, check)


def test_the_policies_of_another_cluster_are_unknown(tmp_path):
    async def check(parts):
        egress = (await judged(parts, str(FAR), str(DB))).egress
        assert egress.allowed is None and egress.remedy.endswith("`kubectl weavemesh` in its cluster")

    asked(tmp_path, check, kind="pod", cluster="another")


def test_a_host_can_always_connect_to_its_own_pods(tmp_path):
    async def check(parts):
        result = await judged(parts, str(HERE), "db")
        assert result.egress.allowed and result.ingress.allowed
        assert not (await judged(parts, "db", str(HERE))).egress.allowed

    asked(tmp_path, check)


def test_addresses_outside_the_mesh_can_be_asked_about(tmp_path):
    async def check(parts):
        result = await judged(parts, "db", "198.51.100.7")
        assert (result.egress.allowed, result.ingress.allowed, result.in_mesh) == (False, None, False)
        assert result.egress.sentence.endswith("no rule allows it, but with `--policy observe` nothing is dropped")

    asked(tmp_path, check, policy="observe")


def test_policies_are_listed_with_what_they_select(tmp_path):
    async def check(parts):
        assert await parts.service.policies(Nothing()) == (
            PolicySummary(name="closed", source="local", selects="app=db", pods=1),
        )

    asked(tmp_path, check)


def cluster_policy(*egress):
    spec = {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "egress": egress}
    kind = {"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy"}
    return msgspec.json.encode({**kind, "metadata": {"name": "outside"}, "spec": spec})


def asked_on_node(tmp_path, check, *others, spec=None):
    """Run `check` on a node with the pod `shop/db`. The pods in `others` run on another node."""
    host = Host(tmp_path, is_node=True)

    async def scenario(directory, pool):
        directory.put("db", Entry(DB, "db", "pod", "shop"))
        host.say(OTHER, *others)
        parts = PolicyParts(host, directory, pool)
        pod = {"metadata": {"namespace": "shop", "name": "db"}, "spec": spec or {}}
        await directory.set_pods([read_pod(msgspec.Raw(msgspec.json.encode(pod))).details])
        await check(parts)

    asyncio.run(host.run(scenario))


@pytest.mark.parametrize(
    "others", [(), (Entry(FAR, "dns-1", "pod", "openshift-dns", {"app": "dns"}, (NamedPort("dns", "UDP", 5353),)),)]
)
def test_the_rule_for_dns_in_a_cluster_selects_its_dns_pods(tmp_path, others):
    rules = (
        {"action": "Accept", "to": [{"domainNames": ["example.com"]}]},
        {"action": "Deny", "to": [{"networks": ["0.0.0.0/0"]}]},
    )

    async def check(parts):
        await parts.sources.set_cluster(Source((cluster_policy(*rules),)))
        (problem,) = await parts.problems()
        assert (problem.code, problem.subject) == ("dns-denied", "outside")
        assert ("openshift-dns" if others else "kube-dns") in problem.remedy
        rule = msgspec.json.decode(problem.remedy.split("`")[-2])
        await parts.sources.set_cluster(Source((cluster_policy(rule, *rules),)))
        assert not await parts.problems()

    asked_on_node(tmp_path, check, *others)


SERVICE, NODE_RESOLVER, KUBESPRAY_CACHE = "10.96.0.10", "192.0.2.53", "169.254.25.10"
AKS_CACHE = ["169.254.10.10", "169.254.10.11"]
ONLY_DNS_PODS = (
    {"action": "Accept", "to": [{"namespaces": {}}]},
    {"action": "Accept", "to": [{"domainNames": ["example.com"]}]},
    {"action": "Deny", "to": [{"networks": ["0.0.0.0/0"]}]},
)


def with_nameservers(*nameservers):
    return {"dnsPolicy": "None", "dnsConfig": {"nameservers": nameservers}}


async def set_rules(parts, *rules, of_node=NODE_RESOLVER):
    parts.domains.resolvers = parts.domains.host_resolvers = frozenset([IPv4Address(of_node)])
    await parts.sources.set_cluster(Source((cluster_policy(*rules),), resolvers=(SERVICE,)))


@pytest.mark.parametrize(
    ("spec", "of_node", "cache", "asked_at"),
    [
        ({"dnsPolicy": "Default"}, NODE_RESOLVER, [], NODE_RESOLVER),
        ({"dnsPolicy": "Default"}, AKS_CACHE[0], AKS_CACHE, AKS_CACHE[0]),
        ({"dnsPolicy": "ClusterFirst"}, AKS_CACHE[0], AKS_CACHE, AKS_CACHE[1]),
        ({"dnsPolicy": "ClusterFirst"}, KUBESPRAY_CACHE, [KUBESPRAY_CACHE], KUBESPRAY_CACHE),
        ({"dnsPolicy": "ClusterFirst"}, NODE_RESOLVER, ["169.254.20.10", SERVICE], SERVICE),
        (with_nameservers("198.51.100.53", NODE_RESOLVER), NODE_RESOLVER, [], NODE_RESOLVER),
    ],
)
def test_denied_queries_are_found_at_the_resolver_that_the_pod_asks(
    tmp_path, monkeypatch, spec, of_node, cache, asked_at
):
    monkeypatch.setattr(domain_check, "cache_addresses", lambda: [*map(IPv4Address, cache)])

    async def no_addresses(_):
        return []

    monkeypatch.setattr(explanation, "_look_up", no_addresses)

    async def check(parts):
        await set_rules(parts, *ONLY_DNS_PODS, of_node=of_node)
        (problem,) = await parts.problems()
        assert problem.code == "dns-denied"
        assert str(problem) in (await judged(parts, "db", "example.com")).notes
        rule = msgspec.json.decode(problem.remedy.split("`")[-2])
        assert rule["to"] == [{"networks": [f"{asked_at}/32"]}]
        await set_rules(parts, rule, *ONLY_DNS_PODS[1:], of_node=of_node)
        assert not await parts.problems()

    asked_on_node(tmp_path, check, spec=spec)


@pytest.mark.parametrize(("nameserver", "codes"), [(SERVICE, []), ("198.51.100.53", ["resolver-ignored"])])
def test_a_pod_with_its_own_nameservers_needs_one_whose_answers_count(tmp_path, nameserver, codes):
    async def check(parts):
        await set_rules(parts, *ONLY_DNS_PODS)
        assert [problem.code for problem in await parts.problems()] == codes

    asked_on_node(tmp_path, check, spec=with_nameservers(nameserver))


def test_a_node_is_judged_with_each_of_its_addresses(tmp_path, monkeypatch):
    monkeypatch.setattr(explanation, "has_route", lambda _: True)
    policy = cluster_policy(
        {"action": "Accept", "to": [{"networks": ["198.51.100.0/24"]}]}, {"action": "Deny", "to": [{"nodes": {}}]}
    )
    nodes = {"n2.example.com": NodeDetails(labels={}, addresses=("192.168.0.2", "198.51.100.2"))}

    async def check(parts):
        await parts.sources.set_cluster(Source((policy,), nodes=nodes))
        result = await judged(parts, "db", "n2.example.com")
        assert (
            result.egress.line("egress")
            == "egress is denied: rule 2 of outside denies it; accept it in an earlier rule"
        )
        assert result.notes == (
            "192.168.0.2 is an address of the node n2.example.com",
            "to its address 198.51.100.2, egress is allowed: rule 1 of outside accepts it",
            (
                "no tunnel carries packets to 192.168.0.2, even if it is behind another host; "
                "they follow the routes of this host"
            ),
        )

    asked_on_node(tmp_path, check)


def test_changes_in_a_cluster_succeed_although_answers_cannot_be_held(tmp_path):
    """After an error, the node would resend the change forever, and misjudge which policies the agent has."""

    async def refuse():
        raise UserError("the kernel cannot queue packets", remedy="load the module")

    async def check(parts):
        parts.domains.wait_applied = refuse
        await parts.service.set_cluster_policies(Source())

    asked_on_node(tmp_path, check)


EXCEPTING = {"policies": {"closed": {"for": "app=db", "in": [{"from": ["any", f"!{FAR}"]}]}}}


def admits(policies, address):
    """Whether the only ingress rule admits the twin of this address."""
    (rule,) = policies.policies[0].ingress
    return any(network.contains(ip_address(f"fd57::{address}")) for network in rule.peers)


def test_a_named_client_is_judged_in_the_family_of_the_server(tmp_path):
    async def check(parts):
        parts.sources.apply([{"policies": {"closed": {"for": "app=db", "in": [{"from": f"fd57::{FAR}"}]}}}])
        assert [(await judged(parts, "web", db)).ingress.allowed for db in ("db", f"fd57::{DB}")] == [False, True]

    asked(tmp_path, check)


def test_twins_follow_the_prefix_and_do_not_change_the_fingerprint(tmp_path):
    async def check(parts):
        parts.sources.apply([EXCEPTING])
        assert parts.service.fingerprint() == Policies(read(EXCEPTING, is_local=True)).fingerprint
        with patch.object(parts.pool, "networks", return_value=parts.pool.networks()[:1]):
            parts.pool.changed.notify()
            assert not admits(parts.sources.policies, HERE) and not admits(parts.sources.policies, FAR)
        parts.pool.changed.notify()
        assert admits(parts.sources.policies, HERE) and not admits(parts.sources.policies, FAR)

    asked(tmp_path, check)


def test_the_policies_of_another_host_have_twins(tmp_path):
    host = Host(tmp_path)
    host.documents.members = {OTHER: "far"}

    async def scenario(directory, pool):
        host.say(OTHER, policies=msgspec.json.encode([EXCEPTING]))
        sources = PolicyParts(host, directory, pool).sources
        published = await sources.published(OTHER)
        assert admits(published, HERE) and not admits(published, FAR)

    asyncio.run(host.run(scenario))
