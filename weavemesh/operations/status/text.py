"""Renders a status report as text for `weavemesh status`, using the terms and the order of Weave Net.

Labels are right-aligned to column 15, and each section begins with "Service:". Unlike in Weave Net, the output also
includes a verdict, the encryption state, units, and a remedy for each problem.
"""

import re
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence

from weavemesh.access.invitations.requests import LISTED_MAX, describe_use
from weavemesh.base.formatting import abridged, display_name, duration, printable, round_trip, size
from weavemesh.base.problem import Problem
from weavemesh.base.table import Cell, Column, Cut, Drop, Table, host_column
from weavemesh.base.terminal import Style, Styled, is_narrow, paragraphs, wrap
from weavemesh.containers.dns.requests import DnsStatus
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.operations.status import report as model
from weavemesh.operations.status.diagnose import NAMED_MAX, departed_peers, join_display_names, removed_peers
from weavemesh.operations.status.ephemeral_hosts import advice_on_disconnected
from weavemesh.operations.status.namesakes import is_running, yielding_peers
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.policy.requests import PolicyStatus

LABEL_COLUMNS = 15
"""Width to which labels such as "Version:" are right-aligned in `weavemesh status`. It is the same as in Weave Net
(statusTemplate in prog/weaver/http.go).
"""

_STATES = ("established", "pending", "retrying", "failed", "connecting")
_STYLES: dict[str, Style] = {
    "established": "good",
    "connected": "good",
    "retrying": "warning",
    "failed": "bad",
}
"""The display style for each state of a control link or target."""
_LABEL_STYLES: dict[str, Style] = {"Problem": "bad", "Remedy": "strong"}
_NOTHING = "-"
DISCONNECTED = Styled("disconnected", "bad")
"""Stands in place of the addresses of a pod that may not use them."""
_SILENT_EPHEMERAL = Styled("silent, ephemeral", "quiet")
_TLS = ", TLS 1.3"

Line = tuple[str, str | Styled] | None
"""One output line as a label and its value, or None for a blank line."""


def overview(report: StatusReport) -> str:
    """Render the output of `weavemesh status --details`: the verdict, the problems, and a section for each service."""
    return labelled(_overview(report))


def verdict(report: StatusReport) -> Iterator[Line]:
    """Yield the first lines of `weavemesh status`: whether all is well, the encryption state and the WireGuard
    implementation.
    """
    yield from _summary(report)
    yield _datapath(report)


def _datapath(report: StatusReport) -> Line:
    return "Datapath", f"WireGuard, {report.encryption.datapath}"


def _summary(report: StatusReport) -> Iterator[Line]:
    encryption = report.encryption
    yield "Verdict", Styled(report.verdict, "good" if report.ok else "bad")
    dropped = "" if encryption.live_tunnels == encryption.peers else "; packets for the others are dropped"
    yield "Encryption", f"enabled; {encryption.coverage}{dropped}"


def notices(report: StatusReport) -> Iterator[Line]:
    """Yield the lines of `weavemesh status` that appear only when relevant.

    They cover a rotation of the secret, DNS names that several hosts have, network policies, and the report's
    additional `lines`.
    """
    yield from _rotation(report)
    if report.dns is not None:
        yield from _shared_names(report.dns, report.peers)
    if report.policy is not None and report.policy.policies:
        yield "Policies", _policies(report.policy, report)
    yield from report.lines


