"""Collects what the other parts know about each peer, for the caller."""

from __future__ import annotations

from gossip.discovery import Discovery
from gossip.link import LinkTable
from gossip.record_store import RecordStore
from gossip.router import Router
from gossip.types import PeerName
from gossip.views import PeerView


class PeerViews:
    def __init__(
        self, *, me: PeerName, store: RecordStore, links: LinkTable, router: Router, discovery: Discovery
    ) -> None:
        self._me = me
        self._store = store
        self._links = links
        self._router = router
        self._discovery = discovery

    def peers(self, now: float) -> tuple[PeerView, ...]:
        """Return all peers that are known or have a link: this peer first, then by name."""
        return tuple(self._view(peer, now) for peer in self.names())

    def names(self) -> tuple[PeerName, ...]:
        """Return the names of `peers`."""
        others = dict.fromkeys((*self._store, *self._links.neighbours()))
        others.pop(self._me, None)
        return (self._me, *sorted(others))

    def peer(self, name: PeerName, now: float) -> PeerView | None:
        """Return one peer; None if it is unknown and has no link."""
        is_known = name in self._store or self._links.current(name) is not None
        return self._view(name, now) if is_known else None

    def _view(self, peer: PeerName, now: float) -> PeerView:
        known = self._store.get(peer)
        route = self._router.route(peer)
        link = self._links.current(peer)
        heard = (known.heard_at if known else None, link.heard_at if link else None, self._router.reachable_until(peer))
        is_me = peer == self._me
        return PeerView(
            name=peer,
            summary=known.body.summary if known else None,
            epoch=known.record.epoch if known else 0,
            version=known.record.version if known else 0,
            is_member=known is not None and known.is_member,
            proofs=known.body.proofs if known else (),
            addresses=known.body.addresses if known else b"",
            reachable=is_me or route is not None,
            hops=route.hops if route else None,
            next_hop=route.next_hop if route else None,
            linked=link.view() if link else None,
            last_heard=now if is_me else max((when for when in heard if when is not None), default=None),
            links=tuple(sorted(known.links)) if known else (),
            reports=known.body.reports if known else (),
            dial_failure=self._discovery.failure(peer),
            found_instead=self._discovery.found_instead(peer),
        )
