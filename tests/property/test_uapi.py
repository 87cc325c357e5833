"""Requests to a WireGuard device and its answers survive encoding, and invalid text raises only UapiViolation."""

from contextlib import suppress
from ipaddress import IPv4Network, IPv6Network

from hypothesis import given
from hypothesis import strategies as st

from weavemesh.base.types import Endpoint, PresharedKey, PrivateKey, PublicKey
from weavemesh.linux.wireguard import uapi
from weavemesh.linux.wireguard.device import DISCARD_KEY, DeviceState, ObservedPeer, SetPeer

WORDS = (
    "private_key",
    "listen_port",
    "public_key",
    "preshared_key",
    "endpoint",
    "allowed_ip",
    "last_handshake_time_sec",
    "last_handshake_time_nsec",
    "rx_bytes",
    "tx_bytes",
    "errno",
    "protocol_version",
)

raw_keys = st.binary(min_size=32, max_size=32)
secret_keys = raw_keys.filter(any)  # all zero means that there is none
ports = st.integers(1, 0xFFFF)
counters = st.integers(0, 2**64 - 1)
endpoints = st.builds(Endpoint, st.ip_addresses(), st.integers(0, 0xFFFF))
networks = st.one_of(
    st.builds(
        lambda address, length: IPv4Network((int(address), length), strict=False),
        st.ip_addresses(v=4),
        st.integers(0, 32),
    ),
    st.builds(
        lambda address, length: IPv6Network((int(address), length), strict=False),
        st.ip_addresses(v=6),
        st.integers(0, 128),
    ),
)
network_lists = st.lists(networks, max_size=5).map(tuple)
peers = st.builds(
    ObservedPeer,
    public_key=raw_keys.map(PublicKey),
    preshared_key=st.none() | secret_keys.map(PresharedKey),
    endpoint=st.none() | endpoints,
    allowed_ips=network_lists,
    # Quarters of a second survive as floating point numbers.
    last_handshake=st.none() | st.integers(4, 2**34).map(lambda quarters: quarters / 4),
    rx_bytes=counters,
    tx_bytes=counters,
)
devices = st.builds(
    DeviceState,
    private_key=st.none() | secret_keys.map(PrivateKey),
    listen_port=st.integers(0, 0xFFFF),
    peers=st.lists(peers, max_size=4).map(tuple),
)
values = st.one_of(
    st.text(st.characters(exclude_characters="\n"), max_size=80),
    raw_keys.map(bytes.hex),
    endpoints.map(Endpoint.text),
    networks.map(str),
    st.integers().map(str),
)
lines = st.builds(
    lambda word, equals, value: word + equals + value, st.sampled_from(WORDS), st.sampled_from("= "), values
)


def answer(device):
    """The answer of an implementation to `get=1`."""
    said = [f"private_key={bytes(device.private_key).hex()}"] if device.private_key else []
    said.append(f"listen_port={device.listen_port}")
    for peer in device.peers:
        handshake = peer.last_handshake or 0.0
        said.append(f"public_key={bytes(peer.public_key).hex()}")
        said.append(f"preshared_key={(bytes(peer.preshared_key) if peer.preshared_key else bytes(32)).hex()}")
        said.append("protocol_version=1")
        if peer.endpoint:
            said.append(f"endpoint={peer.endpoint.text()}")
        said.append(f"last_handshake_time_sec={int(handshake)}")
        said.append(f"last_handshake_time_nsec={int(handshake % 1 * 1_000_000_000)}")
        said += [f"tx_bytes={peer.tx_bytes}", f"rx_bytes={peer.rx_bytes}"]
        said += [f"allowed_ip={network}" for network in peer.allowed_ips]
    return "\n".join([*said, "errno=0", "", ""])


@given(device=devices)
def test_device_state_round_trip(device):
    text = answer(device)
    assert uapi.StateReader().read(text) == device
    assert uapi.decode_errno(text) == 0


@given(
    change=st.builds(
        SetPeer,
        raw_keys.map(PublicKey),
        exists=st.booleans(),
        preshared_key=st.none() | secret_keys.map(PresharedKey),
        endpoint=st.none() | endpoints,
        allowed_ips=network_lists,
    )
)
def test_request_for_a_peer_contains_the_whole_change(change):
    text = uapi.encode_peers([change])
    (peer,) = uapi.StateReader().read(text).peers
    said = SetPeer(
        peer.public_key,
        exists="\nupdate_only=true\n" in text,
        preshared_key=peer.preshared_key,
        endpoint=peer.endpoint,
        allowed_ips=peer.allowed_ips,
    )
    assert said == change
    assert text.isascii()
    assert text.index("\n\n") == len(text) - 2


@given(private_key=st.none() | secret_keys.map(PrivateKey), listen_port=st.none() | ports)
def test_request_for_the_device_contains_the_given_values(private_key, listen_port):
    text = uapi.encode_device(private_key=private_key, listen_port=listen_port)
    assert uapi.StateReader().read(text) == DeviceState(private_key, listen_port or 0, ())
    assert text.index("\n\n") == len(text) - 2


@given(allowed_ips=network_lists)
def test_discarded_allowed_ips_go_to_a_peer_that_does_not_exist(allowed_ips):
    taker, gone = uapi.StateReader().read(uapi.encode_discard(allowed_ips)).peers
    assert taker.public_key == gone.public_key == DISCARD_KEY
    assert (taker.allowed_ips, gone.allowed_ips) == (allowed_ips, ())


@given(text=st.one_of(st.text(), st.lists(lines | st.just("public_key=" + "0" * 64), max_size=12).map("\n".join)))
def test_random_text_raises_only_violations(text):
    for decode in (uapi.StateReader().read, uapi.decode_errno):
        try:
            decode(text)
        except uapi.UapiViolation as violation:
            assert str(violation) == "an answer that is not in WireGuard's configuration protocol"


@given(device=devices, cut=st.integers(min_value=0), line=lines)
def test_damaged_answer_raises_only_violations(device, cut, line):
    text = answer(device)
    at = cut % (len(text) + 1)
    for broken in (text[:at], f"{text[:at]}\n{line}\n{text[at:]}"):
        with suppress(uapi.UapiViolation):
            uapi.StateReader().read(broken)
