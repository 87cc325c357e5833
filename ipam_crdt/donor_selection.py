"""Chooses the peer to ask for a block (the donor).

Only one request is in flight at a time. A peer that does not respond within `ANSWER_S` is asked again only after all
other peers. A peer that has nothing to give is asked again after `DENIED_BACKOFF_S`. The backoff doubles with each
denial, but is capped at `DENIED_BACKOFF_MAX_S` because addresses can become free at any moment.

The choice is random, weighted by the number of addresses that each peer owns and by its fair share (`shares.py`), which
is small for Sybil hosts. The peers that we were told to join come first, then proven peers. The rest may be Sybil
hosts, which might never respond or might give the same block to two peers.

When many peers start simultaneously, the peer that they join responds slowly, but still grants requests that have timed
out. A new peer that moved on after each timeout would end up with a block from every peer that it had asked. It
therefore repeats its first request to the same peer before it asks others.
"""

from collections.abc import Callable, Iterable
from ipaddress import IPv4Address
from random import Random

from msgspec import Struct

from ipam_crdt.block import Block
from ipam_crdt.reason import Kind, Reason, Title, and_more
from ipam_crdt.ring import Ring
from ipam_crdt.types import Owner

ANSWER_S = 1.0
"""Timeout for a block request. A response takes a round trip over a few hops and two disk writes."""
REPEAT_AFTER_S = (3.0, 8.0)
"""A new peer requests its first block from a peer that it was told to join, and repeats the request if there is no
response. These are the timeouts of the successive retries.
"""
SLOW_ANSWER_S = 4.0
"""Timeout for requesting our first block from another peer after one peer has failed to respond. It is longer than the
usual timeout, because if one peer is overloaded, the others probably are too.
"""
DENIED_BACKOFF_S = 1.0
DENIED_BACKOFF_MAX_S = 4.0
"""Maximum backoff before we again request a block from a peer that had none to give. A pod waits longer than this for
an address, so each peer is asked more than once before the pod's request fails.
"""
NAMED_MAX = 4
"""Maximum number of peers that are named in the message that explains why no address is available."""


class _Denial(Struct, frozen=True):
    count: int
    until: float


