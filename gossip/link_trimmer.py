"""Closes links where there are too many. So a hub that all peers were told to join ends up with as few as any peer.

A peer with more than `links_wanted(N) + SPARE_LINKS` neighbours closes some links every TRIM_INTERVAL_S:

- It chooses neighbours that have more links than they want, and that stay reachable over other peers. Those with the
  most links come first, and targets of the user last.
- If it finds none of these for TRIM_DELAY_S, or if there are far too many links, it also chooses neighbours that will
  need another link afterwards. They find peers with fewer links.
- The Bye has the code SURPLUS, so the other end does not dial again at once.

A new link that would be one too many is closed at once if its peer is reachable anyway. So a thousand peers that join
one hub cost it a thousand handshakes, and no more.

Links to peers without addresses do not count here, and are limited separately. Several links to one network address
(`network_of`) count as one. Otherwise an attacker could displace links to real peers with links to invented ones.
If there is no room for a new link, an old one to an unproven peer gives way.
Without discovery, the user designs the links, and none is closed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from gossip.context import Context
from gossip.discovery import LINKS_WANTED_MIN, links_wanted
from gossip.link import Link, count_networks, network_of
from gossip.router import Router
from gossip.targets import TargetTable
from gossip.types import PeerName

SPARE_LINKS = 2
"""Links above the wanted number that are kept, so that a peer that needs one finds room."""

EXTRA_LINKS_MAX = 8
"""Links above the wanted number that are accepted at all. If fifty peers join a hub at once, it accepts some and sends
the others to these.
"""

TRIM_INTERVAL_S = 1.0
"""Links that are closed together need only one new record."""

TRIMMED_AT_ONCE_MAX = 8
"""A hub has a normal number of links within seconds, and the other peers have time to find new ones."""

TRIM_DELAY_S = 3.0
"""Most surplus links disappear by themselves, because other peers close theirs."""

LINK_AGE_MIN_S = 3.0
"""A younger link is kept. Its peer may just have joined, and learns the addresses of other peers over it."""

UNPROVEN_AGE_S = 10.0
"""By then, a real peer has addresses and its tunnel has answered."""


class LinkTrimmer:
    """Chooses the links to close."""

    def __init__(self, context: Context, *, router: Router, targets: TargetTable, now: float) -> None:
        self._store = context.store
        self._links = context.links
        self._router = router
        self._shares = context.shares
        self._targets = targets
        self._is_enabled = context.options.discovery
        self._next_check_at = now
        self._trimmed_at = now

    def is_full(self) -> bool:
        """Return whether another link would be one too many."""
        return self._is_enabled and self._neighbour_count() >= links_wanted(self._store.mesh_size()) + SPARE_LINKS

    def has_room(self, peer: PeerName, address: str) -> bool:
        """Return whether to accept a link from `peer`, which has none yet, at this address."""
        all_count = self._store.is_non_owner(peer)
        links = [link for link in self._links if all_count or not self._store.is_non_owner(link.peer)]
        networks = Counter(network_of(link.address) for link in links)
        room = links_wanted(self._store.mesh_size()) + EXTRA_LINKS_MAX
        return not self._is_enabled or (len(networks) < room and networks[network_of(address)] < room)

    def displaced(self, now: float) -> Link | None:
        """Return the link that gives way to a new one if there is no room; None if there is none.

        It leads to a peer that is still unproven long after the link was opened, in the network with the most of these.
        """
        doubtful = [link for link in self._links if self._shares.is_unproven(link.peer)]
        networks = Counter(network_of(link.address) for link in doubtful)
        old = (link for link in doubtful if now - link.opened_at >= UNPROVEN_AGE_S and not link.outbound)
        return max(old, key=lambda link: networks[network_of(link.address)], default=None)

    def choose(self, now: float) -> Iterator[Link]:
        """Yield the links to close now. The caller closes each one before it takes the next."""
        if not self._has_surplus() or now < self._next_check_at:
            return
        self._next_check_at = now + TRIM_INTERVAL_S
        wanted = links_wanted(self._store.mesh_size())
        surplus = self._neighbour_count() - wanted - SPARE_LINKS
        count = min(TRIMMED_AT_ONCE_MAX, surplus)
        for link in self._candidates(LINKS_WANTED_MIN if surplus > SPARE_LINKS else wanted, now):
            if count and self._router.has_other_route(link.peer):
                self._trimmed_at = now
                count -= 1
                yield link
        if now - self._trimmed_at < TRIM_DELAY_S:
            return
        for link in self._candidates(LINKS_WANTED_MIN, now):
            if self._router.has_other_route(link.peer):
                self._trimmed_at = now
                yield link
                return

    def deadline(self) -> float | None:
        """Return when the next check is due; None while there are not too many links."""
        return self._next_check_at if self._has_surplus() else None

    def _has_surplus(self) -> bool:
        return self._is_enabled and self._neighbour_count() > links_wanted(self._store.mesh_size()) + SPARE_LINKS

    def _neighbour_count(self) -> int:
        return count_networks(link for link in self._links.currents() if not self._store.is_non_owner(link.peer))

    def _candidates(self, least: int, now: float) -> list[Link]:
        return sorted(
            (link for link in self._links.currents() if self._is_removable(link, least, now)), key=self._usefulness
        )

    def _is_removable(self, link: Link, least: int, now: float) -> bool:
        is_settled = link.is_confirmed and now - link.opened_at >= LINK_AGE_MIN_S
        return is_settled and self._load(link) > least and not self._store.is_non_owner(link.peer)

    def _load(self, link: Link) -> int:
        known = self._store.get(link.peer)
        return 0 if known is None else len(known.links)

    def _usefulness(self, link: Link) -> tuple[bool, int, str]:
        return (self._targets.leads_to(link.peer), -self._load(link), link.peer)
