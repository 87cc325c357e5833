"""Defines the frames that are sent over a link, and encodes them as MessagePack.

Each frame is an array whose first element identifies its kind. A later release may append elements, which older
releases ignore. New kinds require a new wire version or feature, which both ends negotiate in `Hello`.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Annotated

import msgspec

from gossip.document import Document
from gossip.errors import RemoteViolation
from gossip.record import COUNT_MAX, Count, Name, Origin, PublicKeyBytes, Rank, Record, SignatureBytes
from gossip.types import Target

WIRE_OLDEST = 1
"""The oldest wire version that this release speaks."""

WIRE_NEWEST = 1
"""The newest wire version that this release speaks."""

FRAME_BYTES_MAX = 1024 * 1024
"""Maximum size of an encoded frame. It is ample for the address ring, which takes about 40 KiB for 1,000 peers
(`tests/bench/ipam.py`). Larger frames would delay heartbeats on a slow connection.
"""

PAYLOAD_BYTES_MAX = FRAME_BYTES_MAX - 4096
"""Maximum size of a channel payload. The rest of the frame is reserved for names, keys, signatures and future fields.
"""

RECORDS_MAX = 5 * 1024
"""Maximum number of peers whose records are stored, so that an attacker cannot exhaust our memory. It is enough for all
possible address owners (`weavemesh.mesh.control.membership`) plus joining peers.
"""

CHANNELS_MAX = 64
"""Maximum number of gossip topics (channels) whose hashes fit in one anti-entropy frame. This release uses fewer than
ten.
"""

MESH_CHANNEL = "mesh"
"""The channel for this package's own messages (`failure_detector.py`). The caller cannot register it."""

HOPS_MAX = 32
"""Maximum number of links that a unicast may cross. Typical routes have fewer than 10 hops, but a chain of hosts
without discovery may need more.
"""

REASON_CHARACTERS_MAX = 256
"""Maximum length of the human-readable reason in a Bye."""

REDIRECTS_MAX = 4
"""Maximum number of other peers' addresses that a peer at its link limit suggests instead of its own. Suggesting
several makes it likely that at least one will accept a link.
"""

ADDRESS_CHARACTERS_MAX = 300
"""Maximum length of an address: a host name of up to 253 characters (RFC 1035 section 2.3.4) plus the port."""

FEATURES_MAX = 64
"""Maximum number of features in a Hello, far more than will be needed before the next wire version."""

DOCUMENTS_FEATURE = "documents"
"""While 0.7.0 is adjacent, each Hello lists this feature, without which that release sends no documents."""

DIRECT_FEATURE = "direct"
"""Listed with the features in a Hello if the sender uses no proxy on this link, so that TCP acknowledgements come from
its own kernel.
"""

LONG_HEARTBEAT_FEATURE = "long-heartbeat"
"""While 0.7.0 is adjacent, this is listed with DIRECT_FEATURE, or that release would use the short heartbeat."""

Feature = Annotated[str, msgspec.Meta(max_length=32)]
Address = Annotated[Target, msgspec.Meta(min_length=1, max_length=ADDRESS_CHARACTERS_MAX)]
Channel = Annotated[str, msgspec.Meta(min_length=1, max_length=32)]
Payload = Annotated[bytes, msgspec.Meta(max_length=PAYLOAD_BYTES_MAX)]
Fingerprint = Annotated[bytes, msgspec.Meta(max_length=64)]


