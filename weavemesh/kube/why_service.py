"""Explains for `weavemesh why` a connection that a node translates: to a Service, or to a pod's host port.

kube-proxy on the client's node translates the Service's own addresses, so both policies see the client and the
endpoint. A port of another node is translated there. The egress rules then see that node, and the ingress rules see
the source that has arrived, or that node's mesh address if it passes the connection on.
"""

from collections.abc import Callable, Sequence
from functools import cached_property
from ipaddress import ip_address, ip_network
from typing import Final, Literal

from msgspec import Struct

from weavemesh.api.client import ApiClient
from weavemesh.base.formatting import printable, protocol_and_port
from weavemesh.containers.pods.codes import LOAD_BALANCER_UNREACHABLE
from weavemesh.kube.node import ADDRESS, Node, valid_addresses
from weavemesh.kube.proxy import Choice, choose
from weavemesh.kube.services import Backend, Frontend, Port
from weavemesh.linux.firewalls import kube_proxy
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS
from weavemesh.operations.status.why import BACKENDS_MAX, explain, tunnelled_nodes
from weavemesh.operations.status.why_service import wrong_port
from weavemesh.policy.requests import EVALUATE, ConnectionRequest, Evaluation

_KINDS: Final = {
    "node-port": "a node port",
    "external": "an external IP",
    "load-balancer": "the load balancer",
}


class Client(Struct, frozen=True):
    """The end that opens the connection."""

    name: str
    kind: Literal["pod", "node", "member", "outside"]
    """A member is a host, container or pod that is in the mesh, but not in this cluster."""
    addresses: tuple[str, ...]
    """Its addresses in the mesh, or the address of a client outside."""
    node: Node | None = None