def _overview(report: StatusReport) -> Iterator[Line]:
    agent, encryption = report.agent, report.encryption
    yield from _summary(report)
    for problem in report.problems:
        yield from problem_fields(problem)
    yield None
    yield "Version", agent.version
    yield None
    yield "Service", Styled("router", "strong")
    yield "Protocol", report.router.protocol
    yield "Name", display_name(nickname=agent.nickname, name=agent.name)
    yield "PeerDiscovery", "enabled" if report.router.peer_discovery else "disabled"
    yield "Targets", str(len(report.router.targets))
    is_spare = report.ok and any(link.state in ("retrying", "failed") for link in report.router.connections)
    yield (
        "Connections",
        _connection_count(report.router) + ("; no host depends on the missing ones" if is_spare else ""),
    )
    if counted := _error_counts(report.router):
        yield "Refused", counted
    yield "Peers", _peer_count(report.peers, removed_peers(report.peers, report.ipam))
    yield None
    yield from _ipam_overview(report.ipam)
    yield None
    yield "Service", Styled("tunnels", "strong")
    yield _datapath(report)
    yield "Interface", agent.interface if agent.mtu is None else f"{agent.interface} (mtu {agent.mtu})"
    yield "Port", f"{agent.port} (UDP; TCP for control links, {encryption.control})"
    yield "Secret", f"fingerprint {encryption.secret_fingerprint}"
    yield from _rotation(report)
    received, sent = sum(peer.rx_bytes for peer in report.peers), sum(peer.tx_bytes for peer in report.peers)
    yield "Transfer", f"{size(received)} received, {size(sent)} sent"
    yield None
    if report.dns is not None:
        yield "Service", Styled("dns", "strong")
        yield "Domain", report.dns.domain
        yield "Upstream", ", ".join(report.dns.upstream) or "none"
        yield "Entries", str(report.dns.entries)
        yield from _shared_names(report.dns, report.peers)
        dropped = f", {report.dns.dropped} dropped since the start" if report.dns.dropped else ""
        yield "Queries", f"{report.dns.answered} answered{dropped}"
        yield None
    yield "Service", Styled("cni", "strong")
    yield f"{report.workload.title()}s", str(len(report.pods_without_devices))
    if report.policy is not None:
        yield "Policies", _policies(report.policy, report)
    yield from report.lines
    yield from _ended_invitations(report)
    yield None
    yield "Service", Styled("agent", "strong")
    yield "PID", str(agent.pid)
    yield "Uptime", duration(agent.uptime_s)
    yield "Memory", size(agent.memory_bytes)
    yield from _options(agent)


def _shared_names(dns: DnsStatus, all_peers: Sequence[PeerStatus]) -> Iterator[Line]:
    """Yield a line for each DNS name that several hosts have. If there are too many, prefer those of proven hosts."""
    ranks = {peer.name: peer.rank for peer in all_peers}
    display_names = {peer.name: peer.host for peer in all_peers if peer.cluster}
    # Nodes of different clusters may share a name without conflict, because the cluster name distinguishes them.
    shared = [
        pair for pair in dns.shared_names.items() if len({display_names.get(peer) for peer in pair[1]}) < len(pair[1])
    ]
    shared.sort(key=lambda pair: min(ranks.get(peer, len(ranks)) for peer in pair[1]))
    running = {peer.name for peer in all_peers if is_running(peer)}
    for name, hosts in shared[:NAMED_MAX]:
        holders = " and ".join(hosts) if len(hosts) == 2 else f"{len(hosts)} hosts, which `status peers` lists"
        sentence = f"{name} is the name of {holders}"
        if example := next((host for host in hosts if host in running), None):
            sentence += f"; use NAME.{example}.{dns.domain}"
        yield "Note", sentence
    if shared[NAMED_MAX:]:
        yield "Note", f"and {len(shared) - NAMED_MAX} more names are shared; `--json` has all"


def _ended_invitations(report: StatusReport) -> Iterator[Line]:
    """Yield who has used the latest invitations that are no longer open. The open ones are among the `lines`."""
    ended = [invitation for invitation in report.invitations if invitation.state != "open" and invitation.used_from]
    for invitation in ended[-LISTED_MAX:]:
        yield "Invitation", f"{invitation.id} {describe_use(invitation.used_from)}"
    if len(ended) > LISTED_MAX:
        yield "Invitation", f"and {len(ended) - LISTED_MAX} earlier ones, which `status --json` lists"


def _options(agent: model.AgentStatus) -> Iterator[Line]:
    if given := [word for word in agent.options if word not in agent.kept_options]:
        yield "Options", " ".join(given)
    if agent.kept_options:
        yield "Kept", f"{' '.join(agent.kept_options)} (from earlier starts)"


def _policies(policy: PolicyStatus, report: StatusReport) -> str:
    if not policy.policies:
        return "none"
    has_devices = len(report.pods) > len(report.pods_without_devices)
    kinds = (report.workload, "device") if has_devices else (report.workload,)
    pods = f"for {policy.pods} {' or '.join(kind if policy.pods == 1 else f'{kind}s' for kind in kinds)} here"
    pods += " and for this host" if policy.protected_by else ""
    return f"{policy.policies}, {pods}{'' if policy.enforced else '; only observed, nothing is dropped'}"


