"""Decodes the fields of Node objects that the mesh needs. This module does no I/O.

These fields of core/v1 Node are unchanged from Kubernetes 1.20 to 1.36.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.problem import Problem
from weavemesh.config.agent_config import parse_target
from weavemesh.config.codes import OPTIONS_INVALID
from weavemesh.kube.endpoints import Checked, advertisable, dialable
from weavemesh.kube.objects import Meta
from weavemesh.mesh.directory.model import NodeAddresses

PEER: Final = "weavemesh.io/peer"
"""Annotation in which the node's agent publishes its peer name."""
ADDRESS: Final = "weavemesh.io/address"
"""Annotation in which the node's agent publishes its addresses in the mesh, separated by commas."""
RING: Final = "weavemesh.io/ring"
"""Annotation in which the node's agent publishes the ID of its address ring."""
ENDPOINT: Final = "weavemesh.io/endpoint"
"""Annotation with which users set a node's endpoints, overriding the addresses in its status."""

KERNEL_WIREGUARD: Final = "weavemesh.io/kernel-wireguard"
"""Label with which an agent keeps the pod for wireguard-go, and its CPU request, off a node that does not need it."""
REGION: Final = "topology.kubernetes.io/region"
"""Well-known label in which the cloud provider sets a node's region."""
ZONE: Final = "topology.kubernetes.io/zone"
OS: Final = "kubernetes.io/os"


class NodeAddress(Struct, frozen=True):
    """An entry in a Node's `status.addresses`."""

    type: str
    address: str


class NodeStatus(Struct, frozen=True):
    """The fields of a Node's `status` that the mesh needs."""

    addresses: tuple[NodeAddress, ...] | None = None


class Node(Struct, frozen=True):
    """The fields of a Kubernetes Node object that the mesh needs."""

    metadata: Meta
    status: NodeStatus = NodeStatus()

    @property
    def name(self) -> str:
        """The node's name, which is unique in the cluster."""
        return self.metadata.name

    @property
    def is_linux(self) -> bool:
        """False if the node has another operating system, and so can never run an agent."""
        return (self.metadata.labels or {}).get(OS, "linux") == "linux"

    def annotation(self, name: str) -> str | None:
        """Return the value of an annotation, or None if it is missing or empty."""
        return (self.metadata.annotations or {}).get(name) or None

    def endpoints(self) -> tuple[str, ...]:
        """Return the valid endpoints at which other nodes reach this node, as ADDRESS or ADDRESS:PORT.

        They come from the endpoint annotation if it has any, and otherwise from the node's internal and external
        addresses.
        """
        return self._annotated().valid or dialable(self._addresses("InternalIP") + self._addresses("ExternalIP")).valid

    def targets(self, port: int) -> tuple[str, ...]:
        """Return the endpoints as the agent's status writes them, with `port` unless they have their own."""
        return tuple(parse_target(endpoint, default_port=port) for endpoint in self.endpoints())

    def advertised(self) -> tuple[str, ...]:
        """Return the endpoints that the agent cannot find on its own interfaces: those in the endpoint annotation if it
        has valid ones, and otherwise the node's external IPs.
        """
        return self._annotated().valid or advertisable(self._addresses("ExternalIP")).valid

    def endpoint_problem(self) -> Problem | None:
        """Return a problem if entries of the endpoint annotation are ignored."""
        annotated = self._annotated()
        if annotated.cause is None:
            return None
        ignored = "partly ignored" if annotated.valid else "ignored"
        return OPTIONS_INVALID(
            f"the annotation {ENDPOINT} of the node {self.name} is {ignored}: {annotated.cause}",
            remedy=f"run `kubectl annotate --overwrite node {self.name} {ENDPOINT}=ADDRESS` with an IP address or "
            "ADDRESS:PORT, and delete its agent's pod",
            subject=ENDPOINT,
        )

    def place(self) -> str | None:
        """Return the node's location as "region/zone", or only the zone if its name begins with the region."""
        region, zone = ((self.metadata.labels or {}).get(name, "") for name in (REGION, ZONE))
        return zone if region and zone.startswith(region) else "/".join(filter(None, (region, zone))) or None

    def ip_addresses(self) -> tuple[str, ...]:
        """Return the IP addresses in `status.addresses`, sorted and in canonical form. Host names are skipped."""
        return tuple(sorted(set(valid_addresses(entry.address for entry in self.status.addresses or ()))))

    def internal_addresses(self) -> tuple[str, ...]:
        """Return the node's InternalIP addresses, in the order in which they are listed."""
        return tuple(valid_addresses(self._addresses("InternalIP")))

    def _annotated(self) -> Checked:
        return advertisable((self.annotation(ENDPOINT) or "").replace(",", " ").split())

    def _addresses(self, kind: str) -> tuple[str, ...]:
        return tuple(entry.address for entry in self.status.addresses or () if entry.type == kind)


class WatchedNode(Struct, frozen=True):
    """A node without the fields that change with every heartbeat."""

    node: Node
    labels: bytes
    """All of the node's labels, kept as JSON to save memory. Only network policies need them."""
    addresses: NodeAddresses
    """The addresses as the agent gets them. They are parsed once, because each update of the agent has all nodes."""


def read_watched_node(content: msgspec.Raw) -> WatchedNode:
    """Decode a Node object, keeping all of its labels for network policies."""
    node = msgspec.json.decode(content, type=Node)
    labels = msgspec.json.encode(node.metadata.labels or {}, order="sorted")
    peer = node.annotation(PEER) or ""
    addresses = NodeAddresses(peer=peer, internal=node.internal_addresses(), addresses=node.ip_addresses())
    return WatchedNode(_strip_metadata(node), labels, addresses)


def read_node(content: msgspec.Raw) -> Node:
    """Decode a Node object.

    Annotations and labels that weavemesh does not use are dropped, because they change often.
    """
    return _strip_metadata(msgspec.json.decode(content, type=Node))


def valid_addresses(texts: Iterable[str]) -> Iterator[str]:
    """Yield those of the texts that are IP addresses, in canonical form."""
    for text in texts:
        with suppress(ValueError):
            yield str(ip_address(text.partition("%")[0]))


def _strip_metadata(node: Node) -> Node:
    ours = {name: value for name in (PEER, ADDRESS, RING, ENDPOINT) if (value := node.annotation(name))}
    used = (REGION, ZONE, OS, KERNEL_WIREGUARD)
    labels = {name: value for name in used if (value := (node.metadata.labels or {}).get(name))}
    return replace(node, metadata=Meta(name=node.name, annotations=ours, labels=labels or None))
