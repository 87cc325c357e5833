"""The test vectors and the frame layouts in docs/internals/protocol.md agree with the code."""

import hmac
import re
from ipaddress import IPv4Address
from pathlib import Path
from types import SimpleNamespace
from typing import get_args

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from msgspec.structs import fields, replace

from gossip import record, wire
from gossip.document import write_document
from gossip.record_store import rank_hash
from gossip.unicast import write_unicast
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.access.invitations.token import Invitation, decode_answer
from weavemesh.base.types import Endpoint, PresharedKey, PublicKey
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.credentials.certificates import MembershipAuthority
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity, verify, wireguard_key_of
from weavemesh.mesh.connectivity.datagrams.check_packet import CheckKey, CheckMessage
from weavemesh.mesh.connectivity.events import SignalMessage
from weavemesh.mesh.connectivity.finding.signaling import encode_signal
from weavemesh.mesh.connectivity.probing.probe_service import encode_probe
from weavemesh.mesh.connectivity.service import PATH_CHANNEL
from weavemesh.mesh.connectivity.streams.stream import Stream
from weavemesh.mesh.control.transport import framing
from weavemesh.mesh.peers.summary import Summary

PAGE = (Path(__file__).resolve().parents[3] / "docs/internals/protocol.md").read_text()
EPOCH = 1_700_000_000
ENDPOINT = "192.0.2.1:6783"


@pytest.fixture
def vectors():
    lines = re.findall(r"(?m)^(\w+) += (.+(?:\n +.+)*)", PAGE.partition("## Test vectors")[2])
    return SimpleNamespace(**{name: text[1:-1] if text[0] == '"' else bytes.fromhex(text) for name, text in lines})


@pytest.fixture
def peer(vectors):
    key = Ed25519PrivateKey.from_private_bytes(vectors.identity_seed)
    return Identity(identity_key=key, wireguard_seed=vectors.wireguard_seed, nickname="host1")


def framed(frame):
    return framing.encode_frame(wire.encode(frame))


def test_each_vector_is_used_here(vectors):
    assert set(vars(vectors)) == set(re.findall(r"\bvectors\.(\w+)", Path(__file__).read_text()))


@pytest.mark.parametrize("frame", get_args(wire.Frame))
def test_each_frame_is_listed_with_its_kind_and_its_optional_fields(frame):
    (array,) = re.findall(rf"(?m)^\| `{frame.__name__}` \| `\[(.+?)\]` \|", PAGE)
    kind, *elements = re.sub(r"\[.*\]", "array", array).split(", ")
    assert int(kind) == frame.__struct_config__.tag
    assert [not element.endswith("?") for element in elements] == [field.required for field in fields(frame)]


def test_the_secrets_yield_their_authorities(vectors):
    secret = ClusterSecret.parse(vectors.secret)
    assert (secret.text(), secret.fingerprint()) == (vectors.secret, vectors.fingerprint)
    assert secret.authority_seed() == vectors.ca_seed
    assert hmac.digest(vectors.root, b"weavemesh/1 membership ca\x01", "sha256") == vectors.ca_seed
    assert MembershipAuthority.from_seed(vectors.ca_seed).der == vectors.ca_certificate
    assert ClusterSecret.parse(vectors.weak_secret, force=True).authority_seed() == vectors.weak_ca_seed


def test_the_seeds_yield_the_keys_and_proofs(vectors, peer):
    secret = ClusterSecret.parse(vectors.secret)
    assert (peer.public_key, peer.name) == (vectors.public_key, vectors.name)
    assert (secret.proof(peer.name), peer.wireguard_proof) == (vectors.proof, vectors.wireguard_proof)
    assert bytes(wireguard_key_of(peer.name, vectors.wireguard_proof)) == vectors.wireguard_public
    assert bytes(secret.preshared_key(peer.wireguard_public_key, PublicKey(vectors.other_wireguard))) == vectors.psk
    assert CheckKey.of(PresharedKey(vectors.psk)).raw == vectors.check_key


