"""A mesh whose hosts come and go. Messages take turns, so what several hosts begin at the same time overlaps."""

from collections import deque
from ipaddress import IPv4Network
from random import Random

import ipam_crdt
from ipam_crdt import Input, Owner

LEASE_S = 900


class Turnover:
    """Each host is told to join one other. A new host hears the running hosts, and those that have just left."""

    def __init__(self, universe: str = "10.32.0.0/12", *, seed: int = 0) -> None:
        self.universe = IPv4Network(universe)
        self.rng = Random(seed)
        self.now = 0.0
        self.peers: dict[Owner, ipam_crdt.Allocator] = {}
        self.statements: dict[Owner, bytes] = {}
        self.disks: dict[Owner, bytes] = {}
        self._queues: dict[tuple[Owner, Owner], deque[Input]] = {}
        """What is on its way from one host to another."""
        self._left: list[Owner] = []
        self.first = self.join(None)

    def join(self, target: Owner | None) -> Owner:
        """Start a new host. It must get an address."""
        name = self.begin_join(target)
        self.wait(1.0)
        assert self.peers[name].allocations(), self.peers[name].status().pending
        return name

    def begin_join(self, target: Owner | None) -> Owner:
        name = Owner(f"{self.rng.getrandbits(64):016x}")
        self.start(name, target)
        for source in dict.fromkeys([*self.peers, *self._left]):
            if source != name:
                self.tell(name, ipam_crdt.StatementReceived(source, self.statements[source]))
        self.tell(name, ipam_crdt.Allocate("host", self.now + 20))
        return name

    def start(self, name: Owner, target: Owner | None) -> None:
        """Start a host, or start it again. It has not heard any statement yet."""
        self.peers[name] = ipam_crdt.Allocator(
            owner=name,
            universe=self.universe,
            electorate=ipam_crdt.Electorate.addressed(1 if target else 0),
            lease_s=LEASE_S,
            snapshot=self.disks.get(name),
            rng=Random(self.rng.random()),
            now=self.now,
            unix_offset=1_800_000_000.0,
        )
        if target is not None:
            self.tell(
                name, ipam_crdt.InitialPeers((target,)), ipam_crdt.RingReceived(target, self.peers[target].state())
            )
        self._meet()

    def leave(self, name: Owner) -> None:
        self.tell(name, ipam_crdt.Leave())
        self.wait(1.0)
        assert name not in self.peers

    def stop(self, name: Owner) -> None:
        del self.peers[name]
        self._meet()

    def tell(self, name: Owner, *events: Input) -> None:
        """Pass inputs to a host. If it has handed over its blocks then, it stops."""
        peer = self.peers[name]
        for event in events:
            peer.receive(event, self.now)
        for output in peer.outputs():
            match output:
                case ipam_crdt.Persist(snapshot):
                    self.disks[name] = snapshot
                case ipam_crdt.Publish(payload):
                    self.statements[name] = payload
                    for other in self.peers:
                        self._post(name, other, ipam_crdt.StatementReceived(name, payload))
                case ipam_crdt.Send(destination, payload):
                    self._post(name, destination, ipam_crdt.MessageReceived(name, payload))
        if peer.has_handed_over:
            self._left.append(name)
            self.stop(name)

    def deliver(self, count: int = 1_000_000) -> None:
        """Deliver so many messages, between random pairs of hosts."""
        while self._queues and count:
            count -= 1
            _, receiver = pair = self.rng.choice([*self._queues])
            event = self._queues[pair].popleft()
            if not self._queues[pair]:
                del self._queues[pair]
            if receiver in self.peers:
                self.tell(receiver, event)

    def wait(self, seconds: float, *, step_s: float = 30.0) -> None:
        end = self.now + seconds
        self.deliver()
        while self.now < end:
            self.now = min(end, self.now + step_s)
            for name, peer in [*self.peers.items()]:
                peer.tick(self.now)
                self.tell(name)
            self.deliver()
        self._left.clear()

    def assert_nothing_is_lost(self) -> None:
        """All hosts agree, none reports a problem, and each address can be used by exactly one of them."""
        usable = {name: peer.usable() for name, peer in self.peers.items()}
        for peer in self.peers.values():
            owned = {owner: peer.owned(owner) for owner in peer.owners()}
            assert owned == usable, sorted(owned.items() ^ usable.items())
            assert not peer.status().findings and not peer.check()

    def _post(self, source: Owner, receiver: Owner, event: Input) -> None:
        if source != receiver:
            self._queues.setdefault((source, receiver), deque()).append(event)

    def _meet(self) -> None:
        for name in [*self.peers]:
            self.tell(name, ipam_crdt.PeersReachable(tuple(other for other in self.peers if other != name)))
