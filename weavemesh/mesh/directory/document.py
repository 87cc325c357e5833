"""Encodes and decodes the document that each host publishes. This module does no I/O.

A document consists of up to three parts, each compressed separately with zlib:

1. The host's entries, in MessagePack. Entries that differ only in name and address form one group, because the pods of
   a deployment share their labels.
2. The network policies that were applied on the host. Other hosts read this part only when they need it.
3. The *attachments*: named data that other parts of the agent publish to all hosts.
"""

import zlib
from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from ipaddress import IPv4Address
from operator import add, sub
from typing import Annotated, Final, NamedTuple, Self, TypeVar, cast

import msgspec
from msgspec import Meta, Raw, Struct
from msgspec.structs import astuple, replace

from gossip import DOCUMENT_BYTES_MAX
from weavemesh.mesh.directory import model
from weavemesh.mesh.directory.model import FIRST_MAX, KINDS, Entry, Kind, Labels, Name, Namespace, Ports, split_labels
from weavemesh.mesh.directory.names import EXPORT_SUFFIX
from weavemesh.mesh.directory.sizes import ATTACHMENT_BYTES_MAX, POLICIES_BYTES_MAX, UNPACKED_BYTES_MAX

ENTRIES_MAX: Final = 1024
"""Maximum number of entries that one host can publish. Kubernetes recommends at most 110 pods per node."""
DETAILS_MAX: Final = 128 * ENTRIES_MAX
"""Maximum total number of labels and ports across the directory entries of one host.

Labels and ports that several entries share are encoded once but counted once per entry, because receivers process every
entry separately.
"""

STOPPED: Final = "stopped"
"""The `kind` under which a document lists containers that are stopped or whose labels are not known yet."""
SERVICE_KINDS: Final = ("service", "service-unready")
"""The `kind` values under which a document lists the service names of healthy and of unhealthy containers.

For these kinds, the `namespace` field holds the Compose project.
"""
PROJECT_KIND: Final = "project-name"
"""The `kind` under which a document lists a Compose project's service names, even those without a running container.

For this kind, the `namespace` field holds the project, and every name is paired with the publishing host's address.
"""
EXPORT_KINDS: Final = ("export-ipv4", "export-dual")
"""Group kinds for exported Kubernetes Services without and with IPv6, in that order.

Each entry in the group is a ready pod, listed under the name "service.namespace". The namespace of the group is the
name of the cluster, if it has one.
"""
_SERVICE_KIND_BYTES: Final = tuple(kind.encode() for kind in (*SERVICE_KINDS, *EXPORT_KINDS))
_KEYS_PER_SERVICE: Final = 3
"""Number of ways in which each Compose service name is indexed for lookup.

It is indexed as a name in any project, as a name in its own project, and as the combined name "PROJECT-NAME".
"""

_Address = Annotated[int, Meta(ge=0, le=2**32 - 1)]
_Hostname = Annotated[str, Meta(max_length=63, pattern=r"^\S*$")]
T = TypeVar("T")


class DocumentInvalid(ValueError):
    """Raised if a document is malformed or exceeds a limit."""


class ExportedPod(NamedTuple):
    """A ready pod of an exported Service. Its DNS names lack the mesh's domain, and the most specific comes last."""

    address: int
    services: list[str]
    names: list[str]
    """The pod's own names. Empty unless the Service is headless."""
    hostname: str | None
    ports: Ports


