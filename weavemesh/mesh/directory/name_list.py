"""Lists the names in the mesh for the local API.

A large mesh has 100,000 names, so the list is built host by host and yields to the event loop in between.
"""

import asyncio
import socket
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from gossip import FairShare, PeerName
from weavemesh.api.http_server import Answer
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import IPAddress
from weavemesh.mesh.directory.requests import ALIASES, NAMES, AliasesQuery, NamesQuery, NameStatus, names_called
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.table import PeerTable

LIST_BYTES_MAX: Final = 96 * 1024 * 1024
"""Maximum size of the local API's JSON response that lists the names in the mesh.

A mesh of 110,000 pods needs 65 MB if each pod has six labels. The response repeats the labels for each pod, so it can
be much larger than the documents that it is built from.
"""


class NameList(Service):
    """Serves the local API requests that list the directory."""

    def __init__(self, directory: Directory, peers: PeerTable, *, signed: Callable[[], list[NameStatus]]) -> None:
        self._directory, self._peers, self._signed = directory, peers, signed

    def answers(self) -> Answers:
        return {NAMES: self._names, ALIASES: self._aliases}

    async def _names(self, query: NamesQuery) -> Answer:
        signed = self._signed() if query.added and not query.called else []
        return Answer(await list_names(self._directory, self._peers, query=query, signed=signed))

    async def _aliases(self, query: AliasesQuery) -> dict[str, tuple[str, ...]]:
        resolve = partial(self._directory.lookup.resolve_service, project=None, host=None)
        return {name: tuple(str(entry.address) for entry in resolve(name)) for name in query.names}


async def list_names(
    directory: Directory, peers: PeerTable, *, query: NamesQuery, signed: Sequence[NameStatus] = ()
) -> bytes:
    """Return the JSON response to a `NamesQuery`, followed by the names of the mesh file in `signed`."""
    called, added, domain, hosts = query.called, query.added, directory.domain, directory.hosts()
    budget, parts = FairShare[PeerName](limit=LIST_BYTES_MAX), dict[PeerName, bytes]()
    for peer in dict.fromkeys(peer for text in called for peer in directory.hosts_for(text)) if called else hosts:
        await asyncio.sleep(0)
        names = _names_of(directory, peer, added=added)
        if called:
            addresses = {name.addresses[0] for text in called for name in names_called(names, text, domain=domain)}
            names = [name for name in names if name.addresses[0] in addresses]
        for evicted in budget.put(peer, peers.lineages.group_of(peer), _bytes_of(names)):
            peers.excess.note(budget.largest(), "labels")
            parts.pop(evicted, None)
        if names and peer in budget:
            parts[peer] = b"," + msgspec.json.encode(names)[1:-1]
    first, *others = [*parts.values(), *(b"," + msgspec.json.encode(name) for name in signed)] or [b""]
    return b"".join((b"[", first[1:], *others, b"]"))


def _names_of(directory: Directory, peer: PeerName, *, added: bool) -> list[NameStatus]:
    if added and not ((index := directory.lookup.host(peer)) and (index.has_custom or index.has_exports)):
        return []
    nickname, exports = directory.nickname(peer), directory.exports.on(peer)
    cluster, is_foreign = directory.clusters.shown(peer), directory.clusters.is_foreign(peer)
    cluster_name = directory.clusters.name_of(peer)
    names = (
        NameStatus(
            name=entry.name,
            kind=entry.kind,
            namespace=entry.namespace,
            labels=entry.labels,
            ports=entry.ports,
            addresses=tuple(map(_text, directory.addresses(entry))),
            peer=peer,
            nickname=nickname,
            conflict=directory.conflict(entry),
            cluster=cluster,
            cluster_name=cluster_name,
            is_foreign=is_foreign,
            exports=tuple(name for pod in exported for name in (*pod.services, *pod.names)),
            export_ports=tuple(dict.fromkeys(port for pod in exported for port in pod.ports)),
        )
        for entry in directory.published(peer)
        for exported in [exports.get(int(entry.address), []) if entry.kind == "pod" else []]
    )
    if added:
        return [row for name in names for row in ([name] if name.kind == "custom" else _exports_of(name))]
    return [name for name in names if name.conflict is None]


def _text(address: IPAddress) -> str:
    """`str` takes ten times as long for an IPv6 address, which is a quarter of the time for a whole list."""
    return socket.inet_ntop(socket.AF_INET if address.version == 4 else socket.AF_INET6, address.packed)


def _exports_of(pod: NameStatus) -> list[NameStatus]:
    row = replace(pod, kind="export", namespace="", labels={}, ports=(), addresses=pod.addresses[:1], exports=())
    return [replace(row, name=name, export_ports=()) for name in pod.exports]


def _bytes_of(names: Sequence[NameStatus]) -> int:
    """Estimate the size of `names` as JSON. To save time, only one of the items that share their labels is encoded."""
    samples = {id(name.labels): name for name in names}
    sizes = {group: len(msgspec.json.encode(name)) - len(name.name) for group, name in samples.items()}
    exports = (msgspec.json.encode((name.exports, name.export_ports)) for name in names if name.export_ports)
    return sum(sizes[id(name.labels)] + len(name.name) for name in names) + sum(map(len, exports))
