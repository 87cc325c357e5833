"""Statements that are read again later: when their peer gets a block, when we ask it for one, or when the time moves.

Statements arrive in any order, above all after a restart. One can be about blocks that its peer does not own yet in our
ring. `statements.py` keeps only a little of that, because any invented peer could send it.
"""

from ipam_crdt.events import StatementReceived
from ipam_crdt.shares import Shares
from ipam_crdt.types import Owner

POSTPONED_MAX = 512
"""At most 10 MiB, as bytes that the caller keeps anyway. The peer with the smallest share loses its statement first."""
BURST_BYTES, BYTES_PER_S = 128 * 1024, 4 * 1024
"""How much is read again. One short statement can give blocks to hundreds of peers that have sent long ones."""


class Postponed:
    """The newest statement of each peer, if it was not used completely."""

    def __init__(self, shares: Shares, now: float) -> None:
        self._shares = shares
        self._statements: dict[Owner, StatementReceived] = {}
        self._due: dict[Owner, None] = {}
        self._paid_at = now
        """When all that was read again would be done at BYTES_PER_S."""

    def add(self, event: StatementReceived) -> None:
        """Keep a statement."""
        self._statements[event.source] = event
        if len(self._statements) > POSTPONED_MAX:
            self.discard(min(self._statements, key=self._shares.of))

    def discard(self, source: Owner) -> None:
        """This peer has sent a newer statement."""
        self._statements.pop(source, None)
        self._due.pop(source, None)

    def wake(self, source: Owner) -> None:
        """The statement of this peer may have news now."""
        if source in self._statements:
            self._due[source] = None

    def wake_all(self) -> None:
        """Any statement may have news now."""
        self._due = dict.fromkeys(self._statements)

    def deadline(self) -> float | None:
        """Return when `take_due` has a statement; None if none is due."""
        return self._paid_at - BURST_BYTES / BYTES_PER_S if self._due else None

    def take_due(self, now: float) -> StatementReceived | None:
        """Return a statement to read again now: that of the peer with the largest share."""
        due_at = self.deadline()
        if due_at is None or now < due_at:
            return None
        event = self._statements[self._shares.largest_first(self._due)[0]]
        self.discard(event.source)
        self._paid_at = max(now, self._paid_at) + len(event.payload) / BYTES_PER_S
        return event
