"""Defines the invitation token, and the single message that the inviting host sends in response.

Both sides derive a certificate authority from the invitation's key, so the TLS handshake is the same as for a control
link. The guest sends the invitation's name as the TLS server name.

The response is encrypted a second time, with a key derived from the invitation. Otherwise a quantum computer could
break the key exchange of a recorded handshake and recover the cluster secret, and with it all preshared keys.
"""

import hashlib
import secrets
from base64 import b32decode, b32encode
from typing import Annotated, Final, Literal, Self

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from msgspec import Meta, Struct

from weavemesh.access.invitations import codes
from weavemesh.base.errors import UserError
from weavemesh.base.types import KEY_BYTES
from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority
from weavemesh.credentials.identity import Identity

PREFIX: Final = "wmi1-"
VARIABLE: Final = "WEAVEMESH_INVITATION"
TARGETS_MAX: Final = 3
SEALED_FEATURE: Final = "sealed-answer"
"""While 0.7.0 is adjacent, the guest lists this feature, because that release encrypts its response only on request."""
_CHECKSUM_BYTES: Final = 4
_NONCE_BYTES: Final = 12

Refusal = Literal["used", "expired", "revoked", "secret-changed", "not-stored"]


class Invitation(Struct, frozen=True, array_like=True):
    """The token that the operator copies to a new host so that it can join the mesh."""

    key: Annotated[bytes, Meta(min_length=KEY_BYTES, max_length=KEY_BYTES)]
    fingerprint: str
    """The fingerprint of the cluster secret for which the invitation was created."""
    targets: Annotated[tuple[str, ...], Meta(min_length=1, max_length=TARGETS_MAX)]
    """Addresses at which the inviting host may be reachable."""

    def __repr__(self) -> str:
        return f"Invitation({self.name})"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse an invitation token, ignoring whitespace and case.

        Raises UserError if the token is malformed. The error never quotes the token, because it is secret.
        """
        letters = "".join(text.split()).lower().removeprefix(PREFIX)
        try:
            content = b32decode(letters + "=" * (-len(letters) % 8), casefold=True)
            invitation = msgspec.msgpack.decode(content[:-_CHECKSUM_BYTES], type=cls)
        except (ValueError, msgspec.DecodeError, RecursionError):
            invitation = None
        if invitation is None or invitation.text() != PREFIX + letters:
            raise UserError(
                "the invitation is mistyped or incomplete",
                remedy="paste the whole line that `weavemesh invite` has printed",
                code=codes.INVITATION_REFUSED,
                exit_status=2,
            )
        return invitation

    def text(self) -> str:
        """Encode the invitation as the checksummed token that an operator copies to a new host.

        As long as the token can be redeemed, it is as sensitive as the cluster secret.
        """
        content = msgspec.msgpack.encode(self)
        checksum = hashlib.sha256(content).digest()[:_CHECKSUM_BYTES]
        return PREFIX + b32encode(content + checksum).decode().lower().rstrip("=")

    @property
    def name(self) -> str:
        """The invitation's ID, which is not secret."""
        return hashlib.sha256(b"weavemesh invitation name" + self.key).hexdigest()[:12]

    def issuer(self, identity: Identity) -> LeafIssuer:
        """Return an issuer of TLS certificates for `identity`, signed by the CA derived from the invitation."""
        seed = hashlib.sha256(b"weavemesh invitation ca" + self.key).digest()
        return LeafIssuer(identity=identity, authority=MembershipAuthority.from_seed(seed))

    def seal(self, answer: bytes) -> bytes:
        """Encrypt a response with a key derived from the invitation."""
        nonce = secrets.token_bytes(_NONCE_BYTES)
        return nonce + self._cipher().encrypt(nonce, answer, None)

    def unseal(self, sealed: bytes) -> bytes | None:
        """Decrypt a response. Return None if it was not encrypted with this invitation's key."""
        try:
            return self._cipher().decrypt(sealed[:_NONCE_BYTES], sealed[_NONCE_BYTES:], None)
        except (InvalidTag, ValueError):
            return None

    def read_answer(self, content: bytes) -> "Grant | Refusal | None":
        """Decrypt and decode a response. Return None if it is malformed, or is a grant that is not encrypted.

        A host that has just deleted the invitation lacks the key, and sends its refusal as it is.
        """
        if (unsealed := self.unseal(content)) is not None:
            return decode_answer(unsealed)
        answer = decode_answer(content)
        return None if isinstance(answer, Grant) else answer

    def _cipher(self) -> ChaCha20Poly1305:
        return ChaCha20Poly1305(hashlib.sha256(b"weavemesh invitation answer" + self.key).digest())


class Grant(Struct, frozen=True, kw_only=True):
    """The cluster secret and settings that a new host receives when it redeems an invitation. All other settings come
    from the new host's operator.
    """

    secret: str
    ipalloc_range: str | None
    ipalloc_range6: str | None
    ipalloc_default_subnet: str | None
    admin: str | None = None
    """The public admin key and the inviting host's revision number, in the format of `--admin`."""

    def __repr__(self) -> str:
        return "Grant(redacted)"


def decode_answer(content: bytes) -> Grant | Refusal | None:
    """Decode the inviting host's response. Return None if it is malformed."""
    try:
        answer: Grant | Refusal = msgspec.msgpack.decode(content, type=Grant | Refusal)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
    return answer
