"""The *protocol time*: the clock that timestamps block transfers and measures leases. It tolerates one wrong wall clock
in the mesh.

The protocol time advances with the monotonic clock. After a restart, it resumes from the timestamp of the last
ownership statement that we published. If our wall clock disagrees, the protocol time moves towards the wall clock, but
no further than the time that another peer's clock shows. A peer can therefore confirm our wall clock, but cannot pull
the protocol time away from our wall clock.

Every statement carries a reading of its author's wall clock. Statements are renewed four times per lease, so a reading
may be a quarter of a lease old when it arrives.
"""

from collections.abc import Collection, Iterable
from typing import NamedTuple

from ipam_crdt.types import Owner

CLOCK_ERROR_S_MAX = 86_400
"""Maximum time by which a timestamp may lie in the future before it is ignored. Block versions are subject to this
limit too, because a version is the time of the block's last transfer. Peer certificates tolerate the same clock error.
"""
STEP_S_MAX = 60
"""Largest jump of the wall clock that the clock for leases follows immediately. A larger jump must be confirmed by
another peer's clock.
"""
SKEW_S_MAX = 3_600
"""Upper bound on the skew tolerated between two clocks. The tolerance is a quarter of a lease, up to this bound."""


class Reading(NamedTuple):
    """A reading of another peer's wall clock, taken from the ownership statement that the peer published."""

    offset: float
    """Offset of the peer's wall clock from our monotonic clock, in seconds.

    It is too low by the time that passed between the peer writing its statement and our receiving it.
    """
    lease_s: int
    ahead_s: int
    """Seconds by which the peer's wall clock is ahead of the clock that it uses for leases and block transfers."""

    def agrees_with(self, offset: float) -> bool:
        """Return whether a clock that is `offset` seconds ahead of our monotonic clock agrees with the peer's wall
        clock. The comparison allows for skew and for the age of the peer's statement.
        """
        quarter = self.lease_s / 4
        return abs(offset - self.offset) <= max(STEP_S_MAX, quarter + min(quarter, SKEW_S_MAX))


class WrongClock(NamedTuple):
    """A wall clock that disagrees with the others and that the operator should correct."""

    peer: Owner | None
    """The peer whose clock is wrong; None if it is our own clock."""
    ahead_s: float
    """Seconds by which the clock is ahead; negative if it is behind."""
    is_certain: bool = True
    """False if only two clocks were compared, in which case either could be the wrong one."""


