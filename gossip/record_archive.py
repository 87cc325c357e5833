"""The last records of forgotten peers, for peers that were away and still take them for owners of addresses.

They are not spread and not stored on disk. A peer gets one only if its digest has an older record of the same origin.
"""

from gossip.record import RANK_NONE, Rank, Record
from gossip.types import PeerName

ARCHIVE_BYTES_MAX = 4 * 1024 * 1024
"""About 4,000 usual records. The oldest one is dropped first."""
OVERHEAD_BYTES = 400
"""The memory that a record needs besides its body."""


class RecordArchive:
    """One record of each origin."""

    def __init__(self) -> None:
        self._records: dict[PeerName, Record] = {}
        self._bytes = 0

    def get(self, origin: PeerName) -> Record | None:
        """Return the record of `origin`; None if there is none."""
        return self._records.get(origin)

    def rank(self, origin: PeerName) -> Rank:
        """Return the rank of the record of `origin`; RANK_NONE if there is none."""
        record = self._records.get(origin)
        return RANK_NONE if record is None else record.rank

    def add(self, record: Record) -> None:
        """Keep a record, in place of an earlier one of its origin."""
        self.discard(record.origin)
        self._records[record.origin] = record
        self._bytes += len(record.body) + OVERHEAD_BYTES
        while self._bytes > ARCHIVE_BYTES_MAX:
            self.discard(next(iter(self._records)))

    def discard(self, origin: PeerName) -> None:
        """Remove the record of `origin`, if there is one."""
        if (record := self._records.pop(origin, None)) is not None:
            self._bytes -= len(record.body) + OVERHEAD_BYTES
