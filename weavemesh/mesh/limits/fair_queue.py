"""A queue that shares a rate limit among peers, serving their lineages round-robin. This module does no I/O."""

from collections.abc import Iterator
from typing import Any, Generic, TypeVar

from msgspec import Struct

from gossip import FairBucket, Lineage

Name = TypeVar("Name", bound=str)

TURNS_KEPT = 4096
"""Number of peers and lineages whose most recent turn a `FairQueue` remembers. The history is pruned to this size
whenever it has doubled.
"""


class _Request(Struct, frozen=True):
    """What a peer in the queue is waiting for."""

    lineage: Lineage
    tokens: float
    queued_at: float


class FairQueue(Generic[Name]):
    """A queue of peers that are waiting for tokens from a shared rate limiter (`FairBucket`).

    The peers form a tree according to their lineages. At each level of the tree, the branch that has gone longest
    without tokens goes first.
    """

    def __init__(self, *, burst: float, per_second: float) -> None:
        self._bucket = FairBucket(burst=burst, per_second=per_second)
        self._waiting: dict[Name, _Request] = {}
        self._tree: dict[str, Any] = {}
        """The peers that are waiting for rate limit tokens, as a tree of nested dictionaries. Each element of a peer's
        lineage is one level of the tree, and the peer is the leaf.
        """
        self._turn = 0
        """Number of the latest turn. A peer has a turn whenever it gets tokens."""
        self._turn_at: float | None = None
        """Time of the latest turn, or None before the first one."""
        self._turns: dict[str, int] = {}
        """Maps each key of the tree to the number of the latest turn that a peer below it has had."""
        self._first: Name | None = None
        """The peer that is served next, or None if the queue has changed since that was determined."""

    def __contains__(self, peer: object) -> bool:
        return peer in self._waiting

    def admit(self, peer: Name, lineage: Lineage, now: float, *, count: float = 1) -> bool:
        """Take `count` rate limit tokens for `peer` and return True, if enough are available and the queue is empty.

        Otherwise add the peer to the queue and return False. `serve` yields the peer when its turn comes.
        """
        self.remove(peer)
        if not self._waiting and self._bucket.take(lineage, now, count=count):
            self._note_turn(peer, lineage, now)
            return True
        self._waiting[peer] = _Request(lineage, count, now)
        self._first = None
        node = self._tree
        for group in lineage:
            node = node.setdefault(group, {})
        node[_leaf(peer)] = peer
        return False

    def remove(self, peer: Name) -> None:
        """Remove `peer` from the queue if it is waiting."""
        if peer not in self._waiting:
            return
        request = self._waiting.pop(peer)
        path = (*request.lineage, _leaf(peer))
        nodes = [self._tree]
        for group in path[:-1]:
            nodes.append(nodes[-1][group])
        # Delete the leaf, and then each branch that has become empty.
        for node, member in zip(reversed(nodes), reversed(path), strict=True):
            del node[member]
            if node:
                break
        self._first = None

    def serve(self, now: float) -> Iterator[Name]:
        """Dequeue and yield each peer whose turn has come, deducting the tokens that it asked for from the rate
        limiter.
        """
        while (ready_at := self.next_at()) is not None and ready_at <= now:
            peer = self._next()
            request = self._waiting[peer]
            self._bucket.spend(request.lineage, now, count=request.tokens)
            self.remove(peer)
            self._note_turn(peer, request.lineage, now)
            yield peer

    def next_at(self) -> float | None:
        """Return when the rate limit lets the next peer leave the queue, or None if the queue is empty."""
        if not self._waiting:
            return None
        request = self._waiting[self._next()]
        not_before = request.queued_at if self._turn_at is None else max(request.queued_at, self._turn_at)
        return self._bucket.ready_at(request.lineage, not_before, count=request.tokens)

    def _next(self) -> Name:
        if self._first is None:
            node: Any = self._tree
            while isinstance(node, dict):
                # If several peers or lineages have never had a turn, the one that was queued last goes first, so that a
                # joining host does not wait behind a flood of earlier arrivals.
                node = node[min(reversed(node), key=lambda member: self._turns.get(member, 0))]
            self._first = node
        assert self._first is not None
        return self._first

    def _note_turn(self, peer: Name, lineage: Lineage, now: float) -> None:
        self._turn += 1
        self._turn_at = now
        self._turns |= dict.fromkeys((*lineage, _leaf(peer)), self._turn)
        if len(self._turns) > 2 * TURNS_KEPT:
            oldest_first = sorted(self._turns, key=self._turns.__getitem__)
            self._turns = {key: self._turns[key] for key in oldest_first[-TURNS_KEPT:]}


def _leaf(peer: str) -> str:
    """Return the dictionary key under which `peer` itself is queued.

    The plain name cannot be used, because it is already the key for all queued peers that have `peer` in their lineage.
    """
    return f"{peer}."
