"""Detects which tunnels carry traffic other than probes and WireGuard's own messages. This module does no I/O.

A tunnel in use is probed once a second, and its path is replaced if it loses packets. The probes would cost far more
than a *trickle* of traffic, such as a ping or a remote shell. But a trickle suffers from loss like any other traffic.
So it counts as use only while the tunnel loses probes.

A first connection over a broken tunnel is less than a trickle: a single packet, or only a handshake if the session has
expired. What gives it away is that nothing comes back. Such traffic is *unanswered*, and earns the tunnel one probe.
"""

from collections.abc import Callable, Mapping
from math import ceil

from msgspec import Struct

from gossip import PeerName
from weavemesh.mesh.connectivity.events import TrafficUnanswered
from weavemesh.mesh.connectivity.probing.path_mtu import PADDING_BYTES

MESSAGE_BYTES = 32
"""Number of bytes that WireGuard's traffic counters add for each packet, on top of the payload and its padding.

That is also the size of a keepalive.
"""
INITIATION_BYTES = 148
"""Size of the message that starts a handshake."""
IDLE_BYTES_MAX = 420 + 1456
"""Maximum number of bytes that an idle tunnel carries in `IDLE_S`: a handshake, its retry and a keepalive (2 * 148 + 92
+ 32 bytes), plus a full-size probe that has arrived but has not been read yet. One ping per second stays below this
limit.
"""
IDLE_S = 5.0
"""Length of the window over which a tunnel's traffic is measured to decide whether the tunnel is idle.

WireGuard starts at most one handshake per window (WireGuard paper, §6.1). If two readings of the traffic counters are
more than one window apart, the byte threshold for an idle tunnel is scaled up in proportion.
"""
USED_FOR_S = 15.0
"""How long a tunnel counts as in use after it last carried traffic."""
TRICKLE_BYTES_PER_SECOND_MIN = 50
"""Rate from which traffic is a trickle. It lies between WireGuard's retries of a handshake (148 + 92 bytes in 5 s) and
one unanswered ping per second (128 bytes).
"""
TRICKLE_WINDOW_S = 15.0
"""Shortest time over which that rate is measured. In a shorter one, a single handshake would exceed it."""
TRICKLE_LASTS_S = 30.0
"""How long a trickle counts after the window that has shown it. That suffices to measure the loss and run a trial."""


def counted_bytes(packet_bytes: int) -> int:
    """Return the number of bytes that WireGuard adds to its counters for an inner packet of the given size.

    >>> counted_bytes(41), counted_bytes(1420)
    (80, 1456)
    """
    return ceil(packet_bytes / PADDING_BYTES) * PADDING_BYTES + MESSAGE_BYTES


class ByteCounts(Struct, frozen=True):
    """WireGuard's counters for one tunnel."""

    sent: int
    received: int


class ProbeBytes(Struct, frozen=True):
    """The part of these counters that is due to probing by either end."""

    sent: int = 0
    received: int = 0
    unseen: int = 0
    """The most that the peer's echo requests and the kernel's replies may have added, in both directions together."""

    def __add__(self, other: "ProbeBytes") -> "ProbeBytes":
        return ProbeBytes(self.sent + other.sent, self.received + other.received, self.unseen + other.unseen)

    @property
    def total(self) -> int:
        return self.sent + self.received + self.unseen


class Usage(Struct, frozen=True):
    """What one reading of the counters has shown."""

    used: frozenset[PeerName]
    unanswered: tuple[TrafficUnanswered, ...]


class _Reading(Struct, frozen=True):
    """The counters of one tunnel at one time."""

    packets: ByteCounts
    probes: ProbeBytes
    at: float

    def is_unanswered_since(self, earlier: "_Reading") -> bool:
        """Return whether the tunnel has sent more than probes and a keepalive, but has received no more than that."""
        sent = self.packets.sent - earlier.packets.sent - (self.probes.sent - earlier.probes.sent)
        received = self.packets.received - earlier.packets.received - (self.probes.received - earlier.probes.received)
        return sent > MESSAGE_BYTES >= received

    def is_only_handshake_since(self, earlier: "_Reading") -> bool:
        """Return whether the tunnel has sent only handshakes, and perhaps probes over a session that is still valid."""
        sent = self.packets.sent - earlier.packets.sent
        probes = self.probes.sent - earlier.probes.sent
        return 0 in (sent % INITIATION_BYTES, (sent - probes) % INITIATION_BYTES)

    def traffic_bytes_since(self, earlier: "_Reading") -> int:
        """Return the bytes that the tunnel has carried since an earlier reading, apart from probes."""
        packet_bytes = self.packets.sent + self.packets.received - earlier.packets.sent - earlier.packets.received
        # The counters restart from 0 when a tunnel is recreated.
        return max(0, packet_bytes) - (self.probes.total - earlier.probes.total)

    def trickles_since(self, earlier: "_Reading") -> bool:
        return self.traffic_bytes_since(earlier) > TRICKLE_BYTES_PER_SECOND_MIN * (self.at - earlier.at)


class _Traffic(Struct):
    """What the readings have shown about one tunnel."""

    last: _Reading
    window_start: _Reading
    """The reading from which the current search for a trickle counts."""
    previous_window_start: _Reading
    used_until: float = 0.0
    trickles_until: float = 0.0

    def add(self, reading: _Reading) -> None:
        idle_windows = max(1.0, (reading.at - self.last.at) / IDLE_S)
        if reading.traffic_bytes_since(self.last) > IDLE_BYTES_MAX * idle_windows:
            self.used_until = reading.at + USED_FOR_S
        self.last = reading

        if reading.at < self.window_start.at + TRICKLE_WINDOW_S:
            return
        # WireGuard counts probes that wait for a handshake only once it sends them. Those of the previous window would
        # look like traffic in this one.
        if reading.trickles_since(self.window_start) and reading.trickles_since(self.previous_window_start):
            self.trickles_until = reading.at + TRICKLE_LASTS_S
        self.previous_window_start = self.window_start
        self.window_start = reading


class TunnelUsage:
    """Determines which tunnels are in use by comparing successive readings of WireGuard's byte counters."""

    def __init__(self) -> None:
        self._traffic: dict[PeerName, _Traffic] = {}
        self.is_any_used = False
        """True if at least one tunnel was in use when WireGuard's byte counters were last read."""

    def update(
        self,
        packet_bytes: Mapping[PeerName, ByteCounts],
        probe_bytes: Callable[[PeerName], ProbeBytes],
        now: float,
        *,
        has_recent_loss: Callable[[PeerName], bool] = lambda _: False,
    ) -> Usage:
        """Record a new reading of the counters, and return which tunnels are in use or have unanswered traffic.

        `packet_bytes` holds each peer's WireGuard counters. For a given peer, `probe_bytes` returns how many of those
        bytes were due to probes.
        """
        for name in [name for name in self._traffic if name not in packet_bytes]:
            del self._traffic[name]
        used = set()
        unanswered = []
        for name, counts in packet_bytes.items():
            reading = _Reading(counts, probe_bytes(name), now)
            if name not in self._traffic:
                self._traffic[name] = _Traffic(last=reading, window_start=reading, previous_window_start=reading)
            traffic = self._traffic[name]
            earlier = traffic.last
            traffic.add(reading)
            if now < traffic.used_until or (now < traffic.trickles_until and has_recent_loss(name)):
                used.add(name)
            elif reading.is_unanswered_since(earlier):
                unanswered.append(TrafficUnanswered(name, is_only_handshake=reading.is_only_handshake_since(earlier)))
        self.is_any_used = bool(used)
        return Usage(frozenset(used), tuple(unanswered))
