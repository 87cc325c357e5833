"""Real allocators that exchange their messages at once, on a clock that the test controls."""

from collections.abc import Sequence
from ipaddress import IPv4Network
from random import Random

import ipam_crdt
from ipam_crdt import Allocator, Output, Owner, Refused
from ipam_crdt.block import Block
from ipam_crdt.ring import Ownership, OwnershipMap
from ipam_crdt.wire import Statement, encode_statement

ANNE, BERT, CARL, DORA = (Owner(name) for name in ("anne", "bert", "carl", "dora"))
UNIVERSE = IPv4Network("10.0.0.0/24")
ALONE = ipam_crdt.Electorate.addressed(0)
"""A single initial peer, which creates a ring at once."""
FAR = 1e9
UNIX = 1_800_000_000
"""When the tests begin, in seconds since 1970."""
LEASE_S = 1_000


def allocator(
    owner: Owner,
    electorate: ipam_crdt.Electorate | None = None,
    *,
    universe: IPv4Network = UNIVERSE,
    subnet: IPv4Network | None = None,
    snapshot: bytes | None = None,
    now: float = 0.0,
    lease_s: int = LEASE_S,
    clock_error_s: int = 0,
) -> Allocator:
    """An allocator whose random seed is its name."""
    return Allocator(
        owner=owner,
        universe=universe,
        subnet=subnet,
        electorate=electorate,
        lease_s=lease_s,
        snapshot=snapshot,
        rng=Random(owner),
        now=now,
        unix_offset=UNIX + clock_error_s,
    )


def tell(peer: Allocator, *events: ipam_crdt.Input, now: float = 0.0) -> list[Output]:
    """Pass some inputs to an allocator, and return the checked outputs."""
    outputs: list[Output] = []
    for event in events:
        peer.receive(event, now)
        outputs += checked(peer)
    return outputs


def checked(peer: Allocator) -> list[Output]:
    return _check(peer, peer.outputs())


def _check(peer: Allocator, outputs: list[Output]) -> list[Output]:
    assert not any(isinstance(output, ipam_crdt.Persist) for output in outputs[1:]), (
        "what is promised is persisted first"
    )
    assert peer.outputs() == [], "each output is returned once"
    assert peer.check() == []
    return outputs


def answers(outputs: Sequence[Output]) -> list[ipam_crdt.Allocated | Refused]:
    return [output for output in outputs if isinstance(output, ipam_crdt.Allocated | Refused)]


def refusal(outputs: Sequence[Output]) -> str:
    (answer,) = answers(outputs)
    assert isinstance(answer, Refused)
    return answer.reason.sentence


class Mesh:
    """The first peer creates the ring, and the others are told to join it."""

    def __init__(
        self, *names: Owner, universe: IPv4Network = UNIVERSE, clock_errors_s: dict[Owner, int] | None = None
    ) -> None:
        self.now = 0.0
        self.clock_errors_s = clock_errors_s or {}
        """Of the wall clock with which each peer starts."""
        self.universe = universe
        self.peers: dict[Owner, Allocator] = {}
        """The running peers."""
        self.disks: dict[Owner, bytes] = {}
        self.statements: dict[Owner, bytes] = {}
        self.targets = names[:1]
        for name in names:
            self.start(name)

    def __getitem__(self, name: Owner) -> Allocator:
        return self.peers[name]

    def start(self, name: Owner, *, lease_s: int = LEASE_S) -> None:
        """Start a peer, or start it again."""
        electorate = ALONE if name in self.targets else None
        peer = allocator(
            name,
            electorate,
            universe=self.universe,
            snapshot=self.disks.get(name),
            now=self.now,
            lease_s=lease_s,
            clock_error_s=self.clock_errors_s.get(name, 0),
        )
        self.peers[name] = peer
        self._perform(name, checked(peer))
        self.tell(name, ipam_crdt.InitialPeers(self.targets))
        for target in self.targets:
            if not peer.ready and target in self.peers:
                self.tell(name, ipam_crdt.RingReceived(target, self.peers[target].state()))
        self._meet()
        self.wait(1.0)
        for source, payload in [*self.statements.items()]:
            self.tell(name, ipam_crdt.StatementReceived(source, payload))

    def stop(self, name: Owner) -> None:
        """Stop a peer."""
        del self.peers[name]
        self._meet()

    def tell(self, name: Owner, *events: ipam_crdt.Input) -> list[Output]:
        """Pass inputs to a peer, and return the answers for its pods. All other outputs go to the other peers."""
        return self._perform(name, tell(self.peers[name], *events, now=self.now))

    def wait(self, seconds: float) -> list[Output]:
        """Let time pass, and return the answers for all pods."""
        end, outputs = self.now + seconds, list[Output]()
        while True:
            due = [(when, name) for name, peer in self.peers.items() if (when := peer.deadline()) is not None]
            when, name = min(due, default=(end, ANNE))
            if when >= end:
                self.now = end
                assert all(peer.check() == [] for peer in self.peers.values())
                return outputs
            self.now = max(self.now, when)
            self.peers[name].tick(self.now)
            # A long wait has thousands of ticks that do nothing, and checking each would take a third of its time.
            if produced := self.peers[name].outputs():
                outputs += self._perform(name, _check(self.peers[name], produced))

    def state(self, source: Owner, *ownerships: tuple[Block, Ownership]) -> None:
        """Publish a statement in the name of a peer, true or false."""
        ring_id = next(peer.ring_id for peer in self.peers.values() if peer.ring_id)
        statement = Statement(ring_id, OwnershipMap(ownerships), int(UNIX + self.now), LEASE_S, (source,), ())
        self._publish(source, encode_statement(statement))

    def owners(self, network: IPv4Network) -> set[Owner]:
        """Return all peers that own a part of this range, as any peer sees it."""
        block = Block.of(network)
        return {
            owner
            for peer in self.peers.values()
            for owner in peer.owners()
            if any(block.covers(Block.of(owned)) or Block.of(owned).covers(block) for owned in peer.owned(owner))
        }

    def give_space(self, name: Owner) -> IPv4Network:
        """Let a peer that owns nothing ask for a block, and return its range."""
        self.tell(name, ipam_crdt.Allocate(name, FAR))
        (network,) = self.peers[name].owned(name)
        return network

    def _meet(self) -> None:
        for name in self.peers:
            self.tell(name, ipam_crdt.PeersReachable(tuple(other for other in self.peers if other != name)))

    def _publish(self, source: Owner, payload: bytes) -> None:
        self.statements[source] = payload
        for name in [*self.peers]:
            if name != source:
                self.tell(name, ipam_crdt.StatementReceived(source, payload))

    def _perform(self, name: Owner, outputs: list[Output]) -> list[Output]:
        rest: list[Output] = []
        for output in outputs:
            match output:
                case ipam_crdt.Persist(snapshot):
                    self.disks[name] = snapshot
                case ipam_crdt.Publish(payload):
                    self._publish(name, payload)
                case ipam_crdt.Send(destination, payload) if destination in self.peers:
                    self.tell(destination, ipam_crdt.MessageReceived(name, payload))
                case _:
                    rest.append(output)
        return rest
