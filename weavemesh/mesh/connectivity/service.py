"""Runs the path finder and the relay, and performs the I/O for both.

The service sends connectivity checks through raw sockets or streams, sends signals over the control links, and sets
endpoints on the tunnel device. `path_finder` decides which path to use, and `relay` decides which peers this host
forwards packets for. When the service stops, its streams close, but the kernel keeps forwarding and the device keeps
its endpoints.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from logging import DEBUG, INFO
from pathlib import Path
from random import SystemRandom

from gossip import Delivered, FairBucket, PathReport, PeerName, ReportPaths
from gossip.record import REPORT_CHARACTERS_MAX, REPORTS_MAX
from weavemesh.base import supervision
from weavemesh.base.autosave import Autosave
from weavemesh.base.core_runner import CoreRunner
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import Endpoint
from weavemesh.config.agent_config import AgentConfig
from weavemesh.linux.host import lan_addresses
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.wireguard.device import DeviceError
from weavemesh.mesh.connectivity import events
from weavemesh.mesh.connectivity.candidate import PathKind
from weavemesh.mesh.connectivity.datagrams.check_packet import MAGIC, CheckKey, CheckMessage, decode, sender_of
from weavemesh.mesh.connectivity.datagrams.raw_socket import RawPort
from weavemesh.mesh.connectivity.device.endpoint_queue import EndpointQueue
from weavemesh.mesh.connectivity.device.endpoint_update import DeviceEndpointUpdater
from weavemesh.mesh.connectivity.events import PathInput, PathOutput, PathView
from weavemesh.mesh.connectivity.finding.path_finder import PathFinder
from weavemesh.mesh.connectivity.finding.signaling import decode_signal, encode_signal
from weavemesh.mesh.connectivity.probing.path_mtu import MtuChanged
from weavemesh.mesh.connectivity.probing.probe_service import TunnelEvent, TunnelProbes
from weavemesh.mesh.connectivity.probing.tunnel_prober import PathSet
from weavemesh.mesh.connectivity.probing.tunnel_usage import ByteCounts, TunnelUsage
from weavemesh.mesh.connectivity.relay_server import relay as relaying
from weavemesh.mesh.connectivity.relay_server.relay import Relay
from weavemesh.mesh.connectivity.relay_server.relay_forwarder import RelayForwarder
from weavemesh.mesh.connectivity.requests import WATCH_TUNNELS, WatchRequest
from weavemesh.mesh.connectivity.streams.streams import Streams
from weavemesh.mesh.connectivity.timing import KEEPALIVE_DELAY_S
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.limits.lineages import shares
from weavemesh.mesh.peers.peer import PathPeer, PlannedPeer, is_stream_address
from weavemesh.mesh.peers.summary import TCP_PATHS_MAX, endpoint_texts
from weavemesh.mesh.peers.table import PeerTable

PATH_CHANNEL = "path"
POLL_INTERVAL_S = 1.0
"""Interval between reads of the WireGuard device while any tunnel is in use."""
TRAFFIC_INTERVAL_S = 1.0
"""Interval between reads of the device's total byte counters while no tunnel is in use."""
POLL_INTERVAL_IDLE_S = 15.0
"""Longest interval between reads of the WireGuard device while no tunnel is in use and it carries no traffic."""
IDLE_POLLED_PEERS_PER_SECOND = 32
"""Number of peers read from the device per second meanwhile.

Only a peer's own counters show a first connection over a broken tunnel. The device's totals omit it while the kernel
waits for a handshake.
"""
UNUSED_BYTES = 8192
"""Traffic threshold, in bytes per second, above which the WireGuard device is no longer considered idle.

Probes and handshakes alone stay below this threshold.
"""
POLLED_PEERS_PER_SECOND = 200
"""Maximum number of peers read from the device per second. Reads take longer in a large mesh, so they are spaced out.
"""
REPORT_AFTER_S = 5.0
"""Time for which a path must be indirect before it is reported. Brief failures are not worth reporting, because every
report is gossiped to the whole mesh.
"""
REPORT_INTERVAL_S = 1.5
"""How long this host waits before telling the mesh which of its paths are not direct, so that changes are batched."""
REPORTED_PEERS_PER_SECOND = 100
"""In a large mesh, changes of paths are announced after the number of peers divided by this value, in seconds.

Any peer can provoke an announcement. Without the delay, a peer could make this host exceed its own gossip rate limit.
The delay grows while hosts are busy, because all of them must verify each announcement.
"""
RECEIVED_CHECKS_BURST = 3000
"""Number of incoming checks and responses that are handled at once before the rate limit applies."""
RECEIVED_CHECKS_PER_SECOND = 400.0
"""Rate limit on incoming checks and responses from all peers. On a full relay, allocation refreshes alone use half of
this rate.
"""
RECEIVED_SIGNALS_BURST = 512
"""Number of incoming signals that are handled at once before the rate limit applies."""
RECEIVED_SIGNALS_PER_SECOND = 20.0
"""Rate limit on the signals of all peers. Excess signals are dropped, and their senders repeat them."""
ADDRESSES_SETTLE_S = 0.2
"""Delay before changed addresses are read, since an old address is removed before its replacement is added."""


