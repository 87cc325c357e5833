"""Encoding of signals between path finders."""

from ipaddress import IPv4Address, IPv6Address
from unittest.mock import Mock

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.events import TOTAL_LOSS, Loss, RelayDistance, SignalMessage
from weavemesh.mesh.connectivity.finding.signaling import SIGNAL_BYTES_MAX, decode_signal, encode_signal
from weavemesh.mesh.connectivity.service import ConnectivityService

SIGNAL = SignalMessage(
    endpoints=(Endpoint(IPv4Address("198.51.100.1"), 20000), Endpoint(IPv6Address("2001:db8::1"), 6783)),
    relays=((PeerName("r"), RelayDistance(0.012)),),
    allocations=(PeerName("r"),),
    has_no_path=True,
    wants_reply=False,
)


def test_decoding_returns_the_encoded_signal():
    content = encode_signal(SIGNAL)
    assert len(content) <= SIGNAL_BYTES_MAX
    assert decode_signal(content) == SIGNAL


@pytest.mark.parametrize(
    ("fields", "on_wire"),
    [
        ({"relays": (("r", RelayDistance(0.25)),)}, {"relays": [["r", 0.25]]}),
        ({"relays": (("r", RelayDistance(0.25, stream_legs=1)),)}, {"relays": [["r", 10.25]]}),
        ({"heavy_loss": Loss(0.3)}, {"loss": 0.3}),
        ({"heavy_loss": TOTAL_LOSS}, {"loss": 1.0}),
        ({"needs_trials": False}, {"carrier": None}),
        ({"needs_trials": True}, {"carrier": ""}),
        ({"needs_trials": True, "path_label": "tcp"}, {"carrier": "tcp"}),
    ],
)
def test_flags_travel_within_the_values_of_the_wire_format(fields, on_wire):
    signal = replace(SIGNAL, **fields)
    content = encode_signal(signal)
    assert {key: msgspec.msgpack.decode(content).get(key) for key in on_wire} == on_wire
    assert decode_signal(content) == signal


@given(st.binary(max_size=300))
def test_garbage_is_rejected(content):
    assert decode_signal(content) is None


def test_values_beyond_their_limits_are_rejected():
    fields = msgspec.msgpack.decode(encode_signal(SIGNAL))
    for change in (
        {"endpoints": ["nonsense"]},
        {"endpoints": ["192.0.2.1:1"] * 9},
        {"relays": [["r", -1.0]]},
        {"relays": [["r", float("nan")]]},
        {"use": ["r"] * 5},
    ):
        assert decode_signal(msgspec.msgpack.encode({**fields, **change})) is None
    assert decode_signal(bytes(SIGNAL_BYTES_MAX + 1)) is None


def test_unknown_fields_are_ignored():
    fields = msgspec.msgpack.decode(encode_signal(SIGNAL))
    assert decode_signal(msgspec.msgpack.encode({**fields, "future": 1})) == SIGNAL


@pytest.mark.parametrize("handles_checks", [False, True])
async def test_a_host_exchanges_signals_only_once_it_handles_checks(handles_checks):
    signal = SignalMessage((), (), (), has_no_path=True, wants_reply=True)
    service = Mock(_device_was_read=Mock(is_set=lambda: handles_checks))
    ConnectivityService._send_signal(service, "peer", signal)
    ConnectivityService._receive_signal(service, Mock(source="peer", payload=encode_signal(signal)))
    assert (service._mesh.send.called, service._runner.feed.called) == (handles_checks, handles_checks)
