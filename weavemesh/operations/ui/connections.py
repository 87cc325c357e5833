"""Merges the connections that the hosts report into one list for `weavemesh ui`. This module does no I/O.

The hosts at both ends see a connection. Only the host that denies it knows about the denial; the other host sees it as
unanswered.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import Final, Literal

from msgspec import Struct

from weavemesh.base.formatting import printable, protocol_and_port
from weavemesh.containers.pods.model import GATEWAY_IPV4, GATEWAY_IPV6
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.mesh.directory.names import in_cluster
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.operations.flows.requests import Flow
from weavemesh.operations.flows.selection import ranks_within
from weavemesh.operations.ui.answers import HostAnswer, MeshAnswer
from weavemesh.operations.ui.applications import application_of
from weavemesh.operations.ui.routes import RouteLookup

FLOWS_MAX: Final = 50_000
"""Maximum number of flows from all hosts combined. With more, the page becomes sluggish.

Above the limit, the least active flows of the hosts and clients with the most flows are dropped first.
"""
PODS_MAX: Final = 2000
"""Maximum number of pods to show per host. The Kubernetes default limit is 110 pods per node."""
DENIED_S: Final = 3600.0
"""How long `weavemesh ui` keeps showing a denied connection after its last packet."""
_GATEWAYS: Final = (str(GATEWAY_IPV4), str(GATEWAY_IPV6))

State = Literal["allowed", "unanswered", "would be denied", "denied"]
_PRECEDENCE: Final[Mapping[State, int]] = {"unanswered": 0, "allowed": 1, "would be denied": 2, "denied": 3}
"""Precedence of the connection states. If two reports disagree, the state with the higher value wins."""


class End(Struct, frozen=True, array_like=True):
    """A client or server that `weavemesh ui` shows: a pod, or something that communicates with a pod."""

    kind: Literal["pod", "container", "device", "host", "domain", "outside", "unknown"]
    """The type of endpoint. "unknown" is a removed pod, or a mesh address for which the flow has no name."""
    address: str
    name: str
    namespace: str = ""
    application: str = ""
    host: str | None = None
    """The peer on which the endpoint runs. A device that was added on several hosts is a separate endpoint on each."""
    route: str = ""
    """The routed network that contains this server, or "" if the server is not in a routed network."""


class Connection(Struct, array_like=True):
    """All connections from one client to one port of a server, combined into a single entry."""

    client: int
    """The index of the connection's client in `Connections.ends`."""
    server: int
    port: str
    """The protocol and port, such as "tcp/80"."""
    state: State
    count: int
    """The number of connections, excluding those that have ended."""
    bytes_per_s: float | None
    policies: tuple[str, ...]
    """The names of the policies that deny the connection."""
    ago_s: int
    """If network policies deny the connection, the number of seconds since they last denied one of its packets."""


