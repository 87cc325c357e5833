"""Explains paths and NAT types in prose, for `weavemesh why` and `weavemesh netcheck`.

A status report has full details of this host's own paths. For other pairs of peers, it lists only indirect paths.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address, ip_address, ip_network
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import display_name, duration, printable, round_trip
from weavemesh.base.host_port import split_address
from weavemesh.mesh.directory.names import host_names, relative
from weavemesh.mesh.peers.codes import PROXY_FAILED, PROXY_INTERCEPTS
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.namesakes import is_running, is_silent, yielding_peers
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import LocalStatus

_OVER_TCP: Final = (
    "the path uses TCP because UDP is blocked or lossy; packets stay encrypted, but the agents must carry them"
)


def why(report: StatusReport, start_text: str, end_text: str, *, names: Mapping[str, str] = {}) -> list[str]:
    """Return sentences that explain the path between two ends.

    Each end is a peer's nickname or name, or the address of a host or pod. `names` maps addresses to display names.
    Raises UserError if an end is unknown or ambiguous.
    """
    start, end = find_peer(report, start_text), find_peer(report, end_text)
    for text, peer in ((start_text, start), (end_text, end)):
        if _is_disconnected(report, text, peer):
            name = f" ({printable(names[text])})" if text in names else ""
            cause = "the lease of this ephemeral host ran out"
            return [f"{text}{name} is disconnected because {cause}, so packets do not arrive; see `weavemesh status`"]
    sentences = [_location(start_text, start, names), _location(end_text, end, names)]
    if start.name == end.name:
        sentences.append(f"both are on {start.display_name}, so their packets do not leave that host")
        if not start.ourselves and not start.reachable:
            sentences.append(f"{start.display_name} is unreachable; if it is down, packets do not arrive")
    elif start.ourselves or end.ourselves:
        sentences += _own_path(report, end if start.ourselves else start)
    else:
        sentences += _reported_path(report, start, end)
    return [sentence for sentence in sentences if sentence]


def netcheck(report: StatusReport) -> list[str]:
    """Return the output of `weavemesh netcheck`: this host's addresses as other peers see them, and its type of NAT."""
    names = {peer.name: peer.display_name for peer in report.peers}
    departed = departed_peers(report.peers, report.ipam)
    others = [peer for peer in report.peers if not peer.ourselves and peer.name not in departed]
    reached = {peer.name: peer.via for peer in others if peer.via is not None and peer.tunnel == "live"}
    over_udp = {peer.name for peer in others if peer.name in reached and peer.transport != "tcp"}
    seen = [sighting for sighting in report.router.seen_as if sighting.peer in over_udp]
    own = report.router.own_endpoints
    sentences = [f"this host's own addresses: {', '.join(own) or 'none that others can reach'}"]
    sentences += [
        f"{names.get(sighting.peer, sighting.peer)} sees this host at {sighting.endpoint}" for sighting in seen
    ]
    over_tcp = len(reached) - len(over_udp)
    if over_tcp and not over_udp:
        sentences.append("no host answers this host's UDP packets, so a firewall probably blocks UDP, here or there")
    else:
        sentences.append(
            _conclusion(own, [sighting.endpoint for sighting in seen], peers=len(others), reached=len(reached))
        )
    sentences += _proxy_failure(report, others)
    direct = sum(via == "direct" for via in reached.values())
    if others:
        rest = f", {len(others) - len(reached)} not at all" if len(reached) < len(others) else ""
        sentences.append(
            f"{direct} of {len(others)} hosts are reached directly, {len(reached) - direct} through a relay{rest}"
        )
    if over_tcp:
        sentences.append(f"{over_tcp} of these paths {'uses' if over_tcp == 1 else 'use'} TCP instead of UDP")
    for stream in report.router.streams:
        if stream.is_needed and stream.peer in reached:
            sentences.append(
                f"a TCP connection with {names.get(stream.peer, stream.peer)} at {stream.address} carries packets"
            )
    for pair in report.router.relayed:
        sentences.append(
            f"this host is a relay for {names.get(pair.one, pair.one)} and {names.get(pair.other, pair.other)}: "
            f"{pair.packets} packets, {pair.octets} bytes"
        )
    sentences += _old_wireguard_go(report)
    return [printable(sentence) for sentence in sentences]


def _old_wireguard_go(report: StatusReport) -> list[str]:
    """Say what a newer wireguard-go would bring. The old process outlives every upgrade, so it must be replaced."""
    if report.encryption.userspace_offload is not False:
        return []
    if report.workload == "pod":
        remedy = "delete this node's pod of weavemesh-wireguard to get it"
    elif any(peer.endpoint and peer.endpoint.startswith("[") for peer in report.peers):
        # Except in the image, newer versions lose packets to IPv6 endpoints while they also send to IPv4 endpoints.
        return []
    else:
        remedy = f"install its latest release, then run `ip link del {report.agent.interface}`"
    return [f"wireguard-go is old, and a newer one is several times as fast; {remedy}"]


