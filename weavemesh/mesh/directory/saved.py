"""Encodes and decodes the state file that stores this host's own directory entries. This module does no I/O."""

from collections.abc import Mapping

import msgspec
from msgspec.structs import asdict, replace

from weavemesh.base import state_files
from weavemesh.mesh.directory.model import FIRST_MAX, Entry, NamedPort, split_labels


class _Overflow(msgspec.Struct, frozen=True):
    """The labels and ports of a pod or container beyond FIRST_MAX, which the state file has in separate fields."""

    more_labels: Mapping[str, str] = {}
    more_ports: tuple[NamedPort, ...] = ()


def encode(entries: Mapping[str, Entry]) -> bytes:
    """Return the content of the state file for these entries, which are keyed by ident."""
    return state_files.NAMES.encode({ident: _split(entry) for ident, entry in entries.items()}, enc_hook=int)


def _split(entry: Entry) -> object:
    labels, more_labels = split_labels(entry.labels)
    if not more_labels and len(entry.ports) <= FIRST_MAX:
        return entry
    first = replace(entry, labels=labels, ports=entry.ports[:FIRST_MAX])
    return asdict(first) | asdict(_Overflow(more_labels, entry.ports[FIRST_MAX:]))


def decode(content: bytes) -> dict[str, Entry]:
    """Return the entries in the state file by ident. Raises msgspec.DecodeError if the content is malformed."""
    entries = state_files.NAMES.decode(content, dict[str, Entry], dec_hook=lambda kind, value: kind(value))
    for ident, rest in state_files.NAMES.decode(content, dict[str, _Overflow]).items():
        first = entries[ident]
        entries[ident] = replace(
            first, labels={**first.labels, **rest.more_labels}, ports=first.ports + rest.more_ports
        )
    return entries
