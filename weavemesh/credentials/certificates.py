"""TLS certificates for control links, which prove a peer's identity and that it knows the cluster secret.

Every peer derives the same certificate authority (CA) from the cluster secret, and uses it to issue a short-lived
certificate for its own identity key and name. A TLS handshake therefore proves two things about the other side: that it
knows the secret, because the CA signed its certificate, and that it holds the key that belongs to its name.
"""

import hashlib
import os
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from typing import Final, Protocol, Self
from weakref import WeakSet

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from gossip import PeerName
from weavemesh.credentials.identity import Identity, name_of

WIRE_PROTOCOL: Final = "weavemesh/1"
"""The ALPN protocol name (RFC 7301) that both sides offer. A later protocol version will list its own name first."""

LEAF_BACKDATED: Final = timedelta(days=1)
LEAF_VALID: Final = timedelta(days=7)
"""Lifetime of a peer's certificate, which limits how long a stolen certificate is useful. Together with LEAF_BACKDATED,
it allows the verifying peer's clock to be a day behind or almost a week ahead.
"""
LEAF_RENEWED: Final = timedelta(days=1)
"""Age at which a peer's certificate is reissued. Open links keep the old certificate."""

_AUTHORITY_FROM: Final = datetime(1970, 1, 1, tzinfo=UTC)
_AUTHORITY_UNTIL: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""End of the CA's validity; this date means "no expiry" in RFC 5280 (§4.1.2.5). The validity period is fixed because
all peers must generate an identical certificate.
"""
_NAME_URI: Final = "weavemesh://"


class CertificateInvalid(ValueError):
    """The certificate is signed by the CA, but contains no peer name or a name that does not match its key."""


class MembershipAuthority:
    """The certificate authority derived from a cluster secret."""

    def __init__(self, *, key: Ed25519PrivateKey, certificate: x509.Certificate) -> None:
        self._key = key
        self._certificate = certificate

    @classmethod
    def from_seed(cls, seed: bytes) -> Self:
        """Create the CA from a 32-byte Ed25519 seed. The same seed always produces the same certificate."""
        key = Ed25519PrivateKey.from_private_bytes(seed)
        digest = hashlib.sha256(key.public_key().public_bytes_raw()).digest()
        # Put a digest of the key in the subject, so that OpenSSL reports a peer with a different secret as "unknown CA"
        # instead of "bad signature".
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"weavemesh membership {digest[:8].hex()}")])
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(subject)
            .public_key(key.public_key())
            .serial_number(int.from_bytes(digest[8:24], "big") >> 1 or 1)
            .not_valid_before(_AUTHORITY_FROM)
            .not_valid_after(_AUTHORITY_UNTIL)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=True), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        )
        # Ed25519 signatures are deterministic, so all peers produce the same certificate.
        return cls(key=key, certificate=builder.sign(key, None))

    def __repr__(self) -> str:
        return f"MembershipAuthority({self._certificate.subject.rfc4514_string()!r})"

    @property
    def der(self) -> bytes:
        """The CA's certificate in DER encoding."""
        return self._certificate.public_bytes(Encoding.DER)

    def issue(self, identity: Identity, *, now: float) -> bytes:
        """Issue a PEM certificate for a peer's identity key.

        The certificate is valid from a day before `now` (Unix seconds) until a week after it.
        """
        builder = (
            self._signed(
                x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, identity.name)]),
                identity.tls_key.public_key(),
                now=now,
            )
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=False), critical=True)
            .add_extension(
                x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
                critical=False,
            )
            .add_extension(
                x509.SubjectAlternativeName([x509.UniformResourceIdentifier(_NAME_URI + identity.name)]), critical=False
            )
        )
        return builder.sign(self._key, None).public_bytes(Encoding.PEM)

    def cross_sign(self, successor: "MembershipAuthority", *, now: float) -> bytes:
        """Issue a PEM certificate for the CA `successor`, so that peers that trust this CA also trust the successor.

        Only the CA of an older secret may sign the CA of a newer one. The reverse would let an attacker with the older
        secret join after the rotation.
        """
        key = successor._key.public_key()
        builder = (
            self._signed(successor._certificate.subject, key, now=now)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=True), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key), critical=False)
        )
        return builder.sign(self._key, None).public_bytes(Encoding.PEM)

    def _signed(self, subject: x509.Name, key: Ed25519PublicKey, *, now: float) -> x509.CertificateBuilder:
        """Return a certificate builder with the fields that all certificates issued by this CA share."""
        moment = datetime.fromtimestamp(now, UTC).replace(microsecond=0)
        return (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._certificate.subject)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(max(moment - LEAF_BACKDATED, _AUTHORITY_FROM))
            .not_valid_after(moment + LEAF_VALID)
            .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False)
        )


