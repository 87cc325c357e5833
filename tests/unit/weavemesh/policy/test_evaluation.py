"""Tests which connections policies allow, and the explanations that users get."""

from ipaddress import IPv4Address, ip_address

import pytest
import yaml
from msgspec.structs import replace

from weavemesh.mesh.directory.model import Entry, NamedPort
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies
from weavemesh.policy.requests import Decision

NAMESPACES = {"shop": {"team": "a"}, "ops": {"team": "b"}}


def pod(number, display_name, *ports, **labels):
    namespace, name = display_name.split("/")
    address = IPv4Address(f"10.32.0.{number}")
    return Endpoint(address, Entry(address, name, "pod", namespace, labels, ports), is_mesh=True)


DB = pod(1, "shop/db", NamedPort("sql", "TCP", 5432), app="db")
WEB = pod(2, "shop/web", NamedPort("sql", "TCP", 80), app="web", tier="front")
PROMETHEUS = pod(3, "ops/prometheus", app="prometheus")
OUTSIDE = Endpoint(ip_address("198.51.100.7"))
UNKNOWN = Endpoint(ip_address("10.32.0.99"), is_mesh=True)

ONLY_WEB = """
kind: NetworkPolicy
metadata: {name: db-access, namespace: shop}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: web}}}]
      ports: [{port: sql}]
"""
DENY_ALL = """
kind: NetworkPolicy
metadata: {name: deny-all, namespace: shop}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
"""
CLUSTER = """
kind: ClusterNetworkPolicy
metadata: {name: %s}
spec:
  tier: %s
  priority: %d
  subject: {namespaces: {matchLabels: {team: a}}}
  ingress: [{action: %s, from: [{namespaces: {matchLabels: {team: b}}}]}]
"""


def verdict(*documents, client=WEB, server=DB, protocol="tcp", port=5432, direction="ingress"):
    objects = [yaml.safe_load(document) for document in documents]
    policies = Policies(tuple(policy for document in objects for policy in read(document)), NAMESPACES)
    return evaluate(policies, client, server, protocol, port, direction)


def test_without_a_policy_everything_is_allowed():
    assert verdict() == Decision(True, (), "no policy restricts connections to shop/db")
    assert verdict(ONLY_WEB, server=PROMETHEUS).allowed
    assert verdict(ONLY_WEB, client=DB, server=PROMETHEUS, direction="egress").allowed


def test_the_policy_that_allows_is_named():
    assert verdict(DENY_ALL, ONLY_WEB) == Decision(True, ("shop/db-access",), "shop/db-access allows it")


def test_what_would_allow_a_connection_is_said():
    assert verdict(ONLY_WEB, DENY_ALL.replace("deny-all", "all"), client=PROMETHEUS) == Decision(
        False,
        ("shop/all", "shop/db-access"),
        "shop/all and shop/db-access restrict connections to shop/db, and no rule allows it",
        "add an ingress rule for app=prometheus in the namespace ops and tcp/5432 to shop/db-access",
    )
    assert verdict(DENY_ALL, server=OUTSIDE, direction="egress", protocol="icmp", port=None) == Decision(
        False,
        ("shop/deny-all",),
        "shop/deny-all restricts connections from shop/web, and no rule allows it",
        "add an egress rule for the network 198.51.100.7/32, without ports, to shop/deny-all",
    )


def test_the_advice_for_a_visitor_from_outside_also_covers_the_next_one():
    assert verdict(DENY_ALL, client=OUTSIDE).remedy == (
        "add an ingress rule for the network 198.51.100.7/32 and tcp/5432 to shop/deny-all; "
        "to admit all visitors of a published port, use a rule without `from` instead"
    )
    container = replace(DB, entry=replace(DB.entry, kind="container", namespace=""))
    denied = verdict("policies: {closed: {for: any, in: none}}", client=OUTSIDE, server=container)
    assert denied.remedy.endswith("use `from: any` instead")


def test_a_named_port_is_that_of_the_server():
    to_sql = DENY_ALL.replace("podSelector: {}", "podSelector: {}, egress: [{ports: [{port: sql}]}]")
    assert verdict(to_sql, direction="egress").allowed
    assert not verdict(to_sql, direction="egress", port=80).allowed
    assert not verdict(to_sql, direction="egress", protocol="udp").allowed
    assert not verdict(to_sql, direction="egress", server=OUTSIDE).allowed


