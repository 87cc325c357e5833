"""Maintains the graph of links and the shortest routes from this peer to all others.

A link is in the graph only if the records of both its ends list it. A dead peer therefore drops out of the graph as
soon as its neighbours stop listing it, even though its own last record still lists them. The routes form a
shortest-path tree, and a change updates only the affected part (Ramalingam and Reps 1996).
"""

from __future__ import annotations

from collections import deque
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import NamedTuple

from msgspec import Struct

from gossip.types import PeerName

STEPS_PER_PEER = 10
"""Estimated cost of visiting a peer during a route computation, relative to the cost of examining one link. It is used
to limit the CPU time spent on routes.
"""


class Route(Struct, frozen=True):
    """The shortest route to a peer."""

    hops: int
    """Number of links on the route, or 0 for this peer itself."""
    next_hop: PeerName | None
    """The first neighbour on the route, or None for this peer itself."""


class Edges(NamedTuple):
    """The neighbours that a peer has gained and lost in one update of the link graph."""

    gained: list[PeerName]
    lost: list[PeerName]


class Topology:
    """The undirected graph of the links that both ends list in their records."""

    def __init__(self) -> None:
        # Dictionaries serve as ordered sets, because the iteration order must not depend on the hash seed.
        self._named: dict[PeerName, dict[PeerName, None]] = {}
        self._mutual: dict[PeerName, dict[PeerName, None]] = {}

    def set_links(self, peer: PeerName, neighbours: tuple[PeerName, ...]) -> Edges:
        """Set the neighbours that `peer` lists. Return the links that this adds to and removes from the graph."""
        before, edges = self._named.get(peer, {}), Edges([], [])
        named = dict.fromkeys(neighbours)
        named.pop(peer, None)
        if named == before:
            return edges
        self._named[peer] = named
        mutual = self._mutual.setdefault(peer, {})
        for neighbour in before:
            if neighbour not in named and neighbour in mutual:
                del mutual[neighbour], self._mutual[neighbour][peer]
                edges.lost.append(neighbour)
        for neighbour in named:
            if neighbour not in before and peer in self._named.get(neighbour, ()):
                mutual[neighbour] = None
                self._mutual.setdefault(neighbour, {})[peer] = None
                edges.gained.append(neighbour)
        if not named:
            del self._named[peer], self._mutual[peer]
        return edges

    def neighbours(self, peer: PeerName) -> dict[PeerName, None]:
        """Return the neighbours of `peer` in the graph. The caller must not modify the result."""
        return self._mutual.get(peer, {})

    def has_other_route(self, first: PeerName, second: PeerName) -> bool:
        """Return whether two neighbours can reach each other without the link between them."""
        queue = deque(peer for peer in self.neighbours(first) if peer != second)
        seen = {first, second, *queue}
        ends = self.neighbours(second)
        while queue:
            peer = queue.popleft()
            if peer in ends:
                return True
            for neighbour in self.neighbours(peer):
                if neighbour not in seen:
                    seen.add(neighbour)
                    queue.append(neighbour)
        return False


