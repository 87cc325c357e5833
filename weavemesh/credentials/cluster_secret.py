"""The cluster secret. Any host that knows it can join the mesh.

HKDF derives everything else from the text of the secret: the key of the certificate authority
(`weavemesh.credentials.certificates`), the preshared key of each WireGuard tunnel, and a fingerprint for display.

A peer presents its certificate to anyone who connects, which lets an attacker test guesses of the secret offline. The
secret must therefore be 256 random bits, unless the user explicitly allows a weak one. A user-supplied secret goes
through a slow key derivation (scrypt) to make each guess expensive. A generated secret does not need this (RFC 5869,
§2.2).
"""

import hashlib
import hmac
import os
import re
import secrets
from base64 import b32decode, b32encode, urlsafe_b64decode
from collections.abc import MutableMapping
from functools import cached_property
from itertools import pairwise
from pathlib import Path
from typing import Final, Self

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import make_directory, read_private, write_private
from weavemesh.base.types import PresharedKey, PublicKey
from weavemesh.credentials.codes import SECRET_UNUSABLE

DEFAULT_FILE: Final = Path("/etc/weavemesh/secret")
NEXT: Final = ".next"
"""Suffix appended to the name of the secret file to get the file that holds the new secret during a rotation."""
ENVIRONMENT: Final = "WEAVEMESH_SECRET"
RESTORE_REMEDY: Final = "restore it, or copy it from another host of the mesh, before the agent is restarted"
"""The remedy for a member whose secret file is missing."""

PREFIX: Final = "wm1-"
RANDOM_BYTES: Final = 32
CHECKSUM_BYTES: Final = 3
"""Length of the checksum in a generated secret. Only one typo in 16 million goes undetected.

The checksum and the 32 random bytes together encode to exactly 56 base32 characters, without padding.
"""
_GROUP: Final = 8

CHARACTERS_MAX: Final = 1024
_FILE_BYTES_MAX: Final = 8192

SCRYPT_N: Final = 2**14
SCRYPT_R: Final = 8
SCRYPT_P: Final = 5
"""The scrypt parameters follow the OWASP Password Storage Cheat Sheet, and cost 16 MiB and about 0.1 s. OWASP also
lists equally strong settings with a larger N, but those would need more memory than the rest of the agent.
"""
_SALT: Final = b"weavemesh/1 cluster secret"
"""The salt is the same for all clusters, because peers must derive the same keys before they can communicate."""

_INVISIBLE: Final = r"\s\u200b\u2060\ufeff"
_SURROUNDING_BLANKS: Final = re.compile(rf"\A[{_INVISIBLE}]+|(?<![{_INVISIBLE}\x1a])[{_INVISIBLE}\x1a]+\Z")
"""Matches whitespace and invisible characters around a secret. Even an environment variable can contain a byte order
mark if it was set from a file.
"""
_QUOTES: Final = "\"'\u2018\u201c\u201e"
_HEX: Final = re.compile(r"[0-9a-fA-F]{64}")
_BASE64: Final = re.compile(r"[A-Za-z0-9+/_-]{42}[AEIMQUYcgkosw048]=")
"""Matches 32 bytes in either base64 alphabet of RFC 4648. The trailing `=` is required, because 43 letters without it
could be a passphrase.
"""


