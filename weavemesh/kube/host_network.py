"""Looks up what uses a node's own network, for `weavemesh why`: its addresses, `hostNetwork` pods and host ports.

The mesh knows none of them by that name, so the API server is asked.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.base.errors import UserError
from weavemesh.kube.cluster_api import NODES, Cluster, Resource, pods_on
from weavemesh.kube.node import PEER, Node
from weavemesh.kube.pod import STATIC, Pod
from weavemesh.kube.services import Backend, Port
from weavemesh.mesh.directory.model import Labels

CONTROL_PLANE: Final = "node-role.kubernetes.io/control-plane"
_POD_NAME: Final = re.compile(r"(?:(?P<namespace>[a-z0-9-]+)/)?(?P<name>[a-z0-9.-]+)")


class NodeEnd(Struct, frozen=True):
    """The client or server of a connection, if it uses the network of a node."""

    node: str
    peer: str | None
    """The peer name of the node's agent. None if no agent has run there."""
    address: str
    """The node's address at which clients connect to this end."""
    labels: Labels
    """The node labels that select this node and any other that may take its place. Empty if any node may."""


def find_node_end(cluster: Cluster, text: str, *, is_control_plane: bool = False) -> NodeEnd | None:
    """Return the end for a node's address, or for the "[namespace/]name" of a pod with `hostNetwork`, or else None.

    `is_control_plane` says that the address is that of an API server. Raises UserError if the name is ambiguous or the
    pod has not started, and ClusterError if a request fails.
    """
    address = None
    with suppress(ValueError):
        address = str(ip_address(text))
    if address is not None:
        node = next((node for node in _nodes(cluster, NODES) if address in node.ip_addresses()), None)
        if node is None:
            return None
        return NodeEnd(node.name, node.annotation(PEER), address, _role(node) if is_control_plane else {})
    if (pod := _find_pod(cluster, text)) is None:
        return None
    node = next(_nodes(cluster, Resource(NODES.path, f"metadata.name={pod.spec.node_name}")), None)
    if node is None or not pod.status.pod_ip:
        raise UserError(
            f"{text} does not run on any node",
            remedy=f"see `kubectl -n {pod.metadata.namespace} describe pod {pod.metadata.name}`",
        )
    # A static pod has no node selector, because it exists wherever its file does.
    is_static = STATIC in (pod.metadata.annotations or {})
    required = (pod.spec.node_selector or {}).items() & (node.metadata.labels or {}).items()
    return NodeEnd(
        node.name, node.annotation(PEER), pod.status.pod_ip, _role(node) if is_static else dict(sorted(required))
    )


def node_of(cluster: Cluster, *, peer: str, name: str) -> Node | None:
    """Return the node on which a peer runs. `name` is its likely name, which spares listing all nodes."""
    likely = [Resource(NODES.path, f"metadata.name={name}")] if _POD_NAME.fullmatch(name) else []
    nodes = (node for resource in (*likely, NODES) for node in _nodes(cluster, resource))
    return next((node for node in nodes if node.annotation(PEER) == peer), None)


def find_host_port(cluster: Cluster, node: Node, address: str, port: Port) -> Backend | None:
    """Return the pod that publishes a port at an address of the node, if any."""
    is_ipv6 = ":" in address
    for pod in (msgspec.json.decode(content, type=Pod) for content in cluster.list(pods_on(node.name)).items):
        own = next((entry.ip for entry in pod.status.pod_ips if (":" in entry.ip) == is_ipv6), None)
        if own is None or pod.spec.host_network or pod.status.phase in ("Succeeded", "Failed"):
            continue
        for published in (published for container in pod.spec.containers for published in container.ports or ()):
            is_at_address = published.host_ip in ("", "::" if is_ipv6 else "0.0.0.0", address)
            if is_at_address and (published.protocol.lower(), published.host_port) == port:
                name = f"{pod.metadata.namespace}/{pod.metadata.name}"
                return Backend(name, own, (port[0], published.container_port), node=node.name)
    return None


def _find_pod(cluster: Cluster, text: str) -> Pod | None:
    if (parts := _POD_NAME.fullmatch(text)) is None:
        return None
    fields = ",".join(f"metadata.{key}={value}" for key, value in parts.groupdict().items() if value)
    listed = (
        msgspec.json.decode(content, type=Pod) for content in cluster.list(Resource("/api/v1/pods", fields)).items
    )
    pods = [pod for pod in listed if pod.spec.host_network]
    if len(pods) > 1:
        example = f"{pods[0].metadata.namespace}/{pods[0].metadata.name}"
        raise UserError(f"{len(pods)} pods are called {text!r}", remedy=f"write it like {example}")
    return pods[0] if pods else None


def _nodes(cluster: Cluster, resource: Resource) -> Iterator[Node]:
    """Return the nodes with all their labels, which `Cluster.nodes` leaves out."""
    return (msgspec.json.decode(content, type=Node) for content in cluster.list(resource).items)


def _role(node: Node) -> Labels:
    return {key: value for key, value in (node.metadata.labels or {}).items() if key == CONTROL_PLANE}
