"""Discovers the path MTU to each peer by sending probes of common sizes through its tunnel. This module does no I/O.

This is Datagram Packetization Layer Path MTU Discovery (RFC 8899), which does not rely on ICMP messages from routers.
All sizes refer to IP packets inside the tunnel. Responses are short, so each end measures only its own direction.

*Confirmation.* The probes of `tunnel_prober` are padded to the assumed MTU. On idle tunnels, only one probe in 16 is
padded. The prober retries an unanswered probe without padding, so a tunnel whose MTU has shrunk is not mistaken for
dead.

*Lower.* If a full-size probe is lost although the agent answers a later one, probes of the current MTU and of all
smaller common sizes are sent together. The largest size that is answered becomes the new MTU, provided that all its
copies are answered. Otherwise the path is congested or down, and the MTU is left unchanged.

*Raise.* After a confirmation, larger sizes are probed: immediately if the path or its MTU has changed, and otherwise
every `RAISE_INTERVAL_S`.
"""

from collections.abc import Iterable, Mapping
from enum import Enum, auto
from ipaddress import IPv4Address, IPv4Network
from random import Random

from msgspec import Struct, field

from gossip import FairBucket, PeerName
from weavemesh.mesh.limits.lineages import LineageOf, unrelated

UNDERLAY_MTUS = (
    9000,  # jumbo frames
    8951,  # VXLAN over jumbo frames of 9001 bytes
    1500,  # Ethernet
    1492,  # PPPoE
    1480,  # IPv4 or IPv6 in IPv4
    1460,  # Google Cloud
    1450,  # VXLAN
    1440,  # WireGuard over IPv4
    1420,  # WireGuard
    1400,  # IPsec, mobile networks
    1380,  # WireGuard over Google Cloud
    1340,  # smallest MTU that fits a 1280-byte IPv6 packet inside a tunnel
    1280,  # the smallest MTU of IPv6
    1006,  # serial lines (RFC 1191 §7.1)
    576,  # minimum datagram size that every IPv4 host must accept
)
WIREGUARD_IPV4_BYTES = 60
"""Encapsulation overhead of WireGuard over IPv4: 20 bytes for IPv4, 8 for UDP and 32 for WireGuard."""
PADDING_BYTES = 16
"""WireGuard pads packets to a multiple of this size (WireGuard paper, §5.4.6)."""
RAISE_INTERVAL_S = 600.0
"""Interval between attempts to raise the MTU (PMTU_RAISE_TIMER in RFC 8899 §5.1.1)."""
RAISE_JITTER = (0.9, 1.1)
"""Range of the random factor on that interval, which keeps the attempts for different paths apart."""
COPIES = 2
"""Number of probes of each size that one MTU measurement sends, to tolerate random packet loss."""
EXTRA_CURRENT_PROBES = 2
"""How many more times an attempt to lower the MTU includes the current size, so that heavy loss does not lower it."""
RAISES_MAX = 2
"""Number of consecutive failed attempts to raise the MTU after which attempts pause for `RAISE_INTERVAL_S`."""
ROUND_S = 2.0
"""Maximum duration of a round of MTU probes."""
LOWER_INTERVAL_MIN_S = 2.0
"""Minimum interval between attempts to lower a path's MTU. On a lossy path, each lost probe would start one."""
LAST_ANSWERS_S = 0.03
"""How long an MTU measurement waits for further responses once its smallest probe, which is sent last, is answered."""
SHORT_PROBES_BETWEEN = 15
"""Number of unpadded probes between two full-size probes on an idle tunnel.

A full-size probe costs as much as a dozen short ones, and a tunnel gets one anyway when it comes into use. Besides, an
overloaded agent reads incoming probes late, and mistakes the unread bytes for pod traffic. If every probe were
full-size, an idle tunnel could appear to be in use, and would then be probed even more often.
"""
PACKETS_MAX = 64
"""Burst of MTU probes for idle tunnels. It covers all paths of a small mesh."""
PACKETS_PER_SECOND = 1.0
"""Average rate of MTU probes across all idle tunnels, regardless of the size of the mesh."""
USED_PACKETS_MAX = 4096
"""Burst of MTU probes for the tunnels that carry traffic."""
USED_PACKETS_PER_SECOND = 200.0
"""Limit on the average rate of MTU probes, summed over all tunnels that carry traffic."""
NONCE_BITS = 64
"""Size of the random number that ties a response to its probe."""


