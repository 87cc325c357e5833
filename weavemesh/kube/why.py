"""Implements `weavemesh why` in the agent's pod, where the destination can also be a Kubernetes Service."""

from collections.abc import Callable
from ipaddress import ip_address, ip_network

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port
from weavemesh.kube.cluster_api import Cluster, ClusterError, Forbidden
from weavemesh.kube.services import Backend, Port, backends_of, find_service
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.status.requests import STATUS
from weavemesh.operations.status.why import BACKENDS_MAX, explain
from weavemesh.operations.status.why_service import is_export, wrong_port


def explain_on_node(
    agent: ApiClient,
    client: str,
    server: str,
    port: Port | None,
    *,
    connect: Callable[[], Cluster] = Cluster.of_this_pod,
) -> list[str]:
    """Explain the connection from `client` to `server`, which may be a Service, and return the lines to print.

    Names and addresses of the mesh take precedence over Services. Raises UserError if either end is unknown, or if the
    Service has no ready backend for the port.
    """
    if is_export(agent, server):
        return explain(agent, client, server, port)
    names = ask_names(agent, client, server)
    namespaces = {
        text: entry.namespace
        for entry in names
        if not entry.is_foreign
        for text in (entry.name, f"{entry.namespace}/{entry.name}", entry.peer, *entry.addresses)
    }
    if server in namespaces:
        return explain(agent, client, server, port)
    try:
        cluster = connect()
        service = find_service(cluster, server, namespace=namespaces.get(client, ""))
        backends = backends_of(cluster, service, port) if service else []
    except ClusterError as failure:
        try:
            return explain(agent, client, server, port)
        except UserError as error:
            remedy = "apply the whole manifest of this release" if isinstance(failure, Forbidden) else error.remedy
            raise UserError(f"{error.sentence}, and Services cannot be listed: {failure}", remedy=remedy) from error
    if service is None:
        return explain(agent, client, server, port)
    sentences = []
    for backend in backends[:BACKENDS_MAX]:
        at = f" at {protocol_and_port(*backend.port)}" if backend.port else ""
        sentences.append(f"the Service {service.display_name} leads to {backend.display_name}{at}")
        lines = (*wrong_port(backend.port, backend.target_ports), *_explain_backend(agent, client, backend))
        sentences += [f"  {line}" for line in lines]
    if rest := backends[BACKENDS_MAX:]:
        sentences.append(f"it leads to {len(rest)} more, such as {rest[0].display_name}; ask about them by name")
    sources = names_called(names, client, domain=None)
    if any(source.is_foreign or (source.kind == "container" and not source.namespace) for source in sources):
        sentences.append(
            f"but {client} reaches the Service's own address only through a gateway, which policies may see as the "
            "client; export the Service, and use its name in the mesh"
        )
    return sentences


def _explain_backend(agent: ApiClient, client: str, backend: Backend) -> list[str]:
    if backend.port is None:
        ipam, address = agent.ask(STATUS).ipam, ip_address(backend.address)
        if not any(address in ip_network(network) for network in (ipam.range, ipam.ipv6_range) if network):
            return [f"{address} is outside the mesh, so packets to it use no tunnel"]
    return explain(agent, client, backend.address, backend.port)
