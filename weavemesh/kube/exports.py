"""Determines which pods on this node are ready endpoints of an exported Service. This module does no I/O.

EndpointSlices inherit the labels of their Service, so one watch with a label selector finds all exports.
"""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.kube.cluster_api import Resource
from weavemesh.kube.services import SERVICE_NAME, EndpointSlice
from weavemesh.mesh.directory.model import Endpoint, NamedPort, PodDetails

EXPORTED_SLICES: Final = Resource(
    "/apis/discovery.k8s.io/v1/endpointslices", is_optional=True, labels="weavemesh.io/export=true"
)
"""The EndpointSlices of exported Services. The resource is optional, because Kubernetes 1.20 lacks this API version."""
HEADLESS: Final = "service.kubernetes.io/headless"
"""The label of the EndpointSlices of a headless Service."""


class Export(Struct, frozen=True):
    """The pods on this node that one EndpointSlice lists as ready endpoints of an exported Service."""

    service: str
    is_ipv6: bool
    pods: Mapping[str, Endpoint]
    """This node's pods that are ready endpoints of the Service, by UID. Names are not used, because a new pod with
    the same name may not be ready yet.
    """


def read_export(content: msgspec.Raw, *, node: str) -> Export | None:
    """Decode an EndpointSlice, and return its Service and its ready pods on `node`, or None if it has no Service."""
    endpoint_slice = msgspec.json.decode(content, type=EndpointSlice)
    labels = endpoint_slice.metadata.labels or {}
    if not (service := labels.get(SERVICE_NAME)):
        return None
    # The API server does not check the port numbers of a slice, and other hosts would reject the whole document.
    ports = tuple(
        NamedPort(port.name, port.protocol, port.port)
        for port in sorted(endpoint_slice.ports or (), key=lambda port: port.name)
        if port.port and 0 < port.port < 2**16
    )
    pods = {
        endpoint.target_ref.uid: Endpoint(endpoint.hostname if HEADLESS in labels else None, ports)
        for endpoint in endpoint_slice.endpoints or ()
        if endpoint.node_name == node and endpoint.target_ref and endpoint.conditions.ready is not False
    }
    return Export(service.lower(), endpoint_slice.address_type == "IPv6", pods)


def with_exports(pods: Mapping[str, PodDetails], exports: Iterable[Export]) -> list[PodDetails]:
    """Return the pods, which are given by UID, with the Services for which each is ready."""
    by_uid = {uid: replace(pod, exports={}) for uid, pod in pods.items()}
    for export in sorted(exports, key=lambda export: export.is_ipv6):
        for uid, endpoint in export.pods.items():
            if pod := by_uid.get(uid):
                services = {**(pod.exports or {}), export.service: export.is_ipv6}
                by_uid[uid] = replace(pod, exports=services, endpoints={**pod.endpoints, export.service: endpoint})
    return list(by_uid.values())