def _rotation(report: StatusReport) -> Iterator[Line]:
    """Yield lines that show the progress of a cluster secret rotation. If only one secret is in use, yield no lines."""
    departed = departed_peers(report.peers, report.ipam)
    members = [peer for peer in report.peers if peer.secrets and peer.name not in departed]
    secrets = {secret for peer in members for secret in peer.secrets}
    if len(secrets) < 2:
        return
    older = {secret for peer in members for secret in peer.secrets[1:]}
    for secret in sorted(secrets, key=lambda secret: (secret in older, secret)):
        missing = [peer for peer in members if secret not in peer.secrets]
        by = f"not accepted by {join_display_names(missing, conjunction=', ')}" if missing else "accepted by all"
        which = "the old secret" if secret in older else "the new secret" if older else "the secret"
        yield "Rotation", f"{which} {secret} is {by}"


def _ipam_overview(ipam: model.IpamStatus) -> Iterator[Line]:
    yield "Service", Styled("ipam", "strong")
    yield "Status", ipam.status
    yield "Range", ipam.range
    yield "IPv6Range", ipam.ipv6_range or "none yet"
    yield "Active", f"{len(ipam.active)} {'IP' if len(ipam.active) == 1 else 'IPs'} here"
    if ipam.pending:
        yield "Pending", f"{len(ipam.pending)} waiting for an address"
    if ipam.gone:
        yield (
            "Removed",
            f"{len(ipam.gone)} {'host that still owns' if len(ipam.gone) == 1 else 'hosts that still own'} addresses",
        )


def _connection_count(router: model.RouterStatus) -> str:
    states = [connection.state for connection in router.connections]
    counted = [f"{states.count(state)} {state}" for state in _STATES if state in states]
    return f"{len(states)} ({', '.join(counted)})" if counted else "0"


_SUSPICIOUS = ("violations", "forged", "malformed", "refused", "hurried", "collided", "overtaken", "replayed")
"""Names of the gossip error counters that `weavemesh status --details` shows if they are not zero. They stay at zero as
long as every peer behaves correctly and has a unique identity and a correct clock.
"""


def _error_counts(router: model.RouterStatus) -> str:
    """Format the non-zero counters that indicate misbehaving peers. `--json` reports all counters."""
    return ", ".join(f"{count} {name}" for name in _SUSPICIOUS if (count := router.counters.get(name, 0)))


def _peer_count(peers: Sequence[PeerStatus], removed: Collection[str]) -> str:
    """Format the number of peers and connections. As in Weave Net, each connection is counted once for each end."""
    links = sum(peer.link_count or len(peer.links) for peer in peers if peer.reachable or peer.ourselves)
    members = [peer for peer in peers if peer.name not in removed]
    absent = [peer for peer in members if not peer.reachable and not peer.ourselves]
    states = Counter("silent and ephemeral" if peer.is_ephemeral else "unreachable" for peer in absent)
    missing = "".join(f", {count} {state}" for state, count in sorted(states.items(), reverse=True))
    if removed:
        missing += f"; not counting {len(removed)} removed"
    return f"{len(members)} (with {links} established {'connection' if links == 1 else 'connections'}{missing})"


def problem_fields(problem: Problem) -> Iterator[Line]:
    yield "Problem", problem.sentence
    if problem.remedy:
        yield "Remedy", problem.remedy
    yield "Help", Styled(f"weavemesh help {problem.code}", "quiet")


def labelled(lines: Iterable[Line], *, label_columns: int = LABEL_COLUMNS) -> str:
    """Render lines with right-aligned labels, wrapping long values with a hanging indent."""
    text = ""
    for line in lines:
        if line is not None:
            label, value = line
            sentence, style = value if isinstance(value, Styled) else (value, None)
            first = f"{' ' * (label_columns - len(label))}{Styled(f'{label}:', _LABEL_STYLES.get(label))} "
            text += wrap(printable(sentence), first=first, style=style)
        text += "\n"
    return text


