"""Counts the packets that one agent sends for all its probes, in a simulated mesh of 200 hosts with ten tunnels in use.

One simulation counts probes and answers through the tunnels, while the MTU of each path has to be searched. Another one
counts connectivity checks and their answers, which keep direct paths open. Both run the real cores, and count after the
mesh has become stable.
"""

from collections import Counter
from functools import partial
from ipaddress import IPv4Address

from tests.simulation.mtu_simulator import MtuSimulator
from tests.simulation.path_simulator import PORT, Packet, PathHost, PathSimulator, Tunnel
from tests.toolkit.nat import NatKind
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.events import AddressesChanged, PathPeers
from weavemesh.mesh.peers.peer import PathPeer

PEERS, USED = 200, 10
SETTLE_S, COUNTED_S = 120.0, 120.0


def probes_per_second() -> tuple[float, float]:
    """For a host that uses ten tunnels, and for one that uses none."""
    sim = MtuSimulator(host_count=PEERS + 1, device_mtu=8921)
    busy, idle = sim.hosts[0], sim.hosts[PEERS]
    busy.used = frozenset(range(1, USED + 1))
    for host in sim.hosts:
        if host.index in busy.used:
            host.used = frozenset({0})
        sim.at(sim.rng.uniform(0, 20), partial(sim.start, host))
    sim.run(SETTLE_S + COUNTED_S)
    busy_count, idle_count = (sum(when > SETTLE_S for when in host.sent) for host in (busy, idle))
    return busy_count / COUNTED_S, idle_count / COUNTED_S


class _CheckCounter(PathSimulator):
    """The first host and all others know each other from the beginning, and no tunnel is probed."""

    sent: Counter[int]
    """Checks and answers of each host, after the mesh has become stable."""

    def connect(self) -> None:
        self.sent = Counter()
        peers = {
            host.name: PathPeer(
                (Endpoint(host.nat.outside, PORT),),
                range(0),
                reachable=True,
                own=(Endpoint(host.nat.inside, PORT),),
            )
            for host in self.hosts
        }
        for host in self.hosts:
            host.life = 1
            host.running = self.build(host)
            self.feed(host, AddressesChanged((host.nat.inside,)))
            for name in peers:
                host.device.setdefault(name, Tunnel())
        for host in self.hosts:
            first = self.hosts[0]
            others = {name: peer for name, peer in peers.items() if name != first.name}
            if host is not first:
                others = {first.name: peers[first.name]}
            self.at(self.rng.uniform(0, 5), partial(self.feed, host, PathPeers(others)))

    def update_peers(self, host: PathHost) -> None:
        """The peers never change."""

    def _send(self, host: PathHost, to: Endpoint, packet: Packet, *, port: int = PORT) -> None:
        if self.now > SETTLE_S and packet.kind in ("check", "answer"):
            self.sent[host.index] += 1
        super()._send(host, to, packet, port=port)


def checks_per_second(kind: NatKind) -> float:
    """For a host with this kind of NAT that reaches 200 others directly."""
    no_nat: list[NatKind] = ["none"] * PEERS
    sim = _CheckCounter(kinds=[kind, *no_nat])
    for number, host in enumerate(sim.hosts):
        host.nat.outside = IPv4Address(f"198.51.{100 + number // 250}.{number % 250 + 1}")
        if host.nat.kind == "none":
            host.nat.inside = host.nat.outside
    sim.by_address = {host.nat.outside: host for host in sim.hosts}
    sim.connect()
    sim.run(SETTLE_S + COUNTED_S)
    return sim.sent[0] / COUNTED_S
