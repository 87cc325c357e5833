"""Checks that this node's pods reach the API server, as CoreDNS and most controllers must.

The agent's own requests prove nothing, because they may use another address, and stay outside the tunnel. A socket that
is bound to the node's mesh address is routed and masqueraded as a pod's is.
"""

import os
import socket
import time
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec import Struct

from weavemesh.access.nodes.advice import suggested_networks
from weavemesh.access.nodes.reachability import subnets_of
from weavemesh.base import api_server
from weavemesh.base.grace import lasting, problem_after_grace
from weavemesh.base.problem import Problem
from weavemesh.base.types import Endpoint, IPAddress, IPNetwork, overlap
from weavemesh.kube import state_origin
from weavemesh.kube.cluster_api import Cluster, ClusterError, jittered
from weavemesh.kube.cluster_client import root_cause, tls_context
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.operations.status.codes import API_SERVER_UNREACHABLE

SERVICE_PORT: Final = 443
TIMEOUT_S: Final = 5.0
INTERVAL_S: Final = 60.0
"""Interval between checks while they succeed. Each costs the API server a TLS handshake."""
RETRY_S: Final = 10.0
"""Interval between checks while they fail, and while this node's addresses are unknown."""
SERVERS_MAX: Final = 7
"""Maximum number of API servers that are checked one by one."""
_KUBEADM_MANIFEST: Final = "/etc/kubernetes/manifests/kube-apiserver.yaml"


class Facts(Struct, frozen=True, kw_only=True):
    """What a check needs to know about this node and its cluster."""

    node: str
    mesh_addresses: tuple[IPAddress, ...]
    cluster: ClusterNodes
    ranges: tuple[IPNetwork, ...] = ()
    """The address ranges of the mesh."""
    node_networks: tuple[IPNetwork, ...] = ()
    namespace: str = "weavemesh"


class ApiServerCheck:
    """Connects to the API server as a pod would. Call `run` in a dedicated thread."""

    def __init__(self, connected: Callable[[], Cluster]) -> None:
        self._connected = connected
        self.facts: Facts | None = None
        """The owner sets this once the nodes are known."""
        self._failing_since: float | None = None
        self.problem: Problem | None = None

    def run(self) -> None:
        """Repeat the check forever."""
        while True:
            time.sleep(jittered(INTERVAL_S if self.check(time.monotonic()) else RETRY_S))

    def check(self, now: float) -> bool:
        """Check once, update `problem`, and return whether pods are known to reach the API server."""
        facts = self.facts
        problem, is_known = None, False
        if facts is not None and (source := _source(facts)) is not None:
            problem = _find_problem(facts, source)
            is_known = problem is None or self._is_up()
        condition = None
        if problem is None or not is_known:
            self._failing_since = None
        else:
            if self._failing_since is None:
                self._failing_since = now
            condition = lasting(problem, code=API_SERVER_UNREACHABLE, duration_s=now - self._failing_since)
        self.problem = problem_after_grace(condition)
        return is_known and problem is None

    def _is_up(self) -> bool:
        """Return whether the API server serves the agent itself. If it does not, the pods' way is not to blame."""
        try:
            self._connected().check_ready()
        except ClusterError:
            return False
        return True


def handshake(source: IPAddress, server: Endpoint) -> str | None:
    """Open and close a TLS connection to an API server of this cluster. Return why that fails, or None if it works.

    The API server logs a connection that ends before or during the handshake, and audits each request. So the handshake
    is completed, no request is sent, and the connection is shut down in order.
    """
    context = tls_context()
    # The cluster's CA tells the API server from another machine with the same private address.
    context.check_hostname = False
    try:
        context.load_verify_locations(state_origin.CA_FILE)
        with (
            socket.create_connection((str(server.address), server.port), TIMEOUT_S, (str(source), 0)) as connection,
            context.wrap_socket(connection) as secured,
            suppress(OSError),
        ):
            secured.unwrap()
    except OSError as error:
        return root_cause(error)
    return None


def _source(facts: Facts) -> IPAddress | None:
    """Return this node's mesh address in the Service's address family, or None if it does not have that address yet."""
    if not facts.cluster.api_service:
        return None
    version = ip_address(facts.cluster.api_service).version
    for address in facts.mesh_addresses:
        if address.version == version:
            with suppress(OSError), socket.socket(socket.AF_INET6 if version == 6 else socket.AF_INET) as unused:
                unused.bind((str(address), 0))
                return address
    return None


