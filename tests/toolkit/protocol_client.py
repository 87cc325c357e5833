"""Fetch and verify an agent's record, using nothing but docs/internals/protocol.md.

Usage: protocol_client.py SECRET_FILE HOST PORT
"""

import base64
import hashlib
import hmac
import json
import socket
import ssl
import sys
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import msgpack

ALPN = "weavemesh/1"
MESSAGE_BIT = 0x80000000
HELLO, BYE, PING, PONG, RECORDS = 0, 1, 2, 3, 7
TIMEOUT_SECONDS = 60


def require(condition, problem):
    if not condition:
        raise ValueError(problem)


def root_of(secret):
    """Return the root key of a secret in the form in which an agent stores it."""
    salt = b"weavemesh/1 cluster secret"
    if secret.startswith(b"wm1-"):
        return hmac.digest(salt, secret, "sha256")
    return hashlib.scrypt(secret, salt=salt, n=16384, r=8, p=5, dklen=32)


def derive(root, label, length):
    return hmac.digest(root, b"weavemesh/1 " + label + b"\x01", "sha256")[:length]


def name_of(public_key):
    return base64.b32encode(hashlib.sha256(public_key).digest()[:10]).decode().lower()


def common_name(text):
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def key_usage(*, is_ca):
    """Allow only keyCertSign for the CA, and only digitalSignature for a leaf."""
    return x509.KeyUsage(not is_ca, False, False, False, False, is_ca, False, False, False)


def ca_certificate(ca_key):
    digest = hashlib.sha256(ca_key.public_key().public_bytes_raw()).digest()
    subject = common_name("weavemesh membership " + digest[:8].hex())
    serial = int.from_bytes(digest[8:24], "big") >> 1 or 1
    return (
        x509.CertificateBuilder(subject, subject, ca_key.public_key(), serial)
        .not_valid_before(datetime(1970, 1, 1))
        .not_valid_after(datetime(9999, 12, 31, 23, 59, 59))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(key_usage(is_ca=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(ca_key.public_key()), critical=False)
        .sign(ca_key, None)
    )


def leaf_certificate(ca_key, ca, public_key):
    name = name_of(public_key.public_bytes_raw())
    uri = x509.UniformResourceIdentifier("weavemesh://" + name)
    purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    now = datetime.now(UTC)
    return (
        x509.CertificateBuilder(ca.subject, common_name(name), public_key, x509.random_serial_number())
        .not_valid_before(now - timedelta(days=1))
        .not_valid_after(now + timedelta(days=7))
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(is_ca=False), critical=True)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(ca_key.public_key()), critical=False)
        .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
        .sign(ca_key, None)
    )


def tls_context(root, identity):
    ca_key = Ed25519PrivateKey.from_private_bytes(derive(root, b"membership ca", 32))
    ca = ca_certificate(ca_key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.set_alpn_protocols([ALPN])
    context.load_verify_locations(cadata=ca.public_bytes(Encoding.DER))
    # The ssl module loads a private key only from a file.
    with tempfile.NamedTemporaryFile(buffering=0) as file:
        file.write(identity.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        file.write(leaf_certificate(ca_key, ca, identity.public_key()).public_bytes(Encoding.PEM))
        context.load_cert_chain(file.name)
    return context


def send(link, value, flag=0):
    content = msgpack.encode(value)
    link.sendall((flag | len(content)).to_bytes(4, "big") + content)


def read_exactly(link, length):
    data = b""
    while len(data) < length:
        chunk = link.recv(length - len(data))
        require(chunk, "The agent closed the link.")
        data += chunk
    return data


def receive(link):
    """Return the next message as a dict, or the next gossip frame as a list."""
    header = int.from_bytes(read_exactly(link, 4), "big")
    is_message, length = divmod(header, MESSAGE_BIT)
    require(length <= (4096 if is_message else 2**20), "The frame is too long.")
    return msgpack.decode(read_exactly(link, length), type=dict if is_message else list)


def receive_gossip(link):
    while isinstance(frame := receive(link), dict):
        require(frame.get("type") != "goodbye", f"The agent said goodbye: {frame}")
    require(frame[0] != BYE, f"The agent sent Bye: {frame}")
    return frame


def handshake(link):
    """Check the agent's leaf, exchange both greetings, and return the agent's name."""
    require(link.selected_alpn_protocol() == ALPN, "The agent did not select the ALPN protocol.")
    leaf = x509.load_der_x509_certificate(link.getpeercert(binary_form=True))
    require(isinstance(leaf.public_key(), Ed25519PublicKey), "The leaf has no Ed25519 key.")
    name = name_of(leaf.public_key().public_bytes_raw())
    alternatives = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    uris = alternatives.get_values_for_type(x509.UniformResourceIdentifier)
    require(uris == ["weavemesh://" + name], "The leaf's URI does not match its key.")

    send(link, {"type": "hello", "features": []}, MESSAGE_BIT)
    message = receive(link)
    require(isinstance(message, dict) and message.get("type") == "hello", "The agent sent no hello.")
    send(link, [HELLO, 1, 1, int(time.time()), 1, []])
    frame = receive_gossip(link)
    require(frame[0] == HELLO and frame[1] <= 1 <= frame[2], "The agent does not speak wire version 1.")
    return name


def fetch_record(link, name):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        frame = receive_gossip(link)
        if frame[0] == PING:
            send(link, [PONG, frame[1]])
        elif frame[0] == RECORDS:
            for record in frame[1]:
                if record[0] == name:
                    return record
    raise TimeoutError("The agent did not send its record.")


def verify_record(root, record):
    """Return the record's summary, or raise ValueError or InvalidSignature."""
    origin, epoch, version, public_key, body, signature = record[:6]
    require(origin == name_of(public_key), "The record's origin does not match its key.")
    signed = b"weavemesh/1 signed record\0weavemesh record 1\0" + msgpack.encode([origin, epoch, version, body])
    Ed25519PublicKey.from_public_bytes(public_key).verify(signature, signed)
    fields = msgpack.decode(body)
    require(derive(root, b"proof" + origin.encode(), 16) in fields.get("proofs", []), "The origin is not a member.")
    summary = msgpack.decode(fields["summary"])
    proof = summary["wireguard_proof"]
    Ed25519PublicKey.from_public_bytes(proof[:32]).verify(proof[32:], b"weavemesh/1 wireguard key\0" + origin.encode())
    return summary


def main(secret_file, host, port):
    root = root_of(Path(secret_file).read_bytes().strip())
    context = tls_context(root, Ed25519PrivateKey.generate())
    with context.wrap_socket(socket.create_connection((host, int(port)), TIMEOUT_SECONDS)) as link:
        name = handshake(link)
        summary = verify_record(root, fetch_record(link, name))
        send(link, {"type": "goodbye", "reason": "done"}, MESSAGE_BIT)
    sys.stdout.write(json.dumps({"name": name, "nickname": summary["nickname"]}) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    try:
        main(*sys.argv[1:])
    except InvalidSignature:
        sys.exit("A signature in the record is invalid.")
    except (OSError, ValueError) as error:
        sys.exit(str(error))