class _Names:
    """Provides the display names of peers for tables, which show the nickname first and the ID in a later column."""

    def __init__(self, report: StatusReport) -> None:
        self._nicknames = {
            **{link.peer: link.nickname for link in report.router.connections if link.peer},
            **{gone.peer: gone.nickname for gone in report.ipam.gone},
            **{entry.peer: entry.nickname for entry in report.ipam.entries},
            **{peer.name: peer.host for peer in report.peers},
        }
        self._uses = Counter((*self._nicknames, *self._nicknames.values()))
        self._yielding = yielding_peers(report.peers, report.ipam)
        self._uses_by_members = self._uses - Counter(self._nicknames[peer] for peer in self._yielding)

    def cell(self, peer: str | None) -> str:
        return self._nicknames.get(peer) or peer if peer else _NOTHING

    def unambiguous(self, peer: str) -> str:
        """Return an unambiguous name for a peer, for output that has no ID column."""
        nickname = self._nicknames.get(peer)
        uses = self._uses if peer in self._yielding else self._uses_by_members
        return nickname if nickname and uses[nickname] == 1 else display_name(nickname=nickname, name=peer)

    def id_column(self) -> Column:
        """Return the ID column. On a narrow terminal it is dropped first, unless two peers share a nickname."""
        is_needed = any(self._uses[nickname] > 1 for nickname in self._nicknames.values() if nickname)
        return Column("ID") if is_needed else Column("ID", Drop(1))


def peers(report: StatusReport) -> list[str | Table]:
    """Render a table with one row per peer, starting with this host, followed by peer problems and indirect paths."""
    names, removed = _Names(report), removed_peers(report.peers, report.ipam)
    is_one_version = len({peer.version for peer in report.peers}) == 1
    columns = (
        host_column("PEER", order=2),
        Column("TUNNEL", Cut(2, to=25), Cut(9, to=21)),
        Column("ENDPOINT", Cut(5, to=21, tail=10), Drop(8)),
        Column("SEEN", Drop(6)),
        Column("HANDSHAKE", Drop(2)),
        Column("RTT", Drop(9), right=True),
        Column("RECEIVED", Drop(3), right=True),
        Column("SENT", Drop(3), right=True),
        Column("OWNS", Drop(2)),
        Column("ADDRESS", Drop(7)),
        names.id_column(),
        Column("VERSION", Drop(4 if is_one_version else 9)),
    )
    rows = [
        [
            names.cell(peer.name),
            *_tunnel_cells(peer, names, is_removed=peer.name in removed),
            _blocks(peer.owned),
            _address(peer),
            Styled(peer.name, "quiet"),
            _version(peer),
        ]
        for peer in report.peers
    ]
    about_peers = [problem for problem in report.problems if problem.peers]
    return [Table(columns, rows), problem_lines(about_peers), _indirect(report, names)]


def _indirect(report: StatusReport, names: _Names) -> str:
    """Render one line for each relayed or missing path in the mesh."""
    departed = departed_peers(report.peers, report.ipam)
    lines = paragraphs(
        f"{names.unambiguous(path.origin)} -> {names.unambiguous(path.peer)}: "
        + ("no path" if path.relay is None else f"relay {names.unambiguous(path.relay)}")
        + f" ({path.reason})"
        for path in report.router.indirect
        if not departed & {path.origin, path.peer}
    )
    return f"\nPaths that are not direct:\n{lines}" if lines else ""


def _tunnel_cells(peer: PeerStatus, names: _Names, *, is_removed: bool) -> list[Cell]:
    if peer.ourselves:
        return ["this host", *[_NOTHING] * 6]
    rtt = peer.rtt_ms if peer.rtt_ms is not None else peer.control_rtt_ms
    return [
        Styled("removed", "quiet") if is_removed else _tunnel(peer, names),
        peer.endpoint or _NOTHING,
        _ago(peer.last_seen_s),
        _ago(peer.last_handshake_s),
        _NOTHING if rtt is None else round_trip(rtt),
        size(peer.rx_bytes),
        size(peer.tx_bytes),
    ]


def _version(peer: PeerStatus) -> str:
    """Return the peer's version, or "invalid" if it does not look like a version number.

    The peer chooses this text, and could otherwise use it to fake table columns or advice.
    """
    if not peer.version:
        return _NOTHING
    return peer.version if re.fullmatch(r"[0-9][0-9A-Za-z.+~-]*", peer.version) else "invalid"


def _address(peer: PeerStatus) -> str:
    """Return the peer's IPv4 address for a table cell. The derived IPv6 address appears only in `--json`."""
    return peer.addresses[0] if peer.addresses else _NOTHING


