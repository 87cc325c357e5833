"""An identity is created once and stored. Damage is detected. The name belongs to the key."""

import os

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from gossip import PeerName, is_peer_name
from weavemesh.base.errors import UserError
from weavemesh.base.types import PublicKey
from weavemesh.credentials.identity import Identity, name_of, verify, wireguard_key_of


def test_identity_is_created_once(tmp_path):
    made = Identity.load_or_create(tmp_path, nickname="host1")
    kept = Identity.load_or_create(tmp_path, nickname="host1")
    assert (kept.name, kept.public_key, kept.wireguard_key) == (made.name, made.public_key, made.wireguard_key)
    assert is_peer_name(made.name)
    assert {name.removesuffix(".copy") for name in os.listdir(tmp_path)} == {"identity.key", "wireguard.key"}
    assert all((tmp_path / name).stat().st_mode & 0o777 == 0o600 for name in os.listdir(tmp_path))


def test_renewed_wireguard_key_is_stored_and_the_name_stays(tmp_path):
    identity = Identity.load_or_create(tmp_path, nickname="host1")
    former, name = identity.wireguard_public_key, identity.name
    identity.renew_wireguard_key(tmp_path)
    kept = Identity.load_or_create(tmp_path, nickname="host1")
    assert kept.wireguard_public_key == identity.wireguard_public_key != former
    assert (kept.wireguard_key, kept.name) == (identity.wireguard_key, name)


def test_peer_cannot_claim_the_wireguard_key_of_another():
    one, other = Identity.generate(), Identity.generate()
    key = X25519PrivateKey.from_private_bytes(bytes(one.wireguard_key)).public_key().public_bytes_raw()
    assert wireguard_key_of(one.name, one.wireguard_proof) == one.wireguard_public_key == PublicKey(key)
    assert wireguard_key_of(other.name, one.wireguard_proof) is None
    assert wireguard_key_of(other.name, one.wireguard_proof[:32] + other.wireguard_proof[32:]) is None
    neutral, garbage = (1).to_bytes(32, "little"), b"\xff" * 32
    assert wireguard_key_of(one.name, neutral + neutral + bytes(32)) is None, "a valid signature of a key that is none"
    assert wireguard_key_of(one.name, garbage + bytes(64)) is None


def test_nickname_is_the_host_name_unless_given():
    assert Identity.generate().nickname == os.uname().nodename
    assert Identity.generate(nickname="host1").nickname == "host1"


def test_signature_is_valid_only_for_its_name_key_and_message():
    one, other = Identity.generate(), Identity.generate()
    signer = one
    signature = signer.sign(b"hello")
    assert verify(one.name, one.public_key, b"hello", signature)
    assert not verify(one.name, one.public_key, b"hallo", signature)
    assert not verify(other.name, one.public_key, b"hello", signature)
    assert not verify(one.name, other.public_key, b"hello", signature)
    assert not verify(other.name, other.public_key, b"hello", signature)
    assert not verify(one.name, one.public_key, b"hello", signature[:-1])
    for garbage in (b"", b"\x00" * 31, b"\xff" * 32):
        assert not verify(name_of(garbage), garbage, b"hello", signature)
        assert not verify(PeerName("abcdefghij234567"), garbage, b"hello", b"")


def test_signature_for_another_purpose_is_not_valid():
    one = Identity.generate()
    assert not verify(one.name, one.public_key, b"hello", one.tls_key.sign(b"hello"))


def test_private_keys_are_not_shown():
    one = Identity.generate()
    assert one.tls_key.private_bytes_raw().hex() not in repr(one)
    assert one.wireguard_key.text() not in f"{one!r} {one.wireguard_key!r}"


@pytest.mark.parametrize("file", ["identity.key", "wireguard.key"])
def test_damage_at_any_byte_of_a_key_file_is_repaired(tmp_path, file):
    Identity.load_or_create(tmp_path)
    path = tmp_path / file
    whole = path.read_bytes()
    damaged = [whole[:at] for at in range(len(whole) - 1)] + [
        whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole) - 1)
    ]
    for content in damaged:
        path.write_bytes(content)
        Identity.load_or_create(tmp_path)
        assert path.read_bytes() == whole
        assert (tmp_path / f"{file}.damaged").read_bytes() == content
        (tmp_path / f"{file}.damaged").unlink()


def test_without_copies_only_the_wireguard_key_is_replaced(tmp_path):
    before = Identity.load_or_create(tmp_path)
    for path in tmp_path.glob("wireguard.key*"):
        path.write_bytes(b"")
    after = Identity.load_or_create(tmp_path)
    assert after.name == before.name
    assert after.wireguard_public_key != before.wireguard_public_key
    for path in tmp_path.glob("identity.key*"):
        path.write_bytes(b"")
    with pytest.raises(UserError, match=r"identity.key is damaged.*weavemesh reset"):
        Identity.load_or_create(tmp_path)


def test_key_file_that_others_can_read_is_refused(tmp_path):
    Identity.load_or_create(tmp_path)
    (tmp_path / "identity.key").chmod(0o640)
    with pytest.raises(UserError, match="readable by others"):
        Identity.load_or_create(tmp_path)


def test_wireguard_key_is_equal_to_what_the_device_returns(tmp_path):
    """Otherwise the agent would set it again and again. The kernel clamps keys (RFC 7748, §5)."""
    for raw in (bytes(Identity.load_or_create(tmp_path).wireguard_key), bytes(Identity.generate().wireguard_key)):
        assert (raw[0] & 7, raw[31] & 192) == (0, 64)
