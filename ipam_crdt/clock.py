"""The time by which a peer dates transfers and measures leases. One wrong wall clock does not move it.

The time runs with the monotonic clock. After a restart, it continues from our last statement. If the wall clock shows
something else, the time moves towards it, but only as far as the clock of another peer has gone, too. So a peer can
confirm our wall clock, but cannot move the time away from it.

Each statement contains the wall clock of its peer. It may be a quarter of a lease old when it arrives.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ipam_crdt.types import Owner

CLOCK_ERROR_S_MAX = 86_400
"""Statements and versions that are further ahead are ignored. Certificates do not tolerate more, either."""
STEP_S_MAX = 60
"""A wall clock that differs from the time by no more than this needs no confirmation."""
SKEW_S_MAX = 3_600
"""Two clocks agree if they differ by a quarter of a lease, but by no more than this."""


class Reading(NamedTuple):
    """What a statement shows of the wall clock of its peer."""

    offset: float
    """`now` plus this is that clock, or a little less."""
    lease_s: int
    ahead_s: int | None
    """How far that clock is ahead of the time of the peer itself. None: release 0.1.0 does not say."""

    def agrees_with(self, offset: float) -> bool:
        """Whether another clock shows the same, as far as a statement can tell."""
        quarter = self.lease_s / 4
        return abs(offset - self.offset) <= max(STEP_S_MAX, quarter + min(quarter, SKEW_S_MAX))


class WrongClock(NamedTuple):
    """A wall clock that people should correct."""

    peer: Owner | None
    """None for our own."""
    ahead_s: float
    """Negative if it is behind."""
    is_certain: bool = True
    """False if only two clocks are compared, so that either may be wrong."""
    is_old_release: bool = False
    """Release 0.1.0 does not renew its statement when its clock is right again."""


class Clock:
    """The time of one peer."""

    def __init__(self, *, now: float, wall_offset: float, last: int) -> None:
        """`now` plus `wall_offset` is the wall clock. `last` is the time of our last statement; 0 if there is none."""
        self.now = now
        """The monotonic clock. The caller sets it before each call."""
        self.wall_offset = wall_offset
        self.offset = last - now if last else wall_offset
        """`now` plus this is the time."""
        self._readings: dict[Owner, Reading] = {}
        self._reachable: Collection[Owner] = ()
        self._move(())

    @property
    def unix(self) -> float:
        """The time in seconds since 1970."""
        return self.now + self.offset

    @property
    def latest(self) -> int:
        """The greatest version or date that is not from the future."""
        return int(self.unix) + CLOCK_ERROR_S_MAX

    @property
    def ahead_s(self) -> float:
        """How far the wall clock is ahead of the time."""
        return self.wall_offset - self.offset

    def set_wall(self, offset: float) -> None:
        """The wall clock was set, or the host was suspended."""
        self.wall_offset = offset
        self._move(self._present().values())

    def set_reachable(self, peers: Collection[Owner]) -> None:
        """Only the clocks of these peers count: others may have been corrected since their last statement."""
        self._reachable = peers
        if self.ahead_s:
            self._move(self._present().values())

    def hear(self, source: Owner, reading: Reading, *, written_at: int) -> None:
        """A statement has arrived. Its date is past, even if its peer is not reachable any more."""
        self._readings[source] = reading
        if self.unix < written_at <= self.now + self.wall_offset + CLOCK_ERROR_S_MAX:
            self.offset = max(self.offset, min(self.wall_offset, written_at - self.now))
        self._move([reading] if source in self._reachable else ())

    def keep_only(self, peers: Collection[Owner]) -> None:
        """Forget the clocks of all but these peers and the reachable ones."""
        self._readings = {
            peer: reading for peer, reading in self._readings.items() if peer in peers or peer in self._reachable
        }

    def is_ahead_of_all(self) -> bool:
        """Whether the time is later than the clocks of all reachable peers. Ours may have been wrong from the start."""
        readings = self._present().values()
        return bool(readings) and all(
            self.offset > reading.offset and not reading.agrees_with(self.offset) for reading in readings
        )

    def have_all_passed(self, unix: float) -> bool:
        """Whether the time of all reachable peers is later than this, whatever ours is."""
        readings = self._present().values()
        return bool(readings) and all(
            self.now + reading.offset - (reading.ahead_s or 0) >= unix for reading in readings
        )

    def is_confirmed(self) -> bool:
        """Whether the time, our wall clock and that of a reachable peer agree."""
        return not self.ahead_s and any(reading.agrees_with(self.offset) for reading in self._present().values())

    def wrong_clocks(self) -> list[WrongClock]:
        """Return the clocks that differ from the others."""
        present = self._present()
        apart = {peer: reading for peer, reading in present.items() if not reading.agrees_with(self.wall_offset)}
        admitting = {peer for peer, reading in apart.items() if abs(reading.ahead_s or 0) > STEP_S_MAX}
        is_alone = len(apart) == len(present)
        if apart and is_alone and (self.ahead_s or len(apart.keys() - admitting) > 1):
            return [
                WrongClock(
                    None,
                    self.ahead_s or min((self.wall_offset - reading.offset for reading in apart.values()), key=abs),
                )
            ]
        return [
            WrongClock(
                peer, reading.offset - self.wall_offset, not is_alone or peer in admitting, reading.ahead_s is None
            )
            for peer, reading in apart.items()
            # A peer of release 0.1.0 that comes back shows its old statement for some seconds.
            if reading.ahead_s is not None or reading.offset > self.wall_offset
        ]

    def _present(self) -> dict[Owner, Reading]:
        return {peer: reading for peer, reading in self._readings.items() if peer in self._reachable}

    def _move(self, readings: Iterable[Reading]) -> None:
        wall = self.wall_offset
        for reading in readings:
            _, self.offset, _ = sorted((self.offset, wall, wall if reading.agrees_with(wall) else reading.offset))
        if abs(self.ahead_s) <= STEP_S_MAX:
            self.offset = wall
