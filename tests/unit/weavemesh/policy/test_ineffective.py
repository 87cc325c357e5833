"""Tests the warnings for rules that cannot match what their author intended."""

import pytest

from weavemesh.policy.formats.read import read
from weavemesh.policy.ineffective import empty_values, ineffective_rules


def warnings(peer, *, subject="app=pay"):
    document = {"policies": {"pay": {"for": subject, "out": [{"to": peer}]}}}
    (policy,) = read(document, is_local=True)
    return [problem.code for problem in (*empty_values(document), *ineffective_rules(policy))]


@pytest.mark.parametrize("peer", ["api.example.com", "224.0.0.0/4", "239.1.1.1", "ff15::/16"])
def test_domain_without_prefix_and_group_address_get_a_warning(peer):
    assert warnings(peer) == ["rule-ineffective"]


@pytest.mark.parametrize("peer", ["domain:api.example.com", "0.0.0.0/0", "app", "a.example/role", "a.example=db"])
def test_other_rules_get_none(peer):
    assert warnings(peer) == []


@pytest.mark.parametrize("text", ["", "all", "Any", "none", "everyone", "app=", "app!=", "app=*", "app=${APP}"])
def test_empty_and_mistaken_selectors_get_a_warning(text):
    assert warnings(text) == warnings("any", subject=text) == ["rule-ineffective"]


def test_mistaken_lists_and_an_address_as_the_subject_get_a_warning():
    assert all(map(warnings, ([], ["app=web", ""], ["app=web", "!test"]))) and warnings("any", subject="10.32.0.5")
    assert not warnings(["app=web,!test", "app=db"], subject="any") and not warnings("!test")


@pytest.mark.parametrize(
    ("peers", "count"), [(None, 1), ([], 1), ([{"podSelector": {"matchLabels": None}}], 1), ([{"podSelector": {}}], 0)]
)
def test_empty_values_of_a_network_policy_get_a_warning(peers, count):
    document = {"kind": "NetworkPolicy", "metadata": {"name": "db"}, "spec": {"ingress": [{"from": peers}]}}
    assert len([*empty_values(document)]) == count
