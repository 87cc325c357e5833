"""Chooses the peer that is asked for a block (the donor).

Only one request is on its way at a time. A peer that does not answer within `ANSWER_S` is asked again after all others.
A peer that has nothing to give is asked again after `DENIED_BACKOFF_S`. This time doubles with each further denial, up
to `DENIED_BACKOFF_MAX_S`: an address may become free at any moment.

The choice is random, weighted by the number of addresses that each peer owns and by its share (`shares.py`). Peers that
we were told to join come first, then proven ones. Others may be invented by an attacker: they never answer, or give one
block to two peers.

When many peers start at once, the peer that they join answers late. So a peer without a block repeats its request to
that peer before it asks others. Otherwise it would get a block from each of them.
"""

from collections.abc import Callable, Iterable
from ipaddress import IPv4Address
from random import Random

from msgspec import Struct

from ipam_crdt.block import Block
from ipam_crdt.reason import Kind, Reason, Title
from ipam_crdt.ring import Ring
from ipam_crdt.types import Owner

ANSWER_S = 1.0
"""An answer takes a round trip over a few hops, and two writes to disk."""
REPEAT_AFTER_S = (3.0, 8.0)
"""How long a peer without a block waits after each repetition of its request."""
SLOW_ANSWER_S = 4.0
"""How long it waits for each further peer. These are probably busy, too."""
DENIED_BACKOFF_S = 1.0
DENIED_BACKOFF_MAX_S = 4.0
"""Shorter than the timeout of any caller, so that each owner is asked more than once."""
NAMED_MAX = 4
"""Owners that an explanation names. The others are only counted."""


class _Denial(Struct, frozen=True):
    count: int
    until: float


