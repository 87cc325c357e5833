"""Implements `weavemesh why` in the agent's pod, which also knows Services and pods with `hostNetwork`."""

from collections.abc import Callable
from contextlib import suppress
from functools import cache
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from weavemesh.access.kubelets import table as kubelets
from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port
from weavemesh.kube.cluster_api import Cluster, ClusterError, Forbidden
from weavemesh.kube.cluster_client import ClusterClient
from weavemesh.kube.host_network import NodeEnd, find_node_end
from weavemesh.kube.services import Backend, Port, Service, backends_of, find_service
from weavemesh.mesh.directory.model import Labels
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.status.requests import ALL_FIELDS, BRIEF, STATUS
from weavemesh.operations.status.why import BACKENDS_MAX, explain
from weavemesh.operations.status.why_service import is_export, wrong_port

_API_SERVICE: Final = "default/kubernetes"


def explain_on_node(
    agent: ApiClient,
    client: str,
    server: str | None,
    port: Port | None,
    *,
    connect: Callable[[], Cluster] = ClusterClient.of_this_pod,
) -> list[str]:
    """Explain the connection from `client` to `server`, and return the lines to print.

    Each can be a pod with `hostNetwork`, and `server` also a Service. Names and addresses of the mesh take precedence.
    Raises UserError if either end is unknown, or if the Service has no ready backend for the port.
    """
    try:
        return _Question(agent, client, server, port, cluster=cache(connect)).answer()
    except ClusterError as failure:
        try:
            return explain(agent, client, server, port)
        except UserError as error:
            remedy = "apply the whole manifest of this release" if isinstance(failure, Forbidden) else error.remedy
            sentence = f"{error.sentence}, and Services and pods cannot be listed: {failure}"
            raise UserError(sentence, remedy=remedy) from error


class _Question:
    """One `why` command. Its methods raise ClusterError if they need the API server and it fails."""

    def __init__(
        self, agent: ApiClient, client: str, server: str | None, port: Port | None, *, cluster: Callable[[], Cluster]
    ) -> None:
        self._agent, self._client, self._server, self._port, self._cluster = agent, client, server, port, cluster
        self._names = ask_names(agent, *filter(None, (client, server)))
        self._namespaces = {
            text: entry.namespace
            for entry in self._names
            if not entry.is_foreign
            for text in (entry.name, f"{entry.namespace}/{entry.name}", entry.peer, *entry.addresses)
        }
        """Maps each name and address of the two ends that the mesh knows in this cluster to its namespace."""
        self._source = client
        """The client as the agent knows it."""
        self._source_labels: Labels = {}

    def answer(self) -> list[str]:
        """Return the lines to print."""
        end = None if self._client in self._namespaces else self._node_end(self._client)
        if end is None:
            return self._to_server()
        if end.peer is None:
            raise UserError(
                f"{self._client} belongs to the node {end.node}, which has no agent", remedy="see `weavemesh status`"
            )
        self._source, self._source_labels = end.peer, end.labels
        note = f"{self._client} belongs to the node {end.node}, so pods see that node's mesh address as the client"
        return [note, *self._to_server()]

    def _to_server(self) -> list[str]:
        server = self._server
        if server is None or server in self._namespaces or is_export(self._agent, server):
            return self._explain(server, self._port)
        namespace = self._namespaces.get(self._client, self._client.rpartition("/")[0])
        if service := find_service(self._cluster(), server, namespace=namespace):
            return self._to_service(service)
        if (end := self._node_end(server)) is None:
            return self._explain(server, self._port)
        if end.address == server:
            return self._to_address(server, self._port, end)
        note = f"{server} belongs to the node {end.node}, and has its address {end.address}"
        return [note, *self._to_address(end.address, self._port, end)]

    def _to_service(self, service: Service) -> list[str]:
        backends, sentences = backends_of(self._cluster(), service, self._port), []
        for backend in backends[:BACKENDS_MAX]:
            at = f" at {protocol_and_port(*backend.port)}" if backend.port else ""
            sentences.append(f"the Service {service.display_name} leads to {backend.display_name}{at}")
            lines = (*wrong_port(backend.port, backend.target_ports), *self._to_backend(service, backend))
            sentences += [f"  {line}" for line in lines]
        if rest := backends[BACKENDS_MAX:]:
            sentences.append(f"it leads to {len(rest)} more, such as {rest[0].display_name}; ask about them by name")
        sources = names_called(self._names, self._client, domain=None)
        if any(source.is_foreign or (source.kind == "container" and not source.namespace) for source in sources):
            sentences.append(
                f"but {self._client} reaches the Service's own address only through a gateway, which policies may see "
                "as the client; export the Service, and use its name in the mesh"
            )
        return sentences

    def _to_backend(self, service: Service, backend: Backend) -> list[str]:
        end = None
        if not self._is_in_mesh(backend.address):
            is_api = service.display_name == _API_SERVICE
            # An EndpointSlice can still name a pod whose node is gone.
            with suppress(UserError):
                end = find_node_end(self._cluster(), backend.display_name, is_control_plane=is_api)
        return self._to_address(backend.address, backend.port, end)

    def _to_address(self, address: str, port: Port | None, end: NodeEnd | None) -> list[str]:
        if port is None and end is not None:
            return [f"{address} is an address of the node {end.node}; add a port to see whether a tunnel leads there"]
        if port is None and not self._is_in_mesh(address):
            return [f"{address} is outside the mesh, so packets to it use no tunnel"]
        if port == ("tcp", kubelets.PORT) and (kubelet := self._forwarded_kubelet(address)):
            note = (
                f"this node forwards the kubelet's port of {address} to {kubelet.mesh_address}, the mesh address of "
                f"{kubelet.node}, so policies see that address"
            )
            return [note, *self._explain(kubelet.mesh_address, port, end)]
        return self._explain(address, port, end)

    def _forwarded_kubelet(self, address: str) -> ForwardedKubelet | None:
        """Return the kubelet at this address if the client is on this node, and its connections are redirected."""
        status = self._agent.ask(ALL_FIELDS, BRIEF)
        clients = names_called(self._names, self._client, domain=None)
        if status["agent"]["name"] not in (self._source, *(client.peer for client in clients)):
            return None
        forwarded = msgspec.convert(status["kubelets"], list[ForwardedKubelet])
        return next((kubelet for kubelet in forwarded if kubelet.address == address), None)

    def _explain(self, server: str | None, port: Port | None, end: NodeEnd | None = None) -> list[str]:
        return explain(self._agent, self._source, server, port, node_labels=end.labels if end else self._source_labels)

    def _node_end(self, text: str) -> NodeEnd | None:
        with suppress(ValueError):
            if self._is_in_mesh(text):
                return None
        return find_node_end(self._cluster(), text)

    def _is_in_mesh(self, address: str) -> bool:
        parsed, ipam = ip_address(address), self._agent.ask(STATUS, BRIEF).ipam
        return any(parsed in ip_network(network) for network in (ipam.range, ipam.ipv6_range) if network)