def _proxy_failure(report: StatusReport, peers: Sequence[PeerStatus]) -> list[str]:
    """Return a sentence if the HTTP proxy keeps this host from the whole mesh, or from one of `peers`."""
    is_alone = not any(peer.reachable for peer in report.peers if not peer.ourselves)
    lost = {peer.name: peer.dial_problem for peer in peers if not peer.reachable}
    problems = [target.problem for target in report.router.targets if is_alone or target.peer in lost]
    for problem in (*problems, *lost.values()):
        if problem and problem.code in (PROXY_FAILED.name, PROXY_INTERCEPTS.name):
            return [printable(str(problem))]
    return []


def _conclusion(own: Sequence[str], seen: Sequence[str], *, peers: int, reached: int) -> str:
    """Return a sentence that classifies this host's NAT. `seen` holds the endpoint that each other host observes."""
    if not seen:
        if reached:
            return "no host that answers has told at which address it sees this host, so the type of NAT is unknown"
        if not peers:
            return "there is no other host yet, so the type of NAT is unknown"
        return "no host answers this host's packets: a firewall may block UDP, or the other agents are down"
    # Ignore peers that see this host's untranslated address. They are on the same network, and reveal nothing about
    # NAT.
    translated = Counter(endpoint for endpoint in seen if endpoint not in own)
    if not translated:
        return "this host is not behind a NAT"
    # A NAT is symmetric only if peers see this host at different ports of the same address. Different addresses can
    # come from several uplinks or nested NATs.
    ports_by_address = Counter(split_address(endpoint)[0] for endpoint in translated)
    if max(ports_by_address.values()) > 1:
        return (
            "this host is behind a symmetric NAT, so it needs a relay to reach hosts behind symmetric or "
            "port-restricted NATs"
        )
    if max(translated.values()) == 1:
        return "this host is behind a NAT; its type is known when a second host sees this host at the same address"
    return "this host is behind a NAT that allows direct paths to most hosts"


def _own_path(report: StatusReport, peer: PeerStatus) -> list[str]:
    name = peer.display_name
    figures = [] if peer.path_since_s is None else [f"in use for {duration(peer.path_since_s)}"]
    if peer.rtt_ms is not None:
        figures.append(f"round-trip time {round_trip(peer.rtt_ms)}")
    if peer.loss is not None:
        figures.append(f"loss {100 * peer.loss:.0f} %")
    if peer.mtu is not None:
        figures.append(f"packets of up to {peer.mtu} bytes{'' if peer.mtu_proven else ', not measured yet'}")
    details = f" ({', '.join(figures)})" if figures else ""
    if peer.via is None:
        sentences = [f"no path to {name} {'works now' if peer.tunnel == 'silent' else 'has been found yet'}"]
    elif peer.via == "direct":
        sentences = [f"packets to {name} go directly to {peer.endpoint}{details}"]
    else:
        relay = next((known.display_name for known in report.peers if known.name == peer.via), peer.via)
        sentences = [
            f"packets to {name} go through the relay {relay} at {peer.endpoint}, which cannot decrypt them{details}"
        ]
    if peer.transport == "tcp":
        sentences.append(_OVER_TCP)
    if peer.why_not_direct:
        sentences.append(f"there is no direct path{' over UDP' * (peer.transport == 'tcp')}: {peer.why_not_direct}")
    if peer.why_no_stream and peer.firewall_drop is None:
        sentences.append(f"there is no tunnel over TCP either: {peer.why_no_stream}")
    if peer.agent_is_stopped:
        return [f"the tunnel to {name} works, but its agent does not answer, so it learns of no change in the mesh"]
    return sentences + _tunnel_faults(report, peer)


def _tunnel_faults(report: StatusReport, peer: PeerStatus) -> list[str]:
    sentences = []
    if peer.tunnel != "live":
        sentences.append("the tunnel does not answer, so packets are lost")
    if peer.firewall_drop is not None:
        sentences.append(peer.firewall_drop)
    elif peer.tunnel != "live" and peer.direct_loss == 1 and not peer.why_not_direct:
        sentences.append("its UDP port is open, but WireGuard's packets are dropped")
    if peer.is_lossy:
        sentences.append("the path loses many packets; a better one is sought while it carries traffic")
    if peer.name in yielding_peers([peer], report.ipam):
        sentences.append(
            "that host is ephemeral and silent" if peer.is_ephemeral else "that host was removed from the mesh"
        )
    elif not peer.reachable:
        sentences.append("its agent is unreachable, so it cannot help to find a path")
        sentences += _proxy_failure(report, [peer])
    return sentences


