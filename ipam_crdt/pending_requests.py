"""The queue of requests from local pods that are waiting for an address.

A request is answered immediately if it can never succeed or if our own blocks have a suitable address. Otherwise it is
queued, and `settle` answers it later. Each request gets exactly one answer.
"""

from collections.abc import Callable
from ipaddress import IPv4Address

from msgspec import Struct

from ipam_crdt.block import Block
from ipam_crdt.events import Allocated, Refused
from ipam_crdt.reason import Kind, Reason
from ipam_crdt.state import AllocatorState

PENDING_MAX = 1_024
"""Maximum number of queued requests, which is several times the number of pods on a host."""
IDENT_LENGTH_MAX = 512
"""Maximum length of an ident. Network name, container ID and interface name total at most about 300 characters."""

Answer = Allocated | Refused


class PendingRequest(Struct):
    """A request for an address that has not been answered yet."""

    ident: str
    address: int | None
    """The specific address that is claimed; None if any address will do."""
    deadline: float
    """Monotonic time at which the request is refused if it is still waiting."""
    ask_at: float
    """If the pod wants a specific address, the earliest monotonic time at which we may again ask the peer that owns the
    address to transfer it to us.
    """

    def claims_in(self, block: Block) -> bool:
        """Return whether the pod asks for a specific address, and that address is in `block`."""
        return self.address is not None and block.holds(self.address)


class PendingRequests:
    """The unanswered requests for addresses, in order of arrival."""

    def __init__(self, state: AllocatorState) -> None:
        self._state = state
        self._requests: dict[str, PendingRequest] = {}

    def __len__(self) -> int:
        return len(self._requests)

    def all(self) -> tuple[PendingRequest, ...]:
        """Return all pending requests."""
        return tuple(self._requests.values())

    def claims(self) -> list[PendingRequest]:
        """Return the pending requests that claim a specific address."""
        return [pending for pending in self._requests.values() if pending.address is not None]

    def add(self, pending: PendingRequest) -> list[Answer]:
        """Answer a pod's request for an address immediately if possible. Otherwise queue the request, replacing any
        earlier one with the same ident.
        """
        reason = self._rejection_reason(pending)
        answer = self._served(pending) if reason is None else Refused(pending.ident, reason)
        if answer is None:
            self._requests[pending.ident] = pending
            return []
        self._requests.pop(pending.ident, None)
        return [answer]

    def cancel(self, ident: str) -> list[Refused]:
        """Refuse the queued request for an address that was made under `ident`, if there is one."""
        if self._requests.pop(ident, None) is None:
            return []
        return [
            Refused(ident, _impossible("it was released while the request waited", "ask again if you need an address"))
        ]

    def refuse_claims(self, address: int, reason: Reason) -> list[Refused]:
        """Refuse all queued requests that ask specifically for `address`."""
        claims = [pending for pending in self.claims() if pending.address == address]
        for claim in claims:
            del self._requests[claim.ident]
        return [Refused(claim.ident, reason) for claim in claims]

    def refuse_all(self, reason: Reason) -> list[Refused]:
        """Refuse all pending requests."""
        refused = [Refused(ident, reason) for ident in self._requests]
        self._requests.clear()
        return refused

    def settle(self, now: float, explain: Callable[[PendingRequest], Reason]) -> list[Answer]:
        """Answer the queued requests for addresses that can now be served, and refuse those whose deadline has passed.

        `explain` supplies the reason why a request could not be served in time.
        """
        answers: list[Answer] = []
        for pending in self.all():
            answer: Answer | None = self._served(pending)
            if answer is None:
                reason = self._rejection_reason(pending)
                if reason is None and pending.deadline <= now:
                    reason = explain(pending)
                answer = None if reason is None else Refused(pending.ident, reason)
            if answer is not None:
                del self._requests[pending.ident]
                answers.append(answer)
        return answers

    def _served(self, pending: PendingRequest) -> Allocated | None:
        ident = pending.ident
        address = self._state.space.allocations.get(ident)
        if address is not None and self._state.is_ephemeral and self._state.ring is not None:
            # An ephemeral peer repeats an answer only while it may use the address.
            if self._state.is_paused:
                return None
            if address not in self._state.space:
                self._state.release(ident)
                address = None
        if address is None and pending.address is None:
            address = self._state.allocate(ident)
        elif address is None and pending.address is not None and self._state.claim(ident, pending.address):
            address = pending.address
        return None if address is None else Allocated(ident, IPv4Address(address))

    def _rejection_reason(self, pending: PendingRequest) -> Reason | None:
        """Return why a pod's request for an address must be refused outright, or None if it may succeed."""
        ident, wanted = pending.ident, pending.address
        universe, space = self._state.universe, self._state.space
        if not 0 < len(ident) <= IDENT_LENGTH_MAX:
            return _impossible(f"an ident has 1 to {IDENT_LENGTH_MAX} characters", "use another one")
        if ident not in self._requests and len(self._requests) >= PENDING_MAX:
            return _impossible(f"{PENDING_MAX} requests wait already", "try again when they are answered")
        if wanted is None:
            return None
        address = IPv4Address(wanted)
        if not universe.holds(wanted):
            return _impossible(f"{address} is not in {universe}", "claim an address in that range")
        if space.is_reserved(wanted):
            return _impossible(f"{address} is reserved as network, broadcast or gateway address", "claim another one")
        held = space.allocations.get(ident, wanted)
        if held != wanted:
            return _impossible(f"{ident} already has {IPv4Address(held)}", "release that first")
        holder = space.ident_at(wanted) or ident
        if holder != ident:
            return _impossible(f"{address} is in use here by {holder}", "claim another address or release it")
        return None


def _impossible(sentence: str, remedy: str) -> Reason:
    return Reason(Kind.IMPOSSIBLE, sentence, remedy)
