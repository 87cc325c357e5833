"""Implements `weavemesh why`, which queries the agent to explain a connection's path and its policy verdicts."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, ip_address, ip_network
from typing import Final

from msgspec.structs import replace

from weavemesh.access.overlap.requests import OVERLAP, OverlapQuery
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.types import EXPOSED_IDENT, IPAddress
from weavemesh.containers.ipam.requests import LOOKUP, LookupRequest
from weavemesh.mesh.directory.model import DEVICE_LABEL, Labels
from weavemesh.mesh.directory.requests import NameStatus, ask_names, names_called
from weavemesh.operations.status import codes, container_dns
from weavemesh.operations.status.ephemeral_hosts import advice_on_disconnected
from weavemesh.operations.status.explain import domain_of, find_peer, own_cluster, peers_called, why
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import ALL_FIELDS, BRIEF, OBSTACLES, STATED, TRANSIT, HostQuery, ObstacleQuery
from weavemesh.operations.status.settled_status import settled_status
from weavemesh.operations.status.why_device import device_notes, expired_ends, is_device, needs_hairpin
from weavemesh.operations.status.why_families import compare_obstacles, compare_policies, dual_stack_ends
from weavemesh.operations.status.why_service import Resolution, resolve_destination, wrong_port
from weavemesh.policy.requests import EVALUATE, ConnectionRequest, Evaluation

BACKENDS_MAX: Final = 10
"""Maximum number of a Service's pods to explain, because each explanation takes several lines."""
_DROPPING: Final = (codes.FORWARDING_OFF.name, codes.ROUTE_MISSING.name, codes.ROUTE_OVERRIDDEN.name)
"""Codes of the host problems that can cause any of the host's packets to be dropped."""
_MAY_BE_OPEN: Final = "a port that a container publishes on that host may be open, which only `why` there can show"
_MAY_BE_CLOSED: Final = "a port that a container publishes on that host may be closed, which only `why` there can show"


def explain(
    client: ApiClient,
    start: str,
    destination: str | None = None,
    port: tuple[str, int | None] | None = None,
    *,
    other: ApiClient | None = None,
    agent_of: Callable[[str], ApiClient | None] = lambda _: None,
    node_labels: Labels | None = None,
) -> list[str]:
    """Return the output of `weavemesh why` as sentences. Each end is the name or address of a peer, pod or container.

    `destination` defaults to this host, and `port` is the destination's protocol and port. `other` is the agent on the
    destination's host, which knows that host's policies and firewall. `agent_of` returns the agent for a gateway's name
    or a replica's address. If an end is a node, advice selects the nodes with `node_labels`. Raises UserError if an end
    is unknown.
    """
    report = settled_status(client)
    if destination and (transit := _transit(client, start, destination)):
        return transit
    if expired := expired_ends(client, report, start, destination):
        return expired
    if (lost := _lost_container(client, report, start, destination)) is not None:
        return [
            printable(f"{lost} is disconnected, so packets in the mesh do not arrive: {advice_on_disconnected(report)}")
        ]
    asker = None if any(start in (peer.name, peer.nickname) for peer in report.peers) else start
    resolution = (
        resolve_destination(client, destination, client=asker, domain=domain_of(report)) if destination else None
    )
    connection = partial(
        _explain_connection,
        client,
        report,
        agent_of=agent_of,
        node_labels=node_labels or {},
        family=_typed_family(start, destination),
    )
    on_dns = container_dns.warnings(client, report, start, destination, resolution=resolution)
    if destination is None or resolution is None:
        return [*on_dns, *_overlaps(client, start, destination), *connection(start, destination, port, other=other)]
    name = destination if resolution.source or resolution.is_service else None

    def explained(address: str) -> list[str]:
        return wrong_port(port, resolution.target_ports.get(address, ())) + connection(
            start, address, port, other=agent_of(address), name=name
        )

    return [*on_dns, *filter(None, [resolution.source]), *_explain_replicas(destination, resolution, explained)]


def tunnelled_nodes(client: ApiClient) -> set[str]:
    """Return the addresses of other nodes that `--node-network` sends into a tunnel, whatever a route says."""
    return {node["address"] for node in client.ask(ALL_FIELDS, BRIEF).get("node_addresses", ())}


