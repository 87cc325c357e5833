"""Hands the blocks of a leaving peer over to a remaining peer, which can use them immediately.

1. The leaving peer offers its blocks to one peer at a time, starting with the peer from which it received them. That
   peer's ownership statement (`ring.py`) already has entries for the blocks. Taking them back therefore adds no
   entries, and removes the leaving peer's name from the statement.
2. A peer accepts if it is permanent, is not leaving, and its statement has room. Accepting counts as requesting the
   blocks, so they are not ignored as unsolicited when they arrive (`state.py`).
3. The leaving peer publishes the transfer and its departure in one statement. The handover is complete when the
   receiver's statement lists the blocks too.

A peer that has accepted an offer does not leave until the blocks have arrived, so many peers can leave concurrently.

If no peer accepts, the peer leaves with its blocks and its successors reclaim them (`reclaim.py`). The successors also
reclaim any blocks that the leaving peer was not allowed to use.
"""

from math import inf

from ipam_crdt.block import Block
from ipam_crdt.clock import Clock
from ipam_crdt.events import Output, Send
from ipam_crdt.reclaim import Reclaim
from ipam_crdt.ring import Change, Ring
from ipam_crdt.state import AllocatorState
from ipam_crdt.statements import Statements
from ipam_crdt.types import Owner
from ipam_crdt.wire import Accept, Deny, DenyReason, Message, Request, Statement, encode_message

ANSWER_S = 2.0
"""Time to wait for a response before the blocks are offered to the next peer. A late response is still honoured."""
EXPECTED_S = 5.0
"""How long a peer waits for the blocks that it has agreed to take over from a leaving peer. If it wants to leave the
mesh itself, it postpones that until the blocks arrive or this time is up.
"""
LEAVING_S = 12.0
"""How long a peer that is leaving the mesh looks for another peer to take over its blocks. After that, it leaves
anyway.
"""


