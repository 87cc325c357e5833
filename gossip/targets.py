"""Manages targets: the addresses that the user or Kubernetes configured. They are redialled indefinitely.

Each target is in one of the phases of `gossip.views.TargetPhase`:

    WAITING    the backoff expires                        -> DIALLING
    WAITING    the peer last found there has a link       -> LINKED     (regardless of which end dialled)
    DIALLING   the dial fails                             -> WAITING    (with backoff)
    DIALLING   a link is opened                           -> LINKED     (the peer is remembered)
    DIALLING   the link leads to this peer                -> OURSELVES
    LINKED     the last link to the peer ends             -> WAITING    (with backoff)
    LINKED     the link is closed as surplus              -> REACHED with discovery, otherwise WAITING
    REACHED    the peer becomes unreachable               -> WAITING, due soon
    REACHED    there is a link to the peer                -> LINKED
    any        connect                                    -> WAITING, due now; LINKED and DIALLING are unchanged
    any        forget                                     -> removed

A target remembers the peer that answered, so two targets that lead to the same peer share a single link. Peers that are
not targets, and targets that are REACHED, are dialled by `discovery.py`.

A target's name may resolve to several hosts. Each of its addresses then has its own phase, but only the name is
persisted and listed as a target.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Mapping
from ipaddress import ip_address

from msgspec import Struct

from gossip.backoff import BACKOFF_LONGEST_S, Backoff
from gossip.errors import LocalMisuse
from gossip.types import PeerName, Reason, Target
from gossip.views import TargetPhase, TargetView

DIALS_MAX = 8
"""Maximum number of concurrent dials of targets. Each needs a socket, and milliseconds of CPU time for the handshake.
"""

RECHECK_INTERVAL_S = 0.5
"""Delay before retrying a target that could not be dialled because there were too many dials or links."""

REDIRECTED_S = 30.0
"""How long we wait before redialling a target that turned us away and suggested other peers, unless none of those can
be reached. This spares a host that many peers join through from rejecting the same peers repeatedly.
"""

LOST_DIALS_PER_SECOND = 10.0
"""Desired total rate at which the peers of the mesh redial a target that has become unreachable. Each peer adds random
jitter to achieve this rate, because simultaneous dials would overload a host that was merely slow.
"""

TARGETS_MAX = 1024
"""Maximum number of targets. It equals the size of the largest supported mesh, so a longer list is a configuration
error.
"""

_BEST_FIRST = (
    TargetPhase.LINKED,
    TargetPhase.REACHED,
    TargetPhase.DIALLING,
    TargetPhase.WAITING,
    TargetPhase.OURSELVES,
)


class _State(Struct):
    backoff: Backoff
    phase: TargetPhase = TargetPhase.WAITING
    peer: PeerName | None = None
    reason: Reason | None = None
    is_surplus: bool = False
    """True if the last link to the target's peer was closed or rejected because one of its ends already had as many
    control links as it needs.
    """
    is_redirected: bool = False
    """True if the target rejected our link and suggested other peers, which are dialled instead."""


class TargetTable:
    """Tracks the connection state of each target, and when to dial it next."""

    def __init__(self, rng: random.Random, *, may_stay_unlinked: bool) -> None:
        """Create an empty table of targets.

        `may_stay_unlinked` applies to a target whose link was closed because one end had too many links. If it is set,
        such a target is not redialled while its peer is reachable through other peers.
        """
        self._may_stay_unlinked = may_stay_unlinked
        self._rng = rng
        self._given: dict[Target, tuple[Target, ...]] = {}
        """Maps each target to the addresses that its DNS name resolves to. The tuple is empty unless the name resolves
        to several hosts.
        """
        self._states: dict[Target, _State] = {}
        """The dial state of each target and of each address that a target resolves to."""
        self._due_at: float | None = None

    def __contains__(self, target: object) -> bool:
        return target in self._states

    def names(self) -> tuple[Target, ...]:
        """Return all targets, in the order in which they were added."""
        return tuple(self._given)

    def connect(self, targets: tuple[Target, ...], *, replace: bool, now: float) -> bool:
        """Add targets, and schedule them to be dialled immediately. Return whether the list of targets has changed.

        Raises LocalMisuse if there would be more than TARGETS_MAX targets.
        """
        wanted = dict.fromkeys(targets)
        kept = {} if replace else dict.fromkeys(self._given)
        if len(wanted | kept) > TARGETS_MAX:
            raise LocalMisuse(f"more than {TARGETS_MAX} targets")
        before = self.names()
        self._given = {
            target: addresses for target, addresses in self._given.items() if target in wanted or target in kept
        }
        for target in wanted:
            self._given.setdefault(target, ())
            state = self._states.setdefault(target, _State(Backoff(now)))
            if state.phase in (TargetPhase.WAITING, TargetPhase.OURSELVES, TargetPhase.REACHED):
                state.phase = TargetPhase.WAITING
                state.is_surplus = False
                state.backoff.reset(now)
        self._drop_unused()
        return self.names() != before

    def forget(self, targets: tuple[Target, ...]) -> bool:
        """Remove targets. Return whether the list of targets has changed."""
        dropped = [target for target in targets if self._given.pop(target, None) is not None]
        self._drop_unused()
        return bool(dropped)

    def resolved(self, target: Target, addresses: tuple[Target, ...], now: float) -> None:
        """Set the addresses that a known target resolves to. New addresses are due to be dialled immediately."""
        if target in self._given:
            self._given[target] = addresses
            for address in addresses:
                self._states.setdefault(address, _State(Backoff(now)))
            self._drop_unused()

    def is_idle(self, target: Target) -> bool:
        """Return whether this table has stopped dialling `target`, because its link was surplus."""
        return target in self._states and self._states[target].phase is TargetPhase.REACHED

    def start_due(
        self,
        is_linked: Callable[[PeerName], bool],
        is_reachable: Callable[[PeerName], bool],
        room: int,
        now: float,
    ) -> list[Target]:
        """Return at most `room` targets that are due to be dialled, and move them to DIALLING."""
        if self._due_at is None or now < self._due_at:
            return []
        started: list[Target] = []
        room = min(room, DIALS_MAX - sum(state.phase is TargetPhase.DIALLING for state in self._states.values()))
        for target, state in self._states.items():
            if state.phase is not TargetPhase.WAITING or state.backoff.next_at > now:
                continue
            if state.peer is not None and is_linked(state.peer):
                state.phase = TargetPhase.LINKED
            elif self._may_stay_unlinked and state.is_surplus and state.peer is not None and is_reachable(state.peer):
                state.phase = TargetPhase.REACHED
            elif len(started) < room:
                state.phase = TargetPhase.DIALLING
                started.append(target)
            else:
                state.reason = Reason("other targets are dialled first")
                state.backoff.next_at = now + RECHECK_INTERVAL_S
        self._update_deadline()
        return started

    def failed(self, target: Target, reason: Reason, now: float) -> bool:
        """Handle a failed dial. Return whether the dial belonged to a target rather than to discovery."""
        state = self._states.get(target)
        if state is None or state.phase is not TargetPhase.DIALLING:
            return False
        self._wait(state, reason)
        state.backoff.fail(now, self._rng)
        self._update_deadline()
        return True

    def postpone(self, target: Target, dormant: Mapping[PeerName, Collection[Target]], now: float) -> None:
        """Delay the next dial of a target that keeps failing, if it is the private address of a dormant peer.

        `dormant` maps each such peer to its addresses. Public addresses and names keep their usual backoff, because
        the host there may be the only one that can be dialled.
        """
        state = self._states[target]
        if state.peer is None:
            is_dormant = any(target in addresses for addresses in dormant.values())
        else:
            is_dormant = state.peer in dormant
        if is_dormant and state.backoff.is_at_longest() and _is_private(target):
            state.backoff.postpone(now, self._rng)
            self._update_deadline()

    def found(self, target: Target, peer: PeerName, *, ourselves: bool) -> bool:
        """Handle a dial that reached `peer`. Return whether the dial belonged to a target rather than to discovery."""
        state = self._states.get(target)
        if state is None or state.phase is not TargetPhase.DIALLING:
            return False
        state.peer = peer
        state.phase = TargetPhase.OURSELVES if ourselves else TargetPhase.LINKED
        state.reason = Reason("this is the peer itself") if ourselves else None
        return True

    def linked(self, peer: PeerName) -> None:
        """Note that we have a link to `peer`, so the targets at which it last answered need not be dialled."""
        for state in self._states.values():
            if state.peer == peer and state.phase in (TargetPhase.WAITING, TargetPhase.REACHED):
                state.phase = TargetPhase.LINKED
                state.reason = None
                state.is_surplus = False
        self._update_deadline()

    def unlinked(
        self,
        peer: PeerName,
        reason: Reason,
        *,
        is_surplus: bool,
        is_redirected: bool,
        is_reachable: bool,
        lived_s: float,
        now: float,
        was_silent: bool = False,
    ) -> None:
        """Update the targets of `peer` after its last link has ended, having lasted `lived_s` seconds.

        - `is_surplus`: the link was closed because there are enough links.
        - `is_redirected`: the peer suggested other peers to dial instead.
        - `is_reachable`: the peer is still reachable through other peers.
        - `was_silent`: the peer had stopped answering on the link.
        """
        for state in self._states.values():
            if state.peer != peer or state.phase is not TargetPhase.LINKED:
                continue
            self._wait(state, reason)
            state.backoff.end(now, lived_s, self._rng, was_silent=was_silent)
            if is_redirected:
                state.backoff.next_at = max(state.backoff.next_at, now + REDIRECTED_S)
            state.is_surplus, state.is_redirected = is_surplus, is_redirected
            if self._may_stay_unlinked and state.is_surplus and is_reachable:
                state.phase = TargetPhase.REACHED
        self._update_deadline()

    def retry_redirecting(self, now: float) -> None:
        """Redial at once the targets that turned us away and suggested other peers to dial. Call this when none of
        those peers could be reached.
        """
        for state in self._states.values():
            if state.is_redirected and state.phase is TargetPhase.WAITING:
                state.is_redirected = False
                state.backoff.next_at = now
        self._update_deadline()

    def lost(self, peers: tuple[PeerName, ...], now: float, *, mesh_size: int) -> None:
        """Schedule a dial of each target that we left unlinked and whose peer is among the newly unreachable `peers`.

        The dial is delayed at random, and for longer in a larger mesh, so that not all peers dial at once.
        """
        spread_s = min(BACKOFF_LONGEST_S, mesh_size / LOST_DIALS_PER_SECOND)
        for state in self._states.values():
            if state.phase is TargetPhase.REACHED and state.peer in peers:
                self._wait(state, Reason("no longer reachable through other hosts"))
                state.backoff.reset(now + self._rng.uniform(0.0, spread_s))
        self._update_deadline()

    def leads_to(self, peer: PeerName) -> bool:
        """Return whether `peer` is the peer that last answered at one of our targets."""
        return any(state.peer == peer for state in self._states.values())

    def cloned(self, target: Target) -> None:
        """Record that `target` leads to another machine with our identity rather than to this process."""
        state = self._states.get(target)
        if state is not None and state.phase is TargetPhase.OURSELVES:
            state.reason = Reason("another machine with this peer's identity is there")

    def deadline(self) -> float | None:
        """Return when the next target is due to be dialled, or None if no target is waiting."""
        return self._due_at

    def views(self) -> tuple[TargetView, ...]:
        """Return the state of all targets, in the order in which they were added."""
        return tuple(map(self._view, self._given))

    def _view(self, target: Target) -> TargetView:
        states = [self._states[address] for address in (target, *self._given[target])]
        best = min(states, key=lambda state: _BEST_FIRST.index(state.phase))
        return TargetView(
            target=target,
            phase=best.phase,
            peer=best.peer,
            attempts=best.backoff.attempts,
            reason=best.reason,
            next_dial_at=best.backoff.next_at if best.phase is TargetPhase.WAITING else None,
            peers=tuple(dict.fromkeys(state.peer for state in states if state.peer is not None)),
        )

    def _drop_unused(self) -> None:
        used = set(self._given).union(*self._given.values())
        self._states = {target: state for target, state in self._states.items() if target in used}
        self._update_deadline()

    @staticmethod
    def _wait(state: _State, reason: Reason) -> None:
        state.phase = TargetPhase.WAITING
        state.reason = reason

    def _update_deadline(self) -> None:
        waiting = (s.backoff.next_at for s in self._states.values() if s.phase is TargetPhase.WAITING)
        self._due_at = min(waiting, default=None)


def _is_private(target: Target) -> bool:
    try:
        return not ip_address(target.rpartition(":")[0].strip("[]")).is_global
    except ValueError:
        return False
