"""Simulates agents that find paths to each other: hosts behind each kind of NAT, WireGuard devices, relays and crashes.

The NATs behave like the real ones of `tests.toolkit.nat`. The model of a WireGuard device follows the source of the
last packet, and needs a handshake before it carries packets. It starts at most one handshake in 5 s, unless it is told
to renew the session. The real `Prober` probes the tunnels.

Cuts and losses affect only UDP. A stream can be dialled to a host without a NAT or firewall, and loses nothing.

With `counts_bytes`, the real `TunnelUsage` reads the devices' counters, and finds the traffic that is unanswered.

Devices and relays work without their agents. Everything else waits in the agent's queues, and costs it CPU time.
"""

import random
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import cache, partial
from ipaddress import IPv4Address, ip_interface, ip_network
from math import inf

from gossip import PeerName
from tests.toolkit.nat import NatKind
from tests.toolkit.simulator import Core, CoreSet, Host, Simulator
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.connectivity import events
from weavemesh.mesh.connectivity.device.endpoint_update import SESSION_S
from weavemesh.mesh.connectivity.finding.path_finder import PathFinder
from weavemesh.mesh.connectivity.probing import tunnel_prober
from weavemesh.mesh.connectivity.probing.path_mtu import MtuChanged, PathMtus, SendProbe
from weavemesh.mesh.connectivity.probing.tunnel_usage import ByteCounts, ProbeBytes, TunnelUsage, counted_bytes
from weavemesh.mesh.connectivity.relay_server import relay as relaying
from weavemesh.mesh.connectivity.streams.stream import DEVICE_PORT, OWN_ADDRESS
from weavemesh.mesh.connectivity.timing import RENEW_AFTER_S
from weavemesh.mesh.limits.lineages import unrelated
from weavemesh.mesh.peers.peer import PathPeer, is_stream_address

DIRECT = "direct"
PORT = 6783
RELAY_PORTS = range(26783, 26911)
MAPPING_LIFETIME_S = 30.0
HANDSHAKE_INTERVAL_S = 5.0
REKEY_AFTER_S, REJECT_AFTER_S = 120.0, 180.0
DEVICE_POLL_INTERVAL_S = 1.0
DATAGRAM_COST_S, SIGNAL_COST_S, DIAL_COST_S = 0.0003, 0.001, 0.01
"""Rough CPU times of a real agent."""
MESSAGE_SIZES = {"handshake": 148, "handshake response": 92, "keepalive": 32}


@dataclass
class Nat:
    """The NAT in front of one host, or none."""

    kind: NatKind
    outside: IPv4Address
    inside: IPv4Address
    rng: random.Random
    ports: dict[object, int] = field(default_factory=dict)
    used_at: dict[int, float] = field(default_factory=dict)
    contacted_at: dict[tuple[int, object], float] = field(default_factory=dict)
    """When a port last sent to an endpoint, and when to any port of an address."""

    def translate_source(self, destination: Endpoint, now: float) -> Endpoint:
        """The source of a packet from the host to `destination`, as others see it."""
        if self.kind == "none":
            return Endpoint(self.outside, PORT)
        key = destination if self.kind == "symmetric" else None
        port = self.ports.get(key)
        if port is None or (key is not None and now - self.used_at[port] > MAPPING_LIFETIME_S):
            self.ports[key] = port = self.rng.randint(30000, 60000) if key else 20000
        self.used_at[port] = self.contacted_at[(port, destination)] = self.contacted_at[(port, destination.address)] = (
            now
        )
        return Endpoint(self.outside, port)

    def accepts(self, source: Endpoint, port: int, now: float) -> bool:
        """Whether the NAT lets in a packet from `source` to this outside port."""
        if self.kind == "none":
            return True
        if port not in self.used_at or now - self.used_at[port] > MAPPING_LIFETIME_S:
            return False
        if self.kind == "full-cone":
            return True
        since = self.contacted_at.get((port, source.address if self.kind == "address-restricted" else source))
        return since is not None and now - since <= MAPPING_LIFETIME_S


@dataclass(eq=False)
class Lan:
    """A further network between some hosts. Several may have the same subnet."""

    subnet: str
    is_vpn: bool = False
    is_up: bool = True
    slowness: float = 1.0
    """The factor on the usual delay between two hosts."""
    members: dict[IPAddress, "PathHost"] = field(default_factory=dict)

    def attach(self, host: "PathHost", number: int) -> IPAddress:
        """Give a host the address with this number, and return it."""
        address = ip_network(self.subnet)[number]
        self.members[address] = host
        host.lans[self] = address
        return address