def _tunnel(peer: PeerStatus, names: _Names) -> Styled:
    is_live = peer.tunnel == "live"
    if not peer.reachable and peer.is_ephemeral and not is_live:
        return _SILENT_EPHEMERAL
    if not peer.reachable:
        return Styled("live, no control link", "warning") if is_live else Styled("unreachable!", "bad")
    via = "" if peer.via is None or peer.via == "direct" else f" via {names.unambiguous(peer.via)}"
    via += " over TCP" if peer.transport == "tcp" else ""
    return Styled(peer.tunnel + via, "good" if is_live else "bad")


def connections(report: StatusReport) -> list[str | Table]:
    """Render a table of the control links, established links first, followed by a table of the data paths."""
    order = sorted(
        report.router.connections, key=lambda link: (_STATES.index(link.state), link.nickname or "", link.address)
    )
    if not order:
        return ["no connections\n"]
    names = _Names(report)
    columns = (
        Column(""),
        host_column("PEER", order=4),
        Column("ADDRESS", Cut(5, to=21, tail=10)),
        Column("STATE"),
        Column("RTT", Drop(6), right=True),
        Column("SINCE", Drop(3)),
        names.id_column(),
        Column("INFO", Cut(2, to=len("encrypted")), Cut(8), is_prose=True),
    )
    return [Table(columns, [_connection_row(link, names) for link in order]), *_paths(report, names)]


def _connection_row(link: model.ConnectionStatus, names: _Names) -> list[Cell]:
    encrypted = "encrypted" if is_narrow() else f"encrypted{_TLS}"
    return [
        "->" if link.outbound else "<-",
        names.cell(link.peer),
        link.address,
        Styled(link.state, _STYLES.get(link.state)),
        _NOTHING if link.rtt_ms is None else round_trip(link.rtt_ms),
        _NOTHING if link.since_s is None else duration(link.since_s),
        Styled(link.peer or _NOTHING, "quiet"),
        link.reason or (encrypted if link.state == "established" else ""),
    ]


def _paths(report: StatusReport, names: _Names) -> list[str | Table]:
    """Render a table with one row for each path from this host to a peer."""
    removed = removed_peers(report.peers, report.ipam)
    columns = (
        host_column("PATH TO", order=2),
        Column("VIA", Cut(2, to=20)),
        Column("ENDPOINT", Cut(3, to=21, tail=10), Drop(7)),
        Column("RTT", Drop(8), right=True),
        Column("LOSS", Drop(6), right=True),
        Column("MTU", Drop(5)),
        Column("SINCE", Drop(4)),
        Column("WHY NOT DIRECT", Cut(1), is_prose=True),
    )
    rows: list[list[Cell]] = [
        [
            names.unambiguous(peer.name),
            _via(peer, names),
            peer.endpoint or _NOTHING,
            _NOTHING if peer.rtt_ms is None else round_trip(peer.rtt_ms),
            _NOTHING if peer.loss is None else f"{100 * peer.loss:.0f} %",
            _mtu(peer),
            _NOTHING if peer.path_since_s is None else duration(peer.path_since_s),
            peer.why_not_direct or "",
        ]
        for peer in report.peers
        if not peer.ourselves and peer.name not in removed and (peer.via is not None or peer.why_not_direct)
    ]
    return ["\n", Table(columns, rows)] if rows else []


def _mtu(peer: PeerStatus) -> str:
    if peer.mtu is None:
        return _NOTHING
    return str(peer.mtu) if peer.mtu_proven else f"{peer.mtu} unproven"


def _via(peer: PeerStatus, names: _Names) -> Styled:
    if peer.via is None:
        return Styled("none", "bad")
    if peer.transport == "tcp":
        return Styled("TCP, direct" if peer.via == "direct" else f"TCP, relay {names.unambiguous(peer.via)}", "warning")
    return (
        Styled("direct", "good") if peer.via == "direct" else Styled(f"relay {names.unambiguous(peer.via)}", "warning")
    )


def targets(report: StatusReport) -> list[str | Table]:
    """Render a table with one row per target. As in Weave Net, the first column contains only the address."""
    if not report.router.targets:
        return ["no targets\n"]
    names = _Names(report)
    columns = (
        Column("TARGET", Cut(9, to=24, tail=10)),
        Column("STATE"),
        host_column("PEER"),
        names.id_column(),
        Column("INFO", Cut(2), is_prose=True),
    )
    rows = [
        (
            target.address,
            Styled(target.state, _STYLES.get(target.state)),
            names.cell(target.peer),
            Styled(target.peer or _NOTHING, "quiet"),
            "; ".join(filter(None, (target.reason, _retry(target.retry_in_s)))),
        )
        for target in sorted(report.router.targets, key=lambda target: target.address)
    ]
    return [Table(columns, rows)]


