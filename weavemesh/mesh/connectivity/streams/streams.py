"""Dials and accepts this host's streams, at most one per peer, and enforces the limits that they share.

`stream_demand` decides which streams to open and close, and `stream` carries the datagrams of a single stream.
"""

import asyncio
import zlib
from collections.abc import Container, Mapping
from contextlib import suppress
from ipaddress import IPv4Address
from logging import INFO
from typing import Final

from gossip import FairBucket, FairShare, PeerName, Target
from weavemesh.base import supervision
from weavemesh.base.host_port import CONTROL_PORT, RELAY_PORTS, split_address
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.config.agent_config import AgentConfig
from weavemesh.mesh.connectivity.relay_server.relay_userspace import UserspaceRelay
from weavemesh.mesh.connectivity.streams.stream import DEVICE_PORT, OWN_ADDRESS, Stream, StreamContext
from weavemesh.mesh.control.links import DIAL_TIMEOUT_S, LOG_LINES_BURST, LOG_LINES_PER_S
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.control.transport.connection import TlsConnection
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.peers.peer import STREAM_NETWORK
from weavemesh.mesh.peers.table import PeerTable, dial_addresses

STREAMS_MAX: Final = 128
"""Maximum number of streams. Each needs two file descriptors and up to 300 KiB of buffers."""
RELAY_SOCKETS_MAX: Final = 512
"""Maximum number of loopback sockets, across all streams, through which WireGuard sends packets to relays.

Each peer that this host reaches through a stream to a relay needs one such socket.
"""
PACKETS_PER_SECOND: Final = 30_000.0
"""Packet rate limit shared by all streams in both directions. It allows about 300 Mbit/s of full-size packets."""
PACKETS_BURST: Final = 3000.0
"""Number of packets that the streams may carry at once before that limit applies."""
CROSSING_S: Final = 5.0
"""Window in which dials from both ends count as simultaneous. The stream dialled by the peer whose name sorts first is
kept.
"""

_PART: Final = "a stream"
_FIRST_ADDRESS: Final = int(OWN_ADDRESS) + 1
_ADDRESSES: Final = int(STREAM_NETWORK.broadcast_address) - _FIRST_ADDRESS


