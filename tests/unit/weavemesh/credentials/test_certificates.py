"""All peers derive the same CA. A certificate names one peer, is renewed, and its key is never written to disk."""

import os
import ssl
from datetime import timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding

from weavemesh.credentials import certificates
from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority, peer_of
from weavemesh.credentials.identity import Identity

AUTHORITY = MembershipAuthority.from_seed(bytes(32))
DAY_S = timedelta(days=1).total_seconds()
NOW = 1_700_000_000.0


def leaf_of(identity, *, now=NOW):
    return x509.load_pem_x509_certificate(AUTHORITY.issue(identity, now=now))


def test_all_peers_derive_the_same_authority():
    assert MembershipAuthority.from_seed(bytes(32)).der == AUTHORITY.der
    assert MembershipAuthority.from_seed(b"\x01" * 32).der != AUTHORITY.der


def test_certificate_is_signed_by_the_authority_and_names_its_peer():
    identity = Identity.generate()
    leaf = leaf_of(identity)
    leaf.verify_directly_issued_by(x509.load_der_x509_certificate(AUTHORITY.der))
    assert peer_of(leaf.public_bytes(Encoding.DER)) == identity.name


def test_certificate_is_valid_from_a_day_ago_for_a_week():
    leaf = leaf_of(Identity.generate())
    assert leaf.not_valid_before_utc.timestamp() == NOW - DAY_S
    assert leaf.not_valid_after_utc.timestamp() == NOW + 7 * DAY_S


def test_host_with_a_clock_in_1970_gets_a_certificate():
    assert leaf_of(Identity.generate(), now=5.0).not_valid_before_utc.timestamp() == 0


def test_certificate_with_the_name_of_another_peer_is_refused():
    class Impostor(Identity):
        @property
        def tls_key(self):
            return other.tls_key

    other = Identity.generate()
    impostor = Impostor(identity_key=Ed25519PrivateKey.generate(), wireguard_seed=bytes(32), nickname="impostor")
    with pytest.raises(
        certificates.CertificateInvalid, match=f"is for .*{impostor.name}, but its key belongs to {other.name}"
    ):
        peer_of(leaf_of(impostor).public_bytes(Encoding.DER))


@pytest.mark.parametrize("der", [b"", b"\x30\x00", AUTHORITY.der])
def test_certificate_without_a_name_is_refused(der):
    with pytest.raises(certificates.CertificateInvalid):
        peer_of(der)


def test_certificate_is_renewed_by_age_and_when_the_clock_is_set_back():
    now = [NOW]
    issuer = LeafIssuer(identity=Identity.generate(), authority=AUTHORITY, clock=lambda: now[0])
    first = issuer.contexts()
    now[0] += certificates.LEAF_RENEWED.total_seconds() - 1
    assert issuer.contexts() is first
    now[0] += 1
    second = issuer.contexts()
    assert second is not first
    now[0] = NOW
    assert issuer.contexts() is not second


def test_both_ends_require_a_certificate_and_tls_1_3():
    contexts = LeafIssuer(identity=Identity.generate(), authority=AUTHORITY).contexts()
    for context in (contexts.accept, contexts.dial):
        assert context.verify_mode is ssl.CERT_REQUIRED
        assert context.minimum_version is ssl.TLSVersion.TLSv1_3
    assert contexts.accept.num_tickets == 0


def test_key_is_never_written_to_disk(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    issuer = LeafIssuer(identity=Identity.generate(), authority=AUTHORITY)
    before = os.listdir("/proc/self/fd")
    issuer.contexts()
    assert os.listdir("/proc/self/fd") == before
    assert not os.listdir(tmp_path)
