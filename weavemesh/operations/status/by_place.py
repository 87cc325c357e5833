"""Groups hosts by place, for the tables of `weavemesh status` and for the map. This module does no I/O."""

import threading
from collections import Counter
from collections.abc import Mapping, Sequence

from weavemesh.base.formatting import printable
from weavemesh.base.table import Table
from weavemesh.base.terminal import wrap
from weavemesh.mesh.directory.place_names import UNKNOWN
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.explain import own_cluster
from weavemesh.operations.status.report import PeerStatus, StatusReport


def place_of(peer: PeerStatus) -> str:
    """Return the peer's place as users see it: with its cluster, if the mesh spans several."""
    return printable(": ".join(filter(None, (peer.cluster, peer.place or UNKNOWN))))


def are_several(places: Sequence[str]) -> bool:
    """Return whether hosts in these places are grouped. A host whose place is unknown is no reason for that."""
    return len({place for place in places if not place.endswith(UNKNOWN)}) > 1


def with_headings(table: Table, places: Sequence[str], *, hosts: Mapping[str, int], down: Mapping[str, int]) -> str:
    """Render a table whose rows are sorted by place, with a heading above the rows of each.

    `places` has the place of each row. `hosts` counts all hosts of each place, and `down` those without a tunnel.
    """
    header, *lines = str(table).splitlines(keepends=True)
    for index in reversed(range(len(places))):
        if index == 0 or places[index] != places[index - 1]:
            place = places[index]
            heading = f"{place} ({hosts[place]} {'host' if hosts[place] == 1 else 'hosts'}"
            heading += f", {down[place]} without a tunnel):" if down.get(place) else "):"
            lines.insert(index, wrap(heading, style="strong") + "\n")
    return header + "".join(lines)


class MeshPlaces:
    """The place of each host, from the reports of any number of hosts. Several threads may call `add` at once.

    Reports can disagree, because a host that is cut off has old records. The one with the most live tunnels decides, so
    the result does not depend on who answers first.
    """

    def __init__(self) -> None:
        self.by_peer: dict[str, str] = {}
        """The place of each host by its ID, without the hosts that have left."""
        self._placed: set[str] = set()
        self._peer_called: dict[str, str] = {}
        self._best: tuple[bool, int, str] | None = None
        self._lock = threading.Lock()

    def add(self, report: StatusReport) -> None:
        # While 0.7.0 is adjacent, its reports come last, because it takes all hosts with a 1:1 NAT for one place.
        rank = not report.agent.version.startswith("0.7."), report.encryption.live_tunnels, report.agent.name
        with self._lock:
            is_best = self._best is None or rank > self._best
            if is_best:
                self._best = rank
            peers = [peer for peer in report.peers if is_best or peer.name not in self._placed]
            if not peers:
                return
            departed = departed_peers(report.peers, report.ipam) - {report.agent.name}
            same_cluster = {peer.name for peer in own_cluster(report)}
            for peer in peers:
                if peer.name in departed or (peer.place is None and peer.name in self._placed):
                    continue
                self.by_peer[peer.name] = place_of(peer)
                if peer.place:
                    self._placed.add(peer.name)
                if peer.name in same_cluster:
                    self._peer_called |= dict.fromkeys((peer.nickname, (peer.node or "").rpartition("/")[2]), peer.name)

    def of(self, name: str, *, peer: str | None) -> str:
        """Return the place of the host with this ID or, if that is unknown, with this name from the command line."""
        return self.by_peer.get(peer or self._peer_called.get(name.rpartition("@")[2], ""), UNKNOWN)

    def sizes(self) -> Counter[str]:
        return Counter(self.by_peer.values())
