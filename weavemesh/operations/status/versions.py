"""Finds version differences between hosts that can cause failures, by the rules in docs/reference/compatibility.md.

A peer can report any text as its version, so messages quote only the numbers parsed from it. This module does no I/O.
"""

from collections.abc import Iterable, Iterator, Sequence

from weavemesh.base.problem import Problem
from weavemesh.base.version import release_of
from weavemesh.operations.status import codes
from weavemesh.operations.status.diagnose import join_display_names
from weavemesh.operations.status.report import PeerStatus
from weavemesh.policy.model import Policy
from weavemesh.policy.twins import MeshNetworks, enforces_twins, excepted_twins

Series = tuple[int, int]
"""The major and minor numbers of a version. Releases that differ only in the patch number use the same formats."""


def version_problems(peers: Iterable[PeerStatus]) -> Iterator[Problem]:
    """Yield a problem if the oldest and the newest release in the mesh are not adjacent.

    This is the only report of such hosts. The other checks in this module concern the adjacent release.
    """
    hosts: dict[Series, list[PeerStatus]] = {}
    for peer in peers:
        is_present = peer.ourselves or (peer.reachable and peer.foremost and peer.secrets)
        if is_present and (release := release_of(peer.version or "")):
            hosts.setdefault(release[:2], []).append(peer)
    if len(hosts) < 2:
        return
    oldest, newest = min(hosts), max(hosts)
    if not _are_neighbours(oldest, newest):
        yield codes.VERSIONS_APART(
            f"{_running(hosts[oldest], oldest)}, but {_running(hosts[newest], newest)}, and only neighbouring "
            "releases are sure to work together",
            remedy="upgrade the older hosts",
            peers=[peer.name for peer in (*hosts[oldest], *hosts[newest])],
        )


def without_host_peers(peers: Iterable[PeerStatus]) -> list[PeerStatus]:
    """Return the plain hosts that reject a policy which names hosts. Nodes do not read such policies."""
    return [peer for peer in peers if peer.node is None and (release_of(peer.version or "") or (0, 7)) < (0, 7)]


def host_peer_problems(peers: Iterable[PeerStatus]) -> Iterator[Problem]:
    """Yield a problem for the hosts that cannot read a mesh file whose policies name hosts."""
    if old := without_host_peers(peer for peer in peers if peer.reachable and peer.config and peer.config.revision):
        yield codes.HOST_TOO_OLD(
            f"the mesh file has `host:`, which needs release 0.7, so containers on {join_display_names(old)} lack "
            "these policies and are isolated instead",
            remedy="upgrade weavemesh there",
            peers=[peer.name for peer in old],
        )


def twin_problems(peers: Iterable[PeerStatus], policies: Iterable[Policy], mesh: MeshNetworks) -> Iterator[Problem]:
    """Yield a problem for each policy whose IPv4 exceptions leave IPv6 open on those of `peers` that lack twins."""
    old = [peer for peer in peers if peer.node is None and not enforces_twins(peer.version)]
    for policy in policies if old else ():
        if twins := ", ".join(f'"!{twin}"' for twin in excepted_twins(policy, mesh)):
            yield codes.HOST_TOO_OLD(
                f"the IPv4 exceptions of {policy.name} leave IPv6 open on {join_display_names(old)}, because closing "
                "it needs release 0.7",
                remedy=f"upgrade weavemesh there, or add {twins} beside these exceptions",
                peers=[peer.name for peer in old],
                subject=policy.name,
            )


def without_wildcard_names(peers: Iterable[PeerStatus]) -> list[PeerStatus]:
    """Return the hosts and nodes that ignore the wildcard names of the mesh file."""
    return [peer for peer in peers if (release_of(peer.version or "") or (0, 7)) < (0, 7)]


def _are_neighbours(older: Series, newer: Series) -> bool:
    """Return whether two release series are adjacent.

    Every series 1.x counts as adjacent to 2.0, because the version numbers do not reveal which 1.x was the last.
    """
    return newer in ((older[0], older[1] + 1), (older[0] + 1, 0))


def _running(peers: Sequence[PeerStatus], series: Series) -> str:
    return f"{join_display_names(peers)} {'run' if peers[1:] else 'runs'} release {series[0]}.{series[1]}"
