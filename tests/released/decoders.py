"""Reads the messages of agents and commands. With the source of a release, it shows what that one reads.

As a program, it takes JSON with the bytes of samples by name, and prints what it has read.
"""

import json
import sys
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from functools import cache
from typing import Any

import msgspec

from gossip import document, failure_detector, record, wire
from ipam_crdt import votes
from ipam_crdt import wire as ring_wire
from ipam_crdt.block import Block
from weavemesh.access.admin.revision import Revision
from weavemesh.access.invitations import token
from weavemesh.base.declarations import declared
from weavemesh.base.request import Request
from weavemesh.base.types import PresharedKey
from weavemesh.containers.cni import frame as cni
from weavemesh.containers.multicast import model as multicast
from weavemesh.credentials.identity import verify
from weavemesh.mesh.connectivity.datagrams import check_packet
from weavemesh.mesh.connectivity.finding import signaling
from weavemesh.mesh.connectivity.probing import probe_service
from weavemesh.mesh.control.transport import framing
from weavemesh.mesh.directory import document as directory
from weavemesh.mesh.peers.summary import Summary
from weavemesh.operations.check import messages as check
from weavemesh.operations.status.requests import ALL_FIELDS, STATUS

UNIVERSE = Block(0x0A200000, 12)
KEY = check_packet.CheckKey.of(PresharedKey(bytes(32)))
INVITATION = token.Invitation(bytes(32), "fingerprint", ("192.0.2.1:6783",))


def _record(content: bytes) -> object:
    read = msgspec.msgpack.decode(content, type=record.Record)
    return read, record.open_body(read), record.is_authentic(read, verify)


def _document(content: bytes) -> object:
    read = msgspec.msgpack.decode(content, type=document.Document)
    return read, document.is_authentic(read, verify)


def _revision(content: bytes) -> object:
    read = Revision.decode(content)
    return read, read.tag, read.content(), read.is_authentic()


def _signal(content: bytes) -> object:
    """The recordings have a signal with its flags packed into its values, as on the wire."""
    read = plain(signaling.decode_signal(content))
    has_loss = "loss" in msgspec.msgpack.decode(content)
    share = read["heavy_loss"]["share"] if read["heavy_loss"] else 0.0
    return read | {
        "relays": [[name, 10 * distance["stream_legs"] + distance["rtt_s"]] for name, distance in read["relays"]],
        "loss": share if has_loss else None,
        "carrier": (read["path_label"] or "") if read["needs_trials"] else None,
    }


DECODERS: Mapping[str, Callable[[bytes], object]] = {
    "frame": wire.decode,
    "record": _record,
    "document": _document,
    "summary": Summary.decode,
    "directory": lambda content: (directory.decode(content), directory.decode_policies(content)),
    "groups": lambda content: multicast.decode(directory.decode_attachment(content, multicast.ATTACHMENT)),
    "services": directory.checked_groups,
    "revision": _revision,
    "grant": lambda content: token.decode_answer(INVITATION.unseal(content)),
    "neighbour": failure_detector._decoder.decode,
    "ring": ring_wire.decode_ring,
    "donors": lambda content: ring_wire.decode_ring(content)[0].donors,
    "statement": lambda content: ring_wire.decode_statement(content, UNIVERSE),
    "block": lambda content: ring_wire.decode_message(content, UNIVERSE),
    "votes": votes.decode_votes,
    "signal": _signal,
    "check": lambda content: check_packet.decode(content, KEY),
    "probe": probe_service.encode_padded_response,
    "answer-to-probe": probe_service.answered_nonce,
    "link": framing.decode_message,
    "pod": check.decode,
    "cni": lambda content: cni.decode_request(content, []),
}
"""By the first word of a sample's name."""


@cache
def requests() -> dict[str, tuple[Any, Any]]:
    """For each method and path, the types of the request's body and of the answer."""
    declarations = declared(Request, module="requests")
    # Other services add their fields to the status.
    added = [
        request.answer
        for request in declarations
        if request.path == STATUS.path and request.answer not in (STATUS.answer, ALL_FIELDS.answer)
    ]
    fields = (field for part in added for field in msgspec.structs.fields(part))
    more = [(field.name, field.type, field.default) for field in fields if not hasattr(STATUS.answer, field.name)]
    whole = msgspec.defstruct("Status", more, bases=(STATUS.answer,), kw_only=True, frozen=True)
    return {
        f"{request.method} {request.path}": (None if request.method == "GET" else request.content, request.answer)
        for request in (*declarations, msgspec.structs.replace(STATUS, answer=whole))
    }


def read(name: str, content: bytes) -> Any:
    """What the decoder reads in a sample, as JSON."""
    kind, _, operation = name.partition(" ")
    if kind.startswith("api-"):
        request, answer = requests()[operation]
        return plain(msgspec.json.decode(content, type=request if kind == "api-request" else answer))
    return plain(DECODERS[kind](content))


def _by_engine(description: dict[str, Any] | None) -> dict[str, Any]:
    """The recordings have a container's description in one of two fields, as in the state file."""
    if description and description["program"] != "docker":
        return {"docker": None, "engine": description | {"other_networks": description["unfiltered"]}}
    return {"docker": description, "engine": None}


def plain(value: Any) -> Any:
    """A value with the names of its fields, and bytes as hexadecimal digits."""
    if isinstance(value, msgspec.Struct):
        fields = {name: plain(getattr(value, name)) for name in value.__struct_fields__}
        return fields | _by_engine(fields["description"]) if {"description", "address"} <= fields.keys() else fields
    if isinstance(value, Mapping):
        return {str(name): plain(below) for name, below in value.items()}
    if isinstance(value, bytes | msgspec.Raw):
        return bytes(value).hex()
    if value is None or isinstance(value, str | int | float):
        return value
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, set | frozenset):  # its order changes with each process
        return sorted(map(plain, value), key=json.dumps)
    return [plain(below) for below in value] if isinstance(value, Iterable) else str(value)


if __name__ == "__main__":
    given = json.load(sys.stdin)
    json.dump({"source": wire.__file__} | {name: read(name, bytes.fromhex(given[name])) for name in given}, sys.stdout)