def _retry(retry_in_s: float | None) -> str | None:
    return None if retry_in_s is None else f"next try in {duration(retry_in_s)}"


def ipam(report: StatusReport) -> list[str | Table]:
    """Render a table of address owners with this host first, followed by pending allocations and ring problems."""
    own = report.agent.name
    order = sorted(report.ipam.entries, key=lambda entry: (entry.peer != own, entry.nickname, entry.peer))
    head = f"{report.ipam.status}; range {report.ipam.range}, IPv6 {report.ipam.ipv6_range or 'none yet'}"
    names, removed = _Names(report), removed_peers(report.peers, report.ipam)
    columns = (
        host_column("PEER", order=2),
        Column("IPS", right=True),
        Column("SHARE", Drop(4), right=True),
        Column("STATE"),
        names.id_column(),
        Column("BLOCKS", Cut(0, to=16), Cut(6), is_prose=True),
    )
    rows = [_ipam_row(entry, names, is_removed=entry.peer in removed) for entry in order]
    lines = [f"{wait.title or wait.ident} waits for an address: {wait.reason}" for wait in report.ipam.pending]
    for gone in report.ipam.gone:
        reuse = f"others use its addresses in {duration(gone.free_in_s)} at the earliest"
        lines.append(f"{names.unambiguous(gone.peer)} was removed; {reuse}")
    problems = report.ipam.findings
    if report.ipam.has_left:
        # Only open access stands before the problem that says that this host has left.
        problems = tuple(problem for problem in report.problems if problem.severity != "open")[:1]
    return [paragraphs([head]), Table(columns, rows), paragraphs(lines), problem_lines(problems)]


def _ipam_row(entry: model.IpamEntry, names: _Names, *, is_removed: bool) -> list[Cell]:
    active = None if entry.active is None else f"{entry.active} active"
    free = None if entry.free is None else f"{entry.free} free"
    counted = ", ".join(filter(None, (active, free))) or _NOTHING
    absent = _SILENT_EPHEMERAL if entry.is_ephemeral else Styled("unreachable!", "bad")
    state = counted if entry.reachable else absent
    return [
        names.cell(entry.peer),
        entry.ips,
        f"{entry.percent:.1f} %",
        Styled("removed", "quiet") if is_removed else state,
        Styled(entry.peer, "quiet"),
        _list(entry.ranges),
    ]


def pods(report: StatusReport) -> list[str | Table]:
    """Render a table with one row for each pod on this host."""
    if not report.pods:
        return [f"no {report.workload}s\n"]
    columns = (
        Column(report.workload.upper(), Cut(4, to=24, tail=5)),
        Column("ADDRESSES", Cut(2, to=len("10.128.128.128, …"))),
        Column("INTERFACE"),
        Column("ATTACHMENT", Cut(1, to=32, tail=5), Drop(3)),
    )
    return [Table(columns, [_pod_row(pod) for pod in report.pods]), *disconnected_legend(report, report.pods)]


def _pod_row(pod: PodStatus) -> list[Cell]:
    addresses = DISCONNECTED if pod.is_disconnected else _list(pod.addresses)
    return [pod.pod or _NOTHING, addresses, pod.host_interface, pod.ident]


def disconnected_legend(report: StatusReport, listed: Iterable[PodStatus]) -> list[str]:
    """Return the line below a table of pods that explains DISCONNECTED, if the table needs it."""
    if not any(pod.is_disconnected for pod in listed):
        return []
    return [wrap(f"disconnected: {advice_on_disconnected(report)}") + "\n"]


def problem_lines(problems: Iterable[Problem]) -> str:
    lines = "".join(wrap(printable(str(problem)), first=f"{Styled('!', 'bad')} ") + "\n" for problem in problems)
    return f"\n{lines}" if lines else ""


def _ago(seconds: float | None) -> str:
    return "never" if seconds is None else duration(seconds)


def _blocks(blocks: Sequence[str]) -> str:
    """Format a peer's blocks, abridged because the first host of a mesh owns many. `status ipam` lists them all."""
    return abridged(blocks, at_most=1) if blocks[2:] else _list(blocks)


def _list(values: Sequence[str]) -> str:
    return ", ".join(values) or _NOTHING
