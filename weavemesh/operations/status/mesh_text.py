"""Renders the status of many hosts for `weavemesh --on all status`: one row per host, followed by all problems."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

from weavemesh.base.codes import REFUSED
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged, duration, printable
from weavemesh.base.problem import Problem, by_severity
from weavemesh.base.table import Cell, Column, Cut, Drop, Table, host_column
from weavemesh.base.terminal import Styled, wrap
from weavemesh.operations.status.by_place import MeshPlaces, are_several, with_headings
from weavemesh.operations.status.codes import PEER_UNREACHABLE
from weavemesh.operations.status.explain import own_cluster
from weavemesh.operations.status.report import StatusReport

NAMED_MAX: Final = 3
"""Maximum number of hosts that are listed by name when several hosts have the same problem."""
PROBLEMS_MAX: Final = 20
"""Maximum number of problems to show."""


def _columns(*, are_nodes: bool) -> tuple[Column, ...]:
    return (
        host_column("HOST", order=3),
        Column("STATE"),
        Column("TUNNELS", right=True),
        Column("PODS" if are_nodes else "CONTAINERS", right=True),
        Column("POLICIES", Drop(4), right=True),
        Column("ADDRESS", Drop(2)),
        Column("UPTIME", Drop(2)),
        Column("VERSION", Cut(1, to=14)),
    )


class HostRow(NamedTuple):
    """The table cells and problems of one host, and the data needed to compare it with other hosts."""

    cells: Sequence[Cell]
    problems: Sequence[Problem]
    exit_status: int
    has_answered: bool = True
    unreachable: Mapping[str, str] = {}
    """Identifies the peers that this host cannot reach. Maps each name that such a peer goes by (peer name, nickname or
    Kubernetes node name) to its peer name.
    """
    peer: str | None = None
    """The host's peer name, if it is known."""
    has_access: bool = True
    """False if ssh or kubectl could not reach the host."""
    routes: frozenset[tuple[str, frozenset[str | None]]] = frozenset()
    """The host's routed networks, each with its gateways, for comparison with other hosts. The gateways are a set,
    because hosts may deliberately prefer them in a different order.
    """
    policies: str | None = None
    """The fingerprint of the host's network policies, if it reports one."""

    @staticmethod
    def of(report: StatusReport) -> "HostRow":
        count, live, peers = len(report.problems), report.encryption.live_tunnels, report.encryption.peers
        addresses = (address for peer in report.peers if peer.ourselves for address in peer.addresses)
        cells: list[Cell] = [
            Styled("ok", "good") if report.ok else Styled(f"{count} {'problem' if count == 1 else 'problems'}", "bad"),
            Styled(f"{live} of {peers}", None if live == peers else "warning"),
            len(report.pods_without_devices),
            report.policy.policies if report.policy else 0,
            next(addresses, "-"),
            duration(report.agent.uptime_s),
            report.agent.version,
        ]
        named = {name for problem in report.problems if problem.code == PEER_UNREACHABLE.name for name in problem.peers}
        unreachable = {
            text: peer.name
            for peer in own_cluster(report)
            if peer.name in named
            for text in (peer.name, peer.nickname, (peer.node or "").rpartition("/")[2])
        }
        routes = frozenset((route.network, frozenset(route.peers)) for route in report.routes)
        return HostRow(
            cells,
            report.problems,
            int(not report.ok),
            unreachable=unreachable,
            peer=report.agent.name,
            routes=routes,
            policies=report.policy.fingerprint if report.policy else None,
        )

    @staticmethod
    def without_answer(error: UserError, *, peer: str | None, has_access: bool) -> "HostRow":
        cells: list[Cell] = [Styled("no answer", "bad"), *6 * [""]]
        return HostRow(cells, [error.problem], error.exit_status, has_answered=False, peer=peer, has_access=has_access)


_Rows = Sequence[tuple[str, HostRow]]
"""A sequence of table rows, each paired with the name of its host."""


def mesh_status(rows: _Rows, *, program: str, are_nodes: bool = False, places: MeshPlaces | None = None) -> str:
    """Render the table, the problems and the verdict. `program` is the command name to show in help hints."""
    table = _table(rows, places or MeshPlaces(), are_nodes=are_nodes)
    down = _down_hosts(rows)
    # The error of a node has its conditions, which say whether it is down.
    groups = _group_problems(rows, {} if are_nodes else down)
    lines = [line for group in groups[:PROBLEMS_MAX] for line in _lines(group, program=program)]
    if len(groups) > PROBLEMS_MAX:
        lines += ["", wrap(f"{len(groups) - PROBLEMS_MAX} more problems are left out; ask one host with --on.")]
    answers = {host: row for host, row in rows if row.has_answered}
    lines += _differences("routes", {host: row.routes for host, row in answers.items()}, command="route list")
    policies = {host: row.policies for host, row in answers.items() if row.policies}
    lines += _differences("policies", policies, command="policy list")
    count, healthy = len(rows), _count_healthy(rows, set(down.values()))
    if healthy == count:
        verdict = Styled(f"All is well on {count} {'host' if count == 1 else 'hosts'}.", "good")
    else:
        verdict = Styled(
            f"{count - healthy} of {count} hosts {'needs' if count - healthy == 1 else 'need'} attention.", "bad"
        )
    return table + "".join(f"{line}\n" for line in (*lines, "", verdict))


