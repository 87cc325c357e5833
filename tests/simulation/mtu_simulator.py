"""Simulates agents that find the MTU of each path. Packets that are too large are lost without an error."""

from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network

from gossip import PeerName
from tests.toolkit.simulator import Host, Simulator
from weavemesh.mesh.connectivity.events import TunnelsInUse
from weavemesh.mesh.connectivity.probing import path_mtu
from weavemesh.mesh.connectivity.probing.tunnel_prober import ProbeAnswered, Prober, ProbeTargets
from weavemesh.mesh.tunnel.mtu import unproven_mtu

SHORT_BYTES = 41


@dataclass(eq=False, kw_only=True)
class MtuHost(Host[Prober]):
    """One agent, and the packets that it has sent."""

    name: PeerName
    device_mtu: int
    used: frozenset[int] = frozenset()
    """The hosts to which this one uses tunnels."""
    routes: dict[IPv4Network, int] = field(default_factory=dict)
    """The MTUs of the routes, which stay in the kernel when the agent ends."""
    sent: list[float] = field(default_factory=list)
    """When probes and answers were sent."""
    changes: list[tuple[float, PeerName, int]] = field(default_factory=list)
    """Time, peer and new MTU of each change."""

    @property
    def address(self) -> IPv4Address:
        return IPv4Address(f"10.{32 + self.index // 256}.{self.index % 256}.1")

    @property
    def network(self) -> IPv4Network:
        return IPv4Network((self.address, 24), strict=False)


@dataclass(frozen=True)
class Probe:
    """A probe that arrives. The host answers it if it runs."""

    sender: MtuHost
    nonce: int


class MtuSimulator(Simulator[MtuHost]):
    """Agents, and the largest packet that passes from each to each."""

    def __init__(
        self,
        *,
        seed: int = 1,
        host_count: int,
        device_mtu: int = 1420,
        capacity: int = 1440,
        delay_s: tuple[float, float] = (0.01, 0.01),
    ) -> None:
        numbers = range(host_count)
        hosts = [MtuHost(index=index, name=PeerName(f"p{index:03}"), device_mtu=device_mtu) for index in numbers]
        super().__init__(seed=seed, hosts=hosts, delay_s=delay_s)
        self.capacity = {(one, other): capacity for one in numbers for other in numbers if one != other}
        """The largest packet in bytes that passes inside the tunnel from the first host to the second, padding
        included.
        """
        self._by_address = {host.address: host for host in hosts}

    def set_capacity(self, capacity: int) -> None:
        """Set the largest packet of all paths."""
        self.capacity = dict.fromkeys(self.capacity, capacity)

    def use(self, host: MtuHost, others: frozenset[int]) -> None:
        """From now on, the host uses the tunnels to these."""
        host.used = others
        self.feed(host, self._in_use(host))

    def mtu(self, one: MtuHost, other: MtuHost) -> int:
        """The MTU of the path as `one` knows it."""
        return one.core.mtus.mtu(other.name)

    def largest_common_size(self, one: MtuHost, other: MtuHost) -> int:
        """The largest common size that passes."""
        capacity = self.capacity[one.index, other.index]
        return next(size for size in path_mtu.common_sizes(one.device_mtu) if size <= capacity)

    # -- hosts ---------------------------------------------------------------------------------------------------------

    def build(self, host: MtuHost) -> Prober:
        unproven = unproven_mtu(host.device_mtu)
        mtus = path_mtu.PathMtus(device_mtu=host.device_mtu, unproven=unproven, adopted=host.routes, rng=self.rng)
        core = Prober(mtus, rng=self.rng)
        core.receive(ProbeTargets({other.name: other.address for other in self.hosts if other is not host}), self.now)
        core.receive(self._in_use(host), self.now)
        return core

    def _in_use(self, host: MtuHost) -> TunnelsInUse:
        return TunnelsInUse(frozenset(self.hosts[other].name for other in host.used))

    def crash(self, host: MtuHost) -> None:
        host.routes = {other.network: self.mtu(host, other) for other in self.hosts if other is not host}
        super().crash(host)

    def perform(self, host: MtuHost, output: object) -> None:
        match output:
            case path_mtu.SendProbe(address=address, nonce=nonce, packet_bytes=packet_bytes):
                self._send(host, self._by_address[address], packet_bytes, Probe(host, nonce))
            case path_mtu.MtuChanged(peer=peer, packet_bytes=packet_bytes):
                assert path_mtu.common_sizes(host.device_mtu)[-1] <= packet_bytes <= host.device_mtu
                host.changes.append((self.now, peer, packet_bytes))

    # -- packets -------------------------------------------------------------------------------------------------------

    def feed(self, host: MtuHost, event: object) -> None:
        if not isinstance(event, Probe):
            super().feed(host, event)
        elif host.is_up:
            self._send(host, event.sender, SHORT_BYTES, ProbeAnswered(host.name, event.nonce))

    def _send(self, host: MtuHost, other: MtuHost, packet_bytes: int, event: object) -> None:
        host.sent.append(self.now)
        filled = -(-max(packet_bytes, SHORT_BYTES) // path_mtu.PADDING_BYTES) * path_mtu.PADDING_BYTES
        if min(filled, host.device_mtu) <= self.capacity[host.index, other.index]:
            self.post(host, other, event)
