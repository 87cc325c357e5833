"""Encodes and decodes the state file that stores this host's own directory entries. This module does no I/O."""

from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import asdict, replace

from weavemesh.base import state_files
from weavemesh.mesh.directory.model import FIRST_MAX, Description, Entry, NamedPort, split_labels


class _Rest(msgspec.Struct, frozen=True):
    """The fields of a stored entry that `Entry` does not have."""

    more_labels: Mapping[str, str] = {}
    """The labels beyond FIRST_MAX."""
    more_ports: tuple[NamedPort, ...] = ()
    docker: dict[str, Any] | None = None
    """The description, where releases up to 0.7.0 have it for a container of Docker."""
    engine: dict[str, Any] | None = None
    """The description, where those releases have it for any other container."""

    def description(self, ident: str) -> Description | None:
        """Return the description, with the facts that those releases did not store."""
        if self.docker is not None:
            implied = {"program": "docker", "engine_forwards_ports": True, "has_resolver": True}
            return msgspec.convert(implied | self.docker, Description)
        if self.engine is not None:
            container_id = ident.partition("/")[2].partition("/")[0]
            fields = {"id": container_id, "unfiltered": self.engine.get("other_networks", ())}
            return msgspec.convert(fields | self.engine, Description)
        return None


def encode(entries: Mapping[str, Entry]) -> bytes:
    """Return the content of the state file for these entries, which are keyed by ident."""
    return state_files.NAMES.encode({ident: _split(entry) for ident, entry in entries.items()}, enc_hook=int)


def _split(entry: Entry) -> object:
    labels, more_labels = split_labels(entry.labels)
    fields = asdict(entry) | {"labels": labels, "ports": entry.ports[:FIRST_MAX]}
    if more_labels or len(entry.ports) > FIRST_MAX:
        fields |= {"more_labels": more_labels, "more_ports": entry.ports[FIRST_MAX:]}
    # While 0.7.0 is adjacent, a description is stored where that release looks for it. It ignores the new fields.
    del fields["description"]
    if entry.description:
        description = replace(entry.description, neighbors=None)
        if description.program == "docker":
            fields["docker"] = description
        else:
            fields["engine"] = asdict(description) | {"other_networks": description.unfiltered}
    return fields


def decode(content: bytes) -> dict[str, Entry]:
    """Return the entries in the state file by ident. Raises msgspec.DecodeError if the content is malformed."""
    entries = state_files.NAMES.decode(content, dict[str, Entry], dec_hook=lambda kind, value: kind(value))
    for ident, rest in state_files.NAMES.decode(content, dict[str, _Rest]).items():
        first = entries[ident]
        entries[ident] = replace(
            first,
            labels={**first.labels, **rest.more_labels},
            ports=first.ports + rest.more_ports,
            description=first.description or rest.description(ident),
        )
    return entries