class DonorSelection:
    """Chooses which peer to ask for a block, and tracks the outstanding request and earlier denials."""

    def __init__(
        self,
        owner: Owner,
        subnet: Block,
        rng: Random,
        share: Callable[[Owner], float] = lambda _: 1.0,
        *,
        keeps_blocks: Callable[[Owner], bool] = lambda _: False,
    ) -> None:
        """Prepare to choose which peers to ask for a block within `subnet`. Only peers that own addresses in `subnet`
        are candidates, except the ephemeral ones for which `keeps_blocks` is true.
        """
        self._keeps_blocks = keeps_blocks
        self._owner = owner
        self._subnet = subnet
        self._rng = rng
        self._share = share
        self.proven: frozenset[Owner] | None = None
        """The peers that are known to be real hosts. None means that all peers are treated as proven."""
        self.reachable: frozenset[Owner] = frozenset()
        """The peers to which we can currently send a request for a block."""
        self.targets: frozenset[Owner] = frozenset()
        """The peers that we were told to join."""
        self._denials: dict[Owner, _Denial] = {}
        self._silent: set[Owner] = set()
        self._asked: Owner | None = None
        self._answer_by = 0.0
        self._repeats = 0
        self.request_number = rng.getrandbits(40)
        """The sequence number of our latest request for a block. A response with a different number is stale. It must
        not trigger another request, or two peers could exchange requests and stale responses forever.
        """

    def set_reachable(self, owners: Iterable[Owner]) -> None:
        """Replace the set of reachable peers. An outstanding request to an unreachable peer is abandoned."""
        before = self.reachable
        self.reachable = frozenset(owners)
        for newcomer in sorted(self.reachable - before):
            self._denials.pop(newcomer, None)
            self._silent.discard(newcomer)
        if self._asked not in self.reachable:
            self._asked = None

    def is_reachable(self, owner: Owner) -> bool:
        """Return whether a request can currently be delivered to the peer."""
        return owner in self.reachable

    def accept_response(self, number: int) -> bool:
        """Return whether a response with the sequence number `number` answers our latest request for a block. If so,
        treat any further responses to that request as stale.
        """
        is_current = number == self.request_number
        self.request_number += is_current
        return is_current

    def note_answer(self, owner: Owner) -> None:
        """Record that a peer has responded to our request for a block, so that we may send another request."""
        self._silent.discard(owner)
        if self._asked == owner:
            self._asked = None

    def note_denial(self, owner: Owner, now: float) -> None:
        """Record that a peer has no addresses to give, and back off before asking it again."""
        self.note_answer(owner)
        past = self._denials.get(owner)
        count = 1 if past is None else past.count + 1
        backoff_s = min(DENIED_BACKOFF_MAX_S, DENIED_BACKOFF_S * 2.0 ** min(count - 1, 8))
        self._denials[owner] = _Denial(count, now + backoff_s)

    def reset(self) -> None:
        """Forget our outstanding request for a block, and which peers failed to respond or had nothing to give, so that
        any peer may be asked again.
        """
        self._asked = None
        self._silent.clear()
        self._denials.clear()

    def next_donor(self, ring: Ring, now: float) -> Owner | None:
        """Return the peer to ask for a block now, and record the request as outstanding.

        Return None if a response is still pending or no peer can be asked.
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
        responsive = [owner for owner in candidates if owner not in self._silent]
        if candidates and not responsive:
            self._silent.clear()
            responsive = candidates
        if not responsive:
            return None
        self._asked = self._choose(ring, responsive)
        is_mesh_slow = bool(self._silent) and not ring.blocks_of(self._owner)
        self._answer_by, self._repeats = now + (SLOW_ANSWER_S if is_mesh_slow else ANSWER_S), 0
        self.request_number += 1
        return self._asked

    def _choose(self, ring: Ring, candidates: list[Owner]) -> Owner:
        preferred = [owner for owner in candidates if owner in self.targets] or [
            owner for owner in candidates if self.proven is None or owner in self.proven
        ]
        # Only unproven peers are left to ask for a block. For the request after this one, reconsider the proven peers
        # and the peers that we were told to join. Otherwise a single lost message would put them behind every unproven
        # peer.
        if not preferred and self._owner in ring:
            self._silent -= self.targets | (self.proven or frozenset())
        candidates = preferred or candidates
        weights = [ring.size_of(owner) * (self._share(owner) or 1 / ring.owner_count) for owner in candidates]
        return self._rng.choices(candidates, weights)[0]

    def deadline(self, ring: Ring) -> float | None:
        """Return when our request for a block times out or a peer may be asked again, or None if we are waiting for
        neither.
        """
        if self._asked is not None:
            return self._answer_by
        backoff_ends = [
            self._denials[owner].until
            for owner in self._others(ring)
            if owner in self.reachable and owner in self._denials
        ]
        return min(backoff_ends, default=None)

    def explain(self, ring: Ring, title: Title = str) -> Reason:
        """Explain why a pod is still waiting for an address: we have none free, and no peer has given us a block."""
        owners = self._others(ring)
        named = ", ".join(f"{title(owner)} ({self._state_of(owner)})" for owner in owners[:NAMED_MAX])
        states = named + and_more(len(owners) - NAMED_MAX) or "no other permanent host owns addresses"
        return Reason(
            Kind.NO_FREE_ADDRESS,
            f"this host has no free address, and no other host gave it some: {states}",
            self._remedy(owners),
            tuple(owners[:NAMED_MAX]),
        )

    def _remedy(self, owners: list[Owner]) -> str:
        reachable = [owner for owner in owners if owner in self.reachable]
        if any(owner not in self._denials for owner in reachable):
            return "this host keeps asking; if this persists, run `weavemesh status` on a host that has not answered"
        if len(reachable) == len(owners):
            return "free some addresses"
        if not self.reachable:
            return (
                "start one of these hosts or free some addresses; if they were all removed, add a host, "
                "because a host that is alone takes over no addresses"
            )
        return (
            "start the unreachable hosts, free some addresses, or run `weavemesh rmpeer NAME` if a host is "
            "gone for good"
        )

    def explain_claim(self, ring: Ring, address: int, title: Title = str) -> Reason:
        """Explain why a pod is still waiting for the specific `address` that it requested, which another peer owns."""
        owner = ring.owner_at(address)
        if self._keeps_blocks(owner):
            sentence = (
                f"{IPv4Address(address)} belongs to {title(owner)}, which is ephemeral and gives no addresses away"
            )
            return Reason(Kind.IMPOSSIBLE, sentence, "claim an address of a permanent host", (owner,))
        state = "has not answered" if owner in self.reachable else "is unreachable"
        sentence = f"{IPv4Address(address)} belongs to {title(owner)}, which {state}"
        remedy = f"{'try again' if owner in self.reachable else 'start that host'}, or claim another address"
        return Reason(Kind.OWNER_SILENT, sentence, remedy, (owner,))

    def _others(self, ring: Ring) -> list[Owner]:
        owners = ring.owners_within(self._subnet)
        return [owner for owner in owners if owner != self._owner and not self._keeps_blocks(owner)]

    def _may_be_asked(self, owner: Owner, now: float) -> bool:
        denial = self._denials.get(owner)
        return owner in self.reachable and (denial is None or denial.until <= now)

    def _state_of(self, owner: Owner) -> str:
        if owner not in self.reachable:
            return "unreachable"
        if owner in self._denials:
            return "has no free address"
        return "has not answered"
