"""A peer that leaves transfers its blocks to one that stays, which uses them at once.

1. The leaving peer offers its blocks to one peer after the other. The peer that gave it addresses comes first: there
   they replace the entries of that transfer, so no trace of the leaving peer remains.
2. A peer accepts if it stays and its statement has room. That counts as asking for the blocks (`state.py`).
3. The leaving peer states both the transfer and that it has left. It is done when the receiver states the blocks, too.

A peer that has accepted an offer waits for the blocks before it leaves itself. So many peers can leave together.

If no peer accepts, the peer leaves with its blocks, and its successors reclaim them (`reclaim.py`). This happens if all
others run release 0.1.0. The same holds for blocks that the leaving peer was not allowed to use.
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
"""Then the next peer gets the offer. A late answer still counts."""
EXPECTED_S = 5.0
"""How long a peer that has accepted an offer waits for the blocks before it leaves itself."""
LEAVING_S = 12.0
"""After this time, a peer leaves even if no other one has accepted its blocks."""


class Handover:
    """Our offer when we leave, and the offers of other peers."""

    def __init__(
        self, outputs: list[Output], state: AllocatorState, statements: Statements, reclaim: Reclaim, clock: Clock
    ) -> None:
        self._clock = clock
        self._outputs = outputs
        self._state = state
        self._statements = statements
        self._reclaim = reclaim
        self._expected: dict[Owner, float] = {}
        """The peers whose offer we have accepted, and until when we wait for their blocks. The oldest is first."""
        self._leave_by: float | None = None
        self._offer_at = -inf
        self._offered_at: dict[Owner, float] = {}
        self._refusing: set[Owner] = set()
        self._receiver: Owner | None = None
        self._unconfirmed: list[tuple[Block, int]] = []
        """The blocks that we have transferred and the receiver has not stated yet, with their versions."""

    @property
    def is_leaving(self) -> bool:
        """Whether we look for a peer that takes our blocks, or have left."""
        return self._leave_by is not None or self._state.has_left

    @property
    def is_confirmed(self) -> bool:
        """Whether the receiver, if there is one, has stated our blocks."""
        return not self._unconfirmed

    # We leave

    def begin(self) -> None:
        """Begin to leave. `advance` does the rest."""
        if not self.is_leaving:
            self._leave_by = self._clock.now + LEAVING_S

    def deadline(self) -> float | None:
        """Return when `advance` is due; None if we do not leave."""
        if self._leave_by is None:
            return None
        return min(self._leave_by, max([self._offer_at, *self._expected.values()]))

    def advance(self) -> list[Change]:
        """Send the next offer or leave, if that is due. Return the changes of the ring."""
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

    def take_answer(self, source: Owner, answer: Accept | Deny) -> None:
        """A peer has answered our offer."""
        if self._leave_by is None or source not in self._offered_at or source in self._refusing:
            return
        if isinstance(answer, Accept) and not self._statements.has_left(source):
            self._receiver = source
        else:
            self._refusing.add(source)
            self._offer_at = self._clock.now

    def note_statement(self, source: Owner, statement: Statement) -> None:
        """A statement can bring blocks that we wait for, or confirm our transfer."""
        if source in statement.gone:
            self._expected.pop(source, None)
        if source == self._receiver:
            self._unconfirmed = [
                (block, version)
                for block, version in self._unconfirmed
                if not any(stated.version >= version for _, stated in statement.blocks.within(block))
            ]

    def _candidates(self) -> list[Owner]:
        """Return the reachable owners that have not left, the proven and the trusted ones first. Next are those that
        have had a block for the longest time: they are the most likely to stay.
        """
        state, ring = self._state, self._state.ring
        if ring is None:
            return []
        proven = {owner for owner in state.reachable if state.is_proven(owner)}
        trusted = proven, self._statements.donors, state.successors, state.targets
        staying = [
            owner for owner in ring.owners() if owner in state.reachable and not self._statements.has_left(owner)
        ]
        since = {owner: min(map(ring.version, ring.blocks_of(owner))) for owner in staying}
        return sorted(staying, key=lambda owner: ([owner not in peers for peers in trusted], since[owner]))

    def _leave(self) -> list[Change]:
        """Leave, and transfer our blocks in the same statement. A later transfer could conflict with a successor."""
        state, receiver, changes = self._state, self._receiver, list[Change]()
        if receiver is not None and not self._reclaim.is_listening:
            for block in state.space.blocks:
                changes += state.transfer(block, receiver, int(self._clock.unix))
        self._unconfirmed = [(change.block, change.after.version) for change in changes]
        self._leave_by = None
        self._reclaim.leave(sorted(self._candidates(), key=lambda owner: owner != receiver))
        return changes

    # Another peer leaves

    def answer(self, source: Owner, ring: Ring, offer: Request) -> None:
        """Accept or deny the blocks of a peer that leaves."""
        state, blocks = self._state, ring.blocks_of(source)
        # Invented peers could fill our statement. What we have given to them needs no further entry.
        is_welcome = state.is_proven(source) or all(map(state.has_entry, blocks))
        if state.is_paused or not blocks or not is_welcome or not state.has_room_for(blocks):
            self._send(source, Deny(offer.ring_id, offer.address, DenyReason.FULL, offer.number))
            return
        self._expected.pop(source, None)
        self._expected[source] = self._clock.now + EXPECTED_S
        self._state.note_request(source, int(self._clock.unix))
        # The peers that were removed there must stay removed.
        is_believed = state.is_proven(source) and not self._statements.is_silent(source)
        for owner in sorted(self._statements.declared_by(source)) if is_believed else ():
            if owner in ring and owner not in state.reachable:
                self._reclaim.declare_gone(owner)
        self._send(source, Accept(offer.ring_id))

    def _send(self, destination: Owner, message: Message) -> None:
        self._outputs.append(Send(destination, encode_message(message)))
