"""A member with invented hosts in the simulation of paths. They exist only in what the honest hosts hear of them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from ipaddress import IPv4Address
from itertools import count

from gossip import UNPROVEN, Lineage, PeerName
from tests.simulation.path_simulator import PORT, RELAY_PORTS, PathHost, PathsAndProbes, PathSimulator, Tunnel
from tests.toolkit.nat import NatKind
from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity import events
from weavemesh.mesh.connectivity.probing.path_mtu import SendProbe
from weavemesh.mesh.connectivity.probing.tunnel_prober import PathSet, ProbeAnswered
from weavemesh.mesh.connectivity.relay_server.relay import PAIRS_MAX, AllocationAnswer, AllocationRequested, End
from weavemesh.mesh.peers.peer import PathPeer

MALLORY = IPv4Address("203.0.113.1")
FIRST_GHOST = IPv4Address("10.40.0.1")


@dataclass(frozen=True)
class Lies:
    """What the invented hosts do."""

    hosts: int
    answer_after_s: float | None = None
    """They answer checks after this time."""
    answer_probes: bool = False
    misreport: bool = False
    """They say that checks come from other endpoints."""
    offer_relays: bool = False
    """They accept allocations, and forward nothing."""
    signal: bool = False
    """They ask all hosts again and again for a path over the first host."""
    use_relay: bool = False
    """They complete the allocations that honest hosts have requested for them."""
    fill_relay: bool = False
    forge_ends: bool = False


def lineage_of(peer: str) -> Lineage:
    return (UNPROVEN, "p00", "mallory", peer) if is_ghost(peer) else (UNPROVEN, *dict.fromkeys(("p00", peer)))


def is_ghost(peer: str) -> bool:
    return peer.startswith("q")


class LiarSimulator(PathSimulator):
    """The first host is the relay that the liars attack. `bug` changes the cores of each host."""

    def __init__(
        self, *, seed: int, kinds: Sequence[NatKind], lies: Lies, bug: Callable[[PathsAndProbes], None]
    ) -> None:
        super().__init__(seed=seed, kinds=kinds)
        self.lineage_of = lineage_of
        self._lies, self._bug, self._numbers = lies, bug, count(1)
        self._ghosts = [PeerName(f"q{number:04}") for number in range(lies.hosts)]
        ports = RELAY_PORTS if lies.offer_relays else range(0)
        for number, ghost in enumerate(self._ghosts):
            peer = PathPeer((Endpoint(MALLORY + number, PORT),), ports, reachable=True)
            self.invented[ghost] = peer, FIRST_GHOST + number

    def build(self, host: PathHost) -> PathsAndProbes:
        cores = super().build(host)
        self._bug(cores)
        return cores

    def join(self, host: PathHost) -> None:
        super().join(host)
        if self._lies.signal:
            self.repeat(host, 0.03, self._signal)
        if host.index == 0:
            self.repeat(host, 4.0, self._request_allocations)

    def check(self, host: PathHost) -> None:
        """The checks of the base class take too long with so many peers."""

    def perform(self, host: PathHost, output: object) -> None:
        match output:
            case events.ConnectivityCheck(peer=peer) if is_ghost(peer):
                host.checks.append(self.now)
                self._answer(host, output)
            case events.ConnectivityCheck(allocate_for=str(ghost)) if is_ghost(ghost) and self._lies.use_relay:
                super().perform(host, output)
                self._allocate(ghost, host.name, Endpoint(MALLORY + 10_000 + host.index, int(ghost[1:]) + 1), 0)
            case SendProbe(address=address, nonce=nonce) if address >= FIRST_GHOST:
                name = self._ghosts[int(address) - int(FIRST_GHOST)]
                if self._lies.answer_probes:
                    after_s = self._lies.answer_after_s or 0.01
                    self.at(self.now + after_s, partial(self.feed, host, ProbeAnswered(name, nonce)))
            case events.SetEndpoint(peer=peer, endpoint=endpoint, send_keepalive=send_keepalive) if is_ghost(peer):
                host.device[peer] = Tunnel(endpoint)
                if send_keepalive:
                    host.core.prober.receive(PathSet(peer, endpoint), self.now)
            case events.SendSignal(peer) | events.OpenStream(peer) | AllocationAnswer(peer=peer) if is_ghost(peer):
                pass
            case _:
                super().perform(host, output)

    def _answer(self, host: PathHost, check: events.ConnectivityCheck) -> None:
        if self._lies.answer_after_s is not None:
            seen = host.nat.translate_source(check.endpoint, self.now)
            seen = Endpoint(MALLORY, 1 + int(check.peer[1:]) % 4) if self._lies.misreport else seen
            is_relay = check.allocate_for is not None
            answer = events.CheckAnswered(check.peer, check.nonce, seen, is_relay, is_relay)
            self.at(self.now + self._lies.answer_after_s, partial(self.feed, host, answer))

    def _signal(self, host: PathHost) -> None:
        relays = ((self.hosts[0].name, events.RelayDistance(0.001)),)
        signal = events.SignalMessage((), relays, (), has_no_path=True, wants_reply=True)
        self.feed(host, events.SignalReceived(self.rng.choice(self._ghosts), signal))

    def _request_allocations(self, relay: PathHost) -> None:
        for number in range(2 * PAIRS_MAX + 10 if self._lies.fill_relay else 0):
            self._allocate(self._ghosts[number % 5], PeerName(f"n{number}"), Endpoint(MALLORY, number + 1), 0)
        for host in self.hosts if self._lies.forge_ends else ():
            for port in range(len(RELAY_PORTS)) if host is not relay else ():
                self._allocate(self._ghosts[host.index], PeerName(f"n{port}"), Endpoint(host.nat.outside, PORT), port)

    def _allocate(self, ghost: PeerName, other: PeerName, source: Endpoint, port: int) -> None:
        end = End(source, Endpoint(self.hosts[0].nat.outside, RELAY_PORTS[port]))
        request = AllocationRequested(ghost, other, end, next(self._numbers), uses_relay=True)
        self.at(self.now, partial(self.feed, self.hosts[0], request))
