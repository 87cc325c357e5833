"""Tests that ClusterNetworkPolicies behave as their API specifies."""

import pytest

from weavemesh.policy.formats.fields import PolicyInvalid
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Domains, Network, Nodes, Pods, Policy, PortName, PortRange, Rule
from weavemesh.policy.selector import Requirement, Selector

TEAM = Selector((Requirement("team", "Exists"),))
HAS_TEAM = {"matchExpressions": [{"key": "team", "operator": "Exists"}]}


def policy(*, is_local=False, **spec):
    spec = {"tier": "Admin", "priority": 10, "subject": {"namespaces": {}}, **spec}
    document = {"kind": "ClusterNetworkPolicy", "metadata": {"name": "org"}, "spec": spec}
    (parsed,) = read(document, is_local=is_local)
    return parsed


def test_tier_priority_and_subject():
    parsed = policy(tier="Baseline", priority=7, subject={"pods": {"namespaceSelector": HAS_TEAM, "podSelector": {}}})
    assert parsed == Policy("org", Pods(namespaces=TEAM), tier="baseline", priority=7)


def test_rules_keep_their_order_action_and_name():
    parsed = policy(
        ingress=[
            {"action": "Pass", "name": "teams", "from": [{"namespaces": HAS_TEAM}]},
            {"action": "Deny", "from": [{"pods": {"podSelector": HAS_TEAM}}]},
        ]
    )
    assert parsed.ingress == (
        Rule("pass", (Pods(namespaces=TEAM),), name="teams"),
        Rule("deny", (Pods(pods=TEAM),)),
    )
    assert parsed.egress is None


def test_egress_rules_can_have_networks_and_all_kinds_of_ports():
    protocols = [
        {"tcp": {"destinationPort": {"number": 443}}},
        {"udp": {"destinationPort": {"range": {"start": 1, "end": 9}}}},
        {"destinationNamedPort": "dns"},
    ]
    parsed = policy(
        egress=[{"action": "Accept", "to": [{"networks": ["10.0.0.0/8", "fd00::/8"]}], "protocols": protocols}]
    )
    ports = (PortRange("tcp", 443, 443), PortRange("udp", 1, 9), PortName("dns"))
    assert parsed.egress == (Rule("accept", (Network("10.0.0.0/8"), Network("fd00::/8")), ports),)


@pytest.mark.parametrize(
    ("action", "closed"), [("Accept", Rule(peers=())), ("Deny", Rule("deny")), ("Pass", Rule("deny"))]
)
@pytest.mark.parametrize("peer", [{"services": {}}, {}])
def test_a_rule_with_an_unknown_kind_of_peer_fails_closed(action, closed, peer):
    rule = {"action": action, "to": [{"namespaces": {}}, peer]}
    assert policy(egress=[rule]).egress == (closed,)
    with pytest.raises(PolicyInvalid):
        policy(is_local=True, egress=[rule])


def test_nodes_are_selected_by_their_labels():
    parsed = policy(egress=[{"action": "Deny", "to": [{"nodes": HAS_TEAM}, {"nodes": {}}]}])
    assert (parsed.egress, parsed.unsupported) == ((Rule("deny", (Nodes(TEAM), Nodes())),), ())


@pytest.mark.parametrize("is_local", [False, True])
def test_domains_have_no_case_and_no_dot_at_the_end_and_get_no_rule_for_dns(is_local):
    names = ["Kubernetes.IO.", "*.kubernetes.io", "kubernetes.io", "_sip._tcp.example.com"]
    parsed = policy(is_local=is_local, egress=[{"action": "Accept", "to": [{"domainNames": names}]}])
    assert parsed.egress == (Rule("accept", (Domains(("kubernetes.io", "*.kubernetes.io", "_sip._tcp.example.com")),)),)


