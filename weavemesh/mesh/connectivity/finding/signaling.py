"""Wire format of the signals that path finders exchange as unicast gossip messages. This module does no I/O.

A signal is a MessagePack map keyed by field name, so later releases can add fields. Signals that cannot be decoded are
dropped, and the sender repeats them.
"""

from typing import Annotated, Final

import msgspec

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.events import SignalMessage, TrialStep

SIGNAL_BYTES_MAX: Final = 4096
_RTT_S_MAX: Final = 60.0

_Text = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
_Seconds = Annotated[float, msgspec.Meta(ge=0, le=_RTT_S_MAX)]


class _Signal(msgspec.Struct, frozen=True, omit_defaults=True):
    endpoints: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=8)]
    relays: Annotated[tuple[tuple[_Text, _Seconds], ...], msgspec.Meta(max_length=16)]
    use: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=4)]
    lost: bool
    reply: bool
    loss: Annotated[float, msgspec.Meta(ge=0, le=1)] | None = None
    """Always sent, even if it is 0. Release 0.6.0 runs no trials with a peer that omits it."""
    carrier: Annotated[str, msgspec.Meta(max_length=64)] | None = None
    step: TrialStep | None = None


def encode_signal(signal: SignalMessage) -> bytes:
    """Serialize a signal into at most SIGNAL_BYTES_MAX bytes."""
    endpoints = tuple(endpoint.text() for endpoint in signal.endpoints)
    relays = tuple((str(relay), min(_RTT_S_MAX, rtt_s)) for relay, rtt_s in signal.relays)
    wire = _Signal(
        endpoints,
        relays,
        use=signal.allocations,
        lost=signal.has_no_path,
        reply=signal.wants_reply,
        loss=signal.loss,
        carrier=signal.carrier,
        step=signal.step,
    )
    return msgspec.msgpack.encode(wire)


def decode_signal(content: bytes) -> SignalMessage | None:
    """Parse a signal. Return None if it is malformed or too large.

    Fields that later releases add are ignored.
    """
    if len(content) > SIGNAL_BYTES_MAX:
        return None
    try:
        signal = msgspec.msgpack.decode(content, type=_Signal)
        endpoints = tuple(Endpoint.parse(text) for text in signal.endpoints)
    # Both msgspec's decoding errors and invalid addresses are ValueErrors.
    except (ValueError, RecursionError):
        return None
    return SignalMessage(
        endpoints,
        relays=tuple((PeerName(relay), rtt_s) for relay, rtt_s in signal.relays),
        allocations=tuple(PeerName(relay) for relay in signal.use),
        has_no_path=signal.lost,
        wants_reply=signal.reply,
        loss=signal.loss or 0.0,
        carrier=signal.carrier,
        step=signal.step,
    )