class DonorSelection:
    """The peers that can be asked for a block, and the one that was asked last."""

    def __init__(
        self, owner: Owner, subnet: Block, rng: Random, share: Callable[[Owner], float] = lambda _: 1.0
    ) -> None:
        """`subnet` is the range from which a block is needed."""
        self._owner = owner
        self._subnet = subnet
        self._rng = rng
        self._share = share
        self.proven: frozenset[Owner] | None = None
        """The peers that have shown that they exist; None for all."""
        self.reachable: frozenset[Owner] = frozenset()
        """The peers that can be asked now."""
        self.targets: frozenset[Owner] = frozenset()
        """The peers that we were told to join."""
        self._denials: dict[Owner, _Denial] = {}
        self._silent: set[Owner] = set()
        self._asked: Owner | None = None
        self._answer_by = 0.0
        self._repeats = 0
        self.request_number = rng.getrandbits(40)
        """The number of the latest request. An answer with another number is late, and does not allow another request.
        Otherwise two peers could send requests and late answers for ever.
        """

    def set_reachable(self, owners: Iterable[Owner]) -> None:
        """Set the peers that can be asked. A request to a peer that is gone is given up at once."""
        before = self.reachable
        self.reachable = frozenset(owners)
        for newcomer in sorted(self.reachable - before):
            self._denials.pop(newcomer, None)
            self._silent.discard(newcomer)
        if self._asked not in self.reachable:
            self._asked = None

    def is_reachable(self, owner: Owner) -> bool:
        """Whether the peer can be asked now."""
        return owner in self.reachable

    def is_awaited(self, number: int) -> bool:
        """Whether this is the first answer to the latest request."""
        is_awaited = number == self.request_number
        self.request_number += is_awaited
        return is_awaited

    def note_answer(self, owner: Owner) -> None:
        """The peer has answered, so the next request may be sent."""
        self._silent.discard(owner)
        if self._asked == owner:
            self._asked = None

    def note_denial(self, owner: Owner, now: float) -> None:
        """The peer has nothing to give."""
        self.note_answer(owner)
        past = self._denials.get(owner)
        count = 1 if past is None else past.count + 1
        rest = min(DENIED_BACKOFF_MAX_S, DENIED_BACKOFF_S * 2.0 ** min(count - 1, 8))
        self._denials[owner] = _Denial(count, now + rest)

    def reset(self) -> None:
        """No pod waits any more. The next search starts from the beginning."""
        self._asked = None
        self._silent.clear()
        self._denials.clear()

    def next_donor(self, ring: Ring, now: float) -> Owner | None:
        """Return the peer to ask now. It then counts as asked. None if an answer is awaited, or if no peer can be
        asked.
        """
        if self._asked is not None:
            if now < self._answer_by:
                return None
            if self._asked in self.targets and self._repeats < len(REPEAT_AFTER_S) and not ring.blocks_of(self._owner):
                self._answer_by = now + REPEAT_AFTER_S[self._repeats]
                self._repeats += 1
                return self._asked
            self._silent.add(self._asked)
            self._asked = None
        candidates = [owner for owner in self._others(ring) if self._may_be_asked(owner, now)]
        fresh = [owner for owner in candidates if owner not in self._silent]
        if candidates and not fresh:
            self._silent.clear()
            fresh = candidates
        if not fresh:
            return None
        self._asked = self._choose(ring, fresh)
        is_mesh_slow = bool(self._silent) and not ring.blocks_of(self._owner)
        self._answer_by, self._repeats = now + (SLOW_ANSWER_S if is_mesh_slow else ANSWER_S), 0
        self.request_number += 1
        return self._asked

    def _choose(self, ring: Ring, candidates: list[Owner]) -> Owner:
        preferred = [owner for owner in candidates if owner in self.targets] or [
            owner for owner in candidates if self.proven is None or owner in self.proven
        ]
        if not preferred and self._owner in ring:  # one lost request must not put a proven peer behind all others
            self._silent -= self.targets | (self.proven or frozenset())
        candidates = preferred or candidates
        weights = [ring.size_of(owner) * (self._share(owner) or 1 / ring.owner_count) for owner in candidates]
        return self._rng.choices(candidates, weights)[0]

    def deadline(self, ring: Ring) -> float | None:
        """Return when `next_donor` may have another result; None if only an input can change it."""
        if self._asked is not None:
            return self._answer_by
        resting = [
            self._denials[owner].until
            for owner in self._others(ring)
            if owner in self.reachable and owner in self._denials
        ]
        return min(resting, default=None)

    def explain(self, ring: Ring, title: Title = str) -> Reason:
        """Explain why a request for any address waits."""
        owners = self._others(ring)
        named = ", ".join(f"{title(owner)} ({self._state_of(owner)})" for owner in owners[:NAMED_MAX])
        rest = len(owners) - NAMED_MAX
        states = (f"{named} and {rest} more" if rest > 0 else named) or "no other host owns addresses"
        return Reason(
            Kind.NO_FREE_ADDRESS,
            f"this host has no free address, and no other host gave it some: {states}",
            self._remedy(owners),
            tuple(owners[:NAMED_MAX]),
        )

    def _remedy(self, owners: list[Owner]) -> str:
        reachable = [owner for owner in owners if owner in self.reachable]
        if any(owner not in self._denials for owner in reachable):
            return "this host keeps asking; if this lasts, run `weavemesh status` on a host that has not answered"
        if len(reachable) == len(owners):
            return "stop some pods"
        if not self.reachable:
            return (
                "start one of these hosts or stop some pods; if they were all removed, add a host, because a host "
                "that is alone takes over no addresses"
            )
        return "start the unreachable hosts, stop some pods, or run `weavemesh rmpeer NAME` if a host is gone for good"

    def explain_claim(self, ring: Ring, address: int, title: Title = str) -> Reason:
        """Explain why a request for an address of another peer waits."""
        owner = ring.owner_at(address)
        state = "has not answered" if owner in self.reachable else "is unreachable"
        sentence = f"{IPv4Address(address)} belongs to {title(owner)}, which {state}"
        remedy = f"{'try again' if owner in self.reachable else 'start that host'}, or claim another address"
        return Reason(Kind.OWNER_SILENT, sentence, remedy, (owner,))

    def _others(self, ring: Ring) -> list[Owner]:
        return [owner for owner in ring.owners_within(self._subnet) if owner != self._owner]

    def _may_be_asked(self, owner: Owner, now: float) -> bool:
        denial = self._denials.get(owner)
        return owner in self.reachable and (denial is None or denial.until <= now)

    def _state_of(self, owner: Owner) -> str:
        if owner not in self.reachable:
            return "unreachable"
        if owner in self._denials:
            return "has no free address"
        return "has not answered"
