"""A fast, deterministic signer without real keys. A signature is a hash of the public key and the message.

Tests can therefore forge signatures deliberately.
"""

from __future__ import annotations

import base64
import hashlib
from functools import lru_cache

from gossip import PeerName


@lru_cache(maxsize=4096)
def name_of(public_key: bytes) -> PeerName:
    """Return the name that belongs to a public key."""
    return PeerName(base64.b32encode(hashlib.sha256(public_key).digest()[:10]).decode().lower())


class FakeSigner:
    """A signing identity that is derived from a nickname."""

    def __init__(self, nickname: str) -> None:
        self.nickname = nickname
        self._public_key = hashlib.sha256(nickname.encode()).digest()
        self._name = name_of(self._public_key)

    @property
    def name(self) -> PeerName:
        return self._name

    @property
    def public_key(self) -> bytes:
        return self._public_key

    def sign(self, message: bytes) -> bytes:
        return hashlib.sha256(b"signed" + self._public_key + message).digest()


def fake_verify(name: PeerName, public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether a `FakeSigner` signature is valid and the name belongs to the key."""
    is_owner = name_of(public_key) == name
    return is_owner and hashlib.sha256(b"signed" + public_key + message).digest() == signature
