"""Random tests of address rings: pods come and go, peers crash or are cut off, members lie.

Then everything is healed except the liars, and all honest peers must agree on one ring.
"""

import random
from dataclasses import dataclass
from functools import partial

from ipam_crdt import Allocate, Claim, Gone, Leave, MessageReceived, Owner, Release, RingReceived
from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.ring import RING_ID_BYTES, Ownership, OwnershipMap, Ring
from ipam_crdt.statements import ORPHANED_LEASES
from ipam_crdt.wire import Accept, Request, Statement, encode_message, encode_ring, encode_statement
from tests.simulation.ipam_simulator import UNIX_OFFSET, Backup, IpamHost, IpamSimulator, Record

CHAOS_S = 25.0
FAST, MEDIUM, SLOW = (0.001, 0.01), (0.001, 0.2), (0.05, 2.0)
TIMEOUT_S = 8.0


@dataclass(frozen=True)
class Plan:
    """The size of the mesh, the quality of its network, and the number of liars."""

    host_count: int
    prefix_length: int
    liars: int
    loss: float
    delay_s: tuple[float, float]


def draw(rng: random.Random) -> Plan:
    return Plan(
        host_count=rng.randint(2, 8),
        prefix_length=rng.choice([29, 28, 27, 26, 24]),
        liars=rng.choice([0, 1, 3]),
        loss=rng.choice([0.0, 0.05, 0.2]),
        delay_s=rng.choice([FAST, MEDIUM, SLOW]),
    )


class LyingSimulator(IpamSimulator):
    """Honest hosts, and members that send anything to any host, even across cuts."""

    def lie(self) -> None:
        """Send one lie, to one peer or to all."""
        victims = [host for host in self.hosts if host.is_up and host.core.ready]
        if not victims or not self.liars:
            return
        victim, liar = self.rng.choice(victims), self.rng.choice(self.liars)
        audience = self.rng.choice([[victim], [victim], victims])
        match self.rng.choice(["state", "state", "state", "ask", "show"]):
            case "state":
                self.state(liar, self.invented_blocks(victim), audience)
            case "ask":
                subnet = Block.of(self.universe)
                request = Request(self.ring_id, None, *subnet, self.steps)
                offer = Request(self.ring_id, subnet.start, *subnet, 0, is_offer=True)
                for message in (request, offer, Accept(self.ring_id))[: self.rng.randint(1, 3)]:
                    super().feed(victim, MessageReceived(liar, encode_message(message)))
            case "show":
                ring = Ring(self.ring_id, Block.of(self.universe), [(Block.of(self.universe), Ownership(9, liar))])
                super().feed(victim, RingReceived(liar, encode_ring(ring, ring.universe)))

    @property
    def ring_id(self) -> bytes:
        """The id of the first ring that a host has."""
        return next(
            (host.core.ring_id for host in self.hosts if host.is_up and host.core.ring_id), bytes(RING_ID_BYTES)
        )

    def state(self, liar: Owner, ownerships: OwnershipMap, audience: list[IpamHost]) -> None:
        """Sign a statement, and send it to some hosts."""
        self.liar_rank += self.rng.choice([0, 1, 1])
        statement = Statement(
            self.ring_id,
            ownerships,
            int(UNIX_OFFSET + self.now + self.rng.choice(self.false_dates_s)),
            self.rng.choice(self.false_leases_s),
            self.rng.choice([(), self.liars, tuple(host.name for host in self.hosts[:3])]),
            self.rng.choice([(), tuple(host.name for host in self.hosts)]),
        )
        for host in audience:
            self.hear(host, Record(liar, self.liar_rank, encode_statement(statement), self.secret))

    def invented_blocks(self, victim: IpamHost) -> OwnershipMap:
        """Blocks that take or transfer addresses of any peer."""
        ownerships = OwnershipMap()
        for _ in range(self.rng.choice([1, 3, 20])):
            length = self.rng.randint(self.universe.prefixlen, ADDRESS_BITS)
            address = self.universe[self.rng.randrange(self.universe.num_addresses)]
            now = int(UNIX_OFFSET + self.now)
            version = self.rng.choice([1, 2, 3, 5, now - 1000, now, now + 80_000, now + 90_000, 2**39])
            owner = self.rng.choice([*self.liars, victim.name, self.rng.choice(self.hosts).name])
            ownerships.put(Block(int(address), ADDRESS_BITS).widened(length), Ownership(version, owner))
        return ownerships

    def ask_liar(self, host: IpamHost, liar: Owner) -> None:
        """Transfer the blocks of a liar, now and then the same one to two hosts."""
        ownerships = OwnershipMap()
        for network in host.core.owned(liar) if host.is_up else ():
            ownerships.put(Block.of(network), Ownership(int(UNIX_OFFSET + self.now), host.name))
        if ownerships:
            running = [other for other in self.hosts if other.is_up]
            self.state(liar, ownerships, self.rng.choice([[host], running]))

    liar_rank = 1
    false_leases_s: tuple[int, ...] = 1, 900, 86_400
    false_dates_s: tuple[int, ...] = 0, 0, -90_000, 90_000