class RoutingTable:
    """The shortest-path tree from a single peer, which is updated incrementally."""

    def __init__(self, topology: Topology, start: PeerName) -> None:
        self._topology = topology
        self._start = start
        self._hops: dict[PeerName, int] = {start: 0}
        self._before: dict[PeerName, PeerName] = {}
        """The parent of each peer in the shortest-path tree."""
        self._next_hops: dict[PeerName, PeerName] = {}
        """Cache of the next hops that were looked up since the last change. A lookup walks the route, which may span
        the whole mesh.
        """
        self.steps = 0
        """The work spent on computing routes, in steps of about 50 ns. The caller reads and resets this counter to
        limit the CPU time for routing.
        """

    def __len__(self) -> int:
        return len(self._hops)

    def __contains__(self, peer: object) -> bool:
        return peer in self._hops

    def reached(self) -> tuple[PeerName, ...]:
        """Return all reachable peers, starting with this peer."""
        return tuple(self._hops)

    def route(self, peer: PeerName) -> Route | None:
        """Return the route to `peer`, or None if it is unreachable."""
        hops = self._hops.get(peer)
        if not hops:
            return None if hops is None else Route(0, None)
        path = [peer]
        while path[-1] not in self._next_hops and (before := self._before[path[-1]]) != self._start:
            path.append(before)
        first = self._next_hops.get(path[-1], path[-1])
        self._next_hops.update(dict.fromkeys(path, first))
        return Route(hops, first)

    def search(self, avoided: tuple[PeerName, ...] = ()) -> list[PeerName]:
        """Recompute all routes, and return the peers that have become unreachable.

        `avoided` lists neighbours to route around. A route uses our links to them, or passes through them, only if
        there is no other way.
        """
        was_reached = self._hops
        self._hops, self._before, self._next_hops = {self._start: 0}, {}, {}
        neighbours = self._topology.neighbours(self._start)
        for first in ([peer for peer in neighbours if peer not in avoided], avoided):
            for neighbour in first:
                if neighbour in neighbours and neighbour not in self._hops:
                    self._hops[neighbour], self._before[neighbour] = 1, self._start
            queue = deque(peer for peer in first if peer in self._hops)
            while queue:
                peer = queue.popleft()
                for neighbour in self._visit(peer):
                    if neighbour not in self._hops:
                        self._hops[neighbour], self._before[neighbour] = self._hops[peer] + 1, peer
                        if first is avoided or neighbour not in avoided:
                            queue.append(neighbour)
        return [peer for peer in was_reached if peer not in self._hops]

    def gained(self, first: PeerName, second: PeerName) -> list[PeerName]:
        """Update the routes for a new link, and return the peers that have become reachable."""
        known = len(self._hops)
        to_first, to_second = self._hops.get(first, known + 1), self._hops.get(second, known + 1)
        if abs(to_first - to_second) <= 1:
            return []
        self._next_hops = {}
        nearer, farther = (first, second) if to_first < to_second else (second, first)
        self._hops[farther], self._before[farther] = self._hops[nearer] + 1, nearer
        self._extend(deque([farther]))
        # The dictionary of hop counts keeps its insertion order, so the peers that the new link has made reachable are
        # its last entries.
        return list(islice(reversed(self._hops), len(self._hops) - known))

    def lost(self, first: PeerName, second: PeerName) -> list[PeerName]:
        """Update the routes for a lost link, and return the peers that have become unreachable.

        Call this only after `gained` has been called for all new links.
        """
        for upper, lower in ((first, second), (second, first)):
            if self._before.get(lower) == upper:
                self._next_hops = {}
                orphans = self._orphans(lower)
                self._adopt(orphans)
                return [peer for peer in orphans if peer not in self._hops]
        return []

    def _orphans(self, lower: PeerName) -> dict[PeerName, None]:
        """Return the peers that are now more hops away from us, or unreachable, because the peer `lower` has lost the
        link to its parent in the shortest-path tree.

        A peer that has another equally short route is attached to its new parent instead of being returned.
        """
        hops, before = self._hops, self._before
        orphans: dict[PeerName, None] = {}
        # Peers are visited in order of hop count. By the time a peer is examined, we therefore know which of the peers
        # one hop closer to us have kept their routes.
        queue = deque([lower])
        while queue:
            peer = queue.popleft()
            near = hops[peer] - 1
            neighbours = self._visit(peer)
            for neighbour in neighbours:
                if hops.get(neighbour) == near and neighbour not in orphans:
                    before[peer] = neighbour
                    break
            else:
                orphans[peer] = None
                queue.extend(neighbour for neighbour in neighbours if before.get(neighbour) == peer)
        return orphans

    def _adopt(self, orphans: dict[PeerName, None]) -> None:
        """Find the shortest remaining route to each peer in `orphans`, whose previous route used a lost link. A peer
        that has no route left becomes unreachable.
        """
        hops, before = self._hops, self._before
        for peer in orphans:
            del hops[peer], before[peer]
        offers = [
            (hops[parent] + 1, peer, parent) for peer in orphans for parent in self._visit(peer) if parent in hops
        ]
        # The shortest routes are taken first, so each peer is assigned a route only once.
        heapify(offers)
        while offers:
            length, peer, parent = heappop(offers)
            self.steps += STEPS_PER_PEER
            if peer not in hops:
                hops[peer], before[peer] = length, parent
                for neighbour in self._visit(peer):
                    if neighbour not in hops:
                        heappush(offers, (length + 1, neighbour, peer))

    def _visit(self, peer: PeerName) -> dict[PeerName, None]:
        neighbours = self._topology.neighbours(peer)
        self.steps += STEPS_PER_PEER + len(neighbours)
        return neighbours

    def _extend(self, queue: deque[PeerName]) -> None:
        hops, before = self._hops, self._before
        while queue:
            peer = queue.popleft()
            beyond = hops[peer] + 1
            for neighbour in self._visit(peer):
                known = hops.get(neighbour)
                if known is None or known > beyond:
                    hops[neighbour], before[neighbour] = beyond, peer
                    queue.append(neighbour)
