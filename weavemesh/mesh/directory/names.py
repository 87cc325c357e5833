"""Orders the kinds of DNS names, and matches typed names against directory entries. This module does no I/O.

Commands accept every name that DNS resolves (`weavemesh.mesh.directory.lookup`).
"""

import re
from collections.abc import Callable, Iterable
from typing import Final, Literal, NamedTuple, TypeVar

T = TypeVar("T")

SHORT_ID_CHARACTERS: Final = 12

EXPORT_SUFFIX: Final = ".svc"
"""Suffix of the DNS names of exported Kubernetes Services. The mesh's domain follows it."""

_DNS_NAME: Final = re.compile(r"[a-z0-9_-]{1,63}(\.[a-z0-9_-]{1,63})*")

Source = Literal["project", "mesh file", "export", "host ID", "on host", "inside", "outside", "bridge", "service"]
"""A kind of DNS name. "inside" covers hosts, pods and added names with mesh addresses, and "outside" other added names.
"project" and "bridge" are the client's own Compose project and Docker networks, and "service" is any other project.
"""


def lookup_order(name: str, *, is_host_id: bool, ends_with_host: bool, has_clusters: bool = True) -> tuple[Source, ...]:
    """Return the kinds of names that may answer for `name`. The first one that has the name wins."""
    if is_host_id:
        return "mesh file", "host ID"
    if "." not in name:
        return "project", "mesh file", "inside", "outside", "bridge", "service"
    # Any peer can add names to a project, and must not hijack a dotted name of the mesh file that way.
    first: tuple[Source, ...] = ("mesh file", "project", "export") if is_export(name) else ("mesh file", "project")
    if has_clusters and is_export(name):
        return first
    if ends_with_host:
        return *first, "on host", "bridge", "service"
    return *first, "inside", "outside", "bridge", "service"


def is_export(name: str) -> bool:
    """Return whether a name without the mesh's domain has the form that is reserved for exported Services."""
    return name.endswith(EXPORT_SUFFIX) and name.count(".") >= 2


class Named(NamedTuple):
    """The attributes of a directory entry that a name can be matched against."""

    name: str
    namespace: str
    kind: str
    peer: str
    nickname: str
    """The nickname of the peer that publishes this host, pod, container or user-added name in its document."""
    cluster: str | None = None
    """The display name of the peer's cluster. None unless the mesh spans several clusters."""
    is_foreign: bool = False
    """True if the peer is in a different cluster from the host that answers the request."""


def called(text: str, entries: Iterable[T], names: Callable[[T], Named], *, domain: str | None) -> list[T]:
    """Return the directory entries whose name or "namespace/name" equals `text`, or else those with `text` as DNS name.

    Entries from other Kubernetes clusters are returned only if no other entry matches.
    """
    named = [(entry, names(entry)) for entry in entries]
    exact = [(entry, known) for entry, known in named if text in (known.name, f"{known.namespace}/{known.name}")]
    name = relative(text, domain)
    matching = exact or [(entry, known) for entry, known in named if name in _all_names(known)]
    return [entry for entry, known in matching if not known.is_foreign] or [entry for entry, _ in matching]


def in_cluster(name: str, cluster: str | None) -> str:
    """Qualify the name of a host, or the "namespace/name" of a pod, with its cluster.

    >>> in_cluster("n2.example.com", "west"), in_cluster("shop/web", "west"), in_cluster("n2", None)
    ('n2.west', 'west/shop/web', 'n2')
    """
    if not cluster or not name:
        return name
    return f"{cluster}/{name}" if "/" in name else f"{name.partition('.')[0]}.{cluster}"


def export_name(text: str, domain: str | None) -> str | None:
    """If `text` is the mesh DNS name of a Kubernetes Service, return it with the mesh's domain stripped, or else None.

    `text` must end in the mesh's domain, because on a node a bare `db.shop.svc` refers to the Service in that node's
    own cluster.
    """
    name = relative(text, domain)
    return name if is_export(name) and name != relative(text, None) else None


def relative(text: str, domain: str | None) -> str:
    """Return the name in lower case, without a trailing dot and without the mesh's domain."""
    name = text.lower().removesuffix(".")
    return name.removesuffix(f".{domain.lower()}") if domain else name


def parents_of(names: Iterable[str]) -> frozenset[str]:
    """Return the parent domains of these names. Only those of up to four labels count, which bounds the index."""
    split = (name.rsplit(".", 4) for name in names if "." in name)
    return frozenset(".".join(labels[start:]) for labels in split for start in range(1, len(labels)))


def is_dns_name(name: str) -> bool:
    """Return whether the name consists of valid lower-case DNS labels and has no trailing dot."""
    return _DNS_NAME.fullmatch(name) is not None


def is_id_of(text: str, container_id: str) -> bool:
    """Return whether the text is the container's ID, or a prefix at least as long as `docker ps` shows."""
    return len(text) >= SHORT_ID_CHARACTERS and container_id.startswith(text)


def host_names(peer: str, nickname: str, cluster: str | None = None) -> tuple[str, ...]:
    """Return the names of a host: its peer name, its nickname with and without a domain, and `NICKNAME.CLUSTER`."""
    short = nickname.lower().partition(".")[0]
    return tuple(filter(None, (peer, nickname.lower(), short, cluster and in_cluster(short, cluster))))


def _all_names(named: Named) -> tuple[str, ...]:
    name, hosts = named.name.lower(), host_names(named.peer, named.nickname, named.cluster)
    display_name = f"{named.namespace}/{name}"
    on_host = (f"{name}.{host}" for host in hosts)
    return (
        name,
        display_name,
        in_cluster(display_name, named.cluster),
        *on_host,
        *(hosts if named.kind == "host" else ()),
    )
