"""Tests the encoding of requests and the decoding of responses in WireGuard's configuration protocol.

Round trips and random input are in tests/property/test_uapi.py.
"""

from ipaddress import ip_address, ip_network

import pytest

from tests.unit.weavemesh.mesh.tunnel.overlay_sample import endpoint, public_key, secret
from weavemesh.base.types import Endpoint, PrivateKey
from weavemesh.linux.wireguard import uapi
from weavemesh.linux.wireguard.device import DISCARD_KEY, SetPeer

KEY = public_key(2)
RESPONSE = """\
private_key=e84b5a6d2717c1003a13b431570353dbaca9146cf150c5f8575680feba52027a
listen_port=12912
fwmark=1
unknown_key=1
public_key=b85996fecc9c7f1fc6d2572a76eda11d59bcd20be8e543b15ce4bd85a8e75a33
preshared_key=188515093e952f5f22e865cef3012e72f8b5f0b598ac0309d5dacce3b70fcf52
protocol_version=1
endpoint=[abcd:23::33%2]:51820
last_handshake_time_sec=1700000000
last_handshake_time_nsec=500000000
tx_bytes=38333
rx_bytes=2224
persistent_keepalive_interval=111
allowed_ip=192.168.4.4/32
public_key=58402e695ba1772b1cc9309755f043251ea77fdcf10fbe63989ceb7e19321376
preshared_key=0000000000000000000000000000000000000000000000000000000000000000
endpoint=182.122.22.19:3233
allowed_ip=192.168.4.6/32
allowed_ip=fd00::/64
last_handshake_time_sec=0
last_handshake_time_nsec=0
tx_bytes=1212111
rx_bytes=1929999999
errno=0

"""


def test_the_example_in_the_specification_is_decoded():
    state = uapi.StateReader().read(RESPONSE)
    first, second = state.peers
    assert state.listen_port == 12912
    assert state.private_key is not None and bytes(state.private_key).hex().startswith("e84b5a6d")
    assert first.endpoint == Endpoint(ip_address("abcd:23::33%2"), 51820)
    assert first.last_handshake == 1_700_000_000.5
    assert (first.rx_bytes, first.tx_bytes, first.allowed_ips) == (2224, 38333, (ip_network("192.168.4.4/32"),))
    assert (second.preshared_key, second.last_handshake) == (None, None)
    assert [str(network) for network in second.allowed_ips] == ["192.168.4.6/32", "fd00::/64"]


def test_an_unchanged_peer_is_not_decoded_again():
    reader = uapi.StateReader()
    first, second = reader.read(RESPONSE).peers
    same, changed = reader.read(RESPONSE.replace("rx_bytes=1929999999", "rx_bytes=1")).peers
    assert same is first
    assert (changed.public_key, changed.rx_bytes, second.rx_bytes) == (second.public_key, 1, 1929999999)
    assert reader.read("errno=0\n\n").peers == ()


def test_the_text_of_a_violation_has_no_secret_key():
    with pytest.raises(uapi.UapiViolation) as raised:
        uapi.StateReader().read("private_key=SECRET")
    assert "SECRET" not in f"{raised.value}{raised.value.line}"


def test_an_invalid_public_key_is_a_violation():
    with pytest.raises(uapi.UapiViolation):
        uapi.StateReader().read(RESPONSE.replace("public_key=b8", "public_key=xx"))


def test_the_errno_of_an_answer_is_decoded():
    assert uapi.decode_errno("errno=0\n\n") == 0
    assert uapi.decode_errno(RESPONSE) == 0
    assert uapi.decode_errno("errno=98\n\n") == uapi.decode_errno("errno=-98\n\n") == 98
    with pytest.raises(uapi.UapiViolation, match="not in WireGuard's configuration protocol"):
        uapi.decode_errno("listen_port=1\n\n")


def test_requests_have_only_what_changes():
    hexadecimal = bytes(KEY).hex()
    private = PrivateKey(bytes([64] * 32))
    assert uapi.GET == "get=1\n\n"
    assert uapi.encode_device(private_key=None, listen_port=1) == "set=1\nlisten_port=1\n\n"
    assert uapi.encode_device(private_key=private, listen_port=None) == f"set=1\nprivate_key={'40' * 32}\n\n"
    assert uapi.encode_removal(KEY) == f"set=1\npublic_key={hexadecimal}\nremove=true\n\n"
    assert uapi.encode_peers([SetPeer(KEY, False, secret(2), endpoint(2), (ip_network("10.33.0.0/16"),))]) == (
        f"set=1\npublic_key={hexadecimal}\npreshared_key={'02' * 32}\n"
        "endpoint=192.0.2.2:6783\nallowed_ip=10.33.0.0/16\n\n"
    )
    assert (
        uapi.encode_peers([SetPeer(KEY, True, None, None, ())])
        == f"set=1\npublic_key={hexadecimal}\nupdate_only=true\n\n"
    )
    keepalives = "".join(
        f"public_key={hexadecimal}\nupdate_only=true\npersistent_keepalive_interval={seconds}\n" for seconds in (1, 0)
    )
    assert uapi.encode_peers([SetPeer(KEY, True, None, None, (), handshake=True)]) == (
        f"set=1\npublic_key={hexadecimal}\nupdate_only=true\n{keepalives}\n"
    )
    assert uapi.encode_peers(
        [SetPeer(KEY, True, None, endpoint(2), ()), SetPeer(KEY, True, None, endpoint(3), ())]
    ) == (
        f"set=1\npublic_key={hexadecimal}\nupdate_only=true\nendpoint=192.0.2.2:6783\n"
        f"public_key={hexadecimal}\nupdate_only=true\nendpoint=192.0.2.3:6783\n\n"
    )
    discard_key = bytes(DISCARD_KEY).hex()
    assert uapi.encode_discard((ip_network("10.33.0.0/16"),)) == (
        f"set=1\npublic_key={discard_key}\nallowed_ip=10.33.0.0/16\npublic_key={discard_key}\nremove=true\n\n"
    )