class Group(Struct, frozen=True, array_like=True):
    """Directory entries, such as the pods of one deployment, that differ only in name and address.

    A document stores their shared fields only once.
    """

    kind: str
    """What the listed names stand for, such as "pod" or "service".

    Any string is accepted, because later releases may add kinds.
    """
    namespace: Namespace
    labels: Annotated[Labels, Meta(max_length=FIRST_MAX)]
    ports: Annotated[Ports, Meta(max_length=FIRST_MAX)]
    members: tuple[tuple[_Address, Name], ...]
    more_labels: Labels = {}
    """The labels of these pods or containers that do not fit into `labels`."""
    more_ports: Ports = ()
    is_described: bool = True
    has_ipv6: bool = True
    hostnames: tuple[_Hostname | None, ...] = ()
    """For exports, the `Endpoint.hostname` of each of the `members`, if any has one."""

    @classmethod
    def of(cls, entry: Entry, members: Sequence[tuple[int, str]] = ()) -> Self:
        """Combine the (address, name) pairs in `members` with the kind, labels and other shared fields of `entry`."""
        labels, more_labels = split_labels(entry.labels)
        return cls(
            kind=entry.kind,
            namespace=entry.namespace,
            labels=dict(labels),
            ports=entry.ports[:FIRST_MAX],
            members=tuple(members),
            more_labels=dict(more_labels),
            more_ports=entry.ports[FIRST_MAX:],
            is_described=entry.is_described,
            has_ipv6=entry.has_ipv6,
        )

    @property
    def lists_users(self) -> bool:
        """Whether the members use their addresses, as hosts, pods and containers do. Other groups only add names."""
        return self.kind in KINDS and self.kind != "custom"

    def exported(self) -> Iterator[ExportedPod]:
        """Yield the pods of the exported Services that are listed here."""
        suffixes = (EXPORT_SUFFIX, f".{self.namespace}{EXPORT_SUFFIX}") if self.namespace else (EXPORT_SUFFIX,)
        hostnames = iter(self.hostnames)
        for address, name in self.members if self.kind in EXPORT_KINDS else ():
            services, names = [name + suffix for suffix in suffixes], []
            if (hostname := next(hostnames, None)) is not None:
                label = hostname or str(IPv4Address(address)).replace(".", "-")
                names = [f"{label}.{service}" for service in services]
            yield ExportedPod(address, services, names, hostname, self.ports)

    def entries(self) -> Iterator[Entry]:
        """Expand each (address, name) pair into a full directory entry.

        Yield nothing unless the pairs describe hosts, running pods or containers, or user-added names.
        """
        labels, ports = self.labels | self.more_labels, self.ports + self.more_ports
        for address, name in self.members if self.kind in KINDS else ():
            yield Entry(
                IPv4Address(address),
                name,
                kind=cast("Kind", self.kind),
                namespace=self.namespace,
                labels=labels,
                ports=ports,
                is_described=self.is_described,
                has_ipv6=self.has_ipv6,
            )


