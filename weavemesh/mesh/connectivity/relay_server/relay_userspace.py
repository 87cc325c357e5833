"""Relays encrypted packets in userspace where the kernel cannot. `relay_forwarder` decides for which pairs of peers.

The nftables rules of `relay_nftables` can rewrite addresses and ports, but cannot translate between IPv4 and IPv6 or
write to a stream, so the agent copies these packets itself. The agent cannot decrypt them. All pairs share a fixed rate
limit. Forwarding stops when the allocations expire (see `relay`) or the agent exits.
"""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial

from msgspec import Struct

from gossip import FairBucket, FairShare, Lineage, PeerName
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC
from weavemesh.mesh.connectivity.datagrams.udp_socket import DATAGRAM_BYTES_MAX, set_dont_fragment
from weavemesh.mesh.connectivity.relay_server.relay import End, Forwarding
from weavemesh.mesh.limits.lineages import LineageOf, shares, unrelated

PACKETS_PER_SECOND = 8000.0
"""Rate limit on all packets that this host relays in userspace.

It allows about 90 Mbit/s of full-size packets, which costs a quarter of a CPU core.
"""
PACKETS_BURST = 1000.0
"""Number of packets that may be relayed at once before that limit applies."""
PAIRS_MAX = 256
"""Maximum number of pairs of peers that this host relays packets between in userspace.

Each pair needs two file descriptors. A host that connects over a stream forms a pair with every other host.
"""
PACKETS_PER_READ = 32
"""Maximum number of packets to read from one socket before yielding to other tasks."""
PAUSE_S = 0.01
"""How long the relay stops reading from a peer's socket when the packet rate limit is exceeded.

Meanwhile the kernel drops any packets that overflow the socket's buffer.
"""

Pair = tuple[PeerName, PeerName]
"""The names of two relayed peers, in sorted order."""


class _ForwardedPair(Struct):
    forwarding: Forwarding
    sockets: tuple[socket.socket, socket.socket]
    lineage: Lineage = ()
    packets: int = 0
    byte_count: int = 0


