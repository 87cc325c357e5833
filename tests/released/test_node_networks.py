"""Release 0.5.0 takes over a node that reaches other nodes through the tunnel, and the next upgrade does so again."""

import pytest

from tests.toolkit.agent import share_secret, wait_until_well
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.nat import Internet
from tests.toolkit.node_agent import start_node, stop_node, tell_nodes
from tests.toolkit.peer_address import seen_source
from weavemesh.policy.requests import SET_CLUSTER_POLICIES, ClusterPoliciesRequest

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
def test_peered_nodes_reach_each_other_before_and_after_a_downgrade(lab, old_source):
    internet = Internet(lab)
    one, other = nodes = internet.public("one"), internet.public("other")
    addresses = {node: (internet.address(node),) for node in nodes}
    listed = {"WEAVEMESH_NODE_NETWORK": " ".join(map(internet.address, nodes))}
    old = {"PYTHONPATH": f"{old_source}:{PROJECT}", "PYTHONSAFEPATH": "1"}
    share_secret(*nodes)
    start_node(one, **listed)
    start_node(other, internet.address(one), **listed)
    pod = one.add_pod("client")
    # Outside the tunnel, the server sees the address of the pod's node.
    for variables, source in ((listed, str(pod.ipv4)), (old, internet.address(one)), (listed, str(pod.ipv4))):
        for node in nodes:
            stop_node(node)
            start_node(node, **variables)
            # An agent removes a later release's tables once it has the cluster's policies.
            node.agent.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=(), namespaces={}))
        tell_nodes(nodes, addresses)
        wait_until(
            lambda source=source: seen_source(pod, other, internet.address(other), 9100, timeout_s=2) == source,
            what=f"a connection from {source}",
        )
        wait_until_well(*nodes)
