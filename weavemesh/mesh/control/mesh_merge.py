"""Merges two meshes that were created separately, if one of them is a single host without containers.

Running `weavemesh up` on each of two hosts creates two address rings. When the hosts are connected, one ring must be
abandoned. Each host publishes which ring it is in and whether that ring is unused, so all hosts reach the same
decision:

- An unused ring is abandoned in favour of a ring that is in use.
- Of two unused rings, the ring with the greater ID is abandoned.
- If both rings are in use, the operator has to decide (`weavemesh reset`).

The host that abandons its ring then behaves like a newly started host, and requests an address in the other ring.

Two hosts must not swap rings, which could happen if a ring became unused just as another host entered it. A ring that
was in use is therefore abandoned only after IDLE_S, by which time all hosts know that it is unused.

Because a member can lie about its ring, a host that gets no address in the other ring returns to its own ring and stays
there.
"""

import asyncio
from collections.abc import Callable, Iterable
from math import inf

from gossip import Mesh, TargetPhase
from ipam_crdt import Allocator, Owner
from weavemesh.base.types import HOST_IDENT
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.peers.summary import RingMembership, summary_of

IDLE_S = 5.0
"""How long a host that has just been left with no peers and no containers waits before switching to another mesh.

The delay lets all hosts learn that this host's ring is no longer in use. Updates cross the mesh in well under a second,
and the link to a dead host is closed after at most 4.25 s.
"""


def membership_of(allocator: Allocator, own: Owner) -> RingMembership | None:
    """Return the ID and range of this host's ring, and whether the ring is unused. None if the host has no address.

    A ring is unused if it has no other hosts and no containers.
    """
    idents = allocator.allocations().keys()
    if allocator.ring_id is None or HOST_IDENT not in idents or allocator.has_left:
        return None
    is_unused = idents == {HOST_IDENT} and allocator.owners() == (own,)
    return RingMembership(allocator.ring_id, str(allocator.universe), is_unused)


def better_ring(own: RingMembership, others: Iterable[RingMembership], *, is_stranded: bool = False) -> bytes | None:
    """Choose between the rings of separately created meshes. Return the ID of the ring to switch to, or None to stay.

    `is_stranded` means that this host owns no addresses in its current ring yet, in which case any ring with other
    hosts is better.
    """
    rings = [ring for ring in others if ring.range == own.range]
    if not rings or not own.is_unused or any(ring.ring_id == own.ring_id for ring in rings):
        return None
    best = min(rings, key=_rank)
    return best.ring_id if is_stranded or _rank(best) < _rank(own) else None


def _rank(ring: RingMembership) -> tuple[bool, bytes]:
    """Return a sort key that orders the rings of separately created meshes by preference.

    Rings that have containers or several hosts come first. Ties go to the lowest ring ID.
    """
    return ring.is_unused, ring.ring_id


ADDRESS_WAIT_S = 30.0
"""How long a host that has switched to another mesh waits for an address there before restoring its own mesh.

Obtaining an address usually takes a second or two.
"""


class MeshMerge:
    """Makes this host join a separately created mesh if it is alone in its own mesh and has no containers.

    If both meshes are in that state, the mesh whose ring has the lower ID survives.
    """

    def __init__(
        self,
        mesh: Mesh,
        pool: AddressPool,
        own: Owner,
        *,
        publish: Callable[[RingMembership | None], None],
        enter: Callable[[bytes], None],
        go_back: Callable[[Allocator], None],
    ) -> None:
        """Prepare to merge this host's mesh with separately created meshes, each of which has its own ring.

        `publish` announces the ID and state of this host's ring to other peers. `enter` abandons this host's ring in
        favour of the ring with the given ID. `go_back` restores the abandoned ring.
        """
        self._mesh, self._pool, self._own = mesh, pool, own
        self._publish, self._enter, self._go_back = publish, enter, go_back
        self._idle_since = -inf
        self._entered: bytes | None = None
        self._given_up: Allocator | None = None
        self._given_up_at = inf
        self._keeps_ring = False
        self._published: RingMembership | None = None

    @property
    def membership(self) -> RingMembership | None:
        """The ID, range and usage of this host's ring, to publish in its record. None if the host has no address."""
        return membership_of(self._pool.allocator, self._own)

    @property
    def is_settled(self) -> bool:
        """Whether this host's ring had containers or other hosts when it was last examined.

        If so, this host will not switch to another mesh, and `check` need not be called until the ring changes.
        """
        return self._published is not None and not self._published.is_unused

    def check(self) -> bool:
        """Publish which ring this host uses, and switch to another mesh's ring if appropriate. Return True on a switch.

        The host switches only if it is alone and has no containers. It switches back if it gets no address.
        """
        now, membership = asyncio.get_running_loop().time(), self.membership
        if membership != self._published:
            self._idle_since = now if self.is_settled else -inf
            self._published = membership
            self._publish(membership)
        if membership is None and self._given_up is not None and now >= self._given_up_at + ADDRESS_WAIT_S:
            own, self._given_up, self._keeps_ring = self._given_up, None, True
            self._go_back(own)
            return True
        ring_id = self._better_ring() if now >= self._idle_since + IDLE_S else None
        if ring_id is not None:
            if membership is not None:
                self._given_up, self._given_up_at = self._pool.allocator, now
            self._entered = ring_id
            self._enter(ring_id)
        return ring_id is not None

    def waits_for(self) -> str | None:
        """Return a description of what this host is waiting for before it can join its targets' mesh, or None."""
        if self._published is None or not self._published.is_unused:
            return None
        for target in self._mesh.targets():
            if target.phase is TargetPhase.DIALLING and target.attempts == 0:
                return f"connecting to {target.target}"
        return "joining the mesh" if self._better_ring() is not None else None

    def _better_ring(self) -> bytes | None:
        own = self.membership
        stranded = self._stranded() if own is None else None
        own = own or stranded
        if own is None or not own.is_unused or self._keeps_ring:
            return None
        others = (summary_of(view) for view in self._mesh.peers() if view.reachable and view.hops != 0)
        rings = [summary.ring for summary in others if summary is not None and summary.ring is not None]
        return better_ring(own, rings, is_stranded=stranded is not None)

    def _stranded(self) -> RingMembership | None:
        """If this host has joined another mesh but owns no addresses there yet, return that mesh's ring, or else None.

        If all other hosts have left that mesh in the meantime, this host can never obtain an address there.
        """
        allocator = self._pool.allocator
        ring_id = allocator.ring_id or self._entered
        if ring_id is None or allocator.has_left or allocator.allocations() or allocator.owned(self._own):
            return None
        return RingMembership(ring_id, str(allocator.universe), is_unused=True)