class ClusterSecret:
    """The cluster secret. Comparison takes constant time, and only `text` reveals the value."""

    def __init__(self, text: str) -> None:
        self._text = text

    def __repr__(self) -> str:
        return "ClusterSecret(redacted)"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, ClusterSecret) and hmac.compare_digest(self._text.encode(), other._text.encode())

    # The class is unhashable, because a hash value would help an attacker to guess the secret.
    __hash__ = None  # type: ignore[assignment]

    @classmethod
    def generate(cls) -> Self:
        """Generate a new secret of 256 random bits."""
        return cls(_render(secrets.token_bytes(RANDOM_BYTES)))

    @classmethod
    def parse(cls, text: str, *, force: bool = False) -> Self:
        """Parse a secret made by `generate`, in any letter case and grouping, or 32 random bytes in hex or base64.

        Raises UserError if the text is empty, too long or weak, contains control characters, or begins with `wm1-` and
        fails its checksum. `force` allows weak secrets.
        """
        text = _SURROUNDING_BLANKS.sub("", text)
        if not text:
            raise UserError(
                "the cluster secret is empty",
                remedy="copy it from a host of the mesh; only for a new mesh, use the output of `weavemesh secret`",
                code=SECRET_UNUSABLE,
            )
        if text.lower().startswith(PREFIX):
            return cls(_canonical(text))
        if len(text) > CHARACTERS_MAX:
            raise UserError(
                f"the cluster secret has more than {CHARACTERS_MAX} characters",
                remedy="shorten it, or check that this is the right file",
                code=SECRET_UNUSABLE,
            )
        if len(text.splitlines()) > 1:
            raise UserError(
                "the cluster secret contains a line break",
                remedy="write it on one line, with nothing else; it must be the same on all hosts",
                code=SECRET_UNUSABLE,
            )
        if not text.isprintable():
            place = next(number for number, letter in enumerate(text, 1) if not letter.isprintable())
            raise UserError(
                f"the cluster secret contains an invisible or control character at position {place}",
                remedy="remove it, or copy the file again from another host of the mesh",
                code=SECRET_UNUSABLE,
            )
        if not force and (text[0] in _QUOTES or re.search(r"(?i)wm1\W+\w{8}\W", text)):
            # Reject quotes or other text around the secret instead of stripping them. Some hosts may already use this
            # exact text with `--force-weak-secret`, and stripping would change their keys.
            raise UserError(
                "the cluster secret has quotes or other text around it, or typographic dashes",
                remedy="write only the secret itself, as `weavemesh secret` has printed it",
                code=SECRET_UNUSABLE,
            )
        if not force and not _is_random(text):
            raise UserError(
                "the cluster secret is weak: `weavemesh secret` did not make it, and it is not 32 random bytes in "
                "hex or base64",
                remedy="if the mesh already uses it, accept it with `weavemesh set --force-weak-secret`, or add that "
                "option to the command that prints a manifest; for a new mesh, replace it with the output of "
                "`weavemesh secret`",
                code=SECRET_UNUSABLE,
            )
        return cls(text)

    @classmethod
    def load(cls, path: Path, *, environment: MutableMapping[str, str] = os.environ, force: bool = False) -> Self:
        """Read the secret from WEAVEMESH_SECRET if it is set, and otherwise from the file.

        The variable is removed from `environment` so that child processes do not inherit it, but root and the process's
        user can still read it in /proc/PID/environ. Raises UserError if `parse` rejects the secret, or if the file is
        missing, empty or accessible to other users.
        """
        if (text := environment.pop(ENVIRONMENT, None)) is not None:
            return cls.parse(text, force=force)
        content = read_private(path, what="the cluster secret", bytes_max=_FILE_BYTES_MAX)
        if content is None:
            raise UserError(
                f"there is no cluster secret in {path}",
                remedy="join with the line that `weavemesh invite` prints on a host of the mesh, or copy its secret "
                f"to that file or to {ENVIRONMENT}; only on the first host, run `weavemesh up --init` or `weavemesh "
                "secret --write`",
                code=SECRET_UNUSABLE,
            )
        text = user_text.decode(content, what=f"the cluster secret in {path}")
        if not text.strip():
            raise UserError(
                f"the cluster secret in {path} is empty",
                remedy="copy the file again from another host of the mesh",
                code=SECRET_UNUSABLE,
            )
        return cls.parse(text, force=force)

    @classmethod
    def from_standard_input(cls, *, force: bool = False) -> Self:
        """Read the secret from standard input. Raises UserError if it is not text, or if `parse` rejects it."""
        what = "the cluster secret on standard input"
        try:
            content = user_text.standard_input(_FILE_BYTES_MAX)
        except OSError as error:
            raise UserError(f"{what} cannot be read: {error.strerror}", remedy="give only the secret") from error
        return cls.parse(user_text.decode_unicode(content, what=what), force=force)

    def write(self, path: Path, *, force: bool = False) -> None:
        """Write the secret to a private file. Raises UserError if the file exists and `force` is not set."""
        make_directory(path.parent, mode=0o755)
        try:
            write_private(path, f"{self._text}\n".encode(), overwrite=force)
        except FileExistsError as error:
            raise UserError(
                f"there is already a cluster secret in {path}",
                remedy="use it, or replace it with --force (hosts with the old secret then cannot connect)",
            ) from error

    def text(self) -> str:
        """Return the secret in plain text, for display to a user who has asked for it."""
        return self._text

    def fingerprint(self) -> str:
        """Return an 8-character fingerprint that is safe to display, so users can check that hosts share a secret."""
        return self._fingerprint

    def authority_seed(self) -> bytes:
        """Return the 32-byte Ed25519 seed of the certificate authority's key."""
        return self._derive(b"membership ca", 32)

    def proof(self, peer: str) -> bytes:
        """Return a peer's membership proof, which shows other holders of the secret that the peer knows it too."""
        return self._derive(b"proof" + peer.encode(), 16)

    def preshared_key(self, mine: PublicKey, theirs: PublicKey) -> PresharedKey:
        """Return the preshared key of the WireGuard tunnel between two peers. Both ends derive the same key."""
        first, second = sorted((bytes(mine), bytes(theirs)))
        return PresharedKey(self._derive(b"preshared key" + first + second, 32))

    @cached_property
    def _fingerprint(self) -> str:
        return b32encode(self._derive(b"fingerprint", 5)).decode().lower()

    @cached_property
    def _root(self) -> bytes:
        # Unicode is not normalised, so the secret must consist of the same bytes on all hosts.
        text = self._text.encode()
        # A generated secret, whose checksum `parse` has verified, is random and needs no key stretching.
        if self._text.startswith(PREFIX):
            return hmac.digest(_SALT, text, "sha256")
        # Import lazily: the kubectl plugin uses this module to generate secrets, and is installed without cryptography.
        from cryptography.hazmat.primitives.kdf.scrypt import Scrypt  # noqa: PLC0415

        return Scrypt(salt=_SALT, length=32, n=SCRYPT_N, r=SCRYPT_R, p=SCRYPT_P).derive(text)

    def _derive(self, label: bytes, length: int) -> bytes:
        """Derive up to 32 bytes with HKDF-Expand (RFC 5869, §2.3), using `_root` as the output of HKDF-Extract."""
        return hmac.digest(self._root, b"weavemesh/1 " + label + b"\x01", "sha256")[:length]


