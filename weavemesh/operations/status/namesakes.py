"""Tells apart the hosts of a status report that have the same name. This module does no I/O.

A rebuilt host joins with a new ID and its old name. Giving the name to whichever host runs would be convenient, but any
member could then take the name of a host that is merely rebooting. So a silent host keeps its name until it is removed,
and the status offers that removal. An ephemeral host does not, because autoscalers reuse names within minutes.
"""

from collections import Counter
from collections.abc import Collection, Sequence

from msgspec.structs import replace

from weavemesh.operations.status.report import IpamStatus, PeerStatus


def is_silent(peer: PeerStatus) -> bool:
    """Return whether neither the agent nor the tunnel of a host answers."""
    return not peer.reachable and peer.tunnel != "live"


def is_running(peer: PeerStatus) -> bool:
    """Return whether a host is known to run. Unproven peers do not count, because they may be Sybil hosts."""
    return peer.reachable and peer.proven


def yielding_peers(peers: Sequence[PeerStatus], ipam: IpamStatus) -> set[str]:
    """Return the IDs of the hosts that yield their names to others: the silent ones that are removed or ephemeral.

    Any member can remove a host, which must not cost it its name while its agent merely restarts.
    """
    removed = {gone.peer for gone in ipam.gone}
    return {peer.name for peer in peers if is_silent(peer) and (peer.name in removed or peer.is_ephemeral)}


def mark_namesakes(peers: Sequence[PeerStatus], *, yielding: Collection[str] = ()) -> list[PeerStatus]:
    """Return the peers with `has_namesake` set. A nickname that equals a peer's ID is ambiguous, too."""
    uses = Counter(peer.name for peer in peers)
    uses.update(peer.host.lower() for peer in peers if peer.name not in yielding)
    return [replace(peer, has_namesake=peer.name in yielding or uses[peer.host.lower()] > 1) for peer in peers]


class Replacements:
    """Finds the running host that has the name of a silent one."""

    def __init__(self, peers: Sequence[PeerStatus]) -> None:
        running = [peer for peer in peers if is_running(peer) and peer.nickname]
        self._by_full_name = {(peer.cluster, peer.nickname.lower()): peer for peer in running}
        self._by_short_name = {(peer.cluster, _short_name(peer)): peer for peer in running}

    def of(self, peer: PeerStatus) -> PeerStatus | None:
        """Return the host that may have replaced `peer`, or None.

        One of the two may lack the domain. Hosts in different domains or clusters are unrelated.
        """
        if not is_silent(peer):
            return None
        full_name = peer.cluster, peer.nickname.lower()
        short_name = peer.cluster, _short_name(peer)
        return (
            self._by_full_name.get(full_name)
            or self._by_full_name.get(short_name)
            or self._by_short_name.get(full_name)
        )


def _short_name(peer: PeerStatus) -> str:
    return peer.nickname.lower().partition(".")[0]
