"""Shared limits that penalise the heaviest consumer first: `FairShare` for capacity and `FairBucket` for rates.

Identities are free, so a per-peer limit does not stop a member that creates Sybil peers. The consumers of a limit are
therefore arranged in nested groups, and a *lineage* lists a consumer's groups from outermost to innermost. For a peer,
the groups are the peers through which it obtained its addresses:

    (first, anne)               anne obtained her addresses from the first host
    (first, mallory, ghost1)    ghost1 and ghost2 both count towards the usage of mallory's group
    (first, mallory, ghost2)

No group has a limit of its own. All peers can therefore be in the same group, as happens when they all joined through
the first host.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterator
from math import inf
from typing import Generic, TypeVar

from gossip.token_bucket import TokenBucket

Lineage = tuple[str, ...]
Key = TypeVar("Key", bound=Hashable)

UNPROVEN = "unproven"
"""The first element in the lineage of every unproven peer, so that shared limits count all unproven peers together. It
cannot collide with a peer name.
"""

UNPROVEN_MAX = 1100
"""Maximum number of unproven peers that own addresses, and the mesh size for which shared limits are initially sized.

It must cover a whole mesh, because a peer that has just joined has no tunnels yet and so regards every other peer as
unproven.
"""

NO_ADDRESSES = "no addresses"
"""An element in the lineage of every peer that owns no addresses, so that shared limits count these peers together, as
a subset of the unproven peers.
"""

RESERVE = 0.25
"""Extra tokens that a `FairBucket` holds back for consumers that have taken little recently, as a fraction of its burst
size.
"""

HALF_LIFE_S = 5.0
"""Half-life of the counters in which a `FairBucket` tracks each consumer's recent token usage."""

FORGOTTEN_PART = 1e-3
"""Fraction of the total recent usage below which a `FairBucket` stops tracking a consumer."""


SUSPECT_FACTOR = 2
"""A group is blamed for a limit if its part of the usage is more than this multiple of its part of the peers."""


def _is_out_of_proportion(group: Lineage, used_part: float, peers: Collection[Lineage]) -> bool:
    """Return whether a group that has `used_part` of all usage has too few of `peers` to explain that.

    Using most of a limit proves nothing by itself. Most peers get their addresses through the same one or two peers,
    whose groups then have most of the usage even if all behave alike. Unproven peers explain nothing, because they cost
    an attacker nothing.
    """
    if UNPROVEN in group:
        return True
    members = sum(lineage[: len(group)] == group for lineage in peers)
    return not members or used_part > SUSPECT_FACTOR * members / len(peers)


class _Group(Generic[Key]):
    __slots__ = ("groups", "lineage", "parent", "sizes")

    def __init__(self, parent: _Group[Key] | None, lineage: Lineage) -> None:
        self.parent, self.lineage = parent, lineage
        self.groups: dict[str, _Group[Key]] = {}
        self.sizes: dict[Key | _Group[Key], int] = {}
        """Maps each direct child of this node in the tree of lineages to the capacity that it uses. A child is either a
        stored item or another node.
        """


