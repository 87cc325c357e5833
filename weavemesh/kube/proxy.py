"""Chooses among a Service's endpoints as kube-proxy does, for `weavemesh why`. This module does no I/O."""

from collections.abc import Sequence
from typing import NamedTuple

from weavemesh.kube.node import ZONE, Node
from weavemesh.kube.services import Backend, Service


class Choice(NamedTuple):
    """The endpoints that a connection can reach, and sentences that say why it cannot reach the others."""

    backends: list[Backend]
    reasons: list[str]


def choose(service: Service, backends: Sequence[Backend], *, node: Node | None, local_by: str = "") -> Choice:
    """Return those endpoints of one port and address family that kube-proxy on `node` uses.

    `local_by` names the traffic policy that applies, if that is Local. If `node` is None, the choice has the endpoints
    of all nodes.
    """
    usable = _usable(backends)
    if not usable.backends:
        describe = f"kubectl -n {service.metadata.namespace} describe service {service.metadata.name}"
        sentence = f"the Service {service.display_name} has no ready endpoint, so connections fail; see `{describe}`"
        return Choice([], [sentence])
    if local_by:
        return _on_node(backends, node, policy=local_by)
    is_hinted = any(backend.for_nodes or backend.for_zones for backend in backends)
    if usable.reasons or not (is_hinted or service.prefers_close):
        return usable
    if node is None:
        return Choice(usable.backends, ["the node that receives the connection may prefer the endpoints close to it"])
    return _by_hints(usable.backends, node)


def _usable(backends: Sequence[Backend]) -> Choice:
    if ready := [backend for backend in backends if backend.is_ready]:
        return Choice(ready, [])
    draining = [backend for backend in backends if backend.is_draining]
    return Choice(draining, ["no endpoint is ready, so kube-proxy uses those that still serve while they terminate"])


def _on_node(backends: Sequence[Backend], node: Node | None, *, policy: str) -> Choice:
    if node is None:
        nodes = sorted({backend.node for backend in backends if backend.node})
        of_nodes = (_usable([backend for backend in backends if backend.node == name]) for name in nodes)
        sentence = f"{policy} is Local, so a node uses only its own endpoints, and drops the connection if it has none"
        return Choice([backend for choice in of_nodes for backend in choice.backends], [sentence])
    local = _usable([backend for backend in backends if backend.node == node.name])
    if not local.backends:
        sentence = f"{policy} is Local, and {node.name} has no ready endpoint, so kube-proxy drops the connection"
        return Choice([], [f"{sentence}; run a pod of the Service there, or set the policy to Cluster"])
    sentence = f"{policy} is Local, so kube-proxy uses only the endpoints on {node.name}"
    return Choice(local.backends, [sentence, *local.reasons])


def _by_hints(ready: list[Backend], node: Node) -> Choice:
    """Follow the hints for the node, or else those for its zone. Each kind counts only if all endpoints have it."""
    zone = (node.metadata.labels or {}).get(ZONE, "")
    for_node = [backend for backend in ready if node.name in backend.for_nodes]
    if for_node and all(backend.for_nodes for backend in ready):
        return Choice(for_node, [f"kube-proxy on {node.name} prefers the endpoints for that node"])
    if not zone:
        cause = f"that node lacks the label {ZONE}"
    elif unhinted := [backend for backend in ready if not backend.for_zones]:
        cause = f"{unhinted[0].display_name} has no hint for a zone, as happens if its node lacks the label {ZONE}"
    elif for_zone := [backend for backend in ready if zone in backend.for_zones]:
        return Choice(for_zone, [f"kube-proxy on {node.name} prefers the endpoints for its zone {zone}"])
    else:
        cause = f"none is ready for its zone {zone}"
    return Choice(ready, [f"kube-proxy on {node.name} cannot prefer close endpoints, because {cause}"])
