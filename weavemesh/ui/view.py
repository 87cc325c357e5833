"""What the live map shows, from the answers of the agent. Pure."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, Literal

from msgspec import Struct

from weavemesh.directory.requests import NameStatus
from weavemesh.flows.requests import Flow, Flows
from weavemesh.status.report import PeerStatus, StatusReport

FLOWS_MAX: Final = 100
"""As many can be read in a page."""

Tunnel = Literal["direct", "relayed", "connecting", "silent", "none"]
"""none: it is this host itself."""


class Container(Struct, frozen=True):
    """A pod or container."""

    name: str
    address: str


class Host(Struct, frozen=True, kw_only=True):
    """A host, and the tunnel from this host to it."""

    id: str
    """The name of the peer."""
    name: str
    """For people."""
    is_this: bool
    place: str
    tunnel: Tunnel
    rtt_ms: float | None
    """None if it is unknown."""
    relay: str | None
    """The name of the relay, for people."""
    containers: tuple[Container, ...]


class Indirect(Struct, frozen=True, array_like=True):
    """A path between two other hosts that is not direct, as one of them reports it."""

    first: int
    """An index of `View.hosts`, less than `second`."""
    second: int
    relay: str | None
    """The name of the relay, for people. None if there is no path."""


class View(Struct, frozen=True, kw_only=True):
    """The whole page."""

    host: str
    problems: tuple[str, ...]
    """Sentences with remedies."""
    hosts: tuple[Host, ...]
    indirect: tuple[Indirect, ...]
    flows: tuple[Flow, ...]
    more_flows: int
    """As many more are left out."""
    notes: tuple[str, ...]
    """What is not known about the flows, and how to change that."""


def view(report: StatusReport, names: Iterable[NameStatus], flows: Flows) -> View:
    """The page for these answers of the agent."""
    titles = _titles(report.peers)
    containers = defaultdict(list)
    for name in names:
        if name.kind in ("container", "pod"):
            title = f"{name.namespace}/{name.name}" if name.namespace else name.name
            containers[name.peer].append(Container(title, name.addresses[0]))
    return View(
        host=titles[report.agent.name],
        problems=tuple(map(str, report.problems)),
        hosts=tuple(_host(peer, titles, tuple(containers[peer.name])) for peer in report.peers),
        indirect=_indirect(report, titles),
        flows=_flows(flows.flows),
        more_flows=max(0, len(flows.flows) - FLOWS_MAX) + flows.missed,
        notes=flows.notes,
    )


def _indirect(report: StatusReport, titles: dict[str, str]) -> tuple[Indirect, ...]:
    """One entry for two hosts, also if both report their path. Having no path counts more than a relay."""
    index = {peer.name: number for number, peer in enumerate(report.peers) if not peer.ourselves}
    relays: dict[tuple[int, int], str | None] = {}
    for path in report.router.indirect:
        if path.origin in index and path.peer in index:
            first, second = sorted((index[path.origin], index[path.peer]))
            if relays.get((first, second), "") is not None:
                relays[first, second] = titles.get(path.relay or "", path.relay)
    return tuple(Indirect(first, second, relay) for (first, second), relay in relays.items())


def _titles(peers: Sequence[PeerStatus]) -> dict[str, str]:
    """The nickname of each peer, with its name if several have the same nickname."""
    hosts_called = Counter(peer.nickname for peer in peers)
    return {
        peer.name: (peer.nickname if hosts_called[peer.nickname] == 1 else f"{peer.nickname} ({peer.name})")
        if peer.nickname
        else peer.name
        for peer in peers
    }


def _host(peer: PeerStatus, titles: dict[str, str], containers: tuple[Container, ...]) -> Host:
    tunnel = _tunnel(peer)
    return Host(
        id=peer.name,
        name=titles[peer.name],
        is_this=peer.ourselves,
        place=peer.place or "unknown place",
        tunnel=tunnel,
        rtt_ms=peer.rtt_ms if tunnel in ("direct", "relayed") else None,
        relay=titles.get(peer.via or "", peer.via) if tunnel == "relayed" else None,
        containers=containers,
    )


def _tunnel(peer: PeerStatus) -> Tunnel:
    if peer.ourselves:
        return "none"
    if peer.tunnel == "live" and peer.via is not None:
        return "direct" if peer.via == "direct" else "relayed"
    return "silent" if peer.tunnel == "silent" or not peer.reachable else "connecting"


def _flows(flows: Sequence[Flow]) -> tuple[Flow, ...]:
    """The denied ones first, and the others by name, so that a row stays where it is."""
    shown = sorted(flows, key=lambda flow: (flow.verdict == "allowed", -(flow.bytes_ or 0)))[:FLOWS_MAX]
    return tuple(
        sorted(
            shown,
            key=lambda flow: (
                flow.verdict == "allowed",
                flow.source_name or flow.source,
                flow.destination_name or flow.destination,
                flow.protocol,
                flow.port or 0,
            ),
        )
    )
