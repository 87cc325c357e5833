"""Builds the sections of a status report from the state of the agent's components and of the kernel.

`weavemesh.operations.status.diagnose` then derives the problems from these sections.
"""

from collections.abc import Callable, Collection, Container, Iterator, Mapping
from ipaddress import IPv4Address, IPv4Network, IPv6Network

from msgspec import Struct

from gossip import LinkView, PeerName, PeerView, Reason, TargetPhase, TargetView
from ipam_crdt import IpamStatus as RingStatus
from ipam_crdt import Owner
from weavemesh.base.formatting import printable
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.types import PublicKey
from weavemesh.containers.pods.display_names import display_name_of
from weavemesh.containers.pods.model import PodLink
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.identity import wireguard_key_of
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.mesh.connectivity.events import PathView
from weavemesh.mesh.connectivity.liveness.absence import has_vanished
from weavemesh.mesh.connectivity.probing.path_mtu import PathMtus
from weavemesh.mesh.connectivity.probing.tunnel_prober import TunnelHealth
from weavemesh.mesh.connectivity.streams.streams import Streams
from weavemesh.mesh.control.address_pool import problem_of
from weavemesh.mesh.control.codes import OTHER_RANGE
from weavemesh.mesh.directory.places import Places
from weavemesh.mesh.peers.clones import Clones
from weavemesh.mesh.peers.codes import PROXY_FAILED
from weavemesh.mesh.peers.ipv6 import embedded_address, embedded_network
from weavemesh.mesh.peers.peer import is_stream_address
from weavemesh.mesh.peers.summary import Summary
from weavemesh.mesh.peers.table import link_host
from weavemesh.operations.status import report as status_report
from weavemesh.operations.status.codes import TARGET_UNREACHABLE
from weavemesh.operations.status.ranking import Ranking

TARGET_STATES: Mapping[TargetPhase, status_report.TargetState] = {
    TargetPhase.WAITING: "retrying",
    TargetPhase.DIALLING: "connecting",
    TargetPhase.LINKED: "connected",
    TargetPhase.REACHED: "reached",
    TargetPhase.OURSELVES: "ourselves",
}


class StatusInputs(Struct, frozen=True, kw_only=True):
    """A snapshot of the agent's components, from which a status report is built."""

    now: float
    """The current time on the monotonic clock, in seconds."""
    unix_now: float
    peers: tuple[PeerView, ...]
    """All known peers, starting with this host."""
    summaries: Mapping[str, Summary]
    """The information that each peer publishes in its record, by peer name. Peers with invalid data are omitted."""
    ranking: Ranking
    placed: Collection[str]
    """The peers that own blocks and are eligible for a tunnel. If there are too many unproven peers, some are omitted.
    """
    links: tuple[LinkView, ...]
    targets: tuple[TargetView, ...]
    tunnels: Mapping[PublicKey, ObservedPeer]
    """The peers that are configured on the tunnel device, by WireGuard key."""
    health: Callable[[str], TunnelHealth | None]
    """Returns the health of the tunnel to the named peer."""
    path: Callable[[str], PathView | None]
    """Returns the current path to the named peer."""
    mtus: PathMtus
    """The path MTU of each tunnel."""
    ring: RingStatus
    ula: IPv6Network | None
    own_address: IPv4Address | None
    """This host's mesh address, which its own record may not contain yet."""
    nicknames: Mapping[str, str]
    """The nickname of each peer by peer name, including some peers that were removed."""
    clones: Clones
    secrets: AcceptedSecrets
    stopped: Container[str] = ()
    """The peers whose tunnels work although their agents are slow or stopped."""
    dormant: Container[str] = ()
    """The peers that have been absent for so long that their tunnels are rarely or never probed."""
    seen_before_start: Callable[[PeerName], float | None] = lambda _: None
    """Returns the Unix time of the last sign of a peer that this run of the agent has not seen, and otherwise None."""
    streams: Streams | None = None
    is_brief: bool = False
    """True for a brief report, which omits the details that are listed in `weavemesh.operations.status.report`."""

    def has_details(self, peer: str) -> bool:
        """Return whether the status report includes this peer's key, path, place, MTU, blocks and IPv6 address.

        A full report does so for all peers, and a brief report only for the proven peers and a few unproven ones.
        """
        return not self.is_brief or peer in self.ranking.foremost


