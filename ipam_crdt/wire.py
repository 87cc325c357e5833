"""The wire format of statements, rings for new peers, block requests and offers, and their responses.

A payload is one format byte followed by MessagePack that uses only arrays. Peer names are stored in a table, to which
blocks refer by index. Extra elements at the end of an array are ignored, so later releases can add fields. Decoding
invalid data raises `RemoteViolation` and no other exception.
"""

from collections.abc import Iterable
from enum import Enum
from typing import Annotated, TypeVar

import msgspec
from msgspec import Struct

import ipam_crdt.ring
from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.errors import RemoteViolation
from ipam_crdt.ring import DIVISIONS_MAX, RING_ID_BYTES, Ownership, OwnershipMap, Ring
from ipam_crdt.types import Owner, is_owner_name

RING_FORMAT, STATEMENT_FORMAT, MESSAGE_FORMAT = b"\x03", b"\x04", b"\x05"
"""The first byte of a payload, which identifies its format. The format byte of votes is defined in `votes.py`."""
PAYLOAD_BYTES_MAX = 2**20
"""Maximum size of a payload, equal to the size of one gossip frame."""
STATEMENT_BLOCKS_MAX = 512
"""Maximum number of blocks in a peer's ownership statement. A statement of that size takes about 8 KiB."""
DONOR_NAMES_MAX = 2**DIVISIONS_MAX
"""Maximum number of names that an encoded ring may use to list the former owners of its blocks. If there are more, each
block's most recent former owners are dropped, so that the ring fits in a gossip frame.
"""
SUCCESSORS_MAX = 3
GONE_MAX = 64
"""Maximum number of peers that one statement can list as having left or been removed from the mesh. A peer is dropped
from the list once it owns nothing.
"""
LEASE_S_MAX = 7 * 86_400
"""Longest lease that a peer may publish, which bounds how long a silent peer's addresses stay reserved."""
SECONDS_MAX = 2**40
"""Exclusive upper bound on the Unix timestamps in a payload. It also applies to the versions of blocks, which are
timestamps.
"""
REQUEST_NUMBERS = 2**48
"""Exclusive upper bound on the sequence numbers of requests for blocks. A peer starts from a random number, so that a
response to a request from an earlier run does not match a current request.
"""

_Address = Annotated[int, msgspec.Meta(ge=0, lt=2**ADDRESS_BITS)]
_Length = Annotated[int, msgspec.Meta(ge=0, le=ADDRESS_BITS)]
_Index = Annotated[int, msgspec.Meta(ge=0, lt=2**DIVISIONS_MAX)]
_Seconds = Annotated[int, msgspec.Meta(ge=0, lt=SECONDS_MAX)]
_Number = Annotated[int, msgspec.Meta(ge=0, lt=REQUEST_NUMBERS)]
_RingId = Annotated[bytes, msgspec.Meta(min_length=RING_ID_BYTES, max_length=RING_ID_BYTES)]


class Statement(Struct, frozen=True):
    """A peer's declaration of the blocks that it owns and has transferred. Gossip signs it, so it cannot be forged."""

    ring_id: bytes
    blocks: OwnershipMap
    """The blocks that the peer owns, and the blocks that it has transferred together with their next owners."""
    written_at: int
    """Unix time at which the statement was written, according to the clock with which its author measures leases
    (`clock.py`).
    """
    lease_s: int
    """How long the peer may be silent before others can reclaim its addresses."""
    successors: tuple[Owner, ...]
    """The peers that may reclaim the author's blocks when its lease expires."""
    gone: tuple[Owner, ...]
    """The peers that the author declares gone. The list includes the author itself if it has left the mesh."""
    are_non_members_gone: bool = False
    """True if the statement removes from the mesh every peer that cannot prove knowledge of the cluster secret. A flag
    is used instead of a list of names, because an attacker may have given addresses to thousands of Sybil hosts.
    """
    clock: tuple[int, int] | None = None
    """The publishing peer's wall clock in Unix seconds, and how many seconds that is ahead of the clock with which the
    peer measures leases (`clock.py`).

    None in a stored statement of release 0.1.0, which can outlast its author.
    """
    is_ephemeral: bool | None = None
    """True if the peer is gone as soon as its lease has expired (`ephemeral.py`).

    None in a stored statement of a release up to 0.5.0, whose author does not reclaim the blocks of ephemeral peers.
    """


class DenyReason(Enum):
    """Why a peer denies a request for a block."""

    FULL = "full"
    """The peer has no addresses to spare."""
    TAKEN = "taken"
    """The requested address is in use or reserved."""
    NOT_MINE = "not mine"
    """The requested address belongs to another peer."""