def test_tiers_are_asked_in_their_order():
    admin, baseline = CLUSTER % ("admin", "Admin", 5, "Accept"), CLUSTER % ("base", "Baseline", 5, "Deny")
    assert verdict(DENY_ALL, client=PROMETHEUS, server=DB).policies == ("shop/deny-all",)
    assert verdict(DENY_ALL, admin, client=PROMETHEUS).policies == ("admin",)
    assert verdict(baseline, client=PROMETHEUS) == Decision(
        False, ("base",), "rule 1 of base denies it", "accept it in an earlier rule"
    )
    everybody = DENY_ALL.replace("podSelector: {}", "podSelector: {}, ingress: [{}]")
    assert verdict(baseline, everybody, client=PROMETHEUS).policies == ("shop/deny-all",)


def test_pass_leaves_the_decision_to_the_next_tier():
    passing, denying = CLUSTER % ("a", "Admin", 1, "Pass"), CLUSTER % ("b", "Admin", 2, "Deny")
    assert verdict(denying, passing, client=PROMETHEUS).allowed
    assert verdict(denying, passing, DENY_ALL, client=PROMETHEUS).policies == ("shop/deny-all",)
    assert not verdict(denying, passing.replace("priority: 1", "priority: 3"), client=PROMETHEUS).allowed


def test_selectors_open_nothing_for_an_unknown_pod():
    assert not verdict(ONLY_WEB, client=UNKNOWN).allowed
    for action in ("Deny", "Pass"):
        assert not verdict(CLUSTER % ("a", "Admin", 1, action), client=UNKNOWN).allowed
    assert verdict(CLUSTER % ("a", "Admin", 1, "Deny"), client=OUTSIDE).allowed
    assert not verdict(ONLY_WEB, server=UNKNOWN).allowed
    assert verdict(ONLY_WEB, server=OUTSIDE).allowed


def test_only_cluster_policies_can_keep_a_pod_from_itself():
    """Policies see a pod's connection to itself only if it goes through a Service."""
    assert verdict(DENY_ALL, client=DB).allowed
    deny = CLUSTER.replace("from: [{namespaces: {matchLabels: {team: b}}}]", "from: [{namespaces: {}}]")
    assert not verdict(DENY_ALL, deny % ("a", "Admin", 1, "Deny"), client=DB).allowed
    assert not verdict(deny % ("a", "Baseline", 1, "Deny"), client=DB).allowed
    assert verdict(DENY_ALL, deny % ("a", "Baseline", 1, "Deny"), client=DB).allowed


COMPOSE = {
    "com.docker.compose.config-hash": "9f2c41d7aa",
    "com.docker.compose.container-number": "1",
    "com.docker.compose.project": "shop",
    "com.docker.compose.service": "web",
}
UNLABELLED = "give shop/client a label that stays, such as app=NAME, and add an ingress rule for app=NAME "


@pytest.mark.parametrize(
    ("labels", "advice"),
    [
        (COMPOSE, "for com.docker.compose.project=shop,com.docker.compose.service=web "),
        (COMPOSE | {"app": "front"}, "for app=front "),
        ({"com.docker.swarm.node.id": "x1", "com.docker.swarm.service.name": "web"}, "swarm.service.name=web "),
        ({"pod-template-hash": "fbcdwxzvq", "run": "web"}, "for run=web "),
        ({"apps.kubernetes.io/pod-index": "0", "controller-revision-hash": "db-x", "role": "db"}, "for role=db "),
        ({"app.kubernetes.io/version": "two", "helm.sh/chart": "web", "tier": "front"}, "for tier=front "),
        ({"buildDate": "today", "deploy": "3fa9c1d", "maintainer": "nginx", "team": "shop"}, "for team=shop "),
        ({"batch.kubernetes.io/job-name": "sum-2", "controller-uid": "x", "job-name": "sum-2"}, UNLABELLED),
        ({"org.opencontainers.image.title": "web", "name": "ubi9", "com.redhat.component": "ubi9"}, UNLABELLED),
        ({}, UNLABELLED),
    ],
)
def test_remedy_names_labels_that_outlast_a_deployment(labels, advice):
    policies = Policies(tuple(read(yaml.safe_load(ONLY_WEB))), NAMESPACES)
    assert advice in evaluate(policies, pod(9, "shop/client", **labels), DB, "tcp", 5432, "ingress").remedy
