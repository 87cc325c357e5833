"""Finds a host by its name in a question, as `web3` in `db.web3.mesh.internal`. Pure.

Nothing stops a peer from choosing the nickname of another one. So a name that several hosts have is the name of none.
"""

from collections.abc import Iterable

from gossip import Mesh, PeerName
from weavemesh.peers.summary import summary_of


class HostNames:
    """The names of all hosts: the nickname up to the first dot, and the name of the peer, which nobody can copy."""

    def __init__(self, mesh: Mesh) -> None:
        self._mesh = mesh
        self._by_name: dict[str, dict[PeerName, str]] | None = None

    def update(self) -> None:
        """The peers have changed."""
        self._by_name = None

    def find(self, name: str) -> dict[PeerName, str]:
        """The nicknames of all hosts that have this name, in lower case."""
        if self._by_name is None:
            self._by_name = _index(self._hosts())
        return self._by_name.get(name, {})

    def shared(self) -> dict[str, tuple[PeerName, ...]]:
        """The names that several hosts have."""
        self.find("")
        return {name: tuple(sorted(hosts)) for name, hosts in (self._by_name or {}).items() if len(hosts) > 1}

    def _hosts(self) -> Iterable[tuple[PeerName, str]]:
        for view in self._mesh.peers():
            # Only owners of addresses have a document. So this host has left, and its nickname is free again.
            if not view.reachable and self._mesh.document(view.name) is None:
                continue
            summary = summary_of(view)
            # A host that was reset is another peer. The old one does not count once the new one answers at its address.
            if summary is not None and view.is_member and view.found_instead is None:
                yield view.name, summary.nickname


def _index(hosts: Iterable[tuple[PeerName, str]]) -> dict[str, dict[PeerName, str]]:
    index: dict[str, dict[PeerName, str]] = {}
    known = dict(hosts)
    for peer, nickname in known.items():
        index.setdefault(nickname.partition(".")[0].lower(), {})[peer] = nickname
    return index | {str(peer): {peer: nickname} for peer, nickname in known.items()}
