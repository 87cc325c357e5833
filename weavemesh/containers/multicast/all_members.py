"""Tracks the multicast group members on all hosts, as published in the hosts' documents."""

from collections.abc import Iterator, Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from msgspec import Struct

from gossip import FairShare, PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.containers.multicast import model
from weavemesh.containers.multicast.addresses import Group
from weavemesh.containers.multicast.model import Member, Members
from weavemesh.mesh.directory.model import Entry, UsersChange
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.table import PeerTable

MEMBERSHIPS_MAX: Final = 100_000
"""Maximum number of group memberships in the whole mesh. Each may take about 300 bytes on every host that has pods."""


class HostMembers(Struct, frozen=True, eq=False):
    """The pods on one host that have joined multicast groups, as published by that host. The same object is reused
    until the data changes, so instances are compared by identity.
    """

    peer: PeerName
    address: IPv4Address
    """The host's own address in the mesh."""
    blocks: tuple[IPv4Network, ...]
    members: tuple[Member, ...] = ()
    mtu: int = 0
    entries: Mapping[IPv4Address, Entry] = {}
    """The directory entries of the host's multicast members, by address. Members without a published entry are omitted.
    """
    attachment: bytes = b""
    """The encoded multicast memberships from the host's document. They are kept to avoid decoding them again, because
    most updates of the document do not change them.
    """

    def is_affected_by(self, change: UsersChange) -> bool:
        """Return whether a change concerns the host itself or a member. Most pods join no group."""
        members = {member.address for member in self.members}
        return any(entry.kind == "host" or entry.address in members for entry in (*change.added, *change.removed))


class AllMembers:
    """Caches which pods on each host have joined multicast groups.

    Each host publishes this in its document, which is decoded only when the memberships are needed.
    """

    def __init__(self, directory: Directory, peers: PeerTable) -> None:
        self._directory, self._peers = directory, peers
        self._hosts: dict[PeerName, HostMembers] = {}
        self._stale: set[PeerName] | None = None
        """The hosts whose documents must be read again. None until the first use, when all documents are read."""
        self._capacity = FairShare[PeerName](limit=MEMBERSHIPS_MAX)
        self._refused: set[PeerName] = set()
        """The hosts whose multicast members are ignored because accepting them would exceed MEMBERSHIPS_MAX."""
        self.outdated = Notifier[()]("a change of multicast members")
        """Notifies when `hosts` may return something else."""
        directory.extras_changed.watch(self.changed)
        directory.users_changed.watch(self._on_users_changed)

    def hosts(self) -> Mapping[PeerName, HostMembers]:
        """Return the multicast members of every host that has an address, including this host.

        The same mapping object is returned until something changes.
        """
        if self._stale is None:
            self._stale = {self._peers.own_name, *self._directory.hosts()}
        used, before = self._capacity.used, self._hosts
        hosts = dict(before) if self._stale else before
        while self._stale:
            self._read(self._stale.pop(), hosts)
        for peer in tuple(self._refused) if self._capacity.used < used else ():
            self._read(peer, hosts)
        if self._refused:
            self._peers.excess.note(self._capacity.largest(), "members of multicast groups")
        if hosts != before:
            self._hosts = hosts
        return self._hosts

    def changed(self, peer: PeerName) -> None:
        """Mark the cached multicast members of `peer` as stale."""
        if self._stale is not None:
            self._stale.add(peer)
        self.outdated.notify()

    def _on_users_changed(self, peer: PeerName, change: UsersChange | None) -> None:
        host = self._hosts.get(peer)
        if change is None or host is None or host.is_affected_by(change):
            self.changed(peer)

    def of_group(self, group: Group) -> Iterator[tuple[HostMembers, Member]]:
        """Yield each member of a multicast group, together with its host."""
        for host in self.hosts().values():
            yield from ((host, member) for member in host.members if group in member.groups)

    def _read(self, peer: PeerName, hosts: dict[PeerName, HostMembers]) -> None:
        self._capacity.remove(peer)
        self._refused.discard(peer)
        before, users, blocks = hosts.pop(peer, None), self._directory.users(peer), self._peers.owned(peer)
        address = next((entry.address for entry in users if entry.kind == "host"), None)
        if address is None:
            return
        attachment = self._directory.attachment(peer, model.ATTACHMENT)
        is_decoded = before and (before.attachment, before.blocks) == (attachment, blocks)
        published = Members(before.members, before.mtu) if before and is_decoded else model.decode(attachment)
        # Ignore multicast group members whose address is outside the host's own blocks. Otherwise a host could list
        # another host's pod, and so receive the packets that policies allow only that pod to receive.
        members = tuple(member for member in published.members if any(member.address in block for block in blocks))
        addresses = {member.address for member in members}
        entries = {entry.address: entry for entry in users if entry.address in addresses}
        parts = address, blocks, members, published.mtu, entries
        is_same = before and parts == (before.address, before.blocks, before.members, before.mtu, before.entries)
        hosts[peer] = before if before and is_same else HostMembers(peer, *parts, attachment)
        if members and peer != self._peers.own_name:
            for evicted in self._capacity.put(peer, self._peers.lineages.group_of(peer), Members(members).memberships):
                hosts[evicted] = HostMembers(evicted, hosts[evicted].address, hosts[evicted].blocks)
                self._refused.add(evicted)
