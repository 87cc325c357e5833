"""Diagnoses the problems in the collected status, orders them by severity, and assembles the report.

All conclusions are drawn in this module, so that the text output, `--json` and the exit status agree. Problems that
only the agent's services can detect are passed in as `findings`.
"""

import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base import node_remedies as node
from weavemesh.base.codes import NEXT_START_FAILS
from weavemesh.base.formatting import display_name, duration
from weavemesh.base.grace import Finding, lasting, problems_after_grace
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.own_pod import WORKLOAD, remedy_here
from weavemesh.base.problem import Problem, without_consequences
from weavemesh.base.types import HOST_IDENT
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.mesh.control.codes import ADDRESS_RECLAIMED, LEASE_EXPIRED, LEFT, NO_RING, OTHER_MESH, OWNER_UNREACHABLE
from weavemesh.mesh.peers.codes import INVITE_AGAIN, NO_ROUTE_TO_HOST, WRONG_SECRET
from weavemesh.operations.status import absent_nodes, codes, ephemeral_hosts
from weavemesh.operations.status.absent_nodes import AbsentNode, NodesWithoutAgent
from weavemesh.operations.status.namesakes import Replacements, mark_namesakes, yielding_peers
from weavemesh.operations.status.order import sorted_report
from weavemesh.operations.status.report import (
    AgentStatus,
    EncryptionStatus,
    IpamStatus,
    PeerStatus,
    RouterStatus,
    StatusReport,
)

NAMED_MAX = 8
"""Maximum number of peers that are listed by name in one sentence. The others are only counted."""
NAMES_CHARACTERS_MAX = 600
"""Maximum total length of the peer names in one sentence. Fewer peers are listed if their nicknames are long."""
PROBLEMS_MAX = 8
"""Maximum number of problems with peers that the status lists. The same limit applies to problems with the ring. The
rest are summarised.
"""
CONNTRACK_SHARE_MAX = 0.9
"""Fraction of the conntrack table that may be in use before a problem is reported. When the table is full, the kernel
drops new connections.
"""
NO_ANSWER = (codes.TARGET_UNREACHABLE.name, NO_ROUTE_TO_HOST.name)
"""Problem codes that mean that a host did not respond to a connection attempt at all. If the tunnel to that host has
also stopped answering while another tunnel works, the host is reported as down or cut off.
"""
_OPEN_BUT_WORKING = (codes.VERSIONS_APART.name, NEXT_START_FAILS.name)
"""Codes that can mean open access, although everything on this host works. They explain no failure, like warnings."""


class Snapshot(Struct, frozen=True, kw_only=True):
    """The collected state of this host and its mesh, before any conclusion is drawn."""

    generated_at: float
    agent: AgentStatus
    datapath: str
    userspace_offload: bool | None = None
    secret_fingerprint: str
    router: RouterStatus
    peers: Sequence[PeerStatus]
    ipam: IpamStatus
    pods: Sequence[PodStatus]
    absent: NodesWithoutAgent = NodesWithoutAgent()


def diagnose(state: Snapshot, findings: Sequence[Problem] = ()) -> StatusReport:
    """Assemble the report, with its sections sorted and each problem listed once."""
    peers = mark_namesakes(state.peers, yielding=yielding_peers(state.peers, state.ipam))
    peers.sort(key=lambda peer: (not peer.ourselves, peer.nickname, peer.name))
    departed = departed_peers(peers, state.ipam)
    members = [peer for peer in peers if peer.name not in departed]
    faults = [finding for finding in findings if _is_fault(finding)]
    # A host that is excluded has no mesh to diagnose.
    fatal = next((finding for finding in findings if finding.severity == "fatal"), state.ipam.has_left and LEFT)
    absent = [] if fatal or not state.agent.ready else _absent_nodes(state, members)
    problems = without_consequences((fatal, *faults) if fatal else _problems(state, members, findings, absent))
    notes = (*absent_nodes.notes(absent), *ephemeral_hosts.notes(peers, state.ipam))
    report = StatusReport(
        generated_at=state.generated_at,
        ok=not problems,
        verdict=_verdict(len(problems)),
        problems=problems,
        agent=state.agent,
        encryption=_encryption(members, state),
        router=state.router,
        peers=tuple(peers),
        ipam=state.ipam,
        pods=tuple(sorted(state.pods, key=lambda pod: (pod.pod or "", pod.ident))),
        own_problems=without_consequences((*faults, *_agent_problems(state.agent))),
        lines=tuple(("Note", note) for note in notes),
    )
    return sorted_report(report)