def _find_problem(facts: Facts, source: IPAddress) -> Problem | None:
    service = Endpoint(ip_address(facts.cluster.api_service), SERVICE_PORT)
    addresses = sorted(facts.cluster.api_servers)[:SERVERS_MAX] if facts.cluster.api_port else []
    servers = [Endpoint(ip_address(address), facts.cluster.api_port) for address in addresses]
    through_service = handshake(source, service)
    # kube-proxy picks one of several API servers at random, so one connection says nothing about the others.
    if through_service is None and len(servers) < 2:
        return None
    for server in servers:
        if (reason := handshake(source, server)) is not None:
            which = "one of the API servers" if len(servers) > 1 else "the API server"
            return API_SERVER_UNREACHABLE(
                f"this node's pods cannot reach {which} at {server.text()}, to which the Service kubernetes leads: "
                f"{reason}",
                remedy=_remedy(facts, server),
            )
    if through_service is None:
        return None
    return API_SERVER_UNREACHABLE(
        f"this node's pods cannot reach the API server at {service.text()}, the address of the Service kubernetes: "
        f"{through_service}",
        remedy="check that kube-proxy runs on this node, and that it reaches the API server",
    )


def _remedy(facts: Facts, server: Endpoint) -> str:
    nodes = facts.cluster.nodes
    firewalls = f"check that firewalls admit TCP from this node to {server.text()}"
    names = [name for name, node in nodes.items() if str(server.address) in node.internal]
    if not names:
        return f"{firewalls}, or give the API server an --advertise-address that all nodes reach"
    if names == [facts.node]:
        return f"check that this node's firewall admits TCP from pods to {server.text()}"
    name, subnets = names[0], subnets_of(nodes.get(facts.node))
    if _is_tunnelled(facts, server.address, subnets=subnets):
        return f"run `weavemesh why {name}` to check the tunnel, and check that the firewall of {name} admits the mesh"
    where = name if len(names) == 1 else "the API server's node"
    if networks := _networks_to_list(facts, server.address, apart=names, subnets=subnets):
        return (
            f"if {where} is in another cloud, list the clouds' private networks, probably with `kubectl -n "
            f"{facts.namespace} set env daemonset/weavemesh WEAVEMESH_NODE_NETWORK={','.join(map(str, networks))}`, "
            f"and keep them in the manifest's --node-network (Helm: options.node-network); otherwise {firewalls}"
        )
    edit = f"s/--advertise-address=.*/--advertise-address={_public_address(facts, server) or 'ADDRESS'}/"
    return (
        f"if {where} is in another cloud with the same private range, let the API server advertise its public "
        f"address: with kubeadm, run `sed -i '{edit}' {_KUBEADM_MANIFEST}` on {where}, and keep that across upgrades "
        f"as docs/guides/kubernetes.md describes; otherwise {firewalls}"
    )


def _is_tunnelled(facts: Facts, address: IPAddress, *, subnets: Iterable[IPNetwork]) -> bool:
    """Return whether `--node-network` sends this node's packets for another node's address into the tunnel."""
    listed = _networks_with(address, facts.node_networks)
    own = facts.cluster.nodes.get(facts.node)
    is_inside = own is not None and any(_networks_with(ip_address(text), listed) for text in own.internal)
    return bool(listed) and not is_inside and not _networks_with(address, subnets)


def _networks_to_list(
    facts: Facts, address: IPAddress, *, apart: Collection[str], subnets: Collection[IPNetwork]
) -> list[IPNetwork]:
    """Return a value for `--node-network` that sends the address into the tunnel, or an empty list if none is found."""
    avoid = (*facts.ranges, *map(ip_network, facts.cluster.service_ranges), ip_network(facts.cluster.api_service))
    suggested = suggested_networks(facts.cluster.nodes, own=facts.node, apart=apart, avoid=avoid, subnets=subnets)
    needed = next((network for network in suggested if address in network), None)
    if needed is None:
        return []
    kept = [network for network in facts.node_networks if not overlap(network, needed)]
    return kept + [network for network in suggested if not any(overlap(network, given) for given in kept)]


def _public_address(facts: Facts, server: Endpoint) -> IPAddress | None:
    """Return the address in `--api-server`, at which the agent reaches this API server, if it can be advertised."""
    try:
        address = ip_address(api_server.configured_host(os.environ) or "")
    except ValueError:
        return None
    is_only_server = len(facts.cluster.api_servers) == 1 and api_server.configured_port(os.environ) == server.port
    is_usable = address.version == server.address.version and address != server.address and not address.is_loopback
    return address if is_only_server and is_usable else None


def _networks_with(address: IPAddress, networks: Iterable[IPNetwork]) -> Collection[IPNetwork]:
    return [network for network in networks if address in network]
