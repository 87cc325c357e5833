"""Decodes Services and EndpointSlices, and finds the Service and the endpoints behind an address and a port."""

import re
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final, Literal

import msgspec
from msgspec import Struct, field

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port
from weavemesh.base.types import IPNetwork
from weavemesh.kube.cluster_api import SERVICES, Cluster, Missing, endpoint_slices
from weavemesh.kube.node import Node, valid_addresses
from weavemesh.kube.objects import Meta

SERVICE_NAME: Final = "kubernetes.io/service-name"
"""The label of an EndpointSlice that names its Service."""
_PROXY_NAME: Final = "service.kubernetes.io/service-proxy-name"
_TOPOLOGY_MODES: Final = ("service.kubernetes.io/topology-mode", "service.kubernetes.io/topology-aware-hints")

Port = tuple[str, int | None]
"""A lowercase protocol name and a port number. The number is None for protocols without ports."""


class _Port(Struct, frozen=True, rename="camel"):
    name: str = ""
    protocol: str = "TCP"
    port: int | None = None
    node_port: int = 0


class _Spec(Struct, frozen=True, rename="camel"):
    cluster_ip: str = field(default="", name="clusterIP")
    cluster_ips: tuple[str, ...] = field(default=(), name="clusterIPs")
    external_name: str = ""
    external_ips: tuple[str, ...] = field(default=(), name="externalIPs")
    ports: tuple[_Port, ...] = ()
    internal_traffic_policy: str = ""
    external_traffic_policy: str = ""
    traffic_distribution: str = ""
    session_affinity: str = ""
    load_balancer_source_ranges: tuple[str, ...] = ()


class _Ingress(Struct, frozen=True, rename="camel"):
    ip: str = ""
    hostname: str = ""
    ip_mode: str = ""


class _LoadBalancer(Struct, frozen=True):
    ingress: tuple[_Ingress, ...] = ()


class _Status(Struct, frozen=True, rename="camel"):
    load_balancer: _LoadBalancer = _LoadBalancer()


class Service(Struct, frozen=True):
    """The fields of a Kubernetes Service object that weavemesh needs."""

    metadata: Meta
    spec: _Spec = _Spec()
    status: _Status = _Status()

    @property
    def display_name(self) -> str:
        """The Service's display name, in the form "namespace/name"."""
        return f"{self.metadata.namespace}/{self.metadata.name}"

    @property
    def addresses(self) -> tuple[str, ...]:
        """The Service's cluster IPs. A headless Service has none."""
        # Older API servers accept leading zeros, as in 10.96.0.010, which Python refuses.
        return tuple(valid_addresses(self.spec.cluster_ips or [self.spec.cluster_ip]))

    @property
    def ports(self) -> dict[Port, str]:
        """The name of each port that the Service forwards."""
        return {(port.protocol.lower(), port.port): port.name for port in self.spec.ports}

    @property
    def outside_names(self) -> list[str]:
        """The external IPs, and the addresses and DNS names of the load balancer."""
        ingress = self.status.load_balancer.ingress
        return [*self.spec.external_ips, *(name for entry in ingress for name in (entry.ip, entry.hostname) if name)]

    @property
    def other_proxy(self) -> str | None:
        """The proxy to which kube-proxy leaves this Service, if any."""
        labels = self.metadata.labels or {}
        return repr(labels[_PROXY_NAME]) if _PROXY_NAME in labels else None

    @property
    def prefers_close(self) -> bool:
        """Whether the Service asks for topology hints. Its EndpointSlices may still lack them."""
        modes = ((self.metadata.annotations or {}).get(name, "") for name in _TOPOLOGY_MODES)
        return bool(self.spec.traffic_distribution) or any(mode.lower() == "auto" for mode in modes)

    def source_ranges(self, version: int) -> list[IPNetwork]:
        """Return the clients that the load balancer admits in an address family. If there is none, it admits all."""
        ranges = []
        for text in self.spec.load_balancer_source_ranges:
            with suppress(ValueError):
                ranges.append(ip_network(text.strip(), strict=False))
        return [network for network in ranges if network.version == version]

    def matches(self, text: str) -> bool:
        """Return whether `text` is a cluster IP of the Service, or its name in weavemesh, kubectl or DNS notation."""
        name, namespace = re.escape(self.metadata.name), re.escape(self.metadata.namespace)
        names = rf"(svc/|services?/)?({namespace}/{name}|{name}(\.{namespace}(\.svc(\..*)?)?)?)"
        is_name = self.metadata.name in text and re.fullmatch(names, text) is not None
        return is_name or (text != "None" and text in (self.spec.cluster_ip, *self.spec.cluster_ips))


class _Conditions(Struct, frozen=True):
    ready: bool | None = None
    serving: bool | None = None
    terminating: bool | None = None


class _Hint(Struct, frozen=True):
    name: str


class _Hints(Struct, frozen=True, rename="camel"):
    for_zones: tuple[_Hint, ...] = ()
    for_nodes: tuple[_Hint, ...] = ()


class _Endpoint(Struct, frozen=True, rename="camel"):
    addresses: tuple[str, ...]
    conditions: _Conditions = _Conditions()
    target_ref: Meta | None = None
    node_name: str = ""
    hostname: str = ""
    hints: _Hints = _Hints()
    topology: dict[str, str] | None = None
    """In v1beta1, this names the node."""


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
    node: str = ""
    is_ready: bool = True
    is_draining: bool = False
    """True if the pod is terminating, but still passes its readiness probe."""
    for_zones: tuple[str, ...] = ()
    for_nodes: tuple[str, ...] = ()