def _is_fault(problem: Problem) -> bool:
    """Return whether the problem says that something does not work, whether or not that leaves access open."""
    return problem.severity in ("open", "fault") and not _is_warning(problem)


def _is_warning(problem: Problem) -> bool:
    return problem.severity == "warning" or problem.code in _OPEN_BUT_WORKING


def _absent_nodes(state: Snapshot, members: Sequence[PeerStatus]) -> list[AbsentNode]:
    """Return the nodes without an agent, except those whose target reports a cause, such as a wrong secret."""
    explained = {
        target.address for target in state.router.targets if target.problem and target.problem.code not in NO_ANSWER
    }
    nodes = absent_nodes.still_absent(state.absent.nodes, members)
    return [node for node in nodes if explained.isdisjoint(node.targets)]


def _problems(
    state: Snapshot, members: Sequence[PeerStatus], findings: Sequence[Problem], absent: Sequence[AbsentNode]
) -> list[Problem]:
    """Return the findings and the problems that the state shows."""
    agent, ipam = state.agent, state.ipam
    own = [*findings, *_agent_problems(agent)]
    causes = [*own, *_implied_causes(agent)]
    # An ephemeral host reports its lost addresses itself, with the names of their users.
    of_ring = [found for found in ipam.findings if not (ipam.disconnected and found.code == ADDRESS_RECLAIMED.name)]
    problems = [
        *_path_problems(state.router, members),
        *own,
        *_ring_problems(of_ring, state.peers),
        *_peer_problems(members, port=agent.port, ring_id=ipam.ring_id, causes=causes),
        *problems_after_grace(_target_problems(state, skipped={target for node in absent for target in node.targets})),
        *_ipam_problems(ipam, attached={pod.ident for pod in state.pods}, is_reported=not agent.ready),
    ]
    # These symptoms have no known cause. They keep the status from saying that all is well.
    if all(map(_is_warning, problems)):
        problems += [*_other_rings(members, ring_id=ipam.ring_id)] or problems_after_grace(_unknown_owners(state))
    problems += absent_nodes.problems(absent, namespace=state.absent.namespace)
    return problems


def with_findings(report: StatusReport, problems: Sequence[Problem], notes: Sequence[str]) -> StatusReport:
    """Return a copy of the report with additional problems and notes, and with its verdict updated."""
    all_problems = without_consequences((*report.problems, *problems))
    lines = (*report.lines, *(("Note", note) for note in notes))
    verdict = _verdict(len(all_problems))
    return sorted_report(replace(report, ok=not all_problems, verdict=verdict, problems=all_problems, lines=lines))


def removed_peers(peers: Sequence[PeerStatus], ipam: IpamStatus) -> set[str]:
    """Return the unreachable peers that were removed and still own addresses."""
    return {gone.peer for gone in ipam.gone} - {peer.name for peer in peers if peer.reachable}


def departed_peers(peers: Sequence[PeerStatus], ipam: IpamStatus) -> set[str]:
    """Return the unreachable peers that are removed or ephemeral, whose absence is therefore no problem."""
    ephemeral = {peer.name for peer in ephemeral_hosts.silent_ephemeral_peers(peers, ipam)}
    return ephemeral | removed_peers(peers, ipam)