def _lost_container(client: ApiClient, report: StatusReport, start: str, destination: str | None) -> str | None:
    """Return the end that is the name of a disconnected container of this host, and of nothing else in the mesh."""
    names = {pod.pod for pod in report.pods if pod.is_disconnected}
    ends = (end for end in (start, destination) if end and end in names)
    return next((end for end in ends if not names_called(ask_names(client, end), end, domain=domain_of(report))), None)


def _explain_connection(
    client: ApiClient,
    report: StatusReport,
    start: str,
    destination: str | None,
    port: tuple[str, int | None] | None,
    *,
    other: ApiClient | None,
    agent_of: Callable[[str], ApiClient | None],
    node_labels: Labels,
    family: int | None,
    name: str | None = None,
) -> list[str]:
    """Explain the connection from `start` to a single destination.

    `name` is the DNS name that the client uses for the destination, which policy rules with domains can match.
    `family` is the address family that the user asked about, or None for both.
    """
    if destination is None and report.routes and _route_to(report, ask_names(client, start), start):
        start, destination = report.agent.name, start
    destination = destination or next(peer.name for peer in report.peers if peer.ourselves)
    names = ask_names(client, start, destination)
    start, destination = (_peer_or_text(report, names, text) for text in (start, destination))
    route, address = _route_to(report, names, destination), _outside_address(report, names, destination)
    route = None if route is None or address in tunnelled_nodes(client) else route
    sentences: list[str] = []
    if port is not None:
        protocol, number = port
        query = ConnectionRequest(
            client=_address(report, start),
            server=_address(report, destination),
            protocol=protocol,
            port=number,
            name=name,
            node_labels=node_labels,
        )
        # Only the gateway that the packets pass can tell whether its own address is closed to them.
        gateways = (peer.nickname or peer.name for peer in report.peers if route and peer.name == route.peer)
        deciding = next(map(agent_of, gateways), None) if route else other
        evaluation, differences = _evaluate_families(client, query, other=deciding, family=family)
        lines = evaluation.egress.line("egress"), evaluation.ingress.line("ingress"), *differences, *evaluation.notes
        sentences += map(printable, lines)
        if not evaluation.in_mesh and route is None:
            server = address or evaluation.address
            if server and evaluation.egress.allowed:
                sentences = needs_hairpin(client, report, start, ip_address(server)) + sentences
            sentences += _uplink_notes(report, server) if evaluation.ingress.allowed is None else ()
            return [*sentences, *_obstacles(client, report, start, address, port)]
    elif address and route is None and not _is_in_mesh(report, address) and is_device(client, start):
        raise UserError(
            f"{address} is outside the mesh", remedy=f"add a port, such as tcp/443, to see whether {start} may connect"
        )
    display_names: dict[str, str] = {}
    ends = [_resolve_end(client, report, start, display_names)]
    if route is not None:
        sentences += _through_route(client, report, ends[0], route, address)
        # Add a warning if the connection's source is missing, lacks IPv6 or is an external device. UserError means that
        # the source is outside the mesh, where this cannot be checked.
        with suppress(UserError):
            sentences += map(
                printable, filter(None, [_end_warning(client, report, ends[0], is_ipv6=":" in route.network)])
            )
        is_local = not address or any(ip_address(address) in ip_network(part) for part in route.exceptions)
        gateway = next((peer for peer in report.peers if peer.name == route.peer and not is_local), None)
        other = agent_of(gateway.nickname or gateway.name) if gateway else None
        return [
            *sentences,
            *_obstacles(client, report, ends[0], address, port, other=other, gateway=gateway, route=route),
        ]
    try:
        ends.append(_resolve_end(client, report, destination, display_names))
    except UserError as error:
        if "." not in destination or not destination.rstrip(".").rpartition(".")[2].isalpha():
            raise
        raise UserError(error.sentence, remedy=f"{error.remedy}; for a domain, add a port, such as tcp/443") from error
    outside = [end for end in ends if end in display_names and ip_address(end) not in ip_network(report.ipam.range)]
    if outside:
        return [
            printable(f"{end} ({display_names[end]}) is outside the mesh, so no tunnel leads there") for end in outside
        ]
    sentences += why(report, *ends, names=display_names)
    is_ipv6 = any(":" in end for end in ends)
    missing = (_end_warning(client, report, end, is_ipv6=is_ipv6) for end in dict.fromkeys(ends))
    sentences += map(printable, filter(None, missing))
    obstacles = _obstacles(client, report, ends[0], ends[1], port, other=other)
    if family is None and (both := dual_stack_ends(client, *(_address(report, end) for end in ends))):
        obstacles = compare_obstacles(obstacles, _obstacles(client, report, ends[0], both[6][1], port, other=other))
    return [*sentences, *obstacles]


