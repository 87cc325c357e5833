"""Builds the data that the live map displays from the agents' responses. This module does no I/O.

Hosts and containers choose their own names. All such text is passed through `printable`, so that bidirectional control
characters cannot reorder the surrounding text.
"""

import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final, Literal

from msgspec import Struct

from weavemesh.base.formatting import printable
from weavemesh.base.problem import Problem, by_severity
from weavemesh.operations.status.by_place import place_of
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.explain import distinct_names, own_cluster
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.ui.answers import Answers, HostAnswer
from weavemesh.operations.ui.connections import Connection, Connections, End
from weavemesh.operations.ui.routes import Route, joined_routes

PROBLEMS_MAX: Final = 20
"""Maximum number of problems to show per host."""
NOTES_MAX: Final = 5
_THIS_HOST: Final = re.compile(r"\b[Tt]his host\b")

State = Literal["well", "ailing", "silent", "connecting", "waiting", "no access"]
"""The state that `weavemesh ui` shows for a host.

"silent" means that the host does not answer the probes of most other hosts. "waiting" means that its agent is being
polled but has not responded recently.
"""


class Host(Struct, frozen=True, kw_only=True):
    """A host as `weavemesh ui` shows it."""

    id: str
    """The host's peer ID."""
    name: str
    """The host's display name."""
    place: str
    state: State
    address: str
    version: str
    rtt_ms: float | None
    """Round-trip time to this host from the host that `weavemesh ui` polls. None if it polls several hosts, or if there
    is no live tunnel.
    """
    is_asked: bool
    """True if the host has been polled successfully, so that its connections are known."""
    is_remembered: bool
    """True if the host's pods are those of an earlier poll, because the agents no longer list them."""
    unlisted: int
    """The number of pods that the host last reported, if their names are unknown. Otherwise 0."""


class Indirect(Struct, frozen=True, array_like=True):
    """A relayed or missing path between two hosts, as reported by either of them."""

    first: int
    """The index in `View.hosts` of the host at one end of the path. It is less than `second`, the index of the other
    end.
    """
    second: int
    relay: str | None
    """The relay's display name, or None if there is no path."""


class MeshProblem(Struct, kw_only=True):
    """A problem that one or more hosts have."""

    code: str
    sentence: str
    remedy: str
    about: list[str]
    """The peers that have the problem, as opposed to those that merely report it."""
    seen_by: list[str]
    """The display names of the hosts that report the problem."""


class View(Struct, frozen=True, kw_only=True):
    """All data that the page displays."""

    seen_from: str | None
    """The peer whose perspective is shown, or None in the mesh-wide view."""
    is_kubernetes: bool
    hosts: Sequence[Host]
    indirect: Sequence[Indirect]
    over_tcp: Sequence[tuple[int, int]]
    """The pairs of hosts whose path uses TCP, as indexes into `hosts`."""
    routes: Sequence[Route]
    problems: Sequence[MeshProblem]
    ends: Sequence[End]
    expired: Sequence[str]
    """The addresses of the devices in `ends` whose access has ended."""
    connections: Sequence[Connection]
    left_out: int
    """The number of connections that `weavemesh ui` does not show because there are too many."""
    notes: Sequence[str]
    """Notes on which connection data is unavailable, and how to enable it."""
    age_s: int
    """The age of the oldest data. Agents that take long to respond are polled rarely."""


def view(answers: Answers) -> View:
    """Build the data that `weavemesh ui` sends to the browser from the status and connections that the agents have
    reported.
    """
    report = answers.mesh.report
    departed = departed_peers(report.peers, report.ipam)
    peers = [peer for peer in report.peers if peer.name not in departed]
    display_names = {peer: printable(name) for peer, name in distinct_names(report).items() if peer not in departed}
    asked = _by_peer(answers.hosts, [peer for peer in own_cluster(report) if peer.name not in departed])
    silent = _silent(asked)
    problems = _problems(asked, display_names, silent)
    ailing = {peer for problem in problems for peer in problem.about}
    listed = {name.peer for name in answers.mesh.names}
    hosts = [
        Host(
            id=peer.name,
            name=display_names[peer.name],
            place=place_of(peer),
            state="silent" if peer.name in silent else _state(peer, asked.get(peer.name), ailing),
            address=printable(next(iter(peer.addresses), "")),
            version=printable(peer.version or ""),
            rtt_ms=peer.rtt_ms if answers.is_one and peer.tunnel == "live" else None,
            is_asked=peer.name in asked and asked[peer.name].flows is not None,
            is_remembered=peer.name in answers.mesh.remembered,
            unlisted=0 if peer.name in listed else peer.containers or 0,
        )
        for peer in peers
    ]
    connections = Connections(answers.mesh, asked.values(), display_names)
    notes = {note: peer for peer, host in asked.items() if host.flows for note in host.flows.notes}
    return View(
        seen_from=report.agent.name if answers.is_one else None,
        is_kubernetes=answers.are_nodes or any(peer.node for peer in peers if peer.ourselves),
        hosts=hosts,
        indirect=_indirect(report, display_names),
        over_tcp=_over_tcp(report, display_names),
        routes=joined_routes(asked, display_names),
        problems=problems,
        ends=connections.ends,
        expired=sorted(answers.mesh.expired),
        connections=connections.all(),
        left_out=connections.left_out,
        notes=[said_by(display_names.get(peer, peer), note) for note, peer in notes.items()][:NOTES_MAX],
        age_s=int(answers.age_s),
    )


