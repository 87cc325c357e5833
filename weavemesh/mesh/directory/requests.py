"""Local API requests that list the names in the mesh."""

import socket
from collections.abc import Mapping, Sequence

from msgspec import Struct

from weavemesh.api.client import ApiClient
from weavemesh.base.request import Request
from weavemesh.mesh.directory.model import DEVICE_LABEL, NamedPort
from weavemesh.mesh.directory.names import Named, called, export_name, in_cluster


class NameStatus(Struct, frozen=True, kw_only=True):
    """A host, pod, container or user-added name, with its addresses."""

    name: str
    kind: str
    """`host`, `container`, `pod`, or `custom` for a user-added name. `dns list` also has `export` and `mesh-file`."""
    namespace: str
    """The Kubernetes namespace, or empty if there is none."""
    labels: Mapping[str, str]
    ports: tuple[NamedPort, ...]
    addresses: tuple[str, ...]
    """The addresses of the entry, IPv4 first. A name of the mesh file can have none."""
    peer: str
    """The name of the peer that publishes the entry. Empty for the mesh file."""
    nickname: str
    conflict: str | None = None
    """Why this name does not resolve.

    Set only when the request asks for user-added names.
    """
    cluster: str | None = None
    """The peer's Kubernetes cluster, as `status` shows it. None unless the mesh spans several clusters."""
    is_foreign: bool = False
    """Whether the peer and the queried host are in different Kubernetes clusters."""
    exports: tuple[str, ...] = ()
    """The DNS names of the exported Services for which this pod is ready.

    The pod's own names in headless Services are included. The names do not include the mesh's domain.
    """
    export_ports: tuple[NamedPort, ...] = ()
    """The target ports of these Services on this pod."""
    cluster_name: str | None = None
    """The name of the peer's Kubernetes cluster, even if it is the only one. None if it has no name."""

    def named(self) -> Named:
        """Return the fields that are needed to decide whether a name typed by a user refers to this directory entry."""
        cluster = self.cluster or self.cluster_name
        return Named(self.name, self.namespace, self.kind, self.peer, self.nickname, cluster, self.is_foreign)

    def cells(self) -> tuple[str, str, str]:
        """Return the name, kind and host, as `ps --all` shows them."""
        name = f"{self.namespace}/{self.name}" if self.namespace else self.name
        kind = "device" if DEVICE_LABEL in self.labels else self.kind
        return name, kind, in_cluster(self.nickname, self.cluster) or self.peer

    def searched_text(self) -> str:
        """Return the text in which `ps --all` and the live map look for a word."""
        labels = ",".join(f"{key}={value}" for key, value in self.labels.items())
        return " ".join((*self.cells(), self.kind, *self.addresses[:2], labels))


class NamesQuery(Struct, frozen=True, kw_only=True):
    """Filters for listing the directory. By default, all hosts, pods, containers and user-added names are listed."""

    called: tuple[str, ...] = ()
    """Names or addresses to search for. If any are given, the result is limited to the addresses that they refer to."""
    added: bool = False
    """If true, only user-added names, exports and the mesh file's names are listed, even if they do not resolve."""


class AliasesQuery(Struct, frozen=True, kw_only=True):
    """Ask for the addresses of the containers that have these service names or network aliases, in any project."""

    names: tuple[str, ...] = ()


NAMES = Request("GET", "/v1/names", NamesQuery, tuple[NameStatus, ...])
ALIASES = Request("GET", "/v1/names/aliases", AliasesQuery, dict[str, tuple[str, ...]])


def ask_names(client: ApiClient, *texts: str, added: bool = False) -> list[NameStatus]:
    """Send a `NamesQuery` to the agent, and return the entries sorted by name."""

    def order(name: NameStatus) -> tuple[str, bytes]:
        address = b"" if name.kind == "mesh-file" else socket.inet_aton(name.addresses[0])
        return f"{name.namespace}/{name.name}" if name.namespace else name.name, address

    names = client.ask(NAMES, NamesQuery(called=texts, added=added))
    return sorted(names, key=order)


def names_called(names: Sequence[NameStatus], text: str, *, domain: str | None) -> list[NameStatus]:
    """Return the directory entries whose address or name is `text`.

    A user-added name is replaced with the host, pod or container that it points to, if there is one.
    """
    exported = export_name(text, domain)
    matching = [name for name in names if text in name.addresses or exported in name.exports] or called(
        text, names, NameStatus.named, domain=domain
    )
    users = {name.addresses[0]: name for name in names if name.kind != "custom"}
    meant = (users.get(name.addresses[0], name) if name.kind == "custom" else name for name in matching)
    return list({(name.kind, name.addresses[0]): name for name in meant}.values())
