"""Sends probes through the tunnels and answers the probes of other peers.

`tunnel_prober` decides when to probe each peer, with which size, and whether `echo_socket` pings it too.

A probe is a UDP datagram between the mesh addresses of two peers, so like pod traffic it travels through WireGuard or
not at all. It consists of "WMP1", a type byte (0 for a probe, 1 for a response), a 64-bit nonce in network byte order,
and zero padding. A response is never longer than its probe, so it cannot be used for amplification.
"""

import asyncio
import socket
import struct
from collections.abc import Callable, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from ipaddress import IPv4Address
from logging import INFO

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.core_runner import CoreRunner
from weavemesh.base.host_port import PROBE_PORT
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.datagrams.udp_socket import DatagramSocket
from weavemesh.mesh.connectivity.events import TunnelAlive, TunnelSilent, TunnelsInUse, TunnelTested, TunnelVerdict
from weavemesh.mesh.connectivity.probing import tunnel_prober
from weavemesh.mesh.connectivity.probing.echo_socket import ECHO_BYTES, EchoSocket
from weavemesh.mesh.connectivity.probing.fragmentation import would_fragment
from weavemesh.mesh.connectivity.probing.path_mtu import MtuChanged, SendProbe
from weavemesh.mesh.connectivity.probing.tunnel_prober import Prober, TunnelHealth
from weavemesh.mesh.connectivity.probing.tunnel_usage import ProbeBytes, counted_bytes

HEADERS_BYTES = 28
"""Combined size of the IPv4 and UDP headers."""

TunnelEvent = TunnelVerdict | MtuChanged

_DATAGRAM = struct.Struct(">4sBQ")
_MAGIC = b"WMP1"
_PROBE = 0
_ANSWER = 1
_NO_BYTES = ProbeBytes()


def encode_probe(nonce: int, *, packet_bytes: int = 0) -> bytes:
    """Encode a probe, padded so that the whole IP packet is `packet_bytes` long. 0 means no padding."""
    return _DATAGRAM.pack(_MAGIC, _PROBE, nonce).ljust(packet_bytes - HEADERS_BYTES, b"\0")


def answered_nonce(content: bytes) -> int | None:
    """Return the nonce of a probe response, or None if the datagram is not a response."""
    return _nonce(content, _ANSWER)


def encode_padded_response(probe: bytes) -> bytes | None:
    """Return a response padded to the same length as the probe, or None if the datagram is not a probe."""
    nonce = _nonce(probe, _PROBE)
    return None if nonce is None else _DATAGRAM.pack(_MAGIC, _ANSWER, nonce).ljust(len(probe), b"\0")


def _nonce(content: bytes, wanted: int) -> int | None:
    if len(content) < _DATAGRAM.size:
        return None
    magic, kind, nonce = _DATAGRAM.unpack_from(content)
    return int(nonce) if magic == _MAGIC and kind == wanted else None