def _ring_problems(findings: Sequence[Problem], peers: Sequence[PeerStatus]) -> Sequence[Problem]:
    """Return at most PROBLEMS_MAX of the problems with the ring, plus one that says if more were omitted.

    Problems that involve only proven peers are kept first, so that Sybil hosts cannot crowd them out.
    """
    if len(findings) <= PROBLEMS_MAX:
        return findings
    ranks = {peer.name: peer.rank for peer in peers}

    def rank(finding: Problem) -> int:
        return max((ranks.get(name, len(ranks)) for name in finding.peers), default=0)

    rest = codes.MORE_PROBLEMS(
        f"only {PROBLEMS_MAX} of the {len(findings)} problems of the address ring are shown",
        remedy="run `weavemesh status ipam` to see all",
    )
    return (*sorted(findings, key=rank)[:PROBLEMS_MAX], rest)


def _other_rings(peers: Sequence[PeerStatus], *, ring_id: str | None) -> Iterator[Problem]:
    """Yield a problem that names the peers that have no live tunnel because they belong to another mesh.

    This is a fallback, used only if no other problem was found.
    """
    if others := [
        peer for peer in peers if peer.ring_id not in (None, ring_id) and peer.tunnel != "live" and not peer.ourselves
    ]:
        yield OTHER_MESH(
            f"no tunnel to {join_display_names(others)}, whose address ring belongs to another mesh",
            remedy="run `weavemesh status` there",
            peers=_names(others),
        )


def _unknown_owners(state: Snapshot) -> Iterator[Finding]:
    """Yield a problem for each block owner that became unreachable before this host received its record."""
    ipam = state.ipam
    known = {gone.peer for gone in ipam.gone} | {peer.name for peer in state.peers}
    for entry in [entry for entry in ipam.entries if not entry.reachable and entry.peer not in known][:NAMED_MAX]:
        problem = OWNER_UNREACHABLE(
            f"{display_name(nickname=entry.nickname, name=entry.peer)} owns addresses, but is unreachable",
            remedy=f"start that host, or run `weavemesh rmpeer {entry.peer}` if it is gone for good",
            subject=entry.peer,
            peers=[entry.peer],
        )
        yield lasting(problem, code=OWNER_UNREACHABLE, duration_s=state.agent.uptime_s)


def _verdict(problems: int) -> str:
    if problems == 0:
        return "all is well"
    return "1 problem" if problems == 1 else f"{problems} problems"


def _encryption(peers: Sequence[PeerStatus], state: Snapshot) -> EncryptionStatus:
    others = [peer for peer in peers if not peer.ourselves]
    live = sum(peer.tunnel == "live" for peer in others)
    return EncryptionStatus(
        datapath=state.datapath,
        userspace_offload=state.userspace_offload,
        peers=len(others),
        live_tunnels=live,
        coverage=_coverage(live, len(others)),
        secret_fingerprint=state.secret_fingerprint,
    )


def _coverage(live: int, others: int) -> str:
    if others == 0:
        return "no other host is connected"
    verb = "has" if others == 1 else "have"
    return f"{live} of {others} other {'host' if others == 1 else 'hosts'} {verb} a live tunnel"


def _is_expired(agent: AgentStatus) -> bool:
    """Return whether this host reports the end of its lease, which implies that its targets do not answer."""
    return agent.problem is not None and agent.problem.code == LEASE_EXPIRED.name


def _implied_causes(agent: AgentStatus) -> list[Problem]:
    """Return `not-ready` if it applies. It hides its consequences even if the agent reports a more specific code."""
    return [] if agent.ready else [codes.NOT_READY("", remedy="")]


def _agent_problems(agent: AgentStatus) -> Iterator[Problem]:
    if agent.problem is not None:
        yield agent.problem
    if not agent.device_is_up:
        device_down = codes.TUNNEL_DEVICE_DOWN(
            f"the tunnel device {agent.interface} is missing or down, so packets to other hosts are dropped",
            remedy="wait a few seconds, then see the agent's log",
            subject=agent.interface,
        )
        yield from without_consequences([device_down], of=_implied_causes(agent))
    count, limit = agent.conntrack_count, agent.conntrack_max
    if count is not None and limit and count > CONNTRACK_SHARE_MAX * limit:
        yield codes.CONNTRACK_FULL(
            f"the kernel tracks {count} connections and drops new ones above {limit}",
            remedy=f"run `sysctl -w net.netfilter.nf_conntrack_max={2 * limit}` on the host",
        )