def peer_statuses(inputs: StatusInputs) -> Iterator[status_report.PeerStatus]:
    """Yield the status of each peer, including this host.

    Once there is a ring, unreachable peers that own no addresses are omitted.
    """
    owned = {str(owner.owner): owner.ranges for owner in inputs.ring.owners}
    proven = {name: inputs.summaries[name] for name in inputs.ranking.proven if name in inputs.summaries}
    places = Places(proven)
    for view in inputs.peers:
        if view.reachable or view.name in owned or inputs.ring.ring_id is None:
            yield _peer_status(inputs, view, owned.get(view.name, ()), places)


def _peer_status(
    inputs: StatusInputs, view: PeerView, owned: tuple[IPv4Network, ...], places: Places
) -> status_report.PeerStatus:
    summary = inputs.summaries.get(view.name)
    ourselves = view.hops == 0
    has_details = inputs.has_details(view.name)
    needs_key = has_details or view.name in inputs.placed
    key = wireguard_key_of(view.name, summary.wireguard_proof) if summary and needs_key else None
    tunnel = None if ourselves or key is None else inputs.tunnels.get(key)
    health = None if ourselves else inputs.health(view.name)
    has_path = has_details and not ourselves
    path = inputs.path(view.name) if has_path else None
    state = "none" if ourselves else _tunnel_state(tunnel, health, is_dormant=view.name in inputs.dormant)
    # The path finder keeps its last path until it finds a new one, so the reported path may no longer work.
    is_lost = state == "silent" or (state != "live" and not view.reachable)
    used = None if is_lost else path
    # Take this host's ring ID from the ring itself, because the record that this host publishes lags slightly behind.
    ring_id = inputs.ring.ring_id if ourselves else summary.ring.ring_id if summary and summary.ring else None
    last_seen_s = None if ourselves else _last_seen_s(inputs, view, health)
    # An address that is configured as a target is not also dialled by peer discovery. For an unreachable peer, prefer
    # the error from dialling its target, because that error is more recent.
    of_targets = (target.reason for target in inputs.targets if target.peer == view.name and target.reason)
    dial_failure = view.dial_failure if view.reachable else next(of_targets, view.dial_failure)
    return status_report.PeerStatus(
        name=view.name,
        nickname=summary.nickname if summary else "",
        ourselves=ourselves,
        version=summary.version if summary else None,
        public_key=key.text() if key and has_details else None,
        reachable=view.reachable,
        links=() if inputs.is_brief else view.links,
        link_count=len(view.links),
        via=None if used is None or used.path is None else used.path.via,
        path_since_s=None if used is None else _since(inputs.now, used.since),
        why_not_direct=None if path is None or not path.reason else path.reason,
        loss=health.loss if health else None,
        mtu=inputs.mtus.mtu(view.name, owned) if has_path else None,
        mtu_proven=has_path and inputs.mtus.proven(view.name) is not None,
        datapath=summary.datapath if summary else None,
        endpoint=_endpoint(inputs, tunnel),
        endpoint_source=_endpoint_source(tunnel, view, summary) if has_details else None,
        endpoint_is_nat=has_details and _is_nat(tunnel, summary),
        tunnel=state,
        last_seen_s=last_seen_s,
        last_handshake_s=_since(inputs.unix_now, tunnel.last_handshake) if tunnel else None,
        rtt_ms=_milliseconds(health.rtt_s) if health and not is_lost else None,
        control_rtt_ms=_milliseconds(view.linked.rtt_s) if view.linked else None,
        rx_bytes=tunnel.rx_bytes if tunnel else 0,
        tx_bytes=tunnel.tx_bytes if tunnel else 0,
        owned=tuple(map(str, owned)) if has_details else (),
        addresses=_overlay_addresses(inputs, view, summary, owned),
        problem=inputs.clones.problem(view.name, inputs.now)
        or (_ipv6_problem(summary, inputs.summaries.get(inputs.peers[0].name)) if view.reachable else None),
        secrets=_shared_secrets(inputs, view),
        dial_failure=str(dial_failure) if dial_failure else None,
        dial_problem=_link_problem(dial_failure),
        ring_id=ring_id.hex() if ring_id else None,
        agent_is_stopped=view.name in inputs.stopped,
        found_instead=_namesake_at_address(inputs, view),
        node=summary.node if summary else None,
        is_ephemeral=Owner(view.name) in inputs.ring.ephemeral,
        place=places.of(view.name, summary) if has_details and summary else None,
        uptime_s=_since(inputs.unix_now, summary.started_at) if summary else None,
        proven=view.name in inputs.ranking.proven,
        rank=inputs.ranking.of(view.name),
        foremost=view.name in inputs.ranking.foremost,
        config=summary.config if summary else None,
        transport=None if used is None or used.path is None else used.path.transport,
        tcp_paths=tuple(name for name in (summary and summary.tcp_paths) or () if name in inputs.summaries),
        why_no_stream=_why_no_stream(inputs, view, summary) if path and state != "live" and view.reachable else None,
        port=summary.port if summary else None,
        is_lossy=health is not None and health.is_lossy,
        direct_loss=path.direct_loss if path else None,
        has_vanished=state != "live" and has_vanished(view, last_seen_s),
    )