class Hello(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The first frame that each end sends on a link. It negotiates the wire version."""

    wire_oldest: Count
    wire_newest: Count
    epoch: Count
    serial: Count
    """Numbers the dials that the sender has made in its current run, so that both ends agree on the newer of two
    duplicate links. The accepting end sends 0.
    """
    features: Annotated[tuple[Feature, ...], msgspec.Meta(max_length=FEATURES_MAX)] = ()
    """The receiver ignores features that it does not know."""


class ByeCode(IntEnum):
    """Machine-readable reasons for closing a link. The receiver ignores codes that it does not know."""

    OTHER = 0
    """The link is closed for a reason that has no code of its own, such as a timeout or a protocol violation."""
    BUSY = 2
    """The sender cannot accept the link, and may suggest other addresses to dial."""
    SURPLUS = 3
    """The sender has enough links. As long as the sender is reachable through other peers, the receiver need not
    redial.
    """


class Bye(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """The last frame on a link, which explains why the link is being closed."""

    reason: Annotated[str, msgspec.Meta(max_length=REASON_CHARACTERS_MAX)]
    code: Count = ByeCode.OTHER.value
    """A `ByeCode` value. It is a plain integer so that codes from later releases can be decoded."""
    others: Annotated[tuple[Address, ...], msgspec.Meta(max_length=REDIRECTS_MAX)] = ()
    """Alternative addresses to dial. They are sent with the code BUSY."""


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """A heartbeat. The receiver replies with a Pong that carries the same number."""

    number: Count
    rtt_us: Count = 0
    """The round-trip time that the sender has measured, in microseconds, or 0 if unknown."""


class Pong(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The reply to a Ping."""

    number: Count


class ChannelDigest(msgspec.Struct, frozen=True, array_like=True):
    """A hash of the state that the sender holds for one gossip topic (a channel). Peers with the same state have the
    same hash.
    """

    channel: Channel
    digest: Fingerprint


class StateHash(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Starts an anti-entropy round. It carries hashes of the sender's records, of its documents, and of its state for
    each gossip topic.

    The receiver compares each hash with its own. It replies with a Digest if the records differ, a DocumentDigest if
    the documents differ, and a State for each topic that differs.
    """

    fingerprint: Fingerprint
    channels: Annotated[tuple[ChannelDigest, ...], msgspec.Meta(max_length=CHANNELS_MAX)]
    documents: Fingerprint = b""
    """The hash of the ranks of all the sender's documents (`document_sync.py`)."""


class DigestEntry(msgspec.Struct, frozen=True, array_like=True):
    """Identifies the version of a peer's record or document that the sender has."""

    origin: Origin
    epoch: Count
    version: Count
    tag: Annotated[bytes, msgspec.Meta(max_length=8)]

    @property
    def rank(self) -> Rank:
        """The rank of the record or document that this entry identifies."""
        return (self.epoch, self.version, self.tag)


class Digest(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """The ranks of all the sender's records. As in Scuttlebutt, the receiver replies with the Records that the sender
    lacks, and with a Request for the records that it lacks itself.
    """

    entries: Annotated[tuple[DigestEntry, ...], msgspec.Meta(max_length=RECORDS_MAX)]


class Request(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """A request for the records of the listed peers."""

    origins: Annotated[tuple[Origin, ...], msgspec.Meta(max_length=RECORDS_MAX)]


class Records(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """A batch of records, either pushed as updates or sent on request."""

    records: Annotated[tuple[Record, ...], msgspec.Meta(max_length=RECORDS_MAX)]


class State(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The sender's full state for one gossip topic (a channel). If `answer` is set, the receiver replies with its own
    state.
    """

    channel: Channel
    payload: Payload
    answer: bool


class News(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """A message that is broadcast to all neighbours on a gossip topic (a channel)."""

    channel: Channel
    payload: Payload


class Unicast(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """A signed message for a single peer. `hops` is not signed, because each peer on the route decrements it."""

    channel: Channel
    source: Name
    destination: Name
    hops: Annotated[int, msgspec.Meta(ge=0, le=HOPS_MAX)]
    epoch: Count
    sequence: Count
    public_key: PublicKeyBytes
    payload: Payload
    signature: SignatureBytes


class DocumentDigest(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Announces the ranks of documents that the sender has."""

    entries: Annotated[tuple[DigestEntry, ...], msgspec.Meta(max_length=RECORDS_MAX)]
    is_complete: bool
    """True if the entries cover all the sender's documents. The receiver then announces the documents that the sender
    lacks.
    """


class DocumentRequest(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """A request for the documents of the listed peers."""

    origins: Annotated[tuple[Origin, ...], msgspec.Meta(max_length=RECORDS_MAX)]


class Documents(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """A batch of documents, sent in reply to a DocumentRequest."""

    documents: Annotated[tuple[Document, ...], msgspec.Meta(max_length=RECORDS_MAX)]


DocumentFrame = DocumentDigest | DocumentRequest | Documents
"""The frames that replicate documents."""

EstablishedFrame = Ping | Pong | StateHash | Digest | Request | Records | State | News | Unicast | DocumentFrame
"""The frames that are valid only on an established link, that is, after the Hello."""

Frame = Hello | Bye | EstablishedFrame

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Frame] = msgspec.msgpack.Decoder(Frame)


def encode(frame: Frame) -> bytes:
    """Encode a frame. The caller must ensure that the result does not exceed FRAME_BYTES_MAX."""
    encoded = _encoder.encode(frame)
    assert len(encoded) <= FRAME_BYTES_MAX, f"{type(frame).__name__} of {len(encoded)} bytes"
    return encoded


def decode(encoded: bytes) -> Frame:
    """Decode a frame. Raises RemoteViolation if it is too long or malformed, and never raises anything else."""
    if len(encoded) > FRAME_BYTES_MAX:
        raise RemoteViolation("frame too long", f"{len(encoded)} bytes")
    try:
        return _decoder.decode(encoded)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise RemoteViolation("unreadable frame", str(error)) from error


def is_link_control(encoded: bytes) -> bool:
    """Return whether a frame is a Hello, Bye, Ping or Pong, by inspecting only its array header and its tag.

    >>> is_link_control(encode(Ping(7))), is_link_control(encode(Request(())))
    (True, False)
    """
    return b"\x90" <= encoded[:1] <= b"\x9f" and encoded[1:2] <= b"\x03"


def bye(reason: str, code: ByeCode = ByeCode.OTHER, others: tuple[Target, ...] = ()) -> Bye:
    """Return a Bye, with `reason` and `others` truncated to the limits of the wire format."""
    named = tuple(address for address in others if 0 < len(address) <= ADDRESS_CHARACTERS_MAX)
    return Bye(reason[:REASON_CHARACTERS_MAX], code.value, named[:REDIRECTS_MAX])


assert COUNT_MAX < 2**63
