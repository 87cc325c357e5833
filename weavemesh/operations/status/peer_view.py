"""Renders the default output of `weavemesh status`: whether all is well, one row per host, and the problems."""

from collections import Counter
from collections.abc import Container, Mapping, Sequence
from typing import Final

from weavemesh.base.formatting import round_trip
from weavemesh.base.table import Cell, Column, Cut, Drop, Table, host_column
from weavemesh.base.terminal import Styled, wrap
from weavemesh.operations.status import text
from weavemesh.operations.status.by_place import are_several, place_of, with_headings
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.explain import distinct_names
from weavemesh.operations.status.report import PeerStatus, StatusReport

ROWS_MAX: Final = 15
"""Maximum number of hosts and headings in the table, chosen so that the whole output fits a 24-line terminal."""
_LABEL_COLUMNS: Final = len("Encryption")


def _columns(*, is_node: bool) -> tuple[Column, ...]:
    return (
        host_column("HOST", order=3),
        Column("ADDRESS"),
        Column("PATH", Cut(4, to=20)),
        Column("RTT", Drop(6), right=True),
        Column("PODS" if is_node else "CONTAINERS", Drop(5), right=True),
        Column("VERSION", Cut(1, to=10), Drop(2)),
    )


def peer_view(report: StatusReport) -> str:
    """Render the output of `weavemesh status` without options.

    If the table would have too many rows, proven hosts are kept first, and then hosts with problems.
    """
    names, departed = distinct_names(report), departed_peers(report.peers, report.ipam)
    with_problems = {peer for problem in report.problems for peer in problem.peers}
    peers = [peer for peer in report.peers if peer.ourselves or peer.name not in departed]
    peers.sort(key=lambda peer: (not peer.ourselves, peer.cluster or "", names[peer.name]))
    places = {peer.name: place_of(peer) for peer in peers}
    is_grouped = are_several(list(places.values()))
    if is_grouped:
        shown = _of_each_place(peers, places, with_problems)
    elif len(peers) <= ROWS_MAX:
        shown = peers
    else:
        # Unproven hosts may be Sybil hosts, so they must not displace proven hosts from the table.
        peers.sort(key=lambda peer: (not (peer.ourselves or peer.proven), peer.name not in with_problems))
        shown = peers[:ROWS_MAX]
    rows = [
        (
            names[peer.name],
            next(iter(peer.addresses), "-"),
            _path(peer, relay=names.get(peer.via or "", peer.via)),
            "-" if peer.rtt_ms is None or peer.tunnel != "live" else round_trip(peer.rtt_ms),
            "-" if peer.containers is None else peer.containers,
            peer.version or "-",
        )
        for peer in shown
    ]
    hosts = Table(_columns(is_node=any(peer.node for peer in peers if peer.ourselves)), rows)
    shown_places, sizes = [places[peer.name] for peer in shown], Counter(places.values())
    down = Counter(places[peer.name] for peer in peers if not peer.ourselves and peer.tunnel != "live")
    table = with_headings(hosts, shown_places, hosts=sizes, down=down) if is_grouped else str(hosts)
    if len(peers) > len(shown):
        hidden = len(sizes.keys() - shown_places) if is_grouped else 0
        more = f"{len(peers) - len(shown)} more" + f", also in {hidden} other place{'s' * (hidden > 1)}" * bool(hidden)
        table += wrap(f"and {more}; `status peers` lists all", style="quiet") + "\n"
    problems = [line for problem in report.problems for line in text.problem_fields(problem)]
    verdict, *rest = (
        text.labelled(lines, label_columns=_LABEL_COLUMNS)
        for lines in (text.verdict(report), problems, text.notices(report))
    )
    return "\n".join(filter(None, (verdict, table, *rest)))


def _of_each_place(
    peers: Sequence[PeerStatus], places: Mapping[str, str], with_problems: Container[str]
) -> list[PeerStatus]:
    """Return the hosts that fit the table together with their headings, sorted by place. This host's place is first.

    Each place gets a row before any gets a second one, so that the hosts of a cloud that is cut off hide no other.
    """
    own_place, taken, priority = places[peers[0].name], Counter[str](), {}
    for peer in sorted(peers, key=lambda peer: (not peer.ourselves, not peer.proven, peer.name not in with_problems)):
        position = taken[places[peer.name]]
        taken[places[peer.name]] += 1
        is_well = peer.name not in with_problems
        priority[peer.name] = not peer.ourselves, not peer.proven, position > 0, is_well, position
    chosen, headings = set[str](), set[str]()
    for name in sorted(priority, key=priority.__getitem__):
        if len(chosen) + len(headings) + (places[name] not in headings) < ROWS_MAX:
            chosen.add(name)
            headings.add(places[name])
    shown = [peer for peer in peers if peer.name in chosen]
    return sorted(shown, key=lambda peer: (places[peer.name] != own_place, places[peer.name]))


def _path(peer: PeerStatus, *, relay: str | None) -> Cell:
    if peer.ourselves:
        return "this host"
    if peer.agent_is_stopped:
        return Styled("agent slow" if peer.reachable else "agent stopped", "warning")
    if peer.tunnel != "live":
        return Styled("no tunnel" if peer.reachable else "unreachable", "bad")
    path = "direct" if peer.via in ("direct", None) else f"relayed by {relay}"
    # The warnings come first, because a narrow terminal cuts off the end of the PATH column.
    warnings = f"{100 * (peer.loss or 0):.0f} % loss, " * peer.is_lossy + "TCP, " * (peer.transport == "tcp")
    return Styled(warnings + path, "warning") if warnings else path
