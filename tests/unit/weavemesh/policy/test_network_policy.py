"""Tests that NetworkPolicies behave as the Kubernetes API specifies."""

import pytest

from weavemesh.policy.formats.fields import PolicyInvalid
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Network, Pods, PortName, PortRange, Rule
from weavemesh.policy.selector import Requirement, Selector

WEB = Selector((Requirement("app", "In", ("web",)),))
SHOP = Pods(namespace="shop")


def policy(*, is_local=False, **spec):
    metadata = {"name": "db", "namespace": "shop", "uid": "7a2b", "managedFields": [{}]}
    (parsed,) = read({"kind": "NetworkPolicy", "metadata": metadata, "spec": spec}, is_local=is_local)
    return parsed


def test_a_policy_has_the_name_and_the_pods_of_its_namespace():
    parsed = policy(podSelector={"matchLabels": {"app": "web"}})
    assert (parsed.name, parsed.subject, parsed.tier) == ("shop/db", Pods(WEB, "shop"), "namespace")


@pytest.mark.parametrize(
    ("spec", "ingress", "egress"),
    [
        ({}, (), None),
        ({"ingress": [], "egress": []}, (), None),
        ({"ingress": None, "policyTypes": None}, (), None),
        ({"egress": [{}]}, (), (Rule(),)),
        ({"policyTypes": ["Egress"]}, None, ()),
        ({"policyTypes": ["Egress"], "ingress": [{}]}, None, ()),
        ({"policyTypes": ["Ingress"], "egress": [{}]}, (), None),
        ({"policyTypes": ["Ingress", "Egress"], "ingress": [{}]}, (Rule(),), ()),
    ],
)
def test_policy_types_say_which_directions_are_isolated(spec, ingress, egress):
    parsed = policy(**spec)
    assert (parsed.ingress, parsed.egress) == (ingress, egress)


def test_empty_lists_of_peers_and_ports_restrict_nothing():
    assert policy(ingress=[{"from": [], "ports": []}]).ingress == (Rule(),)


def test_two_selectors_in_one_peer_must_both_match():
    web = {"matchLabels": {"app": "web"}}
    parsed = policy(
        ingress=[
            {
                "from": [
                    {"podSelector": web},
                    {"namespaceSelector": web},
                    {"podSelector": web, "namespaceSelector": web},
                    {"podSelector": {}},
                    {"namespaceSelector": {}, "podSelector": None},
                ]
            }
        ]
    )
    peers = (Pods(WEB, "shop"), Pods(namespaces=WEB), Pods(WEB, None, WEB), SHOP, Pods())
    assert parsed.ingress == (Rule(peers=peers),)


def test_networks_lose_their_host_bits():
    parsed = policy(egress=[{"to": [{"ipBlock": {"cidr": "10.1.2.3/8", "except": ["10.2.3.4/16"]}}]}])
    assert parsed.egress == (Rule(peers=(Network("10.0.0.0/8", ("10.2.0.0/16",)),)),)


def test_ports_are_numbers_ranges_names_or_all_of_a_protocol():
    ports = [
        {"port": 80},
        {"port": 5000, "endPort": 5999, "protocol": "UDP"},
        {"port": "http"},
        {"protocol": "SCTP"},
    ]
    expected = (PortRange("tcp", 80, 80), PortRange("udp", 5000, 5999), PortName("http", "tcp"), PortRange("sctp"))
    assert policy(ingress=[{"ports": ports}]).ingress == (Rule(ports=expected),)


def test_selectors_that_say_the_same_are_equal():
    first = policy(podSelector={"matchLabels": {"b": "2", "a": "1"}})
    other = policy(
        podSelector={
            "matchExpressions": [
                {"key": "a", "operator": "In", "values": ["1"]},
                {"key": "b", "operator": "In", "values": ["2", "2"]},
            ]
        }
    )
    assert first.subject == other.subject


def test_a_rule_with_fields_of_a_newer_api_accepts_nothing():
    parsed = policy(ingress=[{"from": [{"podSelector": {}}], "when": "daytime"}, {"from": [{"nodes": {}}]}, {}])
    assert parsed.ingress == (Rule(peers=()), Rule(peers=()), Rule())


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        (
            {"from": [{"podSelecter": {}}]},
            "`spec.ingress[0].from[0]` has an unknown field `podSelecter`; correct its name or remove it",
        ),
        (
            {"from": {"podSelector": {}}},
            "`spec.ingress[0].from` is a mapping; write a list there",
        ),
        (
            {"ports": [{"port": 80, "protocol": "tcp"}]},
            "`spec.ingress[0].ports[0].protocol` is 'tcp'; write TCP, UDP or SCTP",
        ),
        (
            {"ports": [{"port": "80"}]},
            "`spec.ingress[0].ports[0]`: the port 80 is a string; write the number without quotes",
        ),
        (
            {"from": [{"podSelector": {"matchLabels": {"release": 7}}}]},
            "`spec.ingress[0].from[0].podSelector.matchLabels[...]` is a number; put it in quotes",
        ),
        (
            {"from": [{"ipBlock": {"except": []}}]},
            "`spec.ingress[0].from[0].ipBlock` has no field `cidr`; add it",
        ),
        (
            {"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": ["11.0.0.0/16"]}}]},
            "`spec.ingress[0].from[0].ipBlock`: 11.0.0.0/16 is not a subnet of 10.0.0.0/8; exclude a smaller network",
        ),
    ],
)
def test_errors_name_the_field_and_the_remedy(rule, message):
    with pytest.raises(PolicyInvalid) as raised:
        policy(is_local=True, ingress=[rule])
    assert str(raised.value) == f"NetworkPolicy shop/db: {message}"


@pytest.mark.parametrize(
    "peer",
    [
        {},
        {"podSelector": {}, "ipBlock": {"cidr": "10.0.0.0/8"}},
        {"podSelector": {"matchExpressions": [{"key": "app", "operator": "NotIn"}]}},
        {"podSelector": {"matchExpressions": [{"key": "app", "operator": "Exists", "values": ["web"]}]}},
    ],
)
def test_a_peer_that_could_be_read_as_more_than_was_meant_admits_nobody(peer):
    parsed = policy(ingress=[{"from": [peer]}])
    assert parsed.ingress == (Rule(peers=()),)
    assert parsed.unsupported
