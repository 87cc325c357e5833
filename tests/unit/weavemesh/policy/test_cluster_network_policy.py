"""What ClusterNetworkPolicies mean, as their API defines them."""

import pytest

from weavemesh.policy.fields import PolicyInvalid
from weavemesh.policy.model import Network, Pods, Policy, PortName, PortRange, Rule
from weavemesh.policy.read import read
from weavemesh.policy.selector import Requirement, Selector

TEAM = Selector((Requirement("team", "Exists"),))
HAS_TEAM = {"matchExpressions": [{"key": "team", "operator": "Exists"}]}


def policy(*, is_local=False, **spec):
    spec = {"tier": "Admin", "priority": 10, "subject": {"namespaces": {}}, **spec}
    document = {"kind": "ClusterNetworkPolicy", "metadata": {"name": "org"}, "spec": spec}
    (found,) = read(document, is_local=is_local)
    return found


def test_tier_priority_and_subject():
    found = policy(tier="Baseline", priority=7, subject={"pods": {"namespaceSelector": HAS_TEAM, "podSelector": {}}})
    assert found == Policy("org", Pods(namespaces=TEAM), tier="baseline", priority=7)


def test_rules_keep_their_order_action_and_name():
    found = policy(
        ingress=[
            {"action": "Pass", "name": "teams", "from": [{"namespaces": HAS_TEAM}]},
            {"action": "Deny", "from": [{"pods": {"podSelector": HAS_TEAM}}]},
        ]
    )
    assert found.ingress == (
        Rule("pass", (Pods(namespaces=TEAM),), name="teams"),
        Rule("deny", (Pods(pods=TEAM),)),
    )
    assert found.egress is None


def test_egress_rules_can_have_networks_and_all_kinds_of_ports():
    protocols = [
        {"tcp": {"destinationPort": {"number": 443}}},
        {"udp": {"destinationPort": {"range": {"start": 1, "end": 9}}}},
        {"destinationNamedPort": "dns"},
    ]
    found = policy(
        egress=[{"action": "Accept", "to": [{"networks": ["10.0.0.0/8", "fd00::/8"]}], "protocols": protocols}]
    )
    ports = (PortRange("tcp", 443, 443), PortRange("udp", 1, 9), PortName("dns"))
    assert found.egress == (Rule("accept", (Network("10.0.0.0/8"), Network("fd00::/8")), ports),)


@pytest.mark.parametrize(
    ("action", "closed"), [("Accept", Rule(peers=())), ("Deny", Rule("deny")), ("Pass", Rule("deny"))]
)
@pytest.mark.parametrize("peer", [{"nodes": {}}, {"domainNames": ["example.com"]}, {}])
def test_a_rule_with_an_unknown_kind_of_peer_fails_closed(action, closed, peer):
    rule = {"action": action, "to": [{"namespaces": {}}, peer]}
    assert policy(egress=[rule]).egress == (closed,)
    with pytest.raises(PolicyInvalid):
        policy(is_local=True, egress=[rule])


def test_without_kubernetes_it_is_about_all_containers():
    found = policy(is_local=True, ingress=[{"action": "Deny", "from": [{"namespaces": {}}]}])
    assert (found.subject, found.ingress) == (Pods(namespace=""), (Rule("deny", (Pods(namespace=""),)),))


def test_without_kubernetes_no_namespace_can_be_selected():
    with pytest.raises(PolicyInvalid, match="remove `namespace` and all namespace selectors"):
        policy(is_local=True, ingress=[{"action": "Deny", "from": [{"namespaces": HAS_TEAM}]}])
