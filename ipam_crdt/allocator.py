"""The allocator, which assigns addresses to this peer's pods and takes part in the address ring. It does no I/O.

The caller passes inputs to `receive`, calls `tick` at `deadline()`, and executes `outputs()` in order. The caller also
supplies time and randomness. Inputs and outputs are defined in `events.py`. Each peer publishes a *statement*, the
signed list of the blocks that it owns or has transferred, and builds its ring from the statements of all peers.

Modules
-------
    ring.py                who owns a block and how that changes: read this first
    statements.py          whose statements are authoritative for an owner's blocks
    postponed.py           statements that arrived too early and are processed again later
    clock.py               the protocol time for leases and versions, which tolerates one wrong clock
    shares.py              which peers are dropped first when a limit is reached
    reclaim.py             renewing our lease, and reclaiming the addresses of peers that are gone
    successors.py          which peers may reclaim our addresses
    ephemeral.py           peers that are gone as soon as their lease has expired
    handover.py            transferring the blocks of a leaving peer
    state.py               the ring, our statement and our allocations, and their snapshot
    space.py               which address a pod gets and which block another peer gets; block_size.py sets its size
    pending_requests.py    requests of local pods that are waiting for an address
    space_requests.py      requesting blocks from other peers; donor_selection.py chooses the peer
    joining.py             which ring a new peer copies
    bootstrap.py           creating the first ring by an election: paxos.py, votes.py, electorate.py
    findings.py            problems detected in other peers; reason.py defines how they are presented to users
    disputes.py            which conflicting claims to a block are reported
    wire.py                the wire format of messages between peers

After each input and tick, the allocator first serves pending requests from its own blocks. It then refuses the requests
whose deadline has passed, and asks other peers for a block if any requests remain.

**Persist before you promise.** An address or block is promised only once it is on disk. If anything has changed,
`outputs()` therefore begins with a single `Persist`, followed by our new statement and all responses.

Invalid data from another peer never raises an exception. It is ignored and reported in the status.
"""

from collections.abc import Iterable, Iterator, Mapping
from hashlib import sha256
from ipaddress import IPv4Address, IPv4Network
from itertools import islice
from random import Random
from typing import assert_never

from ipam_crdt import events, findings
from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.bootstrap import Bootstrap
from ipam_crdt.clock import Clock, Reading
from ipam_crdt.disputes import Disputes
from ipam_crdt.donor_selection import DonorSelection
from ipam_crdt.errors import LocalMisuse, RemoteViolation
from ipam_crdt.events import Gone, InitialPeers, Leave, Output, PeersProven, PeersReachable, StatementReceived, Yield
from ipam_crdt.handover import Handover
from ipam_crdt.joining import Joining
from ipam_crdt.paxos import Election
from ipam_crdt.pending_requests import PendingRequest, PendingRequests
from ipam_crdt.postponed import Postponed
from ipam_crdt.reason import Kind, Reason, Title
from ipam_crdt.reclaim import REVIEW_S, Reclaim, signed_at
from ipam_crdt.ring import RING_ID_BYTES, Change, Donors, Ring
from ipam_crdt.shares import Shares
from ipam_crdt.snapshot import read_votes
from ipam_crdt.space_requests import SpaceRequests
from ipam_crdt.state import AllocatorState
from ipam_crdt.statements import NON_OWNER_BYTES_MAX, Statements
from ipam_crdt.status import IpamStatus, OwnerStatus, WaitingStatus
from ipam_crdt.types import OWNER_LENGTH_MAX, Owner, is_owner_name
from ipam_crdt.votes import VOTES_FORMAT, Electorate
from ipam_crdt.wire import Accept, Deny, Request, Statement, decode_head, decode_message, decode_ring, decode_statement