class Revocable(Protocol):
    """A link that can be closed when the secret changes."""

    def revoke(self) -> None:
        """Close the link, because the certificates from its handshake are no longer trusted."""
        ...


class TlsContexts(Struct, frozen=True):
    """The TLS contexts for accepting and for dialling control links."""

    accept: ssl.SSLContext
    dial: ssl.SSLContext
    links: WeakSet[Revocable]
    """The links that were opened with these contexts. Each link adds itself to the set."""


class LeafIssuer:
    """Issues this peer's certificate, and renews it once it is older than LEAF_RENEWED."""

    def __init__(
        self,
        *,
        identity: Identity,
        authority: MembershipAuthority,
        also_trusted: tuple[MembershipAuthority, ...] = (),
        clock: Callable[[], float] = time.time,
    ) -> None:
        """Create an issuer whose certificates for `identity` are signed by `authority`.

        `also_trusted` holds the CAs of older cluster secrets, newest first. Peers with a certificate from one of those
        CAs may connect as well. `clock` returns the Unix time in seconds.
        """
        self.identity = identity
        self._trusted = (authority, *also_trusted)
        self._links: WeakSet[Revocable] = WeakSet()
        """The TLS connections to close if one of the current CAs stops being trusted."""
        self._clock = clock
        self._issued_at = 0.0
        self._contexts: TlsContexts | None = None

    def replace(self, authority: MembershipAuthority, *also_trusted: MembershipAuthority) -> None:
        """Replace the trusted CAs for links that are opened from now on.

        If any CA is no longer trusted, all existing links are closed, including those that are still in their
        handshake.
        """
        before, self._trusted = self._trusted, (authority, *also_trusted)
        self._contexts = None
        if not {former.der for former in before} <= {trusted.der for trusted in self._trusted}:
            links, self._links = self._links, WeakSet()
            for link in tuple(links):
                link.revoke()

    def contexts(self) -> TlsContexts:
        """Return the TLS contexts for a new link, renewing the certificate first if it is due."""
        now = self._clock()
        age = now - self._issued_at
        # The certificate's age is negative if the clock was set back.
        if self._contexts is None or not 0 <= age < LEAF_RENEWED.total_seconds():
            chain = self._trusted[0].issue(self.identity, now=now)
            chain += b"".join(older.cross_sign(newer, now=now) for newer, older in pairwise(self._trusted))
            self._contexts = TlsContexts(
                accept=self._context(ssl.PROTOCOL_TLS_SERVER, chain),
                dial=self._context(ssl.PROTOCOL_TLS_CLIENT, chain),
                links=self._links,
            )
            self._issued_at = now
        return self._contexts

    def _context(self, protocol: int, chain: bytes) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_3
        # Host name checking is disabled, because `peer_of` verifies the peer's name.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED
        context.set_alpn_protocols([WIRE_PROTOCOL])
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            # Disable session resumption, because a resumed session skips certificate verification.
            context.num_tickets = 0
        context.load_verify_locations(cadata=b"".join(authority.der for authority in self._trusted))
        key = self.identity.tls_key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        with _as_file(chain) as chain_file, _as_file(key) as key_file:
            context.load_cert_chain(chain_file, key_file)
        return context


def peer_of(der: bytes) -> PeerName:
    """Return the peer name in a DER certificate whose signature has already been verified.

    Raises CertificateInvalid if the key is not Ed25519, or if the name is missing or does not match the key.
    """
    try:
        certificate = x509.load_der_x509_certificate(der)
        key = certificate.public_key()
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    except (ValueError, x509.ExtensionNotFound) as error:
        raise CertificateInvalid("the certificate contains no host name") from error
    if not isinstance(key, Ed25519PublicKey):
        raise CertificateInvalid("the certificate's key is not Ed25519")
    name = name_of(key.public_bytes_raw())
    if uris != [_NAME_URI + name]:
        claimed = ", ".join(uris) or "no host"
        raise CertificateInvalid(f"the certificate is for {claimed}, but its key belongs to {name}")
    return name


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        crl_sign=False,
        encipher_only=False,
        decipher_only=False,
    )


@contextmanager
def _as_file(content: bytes) -> Iterator[str]:
    """Yield a path from which `content` can be read once, because the ssl module loads keys only from files.

    The path refers to a pipe, so the key never touches the disk and `content` must be small. A memfd is not an option,
    because many Python builds lack `os.memfd_create`.
    """
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb") as file:
            file.write(content)
        yield f"/proc/self/fd/{reader}"