class FairShare(Generic[Key]):
    """A limited capacity that is shared by items in nested groups.

    When the limit is exceeded, an item is evicted. It is found by starting at the root and choosing the largest
    subgroup or item at each level.

    >>> places = FairShare[str](limit=3)
    >>> [places.put(ghost, ("first", "mallory")) for ghost in ("ghost1", "ghost2", "ghost3", "ghost4")]
    [[], [], [], ['ghost4']]
    >>> places.put("anne", ("first",)), places.largest()
    (['ghost3'], ('first', 'mallory'))
    """

    def __init__(self, *, limit: int) -> None:
        self.limit = limit
        """The capacity that all stored items may use together, in the same unit as the sizes passed to `put`. Lowering
        it takes effect at the next `put`.
        """
        self.used = 0
        self._all = _Group[Key](None, ())
        self._group_of: dict[Key, _Group[Key]] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._group_of

    def __iter__(self) -> Iterator[Key]:
        return iter(self._group_of)

    def put(self, key: Key, group: Lineage, size: int = 1) -> list[Key]:
        """Reserve `size` of the shared capacity for `key`, which belongs to the lineage `group`. Any earlier
        reservation for `key` is replaced. Return the keys that were evicted to stay within the limit, which may include
        `key`.

        Keys are evicted from the lineage that uses the most capacity. In a tie, the lineage of `key` is chosen, so that
        lineages of equal size do not keep evicting each other's keys.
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
        evicted: list[Key] = []
        while self.used > self.limit:
            evicted.append(self._choose_victim(own))
            self.remove(evicted[-1])
        return evicted

    def remove(self, key: Key) -> None:
        """Release the capacity that is reserved for `key`, if any."""
        if (node := self._group_of.pop(key, None)) is None:
            return
        self._add(key, node, -node.sizes[key])
        del node.sizes[key]
        while not node.sizes and node.parent is not None:
            del node.parent.sizes[node], node.parent.groups[node.lineage[-1]]
            node = node.parent

    def largest(self) -> Lineage:
        """Return the lineage that uses most of the capacity, or an empty lineage if none dominates.

        Lineages form a tree. The search starts at the root, and descends as long as one child accounts for more than
        half of its parent's usage.
        """
        return self._largest_group().lineage

    def culprit(self, peers: Collection[Lineage]) -> Lineage:
        """Return the `largest` lineage if it is to blame for the usage, or else an empty lineage.

        `peers` holds the lineages of all peers.
        """
        group = self._largest_group()
        used = sum(group.sizes.values())
        return group.lineage if used and _is_out_of_proportion(group.lineage, used / self.used, peers) else ()

    def _largest_group(self) -> _Group[Key]:
        node = self._all
        while isinstance(inner := max(node.sizes, key=node.sizes.__getitem__, default=None), _Group):
            if 2 * node.sizes[inner] <= sum(node.sizes.values()):
                break
            node = inner
        return node

    def _add(self, member: Key | _Group[Key], node: _Group[Key] | None, size: int) -> None:
        self.used += size
        while node is not None:
            node.sizes[member] = node.sizes.get(member, 0) + size
            member, node = node, node.parent

    def _choose_victim(self, own: list[Key | _Group[Key]]) -> Key:
        member: Key | _Group[Key] = self._all
        while isinstance(member, _Group):
            sizes = member.sizes
            member = max((*(user for user in own if user in sizes), *reversed(sizes)), key=sizes.__getitem__)
        return member


class FairBucket:
    """A shared token bucket that favours light consumers. A lone consumer still gets the full burst and rate.

    The bucket holds a reserve in addition to the burst. The more a consumer and its groups have taken recently, the
    more of the reserve it must leave untouched. Light consumers therefore get tokens immediately, even while a heavy
    one waits for each token. A consumer is identified by its lineage, the `user` argument. All times are in monotonic
    seconds.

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
        """Maps each lineage, and each prefix of it, to the number of tokens that it has taken recently. The counts
        decay exponentially. The key `()` holds the total.
        """
        self._taken_itself: dict[Lineage, float] = {}
        """The same for each consumer alone, without the consumers whose lineages begin with its own."""
        self._halved_at = -inf

    def take(self, user: Lineage, now: float, *, count: float = 1) -> bool:
        """Take `count` tokens from the bucket and return True, or take none and return False if the consumer must wait.
        `user` is the consumer's lineage.
        """
        if self.ready_at(user, now, count=count) > now:
            return False
        self.spend(user, now, count=count)
        return True

    def spend(self, user: Lineage, now: float, *, count: float) -> None:
        """Take `count` tokens from the bucket, even if it goes into debt. `user` is the lineage of the consumer that
        takes them.
        """
        self._tokens.spend(now, count=count)
        if now >= self._halved_at + HALF_LIFE_S:
            kept = 0.5 ** ((now - self._halved_at) / HALF_LIFE_S)
            least = FORGOTTEN_PART * self._taken.get((), 0.0)
            self._taken = {group: taken * kept for group, taken in self._taken.items() if taken > least}
            self._taken_itself = {user: taken * kept for user, taken in self._taken_itself.items() if taken > least}
            self._halved_at = now
        self._taken_itself[user] = self._taken_itself.get(user, 0.0) + count
        for length in range(len(user) + 1):
            self._taken[user[:length]] = self._taken.get(user[:length], 0.0) + count

    def ready_at(self, user: Lineage, now: float, *, count: float = 1) -> float:
        """Return when a consumer may take `count` tokens from the bucket, assuming that nobody else takes any. `user`
        is the consumer's lineage. The result is at least `now`.
        """
        if self._tokens.ready_at(now, count=count + self._reserve) <= now:
            return now
        taken = sum(self._taken.get(user[:length], 0.0) for length in range(1, len(user) + 1))
        left = self._reserve * taken / (taken + self._taken[()]) if taken else 0.0
        return self._tokens.ready_at(now, count=count + left)

    def largest(self) -> Lineage:
        """Return the lineage that has recently taken most of the tokens, or an empty lineage if none dominates.

        Lineages form a tree. The search starts at the root, and descends as long as one child accounts for more than
        half of its parent's tokens.
        """
        largest: Lineage = ()
        for group in sorted(self._taken, key=len):
            if group and group[:-1] == largest and 2 * self._taken[group] > self._taken[largest]:
                largest = group
        return largest

    def culprit(self, peers: Collection[Lineage]) -> Lineage:
        """Return the `largest` lineage if it is to blame for the usage, or else an empty lineage.

        It is to blame if its last peer has taken most of its tokens, or if it has taken far more than its number of
        peers explains. `peers` holds the lineages of all peers.
        """
        largest = self.largest()
        if not largest:
            return ()
        taken = self._taken[largest]
        is_one_peer = 2 * self._taken_itself.get(largest, 0.0) > taken
        return largest if is_one_peer or _is_out_of_proportion(largest, taken / self._taken[()], peers) else ()
