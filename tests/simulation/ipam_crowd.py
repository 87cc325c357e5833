"""Many peers without faults: a mesh that only grows, and a cluster whose nodes are replaced all the time."""

import random
import time
from ipaddress import IPv4Network
from random import Random

import ipam_crdt
from ipam_crdt import Owner, PeersReachable, StatementReceived

TARGETS = 3
TICK_S = 15.0


class Crowd:
    """Each new peer copies the ring of a few peers, and asks one of them for a block."""

    universe = IPv4Network("10.32.0.0/12")
    lease_s = 86_400

    def __init__(self, count: int, *, seed: int = 1) -> None:
        self.rng = random.Random(seed)
        self.peers: dict[Owner, ipam_crdt.Allocator] = {}
        self.statements: dict[Owner, bytes] = {}
        self.now = 0.0
        while len(self.peers) < count:
            self.join(Owner(f"{self.rng.getrandbits(64):016x}"))

    def join(self, name: Owner) -> None:
        self.now += 10.0
        electorate = None if self.peers else ipam_crdt.Electorate.addressed(0)
        peer = ipam_crdt.Allocator(
            owner=name,
            universe=self.universe,
            electorate=electorate,
            lease_s=self.lease_s,
            snapshot=None,
            rng=Random(name),
            now=self.now,
            unix_offset=1_800_000_000.0,
        )
        others = tuple(sorted(self.peers))
        targets = self.targets(others)
        self.peers[name] = peer
        peer.receive(ipam_crdt.InitialPeers(targets), self.now)
        peer.receive(PeersReachable(others), self.now)
        for target in targets:
            peer.receive(ipam_crdt.RingReceived(target, self.peers[target].state()), self.now)
        self.now += 2.0
        peer.receive(ipam_crdt.Allocate("weavemesh:host", self.now + 5.0), self.now)
        self.perform(name)

    def targets(self, others: tuple[Owner, ...]) -> tuple[Owner, ...]:
        """Return the peers that a new one is told to join."""
        return tuple(self.rng.sample(others, min(TARGETS, len(others))))

    def perform(self, name: Owner) -> None:
        """Deliver requests, and bring the new statement back to the peer that asked."""
        for output in self.peers[name].outputs():
            match output:
                case ipam_crdt.Publish(payload):
                    self.publish(name, payload)
                case ipam_crdt.Send(destination, payload):
                    self.peers[destination].receive(ipam_crdt.MessageReceived(name, payload), self.now)
                    self.perform(destination)
                    self.peers[name].receive(StatementReceived(destination, self.statements[destination]), self.now)
                    self.perform(name)

    def publish(self, name: Owner, payload: bytes) -> None:
        """Store the newest statement of a peer."""
        self.statements[name] = payload

    def tell_all(self, listener: Owner) -> float:
        """Send all statements to one peer, and return the processor time for each, in seconds."""
        peer, begin = self.peers[listener], time.process_time()
        for source, payload in self.statements.items():
            if source != listener:
                peer.receive(StatementReceived(source, payload), self.now)
        return (time.process_time() - begin) / len(self.statements)


class Star(Crowd):
    """All peers are told to join the first one."""

    def targets(self, others: tuple[Owner, ...]) -> tuple[Owner, ...]:
        first = tuple(self.peers)[:1]
        for name in first:
            self.peers[name].receive(PeersReachable(tuple(other for other in others if other != name)), self.now)
        return first

    def publish(self, name: Owner, payload: bytes) -> None:
        super().publish(name, payload)
        if name != (first := next(iter(self.peers))):
            self.peers[first].receive(StatementReceived(name, payload), self.now)


class Cluster(Crowd):
    """Nodes that live for some hours and are full of pods. The API server declares them gone."""

    universe = IPv4Network("10.32.0.0/20")
    lease_s = 900
    pods = 28
    """As with 110 pods on each of 100 nodes in a /16."""

    def __init__(self, count: int, *, seed: int = 1) -> None:
        self.short = 0
        """Pods that got no address."""
        super().__init__(count, seed=seed)

    def join(self, name: Owner) -> None:
        super().join(name)
        self.meet()
        for number in range(self.pods):
            self.peers[name].receive(ipam_crdt.Allocate(f"pod{number}", self.now + 5.0), self.now)
            self.perform(name)
        self.wait(10.0)
        self.short += self.pods + 1 - len(self.peers[name].allocations())

    def replace(self, name: Owner) -> None:
        """Delete a node, and start another one in its place."""
        del self.peers[name]
        self.meet()
        witness = self.rng.choice(sorted(self.peers))
        self.peers[witness].receive(ipam_crdt.Gone(name), self.now)
        self.perform(witness)
        self.join(Owner(f"{self.rng.getrandbits(64):016x}"))

    def meet(self) -> None:
        """Each node can reach all others, and trusts them because the API server has named them."""
        for name, peer in self.peers.items():
            others = tuple(sorted(self.peers.keys() - {name}))
            peer.receive(ipam_crdt.InitialPeers(others), self.now)
            peer.receive(PeersReachable(others), self.now)
            self.perform(name)

    def wait(self, seconds: float) -> None:
        """Let time pass."""
        end = self.now + seconds
        while self.now < end:
            self.now = min(end, self.now + TICK_S)
            for name, peer in self.peers.items():
                peer.tick(self.now)
                self.perform(name)

    def publish(self, name: Owner, payload: bytes) -> None:
        super().publish(name, payload)
        for other, peer in self.peers.items():
            if other != name:
                peer.receive(StatementReceived(name, payload), self.now)
