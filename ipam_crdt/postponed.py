"""Long statements that are read again when their peer gets a block.

Statements arrive in any order, above all after a restart. One can be about blocks that its peer does not own yet in our
ring. `statements.py` keeps only a little of that, because any invented peer could send it.
"""

from ipam_crdt.events import StatementReceived
from ipam_crdt.types import Owner

POSTPONED_MAX = 512
"""At most 10 MiB, as bytes that the caller keeps anyway. The oldest one is dropped first."""


class Postponed:
    """The newest statement of each peer, if it was not kept completely."""

    def __init__(self) -> None:
        self._waiting: dict[Owner, StatementReceived] = {}
        self._due: dict[Owner, StatementReceived] = {}

    def add(self, event: StatementReceived) -> None:
        """Keep a statement until its peer gets a block."""
        self._waiting[event.source] = event
        if len(self._waiting) > POSTPONED_MAX:
            del self._waiting[next(iter(self._waiting))]

    def discard(self, source: Owner) -> None:
        """This peer has sent a newer statement."""
        self._waiting.pop(source, None)
        self._due.pop(source, None)

    def note_new_block(self, owner: Owner) -> None:
        """This peer has got a block."""
        if owner in self._waiting:
            self._due[owner] = self._waiting.pop(owner)

    def take_due(self) -> list[StatementReceived]:
        """Return the statements to read again now."""
        due, self._due = self._due, {}
        return [*due.values()]
