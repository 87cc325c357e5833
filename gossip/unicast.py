"""Unicasts: messages that are signed by their source and accepted at most once in each run of their destination.

The peers on the route can read or drop a unicast, but cannot modify it. Each of them keeps, in memory only, a window
of the sequence numbers received from each source (the anti-replay window of RFC 4303 section 3.4.3). Replays are thus
dropped at the first hop, and do not count against the CPU budget of their source.
"""

from __future__ import annotations

import msgspec

from gossip.record import Signer, Verify
from gossip.types import PeerName
from gossip.wire import HOPS_MAX, Unicast

WINDOW_BITS = 4096
"""Size of the anti-replay window, which bounds how far unicasts may be reordered on different routes. It is large
because a source uses one sequence for all destinations, and may send several unicasts to every peer in a burst.
"""

_encoder = msgspec.msgpack.Encoder()


class ReplayWindow:
    """A sliding window of the sequence numbers that were received from a single source."""

    __slots__ = ("_epoch", "_newest", "_taken")

    def __init__(self) -> None:
        self._epoch = -1
        self._newest = 0
        self._taken = 0

    def take(self, epoch: int, sequence: int) -> bool:
        """Record the sequence number of a received message. Return True if it is new, and False if it was seen before
        or is too old to tell.
        """
        if epoch < self._epoch:
            return False
        if epoch > self._epoch:
            self._epoch, self._newest, self._taken = epoch, sequence, 1
            return True
        ahead = sequence - self._newest
        if ahead > 0:
            kept = self._taken << ahead if ahead < WINDOW_BITS else 0
            self._newest, self._taken = sequence, (kept | 1) & ((1 << WINDOW_BITS) - 1)
            return True
        bit = 1 << -ahead if -ahead < WINDOW_BITS else 0
        if bit == 0 or self._taken & bit:
            return False
        self._taken |= bit
        return True


def write_unicast(
    signer: Signer, channel: str, destination: PeerName, payload: bytes, *, epoch: int, sequence: int
) -> Unicast:
    """Sign `payload` with this peer's key, and return it as a frame that is addressed to the peer `destination`."""
    message = _signed_bytes(channel, signer.name, destination, epoch, sequence, payload)
    return Unicast(
        channel=channel,
        source=signer.name,
        destination=destination,
        hops=HOPS_MAX,
        epoch=epoch,
        sequence=sequence,
        public_key=signer.public_key,
        payload=payload,
        signature=signer.sign(message),
    )


def is_authentic_unicast(unicast: Unicast, verify: Verify) -> bool:
    """Return whether `unicast` carries a valid signature of its source. The signature covers the destination."""
    message = _signed_bytes(
        unicast.channel, unicast.source, unicast.destination, unicast.epoch, unicast.sequence, unicast.payload
    )
    return verify(unicast.source, unicast.public_key, message, unicast.signature)


def _signed_bytes(
    channel: str, source: PeerName, destination: PeerName, epoch: int, sequence: int, payload: bytes
) -> bytes:
    return b"weavemesh unicast 1\0" + _encoder.encode((channel, source, destination, epoch, sequence, payload))