class UserspaceRelay:
    """Relays packets between peers through UDP sockets, in the cases where the kernel cannot forward them."""

    def __init__(
        self, lineage_of: LineageOf = unrelated, excess: Callable[[Lineage, str], None] = lambda _lineage, _what: None
    ) -> None:
        """Create a userspace relay that forwards nothing yet.

        Whenever it is asked to relay between too many pairs of peers, it calls `excess` with the lineage that accounts
        for the most pairs.
        """
        self._lineage_of = lineage_of
        self._excess = excess
        self._loop = asyncio.get_running_loop()
        self._bucket = FairBucket(burst=PACKETS_BURST, per_second=PACKETS_PER_SECOND)
        self._forwarded_pairs: dict[Pair, _ForwardedPair] = {}
        self._ends: set[tuple[IPAddress, int]] = set()

    def forward(self, pairs: Iterable[Forwarding]) -> frozenset[Pair]:
        """Relay packets between these pairs of peers and no others. Return the pairs for which forwarding is set up.

        A pair is left out if its UDP port on this host is taken. If there are too many pairs, the surplus is dropped
        from the lineage that has the most.
        """
        wanted = {(pair.first_name, pair.second_name): pair for pair in pairs}
        lineages = self._lineages(wanted)
        slots = FairShare[Pair](limit=PAIRS_MAX)
        # The pairs that are already forwarded get their slots first.
        for names in sorted(wanted, key=lambda names: names not in self._forwarded_pairs):
            for evicted in slots.put(names, lineages[names]):
                del wanted[evicted]
        if len(wanted) < len(lineages):
            self._excess(slots.largest(), "paths that the agent relays itself")
        outdated = [names for names, entry in self._forwarded_pairs.items() if wanted.get(names) != entry.forwarding]
        for names in outdated:
            self._close_pair(self._forwarded_pairs.pop(names))
        for names, pair in wanted.items():
            if names not in self._forwarded_pairs:
                with suppress(OSError):
                    self._forwarded_pairs[names] = self._open(pair)
        self._ends = set()
        for names, entry in self._forwarded_pairs.items():
            entry.lineage = lineages[names]
            for end in (entry.forwarding.first, entry.forwarding.second):
                self._ends.add((end.source.address, end.local.port))
        return frozenset(self._forwarded_pairs)

    def forwards_from(self, address: IPAddress, port: int) -> bool:
        """Return whether packets from this address to this relay port are forwarded."""
        return (address, port) in self._ends

    def _lineages(self, pairs: Mapping[Pair, Forwarding]) -> dict[Pair, Lineage]:
        """Map each pair of relayed peers to the lineage that is charged for its sockets and packets.

        Of the two peers, the one that makes heavier use of this relay, relative to its fair share, is charged.
        """
        counts = Counter(name for names in pairs for name in names)
        weights = shares(counts, self._lineage_of)
        usage = {name: count / weights[name] for name, count in counts.items()}
        return {names: self._lineage_of(max(names, key=lambda name: usage[name])) for names in pairs}

    def traffic(self) -> Mapping[Pair, tuple[int, int]]:
        """Map each pair of relayed peers to the packets and bytes forwarded between them, in both directions."""
        return {names: (entry.packets, entry.byte_count) for names, entry in self._forwarded_pairs.items()}

    def close(self) -> None:
        """Stop all forwarding. Calling this again has no effect."""
        self.forward(())

    def _open(self, pair: Forwarding) -> _ForwardedPair:
        first = _connected(pair.first)
        try:
            second = _connected(pair.second)
        except OSError:
            first.close()
            raise
        entry = _ForwardedPair(pair, (first, second))
        self._read(first, second, entry)
        self._read(second, first, entry)
        return entry

    def _read(self, source: socket.socket, target: socket.socket, entry: _ForwardedPair) -> None:
        if source.fileno() >= 0:
            self._loop.add_reader(source, partial(self._forward_packets, source, target, entry))

    def _close_pair(self, entry: _ForwardedPair) -> None:
        for opened in entry.sockets:
            self._loop.remove_reader(opened)
            opened.close()

    def _forward_packets(self, source: socket.socket, target: socket.socket, entry: _ForwardedPair) -> None:
        now = self._loop.time()
        for _ in range(PACKETS_PER_READ):
            try:
                packet = source.recv(DATAGRAM_BYTES_MAX)
            except BlockingIOError:
                return
            except OSError:
                # The error is an ICMP report about a packet sent earlier.
                continue
            if not self._bucket.take(entry.lineage, now):
                self._loop.remove_reader(source)
                self._loop.call_later(PAUSE_S, self._read, source, target, entry)
                return
            # Do not forward connectivity checks. They are meant for this agent, which reads them from a raw socket.
            if packet.startswith(MAGIC):
                continue
            # Drop the packet if it is too large for the path or the send buffer is full.
            with suppress(OSError):
                target.send(packet)
                entry.packets += 1
                entry.byte_count += len(packet)


def _connected(end: End) -> socket.socket:
    """Return a UDP socket that is connected to the peer at `end`. Raises OSError if it cannot be bound or connected."""
    is_ipv4 = end.local.address.version == 4
    opened = socket.socket(socket.AF_INET if is_ipv4 else socket.AF_INET6, socket.SOCK_DGRAM)
    try:
        opened.setblocking(False)
        # Allow the port to be shared, because the sockets for other relayed peers may be bound to it too.
        opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        set_dont_fragment(opened)
        opened.bind(_address(end.local))
        opened.connect(_address(end.source))
        _drain(opened)
    except OSError:
        opened.close()
        raise
    return opened


def _drain(opened: socket.socket) -> None:
    """Drop packets from other senders that arrived before the socket was connected."""
    with suppress(BlockingIOError):
        while True:
            opened.recv(DATAGRAM_BYTES_MAX)


def _address(endpoint: Endpoint) -> tuple[str, int]:
    return str(endpoint.address), endpoint.port