def _uplink_notes(report: StatusReport, address: str | None) -> list[str]:
    """Return a sentence if policies name hosts, and the address is the endpoint of another host."""
    if address is None or report.policy is None or not report.policy.mesh_file_names_hosts:
        return []
    direct = (peer for peer in report.peers if peer.via == "direct" and peer.endpoint)
    hosts = [peer.host for peer in direct if str(peer.endpoint).rpartition(":")[0].strip("[]") == address]
    return [printable(f"{address} leads to the uplink of {host}, where no policy applies") for host in hosts[:1]]


def _typed_family(start: str, destination: str | None) -> int | None:
    """Return the address family that the arguments fix, or None if the destination is a name with both families."""
    if ":" in start:
        return 6
    with suppress(ValueError):
        return ip_address(destination or "").version
    return None


def _evaluate_families(
    client: ApiClient, query: ConnectionRequest, *, other: ApiClient | None, family: int | None
) -> tuple[Evaluation, list[str]]:
    """Return the policies' verdicts, and sentences about the other address family if its verdicts differ."""
    evaluation = _evaluate(client, query, other=other)
    ends = dual_stack_ends(client, query.client, query.server) if evaluation.in_mesh else {}
    if not ends:
        return evaluation, []
    evaluations = {4: evaluation}
    for version in (4, 6) if family == 6 else (6,):
        in_family = replace(query, client=ends[version][0], server=ends[version][1])
        evaluations[version] = _evaluate(client, in_family, other=other)
    return compare_policies(evaluations, ends, asked=family)


def _evaluate(client: ApiClient, query: ConnectionRequest, *, other: ApiClient | None) -> Evaluation:
    evaluation = client.ask(EVALUATE, query)
    if evaluation.may_be_published:
        with suppress(UserError):
            if other is not None and not (answer := other.ask(EVALUATE, query)).may_be_published:
                # If both hosts allow it, this one has the better reason, for example that the other's release is older.
                is_confirmed = evaluation.ingress.allowed and answer.ingress.allowed
                return evaluation if is_confirmed else replace(evaluation, ingress=answer.ingress)
        note = _MAY_BE_CLOSED if evaluation.ingress.allowed else _MAY_BE_OPEN
        return replace(evaluation, notes=(*evaluation.notes, note))
    if evaluation.ingress.allowed is not None or other is None:
        return evaluation
    try:
        ingress = other.ask(EVALUATE, query).ingress
    except UserError as error:
        ingress = replace(evaluation.ingress, remedy=f"that host does not answer: {error}")
    return replace(evaluation, ingress=ingress)


def _is_in_mesh(report: StatusReport, address: str) -> bool:
    ranges = filter(None, (report.ipam.range, report.ipam.ipv6_range))
    return any(ip_address(address) in ip_network(network) for network in ranges)


def _overlaps(client: ApiClient, *ends: str | None) -> list[str]:
    """Return a sentence for each end that is an address both in the mesh's range and in this host's own networks."""
    sentences: list[str] = []
    for end in filter(None, ends):
        # ValueError means that the end is a name.
        with suppress(ValueError):
            answer = client.ask(OVERLAP, OverlapQuery(str(ip_address(end))))
            sentences += answer
    return [printable(sentence) for sentence in sentences]


def _transit(client: ApiClient, start: str, destination: str) -> list[str]:
    """Return a sentence if the ends are addresses in two of this host's networks, and it does not route for them."""
    # ValueError means that an end is a name.
    with suppress(ValueError):
        if ip_address(start).version == ip_address(destination).version:
            query = ObstacleQuery(client=start, server=destination, protocol="", port=0)
            return [printable(sentence) for sentence in client.ask(TRANSIT, query)]
    return []


