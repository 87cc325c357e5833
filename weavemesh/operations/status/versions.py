"""Reports hosts whose releases are not adjacent, by the rules in docs/reference/compatibility.md.

A peer can report any text as its version, so messages quote only the numbers parsed from it. This module does no I/O.
"""

from collections.abc import Iterable, Iterator, Sequence

from weavemesh.base.problem import Problem
from weavemesh.base.version import release_of
from weavemesh.operations.status import codes
from weavemesh.operations.status.diagnose import join_display_names
from weavemesh.operations.status.report import PeerStatus

Series = tuple[int, int]
"""The major and minor numbers of a version. Releases that differ only in the patch number use the same formats."""


def version_problems(peers: Iterable[PeerStatus]) -> Iterator[Problem]:
    """Yield a problem if the oldest and the newest release in the mesh are not adjacent."""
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


def _are_neighbours(older: Series, newer: Series) -> bool:
    """Return whether two release series are adjacent.

    Every series 1.x counts as adjacent to 2.0, because the version numbers do not reveal which 1.x was the last.
    """
    return newer in ((older[0], older[1] + 1), (older[0] + 1, 0))


def _running(peers: Sequence[PeerStatus], series: Series) -> str:
    return f"{join_display_names(peers)} {'run' if peers[1:] else 'runs'} release {series[0]}.{series[1]}"