@pytest.mark.parametrize(
    ("name", "exact", "below"),
    [
        ("kubernetes.io", True, False),
        ("KUBERNETES.io.", True, False),
        ("www.kubernetes.io", False, True),
        ("latest.blog.kubernetes.io", False, True),
        ("my-kubernetes.io", False, False),
        ("kubernetes.io.example.com", False, False),
        (r"www\.kubernetes.io", False, False),
        (r"www\\.kubernetes.io", False, True),
    ],
)
def test_a_wildcard_means_one_or_more_whole_labels(name, exact, below):
    assert (Domains(("kubernetes.io",)).matches(name), Domains(("*.kubernetes.io",)).matches(name)) == (exact, below)


NAMED_PORT = [{"destinationNamedPort": "http"}]
NO_DOMAINS = "*", "*.io", "io", "a.*.io", "*a.b.io", "a..io", "-a.io", "a.io..", "https://a.io", "\u212a.io", "a.io\n"
INVALID = [
    *({"action": "Accept", "to": [{"domainNames": [name]}]} for name in (*NO_DOMAINS, 64 * "a" + ".io")),
    {"action": "Accept", "to": [{"domainNames": []}]},
    {"action": "Accept", "to": [{"domainNames": [f"a{number}.io" for number in range(26)]}]},
    {"action": "Accept", "to": [{"domainNames": ["a.io"], "nodes": {}}]},
    {"action": "Accept", "to": [{"domainNames": ["a.io"]}], "protocols": NAMED_PORT},
    {"action": "Accept", "to": [{"nodes": {}}], "protocols": NAMED_PORT},
    {"action": "Deny", "to": [{"domainNames": ["a.io"]}]},
    {"action": "Pass", "to": [{"domainNames": ["a.io"]}]},
]


@pytest.mark.parametrize("rule", INVALID, ids=str)
def test_each_rule_that_the_api_forbids_is_closed_and_recorded(rule):
    parsed = policy(egress=[rule, rule])
    accepts = rule["action"] == "Accept"
    assert parsed.egress == 2 * (Rule(peers=()) if accepts else Rule("deny"),)
    assert len(parsed.unsupported) == 2
    for number, sentence in enumerate(parsed.unsupported):
        assert f"spec.egress[{number}]" in sentence
        assert sentence.endswith("accepts nothing" if accepts else "denies everything")
    with pytest.raises(PolicyInvalid, match=r"spec\.egress\[0\]"):
        policy(is_local=True, egress=[rule])


@pytest.mark.parametrize("peer", [{"nodes": {}}, {"domainNames": ["a.io"]}])
def test_ingress_has_neither_nodes_nor_domains(peer):
    parsed = policy(ingress=[{"action": "Accept", "from": [peer]}])
    assert (parsed.ingress, len(parsed.unsupported)) == ((Rule(peers=()),), 1)


def test_without_kubernetes_rules_with_nodes_are_closed_and_recorded():
    parsed = policy(is_local=True, egress=[{"action": action, "to": [{"nodes": {}}]} for action in ("Accept", "Pass")])
    assert parsed.egress == (Rule(peers=()), Rule("deny"))
    assert parsed.unsupported == (
        "`spec.egress[0]` selects nodes, which only Kubernetes has, so this rule accepts nothing",
        "`spec.egress[1]` selects nodes, which only Kubernetes has, so this rule denies everything",
    )


def test_without_kubernetes_it_protects_all_containers_and_denies_pods_too():
    parsed = policy(is_local=True, ingress=[{"action": "Deny", "from": [{"namespaces": {}}]}])
    assert (parsed.subject, parsed.ingress) == (Pods(namespace=""), (Rule("deny", (Pods(namespace=""), Pods())),))


def test_without_kubernetes_a_namespace_has_only_its_name():
    with pytest.raises(PolicyInvalid, match="by the label team, but hosts without Kubernetes know only its name"):
        policy(is_local=True, ingress=[{"action": "Deny", "from": [{"namespaces": HAS_TEAM}]}])
