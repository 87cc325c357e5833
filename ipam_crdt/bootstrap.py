"""Creates the first ring, together with the other initial peers. It ends when there is a ring.

`paxos.py` decides. This module stores and sends the votes, and creates the ring from the decision.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from ipam_crdt.events import Announce, Output, OwnershipChanged
from ipam_crdt.paxos import Election
from ipam_crdt.reason import Reason
from ipam_crdt.ring import Ring
from ipam_crdt.state import AllocatorState
from ipam_crdt.types import Owner
from ipam_crdt.votes import Electorate


class Bootstrap:
    """The election, and what follows from it."""

    def __init__(self, outputs: list[Output], state: AllocatorState, election: Election) -> None:
        self._outputs = outputs
        self._state = state
        self._election = election
        if election.votes():
            state.set_votes(election.state())

    def receive(self, payload: bytes, now: float) -> None:
        """Process the votes of another peer; raises RemoteViolation."""
        self._election.receive(payload, now)

    def set_known(self, owners: Iterable[Owner], now: float) -> None:
        """Set the names of the peers at the given addresses, as far as they are known."""
        self._election.set_known(owners, now)

    def set_electorate(self, electorate: Electorate, now: float) -> None:
        """Set how many peers are at the given addresses."""
        self._election.set_electorate(electorate, now)
        self._election.set_known(self._state.targets, now)

    def set_reachable(self, owners: Iterable[Owner], now: float) -> None:
        """Set the peers that can be reached now."""
        self._election.set_reachable(owners, now)

    def advance(self, now: float) -> None:
        """Do what is due: store and send new votes, and create the ring if it is decided."""
        self._election.tick(now)
        news = self._election.take_news()
        if news is not None:
            self._state.set_votes(news)
            self._outputs.append(Announce(news))
        decree = self._election.decision
        if decree is not None:
            self._state.set_ring(Ring.create(decree.ring_id, self._state.universe, decree.owners))
            self._outputs.append(OwnershipChanged())

    def deadline(self) -> float | None:
        """Return when `advance` is due; None if only an input can change anything."""
        return self._election.deadline()

    def explain(self) -> Reason:
        """Explain why there is no ring yet."""
        reason = self._election.explain(self._state.title)
        return replace(reason, sentence=f"there is no address ring yet: {reason.sentence}")