def _explain_replicas(name: str, resolution: Resolution, explained: Callable[[str], list[str]]) -> list[str]:
    """Explain the connection to each of the pods or containers to which a DNS name resolves.

    `explained` returns the sentences for one address.
    """
    addresses, sentences = list(resolution.replicas), []
    if len(addresses) == 1 and not resolution.is_service:
        return explained(addresses[0])
    for address in addresses[:BACKENDS_MAX]:
        sentences.append(printable(f"{name} leads to {resolution.replicas[address]}"))
        sentences += [f"  {sentence}" for sentence in explained(address)]
    if rest := addresses[BACKENDS_MAX:]:
        sentences.append(f"it leads to {len(rest)} more, such as {rest[0]}; ask about them by address")
    return sentences


def _obstacles(
    client: ApiClient,
    report: StatusReport,
    start: str,
    destination: str | None,
    port: tuple[str, int | None] | None,
    *,
    other: ApiClient | None = None,
    gateway: PeerStatus | None = None,
    route: RouteStatus | None = None,
) -> list[str]:
    """Return sentences about the firewalls, host settings and device configuration that can block the packets.

    `other` is the agent on the destination's host, or on the `gateway`.
    """
    try:
        start = _address(report, _resolve_end(client, report, start, {}))
        source = find_peer(report, start)
        if destination is None:
            return device_notes(client, start, None)
        server = ip_address(_address(report, destination))
    except (UserError, ValueError):
        return []
    protocol, number = port or ("", None)
    query = ObstacleQuery(
        client=_in_family(report, start, server), server=str(server), protocol=protocol, port=number or 0
    )
    target = None
    with suppress(UserError):
        target = find_peer(report, str(server))
    sentences, is_answered = device_notes(client, start, server), False
    sentences += device_notes(other, start, server) if other else ()
    # Another host's packets to the outside need not pass this host, even if it is one of their gateways.
    is_involved = source.ourselves or target is not None
    for agent in filter(None, (client, other) if is_involved else ()):
        # If the other host does not answer, what it has stated about its firewalls is used instead.
        with suppress(UserError):
            answer = agent.ask(OBSTACLES, query)
            sentences += answer
            is_answered = agent is other
    # Another host may use any gateway of the route.
    gateways = route.peers if route and not source.ourselves else (gateway and gateway.name,)
    crossed = [(peer, {"gateway", "input"}) for peer in report.peers if peer.name in gateways]
    if target is not None:
        crossed.append((target, {"input" if str(server) in target.addresses else "forward"}))
    crossed = [] if is_answered else crossed
    crossed.append((source, {"output" if start in source.addresses else "forward"}))
    for peer, kinds in crossed if port else ():
        stated = client.ask(STATED, HostQuery(peer=peer.name))
        # Most firewalls close the host's own ports, so assume that of a host that states nothing.
        if not (peer.ourselves and is_involved) and kinds & set(stated if "checked" in stated else ["input"]):
            name = peer.display_name
            sentences.append(
                f"this host does not know the firewall of {name}; run the same command there, or with `--on all`"
                if is_involved
                else f"a firewall on {name} may drop the packets; run the same command with `--on all`"
            )
    sentences += (
        f"this host may drop the packets: {problem}" for problem in report.problems if problem.code in _DROPPING
    )
    return [printable(sentence) for sentence in dict.fromkeys(sentences)]


def _in_family(report: StatusReport, text: str, server: IPAddress) -> str:
    """Given a pod's or host's mesh address (`text`), return its IPv4 or IPv6 address, whichever matches `server`."""
    ipv4 = IPv4Address(ip_address(text).packed[-4:])
    if server.version == 4 or not report.ipam.ipv6_range:
        return str(ipv4)
    return str(ip_address(ip_network(report.ipam.ipv6_range)[0].packed[:-4] + ipv4.packed))


def _outside_address(report: StatusReport, names: Sequence[NameStatus], text: str) -> str | None:
    """Return the IP address for `text`, which may be an address or a DNS name in the mesh. Return None for any other
    name.
    """
    named = names_called(names, text, domain=domain_of(report))
    with suppress(ValueError):
        return str(ip_address(named[0].addresses[0] if named else text))
    return None


def _route_to(report: StatusReport, names: Sequence[NameStatus], text: str) -> RouteStatus | None:
    """Return the route that leads to `text`, which is an IP address or a DNS name in the mesh, or None if there is
    none.
    """
    address = _outside_address(report, names, text)
    return next(
        (route for route in report.routes if address and ip_address(address) in ip_network(route.network)), None
    )