def said_by(host: str, text: str) -> str:
    """Return an agent's text for the page, with its host's name for "this host", which means nothing in a browser."""
    return printable(_THIS_HOST.sub(lambda _: host, text))


def _by_peer(hosts: Sequence[HostAnswer], peers: Sequence[PeerStatus]) -> dict[str, HostAnswer]:
    """Return a mapping from each peer name to the result of polling that host.

    If a host has never responded, its peer name is found by looking for the host's name among the nicknames and node
    names of `peers`.
    """
    named = {text: peer.name for peer in peers for text in (peer.nickname, (peer.node or "").rpartition("/")[2])}
    return {host.peer or named.get(host.name, host.name): host for host in hosts}


def _silent(asked: Mapping[str, HostAnswer]) -> set[str]:
    """Return the peers that are unreachable according to most of the polled hosts.

    The votes of hosts that are themselves cut off are ignored, unless no other host has responded.
    """
    answering = {peer: host for peer, host in asked.items() if host.flows is not None}
    voters = {peer: host for peer, host in answering.items() if not host.is_cut_off} or answering
    votes = Counter(peer for host in voters.values() for peer in host.silent)
    return {peer for peer, count in votes.items() if 2 * count > len(voters) - (peer in voters)}


def _state(peer: PeerStatus, answer: HostAnswer | None, ailing: set[str]) -> State:
    if answer is not None and answer.error is not None:
        return "no access"
    if peer.name in ailing:
        return "ailing"
    if answer is not None and answer.flows is None:
        return "waiting"
    return "well" if peer.ourselves or peer.tunnel == "live" or answer is not None else "connecting"


def _problems(asked: Mapping[str, HostAnswer], display_names: Mapping[str, str], silent: set[str]) -> list[MeshProblem]:
    """Merge the problems of all hosts into a list without duplicates, sorted by severity.

    Two problems about other peers are duplicates if they have the same code and concern the same peers. Their text is
    not compared, because its wording and the durations in it differ between hosts.
    """
    merged: dict[object, MeshProblem] = {}
    for peer, problem in _reported(asked, silent):
        about = [peer] if peer in silent or not problem.peers else list(problem.peers)
        key = (problem.code, *about) if problem.peers else problem
        name = display_names.get(peer) or printable(asked[peer].name)
        # A failure to poll a host is not that host's own report.
        shown = printable if problem is asked[peer].error else partial(said_by, name)
        texts = {field: shown(getattr(problem, field)) for field in ("code", "sentence", "remedy")}
        joined = merged.setdefault(key, MeshProblem(**texts, about=[], seen_by=[]))
        joined.about += [peer for peer in about if peer not in joined.about]
        if name not in joined.seen_by:
            joined.seen_by.append(name)
    silent_first = sorted(merged.values(), key=lambda problem: silent.isdisjoint(problem.about))
    return list(by_severity(silent_first))


def _reported(asked: Mapping[str, HostAnswer], silent: set[str]) -> Iterator[tuple[str, Problem]]:
    """Yield (peer, problem) pairs for the problems that each host reports, and for failures to poll a host.

    A failure is omitted if the host is in `silent`, because other hosts already report that host as unreachable.
    """
    for peer, host in sorted(asked.items(), key=lambda pair: (pair[0] in silent, pair[1].name)):
        failure = [host.error] if host.error is not None and peer not in silent else []
        for problem in (*failure, *by_severity(host.problems)[:PROBLEMS_MAX]):
            yield peer, problem


def _over_tcp(report: StatusReport, display_names: Mapping[str, str]) -> list[tuple[int, int]]:
    numbers = {peer: number for number, peer in enumerate(display_names)}
    pairs = [(report.agent.name, peer.name) for peer in report.peers if peer.transport == "tcp"]
    pairs += [
        (peer.name, other) for peer in report.peers if peer.reachable and not peer.ourselves for other in peer.tcp_paths
    ]
    ends = (sorted(numbers[name] for name in pair) for pair in pairs if all(name in numbers for name in pair))
    return sorted({(first, second) for first, second in ends if first != second})


def _indirect(report: StatusReport, display_names: Mapping[str, str]) -> list[Indirect]:
    """Return the pairs of hosts that have no direct path, each with the relay that it uses, if any.

    If one host of a pair reports a relay and the other reports that there is no path, the pair is shown without a path.
    """
    numbers = {peer: number for number, peer in enumerate(display_names)}
    own = ((report.agent.name, peer.name, peer.via) for peer in report.peers if peer.via not in (None, "direct"))
    relays: dict[tuple[int, int], str | None] = {}
    for origin, peer, relay in (*own, *((path.origin, path.peer, path.relay) for path in report.router.indirect)):
        if origin in numbers and peer in numbers:
            first, second = sorted((numbers[origin], numbers[peer]))
            if relays.get((first, second), "") is not None:
                relays[first, second] = relay and display_names.get(relay, "another host")
    return [Indirect(first, second, relay) for (first, second), relay in relays.items()]
