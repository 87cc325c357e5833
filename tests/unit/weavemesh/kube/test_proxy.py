"""`why` chooses the endpoints that kube-proxy does, with its fallbacks."""

import pytest

from weavemesh.kube.node import ZONE, Node
from weavemesh.kube.objects import Meta
from weavemesh.kube.proxy import choose
from weavemesh.kube.services import Backend, Service

SERVICE = Service(Meta(name="db", namespace="shop"))
N1 = Node(Meta(name="n1", labels={ZONE: "east"}))
EAST, WEST = {"for_zones": ("east",)}, {"for_zones": ("west",)}
UNREADY, DRAINING = {"is_ready": False}, {"is_ready": False, "is_draining": True}


def pods(*fields):
    """Return an endpoint on each of the nodes n1, n2, and so on."""
    return [Backend(f"n{index}", "10.32.0.1", None, node=f"n{index}", **own) for index, own in enumerate(fields, 1)]


@pytest.mark.parametrize(
    ("backends", "node", "local_by", "chosen", "reason"),
    [
        (pods({}, UNREADY, DRAINING, {}), N1, "", "n1 n4", ""),
        (pods(UNREADY), N1, "", "", "no ready endpoint, so connections fail"),
        (pods(UNREADY, DRAINING | WEST, DRAINING | EAST), N1, "", "n2 n3", "terminate"),
        (pods(EAST, WEST, EAST), N1, "", "n1 n3", "its zone east"),
        (pods(EAST, WEST, UNREADY), N1, "", "n1", "its zone east"),
        (pods(EAST, WEST, {}), N1, "", "n1 n2 n3", "n3 has no hint"),
        (pods(EAST | UNREADY, WEST), N1, "", "n2", "none is ready for its zone"),
        (pods(EAST, WEST), Node(Meta(name="n1")), "", "n1 n2", "lacks the label"),
        (pods(EAST, WEST), None, "", "n1 n2", "may prefer"),
        (pods(EAST | {"for_nodes": ("n1",)}, EAST | {"for_nodes": ("n2",)}), N1, "", "n1", "that node"),
        (pods(EAST | {"for_nodes": ("n1",)}, EAST, WEST), N1, "", "n1 n2", "its zone east"),
        (pods(WEST, EAST), N1, "policy", "n1", "only the endpoints on n1"),
        (pods(DRAINING, {}), N1, "policy", "n1", "terminate"),
        (pods(UNREADY, {}), N1, "policy", "", "drops"),
        (pods(DRAINING, {}, UNREADY), None, "policy", "n1 n2", "its own endpoints"),
    ],
)
def test_the_choice_is_that_of_kube_proxy(backends, node, local_by, chosen, reason):
    choice = choose(SERVICE, backends, node=node, local_by=local_by)
    assert [backend.node for backend in choice.backends] == chosen.split()
    assert reason in " ".join(choice.reasons) and bool(reason) == bool(choice.reasons)
