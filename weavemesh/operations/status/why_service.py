"""Resolves the destination of `weavemesh why` if it is a service name or a name that the mesh file defines."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged, printable, protocol_and_port
from weavemesh.containers.dns.requests import REPLICAS, Replicas, ReplicasQuery
from weavemesh.containers.ipam.requests import LOOKUP, LookupRequest
from weavemesh.mesh.directory.model import PROJECT_LABEL
from weavemesh.mesh.directory.names import EXPORT_SUFFIX, export_name, in_cluster, is_dns_name, relative
from weavemesh.mesh.directory.requests import NameStatus, ask_names, names_called
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.requests import LOCAL, LOCAL_STATUS

_Port = tuple[str, int | None]


def is_export(agent: ApiClient, text: str) -> bool:
    """Return whether `text` looks like the DNS name of a Kubernetes Service that is published to the whole mesh.

    Such a name has the form "service.namespace.svc", followed by the mesh's domain.
    """
    return EXPORT_SUFFIX in text.lower() and bool(export_name(text, domain_of(agent.ask(LOCAL_STATUS, LOCAL))))


class Resolution(NamedTuple):
    """The replicas that a name resolves to for a particular client."""

    replicas: dict[str, str]
    """The display name of each replica, keyed by its address."""
    is_service: bool = False
    """True if the name is an exported Service, whose replicas are listed by name even if there is only one."""
    source: str = ""
    """A sentence that explains how the mesh file defines the name, or empty if it does not."""
    target_ports: Mapping[str, Collection[_Port]] = {}
    """The target ports of each replica's exported Services, keyed by its address."""


def wrong_port(port: _Port | None, target_ports: Collection[_Port]) -> list[str]:
    """Return a warning if a client connects directly to a Service's pod, but not at one of the target ports."""
    if port is None or port[1] is None or not target_ports or port in target_ports:
        return []
    offered = abridged(sorted(printable(protocol_and_port(*target)) for target in target_ports), at_most=4)
    return [f"{protocol_and_port(*port)} is probably closed: the pod serves {offered}, and ports are not translated"]


def resolve_destination(agent: ApiClient, name: str, *, client: str | None, domain: str | None) -> Resolution | None:
    """Resolve an exported Service, a service of the client's Compose project, or a name that the mesh file defines.

    Return None if the name is none of these. `client` is None if the client is a host. Raises UserError if the name
    currently resolves to no address.
    """
    if export_name(name, domain):
        if pods := names_called(ask_names(agent, name), name, domain=domain):
            replicas = {pod.addresses[0]: _display_name(pod) for pod in pods}
            return Resolution(replicas, is_service=True, target_ports=_target_ports(pods))
        remedy = "check that the Service has the label weavemesh.io/export=true, and a ready pod on a running node"
        if relative(name, domain).count(".") > 2:
            remedy += "; only the pods of a headless Service have names of their own"
        raise UserError(f"no ready pod has the name {name}", remedy=remedy)
    project, answer = "", Replicas(addresses=None)
    if is_dns_name(relative(name, domain)) and not name.rpartition(".")[2].isdigit():
        # Errors are ignored, because the client may not be a container.
        with suppress(UserError):
            project = (client and _project_of(agent, client)) or ""
        answer = agent.ask(REPLICAS, ReplicasQuery(name=name, project=project))
    if answer.addresses is None:
        return None
    source = answer.source and printable(f"{name} {answer.source}")
    if not answer.addresses and source:
        raise UserError(f"{source}, but has no address now", remedy="check that its container or server runs")
    if not answer.addresses:
        raise UserError(
            f"{name} is a service of the project {project}, and none of its containers is running in the mesh",
            remedy="start it, or its host; if it is only on a bridge network, see `weavemesh compose --help`",
        )
    users = [user for user in ask_names(agent, *answer.addresses) if user.kind != "custom"]
    display_names = {user.addresses[0]: _display_name(user) for user in users}
    replicas = {address: display_names.get(address, address) for address in answer.addresses}
    return Resolution(replicas, source=source, target_ports=_target_ports(users))


def _target_ports(pods: Iterable[NameStatus]) -> dict[str, set[_Port]]:
    return {pod.addresses[0]: {(port.protocol.lower(), port.number) for port in pod.export_ports} for pod in pods}


def _display_name(user: NameStatus) -> str:
    return in_cluster(f"{user.namespace}/{user.name}", user.cluster) if user.namespace else user.name


def _project_of(agent: ApiClient, text: str) -> str | None:
    address = agent.ask(LOOKUP, LookupRequest(subject=text)).address
    users = (name for name in ask_names(agent, address) if address in name.addresses)
    return next(filter(None, (user.labels.get(PROJECT_LABEL) for user in users)), None)
