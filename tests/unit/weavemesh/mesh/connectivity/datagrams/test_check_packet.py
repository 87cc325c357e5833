"""Encoding of connectivity checks: decoding returns the message, and forged or changed messages are rejected."""

from ipaddress import IPv4Address, IPv6Address
from unittest.mock import Mock

from hypothesis import given
from hypothesis import strategies as st

from gossip import PeerName
from weavemesh.base.types import Endpoint, PresharedKey
from weavemesh.mesh.connectivity.datagrams.check_packet import (
    CHECK_BYTES,
    MAGIC,
    CheckKey,
    CheckMessage,
    decode,
    sender_of,
)
from weavemesh.mesh.connectivity.service import ConnectivityService

KEY, OTHER_KEY = (CheckKey.of(PresharedKey(bytes([number] * 32))) for number in (1, 2))
NAMES = st.text("abcdefghijklmnopqrstuvwxyz234567", min_size=16, max_size=16).map(PeerName)
ENDPOINTS = st.builds(
    Endpoint,
    st.ip_addresses(v=4) | st.ip_addresses(v=6, network="2000::/3"),
    st.integers(1, 65535),
)
MESSAGES = st.builds(
    CheckMessage,
    sender=NAMES,
    receiver=NAMES,
    nonce=st.integers(0, 2**64 - 1),
    allocate_for=st.none() | NAMES,
    uses_relay=st.booleans(),
    observed_endpoint=st.none() | ENDPOINTS,
    both_allocated=st.booleans(),
    other_uses_relay=st.booleans(),
    refused=st.booleans(),
)
CHECK = CheckMessage(sender=PeerName("a" * 16), receiver=PeerName("b" * 16), nonce=7)


@given(MESSAGES)
def test_decoding_returns_the_encoded_message(message):
    content = message.encode(KEY)
    assert len(content) == CHECK_BYTES and content.startswith(MAGIC)
    assert sender_of(content) == message.sender
    assert decode(content, KEY) == message


@given(st.binary(max_size=200) | st.binary(min_size=CHECK_BYTES - 4, max_size=CHECK_BYTES - 4).map(MAGIC.__add__))
def test_garbage_is_rejected(content):
    sender_of(content)
    assert decode(content, KEY) is None


@given(st.integers(0, CHECK_BYTES - 1), st.integers(1, 255))
def test_a_changed_byte_is_detected(index, bits):
    content = bytearray(CHECK.encode(KEY))
    content[index] ^= bits
    assert decode(bytes(content), KEY) is None


def test_a_message_with_another_key_is_rejected():
    assert decode(CHECK.encode(OTHER_KEY), KEY) is None


def test_answers_hold_ipv4_and_ipv6_addresses():
    for address in (IPv4Address("192.0.2.1"), IPv6Address("2001:db8::1")):
        answer = CheckMessage(
            sender=CHECK.sender, receiver=CHECK.receiver, nonce=7, observed_endpoint=Endpoint(address, 1)
        )
        assert decode(answer.encode(KEY), KEY) == answer


def test_a_check_is_no_wireguard_message():
    assert int.from_bytes(CHECK.encode(KEY)[:4], "little") not in (1, 2, 3, 4)


def test_repr_hides_the_key():
    assert KEY.raw.hex() not in repr(KEY) and "redacted" in repr(KEY)


async def test_a_relay_hears_only_authentic_requests_that_are_meant_for_it():
    source, local, other = Endpoint.parse("192.0.2.1:6783"), Endpoint.parse("192.0.2.2:26783"), "c" * 16
    request = CheckMessage(sender=CHECK.sender, receiver=CHECK.receiver, nonce=7, allocate_for=other).encode(KEY)
    wrong = {"_name": other}, {"_check_key": {}.get}, {"_check_key": lambda _: OTHER_KEY}, {"streams": Mock()}
    for changes in ({}, *wrong):
        right = {"_name": CHECK.receiver, "_check_key": {CHECK.sender: KEY}.get, "streams": Mock(at={}.get)}
        ConnectivityService._receive_check(service := Mock(**right | changes), request, source, local)
        assert service._relay_runner.feed.called == (not changes), changes
