"""Requests blocks from other peers, and responds to their requests.

An owner grants a request by publishing a new ownership statement (`ring.py`), which gossip delivers to all peers. Only
denials are sent as direct messages. A lost message therefore never loses a block: the block is ours as soon as any peer
relays the statement.
"""

from ipaddress import IPv4Address

from ipam_crdt.block import ADDRESS_BITS, Block
from ipam_crdt.donor_selection import ANSWER_S, DonorSelection
from ipam_crdt.events import Output, Send
from ipam_crdt.pending_requests import PendingRequests
from ipam_crdt.postponed import Postponed
from ipam_crdt.reason import Kind, Reason
from ipam_crdt.ring import Ring, smallest_length
from ipam_crdt.state import AllocatorState
from ipam_crdt.types import Owner
from ipam_crdt.wire import Deny, DenyReason, Request, encode_message


class SpaceRequests:
    """Sends our requests for blocks and handles those of other peers."""

    def __init__(
        self,
        outputs: list[Output],
        state: AllocatorState,
        donors: DonorSelection,
        pending: PendingRequests,
        postponed: Postponed,
    ) -> None:
        self._postponed = postponed
        self._outputs = outputs
        self._state = state
        self._donors = donors
        self._pending = pending
        self._served: dict[Owner, int] = {}
        """The sequence number of the last request granted to each peer, used to detect retransmissions."""

    def ask(self, ring: Ring, now: float, unix: int) -> None:
        """Ask other peers for blocks if local pods are waiting for addresses. Only requests that are due are sent."""
        claims = self._pending.claims()
        for pending in claims:
            if pending.address is not None and pending.ask_at <= now:
                pending.ask_at = now + ANSWER_S
                owner = ring.owner_at(pending.address)
                if self._donors.is_reachable(owner):
                    self._request(ring, owner, pending.address, unix)
        if len(claims) == len(self._pending):
            # No pod is waiting for an arbitrary address, so there is no need to ask for spare addresses. Forget which
            # peers timed out or refused, unless we own no block and no pod is waiting at all. In that state we will
            # soon need a first block, and should not ask the same peers again.
            if claims or self._state.owner in ring:
                self._donors.reset()
            return
        donor = self._donors.next_donor(ring, now)
        if donor is not None:
            self._request(ring, donor, None, unix)

    def _request(self, ring: Ring, owner: Owner, address: int | None, unix: int) -> None:
        self._state.note_request(owner, unix)
        # The peer may already have transferred a block to us, which we ignored because we had not asked for it. Process
        # its statement again, so that we accept that block now.
        self._postponed.retry(owner)
        number = self._donors.request_number
        self._send(owner, Request(ring.ring_id, address, *self._state.subnet, number))

    def answer(self, source: Owner, ring: Ring, request: Request) -> Block | None:
        """Return the block to transfer to the requesting peer, or send a denial and return None.

        A retransmission of a granted request is ignored, because gossip is already delivering the transfer.
        """
        if request.address is None and self._served.get(source) == request.number:
            return None
        block, reason = self._state.donation(request.address, request.subnet, source)
        if block is None:
            self.deny(source, request, reason)
        elif request.address is None:
            self._served = {owner: number for owner, number in self._served.items() if owner in ring}
            self._served[source] = request.number
        return block

    def deny(self, source: Owner, request: Request, reason: DenyReason = DenyReason.FULL) -> None:
        """Send a denial in response to a peer's request for a block."""
        self._send(source, Deny(request.ring_id, request.address, reason, request.number))

    def handle_denial(self, source: Owner, ring: Ring, denial: Deny, now: float) -> None:
        """Process a peer's refusal to give us a block.

        If any block would do, move on to the next peer. If we asked for a specific address that is in use there, refuse
        the local pods that want that address.
        """
        address = denial.address
        if address is None:
            if self._donors.accept_response(denial.number):
                self._donors.note_denial(source, now)
        elif denial.reason is DenyReason.TAKEN and ring.universe.holds(address) and ring.owner_at(address) == source:
            # Only whole blocks change their owner, so the address itself may be free.
            block = Block(address, ADDRESS_BITS).widened(smallest_length(ring.universe))
            sentence = f"{IPv4Address(address)} belongs to {block}, which is in use at {self._state.title(source)}"
            remedy = f"choose an address from a /{block.length} that no other host uses"
            reason = Reason(Kind.IMPOSSIBLE, sentence, remedy, (source,))
            self._outputs += self._pending.refuse_claims(address, reason)

    def _send(self, destination: Owner, message: Request | Deny) -> None:
        self._outputs.append(Send(destination, encode_message(message)))