class SendProbe(Struct, frozen=True):
    """Output: send a probe to a peer's mesh address, padded to an IP packet of `packet_bytes` unless that is 0."""

    address: IPv4Address
    nonce: int
    packet_bytes: int
    has_echo: bool = False
    """True to send an ICMP echo request with the same nonce too."""


class MtuChanged(Struct, frozen=True):
    """Emitted by `PathMtus` when the path MTU to a peer has changed."""

    peer: PeerName
    packet_bytes: int


MtuOutput = SendProbe | MtuChanged


class _RoundResult(Enum):
    """What a round of probes has shown about a path."""

    INCONCLUSIVE = auto()
    """The current size did not pass, but no smaller one passed reliably either. The path is congested or down."""
    CHANGED = auto()
    """The largest size that passed is the new MTU."""
    CONFIRMED = auto()
    """The current size passed, and no larger one was tried."""
    RAISE_FAILED = auto()
    """The current size passed, and the larger ones did not."""


class _Round(Struct):
    """Probes of several sizes that were sent together."""

    sizes: dict[int, int]
    """The size of each probe, by nonce, in the order of sending."""
    ends_at: float
    passed: list[int] = field(default_factory=list)
    """The size of each answered probe."""

    @property
    def largest_sent(self) -> int:
        return max(self.sizes.values())

    @property
    def largest_passed(self) -> int:
        """The size of the largest answered probe, or 0 if none was answered."""
        return max(self.passed, default=0)

    def result(self, mtu: int) -> _RoundResult:
        """Decide what this round says about a path whose MTU has been `mtu` so far.

        Taking the largest answered size would lower the MTU whenever congestion drops the large probes. One response
        proves that a size fits, but a smaller size is accepted only if the path has lost none of its copies.
        """
        largest = self.largest_passed
        if largest < mtu and self.passed.count(largest) < COPIES:
            return _RoundResult.INCONCLUSIVE
        if largest != mtu:
            return _RoundResult.CHANGED
        return _RoundResult.RAISE_FAILED if self.largest_sent > mtu else _RoundResult.CONFIRMED


class _MtuState(Struct):
    """What is known about the MTU of the path to one peer."""

    address: IPv4Address
    mtu: int
    is_proven: bool = False
    """True if a packet of size `mtu` has made it across the current path."""
    failed_raises: int = 0
    """Number of consecutive attempts to raise this path's MTU in which none of the larger probes was answered."""
    no_raise_before: float | None = None
    """When the pause after failed attempts to raise the MTU ends, or None if there has been no pause at this MTU."""
    no_lower_before: float | None = None
    """When the next attempt to lower the MTU may start, or None if there has been none on this path."""
    short_probes: int = 0
    """Number of unpadded probes sent since the last probe that was padded to the path's MTU."""

    def may_raise(self, now: float) -> bool:
        return self.no_raise_before is None or now >= self.no_raise_before

    def may_lower(self, now: float) -> bool:
        return self.no_lower_before is None or now >= self.no_lower_before