def _through_route(
    client: ApiClient, report: StatusReport, start: str, route: RouteStatus, address: str | None
) -> list[str]:
    try:
        host = find_peer(report, start)
    except UserError:
        return [f"the route to {route.network} serves only the hosts and pods of the mesh"]
    if not host.ourselves:
        name = host.display_name
        if route.network in client.ask(STATED, HostQuery(peer=host.name)):
            return [f"{name} reports a working route to {route.network}"]
        return [f"{name} decides by its own routes; run the same command there, or with `--on all`"]
    for part in route.exceptions:
        if address and ip_address(address) in ip_network(part):
            return [f"the route to {route.network} leaves out {part}, so packets follow the routes of this host"]
    return [printable(str(route)), *(why(report, host.name, route.peer) if route.peer else ())]


def _end_warning(client: ApiClient, report: StatusReport, end: str, *, is_ipv6: bool) -> str | None:
    """Return a warning about the source or destination of a connection, or None if there is nothing to warn about.

    `end` is a peer or a mesh address. A warning is returned if no pod has the address, if the connection needs IPv6 and
    the pod has no IPv6 address, or if the address belongs to an external device such as a laptop.
    """
    peer = find_peer(report, end)
    if not peer.ourselves and peer.tunnel != "live":
        # Without a live tunnel, the agent does not list the peer's pods, so it cannot tell whether any has this
        # address. The explanation of the path already says that the peer does not answer.
        return None
    text = _address(report, end)
    try:
        address = str(IPv4Address(ip_address(text).packed[-4:]))
    except ValueError:
        # `end` names a peer that has no mesh address yet, so there is no address to check.
        return None
    users = [name for name in ask_names(client, address) if name.kind != "custom" and address in name.addresses]
    if users and DEVICE_LABEL in users[0].labels:
        has_ipv6 = len(users[0].addresses) > 1
        if is_ipv6 and not has_ipv6:
            return f"{users[0].name} is a device without IPv6, so packets do not arrive"
        return (
            f"{users[0].name} is a device that connects through {peer.host}, and reaches a host only as far as a "
            "policy for that host allows; packets arrive only while it is connected"
            + ("" if peer.ourselves else ", which `weavemesh device list` shows there")
        )
    if users:
        has_ipv6 = text in users[0].addresses if ":" in text else len(users[0].addresses) > 1
        lacking = text if ":" in text else "an IPv6 address"
        return (
            f"{users[0].name} does not have {lacking}, so packets do not arrive" if is_ipv6 and not has_ipv6 else None
        )
    if address in peer.addresses:
        return None
    if peer.ourselves:
        ident = client.ask(LOOKUP, LookupRequest(subject=address)).ident
        if ident == EXPOSED_IDENT:
            return None
        if ident is None:
            return f"nothing has the address {text}, so packets do not arrive"
    return (
        f"{peer.display_name} reports no running pod or container at {text}, so packets "
        "do not arrive, unless the address is from `weavemesh expose` or `weavemesh ipam allocate`"
    )


def _peer_or_text(report: StatusReport, names: Sequence[NameStatus], text: str) -> str:
    """If the user's argument `text` names exactly one host, return that host's peer name. Otherwise return `text`.

    Hosts are looked up in the status report, because the mesh's DNS entries (`names`) do not include unreachable hosts.
    """
    peers = peers_called(report, text)
    if len(peers) > 1:
        peers = [peer for peer in own_cluster(report) if peer in peers]
    is_other = any(name.kind != "host" for name in names_called(names, text, domain=domain_of(report)))
    return peers[0].name if len(peers) == 1 and not is_other else text


def _address(report: StatusReport, text: str) -> str:
    """Return the mesh address of the peer with this name or nickname, or else the text unchanged."""
    named = [peer for peer in peers_called(report, text) if text in (peer.name, peer.nickname)]
    return next((peer.addresses[0] for peer in named if peer.addresses), text)


def _resolve_end(client: ApiClient, report: StatusReport, text: str, names: dict[str, str]) -> str:
    """Resolve the source or destination that the user typed to an address, and store its display name in `names`.

    If `text` is a peer's name or nickname, or an IPv6 address, it is returned as it is. Raises UserError if the agent
    cannot resolve it.
    """
    if ":" in text or any(text in (peer.name, peer.nickname) for peer in report.peers):
        return text
    holder = client.ask(LOOKUP, LookupRequest(subject=text))
    if holder.name is not None or text != holder.address:
        names[holder.address] = holder.name or text
    return holder.address