class TunnelProbes:
    """Runs the tunnel prober. Probes that fall due before `run` is called wait for it."""

    def __init__(self, prober: Prober, *, endpoint_of: Callable[[PeerName], Endpoint | None] = lambda _: None) -> None:
        """`endpoint_of` returns the endpoint to which WireGuard sends a peer's packets, if it is known."""
        self._prober = prober
        self._endpoint_of = endpoint_of
        self.mtus = prober.mtus
        self.timeouts = prober.timeouts
        self.flooded: Notifier[PeerName] = Notifier("a flood of probes")
        """Notified with the name of a peer whose probes the kernel is temporarily dropping because of a flood."""
        self.news: Notifier[TunnelEvent] = Notifier("a change of a tunnel")
        """Notified of every probe response, every verdict on a tunnel, and every change of a path MTU."""
        self._packet_bytes: dict[PeerName, ProbeBytes] = {}
        self._addresses: Mapping[PeerName, IPv4Address] = {}
        self._names: dict[str, PeerName] = {}
        self._unsent: asyncio.Queue[SendProbe] = asyncio.Queue()
        self._runner = CoreRunner[tunnel_prober.ProbeInput, tunnel_prober.ProbeOutput](prober, self._perform)
        self.feed = self._runner.feed

    def watch(self, addresses: Mapping[PeerName, IPv4Address]) -> None:
        """Replace the set of peers to probe."""
        if addresses == self._addresses:
            return
        self._addresses = dict(addresses)
        self._names = {socket.inet_ntoa(address.packed): name for name, address in addresses.items()}
        for name in self._packet_bytes.keys() - addresses.keys():
            del self._packet_bytes[name]
        self.feed(tunnel_prober.ProbeTargets(addresses))

    def use(self, peers: frozenset[PeerName]) -> None:
        """Replace the set of tunnels that carry traffic, which are probed more often than idle tunnels."""
        self.feed(TunnelsInUse(peers))

    def probe_often(self, *, sparing: bool) -> None:
        """Temporarily probe all tunnels more often, because a client is watching. `sparing` selects a lower rate."""
        rate = tunnel_prober.SPARING_PROBES_PER_SECOND if sparing else tunnel_prober.WATCHED_PROBES_PER_SECOND
        self.feed(tunnel_prober.Watched(rate))

    def probe_traffic_bytes(self, peer: PeerName) -> ProbeBytes:
        """Return how many of the bytes that WireGuard has counted for a peer may be due to probing by either end."""
        return self._packet_bytes.get(peer, _NO_BYTES)

    def has_recent_loss(self, peer: PeerName) -> bool:
        health = self._prober.health(peer)
        return health is not None and health.has_recent_loss

    def health(self, name: str) -> TunnelHealth | None:
        """Return the health of the tunnel to a peer, or None if the peer is not being probed."""
        return self._prober.health(PeerName(name))

    async def run(self, address: IPv4Address, *, interface: str) -> None:
        """Send and answer probes until cancelled. The sockets are bound to the mesh `address` and to `interface`.

        Raises UserError if the probe port cannot be bound.
        """
        endpoint = await DatagramSocket.bind(
            str(address), PROBE_PORT, interface=interface, dont_fragment=True, blocked=self._note_flood
        )
        with closing(endpoint), ExitStack() as stack:
            echoes = None
            # `RawPort` reports that raw sockets are not permitted.
            with suppress(PermissionError):
                echoes = EchoSocket(str(address), interface=interface, replied=self._echo_replied)
                stack.callback(echoes.close)
            await supervision.supervise(
                self._runner.run, partial(self._receive, endpoint), partial(self._send, endpoint, echoes)
            )

    def _note_flood(self, packed: bytes) -> None:
        if name := self._names.get(socket.inet_ntoa(packed)):
            self.flooded.notify(name)

    def _perform(self, output: tunnel_prober.ProbeOutput) -> None:
        match output:
            case SendProbe():
                self._unsent.put_nowait(output)
                return
            case MtuChanged(peer=peer, packet_bytes=packet_bytes):
                log(INFO, Event.PATH_CHANGED, peer=peer, mtu=packet_bytes)
            case TunnelTested(peer=peer):
                log(INFO, Event.PATH_CHANGED, peer=peer, trial="passed" if output.has_passed else "failed")
            case TunnelAlive(peer=peer, is_first=True):
                log(INFO, Event.PATH_CHANGED, peer=peer, answers=True)
            case TunnelSilent(peer=peer) if (health := self.health(peer)) and health.last_answer is not None:
                log(INFO, Event.PATH_CHANGED, peer=peer, answers=False)
        self.news.notify(output)

    async def _send(self, endpoint: DatagramSocket, echoes: EchoSocket | None) -> None:
        while True:
            probe = await self._unsent.get()
            content = encode_probe(probe.nonce, packet_bytes=probe.packet_bytes)
            address = str(probe.address)
            if not self._is_too_large(address, probe.packet_bytes):
                self._count(address, ProbeBytes(sent=counted_bytes(HEADERS_BYTES + len(content))))
                await endpoint.send(content, (address, PROBE_PORT))
            if probe.has_echo and echoes is not None:
                self._count(address, ProbeBytes(sent=counted_bytes(ECHO_BYTES)))
                echoes.send(address, probe.nonce)

    def _is_too_large(self, address: str, packet_bytes: int) -> bool:
        """Return whether a padded probe would only arrive in fragments. It must then count as lost."""
        peer = self._names.get(address)
        if peer is None or not packet_bytes:
            return False
        endpoint = self._endpoint_of(peer)
        return endpoint is not None and would_fragment(packet_bytes, endpoint)

    async def _receive(self, endpoint: DatagramSocket) -> None:
        async for content, (address, port) in endpoint:
            if len(content) < _DATAGRAM.size or not content.startswith(_MAGIC):
                continue
            _, kind, nonce = _DATAGRAM.unpack_from(content)
            peer = self._count(address, ProbeBytes(received=counted_bytes(HEADERS_BYTES + len(content))))
            if kind == _PROBE:
                self._count(address, ProbeBytes(sent=counted_bytes(HEADERS_BYTES + _DATAGRAM.size)))
                if len(content) == _DATAGRAM.size:
                    self._count_unseen_echo(address)
                await endpoint.send(_DATAGRAM.pack(_MAGIC, _ANSWER, nonce), (address, port))
            elif kind == _ANSWER and port == PROBE_PORT and peer is not None:
                with supervision.contained("a probe"):
                    self.feed(tunnel_prober.ProbeAnswered(peer, nonce))

    def _echo_replied(self, address: str, nonce: int) -> None:
        if peer := self._count(address, ProbeBytes(received=counted_bytes(ECHO_BYTES))):
            with supervision.contained("a probe"):
                self.feed(tunnel_prober.ProbeAnswered(peer, nonce, is_echo=True))

    def _count_unseen_echo(self, address: str) -> None:
        """Count the echo request that may have come with a short probe, and the reply to it.

        The kernel handles both without the agent. They would otherwise make a lossy tunnel appear to be in use.
        """
        self._count(address, ProbeBytes(unseen=2 * counted_bytes(ECHO_BYTES)))

    def _count(self, address: str, packet: ProbeBytes) -> PeerName | None:
        """Count a packet to or from a probed peer, and return that peer. Other sources could exhaust the memory."""
        if peer := self._names.get(address):
            self._packet_bytes[peer] = self.probe_traffic_bytes(peer) + packet
        return peer
