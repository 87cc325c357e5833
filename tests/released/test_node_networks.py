"""Nodes keep reaching each other through the tunnel after a downgrade, and after the next upgrade."""

import pytest

from tests.released.record import neighbour
from tests.toolkit.agent import share_secret, wait_until_well
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.nat import Internet
from tests.toolkit.node_agent import start_node, stop_node, tell_nodes
from tests.toolkit.peer_address import seen_source
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, ClusterPoliciesRequest

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_peered_nodes_reach_each_other_before_and_after_a_downgrade(lab, old_source):
    internet = Internet(lab)
    one, other = nodes = internet.public("one"), internet.public("other")
    addresses = {node: (internet.address(node),) for node in nodes}
    listed = {"WEAVEMESH_NODE_NETWORK": " ".join(map(internet.address, nodes))}
    old = listed | {"PYTHONPATH": f"{old_source}:{PROJECT}", "PYTHONSAFEPATH": "1"}
    share_secret(*nodes)
    start_node(one, **listed)
    start_node(other, internet.address(one), **listed)
    pod = one.add_pod("client")
    for variables in (listed, old, listed):
        for node in nodes:
            stop_node(node)
            start_node(node, **variables)
            # An agent removes a later release's tables once it has the cluster's policies.
            node.agent.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=(), namespaces={}))
        tell_nodes(nodes, addresses)
        # Outside the tunnel, the server would see the address of the pod's node.
        wait_until(
            lambda: seen_source(pod, other, internet.address(other), 9100, timeout_s=2) == str(pod.ipv4),
            what="a connection from the pod's address",
        )
        wait_until_well(*nodes)
