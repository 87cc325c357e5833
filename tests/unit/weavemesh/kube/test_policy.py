"""Tests that policies keep their meaning when they are decoded from the API server's responses."""

from dataclasses import replace
from itertools import permutations

import msgspec
import pytest

from tests.toolkit.policy_cases import POD_ADDRESSES, cases
from tests.toolkit.policy_clusters import OUTSIDE
from tests.toolkit.policy_evaluator import Connection, is_allowed
from tests.toolkit.policy_product import judged
from tests.toolkit.policy_shapes import SHAPES, returned, written
from weavemesh.kube.policy import read_network_policy, selects_nodes
from weavemesh.policy.sources import KUBERNETES, Source

CLUSTER = cases()[0].cluster
CONNECTIONS = [
    Connection(client, server, protocol, port)
    for addresses in zip(*POD_ADDRESSES, (OUTSIDE[0], OUTSIDE[2]), strict=True)
    for client, server in permutations(addresses, 2)
    for protocol, port in (("TCP", 80), ("TCP", 81), ("UDP", 53), ("UDP", 81), ("SCTP", 80), ("ICMP", None))
]


@pytest.mark.parametrize("name", SHAPES)
def test_a_common_policy_is_supported_and_decides_as_written(name):
    content = read_network_policy(msgspec.Raw(msgspec.json.encode(returned(name))))
    policies, problems = Source((msgspec.Raw(content),)).read(KUBERNETES)
    assert ([policy.name for policy in policies], problems) == ([f"shop/{name}"], ())
    as_written = replace(CLUSTER, policies=[written(name)])
    expected = {connection: is_allowed(as_written, connection) for connection in CONNECTIONS}
    assert judged(replace(CLUSTER, policies=[msgspec.json.decode(content)]), CONNECTIONS) == expected
    assert all(expected.values()) == name.startswith("allow-all")


@pytest.mark.parametrize(("namespace", "wanted"), [("cluster.nodes", True), ("shop", False)])
def test_a_network_policy_needs_the_nodes_only_if_it_names_them(namespace, wanted):
    peer = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": namespace}}}
    policy = {"metadata": {"name": "webhook"}, "spec": {"ingress": [{"from": [peer]}]}}
    assert selects_nodes(read_network_policy(msgspec.Raw(msgspec.json.encode(policy)))) == wanted