class Request(Struct, frozen=True, array_like=True, tag="request"):
    """A request for a block. The owner responds by publishing a new statement, or with a `Deny`."""

    ring_id: _RingId
    address: _Address | None
    """The specific address that is needed; None if any address of the subnet will do."""
    subnet_start: _Address
    subnet_length: _Length
    number: _Number
    """Request ID, echoed in the response so that a late response to an earlier request can be recognised."""
    is_offer: bool = False
    """True if the sender does not want a block, but is leaving the mesh and asks the recipient to take over its blocks.
    The response is `Accept` or `Deny`.
    """

    @classmethod
    def offer(cls, ring: Ring) -> "Request":
        """Return an offer of our blocks. The fields of a request are required, so they get placeholder values."""
        return cls(ring.ring_id, ring.universe.start, *ring.universe, 0, is_offer=True)

    @property
    def subnet(self) -> Block:
        """The subnet in which the requesting peer needs addresses."""
        return Block(self.subnet_start, self.subnet_length)


class Deny(Struct, frozen=True, array_like=True, tag="deny"):
    """The response of a peer that declines a request for a block or an offer of blocks."""

    ring_id: _RingId
    address: _Address | None
    """The address from the denied request."""
    reason: DenyReason
    number: _Number
    """The number of the denied request."""


class Accept(Struct, frozen=True, array_like=True, tag="accept"):
    """The response of a peer that accepts an offer of blocks."""

    ring_id: _RingId


Message = Request | Deny | Accept
Wire = TypeVar("Wire")


class _WireBlock(Struct, array_like=True, gc=False):
    start: _Address
    length: _Length
    version: _Seconds
    owner: _Index


class _WireDonors(Struct, array_like=True):
    names: Annotated[list[str], msgspec.Meta(max_length=ipam_crdt.ring.DONORS_MAX)]
    blocks: list[tuple[_Address, _Length]]
    """The blocks, as (start address, prefix length), that were formerly owned by the peers in `names`, in that order.
    """


class _WireRing(Struct, array_like=True):
    ring_id: bytes
    """The ring's ID; empty if the sender has no ring."""
    start: _Address
    length: _Length
    names: Annotated[list[str], msgspec.Meta(max_length=2**DIVISIONS_MAX)]
    blocks: Annotated[list[_WireBlock], msgspec.Meta(max_length=2**DIVISIONS_MAX)]
    donors: Annotated[list[_WireDonors], msgspec.Meta(max_length=2**DIVISIONS_MAX)] = []
    """The former owners of the ring's blocks, with one item for each group of blocks that has the same history. A ring
    that release 0.1.0 has stored lacks this field.
    """


class _WireHead(Struct, array_like=True):
    ring_id: _RingId
    written_at: _Seconds
    lease_s: Annotated[int, msgspec.Meta(ge=1, le=LEASE_S_MAX)]
    successors: Annotated[list[str], msgspec.Meta(max_length=SUCCESSORS_MAX)]
    gone: Annotated[list[str], msgspec.Meta(max_length=GONE_MAX)]


class _WireStatement(_WireHead):
    names: Annotated[list[str], msgspec.Meta(max_length=STATEMENT_BLOCKS_MAX)]
    blocks: Annotated[list[_WireBlock], msgspec.Meta(max_length=STATEMENT_BLOCKS_MAX)]
    are_non_members_gone: bool = False
    clock: tuple[_Seconds, Annotated[int, msgspec.Meta(gt=-SECONDS_MAX, lt=SECONDS_MAX)]] | None = None
    is_ephemeral: bool | None = None


_encoder = msgspec.msgpack.Encoder()
_ring_decoder = msgspec.msgpack.Decoder(_WireRing)
_head_decoder = msgspec.msgpack.Decoder(_WireHead)
_statement_decoder = msgspec.msgpack.Decoder(_WireStatement)
_message_decoder: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)


def encode_ring(ring: Ring | None, universe: Block) -> bytes:
    """Encode a ring for a new peer, or only the mesh's address range (`universe`) if there is no ring."""
    names, ownerships = ([], []) if ring is None else _to_wire(ring)
    wire = [] if ring is None else _donors_to_wire(ring)
    return RING_FORMAT + _encoder.encode(_WireRing(ring.ring_id if ring else b"", *universe, names, ownerships, wire))


def decode_ring(payload: bytes) -> tuple[Ring | None, Block]:
    """Decode a ring and its address range. The ring is None if the sender has none.

    Raises RemoteViolation if the payload is invalid.
    """
    wire = _decode(_ring_decoder, RING_FORMAT, payload)
    universe = Block(wire.start, wire.length)
    if not universe.is_aligned:
        raise RemoteViolation(f"address range with host bits: {wire.start}/{wire.length}")
    if not wire.ring_id:
        return None, universe
    if len(wire.ring_id) != RING_ID_BYTES:
        raise RemoteViolation(f"ring id of {len(wire.ring_id)} bytes")
    ownerships = _from_wire(wire.names, wire.blocks, universe)
    if sum(block.size for block, _ in ownerships) != universe.size:
        raise RemoteViolation("ring with gaps")
    return Ring(wire.ring_id, universe, ownerships, _donors_from_wire(wire.donors, universe)), universe


def encode_statement(statement: Statement) -> bytes:
    """Encode a statement for publication in our gossip record."""
    names, ownerships = _to_wire(statement.blocks)
    wire = _WireStatement(
        statement.ring_id,
        statement.written_at,
        statement.lease_s,
        [*statement.successors],
        [*statement.gone],
        names,
        ownerships,
        statement.are_non_members_gone,
        statement.clock,
        statement.is_ephemeral,
    )
    return STATEMENT_FORMAT + _encoder.encode(wire)