def _peer_problems(
    peers: Sequence[PeerStatus], *, port: int, ring_id: str | None, causes: Sequence[Problem]
) -> Iterator[Problem]:
    """Yield at most PROBLEMS_MAX problems with peers, preferring proven peers, and one summary of the rest."""
    # If there are many unproven peers, which may be Sybil hosts, proven peers are reported separately from them.
    has_many_unproven = sum(not peer.proven for peer in peers) > NAMED_MAX
    problems: list[Problem] = []
    unreachable: dict[tuple[str, bool, bool], list[PeerStatus]] = {}
    without_tunnel: dict[tuple[str, bool], list[PeerStatus]] = {}
    replacements = Replacements(peers)
    for peer in peers:
        is_separate = has_many_unproven and peer.proven
        if problem := _single_problem(peer, replacement=replacements.of(peer)):
            problems.append(replace(problem, subject=peer.name, peers=(peer.name,)))
        elif peer.ourselves:
            continue
        elif not peer.reachable:
            remedy = _unreachable_remedy(peer, port=peer.port or port)
            unreachable.setdefault((remedy, peer.has_vanished, is_separate), []).append(peer)
        elif peer.ring_id not in (None, ring_id):
            # This peer belongs to another mesh, which is reported as a separate problem.
            continue
        elif peer.tunnel != "live" and not ephemeral_hosts.is_falling_silent(peer):
            without_tunnel.setdefault((_tunnel_remedy(peer, port=peer.port or port), is_separate), []).append(peer)
    by_name = {peer.name: peer for peer in peers}
    problems += (
        codes.PEER_UNREACHABLE(
            _unreachable_sentence(group, by_name), remedy=_removal_advice(group) + remedy, peers=_names(group)
        )
        for (remedy, _, _), group in unreachable.items()
    )
    problems += (
        codes.NO_TUNNEL(_tunnel_sentence(group), remedy=remedy + _relay_advice(group), peers=_names(group))
        for (remedy, _), group in without_tunnel.items()
    )
    problems = [*without_consequences(problems, of=causes)]
    if has_many_unproven or len(problems) > PROBLEMS_MAX:
        problems.sort(key=lambda problem: min(by_name[name].rank for name in problem.peers))
    yield from problems[:PROBLEMS_MAX]
    if rest := [by_name[name] for problem in problems[PROBLEMS_MAX:] for name in problem.peers]:
        yield codes.MORE_PROBLEMS(
            f"there are more problems, with {join_display_names(rest)}",
            remedy="solve the others first, or see `weavemesh status peers --json`",
            peers=_names(rest),
        )


def _path_problems(router: RouterStatus, peers: Sequence[PeerStatus]) -> Iterator[Problem]:
    """Yield the problems of tunnels that work: heavy loss, a slow agent, and TCP without `--expect-tcp`."""
    if lossy := [peer for peer in peers if peer.is_lossy]:
        loss = f"{'up to ' * (len(lossy) > 1)}{100 * max(peer.loss or 0 for peer in lossy):.0f} %"
        yield codes.PACKET_LOSS(
            f"{loss} of the recent packets between this host and {join_display_names(lossy)} were lost",
            remedy="look for a saturated or faulty link between the hosts, or for a limit on UDP",
            peers=_names(lossy),
        )
    if slow := [peer for peer in peers if peer.agent_is_stopped and peer.reachable]:
        yield codes.AGENT_SLOW(
            f"packets reach {join_display_names(slow)}, but the agent there answers late or not at all",
            remedy="check the CPU load there, and run `weavemesh status` there",
            peers=_names(slow),
        )
    by_name = {peer.name: peer for peer in peers}
    by_cause: dict[tuple[str, str, str], list[PeerStatus]] = {}
    for stream in router.streams:
        peer = by_name.get(stream.peer)
        if peer is not None and peer.tunnel == "live" and stream.is_needed and not stream.is_expected:
            by_cause.setdefault(_stream_cause(peer, port=stream.port), []).append(peer)
    for (cause, advice, ports), group in list(by_cause.items())[:PROBLEMS_MAX]:
        yield codes.UDP_BLOCKED(
            f"{cause} between this host and {join_display_names(group)}, so packets use TCP, which is slower and "
            "stops while either agent restarts",
            # One line restarts the agent, because the operator's session may use a tunnel that the stop pauses.
            remedy=remedy_here(
                on_a_host=f"{advice}, or accept TCP on either host with `weavemesh set --expect-tcp`, then "
                "`weavemesh stop && weavemesh up`",
                on_a_node=f"{advice}, or accept TCP with --expect-tcp",
            ),
            subject=ports,
            peers=_names(group),
        )