class Clock:
    """Keeps the protocol time: the clock for leases and block transfers, which follows a large jump of our wall clock
    only if another peer confirms it. Also tracks the wall clocks of the other peers.
    """

    def __init__(self, *, now: float, wall_offset: float, last: int) -> None:
        """Start the clock for leases and block transfers at `last`, the timestamp of our last statement. If `last` is
        0, start at the wall-clock time.

        `now + wall_offset` is the wall clock in Unix seconds.
        """
        self.now = now
        """The current monotonic time. The caller must update it before using any method or property of this class."""
        self.wall_offset = wall_offset
        self.offset = last - now if last else wall_offset
        """Seconds to add to the monotonic clock to get the Unix time that is used for leases and block transfers."""
        self._readings: dict[Owner, Reading] = {}
        self._reachable: Collection[Owner] = ()
        self._move(())

    @property
    def unix(self) -> float:
        """The current time for leases and block transfers, in Unix seconds. It differs from the wall clock after a jump
        that no other peer has confirmed.
        """
        return self.now + self.offset

    @property
    def latest(self) -> int:
        """The latest Unix time that is accepted in a peer's statement or block transfer. Anything later is treated as
        coming from the future.
        """
        return int(self.unix) + CLOCK_ERROR_S_MAX

    @property
    def ahead_s(self) -> float:
        """Seconds by which our wall clock is ahead of the clock that we use for leases and block transfers."""
        return self.wall_offset - self.offset

    def set_wall(self, offset: float) -> None:
        """Record the wall clock's new offset from the monotonic clock, after the wall clock was set or the host was
        suspended.
        """
        self.wall_offset = offset
        self._move(self._reachable_readings().values())

    def set_reachable(self, peers: Collection[Owner]) -> None:
        """Set the reachable peers, whose clocks are used to verify our wall clock. The times that unreachable peers
        reported are ignored, because they may be stale.
        """
        self._reachable = peers
        if self.ahead_s:
            self._move(self._reachable_readings().values())

    def record_reading(self, source: Owner, reading: Reading, *, written_at: int) -> None:
        """Record the clock reading from a peer's statement, and adjust the clock that we use for leases.

        A statement cannot arrive before it was written. If our lease clock is behind `written_at`, the statement's
        timestamp, it is therefore advanced to that time, though not past our wall clock. This applies even if the peer
        is no longer reachable.
        """
        self._readings[source] = reading
        if self.unix < written_at <= self.now + self.wall_offset + CLOCK_ERROR_S_MAX:
            self.offset = max(self.offset, min(self.wall_offset, written_at - self.now))
        self._move([reading] if source in self._reachable else ())

    def keep_only(self, peers: Collection[Owner]) -> None:
        """Forget the wall-clock time that each peer reported, unless the peer is in `peers` or is reachable."""
        self._readings = {
            peer: reading for peer, reading in self._readings.items() if peer in peers or peer in self._reachable
        }

    def is_ahead_of_all(self) -> bool:
        """Return whether the clock that we use for leases is ahead of the wall clocks of all reachable peers.

        This can happen if our wall clock was already wrong when that clock was initialised from it.
        """
        readings = self._reachable_readings().values()
        return bool(readings) and all(
            self.offset > reading.offset and not reading.agrees_with(self.offset) for reading in readings
        )

    def have_all_passed(self, unix: float) -> bool:
        """Return whether every reachable peer has reached the time `unix` on the clock that it uses for leases. Return
        False if no reachable peer has reported its time.
        """
        readings = self._reachable_readings().values()
        return bool(readings) and all(self.now + reading.offset - reading.ahead_s >= unix for reading in readings)

    def is_confirmed(self) -> bool:
        """Return whether the clock that we use for leases agrees with our wall clock and with the wall clock of at
        least one reachable peer.
        """
        return not self.ahead_s and any(
            reading.agrees_with(self.offset) for reading in self._reachable_readings().values()
        )

    def wrong_clocks(self) -> list[WrongClock]:
        """Compare our wall clock with those of the reachable peers, and return the clocks that appear to be wrong. The
        result may name our own clock.
        """
        present = self._reachable_readings()
        disagreeing = {peer: reading for peer, reading in present.items() if not reading.agrees_with(self.wall_offset)}
        self_reported = {peer for peer, reading in disagreeing.items() if abs(reading.ahead_s) > STEP_S_MAX}
        is_alone = len(disagreeing) == len(present)
        # Downtime also looks like a jump until a peer confirms it, so a peer's larger jump is the likelier cause.
        has_jumped = bool(self.ahead_s) and any(
            abs(reading.ahead_s) <= abs(self.ahead_s) + STEP_S_MAX for reading in disagreeing.values()
        )
        if disagreeing and is_alone and (has_jumped or len(disagreeing.keys() - self_reported) > 1):
            return [
                WrongClock(
                    None,
                    self.ahead_s
                    or min((self.wall_offset - reading.offset for reading in disagreeing.values()), key=abs),
                )
            ]
        return [
            WrongClock(peer, reading.offset - self.wall_offset, not is_alone or peer in self_reported)
            for peer, reading in disagreeing.items()
        ]

    def _reachable_readings(self) -> dict[Owner, Reading]:
        return {peer: reading for peer, reading in self._readings.items() if peer in self._reachable}

    def _move(self, readings: Iterable[Reading]) -> None:
        wall = self.wall_offset
        for reading in readings:
            _, self.offset, _ = sorted((self.offset, wall, wall if reading.agrees_with(wall) else reading.offset))
        if abs(self.ahead_s) <= STEP_S_MAX:
            self.offset = wall
