"""Resolves the host part of a DNS name, such as `web3` in `db.web3.mesh.internal`, to a peer.

Nothing stops a peer from choosing another peer's nickname, so a name that several hosts share resolves to none of them.
If one of those hosts is proven, however, the unproven ones are ignored. This keeps Sybil hosts, most of which are
unproven, from making an honest host's name ambiguous.

Silence alone never costs a host its name, or any member could take the name of a host that reboots. A silent host
yields it once it is removed, or once a host of the same name answers at its address, as after `weavemesh reset`.
"""

from collections.abc import Collection
from itertools import islice
from typing import Final

from gossip import Mesh, PeerName
from weavemesh.mesh.directory.names import host_names
from weavemesh.mesh.directory.presence import Presence
from weavemesh.mesh.directory.removed_hosts import RemovedHosts
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.mesh.peers.table import PeerTable

NAMESAKES_MAX: Final = 8
"""Maximum number of hosts with the same name that are examined and reported."""


class HostNames:
    """Finds hosts by peer name, nickname or `NICKNAME.CLUSTER`. Only hosts that own addresses are included."""

    def __init__(self, mesh: Mesh, peers: PeerTable, *, presence: Presence, removed: RemovedHosts) -> None:
        self._mesh = mesh
        self._peers = peers
        self._presence = presence
        self._removed = removed
        self._nicknames: dict[PeerName, str] = {}
        self._clusters: dict[PeerName, str | None] = {}
        self._by_name: dict[str, list[PeerName]] = {}
        """Maps each nickname, in its full, short and `NICKNAME.CLUSTER` forms, to the hosts that use that nickname."""
        self._owners: set[PeerName] = set()
        self._stale: set[PeerName] = set()
        peers.watch_each(self._stale.add)
        peers.watch(self._update)
        self._update()

    def find(self, name: str) -> dict[PeerName, str]:
        """Look up a lower-case host name, and return a mapping from each matching peer to that peer's nickname.

        A peer name takes precedence over any nickname, because a peer name cannot be forged.
        """
        if name in self._nicknames:
            return self._current_nicknames([PeerName(name)])
        named: Collection[PeerName] = self._by_name.get(name, ())
        if not named:
            return {}
        if len(named) > 1:
            named = self._without_former_hosts(named)
        proven = self._peers.lineages.answered.intersection(named)
        return self._current_nicknames(proven) or self._current_nicknames(named)

    def namesakes(self, name: str) -> set[PeerName]:
        """Return the hosts to leave out when resolving the nickname `name`, because the nickname is not unique."""
        named = set(self._by_name.get(name, ()))
        current = self.find(name) if named else {}
        return named - current.keys() if len(current) <= 1 else named

    def nickname(self, peer: PeerName) -> str:
        """Return the nickname of a peer, or an empty string if it is unknown."""
        return self._nicknames.get(peer, "")

    def labels(self) -> set[str]:
        """Return the IDs of all hosts, and those of their names that have one label."""
        return {*self._nicknames, *(name for name in self._by_name if "." not in name)}

    def is_cluster(self, name: str) -> bool:
        """Return whether a host claims to be in a cluster of this name."""
        return "." not in name and name in self._clusters.values()

    def shared(self) -> dict[str, tuple[PeerName, ...]]:
        """Return each name that several hosts share, mapped to those hosts."""
        by_name = (
            (name, self.find(name)) for name, named in self._by_name.items() if len(named) > 1 and "." not in name
        )
        return {name: tuple(sorted(hosts)) for name, hosts in by_name if len(hosts) > 1}

    def _without_former_hosts(self, namesakes: Collection[PeerName]) -> set[PeerName]:
        """Leave out the hosts that yield their name. They still own addresses, but a replacement needs the name now."""
        hosts = set(namesakes) - self._removed.current()
        if len(hosts) > NAMESAKES_MAX:
            return hosts
        return {peer for peer in hosts if not self._was_reset(peer, namesakes=namesakes)}

    def _was_reset(self, peer: PeerName, *, namesakes: Collection[PeerName]) -> bool:
        """Return whether a host is silent, and one of its `namesakes` answers at its address.

        The address alone proves nothing, because hosts in different networks can have the same private address.
        """
        view = self._mesh.peer(peer)
        if view is None or view.reachable or view.found_instead is None:
            return False
        return view.found_instead in namesakes and self._presence.is_silent(peer)

    def _current_nicknames(self, hosts: Collection[PeerName]) -> dict[PeerName, str]:
        current = islice(hosts, NAMESAKES_MAX) if len(hosts) > NAMESAKES_MAX else filter(self._is_member, hosts)
        return {peer: self._nicknames[peer] for peer in current}

    def _is_member(self, peer: PeerName) -> bool:
        view = self._mesh.peer(peer)
        return view is not None and view.is_member

    def _update(self) -> None:
        owners = set(self._peers.ranges)
        for peer in (self._stale & owners) | (owners ^ self._owners) | {self._peers.own_name}:
            view = self._mesh.peer(peer) if peer in owners else None
            summary = None if view is None else summary_of(view)
            # The record of an agent that is still starting has no nickname yet, so keep the host's previous names.
            if summary is not None or view is None:
                self._set(peer, summary.nickname if summary else "", summary.cluster if summary else None)
        self._owners = owners
        self._stale.clear()

    def _set(self, peer: PeerName, nickname: str, cluster: str | None) -> None:
        if (nickname, cluster) == (self._nicknames.get(peer, ""), self._clusters.get(peer)):
            return
        for name in set(host_names("", self._nicknames.pop(peer, ""), self._clusters.pop(peer, None))):
            self._by_name[name].remove(peer)
            if not self._by_name[name]:
                del self._by_name[name]
        for name in set(host_names("", nickname, cluster)):
            self._by_name.setdefault(name, []).append(peer)
            self._nicknames[peer], self._clusters[peer] = nickname, cluster