@dataclass
class Tunnel:
    """State of one peer on a device."""

    endpoint: Endpoint | None = None
    session: float = -inf
    """The time of the handshake of the session that is used to send."""
    keys: tuple[float, ...] = ()
    """The sessions whose packets can be decrypted."""
    handshake_at: float = -inf
    staged: list["Packet"] = field(default_factory=list)
    """The packets that wait for a handshake."""
    sent_bytes: int = 0
    received_bytes: int = 0

    def has_session(self, now: float) -> bool:
        return now - self.session < REJECT_AFTER_S


class PathsAndProbes(CoreSet):
    """The cores of one agent: path finder, prober and relay."""

    def __init__(self, paths: PathFinder, prober: tunnel_prober.Prober, relay: relaying.Relay) -> None:
        self.paths, self.prober, self.relay = paths, prober, relay
        self.usage = TunnelUsage()
        self.probe_bytes = defaultdict[PeerName, ProbeBytes](ProbeBytes)

    def cores(self) -> tuple[Core, ...]:
        return (self.paths, self.prober, self.relay)

    def receive(self, event: object, now: float) -> None:
        if isinstance(event, events.TunnelsInUse | events.TrafficUnanswered):
            self.paths.receive(event, now)
        if isinstance(event, tunnel_prober.ProbeInput):
            self.prober.receive(event, now)
        elif isinstance(event, relaying.AllocationRequested):
            self.relay.receive(event, now)
        else:
            self.paths.receive(event, now)


@dataclass(eq=False, kw_only=True)
class PathHost(Host[PathsAndProbes]):
    """One machine. Its device keeps running when its agent ends."""

    name: PeerName
    nat: Nat
    forwards: bool
    has_streams: bool = False
    """False if the network lets no stream to or from this host succeed."""
    is_behind_firewall: bool = False
    """No UDP passes, and TCP only outwards."""
    has_open_relay_ports: bool = True
    kernel_forwards: bool = True
    """False if the packets that its kernel relays get lost."""
    forgets_after_s: float | None = None
    """How long its stateful firewall remembers a UDP flow, if it has one."""
    flows: dict[Endpoint, float] = field(default_factory=dict)
    lans: dict[Lan, IPAddress] = field(default_factory=dict)
    advertised: tuple[IPAddress, ...] = ()
    is_powered: bool = True
    """The device works, with or without an agent."""
    is_polling: bool = False
    """The agent reads its device, from the moment that it knows its peers."""
    last_nonces: dict[PeerName, int] = field(default_factory=dict)
    """The nonces that the relay has kept over a restart."""
    forwardings: tuple[relaying.Forwarding, ...] = ()
    device: dict[PeerName, Tunnel] = field(default_factory=dict)
    checks: list[float] = field(default_factory=list)
    changes: dict[PeerName, list[float]] = field(default_factory=dict)

    @property
    def stream_address(self) -> IPv4Address:
        """The address that stands for this host at the other end of a stream."""
        return IPv4Address(f"127.87.1.{self.index + 1}")

    def working_forwardings(self) -> list[relaying.Forwarding]:
        return [pair for pair in self.forwardings if self.kernel_forwards or not pair.is_for_kernel]

    def lan_towards(self, address: IPAddress) -> Lan | None:
        """Return the network into which this host routes an address, or None for its default route."""
        return next((lan for lan, own in self.lans.items() if address in _interface(lan, own).network), None)

    def addresses(self) -> events.AddressesChanged:
        lans = [_interface(lan, address) for lan, address in self.lans.items() if not lan.is_vpn]
        return events.AddressesChanged((self.nat.inside, *self.lans.values()), (ip_interface(self.nat.inside), *lans))

    @property
    def can_be_dialled(self) -> bool:
        return self.nat.kind == "none" and not self.is_behind_firewall

    @property
    def overlay_address(self) -> IPv4Address:
        return IPv4Address(f"10.32.{self.index}.1")


@dataclass(frozen=True)
class Packet:
    """A packet in the network between the hosts."""

    kind: str
    sender: PeerName
    receiver: PeerName
    content: tuple[object, ...] = ()
    size: int = 100
    session: float = -inf

    @property
    def counted_bytes(self) -> int:
        return MESSAGE_SIZES.get(self.kind) or counted_bytes(self.size)


