"""This peer's keys: an Ed25519 identity key, whose hash is the peer's name, and a WireGuard key.

The identity key is created once, whereas the WireGuard key can be rotated. This module also implements `gossip.Signer`
and `gossip.Verify`, which sign our records and verify those of other peers.

A WireGuard key (X25519) cannot sign, so it offers no proof of possession, and a peer could claim another peer's key.
The WireGuard key is therefore derived from a second Ed25519 key. Each peer signs its own name with that key, and
publishes the signature and the Ed25519 public key. Other peers convert the Ed25519 public key to the WireGuard public
key, which is possible because the two curves are birationally equivalent (RFC 7748, §4.1). See
docs/internals/decisions/0024-wireguard-keys-from-ed25519.md.
"""

import binascii
import hashlib
import re
import socket
from base64 import b32encode, b64decode, b64encode
from functools import lru_cache
from pathlib import Path
from typing import Final, Self

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from gossip import PeerName
from weavemesh.base import state_files, user_text
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import SealBroken, SealTooNew, read_or_set_aside, read_with, write_file
from weavemesh.base.state_file import StateFile
from weavemesh.base.types import PrivateKey, PublicKey
from weavemesh.credentials.codes import KEY_DAMAGED

SIGNATURE_DOMAIN: Final = b"weavemesh/1 signed record\x00"
"""Domain separator prepended to every signed record, so that signatures made for other purposes are not accepted."""
WIREGUARD_DOMAIN: Final = b"weavemesh/1 wireguard key\x00"
WIREGUARD_PROOF_BYTES: Final = 32 + 64
"""Length of the proof that a peer owns its WireGuard key: an Ed25519 public key followed by a signature."""
KEY_CACHE_SIZE: Final = 2048
"""Number of peers' WireGuard keys to cache. Every status report needs all of them, and verifying that a peer owns its
key takes 0.2 ms.
"""
_NAME_BYTES: Final = 10
"""Length of a peer name: 80 bits, or 16 base32 characters. Finding a second key for a name takes 2^80 attempts."""
_FIELD: Final = 2**255 - 19
"""The prime of the field over which both Curve25519 and Ed25519 are defined."""
_LOW_ORDER: Final = (
    0,
    1,
    325606250916557431795983626356110631294008115727848805560023387167927233504,
    39382357235489614581723060781553021112529911719440698176882885853963445705823,
)
"""The u-coordinates of the points of order 2, 4 and 8, for which anyone can forge signatures. The neutral point has no
u-coordinate.
"""


def name_of(public_key: bytes) -> PeerName:
    """Return the name of the peer that has this Ed25519 public key (32 raw bytes)."""
    return PeerName(b32encode(hashlib.sha256(public_key).digest()[:_NAME_BYTES]).decode().lower())


