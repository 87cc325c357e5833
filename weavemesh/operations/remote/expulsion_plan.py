"""Decides who stays at an expulsion, which secret they get, and when a step is done. This module does no I/O."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec import Struct

from weavemesh.base.formatting import display_name
from weavemesh.base.host_port import split_address
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.operations.status.diagnose import removed_peers
from weavemesh.operations.status.explain import distinct_names
from weavemesh.operations.status.report import PeerStatus, StatusReport


class NewSecret(Struct, frozen=True):
    """The secret that one run of `weavemesh expel` hands out."""

    secret: ClusterSecret
    recipients: frozenset[str]
    """The peers that may know `secret`, because the command has begun sending it to them."""


def choose_secret(fresh: NewSecret, *, unfinished: NewSecret | None, expelled: PeerStatus) -> NewSecret:
    """Choose between a `fresh` secret and the `unfinished` one of an interrupted run.

    Some hosts may have switched to the unfinished secret already, so resuming with it is the shortest way. But the
    interrupted run may have expelled another host, and sent its secret to one that is expelled or left out now. It is
    therefore reused only if all its recipients stay, and the expelled host does not show it.
    """
    if unfinished is None or not unfinished.recipients <= fresh.recipients:
        return fresh
    if unfinished.secret.fingerprint() in expelled.secrets:
        return fresh
    return NewSecret(unfinished.secret, fresh.recipients)


def is_accepted(new: NewSecret, peers: Sequence[PeerStatus]) -> bool:
    """Return whether the host that reports these `peers` has heard that all recipients accept the new secret."""
    accepting = {peer.name for peer in peers if new.secret.fingerprint() in peer.secrets}
    return new.recipients <= accepting


def is_excluded(new: NewSecret, peers: Sequence[PeerStatus], *, expelled: PeerStatus) -> bool:
    """Return whether the host that reports these `peers` uses only the new secret, and has dropped all who lack it."""
    for peer in peers:
        if peer.ourselves:
            if peer.secrets != (new.secret.fingerprint(),):
                return False
        elif peer.name == expelled.name or not peer.secrets:
            is_admitted = peer.reachable or peer.tunnel != "none"
            if is_admitted:
                return False
    return True


def candidates(report: StatusReport, expelled: PeerStatus) -> list[PeerStatus]:
    """Return the hosts that may be proposed to stay: the reachable, proven ones with a nickname of their own."""
    others = [peer for peer in report.peers if peer.reachable and peer.proven and not peer.ourselves]
    uses = Counter(peer.nickname for peer in others)
    return [peer for peer in others if peer.name != expelled.name and uses[peer.nickname] == 1]


def proposed(
    peers: Sequence[PeerStatus], *, expelled: PeerStatus, typed: str, addresses: Mapping[str, Collection[str]]
) -> dict[str, str]:
    """Return those of `peers` that stay by default, as a map from peer name to nickname.

    The nicknames are used as ssh host names, so those that resolve to the expelled host's address are omitted.
    Otherwise the expelled host could obtain the new secret by creating a Sybil host with such a nickname.

    `typed` is the user's name for the expelled host. `addresses` says where ssh would connect for it and each nickname.
    """
    suspect = {*addresses[typed], *addresses[expelled.nickname]}
    if expelled.endpoint and expelled.via == "direct":
        suspect.add(split_address(expelled.endpoint)[0])
    return {peer.name: peer.nickname for peer in peers if suspect.isdisjoint(addresses[peer.nickname])}


def lines(expelled: PeerStatus, staying: Mapping[str, str], reports: Sequence[StatusReport]) -> Iterator[str]:
    """Yield the lines of the plan that the operator must confirm.

    `staying` maps peer IDs to ssh host names. The first of `reports` must be the local host's.
    """
    peers = reports[0].peers
    settled = {*staying, expelled.name, *removed_peers(peers, reports[0].ipam)}
    left_out = [peer for peer in peers if peer.name not in settled]
    yield f"these hosts stay, and get a new secret: {', '.join(sorted(staying.values()))}"
    yield f"the host to expel is {name_of(expelled)}"
    if left_out:
        yield f"these lose the mesh too, until you invite them again: {', '.join(map(name_of, left_out))}"
        yield "they keep the old secret, and so stay connected to the expelled host"
    leaving = {peer.name for peer in (expelled, *left_out)}
    losses = sorted({loss for report in reports for loss in _losses(report, leaving)})
    yield from losses or ["no route or relay depends on them"]


def _losses(report: StatusReport, leaving: Collection[str]) -> Iterator[str]:
    names = distinct_names(report)
    for route in report.routes:
        if lost := [peer for peer in route.peers if peer in leaving]:
            yield f"the route to {route.network} loses {len(lost)} of its {len(route.peers)} gateways"
    paths = [(path.origin, path.peer, path.relay) for path in report.router.indirect]
    for *ends, relay in (*paths, *((report.agent.name, peer.name, peer.via) for peer in report.peers)):
        if relay in leaving and not any(end in leaving for end in ends):
            yield f"the path between {' and '.join(sorted(names.get(end, end) for end in ends))} loses its relay"


def name_of(peer: PeerStatus) -> str:
    return display_name(nickname=peer.nickname, name=peer.name)