def _table(rows: _Rows, places: MeshPlaces, *, are_nodes: bool) -> str:
    placed = [(places.of(host, peer=row.peer), host, row.cells) for host, row in rows]
    is_grouped = are_several([place for place, _, _ in placed])
    placed.sort(key=lambda entry: (entry[0] if is_grouped else "", entry[1]))
    table = Table(_columns(are_nodes=are_nodes), [(host, *cells) for _, host, cells in placed])
    of_rows = [place for place, _, _ in placed]
    return with_headings(table, of_rows, hosts=Counter(of_rows), down={}) if is_grouped else str(table)


def _differences(subject: str, values: Mapping[str, object], *, command: str) -> list[str]:
    """Return a warning that names the hosts whose routes or policies (`subject`) differ from the most common ones.

    `values` maps each host to what it has. The result is a list of output lines, which is empty if all hosts agree.
    """
    hosts: dict[object, list[str]] = {}
    for host in sorted(values):
        hosts.setdefault(values[host], []).append(host)
    if len(hosts) <= 1:
        return []
    usual = max(hosts.values(), key=len)
    others = abridged_names(sorted(values.keys() - usual))
    sentence = f"The {subject} of {others} differ from those of {abridged_names(usual)}; compare them with `{command}`."
    return ["", wrap(printable(sentence), style="warning")]


def _down_hosts(rows: _Rows) -> dict[str, str]:
    """Return the hosts that are down, as a mapping from the host's name in the table to its peer name.

    A host is down if it did not answer the status request and all hosts that did answer report it as unreachable.
    """
    answers = [row for _, row in rows if row.has_answered]
    down = {}
    for host, row in rows:
        if not row.has_answered:
            peers = {answer.unreachable.get(row.peer or host.rpartition("@")[2]) for answer in answers}
            if len(peers) == 1 and (peer := peers.pop()):
                down[host] = peer
    return down


def _count_healthy(rows: _Rows, down: set[str]) -> int:
    """Return how many hosts answered the status request and have no problems.

    Problems that concern only the peers in `down` are ignored, unless those peers outnumber the hosts that answered. In
    that case, the hosts that answered may be the ones that are cut off.
    """
    answers = [row for _, row in rows if row.has_answered]
    excused = down if len(down) <= len(answers) else set()
    return sum(
        not row.exit_status
        or (bool(row.problems) and all(problem.peers and excused >= {*problem.peers} for problem in row.problems))
        for row in answers
    )


def _group_problems(rows: _Rows, down: Mapping[str, str]) -> list[dict[str, Problem]]:
    """Group equivalent problems, and return each group as a mapping from host name to that host's problem.

    The groups are sorted by severity. Within a severity, hosts that did not answer come first, and every host's first
    problem comes before any host's second. An ssh or kubectl failure is omitted if the host is known to be `down`.
    """
    entries = [
        (row.has_answered, position, host, problem)
        for host, row in rows
        for position, problem in enumerate(row.problems)
        if host not in down or row.has_access
    ]
    entries.sort(key=lambda entry: entry[:3])
    groups: dict[object, dict[str, Problem]] = {}
    for has_answered, _, host, problem in by_severity(entries, code_of=lambda entry: entry[3].code):
        # Do not group problems by their text. Two hosts can describe the same fault of a peer in different words, and
        # ssh errors differ by host.
        about_peers = (problem.code, problem.peers) if problem.peers else problem
        groups.setdefault(about_peers if has_answered else problem.remedy or problem, {}).setdefault(host, problem)
    return list(groups.values())


def abridged_names(names: Sequence[str]) -> str:
    """Join the first NAMED_MAX names with commas, and say how many were omitted.

    >>> abridged_names(["a", "b"]), abridged_names(["a", "b", "c", "d", "e"])
    ('a, b', 'a, b, c and 2 more')
    """
    return abridged(names, at_most=NAMED_MAX)


def _lines(group: dict[str, Problem], *, program: str) -> list[str]:
    names, first = list(group), next(iter(group.values()))
    sentences = [first.sentence]
    if len({problem.sentence for problem in group.values()}) > 1:
        sentences = [f"{name}: {group[name].sentence}" for name in names[: 1 if first.peers else NAMED_MAX]]
    lines = ["", wrap(printable(f"On {abridged_names(names)}:"), indent=2, style="strong")]
    lines += [wrap(printable(sentence), first=f"  {Styled('Problem:', 'bad')} ") for sentence in sentences]
    if first.remedy:
        lines.append(wrap(printable(first.remedy), first="   Remedy: "))
    if first.code != REFUSED.name:
        lines.append(wrap(printable(f"{program} help {first.code}"), first="     Help: ", style="quiet"))
    return lines