PREFIX_LENGTH_MAX = 30
"""Maximum CIDR prefix length of the subnet from which pods get addresses. A smaller subnet has no usable address,
because its first and last addresses are reserved.
"""
DAY_S = 86_400
SHOWN_MAX = 8
"""Maximum number of warnings of each kind that the status lists about clocks: peers whose clock is wrong, and block
transfers whose timestamp is in the future.
"""
LEFT = Reason(
    Kind.HAS_LEFT,
    "this host has left the mesh",
    "run `weavemesh reset` and then `weavemesh up HOST` to join as a new host",
)
EXPIRED = Reason(
    Kind.LEASE_EXPIRED,
    "this ephemeral host has reached no permanent host for its lease, so it has stopped using its addresses",
    "start a permanent host, or restore the connection to one with the help of `weavemesh why HOST`; this host then "
    "rejoins by itself; if the only one was rebuilt, run `weavemesh status` there",
)
REJOINING = Reason(
    Kind.LEASE_EXPIRED,
    "this ephemeral host is back after more than its lease, and is finding out which addresses it still has",
    "wait up to half a minute",
)


class Allocator:
    """The sans-I/O state machine that allocates addresses for one peer."""

    def __init__(
        self,
        *,
        owner: Owner,
        universe: IPv4Network,
        subnet: IPv4Network | None = None,
        electorate: Electorate | None,
        lease_s: int = DAY_S,
        snapshot: bytes | None,
        rng: Random,
        now: float,
        unix_offset: float,
        ring_id: bytes | None = None,
        held: Mapping[str, IPv4Address] | None = None,
        is_ephemeral: bool = False,
    ) -> None:
        """Restore the allocator from `snapshot`, or start afresh if it is None.

        - `electorate`: the peers that create the ring together. An electorate of one creates it immediately. With None,
          this peer never creates a ring and only copies one from other peers.
        - `ring_id`: copy only the ring with this ID. An electorate of one creates its ring with this ID.
        - `held`: the addresses that idents still use although the snapshot was lost. They must be distinct.
        - `subnet`: the part of `universe`, the mesh's address range, from which pods get addresses unless they request
          a specific one. None means the whole range.
        - `lease_s`: how long this peer may be silent before others can reclaim its addresses.
        - `is_ephemeral`: others reclaim them without an operator. Such a peer never creates a ring.
        - `unix_offset`: `now + unix_offset` is the wall clock in Unix seconds.

        Raises LocalMisuse if `owner`, `universe` or `subnet` is unusable, SnapshotCorrupt if the snapshot cannot be
        decoded, SnapshotForeign if another peer wrote it, and UniverseMismatch if it is for a different address range.
        """
        subnet = universe if subnet is None else subnet
        if not is_owner_name(owner):
            raise LocalMisuse(f"an owner's name has 1 to {OWNER_LENGTH_MAX} letters and digits")
        if subnet.prefixlen > PREFIX_LENGTH_MAX:
            raise LocalMisuse(f"{subnet} has no usable address; use a /{PREFIX_LENGTH_MAX} or larger")
        if not subnet.subnet_of(universe):
            raise LocalMisuse(f"{subnet} is not in {universe}; use a subnet of that range")
        self._owner = owner
        self.universe = universe
        """The address range of the whole mesh."""
        self._now = now
        self._outputs: list[Output] = []
        self._state = AllocatorState(owner, Block.of(universe), Block.of(subnet), lease_s, is_ephemeral=is_ephemeral)
        self._shares = Shares(self._state)
        self._donors = DonorSelection(owner, Block.of(subnet), rng, self._shares.of, keeps_blocks=self._keeps_blocks)
        self._rejected = findings.Rejected(self._shares.of)
        self._pending = PendingRequests(self._state)
        self._postponed = Postponed(self._shares, now)
        self._space_requests = SpaceRequests(self._outputs, self._state, self._donors, self._pending, self._postponed)
        votes = None if snapshot is None else read_votes(snapshot)
        if snapshot is not None and votes is None:
            self._state.restore(snapshot)
        elif held:
            self._state.hold({ident: int(address) for ident, address in held.items()})
        if is_ephemeral:
            electorate = None
        if ring_id is not None and snapshot is None and electorate is not None and electorate.expected == 1:
            self._state.set_ring(Ring.create(ring_id, self._state.universe, (owner,)))
        if self._state.ring is not None:
            # We already have a ring, so ignore the command-line options that say which peers create one.
            electorate = None
        self._joining = Joining(None if electorate is None else electorate.expected - 1, ring_id)
        election = Election(owner, electorate=electorate, snapshot=votes, rng=rng, now=now)
        self._bootstrap = Bootstrap(self._outputs, self._state, election)
        self._clock = Clock(now=now, wall_offset=unix_offset, last=self._state.written_at)
        self._statements = Statements(self._state, self._clock, self._shares, rng)
        self._reclaim = Reclaim(self._state, self._statements, self._clock, self._shares, rng)
        self._disputes = Disputes(owner, self._statements, now)
        self._handover = Handover(self._outputs, self._state, self._statements, self._reclaim, self._clock)
        self._advance()

    # Inputs and outputs

    def receive(self, event: events.Input, now: float) -> None:
        """Process one input event. Call `outputs()` to collect the results."""
        self._now = self._clock.now = now
        match event:
            case events.Allocate(ident, deadline):
                self._request(PendingRequest(ident, None, deadline, now))
            case events.Claim(ident, address, deadline):
                self._request(PendingRequest(ident, int(address), deadline, now))
            case events.Release(ident):
                self._outputs += self._pending.cancel(ident)
                self._state.release(ident)
            case events.RingReceived() | StatementReceived() | events.MessageReceived():
                self._receive_from_peer(event)
            case PeersReachable() | PeersProven() | InitialPeers():
                self._set_peers(event)
            case events.ElectorateChanged(electorate):
                self._bootstrap.set_electorate(electorate, now)
            case events.ClockChanged(unix_offset):
                self._clock.set_wall(unix_offset)
            case Gone() | Leave() | Yield():
                self._command(event)
            case _:
                assert_never(event)
        self._advance()

    def tick(self, now: float) -> None:
        """Run any timers that are due. It is safe to call this early, late or repeatedly."""
        self._now = self._clock.now = now
        self._advance()

    def deadline(self) -> float | None:
        """Return the monotonic time at which `tick` should next be called, or None if no timer is pending."""
        times: list[float | None] = [pending.deadline for pending in self._pending.all()]
        ring = self._state.ring
        if ring is None:
            times += [self._bootstrap.deadline(), self._joining.deadline()]
        else:
            times += [self._reclaim.review_at, self._handover.deadline(), self._postponed.deadline()]
            times.append(self._reclaim.own_lease.deadline())
            if self._pending and not self._state.is_paused:
                times += [claim.ask_at for claim in self._pending.claims()]
                times.append(self._donors.deadline(ring))
        return min((time for time in times if time is not None), default=None)

    def outputs(self) -> list[Output]:
        """Return and clear the pending actions, such as saving the state to disk or sending a message. The caller must
        carry them out in order.
        """
        statement = self._state.take_statement(
            self._unix, is_heard=self._reclaim.is_heard, wall_ahead_s=int(self._clock.ahead_s)
        )
        snapshot = self._state.take_snapshot()
        first: list[Output] = [] if snapshot is None else [events.Persist(snapshot)]
        if statement is not None:
            first.append(events.Publish(statement))
        outputs = first + self._outputs
        self._outputs.clear()
        return outputs

    def resume(self) -> None:
        """Persist our snapshot and publish our ownership statement again, although neither has changed.

        Call this when switching back to this allocator after an attempt to join a different ring.
        """
        self._state.renew(self._state.successors)

    def set_title(self, title: Title) -> None:
        """Set the function that maps a peer to the name shown for it in user-facing text."""
        self._state.title = title

    def avoid(self, addresses: Iterable[IPv4Address]) -> None:
        """Replace the addresses that `Allocate` skips. They can still be claimed, and be given to other peers."""
        self._state.avoided = frozenset(map(int, addresses))

    def set_running(self, owners: Iterable[Owner], now: float) -> None:
        """Replace the peers whose pods are known to run although their agents are silent.

        An ephemeral one among them does not count as removed when its lease ends.
        """
        self._now = self._clock.now = now
        self._reclaim.absences.set_running(owners)

    # Queries

    @property
    def ready(self) -> bool:
        """True once this peer has created or copied a ring."""
        return self._state.ring is not None

    @property
    def ring_id(self) -> bytes | None:
        """The 16-byte ID of the ring; None until this peer has a ring."""
        return None if self._state.ring is None else self._state.ring.ring_id

    def owned(self, owner: Owner) -> tuple[IPv4Network, ...]:
        """Return the addresses that a peer owns, merged into as few CIDR ranges as possible."""
        ring = self._state.ring
        return () if ring is None else tuple(block.network() for block in ring.blocks_of(owner))

    def gone(self) -> tuple[Owner, ...]:
        """Return the peers that still own addresses, but have left or were removed."""
        return () if self._state.ring is None else self._reclaim.gone()

    def is_gone(self, owner: Owner) -> bool:
        """Return whether a peer that still owns addresses has left or was removed."""
        return owner in self.gone()

    def is_ephemeral(self, owner: Owner) -> bool:
        """Return whether a peer, which may be this one, counts as removed as soon as its lease has expired."""
        return self._state.is_ephemeral if owner == self._owner else self._statements.is_ephemeral(owner)

    @property
    def is_expired(self) -> bool:
        """True if this peer is ephemeral and must not use its addresses until it has reached a permanent peer."""
        return self._reclaim.own_lease.is_expired

    @property
    def expires_at(self) -> float | None:
        """The monotonic time at which `is_expired` becomes true, or None while that is not imminent."""
        return self._reclaim.own_lease.deadline()

    def unusable(self) -> frozenset[str]:
        """Return the idents that must not use their addresses: all while `is_expired`, and then those that lost them.

        A permanent peer has none. It loses addresses only through an operator, and just reports that.
        """
        space = self._state.space
        if not self._state.is_ephemeral or self._state.ring is None:
            return frozenset()
        return frozenset(
            ident for ident, address in space.allocations.items() if self.is_expired or address not in space
        )

    def usable(self) -> tuple[IPv4Network, ...]:
        """Return the ranges from which we may currently assign addresses to pods."""
        blocks = () if self._state.is_paused else self._state.space.blocks
        return tuple(block.network() for block in blocks)

    def owners(self) -> tuple[Owner, ...]:
        """Return all peers that own a block, sorted."""
        return () if self._state.ring is None else self._state.ring.owners()

    def donors(self) -> Mapping[Owner, Donors]:
        """Return, for each owner, the former owners through which it obtained its addresses, earliest first.

        The chain is empty for a peer that got its blocks when the ring was created. It is also empty if the blocks were
        last transferred under release 0.1.0, which stored no former owners.
        """
        return {} if self._state.ring is None else self._state.ring.donors_by_owner()

    @property
    def has_left(self) -> bool:
        """True if this peer has left the mesh and permanently given up its addresses."""
        return self._state.has_left

    @property
    def has_handed_over(self) -> bool:
        """True if this peer has left and other peers have confirmed that they took over all its addresses."""
        return self.has_left and not self.owned(self._owner) and self._handover.is_confirmed

    def claimants(self, network: IPv4Network) -> tuple[Owner, ...]:
        """Return the other peers that claim any of our addresses within `network`, sorted by name."""
        ring = self._state.ring
        ours = ring.owned_within(self._owner, Block.of(network)) if ring else []
        return tuple(sorted({source for block, _ in ours for source, _, _ in self._statements.disputes(block)}))

    def allocations(self) -> Mapping[str, IPv4Address]:
        """Return the address of each ident."""
        return {ident: IPv4Address(address) for ident, address in self._state.space.allocations.items()}

    def address_of(self, ident: str) -> IPv4Address | None:
        """Return the address of an ident; None if it has none."""
        address = self._state.space.allocations.get(ident)
        return None if address is None else IPv4Address(address)

    def digest(self) -> bytes:
        """Return a short value that peers compare to decide whether they need to exchange allocator state.

        Until this peer has a ring, the value is a hash of its votes on creating one. Afterwards it is just the ring's
        fixed ID, because a peer that has a ring never copies another.
        """
        return self.ring_id or sha256(self.state()).digest()[:RING_ID_BYTES]

    def state(self) -> bytes:
        """Return our encoded ring for sending to other peers. If we have no ring yet, return the votes on creating one.

        First carry out all actions from `outputs()`, so that nothing is sent before it is on disk.
        """
        return self._state.ring_payload()

    def status(self) -> IpamStatus:
        """Return a status report for display to users."""
        return IpamStatus(
            universe=self.universe,
            ring_id=self.ring_id,
            owners=tuple(self._owner_status(owner) for owner in self.owners()),
            pending=tuple(self._pending_status(pending) for pending in self._pending.all()),
            findings=tuple(self._findings()),
            has_left=self.has_left,
            gone={owner: self._reclaim.free_in_s(owner) for owner in self.gone()},
            ephemeral=frozenset(filter(self.is_ephemeral, self.owners())),
            awaited=self._reclaim.awaited(),
            unusable=self.unusable(),
        )

    def check(self) -> list[str]:
        """Return a description of each violated invariant. The list is empty unless this package has a bug."""
        return self._state.check()

    # Inputs from this host

    def _request(self, pending: PendingRequest) -> None:
        if self._state.is_ephemeral:
            # The lease may have ended since the last tick.
            self._advance()
        if self._handover.is_leaving:
            self._outputs.append(events.Refused(pending.ident, LEFT))
        else:
            self._outputs += self._pending.add(pending)

    def _set_peers(self, event: PeersReachable | PeersProven | InitialPeers) -> None:
        match event:
            case PeersReachable(owners):
                for lost in self._donors.reachable.difference(owners):
                    self._rejected.clear(lost)
                self._donors.set_reachable(owners)
                self._reclaim.set_reachable(owners)
                self._bootstrap.set_reachable(owners, self._now)
            case PeersProven(proven, unheard):
                self._state.proven = self._donors.proven = proven
                self._statements.set_unheard(unheard)
            case InitialPeers(owners):
                self._state.targets = self._donors.targets = frozenset(owners)
                self._bootstrap.set_known(owners, self._now)

    def _command(self, command: Gone | Leave | Yield) -> None:
        match command:
            case Gone(owner):
                self._reclaim.declare_gone(owner)
            case Leave():
                self._handover.begin()
            case Yield(network, to):
                for block in self._state.own_within(Block.of(network)):
                    self._transfer(block, to)
            case _:
                assert_never(command)

    def _advance(self) -> None:
        """Do all work that is due: obtain a ring if we have none, check for expired leases, assign addresses to pods,
        and request blocks from other peers.
        """
        if self._state.ring is None:
            self._bootstrap.advance(self._now)
            self._join()
        if self._state.ring is not None and self._reclaim.follow_clock():
            self._postponed.retry_all()
        if (statement := self._postponed.take_due(self._now)) is not None:
            self._receive_from_peer(statement, is_new=False)
        if self._state.ring is not None:
            self._reclaim.follow_own_lease()
        self._apply(self._handover.advance())
        if self._state.ring is not None:
            if self._now >= self._reclaim.review_at:
                self._apply(self._reclaim.review())
                self._disputes.review(self._now)
                if self._reclaim.is_heard:
                    self._state.give_up_disputed()
                    self._apply(self._state.compact(self._unix))
            self._state.is_paused = self._reclaim.is_listening or self._handover.is_leaving
        if self._handover.is_leaving:
            self._outputs += self._pending.refuse_all(LEFT)
        if self._pending:
            self._outputs += self._pending.settle(self._now, self._explain)
        if self._state.ring is not None and self._pending and not self._state.is_paused:
            self._space_requests.ask(self._state.ring, self._now, self._unix)

    def _explain(self, pending: PendingRequest) -> Reason:
        ring, title = self._state.ring, self._state.title
        if ring is None:
            foreign = [reason for reason in self._rejected.findings(title) if reason.kind is Kind.OTHER_UNIVERSE]
            return foreign[0] if foreign else self._bootstrap.explain()
        if self.is_expired:
            return REJOINING if self._reclaim.own_lease.is_connected else EXPIRED
        if pending.address is None:
            return self._donors.explain(ring, title)
        return self._donors.explain_claim(ring, pending.address, title)

    @property
    def _unix(self) -> int:
        return int(self._clock.unix)

    # Changes to the ring

    def _join(self) -> None:
        """Adopt a ring from the peers that we were told to join, once enough of them have sent us their rings or the
        wait for more has timed out.
        """
        ring = self._joining.choose(self._now)
        if ring is not None and self._state.ring is None:
            self._state.set_ring(ring)
            self._outputs.append(events.OwnershipChanged())

    def _transfer(self, block: Block, to: Owner) -> None:
        """Transfer one of our blocks to another peer."""
        self._apply(self._state.transfer(block, to, self._unix))

    def _apply(self, changes: list[Change]) -> None:
        if not changes:
            return
        self._state.apply(changes, self._unix)
        moved = [change for change in changes if change.before.owner != change.after.owner]
        if moved:
            self._outputs.append(events.OwnershipChanged())
        for change in moved:
            self._postponed.retry(change.after.owner)
            self._statements.note_new_block(change.after.owner)
            if change.after.owner == self._owner:
                self._donors.note_answer(change.source)
        for claim in self._pending.claims():
            if any(claim.claims_in(change.block) for change in moved):
                # The address that this pod wants has changed owner, so request it from the new owner immediately.
                claim.ask_at = self._now

    # Inputs from other peers

    def _receive_from_peer(
        self, event: events.RingReceived | StatementReceived | events.MessageReceived, *, is_new: bool = True
    ) -> None:
        if not is_owner_name(event.source):
            return
        try:
            match event:
                case events.RingReceived(source, payload):
                    self._receive_ring(source, payload)
                case StatementReceived():
                    self._receive_statement(event, is_new=is_new)
                case events.MessageReceived(source, payload):
                    self._receive_message(source, payload)
        except RemoteViolation as violation:
            self._rejected.add_violation(event.source, violation)

    def _receive_ring(self, source: Owner, payload: bytes) -> None:
        if self._state.ring is not None:
            return
        if payload.startswith(VOTES_FORMAT):
            self._bootstrap.receive(payload, self._now)
            return
        if source not in self._state.targets:
            return
        ring, universe = decode_ring(payload)
        if universe != self._state.universe:
            self._rejected.add_other_universe(source, universe, self._state.universe)
        elif ring is not None:
            self._rejected.clear(source)
            self._joining.receive(source, ring, self._now)

    def _receive_statement(self, event: StatementReceived, *, is_new: bool) -> None:
        ring, source = self._state.ring, event.source
        if ring is None:
            return
        self._postponed.discard(source)
        if len(event.payload) > NON_OWNER_BYTES_MAX and source not in ring:
            self._postponed.add(event)
            return
        try:
            statement = decode_statement(event.payload, ring.universe)
        except RemoteViolation:
            # The blocks of another mesh may be outside of our range.
            statement = decode_head(event.payload)
            if statement.ring_id == ring.ring_id:
                raise
        if statement.ring_id != ring.ring_id:
            # The statement belongs to a different ring. Report that unless the statement is an old one of our own,
            # because we may have switched rings since we wrote it.
            if source != self._owner:
                self._rejected.add_other_ring(source, statement.ring_id, ring.ring_id)
            return
        self._rejected.clear(source)
        if is_new and source != self._owner and event.is_member:
            wall, ahead_s = statement.clock or (signed_at(source, statement), 0)
            reading = Reading(wall - self._now, statement.lease_s, ahead_s)
            self._clock.record_reading(source, reading, written_at=statement.written_at)
        if statement.written_at > self._clock.latest and source != self._owner:
            self._postponed.add(event)
        else:
            self._use_statement(event, statement)

    def _use_statement(self, event: StatementReceived, statement: Statement) -> None:
        source = event.source
        self._apply(self._statements.receive(source, statement, is_member=event.is_member))
        self._handover.note_statement(source, statement)
        given = [entry for entry in statement.blocks if entry[1].owner == self._owner != source]
        if unused := self._state.unused(source, given):
            self._apply(unused)
        if unused or self._statements.may_be_trimmed(source):
            self._postponed.add(event)
        if (self._reclaim.is_left_to_us(source) or self.has_left) and self.owned(source):
            # Check the leases now, because a leaving peer cannot exit until another peer has taken over its blocks.
            self._reclaim.review_early()

    def _receive_message(self, source: Owner, payload: bytes) -> None:
        ring = self._state.ring
        message = decode_message(payload, self._state.universe)
        if source == self._owner or ring is None or message.ring_id != ring.ring_id:
            return
        match message:
            case Accept():
                self._handover.handle_response(source, message)
            case Deny() if message.address == Request.offer(ring).address:
                self._handover.handle_response(source, message)
            case Deny():
                self._space_requests.handle_denial(source, ring, message, self._now)
            case Request(is_offer=True):
                self._handover.answer(source, ring, message)
            case Request() if self._handover.is_leaving or self._denies_as_ephemeral(source):
                self._space_requests.deny(source, message)
            case Request() if not self._state.is_paused or self.is_expired:
                block = self._space_requests.answer(source, ring, message)
                if block is not None:
                    self._transfer(block, source)

    def _keeps_blocks(self, owner: Owner) -> bool:
        """Return whether a peer gives no blocks away, because it is ephemeral (`ephemeral.py`)."""
        return self.is_ephemeral(owner) and not self._reclaim.absences.are_all_permanent_gone

    def _denies_as_ephemeral(self, asker: Owner) -> bool:
        return self._keeps_blocks(self._owner) or (self._state.is_ephemeral and self.is_ephemeral(asker))

    # Helpers that build the report returned by `status()`

    def _findings(self) -> Iterator[Reason]:
        title = self._state.title
        yield from self._rejected.findings(title, reachable=self._donors.reachable)
        if self._state.ring is None:
            return
        for owner, addresses in islice(self._losses(self._state.ring).items(), findings.FINDINGS_MAX):
            yield findings.loss(owner, addresses, title)
        for source, block, owner in self._disputes.reported():
            yield findings.dispute(source, block, owner, title)
        # Each statement carries its author's wall-clock time, but the first statements that we receive may be old. Warn
        # about wrong clocks only after the peers' newest statements have had time to arrive.
        if self._now >= self._statements.listening_since + REVIEW_S:
            yield from self._clock_findings()

    def _clock_findings(self) -> Iterable[Reason]:
        """Return warnings about peers whose clock is wrong or who transferred a block with a timestamp in the future,
        at most one per peer.
        """
        by_peer: dict[Owner | None, Reason] = {}
        future = self._statements.future_transfers() if self._clock.is_confirmed() else ()
        for source, block, version in islice(future, SHOWN_MAX):
            by_peer[source] = findings.future_transfer(source, block, version - self._unix, self._state.title)
        clocks = sorted(self._clock.wrong_clocks(), key=lambda clock: -self._shares.of(clock.peer or self._owner))
        for clock in clocks[:SHOWN_MAX]:
            by_peer[clock.peer] = findings.wrong_clock(clock, self._state.title)
        return by_peer.values()

    def _losses(self, ring: Ring) -> dict[Owner, list[int]]:
        """Return the addresses of our pods that now belong to other peers, by owner."""
        losses: dict[Owner, list[int]] = {}
        for address in self._state.space.lost_allocations():
            losses.setdefault(ring.owner_at(address), []).append(address)
        losses.pop(self._owner, None)
        return losses

    def _owner_status(self, owner: Owner) -> OwnerStatus:
        ranges = self.owned(owner)
        is_self = owner == self._owner
        return OwnerStatus(
            owner=owner,
            ranges=ranges,
            addresses=sum(1 << (ADDRESS_BITS - network.prefixlen) for network in ranges),
            free=self._state.space.free_count if is_self else None,
            reachable=is_self or self._donors.is_reachable(owner),
        )

    def _pending_status(self, pending: PendingRequest) -> WaitingStatus:
        address = None if pending.address is None else IPv4Address(pending.address)
        return WaitingStatus(pending.ident, address, pending.deadline, self._explain(pending))