def _stream_cause(peer: PeerStatus, *, port: int) -> tuple[str, str, str]:
    """Return why a stream is needed, what to do about it, and on which UDP ports."""
    cause, action, ports = "UDP is blocked", "open", f"port {port}"
    if (peer.via, peer.transport) == ("direct", "udp"):
        # The peer has a direct UDP path, so the stream is only used to reach its relay.
        ports = f"ports {RELAY_PORTS[0]} to {RELAY_PORTS[-1]} of the relay"
        return cause, f"open UDP {ports} and let its firewall forward these packets", ports
    if peer.firewall_drop is not None:
        return cause, peer.firewall_drop, ports
    if peer.direct_loss == 1:
        cause, action = "UDP passes, but WireGuard is blocked", "have the firewall allow WireGuard on"
    elif peer.direct_loss:
        cause, action = "UDP loses many packets", "look for a faulty link or a rate limit on"
    return cause, f"{action} UDP {ports}", ports


def _single_problem(peer: PeerStatus, *, replacement: PeerStatus | None) -> Problem | None:
    """Return a problem that must be reported for this peer individually, such as a wrong secret, or else None."""
    if peer.problem is not None:
        return replace(peer.problem, sentence=f"{peer.display_name}: {peer.problem.sentence}")
    if replacement is not None:
        return _replaced_problem(peer, replacement)
    if not peer.ourselves and peer.version is not None and not peer.secrets:
        return WRONG_SECRET(
            f"{peer.display_name} has a different cluster secret from this host, so it is not connected",
            remedy=f"{INVITE_AGAIN}; if that host is gone, run `weavemesh rmpeer {peer.name}`",
        )
    return None


def _replaced_problem(peer: PeerStatus, replacement: PeerStatus) -> Problem:
    """Return the problem of a silent host with a running namesake.

    Any member can choose that name. So the sentence says where the namesake is, and the operator decides.
    """
    namesake = display_name(nickname=replacement.host, name=replacement.name)
    if replacement.ourselves:
        cause = "this host has the same name"
    elif peer.found_instead == replacement.name:
        cause = f"{namesake} now has its address and its name"
    elif replacement.via == "direct" and replacement.endpoint:
        cause = f"{namesake} runs under the same name at {replacement.endpoint}"
    else:
        cause = f"{namesake} runs under the same name"
    return codes.PEER_UNREACHABLE(
        f"{display_name(nickname=peer.host, name=peer.name)} is unreachable, {_last_seen(peer)}, and {cause}",
        remedy=f"if you have rebuilt or replaced it, run `weavemesh rmpeer {peer.name}`, which leaves the name to the "
        "new host; otherwise start it, and rename one of the two",
    )


def _tunnel_sentence(peers: Sequence[PeerStatus]) -> str:
    reason = f": {_tunnel_failure(peers[0])}" if len(peers) == 1 else ""
    unexplained = (peer for peer in peers if peer.firewall_drop is None)
    if why_no_stream := next((peer.why_no_stream for peer in unexplained if peer.why_no_stream), None):
        reason += f", and none over TCP ({'' if len(peers) == 1 else 'for example, '}{why_no_stream})"
    return f"no live tunnel to {join_display_names(peers)}{reason}"


