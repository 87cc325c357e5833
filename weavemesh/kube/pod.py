"""The parts of a Pod object that the mesh needs, decoded from the JSON of the API server. Pure."""

from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.directory.model import NamedPort, PodDetails, usable_labels
from weavemesh.kube.objects import Meta

STATIC: Final = "kubernetes.io/config.mirror"
"""Annotation of the object that stands for a static pod: the UID that the kubelet has given to the pod itself."""


class ContainerPort(Struct, frozen=True, rename="camel"):
    """An entry of spec.containers[].ports."""

    container_port: int
    name: str = ""
    protocol: str = "TCP"


class Container(Struct, frozen=True, rename="camel"):
    """An entry of spec.containers or spec.initContainers."""

    ports: tuple[ContainerPort, ...] | None = None
    restart_policy: str = ""
    """An init container with `Always` is a sidecar: it runs as long as the pod."""


class PodSpec(Struct, frozen=True, rename="camel"):
    """The specification of a pod."""

    containers: tuple[Container, ...] = ()
    init_containers: tuple[Container, ...] = ()
    host_network: bool = False


class PodStatus(Struct, frozen=True):
    """The status of a pod."""

    phase: str = ""


class Pod(Struct, frozen=True):
    """A pod."""

    metadata: Meta
    spec: PodSpec = PodSpec()
    status: PodStatus = PodStatus()


def read_pod(content: msgspec.Raw) -> PodDetails | None:
    """What the directory needs of the pod in this JSON. None if the pod has no address of its own."""
    pod = msgspec.json.decode(content, type=Pod)
    if pod.spec.host_network:
        return None
    sidecars = [container for container in pod.spec.init_containers if container.restart_policy == "Always"]
    ports = tuple(
        NamedPort(port.name, port.protocol, port.container_port)
        for container in (*pod.spec.containers, *sidecars)
        for port in container.ports or ()
        if port.name
    )
    return PodDetails(
        pod.metadata.namespace,
        pod.metadata.name,
        usable_labels(pod.metadata.labels or {}),
        ports,
        uid=(pod.metadata.annotations or {}).get(STATIC, pod.metadata.uid),
        is_finished=pod.status.phase in ("Succeeded", "Failed"),
    )