def _reported_path(report: StatusReport, start: PeerStatus, end: PeerStatus) -> list[str]:
    names = {peer.name: peer.display_name for peer in report.peers}
    paths = [path for path in report.router.indirect if {path.origin, path.peer} == {start.name, end.name}]
    if lost := [peer for peer in (start, end) if not peer.reachable]:
        return [
            f"the path between them is unknown, because {peer.display_name} is unreachable; "
            "if it is down or cut off, packets do not arrive"
            for peer in lost
        ]
    over_tcp = [_OVER_TCP] if start.name in end.tcp_paths or end.name in start.tcp_paths else []
    if not paths and over_tcp:
        return [f"packets go directly between {start.display_name} and {end.display_name}", *over_tcp]
    if not paths:
        return [
            f"packets go directly, because neither {start.display_name} nor {end.display_name} reports another path"
        ]
    return [
        f"{names[path.origin]} reports: packets to {names[path.peer]} "
        + (
            "have no path, so they do not arrive"
            if path.relay is None
            else f"go through the relay {names.get(path.relay, path.relay)}"
        )
        + f"; there is no direct path: {path.reason}"
        for path in paths
    ] + over_tcp


def find_peer(report: StatusReport, text: str) -> PeerStatus:
    """Return the peer with this nickname or name, or the peer that owns this address.

    Raises UserError if no peer matches, or if several peers have the name.
    """
    named = peers_called(report, text)
    named = [peer for peer in named if text in (peer.name, peer.nickname)] or named
    if len(named) > 1:
        raise UserError(f"{len(named)} hosts are called {text}", remedy=_ambiguity_remedy(named))
    if named:
        return named[0]
    try:
        address = ip_address(text)
    except ValueError:
        raise UserError(
            f"no host is called {text}",
            remedy=f"use a name from `weavemesh status peers`, or the address of a {report.workload}",
        ) from None
    if report.ipam.ipv6_range and address in ip_network(report.ipam.ipv6_range):
        address = IPv4Address(int(address) & 0xFFFFFFFF)
    for peer in report.peers:
        if text in peer.addresses or any(address in ip_network(block) for block in peer.owned):
            return peer
    remedy = "run `weavemesh status ipam` to see the owners, or `weavemesh status` if a route should lead there"
    raise UserError(f"no host owns {text}", remedy=remedy)


def _ambiguity_remedy(namesakes: Sequence[PeerStatus]) -> str:
    running = [peer for peer in namesakes if is_running(peer)]
    silent = [peer for peer in namesakes if is_silent(peer)]
    if len(namesakes) == 2 and running and silent:
        return (
            f"use {running[0].name} for the one that runs; if it has replaced the other, run "
            f"`weavemesh rmpeer {silent[0].name}`"
        )
    return "use the ID from `weavemesh status peers`"


def peers_called(report: StatusReport, text: str) -> list[PeerStatus]:
    """Return the peers that have this ID, nickname or DNS name, including unreachable peers.

    A removed host counts only if no other host has the name, or if `text` is its ID.
    """
    name = relative(text, domain_of(report))
    named = [
        peer
        for peer in report.peers
        if text == peer.nickname or name in host_names(peer.name, peer.nickname, peer.cluster)
    ]
    yielding = yielding_peers(named, report.ipam)
    return [peer for peer in named if peer.name == name or peer.name not in yielding] or named


def own_cluster(report: StatusReport) -> list[PeerStatus]:
    """Return all peers except the nodes of other Kubernetes clusters, whose names may clash with local nodes."""
    own = next((peer.cluster for peer in report.peers if peer.ourselves), None)
    return [peer for peer in report.peers if own is None or peer.cluster in (None, own)]


def distinct_names(report: StatusReport) -> dict[str, str]:
    """Map each peer name to a unique display name: the nickname, with the ID if it is shared or the host is removed."""
    yielding = yielding_peers(report.peers, report.ipam)
    uses = Counter(peer.host for peer in report.peers if peer.name not in yielding)
    names = {}
    for peer in report.peers:
        is_unique = bool(peer.host) and peer.name not in yielding and uses[peer.host] == 1
        names[peer.name] = peer.host if is_unique else display_name(nickname=peer.host, name=peer.name)
    return names


def domain_of(report: StatusReport | LocalStatus) -> str | None:
    """Return the mesh's DNS domain, or None if this host does not run the DNS server."""
    return None if report.dns is None else report.dns.domain


def _is_disconnected(report: StatusReport, text: str, peer: PeerStatus) -> bool:
    """Return whether an end, which is on `peer`, has an address that this ephemeral host may not use."""
    try:
        address = IPv4Address(ip_address(text).packed[-4:])
    except ValueError:
        return peer.ourselves and any(address in report.ipam.disconnected for address in peer.addresses)
    return peer.ourselves and str(address) in report.ipam.disconnected


def _location(text: str, peer: PeerStatus, names: Mapping[str, str]) -> str:
    if text in (peer.name, peer.nickname):
        return ""
    name = f" ({printable(names[text])})" if text in names else ""
    return f"{text}{name} is on {peer.display_name}"
