"""Chooses our successors, the peers that may reclaim our blocks if we disappear.

They come from our targets, and current successors are preferred. Other peers are only a fallback, because they may be
Sybil hosts. An ephemeral peer is never a successor.
"""

from collections.abc import Callable, Collection, Sequence
from random import Random

from ipam_crdt.state import AllocatorState
from ipam_crdt.statements import Statements
from ipam_crdt.types import Owner
from ipam_crdt.wire import SUCCESSORS_MAX


class Successors:
    """Chooses the successors that our statement names."""

    def __init__(
        self, state: AllocatorState, statements: Statements, rng: Random, *, gone: Callable[[], Collection[Owner]]
    ) -> None:
        """`gone` returns the peers that still own blocks but are no longer in the mesh."""
        self._state = state
        self._statements = statements
        self._rng = rng
        self._gone = gone

    def choose(self) -> tuple[Owner, ...]:
        """Return the successors to name now, best first."""
        if self._state.is_ephemeral:
            chosen = self._of_ephemeral_peer()
        else:
            chosen = self._targets() or self._substitutes()
        named = [owner for owner in self._state.successors if not self._statements.is_ephemeral(owner)]
        return tuple(chosen or named)[:SUCCESSORS_MAX]

    def is_better(self, successors: tuple[Owner, ...]) -> bool:
        """Return whether `successors` is worth a new statement before the next renewal is due."""
        named = self._state.successors
        if self._state.is_ephemeral:
            return successors != named
        if any(map(self._statements.is_ephemeral, named)):
            return True
        return not {*successors} <= {*named} and len(successors) > len(self._remaining(named))

    def _targets(self) -> list[Owner]:
        """Return our reachable targets. An ephemeral one is replaced by its own successors."""
        state = self._state
        targets: list[Owner] = []
        for target in sorted(state.reachable & state.targets):
            if self._statements.is_ephemeral(target):
                targets += self._remaining(self._statements.of(target).successors)
            elif not self._statements.has_left(target):
                targets.append(target)
        targets = [*dict.fromkeys(targets)]
        shuffled = self._rng.sample(targets, len(targets))
        return sorted(shuffled, key=lambda owner: owner not in state.successors)

    def _of_ephemeral_peer(self) -> list[Owner]:
        """Return the successors to name if we are ephemeral.

        The peers that gave us our blocks come first. Their statements already have entries for the blocks, so any
        number of ephemeral peers can come and go without filling a statement.

        A peer that has not stated that it reclaims the blocks of ephemeral peers is named only if no other is
        available.
        """
        state, statements = self._state, self._statements
        trusted = self._remaining([*sorted(statements.donors), *state.successors, *self._targets()])
        willing = [owner for owner in trusted if statements.knows_ephemeral_peers(owner)]
        if willing:
            return willing
        proven = (owner for owner in sorted(state.reachable) if state.is_proven(owner))
        others = [owner for owner in proven if statements.is_permanent(owner)]
        return [owner for owner in others if statements.knows_ephemeral_peers(owner)] or trusted

    def _substitutes(self) -> list[Owner]:
        """Return the successors to name when none of the peers that we were told to join is reachable.

        If we created the ring alone, we name the peers that got addresses from us. The earliest recipients come first,
        so that an attacker cannot displace them with new Sybil hosts.

        If we did not create the ring alone, we keep our current successors until all of them are gone. We then name
        their successors or, failing that, the peers that got addresses from us.
        """
        ring = self._state.ring
        assert ring is not None
        ownerships, named = self._state.statement.blocks, self._state.successors
        receivers = [ownership.owner for _, ownership in sorted(ownerships, key=lambda entry: entry[1])]
        if sum(block.size for block, _ in ownerships) == ring.universe.size:
            return self._remaining([owner for owner in receivers if owner in ring]) or self._inherited()
        return self._remaining(named) or self._inherited() or self._remaining(receivers if named else ())

    def _inherited(self) -> list[Owner]:
        """Return replacements for our successors that have left the mesh: the peers that they had named as their
        successors.
        """
        named = self._state.successors
        gone = sorted({*named} - {*self._remaining(named)})
        return self._remaining([successor for owner in gone for successor in self._statements.of(owner).successors])

    def _remaining(self, peers: Sequence[Owner]) -> list[Owner]:
        """Filter a list of candidate successors, dropping duplicates, our own name, ephemeral peers, and peers that are
        no longer in the mesh.
        """
        state, statements = self._state, self._statements
        assert state.ring is not None
        others = [peer for peer in dict.fromkeys(peers) if peer != state.owner and not statements.has_left(peer)]
        others = [peer for peer in others if not statements.is_ephemeral(peer)]
        absent = {peer for peer in others if peer not in state.reachable and peer in state.ring}
        expected = absent and absent.difference(self._gone())
        return [peer for peer in others if peer in state.reachable or peer in expected]
