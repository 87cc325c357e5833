"""Tests which node, and which labels for an advised rule, stand behind a pod with `hostNetwork`."""

import pytest

from tests.unit.weavemesh.kube.fake_cluster import FakeCluster
from weavemesh.base.errors import UserError
from weavemesh.kube.cluster_api import NODES, Resource
from weavemesh.kube.host_network import CONTROL_PLANE, NodeEnd, find_node_end
from weavemesh.kube.node import PEER
from weavemesh.kube.pod import STATIC

N1 = {
    "metadata": {"name": "n1", "labels": {CONTROL_PLANE: "true", "pool": "edge"}, "annotations": {PEER: "peer1"}},
    "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]},
}


def end_of(text="kube-system/x", *, annotations=None, address="192.0.2.1", **spec):
    cluster = FakeCluster()
    cluster.put_other(Resource(NODES.path, "metadata.name=n1"), **N1)
    for fields in ("metadata.namespace=kube-system,metadata.name=x", "metadata.name=x"):
        cluster.put_other(
            Resource("/api/v1/pods", fields),
            metadata={"name": "x", "namespace": "kube-system", "annotations": annotations},
            spec={"hostNetwork": True, "nodeName": "n1", **spec},
            status={"podIP": address},
        )
    return find_node_end(cluster, text)


@pytest.mark.parametrize("text", ["kube-system/x", "x"])
def test_a_static_pod_stands_for_the_control_plane(text):
    assert end_of(text, annotations={STATIC: "uid"}) == NodeEnd("n1", "peer1", "192.0.2.1", {CONTROL_PLANE: "true"})


def test_another_pod_stands_for_all_nodes_on_which_it_may_run():
    assert end_of().labels == {}
    assert end_of(nodeSelector={"pool": "edge", "removed": "since"}).labels == {"pool": "edge"}


def test_other_pods_and_names_are_not_found():
    assert end_of(hostNetwork=False) is None
    assert end_of("x,spec.nodeName=n1") is None


def test_a_pod_that_has_not_started_is_an_error():
    with pytest.raises(UserError, match="does not run on any node"):
        end_of(address="")


def test_an_address_stands_for_the_control_plane_only_if_it_is_that_of_the_api_server():
    cluster = FakeCluster()
    cluster.objects["n1"] = N1
    assert find_node_end(cluster, "192.0.2.1").labels == {}
    assert find_node_end(cluster, "192.0.2.1", is_control_plane=True).labels == {CONTROL_PLANE: "true"}
    assert find_node_end(cluster, "192.0.2.2") is None