class PathSimulator(Simulator[PathHost]):
    """Hosts, their NATs, and the network between them."""

    def __init__(
        self,
        *,
        seed: int = 1,
        kinds: Sequence[NatKind],
        delay_s: tuple[float, float] = (0.002, 0.02),
        loss: float = 0.0,
        forwards: Sequence[bool] | None = None,
        streams: bool = False,
        counts_bytes: bool = False,
    ) -> None:
        super().__init__(seed=seed, hosts=[], delay_s=delay_s, loss=loss)
        self.counts_bytes = counts_bytes
        self.missing_links: set[frozenset[int]] = set()
        """Pairs of hosts without a control link."""
        self.invented: dict[PeerName, tuple[PathPeer, IPv4Address]] = {}
        """Peers that all hosts hear of, with their addresses in the mesh."""
        self.streams: set[frozenset[int]] = set()
        """Pairs of hosts with an open stream."""
        self.lineage_of = unrelated
        self.counts = Counter[str]()
        """Events of all hosts: dials, signals, relay requests, path changes, and data that was sent or received."""
        self.drops: Callable[[PathHost, PathHost, Endpoint, Packet], bool] = lambda *_: False
        """Whether the network drops a UDP packet from one host to an endpoint of another."""
        self.is_busy: Callable[[PathHost, PathHost], bool] = lambda *_: True
        """Whether the tunnel between two hosts is in use."""
        self.has_heard_of: Callable[[PathHost, PathHost], bool] = lambda *_: True
        """Whether gossip has told one host about another. Until then, it has no key for that host's checks."""
        self._components: tuple[object, dict[int, int]] = (None, {})
        self._outdated: set[PathHost] = set()
        self.distance: dict[tuple[int, int], float] = {}
        for index, kind in enumerate(kinds):
            outside = IPv4Address(f"198.51.100.{index + 1}")
            inside = outside if kind == "none" else IPv4Address(f"10.0.{index}.2")
            nat = Nat(kind, outside, inside, self.rng)
            willing = True if forwards is None else forwards[index]
            self.hosts.append(
                PathHost(index=index, name=PeerName(f"p{index:02}"), nat=nat, forwards=willing, has_streams=streams)
            )
        self.by_name = {host.name: host for host in self.hosts}
        self.by_address: dict[IPAddress, PathHost] = {host.nat.outside: host for host in self.hosts}
        self.by_address |= {host.stream_address: host for host in self.hosts}
        self.by_overlay_address = {host.overlay_address: host for host in self.hosts}
        for one in range(len(kinds)):
            for other in range(one):
                self.distance[one, other] = self.distance[other, one] = self.rng.uniform(*delay_s)

    # -- hosts ---------------------------------------------------------------------------------------------------------

    def start(self, host: PathHost) -> None:
        if host.is_powered:
            super().start(host)

    def build(self, host: PathHost) -> PathsAndProbes:
        mtus = PathMtus(device_mtu=1420, unproven=1420, adopted={}, rng=self.rng, lineage_of=self.lineage_of)
        prober = tunnel_prober.Prober(mtus, rng=self.rng, lineage_of=self.lineage_of)
        paths = PathFinder(
            name=host.name,
            nonce=host.life << 40,
            advertised=host.advertised,
            lineage_of=self.lineage_of,
            timeouts=prober.timeouts,
        )
        return PathsAndProbes(
            paths,
            prober,
            relaying.Relay(enabled=host.forwards, last_nonces=host.last_nonces, lineage_of=self.lineage_of),
        )

    def join(self, host: PathHost) -> None:
        self._gossip(0.01, 0.1)
        host.is_polling = False

    def _gossip(self, *delay_s: float) -> None:
        """Let all hosts learn of a change within this range of delays. Changes in the meantime arrive with it."""

        def arrive(host: PathHost) -> None:
            self._outdated.remove(host)
            self.at(self.now, partial(self.update_peers, host), host=host)

        for host in self.hosts:
            if host not in self._outdated:
                self._outdated.add(host)
                self.at(self.now + self.rng.uniform(*delay_s), partial(arrive, host))

    def crash(self, host: PathHost) -> None:
        """End the agent. The device keeps running."""
        if host.is_up:
            host.last_nonces = host.core.relay.last_nonces()
        super().crash(host)
        host.forwardings = tuple(pair for pair in host.forwardings if pair.is_for_kernel)
        for other in self.hosts:
            self.close_stream(host, other)
        for other in self.hosts:
            self.at(self.now + 1.0, partial(self.update_peers, other))

    def power_off(self, host: PathHost) -> None:
        """Switch the machine off: its device and its forwardings end, too."""
        self.crash(host)
        host.is_powered = False
        host.device.clear()
        host.forwardings = ()

    def power_on(self, host: PathHost) -> None:
        host.is_powered = True
        self.start(host)

    def stand_still(self, host: PathHost, seconds: float, *, agent_runs: bool = False) -> None:
        """Pause a machine, or only its network. Control links end after some seconds, and return soon after it."""
        self.freeze(host, 0.0 if agent_runs else seconds)
        self.partition([host], seconds)

    def partition(self, some: Sequence[PathHost], seconds: float) -> None:
        """Cut some hosts off from the others for a while."""
        others = [other for other in self.hosts if other not in some]

        def set_links(missing: set[frozenset[int]]) -> None:
            self.missing_links = missing
            for each in self.hosts:
                self.at(self.now + (4.0 if missing else 0.0), partial(self.update_peers, each), host=each)

        self.part(some, others)
        set_links({frozenset((host.index, other.index)) for host in some for other in others})
        self.at(self.now + seconds, self.heal)
        self.at(self.now + seconds + 0.7, partial(set_links, set()))

    def outlast_avoidances(self) -> None:
        """Run until no host avoids a path any more because it has lost packets. That can take ten minutes."""
        paths = [path for host in self.hosts if host.is_up for path in host.core.paths._paths.values()]
        ends = [avoidance.until for path in paths for avoidance in path.history.avoided.values()]
        self.run(max([self.now, *ends]) - self.now)

    def send_data(self, one: PathHost, other: PathHost, *, per_second: float = 20.0) -> None:
        """From now on, send full-size packets through the tunnel in both directions."""

        def send(sender: PathHost, receiver: PathHost) -> None:
            self.counts["sent"] += 1
            self._send_inside(sender, receiver.name, "data", 0, size=1420)
            self.at(self.now + self.rng.expovariate(per_second), partial(send, sender, receiver))

        send(one, other)
        send(other, one)

    def send_datagram(self, sender: PathHost, receiver: PathHost) -> None:
        """Send one small packet through the tunnel, which gets no answer."""
        self._send_inside(sender, receiver.name, "data", 0, size=29)

    def connect_s(self, client: PathHost, server: PathHost) -> float:
        """Open a TCP connection, and return how long that took. Linux before 6.5 repeats a SYN after 1, 3 and 7 s."""
        before = self.counts["connections"]

        def send() -> None:
            if self.counts["connections"] == before:
                self._send_inside(client, server.name, "syn", 0, size=60)

        for after_s in (0, 1, 3, 7, 15, 31, 63):
            self.at(self.now + after_s, send)
        return self.run_until(lambda: self.counts["connections"] > before, at_most_s=127, step_s=0.05)

    def change_addresses(self, host: PathHost) -> None:
        """Tell a host, and soon all others, that its addresses have changed."""
        self.feed(host, host.addresses())
        self._gossip(0.02, 0.2)

    def update_peers(self, host: PathHost) -> None:
        """Give a host the present information of the mesh about all others."""
        if not host.is_up:
            return
        peers = {name: peer for name, (peer, _) in self.invented.items()}
        components = self._control_components()
        for other in self.hosts:
            if other is host or other.life == 0 or not self.has_heard_of(host, other):
                continue
            seen = other.core.paths.observed.endpoints() if other.is_up else ()
            own = _at_port(other.nat.inside, *other.lans.values())
            advertised = _at_port(*other.advertised)
            endpoints = tuple(dict.fromkeys((*advertised, *seen, *own)))
            on_vpns = _at_port(*(address for lan, address in other.lans.items() if lan.is_vpn))
            ports = RELAY_PORTS if other.forwards else range(0)
            peers[other.name] = PathPeer(
                endpoints,
                ports,
                components.get(other.index) == components[host.index],
                own=own,
                advertised=advertised,
                on_vpns=on_vpns,
                is_dialled=host.has_streams and self._has_dialled(host, other),
            )
            host.device.setdefault(other.name, Tunnel())
        if not host.is_polling:
            self.feed(host, host.addresses())
        self.feed(host, events.PathPeers(peers))
        if not host.is_polling:
            host.is_polling = True
            self._poll_device(host)
        addresses = {name: self.by_name[name].overlay_address for name in peers if name in self.by_name}
        invented = {name: address for name, (_, address) in self.invented.items()}
        host.core.prober.receive(tunnel_prober.ProbeTargets(invented | addresses), self.now)
        used = frozenset(name for name in addresses if self.is_busy(host, self.by_name[name]))
        self.feed(host, events.TunnelsInUse(used))

    def _has_dialled(self, host: PathHost, other: PathHost) -> bool:
        """Whether `host` has opened a control link to `other`."""
        is_linked = other.is_up and frozenset((host.index, other.index)) not in self.missing_links
        return is_linked and other.can_be_dialled and (host.name < other.name or not host.can_be_dialled)

    def _open_stream(self, host: PathHost, other: PathHost) -> None:
        pair = frozenset((host.index, other.index))
        is_possible = host.has_streams and other.has_streams and other.can_be_dialled
        if is_possible and host.is_up and other.is_polling and pair not in self.streams:
            self.streams.add(pair)
            for end, far in ((host, other), (other, host)):
                self.feed(end, events.StreamChanged(far.name, Endpoint(far.stream_address, DEVICE_PORT)))

    def close_stream(self, host: PathHost, other: PathHost) -> None:
        if (pair := frozenset((host.index, other.index))) in self.streams:
            self.streams.remove(pair)
            for end, far in ((host, other), (other, host)):
                self.at(self.now, partial(self.feed, end, events.StreamChanged(far.name, None)), host=end)

    def _poll_device(self, host: PathHost) -> None:
        endpoints = {name: tunnel.endpoint for name, tunnel in host.device.items() if tunnel.session > -inf}
        self.feed(host, events.DeviceEndpoints(endpoints))
        # Large meshes are read less often than real ones, to save time.
        interval_s = max(DEVICE_POLL_INTERVAL_S, len(self.hosts) / 10)
        if self.counts_bytes:
            interval_s = DEVICE_POLL_INTERVAL_S
            counts = {
                name: ByteCounts(tunnel.sent_bytes, tunnel.received_bytes) for name, tunnel in host.device.items()
            }
            for event in host.core.usage.update(counts, host.core.probe_bytes.__getitem__, self.now).unanswered:
                self.feed(host, event)
        self.at(self.now + interval_s, partial(self._poll_device, host), host=host)

    def _has_control_path(self, one: PathHost, other: PathHost) -> bool:
        """Whether control links connect the two hosts, perhaps through others that run."""
        components = self._control_components()
        return one.is_up and components[one.index] == components.get(other.index)

    def _control_components(self) -> dict[int, int]:
        """Map each running host to one of the hosts to which control links connect it."""
        left = {host.index for host in self.hosts if host.is_up}
        if self._components[0] != (left, self.missing_links):
            components = {}
            self._components = (set(left), set(self.missing_links)), components
            while left:
                reached = [left.pop()]
                for here in reached:
                    components[here] = reached[0]
                    linked = {other for other in left if frozenset((here, other)) not in self.missing_links}
                    reached += linked
                    left -= linked
        return self._components[1]

    def check(self, host: PathHost) -> None:
        """A relay must be reached directly, and the next deadline must not be late."""
        if len(self.hosts) > 10:
            # A pass over all peers after each event would take too long.
            return
        paths = host.core.paths
        sleeps_until = inf if (when := paths.deadline()) is None else when
        assert all(path.deadline() >= sleeps_until for path in paths._paths.values()), "the deadline is too late"
        for other in self.hosts:
            if (path := paths.working(other.name)) is not None and path.relay is not None:
                assert path.relay not in (host.name, other.name)
                if is_stream_address(path.endpoint.address):
                    continue
                back = paths.working(path.relay)
                assert back is None or back.relay is None, f"{host.name} reaches {other.name} by {path} and {back}"

    def perform(self, host: PathHost, output: object) -> None:
        match output:
            case events.ConnectivityCheck(
                peer=peer, endpoint=endpoint, nonce=nonce, allocate_for=allocate_for, uses_relay=uses_relay
            ):
                host.checks.append(self.now)
                self.counts["relay requests"] += allocate_for is not None
                self._send(host, endpoint, Packet("check", host.name, peer, (nonce, allocate_for, uses_relay)))
            case events.SetEndpoint():
                self._set_endpoint(host, output)
            case events.ProbeTunnel() | events.TestTunnel():
                host.core.prober.receive(output, self.now)
            case events.SendSignal(peer=peer, signal=signal):
                self.counts["signals"] += 1
                self.charge(host, SIGNAL_COST_S)
                if self._has_control_path(host, other := self.by_name[peer]):
                    receive = partial(self.feed, other, events.SignalReceived(host.name, signal))
                    when = self.now + 2 * self.distance[host.index, other.index]
                    self.at(when, partial(self.submit, other, SIGNAL_COST_S, receive, droppable=False))
            case events.OpenStream(peer=peer):
                self.counts["dials"] += 1
                other = self.by_name[peer]
                accept = partial(self._open_stream, host, other)
                when = self.now + 6 * self.distance[host.index, other.index]
                self.at(when, partial(self.submit, other, DIAL_COST_S, accept, droppable=False), host=host)
            case events.CloseStream(peer=peer):
                self.close_stream(host, self.by_name[peer])
            case events.ObservedEndpointsChanged():
                if host.nat.kind != "none":
                    self._gossip(0.02, 0.2)
            case _:
                self._perform_probe_or_relay(host, output)

    def _set_endpoint(self, host: PathHost, output: events.SetEndpoint) -> None:
        peer, tunnel = output.peer, host.device[output.peer]
        self.counts["path changes"] += tunnel.endpoint not in (None, output.endpoint)
        tunnel.endpoint = output.endpoint
        if output.renew_session or output.is_urgent:
            self._renew_session(host, peer, always=output.renew_session)
        if host.name < peer and (output.send_keepalive or output.renew_session):
            self.at(self.now + RENEW_AFTER_S, partial(self._renew_session, host, peer), host=host)
        if output.send_keepalive:
            self._send_inside(host, peer, "keepalive", 0)
            host.core.prober.receive(tunnel_prober.PathSet(peer, output.endpoint), self.now)
            host.changes.setdefault(peer, []).append(self.now)

    def _perform_probe_or_relay(self, host: PathHost, output: object) -> None:
        """Perform an output of the prober or the relay."""
        match output:
            case SendProbe(address=address, nonce=nonce):
                peer = self.by_overlay_address[address].name
                self.counts["probes"] += 1
                self._send_inside(host, peer, "probe", nonce, size=output.packet_bytes + 60)
                if output.has_echo:
                    self._send_inside(host, peer, "echo", nonce)
            case events.TunnelAlive() | events.TunnelStalled() | events.TunnelSilent() | events.TunnelTested():
                self.counts["silences"] += isinstance(output, events.TunnelSilent)
                self.at(self.now, partial(self.feed, host, output))
            case MtuChanged():
                self.counts["MTU changes"] += 1
            case relaying.AllocationAnswer():
                content = (
                    output.nonce,
                    output.end.source,
                    output.both_allocated,
                    output.other_uses_relay,
                    output.refused,
                    output.other_uses_stream,
                )
                packet = Packet("answer", host.name, output.peer, content)
                self._send(host, output.end.source, packet, port=output.end.local.port)
            case relaying.ForwardingsChanged():
                host.forwardings = host.core.relay.forwardings()

    # -- packets --------------------------------------------------------------------------------------

    def _renew_session(self, host: PathHost, peer: PeerName, *, always: bool = False) -> None:
        if (tunnel := host.device.get(peer)) is not None and (always or self.now - tunnel.session > SESSION_S):
            host.device[peer] = Tunnel(tunnel.endpoint)
            self._send_inside(host, peer, "keepalive", 0)

    def _send_inside(self, host: PathHost, peer: PeerName, kind: str, nonce: int, *, size: int = 100) -> None:
        """Send a packet through the tunnel. Without a session, it waits for a handshake."""
        tunnel = host.device.get(peer)
        if tunnel is None or tunnel.endpoint is None:
            return
        if self.now - tunnel.session > REKEY_AFTER_S and self.now - tunnel.handshake_at >= HANDSHAKE_INTERVAL_S:
            tunnel.handshake_at = self.now
            self._send(host, tunnel.endpoint, Packet("handshake", host.name, peer, session=self.now))
        packet = Packet(kind, host.name, peer, (nonce,), size, tunnel.session)
        if self.counts_bytes and host.is_up and kind in ("probe", "reply", "echo"):
            host.core.probe_bytes[peer] += ProbeBytes(sent=packet.counted_bytes)
        if tunnel.has_session(self.now):
            self._send(host, tunnel.endpoint, packet)
        else:
            tunnel.staged = [*tunnel.staged[-127:], packet]

    def _send(self, host: PathHost, to: Endpoint, packet: Packet, *, port: int = PORT) -> None:
        if self.counts_bytes and packet.kind not in ("check", "answer"):
            host.device[packet.receiver].sent_bytes += packet.counted_bytes
        if host.forgets_after_s is not None:
            host.flows[to] = self.now
        self._travel(host, self._source(host, to, port), to, packet)

    def _source(self, host: PathHost, to: Endpoint, port: int) -> Endpoint:
        """The source of a packet from this port of the device or of the relay, as its receiver sees it."""
        if is_stream_address(to.address):
            return Endpoint(host.stream_address, DEVICE_PORT if port == PORT else port)
        if (lan := host.lan_towards(to.address)) is not None:
            return Endpoint(host.lans[lan], port)
        source = host.nat.translate_source(to, self.now)
        return source if port == PORT else Endpoint(host.nat.outside, port)

    def _is_open(self, origin: PathHost, target: PathHost, to: Endpoint) -> bool:
        """Whether the stream exists, or else whether no cut and no firewall drops the datagram."""
        if is_stream_address(to.address):
            return frozenset((origin.index, target.index)) in self.streams
        if origin.is_behind_firewall or target.is_behind_firewall or (origin.index, target.index) in self.cuts:
            return False
        return target.has_open_relay_ports or to.port not in RELAY_PORTS

    def _accepts(self, host: PathHost, source: Endpoint, to: Endpoint) -> bool:
        if host.forgets_after_s is not None and not is_stream_address(to.address):
            if self.now > host.flows.get(source, -inf) + host.forgets_after_s:
                return False
            host.flows[source] = self.now
        passes_no_nat = is_stream_address(to.address) or to.address in host.lans.values()
        return host.is_powered and (passes_no_nat or host.nat.accepts(source, to.port, self.now))

    def _target(self, origin: PathHost, to: Endpoint) -> PathHost | None:
        """The host that gets the packets from `origin` to an endpoint."""
        if (lan := origin.lan_towards(to.address)) is None:
            return self.by_address.get(to.address)
        return lan.members.get(to.address) if lan.is_up else None

    def _travel(self, origin: PathHost, source: Endpoint, to: Endpoint, packet: Packet) -> None:
        target = self._target(origin, to)
        is_lost = target is None or not self._is_open(origin, target, to)
        if not is_lost and not is_stream_address(to.address):
            is_lost = self.rng.random() < self.loss or self.drops(origin, target, to, packet)
        if is_lost:
            return
        delay = 0.0001 if target is origin else self.distance[origin.index, target.index]
        if (lan := origin.lan_towards(to.address)) is not None:
            delay *= lan.slowness
        when = self.now + delay * self.rng.uniform(1.0, 1.1)
        self.at(when, partial(self._arrive, target, source, to, packet))

    def _arrive(self, host: PathHost, source: Endpoint, to: Endpoint, packet: Packet) -> None:
        if not self._accepts(host, source, to):
            return
        if to.port in RELAY_PORTS and packet.kind not in ("check", "answer"):
            self._forward(host, source, to, packet)
        elif packet.receiver != host.name:
            return  # authenticated with the key of another pair
        elif packet.kind in ("check", "answer"):
            receive = partial(self._receive_check, host, source, to, packet)
            self.submit(host, DATAGRAM_COST_S, receive, droppable=True, socket="checks")
        else:
            self._receive_in_tunnel(host, source, packet)

    def _forward(self, host: PathHost, source: Endpoint, to: Endpoint, packet: Packet) -> None:
        for pair in host.working_forwardings():
            for end, other in ((pair.first, pair.second), (pair.second, pair.first)):
                if end.source == source and end.local.port == to.port:
                    leaves_from = _relay_source(host, other)
                    self._travel(host, leaves_from, other.source, packet)
                    return

    def _receive_check(self, host: PathHost, source: Endpoint, to: Endpoint, packet: Packet) -> None:
        if not self.has_heard_of(host, self.by_name[packet.sender]):
            return
        if packet.kind == "answer":
            nonce, observed_endpoint, *rest = packet.content
            self.feed(host, events.CheckAnswered(packet.sender, nonce, observed_endpoint, *rest))  # type: ignore[arg-type]  # as sent
            return
        nonce, allocate_for, uses_relay = packet.content
        assert isinstance(nonce, int) and isinstance(uses_relay, bool)
        if allocate_for is None:
            self._send(host, source, Packet("answer", host.name, packet.sender, (nonce, source)))
            self.feed(host, events.CheckReceived(packet.sender, source))
            return
        is_in_stream = is_stream_address(source.address)
        end = relaying.End(source, Endpoint(OWN_ADDRESS if is_in_stream else host.nat.outside, to.port))
        if is_in_stream:
            self.feed(host, events.StreamUsed(packet.sender))
        checked = host.core.paths.checked(packet.sender)
        self.feed(
            host,
            relaying.AllocationRequested(packet.sender, PeerName(str(allocate_for)), end, nonce, uses_relay, checked),
        )

    def _receive_in_tunnel(self, host: PathHost, source: Endpoint, packet: Packet) -> None:
        tunnel = host.device.get(packet.sender)
        if tunnel is None:
            return
        if packet.kind.startswith("handshake"):
            tunnel.keys = (*tunnel.keys[-2:], packet.session)
        if packet.session not in tunnel.keys:
            return
        tunnel.endpoint = source
        if self.counts_bytes:
            tunnel.received_bytes += packet.counted_bytes
            if host.is_up and packet.kind in ("probe", "reply", "echo reply"):
                host.core.probe_bytes[packet.sender] += ProbeBytes(received=packet.counted_bytes)
        if packet.kind == "handshake":
            self._send(host, source, Packet("handshake response", host.name, packet.sender, session=packet.session))
            return
        tunnel.session = max(tunnel.session, packet.session)
        while tunnel.staged:
            self._send(host, source, replace(tunnel.staged.pop(0), session=tunnel.session))
        self._deliver(host, packet)

    def _deliver(self, host: PathHost, packet: Packet) -> None:
        match packet.kind:
            case "handshake response":
                self._send_inside(host, packet.sender, "keepalive", 0)
            case "data":
                self.counts["received"] += 1
            case "syn":
                self._send_inside(host, packet.sender, "syn-ack", 0, size=60)
            case "syn-ack":
                self.counts["connections"] += 1
            case "probe":
                reply = partial(self._send_inside, host, packet.sender, "reply", *packet.content)
                self.submit(host, DATAGRAM_COST_S, reply, droppable=True, socket="probes")
            case "echo":
                self._send_inside(host, packet.sender, "echo reply", *packet.content)
            case "reply" | "echo reply":
                is_echo = packet.kind == "echo reply"
                receive = partial(self.feed, host, tunnel_prober.ProbeAnswered(packet.sender, *packet.content, is_echo))
                self.submit(host, DATAGRAM_COST_S, receive, droppable=True, socket="echoes" if is_echo else "probes")

    # -- queries -----------------------------------------------------------------------------------------

    def via(self, one: PathHost, other: PathHost) -> str | None:
        """The path to `other` as `one` knows it."""
        path = one.core.paths.working(other.name) if one.is_up else None
        return path and path.via

    def packets_pass(self, one: PathHost, other: PathHost) -> bool:
        """Whether a packet from `one` would reach `other` now, given the present devices, NATs and forwardings."""
        tunnel, back = one.device.get(other.name), other.device.get(one.name)
        if tunnel is None or back is None or tunnel.endpoint is None or tunnel.session not in back.keys:
            return False
        return self._reaches(one, self._source(one, tunnel.endpoint, PORT), tunnel.endpoint, other)

    def _reaches(self, origin: PathHost, source: Endpoint, to: Endpoint, other: PathHost) -> bool:
        target = self._target(origin, to)
        if target is None or not self._is_open(origin, target, to) or not self._accepts(target, source, to):
            return False
        if target is other:
            return to.port not in RELAY_PORTS
        for pair in target.working_forwardings():
            for end, far in ((pair.first, pair.second), (pair.second, pair.first)):
                if end.source == source and end.local.port == to.port:
                    return self._reaches(target, _relay_source(target, far), far.source, other)
        return False


@cache
def _interface(lan: Lan, address: IPAddress):
    return ip_interface((address, ip_network(lan.subnet).prefixlen))


def _at_port(*addresses: IPAddress) -> tuple[Endpoint, ...]:
    return tuple(Endpoint(address, PORT) for address in addresses)


def _relay_source(relay: PathHost, to: relaying.End) -> Endpoint:
    """The source of the packets that a relay forwards to this end."""
    return Endpoint(relay.stream_address if is_stream_address(to.source.address) else relay.nat.outside, to.local.port)