def _checksum(raw: bytes) -> bytes:
    return hashlib.sha256(b"weavemesh/1 secret checksum" + raw).digest()[:CHECKSUM_BYTES]


def _render(raw: bytes) -> str:
    letters = b32encode(raw + _checksum(raw)).decode().lower()
    return PREFIX + "-".join(letters[at : at + _GROUP] for at in range(0, len(letters), _GROUP))


def _canonical(text: str) -> str:
    """Return a generated secret in its canonical form. Raises UserError if its checksum is wrong."""
    letters = re.sub(rf"[{_INVISIBLE}\xad\u2010-\u2015-]", "", text[len(PREFIX) :]).upper()
    try:
        content = b32decode(letters)
    except ValueError:
        content = b""
    raw, checksum = content[:RANDOM_BYTES], content[RANDOM_BYTES:]
    if len(content) != RANDOM_BYTES + CHECKSUM_BYTES or not hmac.compare_digest(checksum, _checksum(raw)):
        raise UserError(
            "the cluster secret has a typo: its checksum is wrong",
            remedy="copy the whole secret again",
            code=SECRET_UNUSABLE,
        )
    return _render(raw)


def _is_random(text: str) -> bool:
    """Return whether the text looks like 32 random bytes in hex or base64.

    Fewer than two in a million truly random texts are rejected.
    """
    if _HEX.fullmatch(text):
        raw = bytes.fromhex(text)
    elif _BASE64.fullmatch(text):
        raw = urlsafe_b64decode(text.rstrip("=").translate(str.maketrans("+/", "-_")) + "=")
        # Text typed by a person tends to have very few uppercase or very few lowercase letters.
        if not all(3 <= sum(map(kind, text)) <= 33 for kind in (str.isupper, str.islower)):
            return False
    else:
        return False
    steps = {ord(later) - ord(earlier) for earlier, later in pairwise(text)}
    # A secret is not random if it repeats itself, counts up or down, or decodes to ASCII text.
    return len(steps) >= 12 and not raw.isascii()