def relay_ports(*, enabled: bool) -> tuple[int, int] | None:
    """Return the first and last port of this host's relay, or None if the host does not act as a relay."""
    return (RELAY_PORTS[0], RELAY_PORTS[-1]) if enabled and ruleset.is_available() else None


class ConnectivityService(Service):
    """Maintains a working path to every peer. Nothing is sent until `run` is called."""

    def __init__(
        self,
        config: AgentConfig,
        mesh: MeshService,
        peers: PeerTable,
        probes: TunnelProbes,
        *,
        transport: TlsTransport,
        epoch: int,
        relay: Relay,
        relay_autosave: Autosave,
        tunnel: DeviceEndpointUpdater,
        viewer: HostViewer,
    ) -> None:
        """Create the service that maintains a path to every peer.

        `epoch` increases with every start of the agent. `relay_autosave` writes the state of `relay` to disk.
        """
        self._mesh = mesh
        self._peers = peers
        self.probes = probes
        self._name = peers.own_name
        self._port = config.port
        self._lineage_of = peers.lineages.of
        self._tunnel = tunnel
        self._viewer = viewer
        self._counter_files = [
            Path("/sys/class/net", config.interface, "statistics", name) for name in ("rx_bytes", "tx_bytes")
        ]
        self._relay_autosave = relay_autosave
        self._planned: dict[PeerName, PlannedPeer] = {}
        """The tunnel of each peer that has a preshared key, from which the key of its checks is derived."""
        self._has_peers = asyncio.Event()
        self._device_was_read = asyncio.Event()
        # Relays remember this host's highest nonce, so nonces must keep increasing across restarts. Derive them from
        # the epoch rather than from the wall clock, which may have been set back.
        nonce = epoch * 10**9 - int(asyncio.get_running_loop().time() * 1e9)
        self.paths = PathFinder(
            name=self._name,
            nonce=nonce,
            advertised=[endpoint.address for endpoint in config.advertise],
            lineage_of=self._lineage_of,
            rng=SystemRandom(),
            timeouts=probes.timeouts,
        )
        self.relay = relay
        self.forwarder = RelayForwarder(relay, peers)
        self.streams = Streams(config, transport, mesh, peers, self.forwarder.userspace)
        self.streams.changed.watch(lambda peer, endpoint: self._runner.feed(events.StreamChanged(peer, endpoint)))
        self.streams.checks.watch(self._receive_check)
        self._runner: CoreRunner[PathInput, PathOutput] = CoreRunner(self.paths, self._perform)
        self._relay_runner: CoreRunner[relaying.AllocationRequested, relaying.RelayOutput] = CoreRunner(
            self.relay, self._perform_relay
        )
        self._checks = FairBucket(burst=RECEIVED_CHECKS_BURST, per_second=RECEIVED_CHECKS_PER_SECOND)
        self._signals = FairBucket(burst=RECEIVED_SIGNALS_BURST, per_second=RECEIVED_SIGNALS_PER_SECOND)
        self._usage = TunnelUsage()
        self._raw: RawPort | None = None
        self._endpoints = EndpointQueue(
            tunnel, own_name=self._name, lineage_of=self._lineage_of, timeouts=probes.timeouts
        )
        self._endpoints.keepalive_sent.watch(self._keepalive_sent)
        self._paths_changed = asyncio.Event()
        mesh.listen(PATH_CHANNEL, self._receive_signal)
        probes.news.watch(self._on_tunnel_event)
        probes.flooded.watch(lambda peer: peers.excess.note(self._lineage_of(peer), "probes"))

    # -- inputs ---------------------------------------------------------------------------------------

    def update_peers(self) -> None:
        """Start finding paths to the peers that are currently configured on the tunnel device.

        Call this only after the device has been updated. WireGuard drops a handshake from a peer that is not configured
        yet, and the peer does not retry for 5 s.
        """
        if self._peers.has_left or self._peers.is_expired:
            self._set_peers((), {})
        elif self._peers.own_address is not None:
            self._set_peers(self._peers.known(), self._peers.path_peers())

    def _set_peers(self, planned: Iterable[PlannedPeer], peers: Mapping[PeerName, PathPeer]) -> None:
        """Replace the set of peers that need a path."""
        before = self._planned
        self._planned = {peer.name: peer for peer in planned if peer.preshared_key and peer.name != self._name}
        for name, current in self._planned.items():
            if name in before and before[name].preshared_key != current.preshared_key:
                self.relay.reset_nonces(name)
                self._relay_autosave.changed()
        self._endpoints.peers = self._planned
        wanted = {name: peer for name, peer in peers.items() if name in self._planned}
        self.streams.allowed = wanted
        self._runner.feed(events.PathPeers(wanted))
        if self._planned:
            self._has_peers.set()

    def _receive_signal(self, message: Delivered) -> None:
        if not self._device_was_read.is_set():
            return
        if not self._signals.take(self._lineage_of(message.source), asyncio.get_running_loop().time()):
            return
        if (signal := decode_signal(message.payload)) is not None:
            self._runner.feed(events.SignalReceived(message.source, signal))

    def _on_tunnel_event(self, event: TunnelEvent) -> None:
        if isinstance(event, events.TunnelAlive):
            self._endpoints.tunnel_answered(event.peer)
        if not isinstance(event, MtuChanged):
            self._runner.feed(event)

    # -- queries --------------------------------------------------------------------------------------

    def view(self, peer: str) -> PathView | None:
        """Return a snapshot of the path to a peer, or None if the peer is unknown."""
        return self.paths.view(PeerName(peer))

    async def problems(self) -> Iterable[Problem]:
        return self.forwarder.problems

    def answers(self) -> Answers:
        return {WATCH_TUNNELS: self._watch_tunnels}

    async def _watch_tunnels(self, request: WatchRequest) -> Changed:
        self.probes.probe_often(sparing=request.sparing)
        return Changed()

    # -- outputs --------------------------------------------------------------------------------------

    async def check_new_host(self) -> None:
        RawPort.open(port=self._port, others=RELAY_PORTS, magic=MAGIC).close()

    async def run(self) -> None:
        """Find and maintain paths until cancelled. Raises UserError if raw sockets are not permitted."""
        self._raw = RawPort.open(port=self._port, others=RELAY_PORTS, magic=MAGIC, timeouts=self.probes.timeouts)
        try:
            await supervision.supervise(
                self._runner.run,
                self._relay_runner.run,
                partial(self._receive, self._raw),
                self._endpoints.run,
                self._poll_device,
                self._watch_addresses,
                self.forwarder.run,
                self.streams.run,
                self._report_paths,
                self._relay_autosave.run,
            )
        finally:
            self._raw.close()
            self._raw = None
            await self._relay_autosave.save_now()

    def _perform(self, output: PathOutput) -> None:
        match output:
            case events.ConnectivityCheck(
                peer=peer, endpoint=endpoint, nonce=nonce, allocate_for=allocate_for, uses_relay=uses_relay
            ):
                message = CheckMessage(
                    sender=self._name, receiver=peer, nonce=nonce, allocate_for=allocate_for, uses_relay=uses_relay
                )
                self._send(message, endpoint)
                if allocate_for is not None and not uses_relay:
                    log(DEBUG, Event.RELAY_ASKED, peer=allocate_for, relay=peer)
            case events.SetEndpoint(peer=peer, endpoint=endpoint, send_keepalive=send_keepalive):
                # If both ends started a handshake at once, neither would get a session. So one of them waits.
                if send_keepalive and peer < self._name:
                    asyncio.get_running_loop().call_later(KEEPALIVE_DELAY_S, self._send_late_keepalive, peer, endpoint)
                    send_keepalive = False
                self._endpoints.add(
                    peer,
                    endpoint,
                    send_keepalive=send_keepalive,
                    renew=output.renew_session,
                    is_urgent=output.is_urgent,
                )
                self._peers.choose(peer, endpoint)
            case events.ProbeTunnel() | events.TestTunnel():
                self.probes.feed(output)
            case events.SendSignal(peer=peer, signal=signal):
                self._send_signal(peer, signal)
            case events.OpenStream(peer=peer):
                self.streams.dial(peer)
            case events.CloseStream(peer=peer):
                self.streams.close(peer, "no path uses it")
            case events.PathsChanged():
                self._paths_changed.set()
            case events.ObservedEndpointsChanged():
                self._publish_observed(endpoint_texts(self.paths.observed.endpoints()))

    def _publish_observed(self, seen_as: tuple[str, ...]) -> None:
        """Publish the endpoints at which other peers see this host.

        Without a NAT, peers usually see only the preferred local endpoint that this host has already published, and no
        update is needed.
        """
        own = self._mesh.own
        if own.seen_as or own.advertised or seen_as != own.endpoints[:1]:
            self._mesh.publish(seen_as=seen_as)

    def _send_signal(self, peer: PeerName, signal: events.SignalMessage) -> None:
        """Send a signal, unless this host does not handle checks yet (see `_receive`).

        On a starved host, that can last a minute. The signal would say that there is no path, and every peer would take
        that for blocked UDP. For the same reason, the peers' signals are ignored meanwhile.
        """
        if self._device_was_read.is_set():
            self._mesh.send(PATH_CHANNEL, peer, encode_signal(signal))
            log(DEBUG, Event.SIGNAL_SENT, peer=peer, has_no_path=signal.has_no_path)

    def _send_late_keepalive(self, peer: PeerName, endpoint: Endpoint) -> None:
        """Send the delayed keepalive to a newly chosen endpoint, unless the path has changed in the meantime."""
        if (carrier := self.paths.carrier(peer)) is not None and carrier.endpoint == endpoint:
            self._endpoints.add(peer, endpoint, send_keepalive=True)

    def _perform_relay(self, output: relaying.RelayOutput) -> None:
        match output:
            case relaying.ForwardingsChanged():
                self.forwarder.wake()
                self._relay_autosave.changed()
            case relaying.RelayFull(largest=largest):
                self._peers.excess.note(largest, "requests to relay packets")
            case relaying.AllocationAnswer(peer=peer, far_peer=far_peer, end=end, nonce=nonce):
                # Do not tell the peer that the relayed path is ready until forwarding has been set up. Otherwise the
                # first packets that the peer sends would be lost.
                both = output.both_allocated and self.forwarder.forwards(peer, far_peer, end)
                answer = CheckMessage(
                    sender=self._name,
                    receiver=peer,
                    nonce=nonce,
                    observed_endpoint=end.source,
                    both_allocated=both,
                    other_uses_relay=both and output.other_uses_relay,
                    refused=output.refused or bool(self.forwarder.problems),
                    other_uses_stream=output.other_uses_stream,
                )
                self._send(answer, end.source, local=end.local)

    def _send(self, message: CheckMessage, to: Endpoint, *, local: Endpoint | None = None) -> None:
        key = self._check_key(message.receiver)
        if self._raw is None or key is None:
            return
        if not is_stream_address(to.address):
            self._raw.send(message.encode(key), to, local=local)
        elif (stream := self.streams.at(to.address)) is not None:
            if message.allocate_for is not None:
                self.streams.open_relay_port(stream, to.port)
            source_port = local.port if local else self._port
            if self._may_meet_full_link(message):
                stream.send_large_check(message.encode(key), source_port=source_port, port=to.port)
            elif self.paths.is_on_trial(message.receiver) and stream.has_retransmitted():
                # TCP would hide the loss from the screening, although a lossy stream stalls all that it carries.
                return
            else:
                stream.send_check(message.encode(key), source_port=source_port, port=to.port)

    def _may_meet_full_link(self, message: CheckMessage) -> bool:
        """Return whether a check or a response screens a candidate for a tunnel that may have filled its link."""
        if message.uses_relay:
            # This request keeps the current path alive.
            return False
        peer = message.allocate_for or message.receiver
        return self.paths.suspects_full_link(peer, asyncio.get_running_loop().time())

    def _check_key(self, name: PeerName | None) -> CheckKey | None:
        """Return the key that authenticates the checks to and from a peer, or None if the peer has no tunnel."""
        peer = None if name is None else self._planned.get(name)
        if peer is None or peer.preshared_key is None:
            return None
        return CheckKey.of(peer.preshared_key)

    async def _receive(self, raw: RawPort) -> None:
        # Handle no checks until each peer's endpoint has been read from the WireGuard device. A response to a check can
        # make this host choose a relay port for a peer, and that must be the port that WireGuard was using before the
        # agent restarted.
        await self._device_was_read.wait()
        async for content, source, local in raw:
            # Ignore packets from the loopback addresses that stand for peers connected over streams. With
            # `route_localnet` enabled, another host on the local network could spoof such an address.
            if not is_stream_address(source.address):
                with supervision.contained("a connectivity check"):
                    self._receive_check(content, source, local)

    def _receive_check(self, content: bytes, source: Endpoint, local: Endpoint) -> None:
        key = self._check_key(sender_of(content))
        message = None if key is None else decode(content, key)
        if message is None or message.receiver != self._name:
            return
        stream = self.streams.at(source.address)
        # A stream carries only the checks of the peer at its other end.
        if stream is not None and stream.connection.peer != message.sender:
            return
        if not self._checks.take(self._lineage_of(message.sender), asyncio.get_running_loop().time()):
            self._peers.excess.note(self._checks.largest(), "connectivity checks")
            return
        is_at_relay_port = local.port != self._port
        if message.observed_endpoint is not None:
            # The message is the response to one of this host's checks.
            self._runner.feed(
                events.CheckAnswered(
                    message.sender,
                    message.nonce,
                    message.observed_endpoint,
                    message.both_allocated,
                    message.other_uses_relay,
                    message.refused,
                    message.other_uses_stream,
                )
            )
        elif is_at_relay_port and message.allocate_for is not None:
            request = relaying.AllocationRequested(
                peer=message.sender,
                far_peer=message.allocate_for,
                end=relaying.End(source, local),
                nonce=message.nonce,
                uses_relay=message.uses_relay,
                checked=self.paths.checked(message.sender),
            )
            self._relay_runner.feed(request)
            if stream is not None:
                self._runner.feed(events.StreamUsed(message.sender))
        elif not is_at_relay_port and message.allocate_for is None:
            answer = CheckMessage(
                sender=self._name, receiver=message.sender, nonce=message.nonce, observed_endpoint=source
            )
            self._send(answer, source, local=local)
            self._runner.feed(events.CheckReceived(message.sender, source))

    def _keepalive_sent(self, peer: PeerName, endpoint: Endpoint) -> None:
        current = self.paths.working(peer)
        log(
            INFO,
            Event.PATH_CHANGED,
            peer=peer,
            via=current and current.via,
            transport=current and current.transport,
            endpoint=endpoint.text(),
        )
        self.probes.feed(PathSet(peer, endpoint))

    async def _read_device(self) -> None:
        """Read the device to learn each peer's current endpoint and which tunnels are in use."""
        names = {peer.public_key: name for name, peer in self._planned.items()}
        with suppress(DeviceError):
            peers = [
                (names[peer.public_key], peer)
                for peer in await self._tunnel.peers()
                if peer.last_handshake and peer.public_key in names
            ]
            now = asyncio.get_running_loop().time()
            packet_bytes = {name: ByteCounts(peer.tx_bytes, peer.rx_bytes) for name, peer in peers}
            usage = self._usage.update(
                packet_bytes, self.probes.probe_traffic_bytes, now, has_recent_loss=self.probes.has_recent_loss
            )
            self._runner.feed(events.TunnelsInUse(usage.used))
            self.probes.use(usage.used | self.paths.suspect_relays())
            for unanswered in usage.unanswered:
                self._runner.feed(unanswered)
                self.probes.feed(unanswered)
            self._runner.feed(
                events.DeviceEndpoints({name: peer.endpoint for name, peer in peers if peer.endpoint is not None})
            )
            for name, _ in peers:
                if (carrier := self.paths.carrier(name)) is not None:
                    self._peers.choose(name, carrier.endpoint)

    async def _poll_device(self) -> None:
        await self._has_peers.wait()
        while True:
            await self._read_device()
            self._device_was_read.set()
            pause_s = len(self._planned) / POLLED_PEERS_PER_SECOND
            idle_s = min(len(self._planned) / IDLE_POLLED_PEERS_PER_SECOND, POLL_INTERVAL_IDLE_S)
            if self._usage.is_any_used or idle_s <= POLL_INTERVAL_S:
                await asyncio.sleep(max(POLL_INTERVAL_S, pause_s))
            else:
                await asyncio.sleep(pause_s)
                await self._wait_for_traffic(idle_s)

    async def _wait_for_traffic(self, timeout_s: float) -> None:
        """Wait until the device carries traffic or the time has passed.

        This polls the device's total byte counters, which are cheaper to read than the per-peer counters.
        """
        before = self._traffic_bytes()
        for _ in range(int(timeout_s / TRAFFIC_INTERVAL_S)):
            await asyncio.sleep(TRAFFIC_INTERVAL_S)
            total = self._traffic_bytes()
            if total - before > UNUSED_BYTES:
                return
            before = total

    def _traffic_bytes(self) -> int:
        """Return the total bytes received and sent by the tunnel device, or 0 if the device does not exist."""
        try:
            return sum(int(file.read_bytes()) for file in self._counter_files)
        except OSError:
            return 0

    async def _watch_addresses(self) -> None:
        before = await self._read_addresses()
        self._announce_addresses(before)

        async def announce_change() -> None:
            nonlocal before
            # If the addresses change during the read, that change causes another one.
            with suppress(OSError):
                after = await self._read_addresses()
                if after.addresses != before.addresses or set(after.on_lans) != set(before.on_lans):
                    before = after
                    self._announce_addresses(after)

        reader = Reconciler(announce_change, interval_s=0.0, delay=partial(asyncio.sleep, ADDRESSES_SETTLE_S))
        await supervision.supervise(reader.run, partial(self._viewer.follow_addresses, reader.wake))

    async def _read_addresses(self) -> events.AddressesChanged:
        addresses = await self._tunnel.host_addresses()
        on_lans = await self._viewer.ask(lambda view: lan_addresses(view, addresses), routes="none")
        return events.AddressesChanged(addresses, on_lans)

    def _announce_addresses(self, change: events.AddressesChanged) -> None:
        """Tell the path finder this host's addresses, and the mesh too unless it knows them."""
        endpoints = endpoint_texts(Endpoint(address, self._port) for address in change.addresses)
        on_vpns = endpoint_texts(Endpoint(address, self._port) for address in change.on_vpns)
        if endpoints != self._mesh.own.endpoints or on_vpns != self._mesh.own.on_vpns:
            self._mesh.publish(endpoints=endpoints, on_vpns=on_vpns)
        self._runner.feed(change)

    async def _report_paths(self) -> None:
        """Keep the mesh informed of which of this host's paths are not direct, and why."""
        since: dict[PeerName, float] = {}
        loop = asyncio.get_running_loop()
        while True:
            await self._paths_changed.wait()
            rate = REPORTED_PEERS_PER_SECOND / self.probes.timeouts.load_factor()
            await asyncio.sleep(max(REPORT_INTERVAL_S, len(self._planned) / rate))
            self._paths_changed.clear()
            since = {name: since.get(name, loop.time()) for name in self.paths.indirect()}
            lasting = [name for name in since if loop.time() - since[name] >= REPORT_AFTER_S]
            if len(lasting) < len(since):
                # Some paths have not been indirect for long enough to tell the mesh about them, so check again later.
                self._paths_changed.set()
            # Not all may fit into the report. Peers with a large fair share go first, then those without any path.
            weights = shares(lasting, self._lineage_of)
            lasting.sort(key=lambda name: (-weights[name], self.paths.working(name) is not None, name))
            self._publish_paths(lasting)

    def _publish_paths(self, indirect: list[PeerName]) -> None:
        """Tell the mesh how this host reaches the peers in `indirect`, to which it has no direct path.

        If there are too many peers to report, those at the end of `indirect` are omitted.
        """
        working = {name: self.paths.working(name) for name in indirect}
        over_tcp = {name: current.kind for name, current in working.items() if current and current.uses_tcp}
        by_kind = sorted(over_tcp, key=lambda name: over_tcp[name])
        tcp_paths = tuple(sorted(by_kind[:TCP_PATHS_MAX]))
        if tcp_paths != self._mesh.own.tcp_paths:
            self._mesh.publish(tcp_paths=tcp_paths)
        reports = []
        # Do not report peers that are reached over a stream without a relay. A path report without a relay would tell
        # other hosts that this host cannot reach the peer at all.
        reportable = [name for name in indirect if over_tcp.get(name) is not PathKind.STREAM]
        for name in sorted(reportable[:REPORTS_MAX]):
            view = self.paths.view(name)
            assert view is not None
            relay = None if view.path is None else view.path.relay
            reports.append(PathReport(name, relay, view.reason[:REPORT_CHARACTERS_MAX]))
        self._mesh.feed(ReportPaths(tuple(sorted(reports, key=lambda report: report.relay is not None))))
