"""The interface to the Kubernetes API server: what weavemesh reads, and the few things that it writes.

`weavemesh.kube.cluster_client` implements it. The manifests in `deploy/kubernetes` grant exactly the permissions that
its methods need.
"""

import random
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final
from urllib.parse import quote

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import Node, read_node
from weavemesh.kube.objects import ObjectList, ObjectReference, WatchEvent
from weavemesh.operations.status.codes import PERMISSION_MISSING
from weavemesh.operations.status.node_condition import NodeCondition

ANSWER_TIMEOUT_S: Final = 15.0
WATCH_S: Final = 120
"""Duration after which the server ends a watch. The client times out shortly afterwards."""
WRONG_SERVER: Final = "check that this address belongs to this cluster, and that the clocks are right"


class ClusterError(Exception):
    """A request to the API server failed.

    The message is the reason, worded to follow a prefix like "the API server:".
    """

    remedy = "check that it runs, and that this node reaches it"

    def __init__(self, message: str, *, remedy: str = "") -> None:
        """`remedy` replaces the usual remedy for this kind of error."""
        super().__init__(message)
        self.remedy = remedy or self.remedy


class Conflict(ClusterError):
    """The object already exists, or has been modified since it was read (HTTP 409)."""


class Forbidden(ClusterError):
    """The agents' service account lacks a required permission (HTTP 403)."""

    remedy = "apply the whole manifest of this release, which has the permissions"


class Denied(Forbidden):
    """An admission policy has refused a change (HTTP 422)."""

    remedy = "apply the own-node.yaml of this release, or exempt the agents from the policy that the message names"


class Unauthorized(ClusterError):
    """The server does not accept the pod's token (HTTP 401)."""

    remedy = WRONG_SERVER


class Gone(ClusterError):
    """The resource version of a watch is too old (HTTP 410). The caller must list the objects again."""


class Missing(ClusterError):
    """The object or kind does not exist (HTTP 404)."""


class Resource(Struct, frozen=True):
    """A collection of API objects of one kind, optionally filtered by selectors."""

    path: str
    selector: str = ""
    """Field selector, such as `spec.nodeName=n1`. If it is empty, objects are not filtered by field."""
    is_optional: bool = False
    """True if a cluster may lack this kind of Kubernetes object, for example because its CRD is not installed."""
    labels: str = ""
    """Label selector, such as `app=web`. If it is empty, objects are not filtered by label."""

    def filters(self) -> list[str]:
        """Return the selectors as URL query parameters."""
        selectors = {"fieldSelector": self.selector, "labelSelector": self.labels}
        return [f"{name}={quote(value)}" for name, value in selectors.items() if value]


NODES: Final = Resource("/api/v1/nodes")
NAMESPACES: Final = Resource("/api/v1/namespaces")
SYSTEM_NAMESPACE: Final = Resource(NAMESPACES.path, "metadata.name=kube-system")
SERVICES: Final = Resource("/api/v1/services")
SERVICE_CIDRS: Final = Resource("/apis/networking.k8s.io/v1/servicecidrs", is_optional=True)
NETWORK_POLICIES: Final = Resource("/apis/networking.k8s.io/v1/networkpolicies")
POLICY_GROUP, POLICY_VERSION = "policy.networking.k8s.io", "v1alpha2"


def cluster_network_policies(version: str) -> Resource:
    """Return the ClusterNetworkPolicy resource for the given API version."""
    return Resource(f"/apis/{POLICY_GROUP}/{quote(version)}/clusternetworkpolicies", is_optional=True)


CLUSTER_NETWORK_POLICIES: Final = cluster_network_policies(POLICY_VERSION)
ADMIN_POLICY_VERSION: Final = "v1alpha1"
ADMIN_POLICIES: Final = {
    kind: Resource(f"/apis/{POLICY_GROUP}/{ADMIN_POLICY_VERSION}/{plural}", is_optional=True)
    for kind, plural in (
        ("AdminNetworkPolicy", "adminnetworkpolicies"),
        ("BaselineAdminNetworkPolicy", "baselineadminnetworkpolicies"),
    )
}
"""The predecessors of ClusterNetworkPolicy, by kind. They exist only in this version."""