class Translated:
    """The connections of one client. `direct` explains those to an endpoint that the client's own node has chosen."""

    def __init__(self, agent: ApiClient, client: Client, *, direct: Callable[[Backend], list[str]]) -> None:
        self._agent, self._client, self._direct = agent, client, direct

    def to_service(self, frontend: Frontend, backends: Sequence[Backend]) -> list[str]:
        """Return the lines for a connection to a Service. `backends` has the endpoints of both address families."""
        service, kind = frontend.service, _KINDS.get(frontend.kind)
        lines = [f"{_place(frontend.address, frontend.port)} is {kind} of {service.display_name}"] if kind else []
        if frontend.kind == "cluster" and self._client.kind == "outside":
            return [f"{self._client.name} is outside the mesh, and so cannot use the Service's cluster IP"]
        lines += self._doubts(frontend)
        if refusal := self._refusal(frontend):
            return [*lines, refusal]
        if frontend.node is not None and not self._is_at_client(frontend):
            lines += self._egress(frontend.address, frontend.port)
        choice, *others = (self._choice(frontend, backends, version) for version in frontend.versions)
        lines += choice.reasons
        for backend in choice.backends[:BACKENDS_MAX]:
            at = f" at {protocol_and_port(*backend.port)}" if backend.port else ""
            lines.append(f"the Service {service.display_name} leads to {backend.display_name}{at}")
            lines += (f"  {line}" for line in self._to_backend(frontend, backend))
        if rest := choice.backends[BACKENDS_MAX:]:
            lines.append(f"it leads to {len(rest)} more, such as {rest[0].display_name}; ask about them by name")
        if service.spec.session_affinity == "ClientIP" and len(choice.backends) > 1:
            lines.append("session affinity keeps a client at one of these endpoints, and `why` cannot know which")
        if others and _names(others[0]) != _names(choice):
            lines.append(f"its address {service.addresses[1]} has other endpoints; ask about that address too")
        if frontend.kind == "cluster" and self._client.kind == "member":
            lines.append(
                f"but {self._client.name} reaches the Service's own address only through a gateway, which policies may "
                "see as the client; export the Service, and use its name in the mesh"
            )
        return list(map(printable, lines))

    def to_host_port(self, node: Node, address: str, port: Port, backend: Backend) -> list[str]:
        """Return the lines for a connection to the host port of a pod."""
        lines = [f"{_place(address, port)} is a host port, which leads to {_place(backend.display_name, backend.port)}"]
        if node == self._client.node:
            return [*lines, *self._direct(backend)]
        return [*lines, *self._egress(address, port), *self._ingress(self._arriving(node, address), backend)]

    def _doubts(self, frontend: Frontend) -> list[str]:
        """Return the reasons why the connection may not go where kube-proxy's default rules would send it."""
        if frontend.kind == "headless":
            return []
        if proxy := frontend.service.other_proxy:
            return [f"the proxy {proxy} serves this Service, and `why` cannot know whether it acts like kube-proxy"]
        mode = kube_proxy.mode()
        if mode is None:
            return ["this node has no rules of kube-proxy, and `why` cannot know whether another proxy acts like it"]
        if mode == "ipvs":
            return ["kube-proxy runs in IPVS mode, which bypasses network policies, so their verdicts may not hold"]
        is_primary = frontend.node is None or frontend.address in frontend.node.internal_addresses()
        if mode == "nftables" and not is_primary:
            return ["kube-proxy in nftables mode serves node ports only at the InternalIP, unless it is told otherwise"]
        return []

    def _refusal(self, frontend: Frontend) -> str | None:
        """Return a sentence if the load balancer's source ranges do not admit the client."""
        if frontend.kind != "load-balancer":
            return None
        client, (version,) = self._client, frontend.versions
        addresses = client.node.internal_addresses() if client.node and client.kind == "node" else client.addresses
        ranges = frontend.service.source_ranges(version)
        if not ranges or client.kind == "member" or (source := _of_version(addresses, version)) is None:
            return None
        if any(ip_address(source) in network for network in ranges):
            return None
        return f"loadBalancerSourceRanges does not include {source}, so the connection is dropped"

    def _is_at_client(self, frontend: Frontend) -> bool:
        """Return whether the client's own node translates the connection."""
        return self._client.node is not None and frontend.node in (None, self._client.node)

    def _choice(self, frontend: Frontend, backends: Sequence[Backend], version: int) -> Choice:
        service, node = frontend.service, frontend.node or self._client.node
        if frontend.kind == "headless":
            # DNS gives the client each ready pod, in whichever family that has an address.
            preferred_last = sorted(backends, key=lambda backend: ip_address(backend.address).version == version)
            ready = {backend.display_name: backend for backend in preferred_last if backend.is_ready}
            return Choice([ready[name] for name in sorted(ready)], []) if ready else choose(service, [], node=None)
        backends = [backend for backend in backends if ip_address(backend.address).version == version]
        if frontend.kind == "cluster":
            is_local = service.spec.internal_traffic_policy == "Local"
            return choose(service, backends, node=node, local_by="internalTrafficPolicy" if is_local else "")
        if service.spec.external_traffic_policy != "Local":
            return choose(service, backends, node=node)
        if exemption := self._exemption(frontend):
            choice = choose(service, backends, node=node)
            return Choice(choice.backends, [f"externalTrafficPolicy is Local, but {exemption}", *choice.reasons])
        return choose(service, backends, node=node, local_by="externalTrafficPolicy")

    def _exemption(self, frontend: Frontend) -> str | None:
        """Return why `externalTrafficPolicy: Local` does not apply to the client, or None if it does."""
        is_at_client = self._is_at_client(frontend)
        if is_at_client and self._client.kind == "node":
            return "that does not apply to the node's own connections"
        if any(problem.code == LOAD_BALANCER_UNREACHABLE.name for problem in self._report.problems):
            return None
        if is_at_client:
            return "that does not apply to the node's pods, if kube-proxy recognises them"
        if frontend.node and self._is_in_mesh(self._arriving(frontend.node, frontend.address)):
            return "that does not apply to clients from the mesh, if kube-proxy recognises pods by the mesh's range"
        return None

    def _to_backend(self, frontend: Frontend, backend: Backend) -> list[str]:
        node = frontend.node
        if frontend.kind in ("cluster", "headless") or self._is_at_client(frontend):
            return [*wrong_port(backend.port, backend.target_ports), *self._direct(backend)]
        if node is None:
            if frontend.service.spec.external_traffic_policy == "Local" and self._client.kind == "outside":
                note = "this assumes that nothing in front of the node changes the client's address"
                return [*self._ingress(self._client.addresses[0], backend), note]
            return ["ingress is unknown: its source depends on the node that receives it; ask about that node's port"]
        if backend.node == node.name:
            return self._ingress(self._arriving(node, frontend.address), backend)
        source = _of_version(mesh_addresses(node), ip_address(backend.address).version)
        path = explain(self._agent, source, backend.address) if source and self._is_in_mesh(backend.address) else []
        return [f"{node.name} passes the connection on from its mesh address", *self._ingress(source, backend), *path]

    def _arriving(self, node: Node, address: str) -> str | None:
        """Return the source with which the client's packets arrive at another node, or None if it is unknown."""
        client, version = self._client, ip_address(address).version
        if client.kind == "outside" or self._is_in_mesh(address):
            return _of_version(client.addresses, version)
        if client.node is None or address not in node.internal_addresses():
            return None
        tunnelled = tunnelled_nodes(self._agent)
        if not self._is_here():
            # Only the client's node knows which other nodes it reaches through the tunnel.
            return None if tunnelled else _of_version(client.node.internal_addresses(), version)
        if address in tunnelled:
            return _of_version(client.addresses, version)
        for route in (route for route in self._report.routes if route.state == "active"):
            if _is_in(address, [route.network]) and not _is_in(address, route.exceptions):
                return None
        return _of_version(client.node.internal_addresses(), version)

    def _egress(self, address: str, port: Port | None) -> list[str]:
        """Return the verdict on the way to another node's port, and what is known about that way."""
        source = _of_version(self._client.addresses, ip_address(address).version)
        if self._client.kind == "outside" or source is None:
            return []
        evaluation = self._evaluate(source, address, port)
        path = explain(self._agent, source, address) if evaluation.in_mesh else []
        unseen = "`why` does not check whether a firewall on the way admits that port"
        return [evaluation.egress.line("egress"), *evaluation.notes, *path, unseen]

    def _ingress(self, source: str | None, backend: Backend) -> list[str]:
        if source is None:
            node = self._client.node
            remedy = f"; run the same command on {node.name}" if node and not self._is_here() else ""
            return [f"ingress is unknown: this host cannot know with which source the connection arrives{remedy}"]
        verdict = self._evaluate(source, backend.address, backend.port).ingress.line("ingress")
        return [f"policies see the source {source}", verdict]

    def _evaluate(self, client: str, server: str, port: Port | None) -> Evaluation:
        assert port is not None, "only a port identifies an external address or a node's port"
        return self._agent.ask(
            EVALUATE, ConnectionRequest(client=client, server=server, protocol=port[0], port=port[1])
        )

    @cached_property
    def _report(self) -> StatusReport:
        return self._agent.ask(STATUS, BRIEF)

    def _is_here(self) -> bool:
        own = next(peer for peer in self._report.peers if peer.ourselves)
        return self._client.node is not None and not set(own.addresses).isdisjoint(mesh_addresses(self._client.node))

    def _is_in_mesh(self, address: str | None) -> bool:
        return address is not None and _is_in(address, [self._report.ipam.range, self._report.ipam.ipv6_range])


def mesh_addresses(node: Node) -> tuple[str, ...]:
    """Return the addresses that the node's agent has published."""
    return tuple(valid_addresses((node.annotation(ADDRESS) or "").split(",")))


def _is_in(address: str, networks: Sequence[str | None]) -> bool:
    return any(ip_address(address) in ip_network(network) for network in networks if network)


def _of_version(addresses: Sequence[str], version: int) -> str | None:
    return next((address for address in addresses if ip_address(address).version == version), None)


def _names(choice: Choice) -> set[str]:
    return {backend.display_name for backend in choice.backends}


def _place(name: str, port: Port | None) -> str:
    return f"{name} at {protocol_and_port(*port)}" if port else name
