"""Sans-I/O TLS for one end of a link: converts between the bytes on the socket and plaintext.

Keeping TLS separate from the socket has two benefits: the TLS state need not be created until the first byte arrives,
and each failure can be reported with a specific reason. `weavemesh.credentials.certificates` decides which certificates
are valid.
"""

import ssl
from contextlib import suppress
from typing import Final

from gossip import PeerName
from weavemesh.credentials.certificates import WIRE_PROTOCOL, CertificateInvalid, peer_of
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed

_READ_BYTES: Final = 64 * 1024
_RECORD_HANDSHAKE: Final = 0x16
_RECORD_ALERT: Final = 0x15
"""Content types in the first byte of a TLS record (RFC 8446, §5.1)."""

# X.509 verification results (openssl-verify(1)).
_VERIFY_NOT_YET_VALID: Final = 9
_VERIFY_EXPIRED: Final = 10

_OTHER_SECRET: Final = "it has a different cluster secret"
_NO_MEMBER: Final = "it is not a weavemesh agent: its certificate is for something else"
_WRONG_CLOCK: Final = "its certificate is not valid at this host's time"
_OUR_CLOCK: Final = "our certificate is not valid at its time"

_ALERTS: Final = {
    # These are alerts from the other end (RFC 8446, §6.2), under their OpenSSL names.
    "TLSV1_ALERT_UNKNOWN_CA": (_OTHER_SECRET, Failure.WRONG_SECRET),
    "TLSV1_ALERT_DECRYPT_ERROR": (_OTHER_SECRET, Failure.WRONG_SECRET),
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": (_OUR_CLOCK, Failure.EXPIRED),
    # OpenSSL sends this alert for a certificate that is not valid yet.
    "SSLV3_ALERT_BAD_CERTIFICATE": (_OUR_CLOCK, Failure.EXPIRED),
    "TLSV1_ALERT_NO_APPLICATION_PROTOCOL": ("it speaks TLS but not weavemesh", Failure.NOT_WEAVEMESH),
    "TLSV1_ALERT_PROTOCOL_VERSION": ("it does not speak TLS 1.3", Failure.NOT_WEAVEMESH),
    # The remaining keys are errors that the local OpenSSL raises about the other end's handshake.
    "PEER_DID_NOT_RETURN_A_CERTIFICATE": ("it is not a weavemesh agent: it has no certificate", Failure.NOT_WEAVEMESH),
    "UNSUPPORTED_PROTOCOL": ("it does not speak TLS 1.3", Failure.NOT_WEAVEMESH),
}


class TlsChannel:
    """One end of a TLS session. `peer` is set once the handshake has proven that the other end is a mesh member."""

    def __init__(self, context: ssl.SSLContext, *, outbound: bool, server_name: str | None = None) -> None:
        self.peer: PeerName | None = None
        self._outbound = outbound
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._ssl = context.wrap_bio(
            self._incoming, self._outgoing, server_side=not outbound, server_hostname=server_name
        )
        self._begun = False
        self._broken = False

    @property
    def context(self) -> ssl.SSLContext:
        """The TLS context that verified the other end's certificate. An SNI callback may have replaced the original."""
        return self._ssl.context

    def start(self) -> None:
        """Start the handshake. Only the dialling end calls this."""
        self._handshake()

    def receive(self, chunk: bytes | memoryview) -> bytes:
        """Process bytes from the socket, and return the plaintext that can be decrypted so far.

        Raises LinkFailed if TLS fails or the other end closes the link. `outgoing` may then return an alert to send.
        """
        if not self._begun and chunk:
            self._begun = True
            _check_first_byte(chunk, outbound=self._outbound)
        self._incoming.write(chunk)
        if self.peer is None and not self._handshake():
            return b""
        return self._read()

    def write(self, plaintext: bytes) -> None:
        """Encrypt data and queue it for `outgoing`. Requires a completed handshake; does nothing if TLS has failed."""
        if not self._broken:
            self._ssl.write(plaintext)

    def end(self) -> None:
        """Queue a close_notify alert, which tells the other end that no more data will follow."""
        if not self._broken:
            # `unwrap` sends close_notify and then raises an error because the other end's close_notify has not arrived.
            # Ignore the error instead of waiting.
            with suppress(ssl.SSLError):
                self._ssl.unwrap()

    def outgoing(self) -> bytes:
        """Return the pending bytes that must be written to the socket, and clear them."""
        return self._outgoing.read()

    def _handshake(self) -> bool:
        try:
            self._ssl.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise self._explain(error) from error
        if self._ssl.selected_alpn_protocol() != WIRE_PROTOCOL:
            raise LinkFailed("it speaks another version of the weavemesh protocol", Failure.WRONG_VERSION)
        try:
            self.peer = peer_of(self._ssl.getpeercert(binary_form=True) or b"")
        except CertificateInvalid as error:
            raise LinkFailed(str(error), Failure.WRONG_IDENTITY) from error
        return True

    def _read(self) -> bytes:
        chunks: list[bytes] = []
        # Check for pending data before reading again, because an SSLWantReadError costs as much as a read.
        while not chunks or self._incoming.pending or self._ssl.pending():
            try:
                chunk = self._ssl.read(_READ_BYTES)
            except ssl.SSLWantReadError:
                return b"".join(chunks)
            except ssl.SSLError as error:
                raise self._explain(error) from error
            if not chunk:
                if chunks:
                    # Return the data before reporting EOF, because it may contain the other end's reason for closing
                    # the link. The next call sees the EOF again.
                    return b"".join(chunks)
                raise LinkFailed("it closed the link", Failure.CLOSED_BY_PEER)
            chunks.append(chunk)
        return b"".join(chunks)

    def _explain(self, error: ssl.SSLError) -> LinkFailed:
        self._broken = True
        if isinstance(error, ssl.SSLCertVerificationError):
            if error.verify_code in (_VERIFY_EXPIRED, _VERIFY_NOT_YET_VALID):
                return LinkFailed(_WRONG_CLOCK, Failure.EXPIRED)
            if self._ssl.selected_alpn_protocol() == WIRE_PROTOCOL:
                return LinkFailed(_OTHER_SECRET, Failure.WRONG_SECRET)
            return LinkFailed(_NO_MEMBER, Failure.NOT_WEAVEMESH)
        name = error.reason or type(error).__name__
        if name in _ALERTS:
            return LinkFailed(*_ALERTS[name])
        what = name.replace("_", " ").lower()
        if self.peer is None:
            return LinkFailed(f"it does not speak weavemesh's TLS ({what})", Failure.NOT_WEAVEMESH)
        return LinkFailed(f"the link's encryption failed ({what})", Failure.LOST)


def _check_first_byte(chunk: bytes | memoryview, *, outbound: bool) -> None:
    """Raise LinkFailed early if the data is not TLS. OpenSSL would wait for a complete record."""
    expected = (_RECORD_HANDSHAKE, _RECORD_ALERT) if outbound else (_RECORD_HANDSHAKE,)
    if chunk[0] not in expected:
        shown = "".join(chr(byte) if 32 <= byte < 127 else "." for byte in bytes(chunk[:16]))
        raise LinkFailed(f"it does not speak TLS: its first bytes are {shown!r}", Failure.NOT_WEAVEMESH)
