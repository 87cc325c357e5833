"""Looks up a Kubernetes Service and its backend pods, for `weavemesh why`."""

import re
from typing import Final

import msgspec
from msgspec import Struct, field

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port
from weavemesh.kube.cluster_api import SERVICES, Cluster, Missing, endpoint_slices
from weavemesh.kube.node import valid_addresses
from weavemesh.kube.objects import Meta

SERVICE_NAME: Final = "kubernetes.io/service-name"
"""The label of an EndpointSlice that names its Service."""

Port = tuple[str, int | None]
"""A lowercase protocol name and a port number. The number is None for protocols without ports."""


class _Port(Struct, frozen=True):
    name: str = ""
    protocol: str = "TCP"
    port: int | None = None


class _Spec(Struct, frozen=True, rename="camel"):
    cluster_ip: str = field(default="", name="clusterIP")
    cluster_ips: tuple[str, ...] = field(default=(), name="clusterIPs")
    external_name: str = ""
    ports: tuple[_Port, ...] = ()


class Service(Struct, frozen=True):
    """The fields of a Kubernetes Service object that weavemesh needs."""

    metadata: Meta
    spec: _Spec = _Spec()

    @property
    def display_name(self) -> str:
        """The Service's display name, in the form "namespace/name"."""
        return f"{self.metadata.namespace}/{self.metadata.name}"

    @property
    def addresses(self) -> tuple[str, ...]:
        """The Service's cluster IPs. A headless Service has none."""
        # Older API servers accept leading zeros, as in 10.96.0.010, which Python refuses.
        return tuple(valid_addresses(self.spec.cluster_ips or [self.spec.cluster_ip]))

    def matches(self, text: str) -> bool:
        """Return whether `text` is a cluster IP of the Service, or its name in weavemesh, kubectl or DNS notation."""
        name, namespace = re.escape(self.metadata.name), re.escape(self.metadata.namespace)
        names = rf"(svc/|services?/)?({namespace}/{name}|{name}(\.{namespace}(\.svc(\..*)?)?)?)"
        is_name = self.metadata.name in text and re.fullmatch(names, text) is not None
        return is_name or text in (self.spec.cluster_ip, *self.spec.cluster_ips)


class _Conditions(Struct, frozen=True):
    ready: bool | None = None


class _Endpoint(Struct, frozen=True, rename="camel"):
    addresses: tuple[str, ...]
    conditions: _Conditions = _Conditions()
    target_ref: Meta | None = None
    node_name: str = ""
    hostname: str = ""


class EndpointSlice(Struct, frozen=True, rename="camel"):
    """A Kubernetes EndpointSlice: a subset of a Service's endpoints, all of one address family."""

    metadata: Meta
    address_type: str
    endpoints: tuple[_Endpoint, ...] | None = None
    ports: tuple[_Port, ...] | None = None


class Backend(Struct, frozen=True):
    """An endpoint to which a Service forwards connections."""

    display_name: str
    """The pod's "namespace/name", or the address if the endpoint is not a pod."""
    address: str
    port: Port | None
    target_ports: tuple[Port, ...] = ()


def find_service(cluster: Cluster, text: str, *, namespace: str = "") -> Service | None:
    """Return the Service with this name or address, or None. If several match, prefer the Service in `namespace`.

    Raises UserError if the name is still ambiguous, and ClusterError if the request fails.
    """
    services = (msgspec.json.decode(content, type=Service) for content in cluster.list(SERVICES).items)
    matching = [service for service in services if service.matches(text)]
    matching = [service for service in matching if service.metadata.namespace == namespace] or matching
    if len(matching) > 1:
        raise UserError(
            f"{len(matching)} Services are called {text!r}", remedy=f"write it like {matching[0].display_name}"
        )
    return matching[0] if matching else None


def backends_of(cluster: Cluster, service: Service, port: Port | None) -> list[Backend]:
    """Return the ready backends for a port of the Service.

    Raises UserError if there are none, and ClusterError if a request fails.
    """
    if service.spec.external_name:
        raise UserError(
            f"the Service {service.display_name} is only another name for {service.spec.external_name}",
            remedy="ask about the address of that name",
        )
    # Clients of a headless Service connect directly to its pods, so the port is not translated.
    port_name = None if port is None or service.spec.cluster_ip == "None" else _port_name(service, port)
    backends: dict[str, Backend] = {}
    for endpoint_slice in sorted(_slices(cluster, service), key=lambda endpoint_slice: endpoint_slice.address_type):
        targets = {target.name: (target.protocol.lower(), target.port) for target in endpoint_slice.ports or ()}
        for endpoint in endpoint_slice.endpoints or ():
            if endpoint.conditions.ready is not False and port_name in (None, *targets):
                pod, address = endpoint.target_ref, endpoint.addresses[0]
                display_name = f"{pod.namespace}/{pod.name}" if pod else address
                target = port if port_name is None else targets[port_name]
                backends.setdefault(display_name, Backend(display_name, address, target, tuple(targets.values())))
    if not backends:
        raise UserError(
            f"the Service {service.display_name} has no ready pod, so connections to it fail",
            remedy=f"see `kubectl -n {service.metadata.namespace} describe service {service.metadata.name}`",
        )
    return [backends[display_name] for display_name in sorted(backends)]


def _port_name(service: Service, port: Port) -> str:
    names = {(offered.protocol.lower(), offered.port): offered.name for offered in service.spec.ports}
    if port not in names:
        raise UserError(
            f"the Service {service.display_name} does not forward {protocol_and_port(*port)}",
            remedy=f"use {' or '.join(protocol_and_port(*offered) for offered in names)}",
        )
    return names[port]


def _slices(cluster: Cluster, service: Service) -> list[EndpointSlice]:
    try:
        listed = cluster.list(endpoint_slices(service.metadata.namespace))
    except Missing:
        # Kubernetes 1.20 serves EndpointSlices only as v1beta1.
        listed = cluster.list(endpoint_slices(service.metadata.namespace, version="v1beta1"))
    return [
        endpoint_slice
        for endpoint_slice in (msgspec.json.decode(content, type=EndpointSlice) for content in listed.items)
        if (endpoint_slice.metadata.labels or {}).get(SERVICE_NAME) == service.metadata.name
    ]
