"""Defines the signed revisions of the mesh file and their wire and storage format. This module does no I/O."""

import hashlib
import zlib
from collections.abc import Mapping
from functools import cached_property
from typing import Annotated, Any, Final, NamedTuple, Self, TypeVar

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import astuple, replace

from gossip import PeerName
from weavemesh.base.errors import UserError
from weavemesh.credentials.admin_key import AdminKey, is_signed_by

T = TypeVar("T")

BODY_BYTES_MAX: Final = 32 * 1024
"""Maximum size of the compressed content, which is enough for several hundred policies and all routes."""
CONTENT_BYTES_MAX: Final = 256 * 1024
"""Maximum size of the uncompressed content. The same limit applies to the policies that a single host publishes."""
ANCESTORS_MAX: Final = 16
_ENCODED_BYTES_MAX: Final = BODY_BYTES_MAX + 2048


def too_large() -> UserError:
    return UserError(
        f"the mesh file is larger than {CONTENT_BYTES_MAX >> 10} KiB, or {BODY_BYTES_MAX >> 10} KiB compressed",
        remedy="write one policy in place of several similar ones",
    )


class Gateway(NamedTuple):
    """A gateway's name in the mesh file, and the peer ID to which it resolved when the revision was signed."""

    name: str
    peer: PeerName


class Content(Struct, frozen=True, kw_only=True):
    """The sections of the mesh file. They are encoded as a JSON object, so that later releases can add sections."""

    policies: Mapping[str, dict[str, Any]] = {}
    """The policy documents by name, as the operator wrote them, and with the IDs of the hosts that they name."""
    routes: Mapping[str, tuple[Gateway, ...]] = {}
    """The gateways of each routed network, in order of preference."""
    resolvers: Mapping[str, tuple[str, ...]] = {}
    """The DNS servers for each domain, as ADDRESS or ADDRESS:PORT."""
    names: Mapping[str, Annotated[tuple[str, ...], Meta(min_length=1)]] = {}
    """Static DNS entries. Each maps a name to its IP addresses, or to a single name in the mesh."""
    wildcard_names: Mapping[str, Annotated[tuple[str, ...], Meta(min_length=1)]] = {}
    """The entries of the file's `names` that begin with `*.`. Stored revisions have them in a section of their own."""
    host_policies: Mapping[str, dict[str, Any]] = {}
    """The file's policies for hosts. 0.7.0 would close all its containers if it found one of them in `policies`."""

    @property
    def all_policies(self) -> dict[str, dict[str, Any]]:
        """The section `policies` as the operator wrote it, with the policies for hosts."""
        return {**self.policies, **self.host_policies}

    @property
    def all_names(self) -> dict[str, tuple[str, ...]]:
        """The section `names` as the operator wrote it, with its wildcards."""
        return {**self.names, **self.wildcard_names}

    def pack(self) -> bytes:
        """Compress the content into a revision body. An empty mesh file yields an empty body.

        Raises UserError if the content exceeds the size limits.
        """
        encoded = msgspec.json.encode(self)
        body = zlib.compress(encoded) if self != Content() else b""
        if len(encoded) > CONTENT_BYTES_MAX or len(body) > BODY_BYTES_MAX:
            raise too_large()
        return body


class Revision(Struct, frozen=True, kw_only=True, array_like=True, dict=True):
    """A signed version of the mesh file.

    If two revisions are signed with the same admin key, the one with the higher number wins, and their hashes break a
    tie.
    """

    key: str
    """The public admin key that signed this revision."""
    number: Annotated[int, Meta(ge=1)]
    """Higher than that of the revision before. `apply` uses the Unix time in milliseconds.

    A revision that 0.7.0 or an earlier release has signed and stored has a counter instead.
    """
    ring_id: str
    """The ID of the mesh's address ring. Empty in revision 1, which is signed before the ring exists."""
    ancestors: Annotated[tuple[str, ...], Meta(max_length=ANCESTORS_MAX)]
    """The short hashes (`tag`) of the revisions on which this revision is based, newest first."""
    body: bytes
    signature: bytes = b""

    @classmethod
    def first(cls, key: AdminKey) -> Self:
        """Create and sign the empty revision 1 with which every mesh starts."""
        return cls(key=key.public, number=1, ring_id="", ancestors=(), body=b"").signed(key)

    @classmethod
    def sign(cls, key: AdminKey, content: Content, *, number: int, ring_id: str, parent: "Revision | None") -> Self:
        """Create and sign the successor of `parent`, which may have been signed by a different key.

        Raises UserError if the content exceeds the size limits.
        """
        ancestors = (parent.tag, *parent.ancestors)[:ANCESTORS_MAX] if parent else ()
        return cls(key=key.public, number=number, ring_id=ring_id, ancestors=ancestors, body=content.pack()).signed(key)

    @classmethod
    def decode(cls, encoded: bytes) -> Self | None:
        """Decode a revision without verifying its signature. Return None if the data is malformed or too large."""
        try:
            return msgspec.msgpack.decode(encoded, type=cls) if len(encoded) <= _ENCODED_BYTES_MAX else None
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return None

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    def signed(self, key: AdminKey) -> Self:
        """Sign the revision with `key`, and return the signed copy."""
        return replace(self, signature=key.sign(self._message()))

    def is_authentic(self) -> bool:
        return is_signed_by(self.key, message=self._message(), signature=self.signature)

    @cached_property
    def tag(self) -> str:
        """A short hash that identifies the revision."""
        return hashlib.sha256(self._message()).hexdigest()[:16]

    @property
    def rank(self) -> tuple[int, str]:
        return self.number, self.tag

    def overrides(self, earlier: "Revision", *, has_spread: bool) -> bool:
        """Return whether this revision may have been made without building on `earlier`.

        `has_spread` says whether all hosts had `earlier`, and hence also the one on which this revision was made.
        """
        if earlier.number == 1 or earlier.ring_id != self.ring_id or earlier.tag in self.ancestors:
            return False
        # `ancestors` lists only the most recent ancestors, so a much older revision may be an ancestor without being
        # listed.
        would_be_listed = len(self.ancestors) < ANCESTORS_MAX or self.number - earlier.number <= ANCESTORS_MAX
        return would_be_listed or not (has_spread or self.body == earlier.body)

    def content(self) -> Content:
        """Decode the sections that this release supports. Raises UserError if the body cannot be decoded."""
        return self._read(Content)

    def unknown_sections(self) -> list[str]:
        """Return the names of the non-empty sections that this release does not support.

        Raises UserError if the body cannot be decoded.
        """
        return [name for name, section in self._read(dict).items() if section and name not in Content.__struct_fields__]

    def _read(self, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(
                zlib.decompressobj().decompress(self.body, CONTENT_BYTES_MAX) or b"{}", type=kind
            )
        except (zlib.error, msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            sentence = f"revision {self.number} of the mesh file cannot be read: {error}"
            raise UserError(sentence, remedy="upgrade weavemesh here") from error

    def _message(self) -> bytes:
        return msgspec.msgpack.encode(astuple(self)[:-1])
