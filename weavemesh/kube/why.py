"""Implements `weavemesh why` in the agent's pod, which also knows Services and pods with `hostNetwork`."""

from collections.abc import Callable
from contextlib import suppress
from functools import cache, cached_property, partial
from ipaddress import ip_address, ip_network
from typing import Final

import msgspec

from weavemesh.access.kubelets import table as kubelets
from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import protocol_and_port
from weavemesh.containers.ipam.requests import LOOKUP, LookupRequest
from weavemesh.kube import services
from weavemesh.kube.cluster_api import Cluster, ClusterError, Forbidden
from weavemesh.kube.cluster_client import ClusterClient
from weavemesh.kube.host_network import NodeEnd, find_host_port, find_node_end, node_of
from weavemesh.kube.node import Node, valid_addresses
from weavemesh.kube.services import Backend, Frontend, Port, Service
from weavemesh.kube.why_service import Client, Translated, mesh_addresses
from weavemesh.mesh.directory.model import Labels
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.status.requests import ALL_FIELDS, BRIEF, STATUS
from weavemesh.operations.status.why import explain
from weavemesh.operations.status.why_service import is_export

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
    Raises UserError if either end is unknown, or if the Service lacks the port.
    """
    try:
        return _Question(agent, client, server, port, cluster=cache(connect)).answer()
    except ClusterError as failure:
        try:
            doubt = f"this answer ignores Services and host ports, which cannot be listed: {failure}"
            return [*explain(agent, client, server, port), doubt]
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
        self._client_end: NodeEnd | None = None

    def answer(self) -> list[str]:
        """Return the lines to print."""
        end = self._client_end = None if self._client in self._namespaces else self._node_end(self._client)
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
        if server is None or is_export(self._agent, server):
            return self._explain(server, self._port)
        if server in self._namespaces:
            return self._to_host(server) or self._explain(server, self._port)
        namespace = self._namespaces.get(self._client, self._client.rpartition("/")[0])
        if service := services.find_service(self._services, server, namespace=namespace):
            return self._to_service(services.own_frontend(service, server, self._port, client=self._client))
        if frontend := services.external_frontend(self._services, server, self._port):
            return self._to_service(frontend)
        if (end := self._node_end(server)) is None:
            return self._to_other(server)
        if end.address == server:
            node = node_of(self._cluster(), peer=end.peer, name=end.node) if end.peer else None
            return self._to_port_of(node, server) or self._to_address(server, self._port, end)
        note = f"{server} belongs to the node {end.node}, and has its address {end.address}"
        return [note, *self._to_address(end.address, self._port, end)]

    @cached_property
    def _services(self) -> list[Service]:
        return services.list_services(self._cluster())

    def _to_other(self, server: str) -> list[str]:
        """Explain the way to a server that kube-proxy leaves alone, although it may belong to a Service."""
        service = next((service for service in self._services if server in service.outside_names), None)
        if service is None:
            return self._explain(server, self._port)
        if self._port not in service.ports:
            offered = " and ".join(protocol_and_port(*port) for port in service.ports)
            note = f"{server} belongs to the Service {service.display_name}, which forwards only {offered}"
            return [note, *self._explain(server, self._port)] if self._port else [f"{note}; add a port"]
        note = (
            f"{server} is a load balancer that proxies for {service.display_name}, so `why` cannot know the endpoint, "
            "or the source that its policies see; ask about the Service's node port"
        )
        try:
            return [note, *self._explain(server, self._port)]
        except UserError as error:
            return [note, error.sentence]

    def _to_host(self, server: str) -> list[str]:
        """Explain the connection if the server is the mesh name or address of a node that translates the port."""
        hosts = names_called(self._names, server, domain=None)
        if self._port is None or len(hosts) != 1 or hosts[0].kind != "host":
            return []
        node = node_of(self._cluster(), peer=hosts[0].peer, name=hosts[0].nickname)
        by_name = hosts[0].addresses[-1 if ":" in self._client else 0]
        return self._to_port_of(node, server if server in hosts[0].addresses else by_name)

    def _to_port_of(self, node: Node | None, address: str) -> list[str]:
        """Explain the connection to a node port or a host port. Return no lines for any other port."""
        if node is None or self._port is None:
            return []
        if frontend := services.node_port_frontend(self._services, node, address, self._port):
            return self._to_service(frontend)
        if backend := find_host_port(self._cluster(), node, address, self._port):
            translated = Translated(self._agent, self._find_client(), direct=self._to_backend)
            return translated.to_host_port(node, address, self._port, backend)
        return []

    def _to_service(self, frontend: Frontend) -> list[str]:
        direct = partial(self._to_backend, is_api=frontend.service.display_name == _API_SERVICE)
        translated = Translated(self._agent, self._find_client(), direct=direct)
        return translated.to_service(frontend, services.backends_of(self._cluster(), frontend))

    def _find_client(self) -> Client:
        """Raises UserError if the client is unknown or ambiguous."""
        if (end := self._client_end) and end.peer and (node := node_of(self._cluster(), peer=end.peer, name=end.node)):
            return Client(self._client, "node", mesh_addresses(node), node)
        entries = names_called(self._names, self._client, domain=None)
        if len(entries) != 1:
            address = next(valid_addresses([self._client]), None)
            address = address or self._agent.ask(LOOKUP, LookupRequest(subject=self._client)).address
            entries = names_called(ask_names(self._agent, address), address, domain=None)
            if not entries:
                return Client(self._client, "member" if self._is_in_mesh(address) else "outside", (address,))
        entry = entries[0]
        node = None if entry.is_foreign else node_of(self._cluster(), peer=entry.peer, name=entry.nickname)
        if node is None or (entry.kind == "container" and not entry.namespace):
            return Client(self._client, "member", entry.addresses)
        return Client(self._client, "node" if entry.kind == "host" else "pod", entry.addresses, node)

    def _to_backend(self, backend: Backend, *, is_api: bool = False) -> list[str]:
        end = None
        if not self._is_in_mesh(backend.address):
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