def _last_seen_s(inputs: StatusInputs, view: PeerView, health: TunnelHealth | None) -> float | None:
    """Return the time since the last sign of a peer's agent, or None if there has been none.

    Gossip and the probes know only this run. They also take a dead host's record for a sign when it first arrives.
    """
    if not view.reachable and (seen_at := inputs.seen_before_start(view.name)) is not None:
        return _since(inputs.unix_now, seen_at)
    answers = [view.last_heard, None if health is None else health.agent_last_seen]
    return _since(inputs.now, max((time for time in answers if time is not None), default=None))


def _namesake_at_address(inputs: StatusInputs, view: PeerView) -> str | None:
    """Return the host of the same name that answers at the address of an unreachable peer, or None.

    Any other host there says nothing about the peer, because private addresses are shared and reassigned.
    """
    if view.reachable or view.found_instead is None:
        return None
    nickname = inputs.nicknames.get(view.name)
    return view.found_instead if nickname == inputs.nicknames.get(view.found_instead) else None


def _endpoint(inputs: StatusInputs, tunnel: ObservedPeer | None) -> str | None:
    """Return the remote "address:port" of a tunnel, or None if it is unknown.

    For a tunnel that uses a stream, WireGuard's endpoint is a local loopback address. The stream's remote address is
    returned instead, because commands use the result to connect to the peer.
    """
    if tunnel is None or tunnel.endpoint is None:
        return None
    if not is_stream_address(tunnel.endpoint.address):
        return tunnel.endpoint.text()
    stream = inputs.streams and inputs.streams.at(tunnel.endpoint.address)
    return stream.connection.remote_address if stream else None


def _why_no_stream(inputs: StatusInputs, view: PeerView, summary: Summary | None) -> str | None:
    if inputs.streams is None or summary is None:
        return None
    if view.name in inputs.streams.by_peer:
        return "a stream is open, but that agent may be paused, or a firewall may drop UDP on the loopback interface"
    failure = inputs.streams.failures.get(view.name)
    return None if failure is None else failure.reason.sentence


def stream_statuses(
    inputs: StatusInputs, needs_stream: Callable[[PeerName, float], bool]
) -> Iterator[status_report.StreamStatus]:
    """Yield the status of each of this host's streams."""
    for peer, stream in sorted(inputs.streams.by_peer.items()) if inputs.streams else ():
        own, theirs = inputs.summaries.get(inputs.peers[0].name), inputs.summaries.get(peer)
        if own is not None and theirs is not None:
            yield status_report.StreamStatus(
                peer=peer,
                address=stream.connection.remote_address,
                outbound=stream.connection.outbound,
                since_s=max(0.0, inputs.now - stream.opened_at),
                is_needed=needs_stream(peer, inputs.now),
                is_expected=own.expects_tcp or theirs.expects_tcp,
                port=theirs.port if stream.connection.outbound else own.port,
            )


def _shared_secrets(inputs: StatusInputs, view: PeerView) -> tuple[str, ...]:
    accepted = inputs.secrets.fingerprints()
    if view.is_member and len(accepted) == 1 and not inputs.has_details(view.name):
        return accepted
    return tuple(secret.fingerprint() for secret in inputs.secrets.shared_with(view.name, view.proofs))


def _ipv6_problem(summary: Summary | None, ours: Summary | None) -> Problem | None:
    if (
        not summary
        or not ours
        or None in (summary.ipv6_range, ours.ipv6_range)
        or summary.ipv6_range == ours.ipv6_range
    ):
        return None
    return OTHER_RANGE(
        f"its --ipalloc-range6 differs from that of this host, so their {WORKLOAD}s have no IPv6 connection",
        remedy="on the host with the wrong one, run `weavemesh reset`, which cuts off its containers, correct "
        "--ipalloc-range6 with `weavemesh set`, and run `weavemesh up HOST`",
    )


