"""A policy that a host cannot read closes all that it could select, whatever its source and its mistake."""

import json
from ipaddress import IPv4Address

import msgspec
import pytest

from weavemesh.kube.policy import read_network_policy
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.model import Policies
from weavemesh.policy.sources import KUBERNETES, MESH_FILE, Source

NAMESPACES = {"shop": {"team": "a"}, "lab": {"team": "b"}}
EVERYONE = [{"namespaces": {}}]
DENY, ACCEPT, PASS = ({"action": action, "from": EVERYONE} for action in ("Deny", "Accept", "Pass"))
TEAM = {"matchLabels": {"team": "a"}}
MISSPELT = {"matchExpressions": [{"key": "app", "operator": "in", "values": ["db"]}]}


def cluster_policy(name="org", **changes):
    spec = {"tier": "Admin", "priority": 10, "subject": {"namespaces": TEAM}, "ingress": [DENY]} | changes
    return {"kind": "ClusterNetworkPolicy", "metadata": {"name": name}, "spec": spec}


def network_policy(name="db", **spec):
    return {"kind": "NetworkPolicy", "metadata": {"name": name, "namespace": "shop"}, "spec": spec}


def reading(*documents, source=KUBERNETES):
    objects = (written if isinstance(written, bytes) else json.dumps(written).encode() for written in documents)
    return Source(tuple(map(msgspec.Raw, objects))).read(source)


def is_open(*documents, source=KUBERNETES, namespace="shop", app="db"):
    """Return whether a client reaches a server with this namespace and label."""
    kind, namespace = ("pod", namespace) if source == KUBERNETES else ("container", "")
    client, server = (
        Endpoint(address, Entry(address, name, kind, namespace, {"app": name}), is_mesh=True)
        for address, name in ((IPv4Address("10.32.0.2"), "client"), (IPv4Address("10.32.0.3"), app))
    )
    policies = Policies(reading(*documents, source=source)[0], NAMESPACES)
    return evaluate(policies, client, server, "tcp", 80, "ingress").allowed


@pytest.mark.parametrize(
    "mistake",
    [
        {"subject": {"namespaces": MISSPELT}},
        {"subject": {"pods": {"namespaceSelector": TEAM, "podSelector": MISSPELT}}},
        {"subject": {"namespaces": {"matchExpressions": [{"key": "team", "operator": "In"}]}}},
        {"subject": {"namespaces": {"matchLabels": {"team": 1}}}},
        {"subject": {"namespaces": {"matchFields": []}}},
        {"subject": {"namespaces": {"matchLabels": {"team": "b"}}, "pods": {}}},
        {"subject": {"serviceAccounts": {}}},
        {"subject": {}},
        {"subject": None},
        {"tier": "Platform"},
        {"priority": 1001},
        {"priority": "first"},
        {"ingress": DENY},
        {"ingress": None, "inbound": [DENY]},
        {"ingress": ["Deny"]},
        {"ingress": [{"from": EVERYONE}]},
        {"ingress": [DENY | {"action": "deny"}]},
        {"ingress": [DENY | {"from": [{"namespaces": MISSPELT}]}]},
        {"ingress": [DENY | {"protocols": [{"tcp": {"destinationPort": {"number": 65536}}}]}]},
    ],
    ids=json.dumps,
)
def test_no_mistake_lets_a_later_policy_override_a_denial(mistake):
    assert not is_open(cluster_policy(**mistake), cluster_policy("later", priority=11, ingress=[ACCEPT]))
    (problem,) = reading(cluster_policy(**mistake))[1]
    assert "org" in problem.sentence


def test_the_readable_requirements_of_a_subject_still_count():
    misspelt = cluster_policy(subject={"namespaces": TEAM | MISSPELT})
    assert not is_open(misspelt, app="web") and is_open(misspelt, namespace="lab")
    (problem,) = reading(misspelt)[1]
    assert (problem.code, problem.remedy) == ("policy-invalid", "write In, NotIn, Exists or DoesNotExist")


@pytest.mark.parametrize("rule", [ACCEPT, PASS])
def test_a_widened_subject_opens_nothing(rule):
    misspelt = cluster_policy(subject={"namespaces": MISSPELT}, ingress=[rule])
    assert not is_open(misspelt, cluster_policy("later", priority=11))


def test_an_unreadable_pass_rule_still_keeps_later_policies_from_accepting():
    passing = cluster_policy(subject={"namespaces": MISSPELT}, ingress=[PASS])
    assert not is_open(passing, cluster_policy("later", priority=11, ingress=[ACCEPT]), network_policy())


@pytest.mark.parametrize(
    "spec",
    [
        {"podSelector": MISSPELT, "ingress": [{}]},
        {"policyTypes": ["ingress"], "ingress": [{}]},
        {"serviceAccountSelector": {}, "ingress": [{}]},
        {"ingress": {}},
        {"ingress": [{"action": "Deny"}]},
    ],
    ids=json.dumps,
)
def test_a_network_policy_isolates_only_in_its_namespace(spec):
    assert not is_open(network_policy(**spec))
    assert is_open(network_policy(**spec), namespace="lab")
    assert is_open(network_policy(**spec), network_policy("other", ingress=[{}]))


def test_an_object_without_a_spec_does_not_stop_the_updates():
    assert not is_open(read_network_policy(msgspec.Raw(b'{"metadata": {"name": "db", "namespace": "shop"}}')))


@pytest.mark.parametrize("source", [MESH_FILE, "another-host"])
@pytest.mark.parametrize(
    ("unreadable", "can_deny"),
    [
        ({"policies": {"db": {"for": "app=db", "in": [{"from": "any", "when": "daytime"}]}}}, False),
        (cluster_policy(subject={"namespaces": {}}, tier="Platform"), True),
        ({"kind": "LaterPolicy"}, True),
        (b"[" * 10_000, True),
    ],
    ids=["short form", "ClusterNetworkPolicy", "another kind", "no JSON"],
)
def test_on_a_plain_host_other_policies_allow_only_what_it_could_not_deny(source, unreadable, can_deny):
    assert not is_open(unreadable, source=source)
    assert is_open(unreadable, {"policies": {"open": {"for": "any", "in": "any"}}}, source=source) != can_deny
    assert [problem.code for problem in reading(unreadable, source=source)[1]] == ["policy-invalid"]
