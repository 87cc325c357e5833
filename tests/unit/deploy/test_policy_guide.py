"""The policies in the guide have the effect that the guide says."""

from ipaddress import IPv4Address, ip_address

import pytest

from tests.toolkit.policy_recipes import ALLOWED, DENIED, OUTSIDE, PODS, recipes
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.cluster_scope import scoped
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import DIRECTIONS, Policies

RECIPES = recipes()


def test_every_recipe_is_checked():
    assert {recipe.heading for recipe in RECIPES} == set(ALLOWED) == set(DENIED)
    assert len([recipe for recipe in RECIPES if recipe.is_for_kubernetes]) == 6


@pytest.mark.parametrize("recipe", RECIPES, ids=str)
def test_a_recipe_allows_and_denies_what_the_guide_says(recipe):
    for connection in ALLOWED[recipe.heading]:
        assert all(one.allowed for one in decisions(connection, recipe)), connection
    for connection in DENIED[recipe.heading]:
        assert not all(one.allowed for one in decisions(connection, recipe)), connection


def test_a_network_policy_replaces_the_baseline():
    files = {str(recipe): recipe for recipe in RECIPES}
    both = files["A baseline for a cluster, ClusterNetworkPolicy"], files["A database, NetworkPolicy"]
    assert all(one.allowed for one in decisions("web → db tcp/5432", *both))
    assert not all(one.allowed for one in decisions("prometheus → db tcp/5432", *both))


def test_the_baseline_also_denies_the_containers_of_plain_hosts():
    (baseline,) = read(next(recipe.document for recipe in RECIPES if recipe.heading == "A baseline for a cluster"))
    ends = end("tool", is_kubernetes=False), end("db", is_kubernetes=True)
    assert not evaluate(Policies((scoped(baseline, None),)), *ends, "tcp", 5432, "ingress").allowed


def decisions(connection, *applied):
    """Those for "client → server protocol/port", by the policies of both ends."""
    names, what = connection.split()[:3:2], connection.split()[3]
    protocol, _, port = what.partition("/")
    is_kubernetes = applied[0].is_for_kubernetes
    policies = Policies(
        tuple(policy for recipe in applied for policy in read(recipe.document, is_local=not is_kubernetes))
    )
    client, server = (end(name, is_kubernetes=is_kubernetes) for name in names)
    return [evaluate(policies, client, server, protocol, int(port) if port else None, one) for one in DIRECTIONS]


def end(name, *, is_kubernetes):
    if name in OUTSIDE:
        return Endpoint(ip_address(OUTSIDE[name]))
    address = IPv4Address("10.32.0.2") + list(PODS).index(name)
    namespace, labels = PODS[name]
    entry = (
        Entry(address, name, "pod", namespace, labels)
        if is_kubernetes
        else Entry(address, name, "container", "", labels)
    )
    return Endpoint(address, entry, is_mesh=True)
