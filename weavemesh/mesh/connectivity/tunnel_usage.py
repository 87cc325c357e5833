"""Detects which tunnels carry traffic other than probes and WireGuard's own messages. This module does no I/O."""

from collections.abc import Callable, Mapping
from math import ceil

from msgspec import Struct

from gossip import PeerName
from weavemesh.mesh.connectivity.path_mtu import PADDING_BYTES

MESSAGE_BYTES = 32
"""Number of bytes that WireGuard's traffic counters add for each packet, on top of the payload and its padding."""
IDLE_BYTES_MAX = 420 + 1456
"""Maximum number of bytes that an idle tunnel carries in `IDLE_S`: a handshake, its retry and a keepalive (2 * 148 + 92
+ 32 bytes), plus a full-size probe that has arrived but has not been read yet. One ping per second stays below this
limit and does not count as use.
"""
IDLE_S = 5.0
"""Length of the window over which a tunnel's traffic is measured to decide whether the tunnel is idle.

WireGuard starts at most one handshake per window (WireGuard paper, §6.1). If two readings of the traffic counters are
more than one window apart, the byte threshold for an idle tunnel is scaled up in proportion.
"""
USED_FOR_S = 15.0
"""How long a tunnel counts as in use after it last carried traffic."""


def counted_bytes(packet_bytes: int) -> int:
    """Return the number of bytes that WireGuard adds to its counters for an inner packet of the given size.

    >>> counted_bytes(41), counted_bytes(1420)
    (80, 1456)
    """
    return ceil(packet_bytes / PADDING_BYTES) * PADDING_BYTES + MESSAGE_BYTES


class _Counters(Struct):
    packet_bytes: int
    probe_bytes: int
    used_until: float
    read_at: float


class TunnelUsage:
    """Determines which tunnels are in use by comparing successive readings of WireGuard's byte counters."""

    def __init__(self) -> None:
        self._last: dict[PeerName, _Counters] = {}
        self.is_any_used = False
        """True if at least one tunnel was in use when WireGuard's byte counters were last read."""

    def update(
        self, packet_bytes: Mapping[PeerName, int], probe_bytes: Callable[[PeerName], int], now: float
    ) -> set[PeerName]:
        """Record a new reading of the counters, and return the peers whose tunnels are in use.

        `packet_bytes` holds each peer's WireGuard counters, summed over both directions. For a given peer,
        `probe_bytes` returns how many of those bytes were due to probes.
        """
        for name in [name for name in self._last if name not in packet_bytes]:
            del self._last[name]
        used = set()
        for name, total in packet_bytes.items():
            probe_total = probe_bytes(name)
            last = self._last.setdefault(name, _Counters(total, probe_total, 0.0, now))
            # The counters restart from 0 when a tunnel is recreated.
            others = max(0, total - last.packet_bytes) - (probe_total - last.probe_bytes)
            if others > IDLE_BYTES_MAX * max(1.0, (now - last.read_at) / IDLE_S):
                last.used_until = now + USED_FOR_S
            last.packet_bytes = total
            last.probe_bytes = probe_total
            last.read_at = now
            if last.used_until > now:
                used.add(name)
        self.is_any_used = bool(used)
        return used