class Streams:
    """Manages all streams of this host. Streams exist only while `run` is running."""

    def __init__(
        self, config: AgentConfig, transport: TlsTransport, mesh: MeshService, peers: PeerTable, relay: UserspaceRelay
    ) -> None:
        self._config = config
        self._transport = transport
        self._mesh = mesh
        self._peers = peers
        self.allowed: Container[PeerName] = ()
        """The peers that may have a stream, which are those that have a tunnel."""
        self.changed: Notifier[PeerName, Endpoint | None] = Notifier("a change of a stream")
        """Notified with (peer, loopback endpoint) when a stream opens, and with (peer, None) when it closes."""
        self.checks: Notifier[bytes, Endpoint, Endpoint] = Notifier("a connectivity check")
        self.failures: dict[PeerName, LinkFailed] = {}
        """The error of the last failed dial to each peer."""
        self._context = StreamContext(
            port=config.port,
            packets=FairBucket(burst=PACKETS_BURST, per_second=PACKETS_PER_SECOND),
            lineage_of=peers.lineages.of,
            is_relayed=relay.forwards_from,
            checks=self.checks,
        )
        self._by_peer: dict[PeerName, Stream] = {}
        self._by_address: dict[IPAddress, Stream] = {}
        self._slots = FairShare[PeerName](limit=STREAMS_MAX)
        self._relay_sockets = FairShare[tuple[Stream, int]](limit=RELAY_SOCKETS_MAX)
        self._dialling: set[PeerName] = set()
        self._group: asyncio.TaskGroup | None = None
        self._log_lines = FairBucket(burst=LOG_LINES_BURST, per_second=LOG_LINES_PER_S)

    @property
    def by_peer(self) -> Mapping[PeerName, Stream]:
        return self._by_peer

    def at(self, address: IPAddress) -> Stream | None:
        """Return the stream that has this loopback address, or None."""
        return self._by_address.get(address)

    async def run(self) -> None:
        """Accept streams until cancelled, then close them all."""
        async with asyncio.TaskGroup() as group:
            self._group = group
            try:
                while True:
                    group.create_task(self._serve(await self._transport.streams.get()))
            finally:
                self._group = None
                self._dialling.clear()

    def dial(self, peer: PeerName) -> None:
        """Start opening a stream to a peer, unless a dial is already in progress."""
        if self._group is not None and peer not in self._dialling:
            self._dialling.add(peer)
            self._group.create_task(self._dial(peer))

    def close(self, peer: PeerName, reason: str) -> None:
        """Close the stream to this peer, if there is one."""
        if (stream := self._by_peer.get(peer)) is not None:
            self._remove(stream, reason)
            self.changed.notify(peer, None)

    def open_relay_port(self, stream: Stream, port: int) -> None:
        """Open a loopback socket that forwards WireGuard's packets over `stream` to `port` on a relay."""
        if port not in RELAY_PORTS or (stream, port) in self._relay_sockets:
            return
        # If the port cannot be opened, the tunnel stays silent, and another relay is tried.
        with suppress(OSError):
            stream.open_port(port)
            lineage = self._peers.lineages.of(stream.connection.peer)
            for evicted, evicted_port in self._relay_sockets.put((stream, port), lineage):
                evicted.close_port(evicted_port)

    async def _dial(self, peer: PeerName) -> None:
        connection = None
        with supervision.contained(_PART):
            self.failures = {name: failure for name, failure in self.failures.items() if name in self.allowed}
            connection = await self._connect(peer)
        self._dialling.discard(peer)
        if connection is not None:
            await self._serve(connection)

    async def _connect(self, peer: PeerName) -> TlsConnection | None:
        for number, target in enumerate(self._targets(peer)):
            if peer in self._by_peer:
                break
            try:
                host, port = split_address(target)
                return await self._transport.dial(host, port or CONTROL_PORT, timeout_s=DIAL_TIMEOUT_S, stream_to=peer)
            except LinkFailed as failure:
                # Report the failure of the first address, which was the most likely to work.
                if number == 0:
                    self.failures[peer] = failure
        return None

    def _targets(self, peer: PeerName) -> list[Target]:
        """Return the addresses to dial for a peer.

        Addresses that have worked before come first, followed by those that would be dialled for a control link.
        """
        core = self._mesh.core
        targets = self._mesh.links.dialled(peer)
        targets += [view.target for view in core.targets() if peer == view.peer or peer in view.peers]
        if self._config.discovery and (view := core.peer(peer)) is not None and view.summary is not None:
            targets += dial_addresses(peer, view.summary, own=self._mesh.own.own_endpoints())
        return list(dict.fromkeys(targets))

    async def _serve(self, connection: TlsConnection) -> None:
        stream = None
        try:
            with supervision.contained(_PART):
                if (stream := self._add(connection)) is not None:
                    await stream.run()
        finally:
            connection.close("the agent stops" if stream else "there is no use for this stream")
            if stream is not None and self._by_peer.get(connection.peer) is stream:
                self.close(connection.peer, str(connection.ending))

    def _add(self, connection: TlsConnection) -> Stream | None:
        """Register a connection as the stream to its peer. Return the stream, or None if it is refused."""
        peer = connection.peer
        if peer not in self.allowed or connection.ending is not None or self._has_crossed(connection):
            return None
        for evicted in self._slots.put(peer, self._peers.lineages.of(peer)):
            self._peers.excess.note(self._slots.largest(), "streams")
            self.close(evicted, "there are too many streams")
        if peer not in self._slots:
            return None
        # Replace any existing stream, because a restarted peer dials again before its old stream has timed out.
        if (old := self._by_peer.get(peer)) is not None:
            self._remove(old, "a new stream replaces it")
            self._slots.put(peer, self._peers.lineages.of(peer))
        address = self._free_address(peer) if old is None else old.address
        stream = Stream(connection, address, self._context)
        self._by_peer[peer] = stream
        self._by_address[address] = stream
        try:
            stream.open_port(DEVICE_PORT)
        except OSError as error:
            reason = f"UDP port {DEVICE_PORT} of {stream.address} cannot be used: {error.strerror}"
            self.failures[peer] = LinkFailed(reason, Failure.CLOSED)
            self.close(peer, reason)
            return None
        self.failures.pop(peer, None)
        self._log(Event.STREAM_OPENED, peer, address=connection.remote_address, outbound=connection.outbound)
        self.changed.notify(peer, Endpoint(stream.address, DEVICE_PORT))
        return stream

    def _has_crossed(self, new: TlsConnection) -> bool:
        """Return whether both ends have dialled simultaneously and the existing stream takes precedence over `new`."""
        old = self._by_peer.get(new.peer)
        if old is None or old.connection.ending is not None or old.connection.outbound == new.outbound:
            return False
        is_recent = asyncio.get_running_loop().time() - old.opened_at < CROSSING_S
        is_outbound_preferred = self._peers.own_name < new.peer
        return is_recent and old.connection.outbound == is_outbound_preferred

    def _free_address(self, peer: PeerName) -> IPv4Address:
        """Return an unused loopback address, derived from the peer's name so that endpoints survive a restart."""
        start = zlib.crc32(peer.encode())
        addresses = (IPv4Address(_FIRST_ADDRESS + (start + step) % _ADDRESSES) for step in range(_ADDRESSES))
        return next(address for address in addresses if address not in self._by_address)

    def _remove(self, stream: Stream, reason: str) -> None:
        peer = stream.connection.peer
        del self._by_peer[peer]
        del self._by_address[stream.address]
        self._slots.remove(peer)
        for port in stream.close(reason):
            self._relay_sockets.remove((stream, port))
        self._log(Event.STREAM_CLOSED, peer, reason=reason)

    def _log(self, event: Event, peer: PeerName, **fields: object) -> None:
        if self._log_lines.take(self._peers.lineages.of(peer), asyncio.get_running_loop().time()):
            log(INFO, event, peer=peer, **fields)