def verify(name: PeerName, public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether the peer signed the message. The key must match the name, and the signature must match the key."""
    try:
        if name_of(public_key) != name:
            return False
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, SIGNATURE_DOMAIN + message)
    except (InvalidSignature, ValueError):
        return False
    return True


@lru_cache(maxsize=KEY_CACHE_SIZE)
def wireguard_key_of(name: PeerName, proof: bytes) -> PublicKey | None:
    """Return a peer's WireGuard public key, or None if `proof` does not show that the peer owns the key.

    `proof` is the Ed25519 form of the key, followed by that key's signature over the peer's name.
    """
    public, signature = proof[:32], proof[32:]
    try:
        Ed25519PublicKey.from_public_bytes(public).verify(signature, WIREGUARD_DOMAIN + name.encode())
        return _wireguard_public(public)
    except (InvalidSignature, ValueError):
        return None


class Identity:
    """This peer's keys. The class implements `gossip.Signer`, and its repr never shows private keys."""

    wireguard_key: PrivateKey
    wireguard_public_key: PublicKey
    wireguard_proof: bytes
    """Proof that this peer owns its WireGuard key. Other peers verify it and extract the key with `wireguard_key_of`.
    """

    def __init__(self, *, identity_key: Ed25519PrivateKey, wireguard_seed: bytes, nickname: str) -> None:
        """Create an identity from its keys. `wireguard_seed` is an Ed25519 private key of 32 raw bytes."""
        self._identity_key = identity_key
        self._public_key = identity_key.public_key().public_bytes_raw()
        self._name = name_of(self._public_key)
        self._use_wireguard_key(wireguard_seed)
        self.nickname = nickname
        """The peer's display name, which is the host name unless the user has chosen another."""

    def __repr__(self) -> str:
        return f"Identity({self._name}, {self.nickname!r})"

    @classmethod
    def generate(cls, *, nickname: str | None = None) -> Self:
        """Generate a new identity without writing it to disk."""
        return cls(
            identity_key=Ed25519PrivateKey.generate(),
            wireguard_seed=_new_key(),
            nickname=_nickname(nickname),
        )

    @classmethod
    def load_or_create(cls, folder: Path, *, nickname: str | None = None) -> Self:
        """Load the identity from a directory, first creating and persisting any missing key.

        The caller must hold the lock on the directory. Raises UserError if the identity key is damaged beyond repair,
        or if a key is readable by other users or cannot be written.
        """
        identity_key = _load_or_create(folder, state_files.IDENTITY_KEY, kind="identity")
        return cls(
            identity_key=Ed25519PrivateKey.from_private_bytes(identity_key),
            wireguard_seed=_load_or_create(folder, state_files.WIREGUARD_KEY, kind="wireguard"),
            nickname=_nickname(nickname),
        )

    def check_stored(self, folder: Path) -> None:
        """Raise UserError unless `load_or_create` would return this identity key. Nothing is changed."""
        path = state_files.IDENTITY_KEY.path(folder)
        stored = _load(folder, state_files.IDENTITY_KEY, kind="identity", repair=False)
        if stored != self._identity_key.private_bytes_raw():
            state = "is missing, and there is no usable copy" if stored is None else "belongs to another host"
            raise _unusable_key(f"the identity key in {path} {state}")

    def renew_wireguard_key(self, folder: Path) -> None:
        """Generate a new WireGuard key, persist it, and start using it. Raises UserError if it cannot be written."""
        seed = _new_key()
        write_file(folder, state_files.WIREGUARD_KEY, _render("wireguard", seed))
        self._use_wireguard_key(seed)

    def _use_wireguard_key(self, seed: bytes) -> None:
        key = Ed25519PrivateKey.from_private_bytes(seed)
        public = key.public_key().public_bytes_raw()
        self.wireguard_key = _wireguard_private(seed)
        self.wireguard_public_key = _wireguard_public(public)
        self.wireguard_proof = public + key.sign(WIREGUARD_DOMAIN + self._name.encode())

    @property
    def name(self) -> PeerName:
        return self._name

    @property
    def public_key(self) -> bytes:
        """The public identity key, as 32 raw bytes."""
        return self._public_key

    @property
    def tls_key(self) -> Ed25519PrivateKey:
        """The private identity key. Use it only for the TLS handshake of control links."""
        return self._identity_key

    def sign(self, message: bytes) -> bytes:
        """Return a 64-byte signature that `verify` accepts for this message and this peer's name."""
        return self._identity_key.sign(SIGNATURE_DOMAIN + message)


def _new_key() -> bytes:
    return Ed25519PrivateKey.generate().private_bytes_raw()


def _wireguard_private(seed: bytes) -> PrivateKey:
    """Return the scalar of an Ed25519 key (RFC 8032, §5.1.5), clamped in the same way as by a WireGuard device."""
    scalar = hashlib.sha512(seed).digest()[:32]
    return PrivateKey(bytes([scalar[0] & 248]) + scalar[1:31] + bytes([scalar[31] & 127 | 64]))


def _wireguard_public(public: bytes) -> PublicKey:
    """Convert an Ed25519 public key to X25519 with u = (1 + y) / (1 - y). Raises ValueError if it has low order.

    This does not check that the point is on the curve; verifying a signature does.
    """
    y = int.from_bytes(public, "little") & (2**255 - 1)
    u = (1 + y) * pow(1 - y, -1, _FIELD) % _FIELD
    if u in _LOW_ORDER:
        raise ValueError("the point has low order")
    return PublicKey(u.to_bytes(32, "little"))


def _nickname(given: str | None) -> str:
    return given or socket.gethostname() or "unnamed"


def _load_or_create(folder: Path, file: StateFile, *, kind: str) -> bytes:
    """Return the private key stored in `file`, creating it if it does not exist."""
    known = _load(folder, file, kind=kind, repair=True)
    if known is None:
        known = _new_key()
        write_file(folder, file, _render(kind, known))
    return known


def _load(folder: Path, file: StateFile, *, kind: str, repair: bool) -> bytes | None:
    """Return the private key stored in `file`, or None if there is none.

    A damaged WireGuard key counts as missing. A damaged identity key raises UserError instead, because with
    a new identity this host would lose its addresses.
    """

    def decode(content: bytes) -> bytes:
        if (head := re.match(rb"weavemesh \w+ key (\d{1,9})\s", content)) and int(head[1]) > 1:
            raise SealTooNew(f"format {int(head[1])}")
        if (private := _parse(kind, content)) is None:
            raise SealBroken("it is not a key" if content.strip() else "it is empty")
        return private

    try:
        if kind == "identity":
            return read_with(folder, file, decode, repair=repair)
        return read_or_set_aside(folder, file, decode)
    except SealBroken as error:
        path = file.path(folder)
        raise _unusable_key(f"the {kind} key in {path} is damaged ({error}), and there is no usable copy") from error


def _unusable_key(sentence: str) -> UserError:
    return UserError(
        sentence,
        remedy="restore it from a backup, or run `weavemesh reset` and then `weavemesh up HOST` to join as a new "
        "host; there, `weavemesh rmpeer NAME` removes the old one",
        code=KEY_DAMAGED,
    )


def _render(kind: str, private: bytes) -> bytes:
    """Return the content of a key file.

    It includes the public key so that corruption is detected. Otherwise a damaged key would silently turn this host
    into a different peer.
    """
    public = Ed25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()
    return (
        f"weavemesh {kind} key 1\nprivate {b64encode(private).decode()}\npublic {b64encode(public).decode()}\n".encode()
    )


def _parse(kind: str, content: bytes) -> bytes | None:
    """Return the private key in a key file, or None if the content is not what `_render` writes.

    Changes of text encoding, such as an editor may make, are tolerated.
    """
    try:
        content = user_text.decode_unicode(content, what="the key").encode()
    except UserError:
        return None
    words = content.split()
    if len(words) != 8:
        return None
    try:
        private = b64decode(words[5], validate=True)
        return private if content == _render(kind, private) else None
    except (binascii.Error, ValueError):
        return None
