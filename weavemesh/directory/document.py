"""The document that each host publishes, as bytes: its entries in MessagePack, deflated. Pure.

Entries that differ only in name and address are one group, because the pods of a deployment share their labels.

The network policies that were applied on the host follow as a second deflated part. Only hosts that obey them read it.
"""

import zlib
from bisect import bisect_left
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address
from typing import Annotated, Final, Self, cast

import msgspec
from msgspec import Meta, Struct

from gossip import DOCUMENT_BYTES_MAX
from weavemesh.directory.model import FIRST_MAX, KINDS, Entry, Kind, Labels, Name, Namespace, Ports, split_labels

ENTRIES_MAX: Final = 1024
"""For each host. Kubernetes recommends at most 110 pods on a node."""
DETAILS_MAX: Final = 128 * ENTRIES_MAX
"""The labels and ports of all entries together. A group has them once, but other hosts work on them for each member."""
UNPACKED_BYTES_MAX: Final = 256 * 1024
"""A usual document inflates to some 100 bytes for each pod. All other hosts keep the entries in memory."""
POLICIES_BYTES_MAX: Final = 24 * 1024
"""Deflated. The entries need the rest of the document. These are some hundred policies."""

_Address = Annotated[int, Meta(ge=0, le=2**32 - 1)]


class DocumentInvalid(ValueError):
    """The bytes are no document, or exceed a limit."""


class _Group(Struct, frozen=True, array_like=True):
    kind: str
    """Later releases may have more kinds."""
    namespace: Namespace
    labels: Annotated[Labels, Meta(max_length=FIRST_MAX)]
    ports: Annotated[Ports, Meta(max_length=FIRST_MAX)]
    members: tuple[tuple[_Address, Name], ...]
    more_labels: Labels = {}
    """Release 0.1.0 ignores this field and the next ones."""
    more_ports: Ports = ()
    is_described: bool = True
    has_ipv6: bool = True

    @classmethod
    def of(cls, entry: Entry, members: Sequence[tuple[int, str]] = ()) -> Self:
        """The group of these members, which are like this entry."""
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

    def entries(self) -> Iterator[Entry]:
        """Nothing if this release does not know the kind."""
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


_encoder = msgspec.msgpack.Encoder(order="deterministic")
_decoder = msgspec.msgpack.Decoder(tuple[_Group, ...])


def encode(entries: Sequence[Entry], policies: bytes = b"") -> tuple[bytes, int]:
    """The document, and the number of entries in it. If not all fit, those with the longest labels are left out.

    No entry is published in part: policies would misjudge it. `policies` comes from `pack_policies`.
    """
    if content := _fitting(entries, policies):
        return content, len(entries)
    by_size = sorted(entries, key=lambda entry: len(_encoder.encode((entry.labels, entry.ports))))
    count = bisect_left(range(len(entries)), True, key=lambda last: not _fitting(by_size[: last + 1], policies))
    return _fitting(by_size[:count], policies), count


def _fitting(entries: Sequence[Entry], policies: bytes) -> bytes:
    """The document with all these entries. Empty if it would exceed a limit."""
    if len(entries) > ENTRIES_MAX or _details(entries) > DETAILS_MAX:
        return b""
    groups: dict[bytes, tuple[Entry, list[tuple[int, str]]]] = {}
    for entry in entries:
        groups.setdefault(_encoder.encode(_Group.of(entry)), (entry, []))[1].append((int(entry.address), entry.name))
    unpacked = _encoder.encode([_Group.of(entry, members) for entry, members in groups.values()])
    if len(unpacked) > UNPACKED_BYTES_MAX:
        return b""
    content = zlib.compress(unpacked) + policies
    return content if len(content) <= DOCUMENT_BYTES_MAX else b""


def _details(entries: Sequence[Entry]) -> int:
    return sum(len(entry.labels) + len(entry.ports) for entry in entries)


def decode(content: bytes) -> tuple[Entry, ...]:
    """The entries of a document. Those of a kind that this release does not know are left out. DocumentInvalid."""
    unpacked, _ = _inflate(content)
    try:
        groups = _decoder.decode(unpacked)
    except msgspec.DecodeError as error:
        raise DocumentInvalid(str(error)) from error
    if sum(len(group.members) for group in groups) > ENTRIES_MAX:
        raise DocumentInvalid(f"it has more than {ENTRIES_MAX} entries")
    entries = tuple(entry for group in groups for entry in group.entries())
    if _details(entries) > DETAILS_MAX:
        raise DocumentInvalid(f"it has more than {DETAILS_MAX} labels and ports")
    return entries


def pack_policies(policies: bytes) -> bytes | None:
    """The second part of a document. None if it would be too long."""
    packed = zlib.compress(policies)
    return packed if len(policies) <= UNPACKED_BYTES_MAX and len(packed) <= POLICIES_BYTES_MAX else None


def decode_policies(content: bytes) -> bytes:
    """What `pack_policies` has packed into a document; empty if there is none. DocumentInvalid."""
    _, packed = _inflate(content)
    return _inflate(packed)[0] if packed else b""


def _inflate(content: bytes) -> tuple[bytes, bytes]:
    """The first part, inflated, and the rest."""
    inflater = zlib.decompressobj()
    try:
        unpacked = inflater.decompress(content, UNPACKED_BYTES_MAX)
    except zlib.error as error:
        raise DocumentInvalid(str(error)) from error
    if not inflater.eof:
        raise DocumentInvalid("it is cut off or too long")
    return unpacked, inflater.unused_data