class _Outline(Struct, frozen=True, array_like=True, gc=False):
    """A `Group` of similar directory entries with its fields still encoded, so that their sizes are cheap to check."""

    kind: Raw
    namespace: Raw
    labels: Raw
    ports: Raw
    members: Raw
    more_labels: Raw = Raw(b"\x80")
    more_ports: Raw = Raw(b"\x90")
    is_described: Raw = Raw()
    has_ipv6: Raw = Raw()
    hostnames: Raw = Raw(b"\x90")

    def details(self) -> int:
        """Return the number of labels plus the number of ports that these directory entries share."""
        return _length(self.labels) + _length(self.ports) + _length(self.more_labels) + _length(self.more_ports)

    def weight(self) -> int:
        """Return the part of a document's `weight` that is due to this group."""
        members = _length(self.members)
        details = self.details()
        if bytes(self.kind).endswith(_SERVICE_KIND_BYTES):
            members *= _KEYS_PER_SERVICE
        members += 2 * _length(self.hostnames)
        # Count a shared namespace and shared labels once per pod, because the local API repeats them for each pod when
        # it lists names.
        shared = len(self.namespace) + len(self.labels) + len(self.more_labels)
        return 16 + 2 * details + members * (20 + details // 8 + shared // 256)


class Parts(NamedTuple):
    """A document that is split, but not decoded."""

    groups: list[bytes]
    unpacked_bytes: int
    """The decompressed size of all groups."""
    rest: bytes
    """The compressed policies and attachments."""


class Size(Struct, frozen=True, gc=False):
    """What some groups add to the limits and the weight of a document."""

    groups: int = 0
    entries: int = 0
    details: int = 0
    """Number of labels and ports, counted once for each entry."""
    weight: int = 0

    def __add__(self, other: "Size") -> "Size":
        return Size(*map(add, astuple(self), astuple(other)))

    def __sub__(self, other: "Size") -> "Size":
        return Size(*map(sub, astuple(self), astuple(other)))

    def check(self) -> None:
        """Raise DocumentInvalid if a document of this size exceeds a limit."""
        if self.entries > ENTRIES_MAX:
            raise DocumentInvalid(f"it has more than {ENTRIES_MAX} entries")
        if self.details > DETAILS_MAX:
            raise DocumentInvalid(f"it has more than {DETAILS_MAX} labels and ports")


class _Members(Struct, frozen=True, array_like=True, gc=False):
    """A `Group` of similar directory entries in which only the addresses are decoded, for fast search by address."""

    kind: Raw
    namespace: Raw
    labels: Raw
    ports: Raw
    members: tuple[tuple[int, Raw], ...]


_encoder = msgspec.msgpack.Encoder(order="deterministic")
_decoder = msgspec.msgpack.Decoder(tuple[Group, ...])
_outline = msgspec.msgpack.Decoder(_Outline)
_raw_groups = msgspec.msgpack.Decoder[tuple[Raw, ...]](Annotated[tuple[Raw, ...], Meta(max_length=ENTRIES_MAX)])
_members = msgspec.msgpack.Decoder(_Members)
_attachments = msgspec.msgpack.Decoder[dict[str, bytes]](Annotated[dict[str, bytes], Meta(max_length=64)])
_group = msgspec.msgpack.Decoder(Group)


def encode(
    entries: Sequence[Entry],
    rest: bytes = b"",
    *,
    stopped: Sequence[Entry] = (),
    services: Sequence[Group] | None = None,
) -> tuple[bytes, int]:
    """Return the encoded document and the number of entries that it contains.

    If the entries do not all fit, those whose labels and ports take the most space are omitted. An entry is never
    truncated, because policies would then evaluate it incorrectly. If there are more than ENTRIES_MAX entries,
    user-added names are omitted first.

    `rest` is the result of `pack_rest`. Only the names and addresses of `stopped` entries are published. The stopped
    entries and the service names are included only if they fit. `services` defaults to `service_groups(entries)`.
    """
    if len(entries) > ENTRIES_MAX:
        entries = sorted(entries, key=lambda entry: entry.kind == "custom")[:ENTRIES_MAX]
    names = [(int(entry.address), entry.name) for entry in stopped[: max(0, ENTRIES_MAX - len(entries))]]
    services = service_groups(entries) if services is None else services
    running = [group for group in services if group.kind != PROJECT_KIND]
    for extra in ([*_stopped_groups(names), *services], services, running, []):
        if content := _encode_if_fits(entries, rest, extra):
            return content, len(entries)
    by_size = sorted(entries, key=lambda entry: len(_encoder.encode((entry.labels, entry.ports))))
    count = bisect_left(range(len(entries)), True, key=lambda last: not _encode_if_fits(by_size[: last + 1], rest))
    return _encode_if_fits(by_size[:count], rest), count


def _encode_if_fits(entries: Sequence[Entry], rest: bytes, extra: Sequence[Group] = ()) -> bytes:
    """Encode a document from these directory entries, or return empty bytes if it would be too large.

    `extra` holds further names to publish, such as those of services and stopped containers.
    """
    details = _details(entries) + sum(len(group.members) * len(group.ports) for group in extra)
    if len(entries) + sum(len(group.members) for group in extra) > ENTRIES_MAX or details > DETAILS_MAX:
        return b""
    unpacked = _encoder.encode([*grouped(entries), *extra])
    if len(unpacked) > UNPACKED_BYTES_MAX:
        return b""
    content = zlib.compress(unpacked) + rest
    return content if len(content) <= DOCUMENT_BYTES_MAX else b""


def grouped(entries: Sequence[Entry], stopped: Sequence[tuple[int, str]] = ()) -> list[Group]:
    """Combine the directory entries that differ only in name and address, as a document stores them.

    If `stopped` lists the addresses and names of any stopped containers, they form one additional `Group`.
    """
    by_details: dict[bytes, tuple[Entry, list[tuple[int, str]]]] = {}
    for entry in entries:
        alike = (entry.kind, entry.namespace, entry.labels, entry.ports, entry.is_described, entry.has_ipv6)
        by_details.setdefault(_encoder.encode(alike), (entry, []))[1].append((int(entry.address), entry.name))
    return [Group.of(entry, members) for entry, members in by_details.values()] + _stopped_groups(stopped)


def _stopped_groups(stopped: Sequence[tuple[int, str]]) -> list[Group]:
    return [Group(STOPPED, "", {}, (), tuple(stopped))] if stopped else []


def service_groups(entries: Sequence[Entry], cluster: str = "") -> list[Group]:
    """Collect the service names of these pods and containers, in the form in which a document stores them.

    This covers the aliases of containers and the Kubernetes Services that are exported to the mesh.
    """
    ready, unready = SERVICE_KINDS
    members: dict[tuple[str, str], list[tuple[int, str]]] = {}
    for entry in entries:
        if (description := entry.description) and description.aliases:
            key = ready if description.is_ready else unready, description.project
            members.setdefault(key, []).extend((int(entry.address), alias) for alias in description.aliases)
    groups = [Group(kind, project, {}, (), tuple(names)) for (kind, project), names in members.items()]
    return [*groups, *_export_groups(entries, cluster)]


def _export_groups(entries: Sequence[Entry], cluster: str) -> Iterator[Group]:
    alike: dict[tuple[str, Ports], dict[tuple[int, str], str | None]] = {}
    for entry in entries:
        for service, has_ipv6 in entry.exports.items():
            endpoint = entry.endpoints.get(service, model.Endpoint())
            hostnames = alike.setdefault((EXPORT_KINDS[has_ipv6], endpoint.ports[:FIRST_MAX]), {})
            hostnames[int(entry.address), f"{service}.{entry.namespace}"] = endpoint.hostname
    for (kind, ports), hostnames in alike.items():
        listed = () if {*hostnames.values()} == {None} else tuple(hostnames.values())
        yield Group(kind, cluster, {}, ports, tuple(hostnames), hostnames=listed)


def project_groups(projects: Mapping[str, Collection[str]], host: IPv4Address) -> list[Group]:
    """Return the service names of each Compose project, in the form in which a document stores them.

    A document pairs every name with an address, so the address of the publishing `host` is used.
    """
    return [
        Group(PROJECT_KIND, project, {}, (), tuple((int(host), name) for name in sorted(names)))
        for project, names in sorted(projects.items())
    ]


def _details(entries: Sequence[Entry]) -> int:
    return sum(len(entry.labels) + len(entry.ports) for entry in entries)


def weight(content: bytes) -> int:
    """Return the *weight* of a document: an estimate, in bytes, of the cost of holding and processing it.

    This implements `gossip.MeshOptions.document_weight`, and accepts malformed input. A document needs at most 1.5
    times its weight in memory. `versions` estimates the CPU time.
    """
    try:
        parts = split(content)
        size = size_of(parts.groups)
    except DocumentInvalid:
        return max(3 * len(content) // 2, UNPACKED_BYTES_MAX // 16)
    return weight_of(size, packed_bytes=len(content), unpacked_bytes=parts.unpacked_bytes)


def weight_of(size: Size, *, packed_bytes: int, unpacked_bytes: int) -> int:
    """Return the `weight` of a document whose groups have this size."""
    total = 512 + packed_bytes // 3 + unpacked_bytes // 16 + size.weight
    return max(3 * packed_bytes // 2, total)


def split(content: bytes) -> Parts:
    """Split a document into its encoded groups and its rest. Raises DocumentInvalid if that is impossible."""
    unpacked, rest = _inflate(content)
    raw_groups = _read(_raw_groups, unpacked)
    return Parts(list(map(bytes, raw_groups)), len(unpacked), rest)


def size_of(raw_groups: Iterable[bytes]) -> Size:
    """Measure encoded groups without decoding their fields. Raises DocumentInvalid if one lacks a field."""
    count = entries = details = total_weight = 0
    for raw in raw_groups:
        outline = _read(_outline, raw)
        members = _length(outline.members)
        count += 1
        entries += members
        details += members * outline.details()
        total_weight += outline.weight()
    return Size(count, entries, details, total_weight)


def decode_group(raw: bytes) -> Group:
    """Decode one group, after `Size.check` has bounded the work. Raises DocumentInvalid if it is malformed."""
    return _read(_group, raw)


def decode(content: bytes) -> tuple[Entry, ...]:
    """Return the hosts, pods, containers and user-added names in a document, skipping items of any other type.

    Raises DocumentInvalid if the document is malformed or exceeds a limit.
    """
    return tuple(entry for group in checked_groups(content) for entry in group.entries())


def checked_groups(content: bytes) -> tuple[Group, ...]:
    """Validate a document, and return its directory entries as stored, with similar entries grouped together.

    Raises DocumentInvalid if the document is malformed or exceeds a limit.
    """
    raw_groups = split(content).groups
    size_of(raw_groups).check()
    return tuple(map(decode_group, raw_groups))


def groups(content: bytes) -> tuple[Group, ...]:
    """Return the directory entries of an already validated document, with similar entries grouped together."""
    return _decoder.decode(_inflate(content)[0])


def entries_at(content: bytes, address: int) -> Iterator[Entry]:
    """Yield the directory entries that have this address in an already validated document.

    Of several entries that differ only in name, only the first is yielded. Entries for other addresses are not fully
    decoded.
    """
    for raw in _raw_groups.decode(_inflate(content)[0]):
        addresses = [member_address for member_address, _ in _members.decode(raw).members]
        if address in addresses:
            group = _group.decode(raw)
            yield from replace(group, members=(group.members[addresses.index(address)],)).entries()


def _read(decoder: "msgspec.msgpack.Decoder[T]", unpacked: bytes) -> T:
    try:
        return decoder.decode(unpacked)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DocumentInvalid(str(error)) from error


def _length(raw: Raw) -> int:
    """Return the number of items in an encoded MessagePack array or map, or 0 for any other type."""
    head = memoryview(raw)
    if 0x80 <= head[0] <= 0x9F:
        return head[0] & 0x0F
    return int.from_bytes(head[1 : 5 if head[0] & 1 else 3]) if 0xDC <= head[0] <= 0xDF else 0


def pack_policies(policies: bytes) -> bytes | None:
    """Compress the network policies for inclusion in this host's document. Return None if they are too large."""
    packed = zlib.compress(policies)
    return packed if len(policies) <= UNPACKED_BYTES_MAX and len(packed) <= POLICIES_BYTES_MAX else None


def pack_rest(policies: bytes, attachments: Mapping[str, bytes]) -> bytes:
    """Encode the network policies and attachments that follow the directory entries in a document.

    `policies` is empty or comes from `pack_policies`.
    """
    if not attachments:
        return policies
    return (policies or zlib.compress(b"")) + zlib.compress(_encoder.encode(attachments))


def fits_as_attachment(content: bytes) -> bool:
    """Return whether an attachment is small enough to leave room in a document for the names and labels of pods."""
    return len(content) <= UNPACKED_BYTES_MAX // 2 and len(zlib.compress(content)) <= ATTACHMENT_BYTES_MAX


def decode_attachment(content: bytes, name: str) -> bytes:
    """Return the named attachment of a document, or empty bytes if there is none.

    Raises DocumentInvalid if the document is malformed or exceeds a limit.
    """
    _, rest = _inflate(content)
    packed = _inflate(rest)[1] if rest else b""
    return _read(_attachments, _inflate(packed)[0]).get(name, b"") if packed else b""


def decode_policies(content: bytes) -> bytes:
    """Return the decompressed policies of a document, or empty bytes if there are none.

    Raises DocumentInvalid if the document is malformed or exceeds a limit.
    """
    _, packed = _inflate(content)
    return _inflate(packed)[0] if packed else b""


def _inflate(content: bytes) -> tuple[bytes, bytes]:
    """Decompress the first zlib stream in `content`, and return it together with the bytes that follow it."""
    inflater = zlib.decompressobj()
    try:
        unpacked = inflater.decompress(content, UNPACKED_BYTES_MAX)
    except zlib.error as error:
        raise DocumentInvalid(str(error)) from error
    if not inflater.eof:
        raise DocumentInvalid("it is truncated or too long")
    return unpacked, inflater.unused_data
