"""Wire format of connectivity checks and their responses. This module does no I/O.

These packets travel between the UDP ports of WireGuard devices. WireGuard ignores them, because its own messages begin
with a little-endian type from 1 to 4. Checks and responses have the same length, so they cannot be used for
amplification. Their MAC keeps out strangers, but any member can derive its key. They are not encrypted, so an
eavesdropper sees the peers' names.
"""

import hashlib
import hmac
import struct
from ipaddress import IPv6Address
from typing import Final

from msgspec import Struct

from gossip import PeerName
from weavemesh.base.types import Endpoint, IPAddress, PresharedKey

MAGIC: Final = b"WMK1"
NAME_BYTES: Final = 16
CHECK_BYTES: Final = 96

_BODY = struct.Struct(">4sBB16s16s16sQ16sH")
"""Packet layout: magic, type, flags, sender, receiver, `allocate_for`, nonce, observed address, observed port."""
_MAC_BYTES = 16
_CHECK = 0
_ANSWER = 1
_USES_RELAY = 1
_BOTH_ALLOCATED = 2
_OTHER_USES_RELAY = 4
_REFUSED = 8
_OTHER_USES_STREAM = 16
_NO_PEER = bytes(NAME_BYTES)
_NO_ADDRESS = bytes(16)


class CheckKey(Struct, frozen=True):
    """The MAC key that authenticates connectivity checks between two peers. Its `repr` is redacted."""

    raw: bytes

    def __repr__(self) -> str:
        return "CheckKey(redacted)"

    @classmethod
    def of(cls, secret: PresharedKey) -> "CheckKey":
        """Derive the MAC key from the preshared key of the tunnel between the two peers."""
        return cls(hashlib.blake2s(bytes(secret), digest_size=32, person=b"wm-knock").digest())


class CheckMessage(Struct, frozen=True, kw_only=True):
    """A connectivity check or the response to a check."""

    sender: PeerName
    receiver: PeerName
    nonce: int
    allocate_for: PeerName | None = None
    uses_relay: bool = False
    observed_endpoint: Endpoint | None = None
    """In a response, the source endpoint of the check as the responder saw it. None in a check."""
    both_allocated: bool = False
    other_uses_relay: bool = False
    refused: bool = False
    other_uses_stream: bool = False

    def encode(self, key: CheckKey) -> bytes:
        """Serialize the message and append its MAC. The result is always CHECK_BYTES long."""
        is_set = {
            _USES_RELAY: self.uses_relay,
            _BOTH_ALLOCATED: self.both_allocated,
            _OTHER_USES_RELAY: self.other_uses_relay,
            _REFUSED: self.refused,
            _OTHER_USES_STREAM: self.other_uses_stream,
        }
        flags = sum(flag for flag in is_set if is_set[flag])
        body = _BODY.pack(
            MAGIC,
            _CHECK if self.observed_endpoint is None else _ANSWER,
            flags,
            self.sender.encode("ascii"),
            self.receiver.encode("ascii"),
            _NO_PEER if self.allocate_for is None else self.allocate_for.encode("ascii"),
            self.nonce,
            _NO_ADDRESS if self.observed_endpoint is None else _packed(self.observed_endpoint.address),
            0 if self.observed_endpoint is None else self.observed_endpoint.port,
        )
        return body + _mac(key, body)


def sender_of(content: bytes) -> PeerName | None:
    """Return the sender named in a packet without authenticating it, or None if the packet is not a check message."""
    if len(content) != CHECK_BYTES or not content.startswith(MAGIC):
        return None
    return _name(_BODY.unpack_from(content)[3])


def decode(content: bytes, key: CheckKey) -> CheckMessage | None:
    """Verify and parse a packet. Return None if it is malformed or was not authenticated with `key`."""
    if len(content) != CHECK_BYTES:
        return None
    body = content[: _BODY.size]
    mac = content[_BODY.size :]
    if not hmac.compare_digest(_mac(key, body), mac):
        return None
    magic, kind, flags, sender, receiver, allocate_for, nonce, address, port = _BODY.unpack(body)
    sender_name = _name(sender)
    receiver_name = _name(receiver)
    if magic != MAGIC or sender_name is None or receiver_name is None:
        return None
    if kind == _ANSWER and port == 0:
        return None
    return CheckMessage(
        sender=sender_name,
        receiver=receiver_name,
        nonce=nonce,
        allocate_for=None if allocate_for == _NO_PEER else _name(allocate_for),
        uses_relay=bool(flags & _USES_RELAY),
        observed_endpoint=Endpoint(_unpacked(address), port) if kind == _ANSWER else None,
        both_allocated=bool(flags & _BOTH_ALLOCATED),
        other_uses_relay=bool(flags & _OTHER_USES_RELAY),
        refused=bool(flags & _REFUSED),
        other_uses_stream=bool(flags & _OTHER_USES_STREAM),
    )


def _mac(key: CheckKey, body: bytes) -> bytes:
    return hashlib.blake2s(body, key=key.raw, digest_size=_MAC_BYTES).digest()


def _name(raw: bytes) -> PeerName | None:
    text = raw.rstrip(b"\0")
    return PeerName(text.decode("ascii")) if text and text.isascii() and text.isalnum() else None


def _packed(address: IPAddress) -> bytes:
    return address.packed if address.version == 6 else bytes(10) + b"\xff\xff" + address.packed


def _unpacked(raw: bytes) -> IPAddress:
    address = IPv6Address(raw)
    return address.ipv4_mapped or address