def common_sizes(device_mtu: int) -> tuple[int, ...]:
    """Return the largest inner packet sizes that fit common underlay networks, descending from `device_mtu`.

    >>> common_sizes(1420)
    (1420, 1408, 1392, 1376, 1360, 1328, 1312, 1280, 1216, 944, 512)
    """
    filled = {(mtu - WIREGUARD_IPV4_BYTES) // PADDING_BYTES * PADDING_BYTES for mtu in UNDERLAY_MTUS}
    return tuple(sorted({device_mtu, *(size for size in filled if size < device_mtu)}, reverse=True))


class PathMtus:
    """Tracks the path MTU to every peer, as a part of the prober."""

    def __init__(
        self,
        *,
        device_mtu: int,
        unproven: int,
        adopted: Mapping[IPv4Network, int],
        rng: Random,
        lineage_of: LineageOf = unrelated,
    ) -> None:
        """Create the state machine. `unproven` is the MTU to assume for a path that has not been measured yet.

        `adopted` maps peers' blocks to the path MTUs that they had before the agent restarted. Each applies until its
        path is measured again.
        """
        self.device_mtu = device_mtu
        """MTU of the tunnel device in bytes, which is the upper bound for every path. Read-only."""
        self._sizes = common_sizes(device_mtu)
        self._unproven = unproven
        self._rng = rng
        self._adopted = {network: min(packet_bytes, device_mtu) for network, packet_bytes in adopted.items()}
        self._adopted_lengths = sorted({network.prefixlen for network in adopted}, reverse=True)
        self._states: dict[PeerName, _MtuState] = {}
        self._rounds: dict[PeerName, _Round] = {}
        """Maps each peer whose path MTU is being measured to the probes that were sent for that measurement."""
        self.used: frozenset[PeerName] = frozenset()
        """The peers whose tunnels carry traffic. The prober keeps this up to date."""
        self._lineage_of = lineage_of
        self._idle_packets = FairBucket(burst=PACKETS_MAX, per_second=PACKETS_PER_SECOND)
        self._used_packets = FairBucket(burst=USED_PACKETS_MAX, per_second=USED_PACKETS_PER_SECOND)
        self._outputs: list[MtuOutput] = []

    # -- queries --------------------------------------------------------------------------------------

    def mtu(self, name: PeerName, ranges: Iterable[IPv4Network] = ()) -> int:
        """Return the measured or assumed path MTU to a peer, in bytes.

        For a peer that is not being probed yet, its blocks (`ranges`) are used to look up the MTU from before the agent
        restarted.
        """
        if (state := self._states.get(name)) is not None:
            return state.mtu
        return next((self._adopted[network] for network in ranges if network in self._adopted), self._unproven)

    def proven(self, name: PeerName) -> int | None:
        """Return the path MTU to a peer, or None if it has not been confirmed on the current path."""
        state = self._states.get(name)
        return state.mtu if state is not None and state.is_proven else None

    # -- calls of the prober ----------------------------------------------------------------------------

    def next_probe_bytes(self, name: PeerName) -> int:
        """Return the size to which the next regular probe is padded, or 0 for no padding."""
        state = self._states[name]
        if state.is_proven and name not in self.used and state.short_probes < SHORT_PROBES_BETWEEN:
            state.short_probes += 1
            return 0
        state.short_probes = 0
        return state.mtu

    def tick(self, now: float) -> None:
        for name, ongoing in list(self._rounds.items()):
            if ongoing.ends_at <= now:
                self._end_round(name, now)

    def deadline(self) -> float | None:
        return min((ongoing.ends_at for ongoing in self._rounds.values()), default=None)

    def outputs(self) -> list[MtuOutput]:
        outputs = self._outputs
        self._outputs = []
        return outputs

    def add(self, name: PeerName, address: IPv4Address) -> None:
        self._states[name] = _MtuState(address, self._initial_mtu(address))

    def _initial_mtu(self, address: IPv4Address) -> int:
        """Return the adopted MTU of the smallest block that contains `address`, or else the default."""
        for length in self._adopted_lengths:
            block = IPv4Network((int(address), length), strict=False)
            if block in self._adopted:
                return self._adopted[block]
        return self._unproven

    def remove(self, name: PeerName) -> None:
        del self._states[name]
        self._rounds.pop(name, None)

    def path_changed(self, name: PeerName) -> None:
        """Forget what was measured on the old path. Its MTU is assumed until the new path is measured."""
        old = self._states[name]
        self._states[name] = _MtuState(old.address, old.mtu)
        self._rounds.pop(name, None)

    def probe_passed(self, name: PeerName, packet_bytes: int, now: float) -> None:
        """Handle the response to one of the prober's own probes. A full-size probe confirms the MTU."""
        state = self._states[name]
        if packet_bytes == state.mtu:
            state.is_proven = True
            if name not in self._rounds:
                self._raise(name, state, now)

    def probe_lost(self, name: PeerName, packet_bytes: int, now: float) -> None:
        """Handle the loss of one of the prober's own probes. If it was full-size, try to lower the MTU."""
        state = self._states[name]
        if packet_bytes != state.mtu or name in self._rounds or not state.may_lower(now):
            return
        state.is_proven = False
        state.no_lower_before = now + LOWER_INTERVAL_MIN_S
        current = [state.mtu] * EXTRA_CURRENT_PROBES
        smaller = [size for size in self._sizes if size < state.mtu]
        self._start_round(name, state, current + smaller, now)

    def answered(self, name: PeerName, nonce: int, now: float) -> None:
        """Handle a response that may belong to a round."""
        ongoing = self._rounds.get(name)
        if ongoing is None or nonce not in ongoing.sizes:
            return
        packet_bytes = ongoing.sizes[nonce]
        ongoing.passed.append(packet_bytes)
        last_nonce = next(reversed(ongoing.sizes))
        if packet_bytes == ongoing.largest_sent:
            # No further response could change the result.
            self._end_round(name, now)
        elif nonce == last_nonce:
            ongoing.ends_at = min(ongoing.ends_at, now + LAST_ANSWERS_S)

    # -- rounds ---------------------------------------------------------------------------------------

    def _start_round(self, name: PeerName, state: _MtuState, others: Iterable[int], now: float) -> None:
        """Start measuring a path's MTU by sending probes of its current MTU and of each size in `others`.

        If that would exceed the rate limit on MTU probes, nothing is sent. The next regular probe that is padded to the
        MTU triggers another attempt.
        """
        sizes = sorted([state.mtu, *others], reverse=True) * COPIES
        packets = self._used_packets if name in self.used else self._idle_packets
        if not packets.take(self._lineage_of(name), now, count=len(sizes)):
            return
        probes = {self._rng.getrandbits(NONCE_BITS): packet_bytes for packet_bytes in sizes}
        self._rounds[name] = _Round(probes, now + ROUND_S)
        self._outputs += [SendProbe(state.address, nonce, packet_bytes) for nonce, packet_bytes in probes.items()]

    def _raise(self, name: PeerName, state: _MtuState, now: float) -> None:
        """Try to raise a path's MTU by sending larger probes.

        Nothing is sent if the path already has the tunnel device's MTU, or during the pause that follows repeated
        failures.
        """
        if state.mtu < self.device_mtu and state.may_raise(now):
            self._start_round(name, state, [size for size in self._sizes if size > state.mtu], now)

    def _end_round(self, name: PeerName, now: float) -> None:
        state = self._states[name]
        ended = self._rounds.pop(name)
        result = ended.result(state.mtu)
        if result is _RoundResult.INCONCLUSIVE:
            return
        state.is_proven = True
        if result is _RoundResult.CHANGED:
            state.mtu = ended.largest_passed
            state.failed_raises = 0
            state.no_raise_before = None
            self._outputs.append(MtuChanged(name, state.mtu))
        elif result is _RoundResult.RAISE_FAILED:
            state.failed_raises += 1
            if state.failed_raises >= RAISES_MAX:
                state.failed_raises = 0
                state.no_raise_before = now + RAISE_INTERVAL_S * self._rng.uniform(*RAISE_JITTER)
        # Random loss may have hidden a larger size, so the larger sizes are tried again.
        self._raise(name, state, now)