def _unreachable_remedy(peer: PeerStatus, *, port: int) -> str:
    """Return the remedy for a peer whose agent is unreachable."""
    if peer.firewall_drop is not None:
        return peer.firewall_drop
    # Do not show the remedy for "no route to host" if the peer's tunnel has also stopped answering. The same error
    # occurs when a host on the local network is simply switched off.
    is_silent = peer.tunnel == "silent" and peer.dial_problem and peer.dial_problem.code == NO_ROUTE_TO_HOST.name
    remedy = peer.dial_problem.remedy if peer.dial_problem and not is_silent else ""
    return remedy or f"check that weavemesh runs there and that TCP port {port} is open between the hosts"


def _removal_advice(peers: Sequence[PeerStatus]) -> str:
    """Return the start of the remedy for these unreachable hosts: removal if they have vanished, or else ""."""
    if not peers[0].has_vanished:
        return ""
    if len(peers) > 1:
        return "run `weavemesh rmpeer NAME` for each that is gone for good; for the others, "
    return f"if it is gone for good, run `weavemesh rmpeer {peers[0].name}`; otherwise "


def _tunnel_remedy(peer: PeerStatus, *, port: int) -> str:
    """Return the remedy for a reachable peer that has no live tunnel."""
    if not peer.addresses:
        return "run `weavemesh status` on that host"
    if peer.tunnel == "none":
        return "wait a few seconds, then see the agent's log"
    if peer.firewall_drop is not None:
        return peer.firewall_drop
    if peer.endpoint is None and peer.last_handshake_s is None:
        return remedy_here(
            on_a_host="there, run `weavemesh set --advertise ADDRESS` with a reachable address, then "
            "`weavemesh stop` and `weavemesh up`",
            on_a_node=f"give that host a reachable address with --advertise; if it is a node, {node.ENDPOINT}",
        )
    if peer.direct_loss == 1:
        return f"UDP port {port} is open, so look for a firewall that drops WireGuard, and run `weavemesh status` there"
    return f"check that UDP port {port} is open between the hosts"


def _relay_advice(peers: Sequence[PeerStatus]) -> str:
    """Return advice to add a relay, to be appended to a remedy. Return "" unless TCP has also failed for one of
    `peers`.
    """
    is_needed = any(peer.why_no_stream and peer.endpoint and not peer.firewall_drop for peer in peers)
    return ", or add a relay: a host that both reach, with relaying enabled" if is_needed else ""


def _unreachable_sentence(peers: Sequence[PeerStatus], by_name: Mapping[str, PeerStatus]) -> str:
    causes = {peer.dial_problem.sentence if peer.dial_problem else "" for peer in peers}
    cause = causes.pop() if len(causes) == 1 else ""
    if len(peers) > 1:
        sentence = f"{join_display_names(peers)} are unreachable"
        if all(peer.agent_is_stopped for peer in peers):
            return f"{sentence}: their agents do not answer, but their tunnels work"
        if peers[0].has_vanished:
            sentence += f", last seen {duration(min(peer.last_seen_s or 0.0 for peer in peers))} ago or earlier"
        return sentence + (f": {cause}" if cause else "")
    [peer] = peers
    if peer.agent_is_stopped:
        cause = "its agent does not answer, but its tunnel works"
        cause += "; it is ephemeral, and does not renew its lease meanwhile" * peer.is_ephemeral
    elif (
        # Kubernetes knows better whether a node is down.
        peer.node is None
        and peer.tunnel == "silent"
        and peer.dial_problem is not None
        and peer.dial_problem.code in NO_ANSWER
        and any(other.tunnel == "live" for other in by_name.values())
    ):
        return f"{peer.display_name} is down or cut off, {_last_seen(peer)}"
    return f"{peer.display_name} is unreachable, {_last_seen(peer)}" + (f": {cause}" if cause else "")


def _names(peers: Sequence[PeerStatus]) -> list[str]:
    return [peer.name for peer in peers]