def run_chaos(seed: int) -> IpamSimulator:
    """Run one simulation that depends only on the seed."""
    rng = random.Random(seed)
    plan = draw(rng)
    sim = LyingSimulator(
        seed=seed,
        host_count=plan.host_count,
        universe=f"10.32.0.0/{plan.prefix_length}",
        liars=plan.liars,
        loss=plan.loss,
        delay_s=plan.delay_s,
    )
    run_in(sim, rng, plan)
    return sim


def run_in(sim: IpamSimulator, rng: random.Random, plan: Plan) -> None:
    """Disturb this mesh, then heal it."""
    with sim.reporting():
        sim.crash_rate = rng.choice([0.0, 0.0, 0.005, 0.03])
        for host in sim.hosts:
            sim.at(rng.uniform(0, rng.choice([3, CHAOS_S])), partial(sim.start, host))
        for _ in range(rng.randint(20, 120)):
            sim.at(rng.uniform(0.5, CHAOS_S), partial(disturb, sim, rng))
        if isinstance(sim, LyingSimulator) and plan.liars:
            for _ in range(200):
                sim.at(rng.uniform(0.5, 2 * CHAOS_S), sim.lie)
        sim.run(CHAOS_S)
        sim.settle()


def disturb(sim: IpamSimulator, rng: random.Random) -> None:
    """Do one random thing that can happen to a mesh."""
    one, other = rng.choice(sim.hosts), rng.choice(sim.hosts)
    deeds = [allocate, allocate, allocate, claim, claim_of_another, release, release, fall, fall, cut, part, heal]
    rng.choice(deeds)(sim, rng, one, other)