def pods_on(node: str) -> Resource:
    """Return the API path and selector for listing or watching the pods that are scheduled on a node."""
    return Resource("/api/v1/pods", f"spec.nodeName={node}")


def services_in(namespace: str) -> Resource:
    """Return the resource for the Services in a namespace."""
    return Resource(f"{NAMESPACES.path}/{namespace}/services")


def endpoint_slices(namespace: str, *, version: str = "v1") -> Resource:
    """Return the resource for the EndpointSlices in a namespace."""
    return Resource(f"/apis/discovery.k8s.io/{version}/namespaces/{namespace}/endpointslices")


def remedy_for(failure: Exception) -> str:
    """Return the remedy for a failed request."""
    return failure.remedy if isinstance(failure, ClusterError) else ClusterError.remedy


def permission_missing(action: str, refusal: Forbidden) -> Problem:
    """Return the problem to report for a refused request. `action` follows "the agent may not"."""
    return PERMISSION_MISSING(f"the agent may not {action}: {refusal}", remedy=refusal.remedy, subject=action)


def jittered(delay_s: float) -> float:
    """Shorten a delay by up to half at random, so that the agents do not all retry at once after an outage."""
    # Threads call this at any time, so it leaves the global generator alone, which tests seed.
    return delay_s * random.SystemRandom().uniform(0.5, 1.0)


class Cluster(ABC):
    """The API server of one cluster. Its methods block, and raise ClusterError if a request fails."""

    @property
    @abstractmethod
    def address(self) -> str:
        """The host and port to which requests go."""

    # Reads

    @abstractmethod
    def list(self, resource: Resource, *, not_older_than: str = "") -> ObjectList:
        """List the current objects of a resource. Raises Missing if the kind is not served.

        With a resource version in `not_older_than`, any state since that version will do, so the API server need not
        read from etcd.
        """

    @abstractmethod
    def watch(
        self, resource: Resource, version: str, *, opened: Callable[[], None] = lambda: None
    ) -> Iterator[WatchEvent]:
        """Yield the changes after a resource version as they happen, for up to WATCH_S.

        `opened` is called when the server accepts the request, which may be long before the first event. Raises Gone if
        the version is too old, and Missing if the kind is not served.
        """

    @abstractmethod
    def versions(self, group: str) -> tuple[str, ...]:
        """Return the served versions of an API group. This needs no permission."""

    @abstractmethod
    def check_ready(self) -> None:
        """Raise ClusterError unless the API server responds and is neither starting nor shutting down."""

    @abstractmethod
    def founder_record(self, namespace: str) -> FounderRecord | None:
        """Read the ConfigMap that says which peer creates the mesh, or return None if it is missing or empty."""

    def nodes(self) -> tuple[Node, ...]:
        """Return all nodes."""
        return tuple(map(read_node, self.list(NODES).items))

    # Writes

    @abstractmethod
    def create_founder_record(self, *, founder: str, node: str, namespace: str) -> FounderRecord:
        """Create the ConfigMap that names `founder` as the peer that creates the mesh. Raises Conflict if it exists."""

    @abstractmethod
    def replace_founder_record(
        self, before: FounderRecord, *, founder: str, node: str, namespace: str
    ) -> FounderRecord:
        """Make that ConfigMap name `founder`. Raises Conflict if it has changed since `before` was read."""

    @abstractmethod
    def publish(
        self,
        node: str,
        annotations: Mapping[str, str],
        *,
        labels: Mapping[str, str | None] | None = None,
        conditions: Sequence[NodeCondition] = (),
    ) -> None:
        """Set a node's annotations, labels and conditions, and keep its others. A label that is None is removed."""

    @abstractmethod
    def post_event(self, about: ObjectReference, *, reason: str, message: str, is_warning: bool, node: str) -> None:
        """Create an Event about the agent's own Node or pod. `node` is the name of the agent's node."""
