"""The directory of the mesh: which host runs what, under which name and address.

Each host publishes its own entries as one document, which `gossip` signs and spreads. An entry counts only if its host
owns the address, and while the tunnel to that host answers.

The entries of this host are in a file, so that a restart loses none.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network
from logging import WARNING
from typing import Final

import msgspec
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.debounce import Debounce
from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.state_folder import StateFolder
from weavemesh.base.types import IPAddress
from weavemesh.connectivity.probe_service import TunnelNews, TunnelProbes
from weavemesh.connectivity.tunnel_prober import TunnelAlive, TunnelDead
from weavemesh.control.address_pool import AddressPool, NotDurable
from weavemesh.control.mesh_service import MeshService
from weavemesh.control.this_host import HOST_IDENT
from weavemesh.directory import document, saved
from weavemesh.directory.model import NAME_CHARACTERS_MAX, Entry, Name, PodDetails
from weavemesh.peers.ipv6 import embedded_address
from weavemesh.peers.peer import ProbeName
from weavemesh.peers.table import PeerTable

FILE: Final = "names"
"""In the state folder."""
PUBLISH_INTERVAL_S: Final = 0.05
"""Between two documents of this host, because many containers often start together. `gossip` limits their rate."""
NEWS_INTERVAL_S: Final = 0.1
"""Between two calls of the watchers."""
SILENT_S: Final = 5.0
"""The names of a host still count for this time after its tunnel was silent: its agent may be restarting."""

_LEFT_OUT: Final = (
    "other hosts do not know {} names of this host, so network policies there may deny their connections; "
    "run fewer containers here, or give them fewer labels"
)

Found = tuple[PeerName, Entry]
"""An entry, with the host that has published it."""


class Directory:
    """The entries of all hosts. The queries return only those that count."""

    def __init__(
        self,
        mesh: MeshService,
        peers: PeerTable,
        pool: AddressPool,
        probes: TunnelProbes,
        folder: StateFolder,
        *,
        nickname: str,
        is_node: bool = False,
    ) -> None:
        """`nickname` is the name of this host. `is_node`: in Kubernetes, which tells the labels of pods.

        UserError if the file cannot be used.
        """
        self._mesh, self._peers, self._pool, self._probes = mesh, peers, pool, probes
        self._nickname = nickname[:NAME_CHARACTERS_MAX]
        self.is_node = is_node
        self._own = {
            ident: entry
            for ident, entry in _read(folder).items()
            if entry.kind == "custom" or pool.address_of(ident) == entry.address
        }
        """The entries of this host, by the ident that has the address."""
        self._hidden: set[str] = set()
        """The idents of stopped containers."""
        self._host_has_ipv6 = True
        self.own_changed = asyncio.Event()
        """Set when an entry of this host changes."""
        self._file = Autosave(lambda: saved.encode(self._own), lambda content: folder.write(FILE, content))
        self._pods: Mapping[tuple[str, str], PodDetails] = {}
        """By namespace and name."""
        self._policies = b""
        """The network policies that were applied on this host, as the second part of its document."""
        self._ranges: Mapping[PeerName, tuple[IPv4Network, ...]] = {}
        self._entries: dict[PeerName, tuple[Entry, ...]] = {}
        self._index: dict[str | IPv4Address, tuple[Found, ...]] = {}
        """By name in lower case, and by address."""
        self._silent_since: dict[PeerName, float] = {}
        """The hosts whose tunnels have stopped answering."""
        self._reachable: frozenset[PeerName] = frozenset()
        self._began = asyncio.get_running_loop().time()
        self.failures: tuple[str, ...] = ()
        """Current problems, as sentences with the remedy."""
        self._watchers: list[Callable[[], None]] = []
        self._each: list[Callable[[PeerName], None]] = []
        self._news = Debounce(self._call_watchers, interval_s=NEWS_INTERVAL_S)
        self._publication = Debounce(self._publish_document, interval_s=PUBLISH_INTERVAL_S)
        probes.listen(self._on_tunnel_news)
        peers.watch(self._on_peers_changed)
        mesh.watch_documents(self._on_document)
        for view in mesh.core.peers():
            self._on_document(view.name)
        self._own_changed()

    # Queries

    def entries(self) -> Iterable[Found]:
        """All entries, those of this host included."""
        return [
            (peer, entry)
            for peer, entries in self._entries.items()
            if self._is_there(peer)
            for entry in entries
            if self._is_believed(peer, entry)
        ]

    def named(self, name: str) -> tuple[Found, ...]:
        """All entries of this name, in upper or lower case."""
        return tuple(found for found in self._index.get(name.lower(), ()) if self._counts(*found))

    def titled(self, title: str) -> tuple[Found, ...]:
        """All entries of this name, or of this "namespace/name"."""
        namespace, _, name = title.rpartition("/")
        return tuple(found for found in self.named(name) if namespace in ("", found[1].namespace))

    def at(self, address: IPAddress) -> Found | None:
        """What uses this address of the mesh. A name that a user has added comes last."""
        found = [one for one in self._at(address) if self._counts(*one) and self._owns(*one)]
        return min(found, key=lambda one: one[1].kind == "custom", default=None)

    def _at(self, address: IPAddress) -> tuple[Found, ...]:
        """All that somebody has published for this address."""
        ipv4 = self._ipv4(address)
        return () if ipv4 is None else self._index.get(ipv4, ())

    def _ipv4(self, address: IPAddress) -> IPv4Address | None:
        """The IPv4 address that an IPv6 address of the mesh contains. None for other IPv6 addresses."""
        if address.version == 4:
            return address
        is_mesh = self._pool.ula is not None and address in self._pool.ula
        return IPv4Address(int(address) & 0xFFFFFFFF) if is_mesh else None

    def addresses(self, entry: Entry) -> tuple[IPAddress, ...]:
        """The IPv4 address of an entry, and the IPv6 address that follows from it if it has that."""
        # A name that a user has added has the addresses of the container that it names.
        users = [found[1] for found in self._at(entry.address) if self._owns(*found)] if entry.kind == "custom" else []
        has_ipv6 = entry.has_ipv6 and all(user.has_ipv6 for user in users)
        if not has_ipv6 or self._pool.ula is None or entry.address not in self._pool.allocator.universe:
            return (entry.address,)
        return (entry.address, embedded_address(self._pool.ula, entry.address))

    def watch(self, act: Callable[[], None]) -> None:
        """Call `act` soon after a change."""
        self._watchers.append(act)

    # For network policies

    def watch_each(self, act: Callable[[PeerName], None]) -> None:
        """Call `act` at once with each host for which `users`, `pods` or `policies` may have changed."""
        self._each.append(act)

    def hosts(self) -> tuple[PeerName, ...]:
        """All hosts that have published something."""
        return tuple(self._entries)

    def users(self, peer: PeerName) -> tuple[Entry, ...]:
        """What uses the addresses that a host owns, as it says itself: the host, its pods and containers.

        They stay while its tunnel is silent, because the first packet after that must find them.
        """
        return tuple(
            entry for entry in self._entries.get(peer, ()) if entry.kind != "custom" and self._owns(peer, entry)
        )

    def pods(self) -> Mapping[str, Entry]:
        """The running pods and containers of this host by ident, even those whose labels are still unknown."""
        return {
            ident: entry for ident, entry in self._own.items() if entry.kind != "custom" and ident not in self._hidden
        }

    def user(self, address: IPAddress) -> Found | None:
        """What uses this address, according to `users` and `pods`."""
        ipv4 = self._ipv4(address)
        own = next((entry for entry in self.pods().values() if entry.address == ipv4), None)
        if own is not None:
            return self._peers.own_name, own
        return next((one for one in self._at(address) if one[1].kind != "custom" and self._owns(*one)), None)

    def policies(self, peer: PeerName) -> bytes | None:
        """The network policies that were applied on another host. None if its document is unknown or invalid."""
        content = self._mesh.core.document(peer)
        try:
            return document.decode_policies(content) if content else None
        except document.DocumentInvalid:
            return None  # `_on_document` has logged it

    def publish_policies(self, packed: bytes) -> None:
        """Tell the other hosts which network policies were applied on this one. See `document.pack_policies`."""
        self._policies = packed
        self._publication.trigger()

    # Names that users add

    async def add(self, entry: Entry) -> None:
        """Add a custom name on this host. On disk when it returns. UserError if that is not possible."""
        try:
            msgspec.convert(entry.name, Name)
        except msgspec.ValidationError as error:
            raise UserError(
                f"{entry.name!r} cannot be a name", remedy=f"use 1 to {NAME_CHARACTERS_MAX} characters without blanks"
            ) from error
        if entry.address in self._pool.allocator.universe and not self._owns(self._peers.own_name, entry):
            raise UserError(
                f"{entry.address} is not an address of this host",
                remedy="run this on the host that `weavemesh ipam lookup` names",
            )
        if len(self._own) >= document.ENTRIES_MAX:
            raise UserError(
                f"this host already has {len(self._own)} names", remedy="remove others with `weavemesh dns remove`"
            )
        self.put(_custom_ident(entry), entry)
        await self._durable_change()

    async def remove(self, name: str, address: IPv4Address | None) -> None:
        """Remove a custom name of this host, from one address or from all. UserError if there is none."""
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
        await self._durable_change()

    # What runs on this host

    def own(self, ident: str) -> Entry | None:
        """The entry of this host for `ident`."""
        return self._own.get(ident)

    def put(self, ident: str, entry: Entry) -> None:
        """Publish what has the address of `ident`. See `durable`."""
        if self.is_node and entry.kind == "pod":
            entry = replace(entry, is_described=False)
        if (before := self._own.get(ident)) is not None:
            entry = replace(entry, has_ipv6=before.has_ipv6)
        self._put(ident, entry)

    def set_has_ipv6(self, ident: str, *, has_ipv6: bool) -> None:
        """Say whether this host, or one of its pods, really has its IPv6 address."""
        if ident == HOST_IDENT and has_ipv6 != self._host_has_ipv6:
            self._host_has_ipv6 = has_ipv6
            self._own_changed()
        elif (entry := self._own.get(ident)) is not None and has_ipv6 != entry.has_ipv6:
            self._own[ident] = replace(entry, has_ipv6=has_ipv6)
            self._own_changed()

    def _put(self, ident: str, entry: Entry) -> None:
        if entry.kind == "container" and entry.uid and (entry.name, entry.name) in self._pods:
            # Release 0.1.0 has saved a pod with the name of its namespace as a container of Podman.
            entry = replace(entry, kind="pod", namespace=entry.name, is_described=False)
        details = self._pods.get((entry.namespace, entry.name))
        if details is not None and (entry.uid == details.uid or not entry.uid or not details.uid):
            if details.is_finished:
                self.hide(ident)
                return
            entry = replace(entry, labels=details.labels, ports=details.ports, is_described=True)
        if self._own.get(ident) != entry or ident in self._hidden:
            self._own[ident] = entry
            self._hidden.discard(ident)
            self._own_changed()

    def hide(self, ident: str) -> None:
        """What has the address of `ident` has stopped. `put` publishes it again."""
        if ident in self._own and ident not in self._hidden:
            self._hidden.add(ident)
            self._own_changed()

    def withdraw(self, ident: str) -> None:
        """Nothing has the address of `ident` any more."""
        self._hidden.discard(ident)
        if self._own.pop(ident, None) is not None:
            self._own_changed()

    async def set_pods(self, pods: Iterable[PodDetails]) -> None:
        """Set what Kubernetes knows of the pods of this host. On disk when it returns. UserError."""
        self._pods = {(pod.namespace, pod.name): pod for pod in pods}
        for ident, entry in tuple(self._own.items()):
            if ident not in self._hidden:
                self._put(ident, entry)
        await self._durable_change()

    async def durable(self) -> None:
        """Return when all entries of this host are on disk. NotDurable."""
        await self._file.save_now()
        if self._file.problem is not None:
            raise NotDurable(str(self._file.problem))

    async def _durable_change(self) -> None:
        try:
            await self.durable()
        except NotDurable as error:
            raise UserError(
                f"the change is not on disk, so a restart may undo it: {error}", remedy="try again"
            ) from error

    def _own_changed(self) -> None:
        self.own_changed.set()
        self._file.changed()
        self._set_entries(self._peers.own_name, self._own_entries())
        self._publication.trigger()

    def _own_entries(self) -> tuple[Entry, ...]:
        address = self._pool.address_of(HOST_IDENT)
        host = () if address is None else (Entry(address, self._nickname, "host", has_ipv6=self._host_has_ipv6),)
        there = (
            entry
            for ident, entry in self._own.items()
            if (entry.is_described or entry.is_recovered) and ident not in self._hidden
        )
        return (*host, *there)

    def _publish_document(self) -> None:
        entries = self._own_entries()
        content, count = document.encode(entries, self._policies)
        self.failures = () if count == len(entries) else (_LEFT_OUT.format(len(entries) - count),)
        self._mesh.publish_document(content)

    # What other hosts say

    def _on_document(self, peer: PeerName) -> None:
        if peer == self._peers.own_name:
            return
        content = self._mesh.core.document(peer)
        entries: tuple[Entry, ...] = ()
        try:
            entries = document.decode(content) if content else ()
        except document.DocumentInvalid as error:
            log(WARNING, Event.PEER_INVALID, peer=peer, reason=f"its names cannot be read: {error}")
        self._set_entries(peer, entries)

    def _on_tunnel_news(self, news: TunnelNews) -> None:
        match news:
            case TunnelDead(peer=peer):
                loop = asyncio.get_running_loop()
                self._silent_since.setdefault(PeerName(peer), loop.time())
                loop.call_later(SILENT_S, self._news.trigger)
            case TunnelAlive(peer=peer, is_first=True):
                self._silent_since.pop(PeerName(peer), None)
                self._news.trigger()

    def _on_peers_changed(self) -> None:
        """Another host may own an address now or be reachable, or this host has got its own address."""
        reachable = frozenset(self._mesh.core.reachable())
        for peer in self._reachable - reachable:
            self._probes.probe_now(ProbeName(peer))
        self._reachable = reachable
        before, self._ranges = self._ranges, self._peers.ranges
        self._silent_since = {peer: since for peer, since in self._silent_since.items() if peer in self._ranges}
        for peer in self._entries:
            if before.get(peer) != self._ranges.get(peer):
                self._call_each(peer)
        if self._own_entries() != self._entries.get(self._peers.own_name, ()):
            self._own_changed()
        self._news.trigger()

    def _set_entries(self, peer: PeerName, entries: tuple[Entry, ...]) -> None:
        for entry in self._entries.pop(peer, ()):
            for key in (entry.name.lower(), entry.address):
                rest = tuple(found for found in self._index.pop(key, ()) if found[0] != peer)
                if rest:
                    self._index[key] = rest
        if entries:
            self._entries[peer] = entries
        for entry in entries:
            for key in (entry.name.lower(), entry.address):
                self._index[key] = (*self._index.get(key, ()), (peer, entry))
        self._news.trigger()
        self._call_each(peer)

    def _counts(self, peer: PeerName, entry: Entry) -> bool:
        return self._is_there(peer) and self._is_believed(peer, entry)

    def _is_there(self, peer: PeerName) -> bool:
        """Whether the tunnel to a host answers, or has answered shortly before.

        In a large mesh, the first probe may take minutes. Until then, it is enough that gossip reaches the host.
        """
        now = asyncio.get_running_loop().time()
        silent_since = self._silent_since.get(peer)
        if silent_since is not None:
            return now - silent_since < SILENT_S
        if peer in self._reachable or peer == self._peers.own_name or now - self._began < SILENT_S:
            return True
        health = self._probes.health(peer)
        return health is not None and health.last_answer is not None

    def _is_believed(self, peer: PeerName, entry: Entry) -> bool:
        return self._owns(peer, entry) or (
            entry.kind == "custom" and entry.address not in self._pool.allocator.universe
        )

    def _owns(self, peer: PeerName, entry: Entry) -> bool:
        return any(entry.address in network for network in self._peers.owned(peer))

    def _call_each(self, peer: PeerName) -> None:
        for act in self._each:
            with supervision.contained("news of a name"):
                act(peer)

    def _call_watchers(self) -> None:
        for act in self._watchers:
            with supervision.contained("news of a name"):
                act()


def _custom_ident(entry: Entry) -> str:
    """Two names of one address, and two addresses of one name, are different entries."""
    return f"custom:{entry.name.lower()}/{entry.address}"


def _read(folder: StateFolder) -> dict[str, Entry]:
    try:
        return saved.decode(folder.read(FILE) or b"\x80")
    except msgspec.DecodeError as error:
        raise NewerState(
            folder.path / FILE, error, otherwise="remove it, and create the containers again to give them names"
        ) from error