class Handover:
    """Offers our blocks to other peers when we leave, and responds to the offers of leaving peers."""

    def __init__(
        self, outputs: list[Output], state: AllocatorState, statements: Statements, reclaim: Reclaim, clock: Clock
    ) -> None:
        self._clock = clock
        self._outputs = outputs
        self._state = state
        self._statements = statements
        self._reclaim = reclaim
        self._expected: dict[Owner, float] = {}
        """Maps each leaving peer whose blocks we have agreed to take over to the deadline for those blocks to arrive.
        The oldest entry comes first.
        """
        self._leave_by: float | None = None
        self._offer_at = -inf
        self._offered_at: dict[Owner, float] = {}
        self._refusing: set[Owner] = set()
        self._receiver: Owner | None = None
        self._unconfirmed: list[tuple[Block, int]] = []
        """The (block, version) pairs that we handed over when we left the mesh, and that the receiving peer has not
        confirmed yet.
        """

    @property
    def is_leaving(self) -> bool:
        """True if we are looking for a peer to take over our blocks, or have already left."""
        return self._leave_by is not None or self._state.has_left

    @property
    def is_confirmed(self) -> bool:
        """True if the receiving peer has confirmed all blocks that we handed over, or if we handed over none."""
        return not self._unconfirmed

    # Leaving the mesh

    def begin(self) -> None:
        """Start leaving the mesh. Subsequent calls to `advance` carry out the handover."""
        if not self.is_leaving:
            self._leave_by = self._clock.now + LEAVING_S

    def deadline(self) -> float | None:
        """Return when `advance` should next be called, or None if no handover is in progress."""
        if self._leave_by is None:
            return None
        return min(self._leave_by, max([self._offer_at, *self._expected.values()]))

    def advance(self) -> list[Change]:
        """Take the next step in leaving the mesh, if one is due: offer our blocks to another peer, or announce our
        departure. Return the resulting changes in block ownership.
        """
        now, state = self._clock.now, self._state
        while self._expected and self._expected[oldest := next(iter(self._expected))] <= now:
            del self._expected[oldest]
        if self._leave_by is None:
            return []
        if self._receiver is not None or now >= self._leave_by or state.ring is None or self._reclaim.is_listening:
            return self._leave()
        if self._expected or now < self._offer_at:
            return []
        candidates = [owner for owner in self._candidates() if owner not in self._refusing]
        if not candidates or not state.space.blocks:
            return self._leave()
        candidate = min(candidates, key=lambda owner: self._offered_at.get(owner, -inf))
        self._offered_at[candidate], self._offer_at = now, now + ANSWER_S
        self._send(candidate, Request.offer(state.ring))
        return []

    def handle_response(self, source: Owner, answer: Accept | Deny) -> None:
        """Process a peer's response to our request that it take over our blocks when we leave the mesh."""
        if self._leave_by is None or source not in self._offered_at or source in self._refusing:
            return
        if isinstance(answer, Accept) and not self._statements.has_left(source):
            self._receiver = source
        else:
            self._refusing.add(source)
            self._offer_at = self._clock.now

    def note_statement(self, source: Owner, statement: Statement) -> None:
        """Check whether a peer's statement completes a handover of blocks.

        If the peer has left the mesh, we stop waiting for its blocks. If we handed our blocks to the peer, those that
        its statement lists count as confirmed.
        """
        if source in statement.gone:
            self._expected.pop(source, None)
        if source == self._receiver:
            self._unconfirmed = [
                (block, version)
                for block, version in self._unconfirmed
                if not any(stated.version >= version for _, stated in statement.blocks.within(block))
            ]

    def _candidates(self) -> list[Owner]:
        """Return the reachable owners that could take over our blocks, best candidate first.

        Proven peers come first, then the peers that gave us blocks, our successors, and the peers that we were told to
        join. Ties go to the peer that has owned a block the longest, because it is the most likely to stay.
        """
        state, ring = self._state, self._state.ring
        if ring is None:
            return []
        proven = {owner for owner in state.reachable if state.is_proven(owner)}
        trusted = proven, self._statements.donors, state.successors, state.targets
        staying = [
            owner for owner in ring.owners() if owner in state.reachable and not self._statements.has_left(owner)
        ]
        staying = [owner for owner in staying if not self._statements.is_ephemeral(owner)]
        since = {owner: min(map(ring.version, ring.blocks_of(owner))) for owner in staying}
        return sorted(staying, key=lambda owner: ([owner not in peers for peers in trusted], since[owner]))

    def _leave(self) -> list[Change]:
        """Announce our departure and transfer our blocks in the same statement.

        Other peers may reclaim our blocks as soon as they see the departure, so a later transfer would race with them.
        """
        state, receiver, changes = self._state, self._receiver, list[Change]()
        if receiver is not None and not self._reclaim.is_listening:
            for block in state.space.blocks:
                changes += state.transfer(block, receiver, int(self._clock.unix))
        self._unconfirmed = [(change.block, change.after.version) for change in changes]
        self._leave_by = None
        self._reclaim.leave(sorted(self._candidates(), key=lambda owner: owner != receiver))
        return changes

    # Responding to leaving peers

    def answer(self, source: Owner, ring: Ring, offer: Request) -> None:
        """Respond to a peer that is leaving the mesh and asks us to take over its blocks."""
        state, blocks = self._state, ring.blocks_of(source)
        # If the leaving peer is unproven, take back only blocks that we once gave it, because our statement already has
        # entries for those. Otherwise Sybil hosts could fill our statement with their blocks.
        is_acceptable = state.is_proven(source) or all(map(state.has_entry, blocks))
        if state.is_paused or state.is_ephemeral or not blocks or not is_acceptable or not state.has_room_for(blocks):
            self._send(source, Deny(offer.ring_id, offer.address, DenyReason.FULL, offer.number))
            return
        self._expected.pop(source, None)
        self._expected[source] = self._clock.now + EXPECTED_S
        self._state.note_request(source, int(self._clock.unix))
        # The leaving peer's statement may list peers that were removed from the mesh. Copy them to our statement, so
        # that the removals stay in effect after the peer has left.
        is_trusted = state.is_proven(source) and not self._statements.is_silent(source)
        for owner in sorted(self._statements.declared_by(source)) if is_trusted else ():
            if owner in ring and owner not in state.reachable:
                self._reclaim.declare_gone(owner)
        self._send(source, Accept(offer.ring_id))

    def _send(self, destination: Owner, message: Message) -> None:
        self._outputs.append(Send(destination, encode_message(message)))
