"""A simulator of many allocators, with lying members, that checks the invariants of address rings.

Signed records spread as in gossip: each writer numbers its own records, the newest one counts, and all peers forward
them. No peer can write the record of another. A liar has several names, sends different records to each peer, and
reaches all peers across any cut.

A crash can come between any two outputs. After each step of a host, its invariants are checked. The checks use what the
hosts have and who could hear whom, not what the allocators believe.
"""

import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple, assert_never

import ipam_crdt
from ipam_crdt import Allocator, Owner
from ipam_crdt.block import Block
from ipam_crdt.reclaim import ISOLATED_WAIT_S, REVIEW_S
from ipam_crdt.statements import ORPHANED_LEASES
from ipam_crdt.wire import decode_statement
from tests.toolkit.simulator import Clock, Host, Simulator

LIARS = Owner("liar"), Owner("aliar"), Owner("zliar")
"""Names that sort before and after those of all other hosts."""
TARGETS = 3
"""How many peers a host is told to join."""
LISTENING_S = 2 * REVIEW_S
"""A host that comes back listens for this long."""
SLACK = 0.9
"""A host that others heard within this fraction of the permitted time loses nothing."""
STATEMENT_AGE = 0.45
"""In leases: the greatest age of the statement of a running host, together with the difference between clocks."""
QUIET_S = 30.0
STEPS_MAX = 400_000
"""Several times what the longest simulation needs."""
UNIX_OFFSET = 1_800_000_000.0


class Record(NamedTuple):
    """A signed record; only what matters for the ring."""

    source: Owner
    rank: int
    payload: bytes
    secret: int
    """Which cluster secret its writer knew."""


class Backup(NamedTuple):
    """What a host had on its disk."""

    disk: bytes | None
    rank: int
    records: dict[Owner, Record]


@dataclass(eq=False, kw_only=True)
class IpamHost(Host[Allocator]):
    """One peer, and the addresses of its pods."""

    name: Owner
    electorate: ipam_crdt.Electorate | None
    lease_s: int
    is_ephemeral: bool = False
    clock_error_s: float = 0.0
    records: dict[Owner, Record] = field(default_factory=dict)
    """The newest record of each peer, as gossip has it; also on disk."""
    secret: int = 0
    rank: int = 0
    """The number of its latest record."""
    statement: bytes | None = None
    """The last statement that it published."""
    gone: frozenset[Owner] = frozenset()
    """The peers that this statement declares gone."""
    has_named_liar: bool = False
    """Whether a liar was ever among its successors: it was told to join the liar, or gave it addresses before others.
    """
    is_declared_gone: bool = False
    """Whether any host has declared it gone since it was last heard."""
    checked: object = None
    """The state that was checked last."""
    owned: int = 0
    """The addresses that it may give to pods, as a bit mask. For a stopped host, those when it stopped."""
    lost: int = 0
    """The addresses that others have reclaimed. Some of its pods may still use them."""
    seen: dict[Owner, int] = field(default_factory=dict)
    """The addresses of each peer, as this host sees them."""
    reachable: frozenset[Owner] = frozenset()
    started_at: float = 0.0
    heard_at: float = 0.0
    """When others could hear it last."""
    is_informed: bool = False
    """Whether it was given all its records after it had a ring."""
    is_known: bool = False
    """Whether others have returned its own records since it started. Only then it writes new ones."""
    is_outdated: bool = False
    """Whether it was restored from a backup, and no host has returned its later records yet."""
    recalled: Record | None = None
    """Its statement from an earlier run, as others have returned it."""
    is_dead: bool = False
    """It never comes back."""
    waiting: dict[str, float] = field(default_factory=dict)
    """The deadlines of its pending requests."""
    told: dict[str, IPv4Address] = field(default_factory=dict)
    """The addresses given to its pods and not released since. They must never be forgotten."""