def _tunnel_state(
    tunnel: ObservedPeer | None, health: TunnelHealth | None, *, is_dormant: bool
) -> status_report.TunnelState:
    if health is not None and health.is_alive:
        return "live"
    if tunnel is None:
        return "none"
    has_answered = health is not None and health.last_answer is not None
    return "silent" if has_answered or is_dormant else "connecting"


def _endpoint_source(tunnel: ObservedPeer | None, view: PeerView, summary: Summary | None) -> str | None:
    if tunnel is None or tunnel.endpoint is None or summary is None:
        return None
    if is_stream_address(tunnel.endpoint.address):
        return "its stream"
    text = tunnel.endpoint.text()
    if text in summary.advertised:
        return "advertised"
    if text in summary.endpoints:
        return "its own address"
    if text in summary.seen_as:
        return "seen by other hosts"
    if view.linked is not None and link_host(view) == tunnel.endpoint.address:
        return "seen on its link"
    return "learned from its packets"


def _is_nat(tunnel: ObservedPeer | None, summary: Summary | None) -> bool:
    if tunnel is None or tunnel.endpoint is None or summary is None or is_stream_address(tunnel.endpoint.address):
        return False
    return all(own.address != tunnel.endpoint.address for own in summary.own_endpoints())


def _overlay_addresses(
    inputs: StatusInputs, view: PeerView, summary: Summary | None, owned: tuple[IPv4Network, ...]
) -> tuple[str, ...]:
    """Return a peer's own mesh addresses.

    Commands send packets to these addresses, so a peer's claim is accepted only if the peer owns the address.
    """
    address = inputs.own_address if view.hops == 0 else summary.overlay_ipv4 if summary else None
    if address is None or (view.hops != 0 and not any(IPv4Address(address) in block for block in owned)):
        return ()
    if inputs.ula is None or not inputs.has_details(view.name):
        return (str(address),)
    return str(address), str(embedded_address(inputs.ula, IPv4Address(address)))


def connection_statuses(inputs: StatusInputs) -> tuple[status_report.ConnectionStatus, ...]:
    """Return the status of each control link and of each pending attempt to connect to a target."""
    names = inputs.nicknames
    links = tuple(
        status_report.ConnectionStatus(
            outbound=link.outbound,
            address=link.address,
            state="established" if link.established else "pending",
            peer=link.peer,
            nickname=names.get(link.peer),
            rtt_ms=_milliseconds(link.rtt_s),
            since_s=max(0.0, inputs.now - link.opened_at),
            reason=None,
        )
        for link in inputs.links
    )
    attempts = tuple(
        status_report.ConnectionStatus(
            outbound=True,
            address=target.target,
            state="connecting" if target.phase is TargetPhase.DIALLING else "retrying",
            peer=target.peer,
            nickname=names.get(target.peer or ""),
            rtt_ms=None,
            since_s=None,
            reason=str(target.reason) if target.reason else None,
        )
        for target in inputs.targets
        if target.phase in (TargetPhase.WAITING, TargetPhase.DIALLING)
    )
    return links + attempts


def own_endpoints(inputs: StatusInputs) -> tuple[str, ...]:
    """Return the endpoints that this host publishes as its own."""
    summary = inputs.summaries.get(inputs.peers[0].name)
    return summary.endpoints if summary else ()


def indirect_paths(inputs: StatusInputs) -> Iterator[status_report.PathStatus]:
    """Yield each path that a reachable peer reports as relayed or as not working at all.

    Yield nothing if the client has asked for a brief status report.
    """
    return (
        status_report.PathStatus(
            origin=view.name, peer=report.peer, relay=report.relay, reason=printable(report.reason)
        )
        for view in inputs.peers
        if view.reachable and not inputs.is_brief
        for report in view.reports
    )


