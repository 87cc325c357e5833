"""WireGuard keys are derived from Ed25519 keys as libsodium derives them, and bad points give no key."""

import hashlib

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from hypothesis import given
from hypothesis import strategies as st
from nacl import bindings as sodium
from nacl.exceptions import CryptoError

from gossip import PeerName
from weavemesh.credentials.identity import WIREGUARD_DOMAIN, Identity, wireguard_key_of

FIELD = 2**255 - 19
ORDER = 2**252 + 27742317777372353535851937790883648493
SIGN_BIT = 1 << 255
NAME = PeerName("a" * 16)
LOW_ORDER = [
    bytes.fromhex(point)
    for point in (
        "0100000000000000000000000000000000000000000000000000000000000000",  # order 1
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",  # order 2
        "0000000000000000000000000000000000000000000000000000000000000000",  # order 4
        "0000000000000000000000000000000000000000000000000000000000000080",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",  # order 8
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc85",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
    )
]


def encoded(number):
    return number.to_bytes(32, "little")


NON_CANONICAL = [
    *(encoded(y | sign) for y in range(FIELD, SIGN_BIT) for sign in (0, SIGN_BIT)),
    *(encoded(y | SIGN_BIT) for y in (1, FIELD - 1)),  # x = -0
]
NOT_ON_THE_CURVE = [encoded(y) for y in (2, 7, 8)]


def identity_of(seed):
    return Identity(identity_key=Ed25519PrivateKey.generate(), wireguard_seed=seed, nickname="host")


def times_base(scalar):
    return sodium.crypto_scalarmult_ed25519_base_noclamp(encoded(scalar))


def proof_for(point, scalar):
    """A signature of NAME (RFC 8032, §5.1.6) that is valid if the point is `scalar` * B plus a point of low order."""
    nonce = 0
    while True:
        nonce += 1
        commitment = times_base(nonce)
        digest = hashlib.sha512(commitment + point + WIREGUARD_DOMAIN + NAME.encode()).digest()
        challenge = int.from_bytes(digest, "little") % ORDER
        if challenge % 8 == 0:  # this cancels the point of low order
            return point + commitment + encoded((nonce + challenge * scalar) % ORDER)


def test_the_vector_of_libsodium():
    """From its files test/default/ed25519_convert.c and .exp."""
    identity = identity_of(bytes.fromhex("421151a459faeade3d247115f94aedae42318124095afabe4d1451a559faedee"))
    private, public = bytes(identity.wireguard_key), bytes(identity.wireguard_public_key)
    assert private.hex() == "8052030376d47112be7f73ed7a019293dd12ad910b654455798b4667d73de166"
    assert public.hex() == "f1814f0e8ff1043d8a44d25babff3cedcae6c22c3edaa48f857ae70de2baae50"


def test_the_base_points_of_rfc_7748_correspond():
    """§4.1: y = 4/5 on edwards25519 is u = 9 on Curve25519."""
    base = encoded(4 * pow(5, -1, FIELD) % FIELD)
    assert bytes(wireguard_key_of(NAME, proof_for(base, 1))) == encoded(9)


@given(st.binary(min_size=32, max_size=32))
def test_both_keys_are_those_of_libsodium(seed):
    public, private = sodium.crypto_sign_seed_keypair(seed)
    identity = identity_of(seed)
    assert bytes(identity.wireguard_key) == sodium.crypto_sign_ed25519_sk_to_curve25519(private)
    assert bytes(identity.wireguard_public_key) == sodium.crypto_sign_ed25519_pk_to_curve25519(public)
    assert bytes(identity.wireguard_public_key) == sodium.crypto_scalarmult_base(bytes(identity.wireguard_key))
    assert wireguard_key_of(identity.name, identity.wireguard_proof) == identity.wireguard_public_key


@pytest.mark.parametrize("points", [LOW_ORDER, NON_CANONICAL, NOT_ON_THE_CURVE], ids=["low", "encoding", "no point"])
def test_points_that_libsodium_refuses_give_no_key(points):
    for point in points:
        with pytest.raises(CryptoError):
            sodium.crypto_sign_ed25519_pk_to_curve25519(point)
    assert [point.hex() for point in points if wireguard_key_of(NAME, proof_for(point, 0)) is not None] == []


@pytest.mark.parametrize("low", LOW_ORDER[1:], ids=range(1, 8))
def test_a_point_of_mixed_order_needs_the_private_key_and_gives_another_key(low):
    scalar = 12345
    mixed = sodium.crypto_core_ed25519_add(times_base(scalar), low)
    assert wireguard_key_of(NAME, proof_for(mixed, 0)) is None
    key = wireguard_key_of(NAME, proof_for(mixed, scalar))
    assert key is None or bytes(key) != sodium.crypto_sign_ed25519_pk_to_curve25519(times_base(scalar))
