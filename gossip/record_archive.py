"""The last records of forgotten peers, for peers that were away and still take them for owners of addresses.

They are not spread and not stored on disk. A peer gets one only if its digest has an older record of the same origin.
"""

from gossip.record import RANK_NONE, Rank, Record
from gossip.types import PeerName

ARCHIVE_BYTES_MAX = 4 * 1024 * 1024
"""For peers that were proven owners: about 4,000 usual records. The oldest one is dropped first."""
UNPROVEN_BYTES_MAX = 512 * 1024
"""The same for all others, which may be invented."""
OVERHEAD_BYTES = 400
"""The memory that a record needs besides its body."""


class RecordArchive:
    """One record of each origin."""

    def __init__(self) -> None:
        self._proven, self._unproven = _Latest(ARCHIVE_BYTES_MAX), _Latest(UNPROVEN_BYTES_MAX)

    def get(self, origin: PeerName) -> Record | None:
        """Return the record of `origin`; None if there is none."""
        return self._proven.records.get(origin) or self._unproven.records.get(origin)

    def rank(self, origin: PeerName) -> Rank:
        """Return the rank of the record of `origin`; RANK_NONE if there is none."""
        record = self.get(origin)
        return RANK_NONE if record is None else record.rank

    def add(self, record: Record, *, was_proven: bool) -> None:
        """Keep a record, in place of an earlier one of its origin."""
        self.discard(record.origin)
        (self._proven if was_proven else self._unproven).add(record)

    def discard(self, origin: PeerName) -> None:
        """Remove the record of `origin`, if there is one."""
        self._proven.discard(origin)
        self._unproven.discard(origin)


class _Latest:
    def __init__(self, bytes_max: int) -> None:
        self.records: dict[PeerName, Record] = {}
        self._free_bytes = bytes_max

    def add(self, record: Record) -> None:
        self.records[record.origin] = record
        self._free_bytes -= len(record.body) + OVERHEAD_BYTES
        while self._free_bytes < 0:
            self.discard(next(iter(self.records)))

    def discard(self, origin: PeerName) -> None:
        if (record := self.records.pop(origin, None)) is not None:
            self._free_bytes += len(record.body) + OVERHEAD_BYTES
