"""Wire format of the signals that path finders exchange as unicast gossip messages. This module does no I/O.

A signal is a MessagePack map keyed by field name, so later releases can add fields. Signals that cannot be decoded are
dropped, and the sender repeats them.

Three fields of the map hold both a value and a flag. This module packs and unpacks them, so that no other has to.
"""

from typing import Annotated, Final

import msgspec

from gossip import PeerName
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.events import Loss, RelayDistance, SignalMessage, TrialStep

SIGNAL_BYTES_MAX: Final = 4096
_RTT_S_MAX: Final = 60.0
_STREAM_OFFSET_S: Final = 10.0

_Text = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
_Seconds = Annotated[float, msgspec.Meta(ge=0, le=_RTT_S_MAX)]


class _Signal(msgspec.Struct, frozen=True, omit_defaults=True):
    endpoints: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=8)]
    relays: Annotated[tuple[tuple[_Text, _Seconds], ...], msgspec.Meta(max_length=16)]
    """Each relay's round-trip time, plus `_STREAM_OFFSET_S` if it is reached over a stream."""
    use: Annotated[tuple[_Text, ...], msgspec.Meta(max_length=4)]
    lost: bool
    reply: bool
    loss: Annotated[float, msgspec.Meta(ge=0, le=1)] | None = None
    """Absent if there is no heavy loss. A receiver takes 0 to mean the same."""
    carrier: Annotated[str, msgspec.Meta(max_length=64)] | None = None
    """Present if the sender needs trials, and empty if it has no path."""
    step: TrialStep | None = None


def encode_signal(signal: SignalMessage) -> bytes:
    """Serialize a signal into at most SIGNAL_BYTES_MAX bytes."""
    endpoints = tuple(endpoint.text() for endpoint in signal.endpoints)
    relays = tuple((str(relay), _pack_distance(distance)) for relay, distance in signal.relays)
    wire = _Signal(
        endpoints,
        relays,
        use=signal.allocations,
        lost=signal.has_no_path,
        reply=signal.wants_reply,
        loss=None if signal.heavy_loss is None else signal.heavy_loss.share,
        carrier=(signal.path_label or "") if signal.needs_trials else None,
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
        relays=tuple((PeerName(relay), _unpack_distance(seconds)) for relay, seconds in signal.relays),
        allocations=tuple(PeerName(relay) for relay in signal.use),
        has_no_path=signal.lost,
        wants_reply=signal.reply,
        heavy_loss=Loss(signal.loss) if signal.loss else None,
        needs_trials=signal.carrier is not None,
        path_label=signal.carrier or None,
        step=signal.step,
    )


def _pack_distance(distance: RelayDistance) -> float:
    return min(_RTT_S_MAX, distance.stream_legs * _STREAM_OFFSET_S + distance.rtt_s)


def _unpack_distance(seconds: float) -> RelayDistance:
    stream_legs, rtt_s = divmod(seconds, _STREAM_OFFSET_S)
    return RelayDistance(rtt_s, int(stream_legs))
