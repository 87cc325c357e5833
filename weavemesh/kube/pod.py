"""Decodes the fields of Pod objects that the mesh needs. This module does no I/O."""

from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct, field

from weavemesh.containers.cni.port_mappings import host_port
from weavemesh.kube.objects import Meta
from weavemesh.mesh.directory.model import NamedPort, PodDetails, PublishedPort, usable_labels

STATIC: Final = "kubernetes.io/config.mirror"
"""Annotation on the mirror pod of a static pod. Its value is the UID that the kubelet assigned to the static pod."""
BANDWIDTH: Final = frozenset(("kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth"))
"""Annotations that limit a pod's bandwidth."""


class ContainerPort(Struct, frozen=True, rename="camel"):
    """An entry in a Pod's `spec.containers[].ports`."""

    container_port: int
    name: str = ""
    protocol: str = "TCP"
    host_port: int = 0
    host_ip: str = field(default="", name="hostIP")


class Container(Struct, frozen=True, rename="camel"):
    """An entry in a Pod's `spec.containers` or `spec.initContainers`."""

    ports: tuple[ContainerPort, ...] | None = None
    restart_policy: str = ""
    """The restart policy. An init container with `Always` is a sidecar, which runs for the lifetime of the pod."""


class DnsConfig(Struct, frozen=True):
    """The fields of a Pod's `spec.dnsConfig` that the mesh needs."""

    nameservers: tuple[str, ...] = ()


class PodSpec(Struct, frozen=True, rename="camel"):
    """The fields of a Pod's `spec` that the mesh needs."""

    containers: tuple[Container, ...] = ()
    init_containers: tuple[Container, ...] = ()
    host_network: bool = False
    node_name: str = ""
    node_selector: dict[str, str] | None = None
    dns_policy: str = ""
    dns_config: DnsConfig = DnsConfig()


class PodIP(Struct, frozen=True):
    """An entry in a Pod's `status.podIPs`."""

    ip: str = ""


class PodStatus(Struct, frozen=True):
    """The fields of a Pod's `status` that the mesh needs."""

    phase: str = ""
    pod_ip: str = field(default="", name="podIP")
    pod_ips: tuple[PodIP, ...] = field(default=(), name="podIPs")


class Pod(Struct, frozen=True):
    """The fields of a Kubernetes Pod object that the mesh needs."""

    metadata: Meta
    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()


class WatchedPod(Struct, frozen=True):
    """The information about a pod that the agent needs."""

    details: PodDetails
    uid: str
    """The UID of the API object, which EndpointSlices refer to. For a static pod, it differs from `details.uid`."""
    limits_bandwidth: bool
    host_ports: tuple[PublishedPort, ...]
    host_port_targets: tuple[str, ...]
    """The pod's addresses if it has host ports. Other pods have none here, so that their start changes nothing."""


def read_pod(content: msgspec.Raw) -> WatchedPod | None:
    """Decode a Pod object. Return None if the pod uses the host network and so has no address of its own."""
    pod = msgspec.json.decode(content, type=Pod)
    if pod.spec.host_network:
        return None
    sidecars = [container for container in pod.spec.init_containers if container.restart_policy == "Always"]
    ports = [port for container in (*pod.spec.containers, *sidecars) for port in container.ports or ()]
    annotations = pod.metadata.annotations or {}
    details = PodDetails(
        pod.metadata.namespace,
        pod.metadata.name,
        usable_labels(pod.metadata.labels or {}),
        tuple(NamedPort(port.name, port.protocol, port.container_port) for port in ports if port.name),
        uid=annotations.get(STATIC, pod.metadata.uid),
        is_finished=pod.status.phase in ("Succeeded", "Failed"),
        dns_policy=pod.spec.dns_policy,
        nameservers=pod.spec.dns_config.nameservers,
    )
    host_ports: list[PublishedPort] = []
    for port in (port for port in ports if port.host_port):
        # The API server does not check `hostIP`.
        with suppress(ValueError):
            host_ports += host_port(port.protocol, address=port.host_ip, number=port.host_port, to=port.container_port)
    targets = tuple(address.ip for address in pod.status.pod_ips) if host_ports else ()
    return WatchedPod(details, pod.metadata.uid, not BANDWIDTH.isdisjoint(annotations), tuple(host_ports), targets)
