"""Limits that all peers share, of which the largest user loses first: `FairShare` for room, `FairBucket` for rates.

A name costs nothing, so a limit for each peer does not stop a member that invents peers. Users are therefore in nested
groups, and a *lineage* names them from the outside in. For a peer, these are the peers through which it got its
addresses:

    (first, anne)               anne got hers from the first host
    (first, mallory, ghost1)    ghost1 and ghost2 count together, with mallory
    (first, mallory, ghost2)

No group has a limit of its own. So all peers can be in one group, as they are if all came through one first host.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator
from math import inf
from typing import Generic, TypeVar

from gossip.token_bucket import TokenBucket

Lineage = tuple[str, ...]
Key = TypeVar("Key", bound=Hashable)

UNPROVEN = "unproven"
"""The outermost group of the peers that have not shown that they exist. It is no valid name of a peer."""

UNPROVEN_MAX = 1100
"""Owners of addresses in that group. Shared limits are sized for so many peers: a new peer meets all others at once."""

NO_ADDRESSES = "no addresses"
"""Within that group, the peers that own no addresses."""

RESERVE = 0.25
"""The tokens of a `FairBucket` that are kept for its light users, as a part of its burst."""

HALF_LIFE_S = 5.0
"""After this time, a `FairBucket` has forgotten half of what each user took."""

FORGOTTEN_PART = 1e-3
"""A `FairBucket` then also forgets each user that took less than this part of all."""


class _Group(Generic[Key]):
    __slots__ = ("groups", "lineage", "parent", "sizes")

    def __init__(self, parent: _Group[Key] | None, lineage: Lineage) -> None:
        self.parent, self.lineage = parent, lineage
        self.groups: dict[str, _Group[Key]] = {}
        self.sizes: dict[Key | _Group[Key], int] = {}
        """Of its items and of its groups."""


class FairShare(Generic[Key]):
    """Room for items. If it is full, the largest group loses an item; within that, its largest group or item.

    >>> places = FairShare[str](limit=3)
    >>> [places.put(ghost, ("first", "mallory")) for ghost in ("ghost1", "ghost2", "ghost3", "ghost4")]
    [[], [], [], ['ghost4']]
    >>> places.put("anne", ("first",)), places.largest()
    (['ghost3'], ('first', 'mallory'))
    """

    def __init__(self, *, limit: int) -> None:
        self.limit = limit
        """A smaller one takes effect at the next `put`."""
        self.used = 0
        self._all = _Group[Key](None, ())
        self._group_of: dict[Key, _Group[Key]] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._group_of

    def __iter__(self) -> Iterator[Key]:
        return iter(self._group_of)

    def put(self, key: Key, group: Lineage, size: int = 1) -> list[Key]:
        """Add or replace an item. Return the items that have lost their room; this one may be among them.

        Of equally large users, that of the new item loses. So they do not take turns to displace each other.
        """
        self.remove(key)
        node, own = self._all, list[Key | _Group[Key]]([key])
        for name in group:
            if name not in node.groups:
                node.groups[name] = _Group(node, (*node.lineage, name))
            node = node.groups[name]
            own.append(node)
        self._group_of[key] = node
        self._add(key, node, size)
        lost: list[Key] = []
        while self.used > self.limit:
            lost.append(self._loser(own))
            self.remove(lost[-1])
        return lost

    def remove(self, key: Key) -> None:
        """Remove an item, if it is there."""
        if (node := self._group_of.pop(key, None)) is None:
            return
        self._add(key, node, -node.sizes[key])
        del node.sizes[key]
        while not node.sizes and node.parent is not None:
            del node.parent.sizes[node], node.parent.groups[node.lineage[-1]]
            node = node.parent

    def largest(self) -> Lineage:
        """Return the innermost group that uses more than half of what the groups around it use."""
        node = self._all
        while isinstance(inner := max(node.sizes, key=node.sizes.__getitem__, default=None), _Group):
            if 2 * node.sizes[inner] <= sum(node.sizes.values()):
                break
            node = inner
        return node.lineage

    def _add(self, member: Key | _Group[Key], node: _Group[Key] | None, size: int) -> None:
        self.used += size
        while node is not None:
            node.sizes[member] = node.sizes.get(member, 0) + size
            member, node = node, node.parent

    def _loser(self, own: list[Key | _Group[Key]]) -> Key:
        member: Key | _Group[Key] = self._all
        while isinstance(member, _Group):
            sizes = member.sizes
            member = max((*(user for user in own if user in sizes), *reversed(sizes)), key=sizes.__getitem__)
        return member


class FairBucket:
    """A token bucket for all users together. Any of them may take the whole burst and the whole rate.

    Below the burst is a reserve. The more a user and its groups have taken lately, the more of it they must leave. So
    while a heavy user waits for each token, the others find tokens at once. All times are in monotonic seconds.

    >>> bucket = FairBucket(burst=100, per_second=1)
    >>> sum(bucket.take(("first", "mallory", f"ghost{number}"), 0.0) for number in range(1000))
    106
    >>> bucket.take(("first", "anne"), 0.0), bucket.largest()
    (True, ('first', 'mallory'))
    """

    def __init__(self, *, burst: float, per_second: float) -> None:
        self._reserve = RESERVE * burst
        self._tokens = TokenBucket(capacity=burst + self._reserve, per_second=per_second)
        self._taken: dict[Lineage, float] = {}
        """What each user and each group has taken lately. The empty lineage is all of them."""
        self._halved_at = -inf

    def take(self, user: Lineage, now: float, *, count: float = 1) -> bool:
        """Take `count` tokens if this user may. Otherwise take none and return False."""
        if self.ready_at(user, now, count=count) > now:
            return False
        self.spend(user, now, count=count)
        return True

    def spend(self, user: Lineage, now: float, *, count: float) -> None:
        """Take `count` tokens even if this user may not."""
        self._tokens.spend(now, count=count)
        if now >= self._halved_at + HALF_LIFE_S:
            kept = 0.5 ** ((now - self._halved_at) / HALF_LIFE_S)
            least = FORGOTTEN_PART * self._taken.get((), 0.0)
            self._taken = {group: taken * kept for group, taken in self._taken.items() if taken > least}
            self._halved_at = now
        for length in range(len(user) + 1):
            self._taken[user[:length]] = self._taken.get(user[:length], 0.0) + count

    def ready_at(self, user: Lineage, now: float, *, count: float = 1) -> float:
        """Return when this user may take `count` tokens, if none are taken meanwhile: `now` or later."""
        if self._tokens.ready_at(now, count=count + self._reserve) <= now:
            return now
        taken = sum(self._taken.get(user[:length], 0.0) for length in range(1, len(user) + 1))
        left = self._reserve * taken / (taken + self._taken[()]) if taken else 0.0
        return self._tokens.ready_at(now, count=count + left)

    def largest(self) -> Lineage:
        """Return the innermost group or user that has taken more than half of what the groups around it have."""
        largest: Lineage = ()
        for group in sorted(self._taken, key=len):
            if group and group[:-1] == largest and 2 * self._taken[group] > self._taken[largest]:
                largest = group
        return largest