class Connections:
    """The connections in a mesh, and their clients and servers (`ends`). `ends` also includes the pods without
    connections.
    """

    def __init__(self, mesh: MeshAnswer, hosts: Iterable[HostAnswer], peers: Iterable[str]) -> None:
        """Merge the flows that `hosts` report. Only pods that run on `peers` are included."""
        self.ends: list[End] = []
        self.left_out = 0
        self._indexes: dict[str, int] = {}
        """Maps each mesh address to the index of its endpoint in `ends`."""
        self._display_names: dict[str, str] = {}
        """Maps each pod address to the pod's display name."""
        self._host_indexes: dict[tuple[str | None, str | None], int] = {}
        """Maps the ID and the name of each host to the index of its endpoint."""
        self._unlisted_indexes: dict[object, int] = {}
        self._range: IPv4Network | None = None
        self._ipv6_range: IPv6Network | None = None
        with suppress(ValueError):
            self._range = IPv4Network(mesh.report.ipam.range)
            self._ipv6_range = IPv6Network(mesh.report.ipam.ipv6_range or "")
        self._add_names(mesh, peers)
        self._joined: dict[tuple[int, int, str], Connection] = {}
        answered = [(host, host.flows) for host in hosts if host.flows is not None]
        quota = FLOWS_MAX
        for done, (host, flows) in enumerate(sorted(answered, key=lambda pair: len(pair[1].flows))):
            shown = _foremost(flows.flows, quota // (len(answered) - done))
            quota -= len(shown)
            self.left_out += flows.missed + len(flows.flows) - len(shown)
            for key, connection in self._aggregate_flows(host, shown).items():
                self._joined[key] = _joined(self._joined.get(key), connection, is_same=True)

    def all(self) -> list[Connection]:
        return list(self._joined.values())

    def _add_names(self, mesh: MeshAnswer, peers: Iterable[str]) -> None:
        quota = dict.fromkeys(peers, PODS_MAX)
        for name in mesh.names:
            if name.kind == "custom" or not quota.get(name.peer):
                continue
            quota[name.peer] -= 1
            if name.kind == "host":
                self._host_indexes[name.peer, name.name] = len(self.ends)
            else:
                self._display_names |= dict.fromkeys(name.addresses, f"{name.namespace}/{name.name}".removeprefix("/"))
            self._indexes |= dict.fromkeys(name.addresses, len(self.ends))
            self.ends.append(_named_end(name))

    def _aggregate_flows(self, host: HostAnswer, flows: Iterable[Flow]) -> dict[tuple[int, int, str], Connection]:
        """Aggregate one host's flows by client, server and port.

        The host reports separate flows for IPv4 and IPv6, and for each Service.
        """
        connections: dict[tuple[int, int, str], Connection] = {}
        routes = RouteLookup(host.routes)
        for flow in flows:
            ago_s = 0 if flow.state else int(min(max(host.at - flow.at, 0), DENIED_S + 1))
            if flow.verdict != "allowed" and (not flow.policies or ago_s > DENIED_S):
                # Skip denials that the current policies would allow, or that have not recurred for a long time.
                continue
            client = self._end_index(host, flow.source, flow.source_name, is_client=True)
            route = "" if flow.destination in self._indexes else routes.network_of(flow.destination)
            server = self._end_index(host, flow.destination, flow.destination_name, domain=flow.domain, route=route)
            if not any(
                end.host == host.peer or end.kind == "unknown" for end in (self.ends[client], self.ends[server])
            ):
                # Skip the flow, because a host is trusted only to report connections of its own pods. A flow is kept if
                # its client or server is unknown, since that address may belong to a new pod on the reporting host.
                continue
            port, policies = printable(protocol_and_port(flow.protocol, flow.port)), map(printable, flow.policies)
            count = 0 if flow.state == "ended" else flow.connections or 0
            connection = Connection(client, server, port, _state(flow), count, flow.bytes_per_s, tuple(policies), ago_s)
            key = client, server, port
            connections[key] = _joined(connections.get(key), connection, is_same=False)
        return connections

    def _end_index(
        self,
        host: HostAnswer,
        address: str,
        name: str | None,
        *,
        domain: str | None = None,
        route: str = "",
        is_client: bool = False,
    ) -> int:
        """Return the index in `self.ends` of the client or server with this address, adding it if it is new.

        The flows and the list of pods come from different polls, and an address can change hands in between. So a flow
        belongs to a listed pod only if it also has that pod's name.

        An address outside the mesh gets one entry as a client and another as a server.
        """
        is_other_pod = name != self._display_names.get(address, name)
        if address in self._indexes and not is_other_pod:
            return self._indexes[address]
        if (host.peer, name) in self._host_indexes and self._mesh_address(address) is None:
            # A protected host gives its name to all of its addresses.
            return self._host_indexes[host.peer, name]
        end = self._unlisted_end(host, printable(address), name, domain=domain, route=route)
        key = end, end.kind == "outside" and is_client
        if key not in self._unlisted_indexes:
            self._unlisted_indexes[key] = len(self.ends)
            self.ends.append(end)
        return self._unlisted_indexes[key]

    def _unlisted_end(self, host: HostAnswer, address: str, name: str | None, *, domain: str | None, route: str) -> End:
        if address in _GATEWAYS:
            return End("host", address, printable(host.name) or "this host", host=host.peer)
        inside = self._mesh_address(address)
        if inside is not None or name is not None:
            return End("unknown", inside or address, printable(name or inside or address))
        if domain:
            return End("domain", address, printable(domain), route=route)
        return End("outside", address, address, route=route)

    def _mesh_address(self, text: str) -> str | None:
        """Return the IPv4 form of a mesh address, or None for any other address."""
        try:
            address = ip_address(text)
        except ValueError:
            return None
        if isinstance(address, IPv6Address) and self._ipv6_range and address in self._ipv6_range:
            address = IPv4Address(address.packed[-4:])
        return str(address) if self._range and address in self._range else None


def _named_end(name: NameStatus) -> End:
    address, display_name = printable(name.addresses[0]), printable(name.name)
    if name.kind == "host":
        return End("host", address, printable(in_cluster(name.name, name.cluster)), host=name.peer)
    cluster = f"{printable(name.cluster)}/" if name.cluster else ""
    if DEVICE_LABEL in name.labels:
        return End("device", address, display_name, cluster + printable(name.namespace), host=name.peer)
    namespace, application = map(printable, application_of(name))
    namespace = cluster + namespace
    return End("pod" if name.kind == "pod" else "container", address, display_name, namespace, application, name.peer)


def _foremost(flows: Iterable[Flow], count: int) -> list[Flow]:
    """Return at most `count` flows, denied ones first. The pods take turns, so that a busy one hides no other."""
    ordered = sorted(flows, key=_flow_sort_key)
    if len(ordered) <= count:
        return ordered
    ranks = ranks_within((flow.verdict, flow.source if flow.source_name else flow.destination) for flow in ordered)
    turns = sorted(zip(ranks, ordered, strict=True), key=lambda pair: (pair[1].verdict == "allowed", pair[0]))
    return [flow for _, flow in turns[:count]]


def _flow_sort_key(flow: Flow) -> tuple[bool, float]:
    """Return a sort key that puts denied flows first, followed by the busiest flows."""
    return flow.verdict == "allowed", -(flow.bytes_per_s or 0)


def _state(flow: Flow) -> State:
    """Return the state that `weavemesh ui` shows for a flow.

    Unanswered multicast flows are shown as allowed, because multicast groups never reply.
    """
    if flow.verdict != "allowed" or flow.state != "unanswered":
        return flow.verdict
    with suppress(ValueError):
        if ip_address(flow.destination).is_multicast:
            return "allowed"
    return "unanswered"


def _joined(first: Connection | None, second: Connection, *, is_same: bool) -> Connection:
    """Merge two reports of a connection.

    If `is_same` is true, two hosts have counted the same packets, so the larger counts are used instead of the sums.
    """
    if first is None:
        return second
    combine = max if is_same else sum
    rates = [rate for rate in (first.bytes_per_s, second.bytes_per_s) if rate is not None]
    joined = max(first, second, key=lambda connection: (_PRECEDENCE[connection.state], -connection.ago_s))
    joined.count, joined.bytes_per_s = combine((first.count, second.count)), combine(rates) if rates else None
    return joined