class IpamSimulator(Simulator[IpamHost]):
    """Allocators of one universe. The first host creates the ring, and the others join it."""

    def __init__(
        self,
        *,
        seed: int = 1,
        host_count: int,
        universe: str,
        liars: int = 0,
        lease_s: int = 86_400,
        interval_s: float = 2.0,
        loss: float = 0.0,
        delay_s: tuple[float, float] = (0.001, 0.01),
        clock: Clock | None = None,
    ) -> None:
        hosts = [
            IpamHost(
                index=index,
                name=self.name_of(index),
                lease_s=lease_s,
                electorate=None if index else ipam_crdt.Electorate.addressed(0),
            )
            for index in range(host_count)
        ]
        super().__init__(seed=seed, hosts=hosts, loss=loss, delay_s=delay_s, clock=clock)
        self.universe = IPv4Network(universe)
        self.interval_s = interval_s
        """The time between two exchanges of all records with a random peer."""
        self.crash_rate = 0.0
        """The probability of a crash before an output is performed."""
        self.liars = LIARS[:liars]
        self.is_liar_trusted = False
        """Whether the hosts were told to join the first liar, too."""
        self.secret = 0
        """The number of the present cluster secret. A host that was away gets it by hand."""
        self.tainted = 0
        """The addresses that a liar owned, or for which its statements counted. It may have given them to two hosts."""
        self.by_name = {host.name: host for host in self.hosts}

    def name_of(self, index: int) -> Owner:
        return Owner(f"host{index}")

    # -- hosts ---------------------------------------------------------------------------------------------------------

    def build(self, host: IpamHost) -> Allocator:
        allocator = Allocator(
            owner=host.name,
            universe=self.universe,
            electorate=host.electorate,
            lease_s=host.lease_s,
            snapshot=host.disk,
            rng=random.Random(self.seed * 1_000_003 + host.index * 1_009 + host.life),
            now=self.now,
            unix_offset=UNIX_OFFSET + host.clock_error_s,
            is_ephemeral=host.is_ephemeral,
        )
        allocations = allocator.allocations()
        for ident, address in host.told.items():
            assert allocations.get(ident) == address, f"{host.name} forgot {address} of {ident}"
        host.told |= allocations
        return allocator

    def join(self, host: IpamHost) -> None:
        if host.secret != self.secret:
            self.learn_secret(host)
        self.inform(host)
        self.at(self.now, partial(self._look_around, host), host=host)
        self.repeat(host, self.interval_s / 2, self._look_around)
        self.repeat(host, self.interval_s, self._gossip)

    def inform(self, host: IpamHost) -> None:
        """Pass all known records to a host that has a ring; the last one is its own from an earlier run."""
        if host.is_up and host.core.ready:
            host.is_informed = True
            ours = host.recalled if host.is_known else host.records.get(host.name)
            for record in [*(one for one in host.records.values() if one.source != host.name), ours]:
                if record is not None:
                    self.tell(host, record)

    def tell(self, host: IpamHost, record: Record) -> None:
        if host.is_informed:
            is_member = record.secret == self.secret
            super().feed(host, ipam_crdt.StatementReceived(record.source, record.payload, is_member))

    def exchange_secret(self) -> None:
        """Change the cluster secret. From now on, no host has a link with a peer that knows only the old one."""
        self.secret += 1
        self.liars = self.liars[: len(self.liars) // 2]
        for host in self.hosts:
            self.learn_secret(host)

    def learn_secret(self, host: IpamHost) -> None:
        """Publish new records with the new secret. Others publish theirs only if they know it, too."""
        if host.is_up:
            host.secret = self.secret
            self.inform(host)
            if host.is_up and host.statement is not None:
                self.publish(host, host.statement)

    def restore(self, host: IpamHost, backup: Backup) -> None:
        """Restore a host from a backup. Its pods are gone."""
        self.crash(host)
        host.disk, host.rank, host.records = backup.disk, backup.rank, {**backup.records}
        host.told.clear()
        host.is_outdated = True
        self.start(host)

    def start(self, host: IpamHost) -> None:
        if not host.is_up and not host.is_dead:
            host.started_at = self.now
            super().start(host)

    def crash(self, host: IpamHost) -> None:
        super().crash(host)
        host.waiting.clear()
        host.reachable = frozenset()
        host.is_known = host.is_informed = False
        host.recalled = None

    def feed(self, host: IpamHost, event: object) -> None:
        if isinstance(event, Record):
            self.hear(host, event)
            return
        if host.is_up:
            match event:
                case ipam_crdt.Allocate(ident, deadline) | ipam_crdt.Claim(ident, _, deadline):
                    host.waiting[ident] = deadline
                case ipam_crdt.Release(ident):
                    host.told.pop(ident, None)
        super().feed(host, event)

    def perform(self, host: IpamHost, output: ipam_crdt.Output) -> None:
        if self.rng.random() < self.crash_rate:
            self.crash(host)
            return
        match output:
            case ipam_crdt.Persist(snapshot):
                host.disk = snapshot
            case ipam_crdt.Publish(payload):
                self.publish(host, payload)
            case ipam_crdt.Announce(payload):
                self.announce(host, payload)
            case ipam_crdt.Send(destination, payload):
                if destination in self.by_name:
                    self.send(host, self.by_name[destination], payload)
                else:
                    self.ask_liar(host, destination)
            case ipam_crdt.Allocated(ident, address):
                self._check_answer(host, ident)
                self._take_address(host, ident, address)
            case ipam_crdt.Refused(ident, reason):
                self._check_answer(host, ident)
                assert reason.remedy, f"a refusal without a remedy: {reason}"
            case ipam_crdt.OwnershipChanged():
                if not host.is_informed:
                    self.at(self.now, partial(self.inform, host), host=host)
            case _:
                assert_never(output)

    def announce(self, host: IpamHost, payload: bytes) -> None:
        """Send votes to all hosts while a ring is created."""
        for other in self.hosts:
            self.post(host, other, ipam_crdt.RingReceived(host.name, payload))

    def send(self, host: IpamHost, other: IpamHost, payload: bytes) -> None:
        self.post(host, other, ipam_crdt.MessageReceived(host.name, payload))

    def _take_address(self, host: IpamHost, ident: str, address: IPv4Address) -> None:
        if host.told.get(ident) != address:
            host.told[ident] = address
            self._check_address(host, ident, address)

    def ask_liar(self, host: IpamHost, liar: Owner) -> None:
        """Answer a request that was sent to a liar."""

    # -- gossip --------------------------------------------------------------------------------------------------------

    def publish(self, host: IpamHost, payload: bytes) -> None:
        """Write a new record, and send it to all reachable hosts."""
        host.statement = payload
        statement = decode_statement(payload, Block.of(self.universe))
        host.gone = frozenset(statement.gone)
        host.has_named_liar |= not set(LIARS).isdisjoint(statement.successors)
        # A liar can pass a block on in the same step, so that no ring ever shows it as the owner.
        self.tainted |= self.mask(block.network() for block, stated in statement.blocks if stated.owner in LIARS)
        for name in host.gone:
            self.by_name[name].is_declared_gone = True
        if not host.is_known:
            return
        host.rank += 1
        record = host.records[host.name] = Record(host.name, host.rank, payload, self.secret)
        for other in self.hosts:
            if other is not host:
                self.post(host, other, record)

    def hear(self, host: IpamHost, record: Record) -> None:
        """Store a record if it is newer than the known one."""
        known = host.records.get(record.source)
        if not host.is_up or (known is not None and known >= record):
            return
        host.records[record.source] = record
        self.tell(host, record)
        if record.source == host.name and host.is_up:  # restored from a backup: our next record must be the newest
            host.rank, host.recalled = record.rank, record
            self.publish(host, host.statement or record.payload)

    def _gossip(self, host: IpamHost) -> None:
        """Exchange everything with a random peer."""
        other = self.rng.choice(self.hosts)
        if other.is_up and other is not host:
            self._exchange(host, other)

    def _exchange(self, host: IpamHost, other: IpamHost) -> None:
        """Send the records that the other host lacks, and the rings if they differ."""
        for one, two in ((host, other), (other, host)):
            for record in one.records.values():
                known = two.records.get(record.source)
                if known is None or known < record:
                    self.post(one, two, record)
            if one.core.digest() != two.core.digest():
                self.post(one, two, ipam_crdt.RingReceived(one.name, one.core.state()))

    def _look_around(self, host: IpamHost) -> None:
        """Tell a host which peers it can reach, and exchange records with those that are new."""
        others = [other for other in self.hosts if other is not host]
        up = [other for other in others if other.is_up and not self.is_parted(host, other)]
        down = {other.name for other in others if other not in up}
        for other in up:
            if other.name not in host.reachable:
                self._exchange(host, other)
        host.reachable = frozenset(other.name for other in up)
        if up and self.now > host.started_at + LISTENING_S:
            host.heard_at = self.now
            host.is_outdated = False
            host.is_declared_gone = any(host.name in other.gone for other in self.hosts)
        if up and not host.is_known:
            self.at(self.now + 1.0, partial(self._begin_to_write, host), host=host)
        self.feed(host, ipam_crdt.InitialPeers(tuple(target for target in self.targets(host) if target not in down)))
        liars = self.liars if up else ()  # gossip ensures that no host has only invented neighbours
        self.feed(host, ipam_crdt.PeersReachable((*(other.name for other in up), *liars)))

    def targets(self, host: IpamHost) -> list[Owner]:
        """Return the peers that a host was told to join, without dead ones. The first host joins none."""
        if host.index == 0:
            return []
        others = [other for other in self.hosts if other is not host and not other.is_dead]
        start = host.index * 5 % max(1, len(others))
        liars = self.liars[:1] if self.is_liar_trusted and host.is_up and host.core.ready else ()
        return [*liars, *(other.name for other in (others[start:] + others[:start])[:TARGETS])]

    def _begin_to_write(self, host: IpamHost) -> None:
        if not host.is_known:
            host.is_known = True
            if host.statement is not None:
                self.publish(host, host.statement)

    # -- end of a simulation -------------------------------------------------------------------------------------------

    def settle(self, at_most_s: float = QUIET_S) -> None:
        """Heal the network, start all hosts, and wait until all requests are answered and all hosts agree on the
        owners.
        """
        self.heal()
        self.loss = self.crash_rate = 0.0
        for host in self.living():
            self.start(host)
        self.run(2 * QUIET_S + 4 * self.interval_s)
        for host in self.living():
            assert not host.waiting, f"{host.name} never answered {host.waiting}"
        end = self.now + at_most_s
        while problem := self.difference() or self.unclaimed():
            assert self.now < end, problem
            for host in self.hosts:
                if host.is_dead:  # Kubernetes repeats this
                    self.feed(self.living()[0], ipam_crdt.Gone(host.name))
            self.run(QUIET_S)

    def living(self) -> list[IpamHost]:
        """Return the hosts that run or will come back."""
        return [host for host in self.hosts if not host.is_dead]

    def difference(self) -> str:
        """Describe a difference between the owners that two hosts see."""
        first = self.living()[0]
        for one in self.living():
            for other in self.living():
                twice = one.owned & other.owned & ~self.tainted if one is not other else 0
                if twice:
                    return f"{one.name} and {other.name} both own {self._first(twice)}"
        for other in self.living():
            for owner in {*first.seen, *other.seen}:
                apart = (first.seen.get(owner, 0) ^ other.seen.get(owner, 0)) & ~self.tainted
                if apart:
                    return f"{first.name} and {other.name} see {self._first(apart)} differently"
        return ""

    def unclaimed(self) -> str:
        """Name a host that is gone for ever, was declared gone, and still owns addresses."""
        first = self.living()[0]
        gone = (owner for owner in first.core.status().gone if owner in self.by_name)
        return next((f"{owner} still owns something" for owner in gone), "")

    # -- invariants ----------------------------------------------------------------------------------------------------

    def check(self, host: IpamHost) -> None:
        """Check that no address has two owners, and that no host takes an honest owner's address for a liar's."""
        assert self.steps < STEPS_MAX, "the simulation does not end"
        state = host.core.state(), host.core.usable()
        if state == host.checked:
            return
        host.checked = state
        violations = host.core.check()
        assert not violations, violations
        seen = {owner: self.mask(host.core.owned(owner)) for owner in host.core.owners()}
        owned = self.mask(host.core.usable())
        is_back = self.now < host.started_at + ISOLATED_WAIT_S + LISTENING_S
        taken = seen.get(host.name, 0) & ~(0 if is_back else host.seen.get(host.name, 0))
        host.seen, host.owned = seen, owned
        theirs = 0
        for liar in LIARS:
            theirs |= seen.get(liar, 0)
        for other in self.hosts:
            if self.liars and self.is_orphaned(other):
                self.tainted |= other.owned | other.seen.get(other.name, 0)
            if other is not host and self.may_be_reclaimed(other):
                reclaimed = other.owned & seen.get(host.name, 0)
                if not other.is_dead and not self.is_remembered(other):
                    self.tainted |= reclaimed
                # A host that has just returned uses none of its addresses yet, but can still lose them.
                other.lost |= reclaimed | other.seen.get(other.name, 0) & seen.get(host.name, 0)
                other.owned ^= reclaimed
            stolen = theirs & other.owned & ~self.tainted if not self.is_misjudged(other, host) else 0
            assert not stolen, f"{host.name} takes {self._first(stolen)} of {other.name} for a liar's"
            self.tainted |= taken & self.forgotten(other)
            if other is not host and not self.may_be_reclaimed(other) and not self.may_be_reclaimed(host):
                twice = other.owned & owned & ~self.tainted
                assert not twice, f"{host.name} and {other.name} both own {self._first(twice)}"
        self.tainted |= theirs

    def is_remembered(self, owner: IpamHost) -> bool:
        """Whether a running host knows the last statement of this host. Otherwise others use an earlier one."""
        known = (host.records.get(owner.name) for host in self.hosts if host.is_up)
        return any(record is not None and record.rank >= owner.rank for record in known)

    def forgotten(self, owner: IpamHost) -> int:
        """Return addresses of an absent host which no running host can know to be its own."""
        forgotten = 0 if owner.is_up or owner.is_dead else owner.seen.get(owner.name, 0)
        for witness in self.hosts:
            forgotten &= ~witness.seen.get(owner.name, 0) if witness.is_up else -1
        return forgotten

    def may_be_reclaimed(self, host: IpamHost) -> bool:
        """Whether others may reclaim the addresses of a host: it is dead, or was declared gone and silent for long."""
        is_declared_gone = bool(self.liars) or host.is_declared_gone
        return host.is_outdated or host.is_dead or (is_declared_gone and self.silence(host) > SLACK)

    def is_orphaned(self, host: IpamHost) -> bool:
        """Whether the statements of all peers count for the blocks of a host, also those of a liar."""
        is_member = host.secret == self.secret and self.is_remembered(host)
        leases = ORPHANED_LEASES if is_member and not host.has_named_liar else 1
        return host.is_outdated or self.silence(host) > SLACK * (leases - STATEMENT_AGE)

    def is_misjudged(self, host: IpamHost, judge: IpamHost) -> bool:
        """Whether a host that was away knows only old statements, and so may accept a liar as the successor of another
        host.
        """
        return host.has_named_liar and self.now < judge.started_at + host.lease_s

    def silence(self, host: IpamHost) -> float:
        """Return for how many leases others could not hear a host."""
        return (self.now - host.heard_at) / host.lease_s

    def _check_address(self, host: IpamHost, ident: str, address: IPv4Address) -> None:
        bit = 1 << (int(address) - int(self.universe.network_address))
        for other in self.hosts if not bit & self.tainted else ():
            for holder, held in other.told.items() if not bit & other.lost and not self.may_be_reclaimed(other) else ():
                same = other is host and holder == ident
                assert same or held != address, f"{address}: {holder}@{other.name}, {ident}@{host.name}"
        ends = (self.universe.network_address, self.universe.broadcast_address)
        assert address in self.universe and address not in ends, f"{address} is reserved"

    def _check_answer(self, host: IpamHost, ident: str) -> None:
        deadline = host.waiting.pop(ident, None)
        assert deadline is not None, f"{host.name} answered {ident} unasked"
        assert self.now <= deadline, f"{host.name} answered {ident} {self.now - deadline} s late"

    def mask(self, networks: Iterable[IPv4Network]) -> int:
        """Return these ranges as a bit mask."""
        base = int(self.universe.network_address)
        return sum(((1 << one.num_addresses) - 1) << (int(one.network_address) - base) for one in networks)

    def _first(self, mask: int) -> IPv4Address:
        return self.universe[(mask & -mask).bit_length() - 1]