class Frontend(Struct, frozen=True):
    """One of the ways into a Service."""

    service: Service
    kind: Literal["cluster", "headless", "node-port", "external", "load-balancer"]
    address: str
    """The address or name to which the client connects."""
    port: Port | None
    """The port to which it connects, or None for all ports."""
    versions: tuple[int, ...]
    """The address families that it can use, the Service's primary one first."""
    port_name: str | None = None
    """The name of the Service's port. None if there is no port, or if it is not translated."""
    node: Node | None = None
    """The node of a node port."""


def list_services(cluster: Cluster) -> list[Service]:
    """Return the Services of all namespaces. Raises ClusterError if the request fails."""
    return [msgspec.json.decode(content, type=Service) for content in cluster.list(SERVICES).items]


def find_service(services: Sequence[Service], text: str, *, namespace: str = "") -> Service | None:
    """Return the Service with this name or cluster IP, or None. If several match, prefer the Service in `namespace`.

    Raises UserError if the name is still ambiguous.
    """
    matching = [service for service in services if service.matches(text)]
    matching = [service for service in matching if service.metadata.namespace == namespace] or matching
    if len(matching) > 1:
        raise UserError(
            f"{len(matching)} Services are called {text!r}", remedy=f"write it like {matching[0].display_name}"
        )
    return matching[0] if matching else None


def own_frontend(service: Service, text: str, port: Port | None, *, client: str = "") -> Frontend:
    """Return the frontend for a Service's name or cluster IP. A client that is an IPv6 address fixes the family.

    Raises UserError if the Service does not forward such connections.
    """
    if service.spec.external_name:
        raise UserError(
            f"the Service {service.display_name} is only another name for {service.spec.external_name}",
            remedy="ask about the address of that name",
        )
    if not service.addresses:
        # Clients of a headless Service connect directly to its pods, so the port is not translated.
        return Frontend(service, "headless", text, port, (6 if ":" in client else 4,))
    if port is not None and port not in service.ports:
        remedy = f"use {' or '.join(protocol_and_port(*offered) for offered in service.ports)}"
        if any((offered.protocol.lower(), offered.node_port) == port for offered in service.spec.ports):
            remedy += ", or ask about a node's address for its node port"
        sentence = f"the Service {service.display_name} does not forward {protocol_and_port(*port)}"
        raise UserError(sentence, remedy=remedy)
    addresses = [text] if text in service.addresses else service.addresses
    versions = tuple(ip_address(address).version for address in addresses if ":" in address or ":" not in client)
    if not versions:
        raise UserError(f"{text} has no IPv6 address", remedy="ask about the client's name or IPv4 address")
    return Frontend(service, "cluster", text, port, versions, None if port is None else service.ports[port])


def external_frontend(services: Sequence[Service], address: str, port: Port | None) -> Frontend | None:
    """Return the frontend for an external IP, or for a load balancer's address that kube-proxy translates."""
    if port is None or address not in valid_addresses([address]):
        return None
    for service in services:
        ingress = service.status.load_balancer.ingress
        is_balancer = any(entry.ip == address and entry.ip_mode != "Proxy" for entry in ingress)
        if (is_balancer or address in service.spec.external_ips) and port in service.ports:
            kind: Literal["load-balancer", "external"] = "load-balancer" if is_balancer else "external"
            if _has_family(service, version := ip_address(address).version):
                return Frontend(service, kind, address, port, (version,), service.ports[port])
    return None


def node_port_frontend(services: Sequence[Service], node: Node, address: str, port: Port) -> Frontend | None:
    """Return the frontend for a port at one of the node's addresses, if that is a node port."""
    version = ip_address(address).version
    for service in services:
        for offered in service.spec.ports:
            if (offered.protocol.lower(), offered.node_port) == port and _has_family(service, version):
                return Frontend(service, "node-port", address, port, (version,), offered.name, node)
    return None


def _has_family(service: Service, version: int) -> bool:
    return any(ip_address(address).version == version for address in service.addresses)


def backends_of(cluster: Cluster, frontend: Frontend) -> list[Backend]:
    """Return the endpoints for the frontend's port, of both address families and whether or not they are ready.

    Raises ClusterError if a request fails.
    """
    backends: dict[str, Backend] = {}
    for endpoint_slice in _slices(cluster, frontend.service):
        targets = {target.name: (target.protocol.lower(), target.port) for target in endpoint_slice.ports or ()}
        if frontend.port_name not in (None, *targets):
            continue
        port = frontend.port if frontend.port_name is None else targets[frontend.port_name]
        for endpoint in endpoint_slice.endpoints or ():
            for address in valid_addresses(endpoint.addresses[:1]):
                backends[address] = _backend(endpoint, address, port, tuple(targets.values()))
    return sorted(backends.values(), key=lambda backend: (backend.display_name, ":" in backend.address))


def _backend(endpoint: _Endpoint, address: str, port: Port | None, target_ports: tuple[Port, ...]) -> Backend:
    pod, conditions = endpoint.target_ref, endpoint.conditions
    return Backend(
        f"{pod.namespace}/{pod.name}" if pod else address,
        address,
        port,
        target_ports,
        node=endpoint.node_name or (endpoint.topology or {}).get("kubernetes.io/hostname", ""),
        is_ready=conditions.ready is not False,
        is_draining=conditions.serving is not False and bool(conditions.terminating),
        for_zones=tuple(hint.name for hint in endpoint.hints.for_zones),
        for_nodes=tuple(hint.name for hint in endpoint.hints.for_nodes),
    )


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
