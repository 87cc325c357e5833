"""Tests the warnings for rules that cannot match what their author intended."""

import pytest

from weavemesh.policy.formats.read import read
from weavemesh.policy.ineffective import ineffective_rules


def warnings(peer, **fields):
    document = {"policies": {"pay": {"for": "app=pay", "out": [{"to": peer, **fields}]}}}
    (policy,) = read(document, is_local=True)
    return [problem.code for problem in ineffective_rules(policy)]


@pytest.mark.parametrize("peer", ["api.example.com", "224.0.0.0/4", "239.1.1.1", "ff15::/16"])
def test_domain_without_prefix_and_group_address_get_a_warning(peer):
    assert warnings(peer) == ["rule-ineffective"]


@pytest.mark.parametrize("peer", ["domain:api.example.com", "0.0.0.0/0", "app", "a.example/role", "a.example=db"])
def test_other_rules_get_none(peer):
    assert warnings(peer) == []


def test_an_empty_list_of_ports_gets_a_warning():
    assert warnings("any", ports=[]) == ["rule-ineffective"]
