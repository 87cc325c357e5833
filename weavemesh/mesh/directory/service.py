"""The directory of the mesh, which records what runs on each host, under which name and at which address.

Each host publishes its own entries as one document, which `gossip` signs and distributes. An entry is valid only if its
host owns the address, and only while the tunnel to that host answers. The documents of other hosts stay compressed and
are decoded on demand; of a new version, only the difference is read (`versions`).
The `index` module finds the hosts that publish a name.

This host's entries are persisted in a state file, so that they survive a restart.
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network, ip_address
from logging import WARNING
from typing import Final

import msgspec
from msgspec.structs import replace

from gossip import FairBucket, PeerName
from weavemesh.base import state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.debounce import Debounce
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import display_name
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import HOST_IDENT, IPAddress
from weavemesh.mesh.control.address_pool import AddressPool, NotDurable
from weavemesh.mesh.control.membership import peer_display_name
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.directory import codes, document, saved
from weavemesh.mesh.directory.clusters import Clusters
from weavemesh.mesh.directory.document import Group
from weavemesh.mesh.directory.exports import Exports
from weavemesh.mesh.directory.host_names import HostNames
from weavemesh.mesh.directory.index import HostIndex, NameIndex, Owners, export_key, key_of, without_ipv6
from weavemesh.mesh.directory.lookup import Lookup
from weavemesh.mesh.directory.model import (
    DEVICE_LABEL,
    NAME_CHARACTERS_MAX,
    Description,
    Entry,
    Name,
    PodDetails,
    UsersChange,
)
from weavemesh.mesh.directory.names import in_cluster, is_export, relative
from weavemesh.mesh.directory.presence import Presence
from weavemesh.mesh.directory.removed_hosts import RemovedHosts
from weavemesh.mesh.directory.settling import Settling
from weavemesh.mesh.directory.versions import Change, Versions
from weavemesh.mesh.peers.ipv6 import embedded_address
from weavemesh.mesh.peers.table import PeerTable

PUBLISH_INTERVAL_S: Final = 0.05
"""Minimum interval between two documents from this host.