def allocate(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    """Some pods ask at once; now and then one that has an address."""
    for number in range(rng.choice([1, 1, 2, 5])):
        ident = f"pod{sim.steps}-{number}"
        if one.told and rng.random() < 0.1:
            ident = rng.choice(sorted(one.told))
        sim.feed(one, Allocate(ident, sim.now + rng.uniform(0.5, TIMEOUT_S)))


def claim(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    address = sim.universe[rng.randrange(sim.universe.num_addresses)]
    sim.feed(one, Claim(f"claim{sim.steps}", address, sim.now + rng.uniform(0.5, TIMEOUT_S)))


def claim_of_another(sim: IpamSimulator, rng: random.Random, one: IpamHost, other: IpamHost) -> None:
    if other.told:
        address = other.told[rng.choice(sorted(other.told))]
        sim.feed(one, Claim(f"claim{sim.steps}", address, sim.now + TIMEOUT_S))


def release(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    for ident in rng.sample(sorted(one.told), k=len(one.told) // 2):
        sim.feed(one, Release(ident))


def fall(sim: IpamSimulator, _: random.Random, one: IpamHost, __: IpamHost) -> None:
    if one.is_up:
        sim.crash(one)
    else:
        sim.start(one)


def cut(sim: IpamSimulator, _: random.Random, one: IpamHost, other: IpamHost) -> None:
    sim.cut(one, other)


def part(sim: IpamSimulator, rng: random.Random, _one: IpamHost, _other: IpamHost) -> None:
    middle = rng.randint(1, len(sim.hosts) - 1)
    sim.part(sim.hosts[:middle], sim.hosts[middle:])


def heal(sim: IpamSimulator, _: random.Random, _one: IpamHost, _other: IpamHost) -> None:
    sim.heal()


LEASE_S = 900
SETTLED_LEASES = 1.5 * ORPHANED_LEASES + 5
"""After so many leases, the last addresses of gone hosts are reclaimed."""


def run_long(seed: int) -> IpamSimulator:
    """Simulate some hours: hosts are away for minutes or hours, die, and are declared gone, rightly or not."""
    rng = random.Random(seed)
    sim = LyingSimulator(
        seed=seed,
        host_count=rng.randint(4, 9),
        universe="10.32.0.0/25",
        liars=rng.choice([0, 0, 2]),
        lease_s=LEASE_S,
        interval_s=20.0,
    )
    with sim.reporting():
        for host in sim.hosts:
            host.lease_s = rng.choice([LEASE_S, LEASE_S, 2 * LEASE_S])
            host.clock_error_s = rng.uniform(-0.1, 0.1) * LEASE_S
            start_at = rng.choice([0, 0, rng.uniform(0, 8 * LEASE_S)]) if host.index else 0
            sim.at(start_at, partial(sim.start, host))
            sim.at(start_at + 20, partial(sim.feed, host, Allocate("weavemesh:host", start_at + 60)))
        for _ in range(rng.randint(20, 100)):
            sim.at(rng.uniform(60, 16 * LEASE_S), partial(disturb_for_long, sim, rng))
        for _ in range(300 if sim.liars else 0):
            sim.at(rng.uniform(60, 18 * LEASE_S), sim.lie)
        if rng.random() < 0.3:
            sim.at(rng.uniform(4, 12) * LEASE_S, sim.exchange_secret)
        sim.is_liar_trusted = rng.random() < 0.2
        sim.run(16 * LEASE_S)
        sim.settle(at_most_s=SETTLED_LEASES * 2 * LEASE_S)
    return sim


def run_lost_transfer(seed: int) -> IpamSimulator:
    """A donor dies, and only the receiver knows of its last transfer. `run_long` has this once in 30,000 seeds."""
    sim = IpamSimulator(seed=seed, host_count=4, universe="10.32.0.0/25", lease_s=LEASE_S, interval_s=20.0)
    donor, *others, receiver = sim.hosts
    with sim.reporting():
        for host in sim.hosts:
            sim.start(host)
        for host in others:
            sim.feed(host, Allocate("weavemesh:host", 200))
        sim.run(200)
        sim.part([donor, receiver], others)
        sim.feed(receiver, Allocate("weavemesh:host", sim.now + 60))
        sim.run(60)
        donor.is_dead = True
        sim.crash(donor)
        del receiver.records[donor.name]
        sim.feed(others[0], Gone(donor.name))
        sim.settle(at_most_s=SETTLED_LEASES * LEASE_S)
    return sim


def disturb_for_long(sim: LyingSimulator, rng: random.Random) -> None:
    one, other = rng.choice(sim.hosts), rng.choice(sim.hosts)
    deeds = [allocate, allocate, allocate, release, *[be_away] * 6, die, cut_for_a_while, declare_gone, leave, restore]
    rng.choice(deeds)(sim, rng, one, other)


def be_away(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    if one.is_up:
        sim.crash(one)
        away_s = rng.choice([rng.uniform(0, 0.5), rng.uniform(0.5, 6), rng.uniform(1.5, 3)]) * one.lease_s
        sim.at(sim.now + away_s, lambda: None if one.is_dead else sim.start(one))
        if rng.random() < 0.7:
            sim.at(sim.now + rng.uniform(0, away_s), partial(declare_gone, sim, rng, one, one))


def die(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    if sum(not host.is_dead for host in sim.hosts) > 3:
        one.is_dead = True
        sim.crash(one)
        sim.at(sim.now + rng.uniform(0, LEASE_S), partial(declare_gone, sim, rng, one, one))


def declare_gone(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    """`weavemesh rmpeer` on some host, or Kubernetes."""
    if not one.is_up:
        told = [host for host in sim.hosts if host.is_up and host.core.ready]
        sim.feed(rng.choice(told), Gone(one.name)) if told else None


def cut_for_a_while(sim: IpamSimulator, rng: random.Random, one: IpamHost, other: IpamHost) -> None:
    part(sim, rng, one, other)
    sim.at(sim.now + rng.uniform(0, 0.4 * LEASE_S), sim.heal)


def leave(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    """`weavemesh down --leave`: it is done when others have the addresses."""
    if one.is_up and one.core.ready and one.reachable and sum(not host.is_dead for host in sim.hosts) > 3:
        one.is_dead = True
        one.told.clear()
        sim.feed(one, Leave())
        sim.at(sim.now + rng.uniform(0, 100), partial(sim.crash, one))


def restore(sim: IpamSimulator, rng: random.Random, one: IpamHost, _: IpamHost) -> None:
    """Make a backup now, and restore it later."""
    backup = Backup(one.disk, one.rank, {**one.records})
    sim.at(sim.now + rng.uniform(0, 3 * LEASE_S), lambda: None if one.is_dead else sim.restore(one, backup))