def target_statuses(inputs: StatusInputs) -> tuple[status_report.TargetStatus, ...]:
    """Return the status of each target, which is an address that this host keeps connecting to.

    A target may be unreachable from this host, for example in the private network of another cloud. It is still
    reported as "reached" if a reachable peer publishes it as an endpoint. That peer must be proven, because a Sybil
    host can claim any address.
    """
    present = {
        endpoint: view.name
        for view in inputs.peers[1:]
        if view.reachable and view.name in inputs.ranking.proven and (summary := inputs.summaries.get(view.name))
        for endpoint in (*summary.endpoints, *summary.advertised)
    }
    return tuple(
        status_report.TargetStatus(
            address=target.target,
            state=TARGET_STATES[target.phase] if target.peer or target.target not in present else "reached",
            peer=target.peer or present.get(str(target.target)),
            reason=str(target.reason) if target.reason else None,
            problem=_link_problem(target.reason),
            retry_in_s=None if target.next_dial_at is None else max(0.0, target.next_dial_at - inputs.now),
        )
        for target in inputs.targets
    )


def ipam_status(
    inputs: StatusInputs, *, waiting_for: str, allocations: Mapping[str, IPv4Address]
) -> status_report.IpamStatus:
    """Return the section of the status report that describes the ring and this host's allocated addresses.

    `waiting_for` says what the agent is waiting for, and is shown instead of "ready" while there is no ring.
    """
    ring = inputs.ring
    names = inputs.nicknames
    size = ring.universe.num_addresses
    ready = ring.ring_id is not None
    disconnected = sorted(address for ident, address in allocations.items() if ident in ring.unusable)
    return status_report.IpamStatus(
        ready=ready,
        status="ready" if ready else waiting_for,
        range=str(ring.universe),
        ipv6_range=str(embedded_network(inputs.ula, ring.universe)) if inputs.ula else None,
        ring_id=ring.ring_id.hex() if ring.ring_id else None,
        entries=tuple(
            status_report.IpamEntry(
                peer=owner.owner,
                nickname=names.get(owner.owner, ""),
                ips=owner.addresses,
                percent=100 * owner.addresses / size,
                active=len(allocations) if owner.owner == Owner(inputs.peers[0].name) else None,
                reachable=owner.reachable,
                ranges=tuple(map(str, owner.ranges)) if inputs.has_details(owner.owner) else (),
                range_count=len(owner.ranges),
                free=owner.free,
                is_ephemeral=owner.owner in ring.ephemeral,
            )
            for owner in ring.owners
        ),
        active=tuple(str(address) for address in sorted(allocations.values())),
        pending=tuple(
            status_report.IpamPending(
                ident=waiting.ident,
                reason=str(problem_of(waiting.reason)),
                problem=problem_of(waiting.reason),
                waiting_s=0.0,
                claims=None if waiting.address is None else str(waiting.address),
                title=display_name_of(waiting.ident),
            )
            for waiting in ring.pending
        ),
        findings=tuple(map(problem_of, ring.findings)),
        gone=tuple(
            status_report.IpamGone(peer=peer, nickname=names.get(peer, ""), free_in_s=free_in_s)
            for peer, free_in_s in ring.gone.items()
        ),
        has_left=ring.has_left,
        awaited=ring.awaited,
        disconnected=tuple(map(str, disconnected)),
    )


def pod_statuses(
    allocations: Mapping[str, IPv4Address],
    links: Mapping[str, PodLink],
    names: Mapping[str, str],
    *,
    ula: IPv6Network | None,
    without_ipv6: Collection[str] = (),
) -> tuple[PodStatus, ...]:
    """Return the status of each pod on this host that has an address, either allocated or found on its interface.

    `names` supplies the names of pods without an interface: stopped containers, and containers of other CNI plugins.
    """
    used = {ident: link.ipv4 for ident, link in links.items() if link.ipv4}
    names = {**names, **{ident: link.label for ident, link in links.items()}}
    return tuple(
        PodStatus(
            ident=ident,
            pod=names.get(ident) or None,
            addresses=(str(address), str(embedded_address(ula, address)))
            if ula and ident not in without_ipv6
            else (str(address),),
            host_interface=links[ident].host_ifname if ident in links else "none",
        )
        for ident, address in {**used, **allocations}.items()
    )


def _link_problem(reason: Reason | None) -> Problem | None:
    if reason is None:
        return None
    if reason.code == PROXY_FAILED.name:
        return PROXY_FAILED(reason.sentence, remedy=reason.remedy)
    return Problem(code=reason.code or TARGET_UNREACHABLE.name, sentence=reason.sentence, remedy=reason.remedy)


def _milliseconds(seconds: float | None) -> float | None:
    return None if seconds is None else seconds * 1000


def _since(now: float, then: float | None) -> float | None:
    return None if then is None else max(0.0, now - then)