def decode_statement(payload: bytes, universe: Block) -> Statement:
    """Decode a statement. Raises RemoteViolation if it is malformed or has blocks outside `universe`."""
    wire = _decode(_statement_decoder, STATEMENT_FORMAT, payload)
    ownerships = OwnershipMap(_from_wire(wire.names, wire.blocks, universe))
    successors, gone = tuple(map(_owner, wire.successors)), tuple(map(_owner, wire.gone))
    return Statement(
        wire.ring_id,
        ownerships,
        wire.written_at,
        wire.lease_s,
        successors,
        gone,
        wire.are_non_members_gone,
        wire.clock,
        wire.is_ephemeral,
    )


def decode_head(payload: bytes) -> Statement:
    """Decode a statement quickly, skipping its blocks and successors. Raises RemoteViolation if it is malformed."""
    head = _decode(_head_decoder, STATEMENT_FORMAT, payload)
    return Statement(head.ring_id, OwnershipMap(), head.written_at, head.lease_s, (), tuple(map(_owner, head.gone)))


def encode_message(message: Message) -> bytes:
    """Encode a direct message to another peer."""
    return MESSAGE_FORMAT + _encoder.encode(message)


def decode_message(payload: bytes, universe: Block) -> Message:
    """Decode a direct message. Raises RemoteViolation if it is malformed or requests a subnet outside `universe`."""
    message = _decode(_message_decoder, MESSAGE_FORMAT, payload)
    if isinstance(message, Request) and not (message.subnet.is_aligned and universe.covers(message.subnet)):
        raise RemoteViolation(f"subnet outside of the range: {message.subnet_start}/{message.subnet_length}")
    return message


def _decode(decoder: msgspec.msgpack.Decoder[Wire], form: bytes, payload: bytes) -> Wire:
    if len(payload) > PAYLOAD_BYTES_MAX:
        raise RemoteViolation(f"payload of {len(payload)} bytes")
    if payload[:1] != form:
        raise RemoteViolation(f"format {payload[:1].hex() or 'missing'}, but this release expects {form.hex()}")
    try:
        return decoder.decode(memoryview(payload)[1:])
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise RemoteViolation(f"unreadable: {error}") from error


def _to_wire(ownerships: Iterable[tuple[Block, Ownership]]) -> tuple[list[str], list[_WireBlock]]:
    places: dict[str, int] = {}
    wire = [
        _WireBlock(*block, ownership.version, places.setdefault(ownership.owner, len(places)))
        for block, ownership in ownerships
    ]
    return [*places], wire


def _from_wire(names: list[str], wire: list[_WireBlock], universe: Block) -> list[tuple[Block, Ownership]]:
    """Decode a list of blocks, each with its owner and version.

    Raises RemoteViolation if a block is invalid, too small, out of order or overlapping.
    """
    owners = [_owner(name) for name in names]
    position, end, smallest = universe.start, universe.end, ipam_crdt.ring.smallest_length(universe)
    ownerships = []
    for item in wire:
        start, size = item.start, 1 << (ADDRESS_BITS - item.length)
        if item.length > smallest or start % size or not position <= start <= end - size:
            raise RemoteViolation(f"invalid block: {start}/{item.length}")
        if item.owner >= len(owners):
            raise RemoteViolation("block without an owner")
        ownerships.append((Block(start, item.length), Ownership(item.version, owners[item.owner])))
        position = start + size
    return ownerships


def _donors_to_wire(ring: Ring) -> list[_WireDonors]:
    distinct, depth = {donors for _, donors in ring.donors}, ipam_crdt.ring.DONORS_MAX
    while sum(map(len, distinct)) > DONOR_NAMES_MAX:
        depth -= 1
        distinct = {donors[:depth] for donors in distinct}
    blocks: dict[ipam_crdt.ring.Donors, list[tuple[int, int]]] = {}
    for block, donors in ring.donors:
        blocks.setdefault(donors[:depth], []).append(block)
    return [_WireDonors([*donors], received) for donors, received in blocks.items() if donors]


def _donors_from_wire(wire: list[_WireDonors], universe: Block) -> list[tuple[Block, ipam_crdt.ring.Donors]]:
    if sum(len(item.blocks) for item in wire) > 2**DIVISIONS_MAX:
        raise RemoteViolation("donors of too many blocks")
    named = [(tuple(map(_owner, item.names)), item.blocks) for item in wire]
    return sorted((_block(*block, universe), donors) for donors, blocks in named for block in blocks)


def _block(start: int, length: int, universe: Block) -> Block:
    block = Block(start, length)
    if not block.is_aligned or not universe.covers(block) or length > ipam_crdt.ring.smallest_length(universe):
        raise RemoteViolation(f"invalid block: {start}/{length}")
    return block


def _owner(name: str) -> Owner:
    if not is_owner_name(name):
        raise RemoteViolation("invalid host name")
    return Owner(name)