def join_display_names(peers: Sequence[PeerStatus], *, conjunction: str = " and ") -> str:
    """Join the display names of peers for a sentence. A long list is abridged, keeping proven peers first."""
    display_names = [peer.display_name for peer in peers[: NAMED_MAX + 1]]
    if len(display_names) > NAMED_MAX or sum(map(len, display_names)) > NAMES_CHARACTERS_MAX:
        display_names = [peer.display_name for peer in sorted(peers, key=lambda peer: peer.rank)[:NAMED_MAX]]
        while sum(map(len, display_names)) > NAMES_CHARACTERS_MAX and display_names[1:]:
            display_names.pop()
    *names, last = (
        display_names
        if len(display_names) == len(peers)
        else [*display_names, f"{len(peers) - len(display_names)} more"]
    )
    return f"{', '.join(names)}{conjunction}{last}" if names else last


def _last_seen(peer: PeerStatus) -> str:
    return "never seen yet" if peer.last_seen_s is None else f"last seen {duration(peer.last_seen_s)} ago"


def _tunnel_failure(peer: PeerStatus) -> str:
    if not peer.addresses:
        return "it has no address in the mesh yet"
    if peer.tunnel == "none":
        return "this host has not set it up yet"
    if peer.endpoint is None:
        return "its address is not known" if peer.last_handshake_s is None else "its stream over TCP has ended"
    if peer.last_handshake_s is None:
        return f"no answer yet from {peer.endpoint}"
    return f"no answer from {peer.endpoint}, last handshake {duration(peer.last_handshake_s)} ago"


def _target_problems(state: Snapshot, *, skipped: Collection[str]) -> Iterator[Finding]:
    """Yield a problem for each target to which this host cannot connect.

    A target is skipped if it is the address of a known peer, because a failure is then reported for that peer. So are
    the targets in `skipped`.
    """
    # While the agent waits for a ring, its own problem lists the targets.
    if not (state.agent.ready or state.ipam.ready):
        return
    known = {peer.name for peer in state.peers}
    for target in state.router.targets:
        if target.peer in known or target.address in skipped:
            continue
        if target.state in ("retrying", "connecting"):
            cause = target.problem or codes.TARGET_UNREACHABLE("no answer yet", remedy="")
            if cause.code in NO_ANSWER and _is_expired(state.agent):
                continue
            argument = shlex.quote(target.address)
            remedy = cause.remedy or remedy_here(
                on_a_host=f"check that weavemesh runs there and the port is open, or run `weavemesh forget {argument}`",
                on_a_node=f"check that weavemesh runs there and the port is open; {node.TARGETS}",
            )
            sentence = f"no connection to {target.address}: {cause.sentence}"
            problem = replace(cause, subject=target.address, sentence=sentence, remedy=remedy)
            if target.state == "retrying" or target.problem:
                yield problem
            else:
                yield lasting(problem, code=codes.TARGET_UNREACHABLE, duration_s=state.agent.uptime_s)


def _ipam_problems(ipam: IpamStatus, *, attached: Collection[str], is_reported: bool) -> Iterator[Problem]:
    """Yield the problems with the address ring and with pending allocations.

    Pending allocations for the idents in `attached` are skipped, because those pods already have an address.
    `is_reported` is True if another problem already says that the agent is not ready.
    """
    if not ipam.ready:
        if not is_reported:
            remedy = "start the other hosts of the mesh"
            yield NO_RING(f"there are no addresses for {WORKLOAD}s yet: {ipam.status}", remedy=remedy)
    elif ipam.entries and not any(entry.reachable for entry in ipam.entries):
        yield OWNER_UNREACHABLE("all hosts that own addresses are unreachable", remedy="start one of these hosts again")
    for pending in ipam.pending:
        if pending.problem is None or pending.ident in attached or (is_reported and pending.ident == HOST_IDENT):
            continue
        if is_reported and pending.problem.code == LEASE_EXPIRED.name:
            continue
        waits = f"has waited {duration(pending.waiting_s)}" if pending.waiting_s >= 1 else "waits"
        sentence = f"{pending.title or pending.ident} {waits} for an address: {pending.problem.sentence}"
        yield replace(pending.problem, subject=pending.ident, sentence=sentence)