Changes are batched, because many containers often start together and `gossip` rate-limits documents.
"""
GONE_INTERVAL_S: Final = 0.5
"""Minimum interval between two searches for removed hosts, each of which takes a pass over the ring."""
CHANGED_MEMBERS_MAX: Final = 256
"""Number of entries in the changed groups of a document beyond which watchers are told to read the host again."""
INVALID_LINES_BURST: Final = 20
"""Burst size for log messages about invalid documents. After the burst, one message per minute is logged."""

Found = tuple[PeerName, Entry]
"""A directory entry, paired with the host that published it."""


class Directory(Service):
    """Tracks the names and addresses of all hosts, pods and containers, and publishes those that are on this host.

    Queries ignore a name if it points to a mesh address that the publishing host does not own.
    """

    def __init__(
        self,
        mesh: MeshService,
        peers: PeerTable,
        pool: AddressPool,
        presence: Presence,
        folder: StateDirectory,
        *,
        clusters: Clusters,
        nickname: str,
        domain: str | None = None,
        versions: Versions | None = None,
    ) -> None:
        """Load this host's entries, and index the known documents.

        `nickname` is this host's nickname, and `domain` is the mesh's DNS domain. `versions` is the object with which
        gossip assesses documents. Raises UserError if the state file cannot be read or decoded.
        """
        self._mesh, self._peers, self._pool, self.domain = mesh, peers, pool, domain
        self._nickname = nickname[:NAME_CHARACTERS_MAX]
        self.clusters = clusters
        self.is_node = clusters.own is not None
        self.own_name = peers.own_name
        self._own = {
            ident: entry
            for ident, entry in _read(folder).items()
            if entry.kind == "custom" or pool.address_of(ident) == entry.address
        }
        """This host's entries, keyed by the ident that holds the address."""
        self._hidden: set[str] = set()
        """The idents of stopped containers."""
        self.lost: frozenset[str] = frozenset()
        """The idents of the disconnected containers whose addresses now belong to other hosts."""
        self._bridged: Mapping[IPAddress, Entry] | None = None
        self._running: Mapping[str, Entry] | None = None
        """Cache of this host's running pods and containers by ident. Reset to None whenever any of them changes."""
        self._running_by_address: Mapping[IPv4Address, Entry] | None = None
        self._host_has_ipv6 = True
        self.own_changed = Notifier[()]("a change of a name")
        """Notifies watchers when an entry of this host has changed."""
        # Kubernetes can take access away by adding a label, which enlarges the file.
        self._file = Autosave(
            lambda: saved.encode(self._own),
            lambda content: folder.write(state_files.NAMES, content, is_urgent=self._has_pod_list),
        )
        self._file.mark_loaded()
        self._pods: Mapping[tuple[str, str], PodDetails] = {}
        """The Kubernetes details of this host's pods, keyed by namespace and name."""
        self._has_pod_list = False
        self._projects: dict[str, Mapping[str, frozenset[str]]] = {}
        """For each container engine, the service names of its Compose projects."""
        self._policies = b""
        """The network policies that the user has configured on this host, compressed for inclusion in its document."""
        self._attachments: dict[str, bytes] = {}
        self._ranges: Mapping[PeerName, tuple[IPv4Network, ...]] = {}
        self._moved: set[PeerName] = set()
        """The hosts whose blocks have changed since the watchers were last told."""
        self.gone = frozenset(map(PeerName, pool.allocator.gone()))
        """The hosts that were removed or have left, but still own addresses. Policies no longer take them for hosts."""
        self._universe = pool.allocator.universe
        self._owners = Owners({})
        self._published: tuple[Entry, ...] = ()
        """The entries that this host currently publishes as running, including the entry for the host itself."""
        self._own_groups: Sequence[Group] = ()
        self._versions = versions or Versions()
        self._index = NameIndex()
        self._invalid_log_bucket = FairBucket(burst=INVALID_LINES_BURST, per_second=1 / 60)
        self._left_out = 0
        """Number of this host's directory entries and service names that do not fit into its document."""
        self.changed = Notifier[()]("a change of a name")
        """Notifies watchers when anything in the directory may have changed, which can happen very often."""
        self.users_changed = Notifier[PeerName, UsersChange | None]("a change of a name")
        """Notifies watchers when a host's `users` may have changed. None means that they must be read again."""
        self.extras_changed = Notifier[PeerName]("a change of a name")
        """Notifies watchers with the name of each host whose network policies or attachments may have changed."""
        self.document_changed = Notifier[PeerName, Change]("a change of a name")
        """Notifies watchers of the groups that another host has added or removed, even for addresses of others."""
        self._publication = Debounce(self._publish_document, interval_s=PUBLISH_INTERVAL_S)
        self._presence = presence
        presence.changed.watch(self.changed.notify)
        self.removed_hosts = RemovedHosts(pool, presence)
        self.host_names = HostNames(mesh.core, peers, presence=presence, removed=self.removed_hosts)
        self.lookup = Lookup(self._index, self.host_names, self._presence, peers, clusters=clusters, domain=domain)
        self.exports = Exports(self.lookup, groups=self._groups, owner=self.owner)
        self.settling = Settling(peers, presence, self.host_names)
        for notifier in (self.changed, pool.changed):
            notifier.watch(self.settling.note_change)
        pool.changed.watch(lambda: self.set_lost(self.lost))
        pool.changed.watch(Debounce(self._follow_gone, interval_s=GONE_INTERVAL_S).trigger)
        peers.watch(self._on_peers_changed)
        clusters.changed.watch(self._notify_all)
        mesh.watch_documents(self._on_document)
        for view in mesh.core.peers():
            self._on_document(view.name)
        self._own_changed()

    # Queries

    def count(self) -> int:
        """Return the total number of directory entries that are published by hosts that are up."""
        return sum(index.count for peer, index in self._index.hosts.items() if self._presence.is_up(peer))

    def containers(self, peer: str) -> int | None:
        """Return the number of pods and containers that a host reports, or None if the host is not in the directory."""
        index = self._index.hosts.get(PeerName(peer))
        return None if index is None else index.containers

    def entries(self, host: PeerName | None = None) -> Iterator[Found]:
        """Yield the directory entries of one host, or of all hosts. Decoding each host's document takes about 1 ms."""
        for peer in self.hosts() if host is None else (host,):
            yield from ((peer, entry) for entry in self.published(peer) if self.conflict(entry) is None)

    def published(self, peer: PeerName) -> Iterator[Entry]:
        """Yield a host's directory entries, even user-added names that do not resolve due to a name conflict."""
        index = self.lookup.host(peer)
        if index is not None and self.is_up(peer):
            yield from self._entries_in(peer, index)

    def devices(self, peer: PeerName) -> list[Entry]:
        """Return the laptops and phones that a host has last published, even if it is down."""
        index = self.lookup.host(peer)
        entries = self._entries_in(peer, index) if index is not None and index.has_devices else ()
        return [entry for entry in entries if entry.kind == "container" and DEVICE_LABEL in entry.labels]

    def is_up(self, peer: PeerName) -> bool:
        """Return whether the tunnel to a host answers, so that its names resolve."""
        return self._presence.is_up(peer)

    def _entries_in(self, peer: PeerName, index: HostIndex) -> Iterator[Entry]:
        groups = self._groups(peer)
        lacking = without_ipv6(groups)
        for entry in (entry for group in groups for entry in group.entries()):
            if index.owns(int(entry.address)) or self._is_outside(entry):
                yield replace(entry, has_ipv6=False) if int(entry.address) in lacking else entry

    def cluster_at(self, address: IPAddress) -> str | None:
        """Return the display name of the cluster that owns an address, or None unless the mesh has several clusters."""
        peer = self.owner_at(address) if self.clusters.are_several else None
        return None if peer is None else self.clusters.shown(peer)

    def conflict(self, entry: Entry) -> str | None:
        """If `entry` is a user-added name that does not resolve, return the reason."""
        may_lose = entry.kind == "custom" and (
            self._is_outside(entry) or (self.clusters.exist and is_export(entry.name))
        )
        return self.lookup.conflict(entry.name) if may_lose else None

    def nickname(self, peer: PeerName) -> str:
        """Return the nickname of a host that owns addresses, or an empty string if it is unknown."""
        return self._nickname if peer == self._peers.own_name else self.host_names.nickname(peer)

    def display_name(self, peer: PeerName) -> str:
        """Return the display name of a host for messages, including its cluster if the mesh spans several."""
        nickname, cluster = self.nickname(peer), self.clusters.shown(peer)
        if not nickname:
            # Hosts without addresses are not indexed, so their nicknames may be ambiguous.
            return peer_display_name(self._mesh.core, peer)
        is_unique = self.host_names.find(nickname.lower()).keys() == {peer}
        return display_name(nickname=in_cluster(nickname, cluster), name=peer, is_unique=is_unique)

    def hosts_with_custom_names(self) -> list[PeerName]:
        """Return the hosts on which users have added names."""
        return [peer for peer, index in self._index.hosts.items() if index.has_custom]

    def hosts_for(self, text: str) -> list[PeerName]:
        """Return the hosts whose documents may contain `text`, which is an address or a name typed by a user."""
        try:
            address = self._ipv4(ip_address(text))
        except ValueError:
            address = None
        hosts = [] if address is None else [self.owner(address), *self.hosts_with_custom_names()]
        name = relative(text, self.domain)
        for spelling in {text, text.partition("/")[2], name, name.partition("/")[2], name.rpartition("/")[2]} - {""}:
            hosts += (
                *self._index.candidates(key_of(spelling)),
                *self._index.candidates(key_of(spelling, is_outside=True)),
            )
        hosts += self._index.candidates(export_key(name))
        hosts += self._index.candidates(export_key(self.lookup.indexed_name(name), is_pod=True))
        labels = name.split(".")
        hosts += (peer for start in range(len(labels)) for peer in self.host_names.find(".".join(labels[start:])))
        if self.clusters.are_several and len(labels) > 1:
            # The last label may be the start of a cluster's ID, which commands accept for a Kubernetes cluster that has
            # no name. DNS does not index that form, so also look up the node's name by itself.
            hosts += self.host_names.find(labels[-2])
        return [peer for peer in dict.fromkeys(hosts) if peer is not None]

    def resolve(self, name: str) -> list[Entry]:
        """Resolve a lower-case DNS name from which the mesh's domain has been stripped.

        The returned entries only carry addresses, which the `addresses` method extracts. Their other fields are
        placeholders.
        """
        return self.lookup.resolve(name)

    def resolve_service(self, name: str, *, project: str | None = None, host: PeerName | None = None) -> list[Entry]:
        """Resolve a service name or alias of Docker containers, by default in any project and on any host."""
        return self.lookup.resolve_service(name, project=project, host=host)

    def is_host(self, name: str) -> bool:
        """Return whether a host of the mesh has this lower-case name."""
        return self.lookup.is_host(name)

    def at(self, address: IPAddress) -> Found | None:
        """Return the directory entry for a mesh address, provided that the host that owns the address is up.

        If users have added other names for the address, the entry of the host, pod or container takes precedence.
        """
        user = self._at(address)
        return user if user is not None and self._presence.is_up(user[0]) else None

    def _at(self, address: IPAddress) -> Found | None:
        """Return the directory entry for a mesh address, even if the host that owns the address is down."""
        ipv4 = self._ipv4(address)
        if ipv4 is None or (peer := self.owner(ipv4)) is None:
            return None
        if peer not in self._index.hosts or not self._index.hosts[peer].mentions(int(ipv4)):
            return None
        if (content := self._versions.content(peer)) is not None:
            entries = document.entries_at(content, int(ipv4))
        else:
            entries = (entry for entry in self._published if entry.address == ipv4)
        custom = None
        for entry in entries:
            if entry.kind != "custom":
                return peer, entry
            custom = custom or (peer, entry)
        return custom

    def owner(self, address: IPv4Address) -> PeerName | None:
        """Return the host that owns an address, or None if no host does."""
        if self._owners.ranges is not self._peers.ranges:
            self._owners = Owners(self._peers.ranges)
        return self._owners.of(address)

    def owner_at(self, address: IPAddress) -> PeerName | None:
        """Like `owner`, for an address of either family."""
        ipv4 = self._ipv4(address)
        return None if ipv4 is None else self.owner(ipv4)

    def _ipv4(self, address: IPAddress) -> IPv4Address | None:
        """Return an IPv4 address as is, or the IPv4 address embedded in a mesh IPv6 address, or else None."""
        if address.version == 4:
            return address
        is_mesh = self._pool.ula is not None and address in self._pool.ula
        return IPv4Address(int(address) & 0xFFFFFFFF) if is_mesh else None

    def addresses(self, entry: Entry) -> tuple[IPAddress, ...]:
        """Return the IPv4 address of an entry, followed by the derived IPv6 address if the entry has one."""
        if not entry.has_ipv6 or self._pool.ula is None or entry.address not in self._pool.allocator.universe:
            return (entry.address,)
        return (entry.address, embedded_address(self._pool.ula, entry.address))

    # Methods that the network policy code uses

    def hosts(self) -> tuple[PeerName, ...]:
        """Return all hosts that have published directory entries."""
        return tuple(self._index.hosts)

    def users(self, peer: PeerName) -> tuple[Entry, ...]:
        """Return the directory entries for a host and for its pods and containers, if the host owns their addresses.

        They are returned even while the host's tunnel is down, so that policies are already in place when the tunnel
        recovers.
        """
        self._note_moved_blocks()
        index = self.lookup.host(peer)
        return () if index is None else self._users_in(peer, index, self._groups(peer))

    def _users_in(self, peer: PeerName, index: HostIndex, groups: Iterable[Group]) -> tuple[Entry, ...]:
        entries = (entry for group in groups if group.lists_users for entry in group.entries())
        owned = (entry for entry in entries if index.owns(int(entry.address)) and not self._is_gone(peer, entry))
        return tuple(self.clusters.for_policies(peer, owned))

    def _is_gone(self, peer: PeerName, entry: Entry) -> bool:
        return entry.kind == "host" and peer in self.gone

    def _follow_gone(self) -> None:
        before = self.gone
        self.gone = frozenset(map(PeerName, self._pool.allocator.gone()))
        for peer in before ^ self.gone:
            self.users_changed.notify(peer, None)

    def pods(self) -> Mapping[str, Entry]:
        """Return this host's running pods and containers by ident, including those whose labels are still unknown.

        Containers that have lost their addresses are left out.
        """
        if self._running is None:
            self._running = self._running_among(ident for ident in self._own if ident not in self.lost)
        return self._running

    def pods_and_lost(self) -> Mapping[str, Entry]:
        """Return `pods`, and the containers that have lost their addresses, which can still use Docker's bridges."""
        return {**self.pods(), **self._running_among(self._own.keys() & self.lost)} if self.lost else self.pods()

    def _running_among(self, idents: Iterable[str]) -> dict[str, Entry]:
        running = [ident for ident in idents if self._own[ident].kind != "custom" and ident not in self._hidden]
        entries = self.clusters.for_policies(self.own_name, map(self._own.__getitem__, running))
        return dict(zip(running, entries, strict=True))

    def bridged(self) -> Mapping[IPAddress, Entry]:
        """Map each Docker bridge address on this host to the directory entry of the container that has the address."""
        if self._bridged is None:
            self._bridged = {interface.ip: entry for entry in self.pods().values() for interface in entry.bridged}
        return self._bridged

    def user(self, address: IPAddress) -> Found | None:
        """Return the host, pod or container at an address, with the labels that network policies match on, or None."""
        if self._running_by_address is None:
            self._running_by_address = {entry.address: entry for entry in self.pods().values()}
        ipv4 = self._ipv4(address)
        if ipv4 is not None and (own := self._running_by_address.get(ipv4)) is not None:
            return self._peers.own_name, own
        user = self._at(address)
        if user is None or user[1].kind == "custom" or self._is_gone(*user):
            return None
        return user[0], next(self.clusters.for_policies(user[0], [user[1]]))

    def policies(self, peer: PeerName) -> bytes | None:
        """Return the network policies applied on another host, or None if its document is missing or invalid."""
        content = self._mesh.core.document(peer)
        try:
            return document.decode_policies(content) if content else None
        except document.DocumentInvalid:
            # `_on_document` has already logged the invalid document.
            return None

    def publish_policies(self, packed: bytes) -> None:
        """Publish the network policies that the user has configured on this host.

        `packed` comes from `document.pack_policies`.
        """
        self._policies = packed
        self._publication.trigger()

    # Methods through which other parts of the agent publish and read document attachments

    def attachment(self, peer: PeerName, name: str) -> bytes:
        """Return the named attachment of a host's document, or empty bytes if it is missing or cannot be decoded."""
        if peer == self._peers.own_name:
            return self._attachments.get(name, b"")
        content = self._versions.content(peer)
        try:
            return b"" if content is None else document.decode_attachment(content, name)
        except document.DocumentInvalid:
            return b""

    def attach(self, name: str, content: bytes) -> None:
        """Publish an attachment to all hosts, or withdraw it if `content` is empty.

        The caller must check the size with `document.fits_as_attachment`.
        """
        if content != self._attachments.get(name, b""):
            self._attachments = {key: value for key, value in (self._attachments | {name: content}).items() if value}
            self._publication.trigger()

    # Names that users add

    async def add(self, entry: Entry) -> None:
        """Add a custom name on this host and persist it.

        Raises UserError, and changes nothing, if the name is invalid, the address is a mesh address that this host does
        not own, the host has too many names, or the state file cannot be written.
        """
        try:
            msgspec.convert(entry.name, Name)
        except msgspec.ValidationError as error:
            raise UserError(
                f"{entry.name!r} cannot be a name", remedy=f"use 1 to {NAME_CHARACTERS_MAX} characters without spaces"
            ) from error
        if entry.address in self._pool.allocator.universe and self.owner(entry.address) != self._peers.own_name:
            raise UserError(
                f"{entry.address} is not an address of this host",
                remedy="run this on the host that `weavemesh ipam lookup` names",
            )
        # Add 1 because the host's own name also counts towards the limit on directory entries in its document.
        if _custom_ident(entry) not in self._own and len(self._own) + 1 >= document.ENTRIES_MAX:
            raise UserError(
                f"this host already has {len(self._own)} names", remedy="remove others with `weavemesh dns remove`"
            )
        ident = _custom_ident(entry)
        before = self._own.get(ident)
        self.put(ident, entry)
        if entry != before:
            await self._file.save_or_undo(lambda: self.withdraw(ident) if before is None else self.put(ident, before))

    async def remove(self, name: str, address: IPv4Address | None) -> tuple[Problem, ...]:
        """Remove a name that a user added on this host. If `address` is given, remove only the mapping to that address.

        Return a problem if the removal could not be persisted yet. Raises UserError if there is no such name.
        """
        removed = [
            ident
            for ident, entry in self._own.items()
            if entry.kind == "custom" and entry.name.lower() == name.lower() and address in (None, entry.address)
        ]
        if not removed:
            raise UserError(
                f"no name {name!r} was added on this host", remedy="`weavemesh dns list` shows where it was added"
            )
        for ident in removed:
            self.withdraw(ident)
        await self._file.save_now()
        return self._unstored()

    # What runs on this host

    def own(self, ident: str) -> Entry | None:
        """Return this host's entry for `ident`, or None if there is none."""
        return self._own.get(ident)

    def put(self, ident: str, entry: Entry) -> None:
        """Publish the entry for the address of `ident`. Await `durable` to be sure that it is on disk."""
        if self.is_node and entry.kind == "pod":
            entry = replace(entry, is_described=False)
        if (before := self._own.get(ident)) is not None:
            entry = replace(entry, has_ipv6=before.has_ipv6, description=entry.description or before.description)
            entry = replace(entry, exports=before.exports, endpoints=before.endpoints)
        self._put(ident, entry)

    def set_description(self, ident: str, description: Description) -> None:
        """Set the description of a container that was previously added with `put`."""
        if (entry := self._own.get(ident)) is not None and description != entry.description:
            self._own[ident] = replace(entry, description=description)
            self._own_changed()

    def projects(self, program: str) -> Mapping[str, frozenset[str]]:
        """Return the service names of each Compose project, as `describe` was last given them for this engine."""
        return self._projects.get(program, {})

    def describe(self, entries: Mapping[str, Entry], *, program: str, projects: Mapping[str, frozenset[str]]) -> None:
        """Replace the entries of some of an engine's containers, and the names of all its projects, in one change."""
        if projects != self.projects(program) or any(self._own[ident] != entry for ident, entry in entries.items()):
            self._own.update(entries)
            self._projects[program] = projects
            self._own_changed()

    def set_has_ipv6(self, ident: str, *, has_ipv6: bool) -> None:
        """Record whether this host, or one of its pods, actually has its IPv6 address configured."""
        if ident == HOST_IDENT and has_ipv6 != self._host_has_ipv6:
            self._host_has_ipv6 = has_ipv6
            self._own_changed()
        elif (entry := self._own.get(ident)) is not None and has_ipv6 != entry.has_ipv6:
            self._own[ident] = replace(entry, has_ipv6=has_ipv6)
            self._own_changed()

    def _put(self, ident: str, entry: Entry) -> None:
        if entry.kind == "container" and entry.uid and (entry.name, entry.name) in self._pods:
            # Release 0.1.0 mistook a pod with the same name as its namespace for a Podman container. Correct the stored
            # entry.
            entry = replace(entry, kind="pod", namespace=entry.name, is_described=False)
        details = self._pods.get((entry.namespace, entry.name))
        if details is not None and (entry.uid == details.uid or not entry.uid or not details.uid):
            if details.is_finished:
                self.hide(ident)
                return
            if details.exports is not None:
                entry = replace(entry, exports=details.exports, endpoints=details.endpoints)
            entry = replace(entry, labels=details.labels, ports=details.ports, is_described=True)
        elif entry.exports and self._has_pod_list:
            # The pod was deleted, but its containers may still be running. Keep its directory entry, but stop listing
            # it as an endpoint of any Kubernetes Service.
            entry = replace(entry, exports={}, endpoints={})
        if self._own.get(ident) != entry or ident in self._hidden:
            self._own[ident] = entry
            self._hidden.discard(ident)
            self._own_changed()

    def hide(self, ident: str) -> None:
        """Mark the pod or container identified by `ident` as stopped, until it is added to the directory again."""
        if ident in self._own and ident not in self._hidden:
            self._hidden.add(ident)
            self._own_changed()

    def set_lost(self, idents: frozenset[str]) -> None:
        """Replace `lost`, once these containers are disconnected. Each counts again as soon as it has an address."""
        lost = idents and idents & self._pool.allocator.unusable()
        if lost != self.lost:
            self.lost = lost
            self._own_changed()

    def withdraw(self, ident: str) -> None:
        """Remove the entry for `ident` from the directory."""
        self._hidden.discard(ident)
        if self._own.pop(ident, None) is not None:
            self._own_changed()

    def details(self, pod: Entry) -> PodDetails | None:
        """Return what the Kubernetes API server reports about `pod`, or None if it is not a known pod on this host."""
        return self._pods.get((pod.namespace, pod.name))

    async def set_pods(self, pods: Iterable[PodDetails]) -> None:
        """Update this host's pods with the labels and other data from the API server, and try to save them to disk."""
        self._pods = {(pod.namespace, pod.name): pod for pod in pods}
        self._has_pod_list = True
        for ident, entry in tuple(self._own.items()):
            if ident not in self._hidden:
                self._put(ident, entry)
        # Raise no error if the state file cannot be written. The caller sends the network policies next, and an error
        # would prevent that.
        await self._file.save_now()

    async def problems(self) -> Iterable[Problem]:
        if not self._left_out:
            return self._unstored()
        sentence = (
            f"other hosts do not know {self._left_out} names of this host, "
            "so network policies there may deny their connections"
        )
        remedy = "run fewer containers here, or give them fewer labels"
        return (codes.TOO_MANY_NAMES(sentence, remedy=remedy), *self._unstored())

    def _unstored(self) -> tuple[Problem, ...]:
        return self._file.unstored("the names")

    async def run(self) -> None:
        """Persist this host's entries shortly after each change, until cancelled."""
        try:
            await self._file.run()
        finally:
            await self._file.save_now()

    async def durable(self) -> None:
        """Wait until all of this host's entries are on disk. Raises NotDurable if the write fails."""
        await self._file.save_now()
        if self._file.problem is not None:
            raise NotDurable(self._file.problem.problem)

    def _own_changed(self) -> None:
        self._file.changed()
        self._published = self._own_entries()
        self._bridged = self._running = self._running_by_address = None
        stopped = [(int(entry.address), entry.name) for entry in self._stopped()]
        self._own_groups = document.grouped(self._published, stopped) + self._service_groups(self._published)
        self.lookup.clear_cache()
        self._set_groups(self._peers.own_name, self._own_groups)
        self._publication.trigger()
        self.own_changed.notify()

    def _own_entries(self) -> tuple[Entry, ...]:
        address = self._pool.address_of(HOST_IDENT)
        host = () if address is None else (Entry(address, self._nickname, "host", has_ipv6=self._host_has_ipv6),)
        return (*host, *(entry for ident, entry in self._listed() if self._is_running(ident, entry)))

    def _service_groups(self, entries: Sequence[Entry]) -> list[Group]:
        host = self._pool.address_of(HOST_IDENT)
        names: dict[str, set[str]] = {}
        for of_engine in self._projects.values():
            for project, known in of_engine.items():
                names.setdefault(project, set()).update(known)
        projects = [] if host is None else document.project_groups(names, host)
        return document.service_groups(entries, self.clusters.own_name or "") + projects

    def _stopped(self) -> list[Entry]:
        return [entry for ident, entry in self._listed() if not self._is_running(ident, entry)]

    def _listed(self) -> Iterator[tuple[str, Entry]]:
        return ((ident, entry) for ident, entry in self._own.items() if ident not in self.lost)

    def _is_running(self, ident: str, entry: Entry) -> bool:
        return (entry.is_described or entry.is_recovered) and ident not in self._hidden

    def _publish_document(self) -> None:
        entries = self._own_entries()
        rest = document.pack_rest(self._policies, self._attachments)
        services = self._service_groups(entries)
        content, count = document.encode(entries, rest, stopped=self._stopped(), services=services)
        self._left_out = len(entries) - count
        published = document.groups(content) if services else ()
        self._left_out += sum(len(group.members) for group in services if group not in published)
        self._mesh.publish_document(content)

    # Updates from other hosts

    def _on_document(self, peer: PeerName) -> None:
        if peer == self._peers.own_name:
            return
        self._note_moved_blocks()
        change = self._read_document(peer)
        index = self.lookup.host(peer)
        if self._versions.content(peer) is None:
            self._set_groups(peer, ())
        elif index is None:
            self._set_groups(peer, change.added)
        else:
            self._apply_change(peer, index, change)
        self.document_changed.notify(peer, change)

    def _read_document(self, peer: PeerName) -> Change:
        """Return how a host's document has changed. One that is missing or invalid lists nothing."""
        try:
            if content := self._mesh.core.document(peer):
                return self._versions.accept(peer, content)
        except document.DocumentInvalid as error:
            if self._invalid_log_bucket.take(self._peers.lineages.of(peer), asyncio.get_running_loop().time()):
                log(WARNING, Event.PEER_INVALID, peer=peer, reason=f"its names cannot be read: {error}")
        return self._versions.forget(peer)

    def _apply_change(self, peer: PeerName, index: HostIndex, change: Change) -> None:
        self._index.change(peer, index.change(added=change.added, removed=change.removed, universe=self._universe))
        self.changed.notify()
        members = sum(len(group.members) for group in (*change.added, *change.removed))
        if change.has_shared_addresses or members > CHANGED_MEMBERS_MAX:
            self.users_changed.notify(peer, None)
        else:
            users = UsersChange.between(
                self._users_in(peer, index, change.removed), self._users_in(peer, index, change.added)
            )
            if users.added or users.removed:
                self.users_changed.notify(peer, users)
        if change.has_new_extras:
            self.extras_changed.notify(peer)

    def _on_peers_changed(self) -> None:
        """Update the directory after a change in block ownership, reachability, or this host's own address."""
        if self._universe != self._pool.allocator.universe:
            self._universe = self._pool.allocator.universe
            for peer in self.hosts():
                self._set_groups(peer, self._groups(peer))
        self._note_moved_blocks()
        moved = self._moved
        self._moved = set()
        for peer in moved:
            self.lookup.host(peer)
            self._notify_all(peer)
        if self._own_entries() != self._published:
            self._own_changed()
        self.changed.notify()

    def _note_moved_blocks(self) -> None:
        """Remember the hosts whose blocks have changed. Call this before telling a watcher about users.

        The table of peers announces its changes late, and a block may have moved back by then. A comparison at that
        time would find nothing, although watchers have learned of pods, or missed them, under the other owner.
        """
        before = self._ranges
        self._ranges = self._peers.ranges
        if before is not self._ranges:
            self._moved.update(peer for peer in self.hosts() if before.get(peer) != self._ranges.get(peer))

    def _set_groups(self, peer: PeerName, groups: Sequence[Group]) -> None:
        self._index.set(peer, HostIndex(groups, self._peers.owned(peer), self._universe) if groups else None)
        self.changed.notify()
        self._notify_all(peer)

    def _notify_all(self, peer: PeerName) -> None:
        """Tell the watchers that anything about a host may have changed."""
        self.users_changed.notify(peer, None)
        self.extras_changed.notify(peer)

    def _groups(self, peer: PeerName) -> Sequence[Group]:
        if peer == self._peers.own_name:
            return self._own_groups
        content = self._versions.content(peer)
        return () if content is None else document.groups(content)

    def _is_outside(self, entry: Entry) -> bool:
        return entry.kind == "custom" and entry.address not in self._universe


def _custom_ident(entry: Entry) -> str:
    """Return the key under which a user-added name is stored. Each combination of name and address has its own key."""
    return f"custom:{entry.name.lower()}/{entry.address}"


def _read(folder: StateDirectory) -> dict[str, Entry]:
    if not (content := folder.read(state_files.NAMES)):
        return {}
    with state_files.NAMES.refusing_newer_format(folder.path):
        return saved.decode(content)