def test_the_greetings_match(vectors):
    assert framing.encode_message(framing.Hello()) == vectors.hello_message
    assert framed(wire.Hello(wire.WIRE_OLDEST, wire.WIRE_NEWEST, EPOCH, 1)) == vectors.hello_frame
    assert framing.encode_message(framing.Goodbye("done")) == vectors.goodbye_message


def test_the_record_is_authentic_and_matches(vectors, peer):
    (received,) = wire.decode(vectors.records_frame[4:]).records
    assert record.is_authentic(received, verify)
    assert peer.tls_key.sign(vectors.record_signed) == received.signature
    assert rank_hash(peer.name, received.rank) == int.from_bytes(vectors.entry_hash)
    summary = record.open_body(received).summary
    assert Summary.decode(summary).wireguard_proof == vectors.wireguard_proof
    body = record.RecordBody(summary, (vectors.other_name,), proofs=(vectors.proof,))
    assert framed(wire.Records((record.seal(peer, EPOCH, 1, body),))) == vectors.records_frame


def test_the_document_and_the_unicast_match(vectors, peer):
    assert framed(wire.Documents((write_document(peer, EPOCH, 1, b""),))) == vectors.documents_frame
    signal = encode_signal(SignalMessage((), (), (), has_no_path=True, wants_reply=True))
    unicast = write_unicast(peer, PATH_CHANNEL, vectors.other_name, signal, epoch=EPOCH, sequence=1)
    assert framed(replace(unicast, hops=unicast.hops - 1)) == vectors.unicast_frame


def test_the_revision_is_authentic_and_matches(vectors, tmp_path):
    key, revision = AdminKey(vectors.admin_seed), Revision.decode(vectors.revision)
    key.write(tmp_path / "key")
    assert (tmp_path / "key").read_text().strip() == vectors.admin_private
    assert key.public == revision.key == vectors.admin_key
    assert revision.is_authentic() and revision.signed(key).encode() == vectors.revision
    assert (revision.number, revision.tag, revision.ancestors) == (2, vectors.tag, (Revision.first(key).tag,))
    assert revision.content() == Content(names={"db.example.com": ("192.0.2.9",)})


def test_the_invitation_matches_and_opens_its_answer(vectors, peer):
    invitation = Invitation(vectors.invitation_key, vectors.fingerprint, (ENDPOINT,))
    assert (invitation.text(), invitation.name) == (vectors.invitation, vectors.invitation_id)
    trusted = invitation.issuer(peer).contexts().dial.get_ca_certs(binary_form=True)
    assert trusted == [MembershipAuthority.from_seed(vectors.guest_ca_seed).der]
    assert decode_answer(invitation.unseal(vectors.sealed)) == "used"


def test_the_checks_and_the_probe_match(vectors):
    key, check = CheckKey(vectors.check_key), CheckMessage(sender=vectors.name, receiver=vectors.other_name, nonce=7)
    assert check.encode(key) == vectors.check
    assert replace(check, allocate_for="a" * 16, uses_relay=True).encode(key) == vectors.relay_request
    response = replace(check, sender=check.receiver, receiver=check.sender, observed_endpoint=Endpoint.parse(ENDPOINT))
    assert replace(response, both_allocated=True, other_uses_relay=True).encode(key) == vectors.relay_response
    assert encode_probe(7) == vectors.probe


async def test_the_stream_frame_matches(vectors):
    sent = []
    connection = SimpleNamespace(queued_bytes=0, send_all=sent.extend)
    stream = Stream(connection, IPv4Address("127.87.0.2"), SimpleNamespace(port=6783))
    stream.send_check(vectors.relay_request, source_port=6783, port=26783)
    assert [framing.encode_frame(frame) for frame in sent] == [vectors.stream_frame]
